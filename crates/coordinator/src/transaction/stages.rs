//! Runs a transaction atomically on the coordinator's local store, as a sequence of stages that can
//! pause at any point.
//!
//! ```text
//! Preparing -> Executing -> Collecting -> Committing -> sent to the replicas
//!     '------------'------------'-------> Removing -> Restoring -> refused, or restarted
//! ```

use std::time::Duration;

use super::StepRunner;
use super::executing::Steps;
use super::work::{COPIED_BYTES_PER_WORK, LOOK_WORK, Pace, REQUEST_WORK, Refusal, Slice, Work};
use crate::records::{Records, SliceMark};
use crate::state::operation::{Ending, Step, Task};
use crate::state::transaction_keys::{KeyState, Transaction};
use crate::{Effects, Members, Turn};
use ringlane_cluster::message::Entry;
use ringlane_cluster_types::version::Version;
use ringlane_ring::Point;
use ringlane_types::codec;
use ringlane_types::data::EncodedResp;
use ringlane_types::request::Response;
use ringlane_types::time::Instant;
use ringlane_types::transaction::{MIXED_VERSIONS, TOO_LARGE, TransactionOutcome, steps_of};

/// This fraction of the operation timeout is reserved for replication or for returning a refusal.
const SPARED_PART: u32 = 4;
/// A transaction that has spent its time waiting may still run for this fraction of the timeout.
const GRACE_PART: u32 = 16;
/// Maximum immediate reruns; further ones wait for the next turn. If this node alone is a read
/// quorum, nothing else makes a transaction wait, and a script may use new keys in every run.
const PROMPT_RERUNS_MAX: u8 = 2;

const OTHER_TAG: &[u8] =
    b"-CROSSSLOT give all keys of a command one {tag}, or use a database of --pinned-databases: \
      nothing was performed\r\n";
const TOO_SLOW: &[u8] =
    b"-ERR it takes longer than --operation-timeout allows: nothing was performed\r\n";

/// The stage of a run. All stages except `Executing` iterate over the keys.
#[derive(Clone, Copy, Debug)]
enum RunStage {
    /// Checks whether the keys have changed since replicas promised the transaction's version.
    Preparing,
    Executing,
    /// Builds the write message for the replicas.
    Collecting,
    Committing,
    /// Removes all new records first, since the former ones may need their memory.
    Removing(Refusal),
    Restoring(Refusal),
}

/// The progress of one run of a transaction.
#[derive(Debug)]
pub(crate) struct Run {
    stage: RunStage,
    /// The key that is next in this stage.
    at: usize,
    pub members: Members,
    /// The slices so far have filled an entry of the replicated log.
    pub has_logged_too_much: bool,
    began: Instant,
    is_overtaken: bool,
    /// A key has been written here since the replicas were asked for it.
    has_newer_records: bool,
    /// Earlier slices have made changes that clients are notified of.
    has_events: bool,
    /// Bytes of the values of the transaction's keys.
    value_bytes: usize,
    steps: Steps,
}

impl Run {
    /// Creates a run that begins `now`, for the replicas `members`.
    pub(super) fn new(members: Members, now: Instant) -> Self {
        Self {
            stage: RunStage::Preparing,
            at: 0,
            members,
            has_logged_too_much: false,
            began: now,
            is_overtaken: false,
            has_newer_records: false,
            has_events: false,
            value_bytes: 0,
            steps: Steps::default(),
        }
    }

    fn enter(&mut self, stage: RunStage) {
        self.stage = stage;
        self.at = 0;
    }

    /// Prepares a further slice. The run is undone if the store must be consistent at once, if it
    /// has logged too much, or if too little of the operation's `timeout` is left before the
    /// deadline `until`.
    pub(super) fn resume<S: Records, O>(
        &mut self,
        pace: Pace,
        until: Instant,
        timeout: Duration,
        turn: &mut Turn<'_, S, O>,
    ) {
        if pace == Pace::Settle {
            self.refuse(Refusal::Overtaken, turn);
        } else if self.has_logged_too_much {
            self.refuse(Refusal::TooLarge, turn);
        } else if turn.now.after(timeout / SPARED_PART) >= until
            && turn.now.since(self.began) >= timeout / GRACE_PART
        {
            self.refuse(Refusal::TooSlow, turn);
        }
    }

    /// Withdraws the events of a run that is undone, since it may run again. Those after `recorded` are new.
    fn review_events(&mut self, recorded: usize, store: &mut impl Records) {
        let is_undone = matches!(self.stage, RunStage::Removing(_) | RunStage::Restoring(_));
        if is_undone || self.steps.is_trial {
            store.withdraw_changes(recorded, std::mem::take(&mut self.has_events));
        } else {
            self.has_events |= store.changes_recorded() > recorded;
        }
    }

    /// Starts to undo the run, unless its outcome is decided.
    fn refuse<S: Records, O>(&mut self, refusal: Refusal, turn: &mut Turn<'_, S, O>) {
        match self.stage {
            // Skip the keys: any changes that they record from an earlier run are already undone.
            RunStage::Preparing => {
                self.stage = RunStage::Restoring(refusal);
                self.at = usize::MAX;
            }
            RunStage::Executing | RunStage::Collecting => {
                turn.store.end_checkpoints(true, turn.now);
                let may_pass = self.steps.is_trial && !matches!(refusal, Refusal::TooSlow);
                self.enter(RunStage::Removing(if may_pass { Refusal::Overtaken } else { refusal }));
            }
            RunStage::Committing | RunStage::Removing(_) | RunStage::Restoring(_) => {}
        }
    }
}

/// How a slice has ended.
pub(super) enum SliceEnd {
    /// Further slices follow.
    Paused,
    /// The run was undone, and the next one begins in a later turn.
    Postponed,
    /// It has been undone, and needs more memory than the core may take now.
    BeyondShare,
    /// The run has changed nothing.
    Unchanged(Step),
    /// The run has changed keys, which the other replicas need.
    Written,
}

impl StepRunner<'_> {
    /// Runs a slice that has begun. The last slice leaves the response in `task`.
    pub(super) fn run_slice<S: Records, O: Effects>(
        &mut self,
        task: &mut Task,
        run: &mut Run,
        pace: Pace,
        turn: &mut Turn<'_, S, O>,
    ) -> SliceEnd {
        let mut transaction = task.transaction.take().expect("only these have steps");
        transaction.run_bytes = 0;
        let slice = Slice::new(pace, self.settings.slice_work, turn);
        let needs_undo = self.needs_undo(task, &transaction);
        let mut work =
            Work { transaction: &mut transaction, version: task.version, slice, needs_undo };
        let recorded = turn.store.changes_recorded();
        let mut outcome = None;
        while outcome.is_none() && !work.slice.is_spent(turn) {
            outcome = self.advance(run, &mut work, task, turn);
        }
        run.review_events(recorded, turn.store);
        if let Some(Ok(())) = outcome {
            self.legacy.open_own(
                task,
                &mut transaction,
                &run.members,
                self.topology,
                self.replica,
                turn,
            );
        }
        let mark = if outcome.is_some() { SliceMark::Ends } else { SliceMark::Pauses };
        turn.store.record_slice(mark);
        let transaction = task.transaction.insert(transaction);
        let Some(outcome) = outcome else {
            transaction.run_bytes = turn.store.undo_bytes() + run.steps.bytes();
            return SliceEnd::Paused;
        };
        let is_written = outcome.is_ok() && transaction.keys(true).next().is_some();
        let data = match outcome {
            // No commit would confirm a reply that was computed from undecided records.
            Ok(()) if !is_written && self.has_read_undecided(task.asked.point, transaction) => {
                task.needs_decided_keys = true;
                return SliceEnd::Unchanged(Step::Route);
            }
            Ok(()) => {
                if self.settings.mode().runs_log() {
                    transaction.messages.unsent = std::mem::take(&mut run.steps.messages);
                }
                Some(TransactionOutcome::Executed(&run.steps.replies).to_data())
            }
            Err(Refusal::Overtaken) if transaction.failed_runs > PROMPT_RERUNS_MAX => {
                return SliceEnd::Postponed;
            }
            Err(Refusal::Overtaken) => return SliceEnd::Unchanged(Step::Route),
            Err(Refusal::BeyondShare) => return SliceEnd::BeyondShare,
            Err(Refusal::Busy) => return SliceEnd::Unchanged(Step::End(Ending::Busy)),
            Err(Refusal::Changed) => Some(TransactionOutcome::Changed.to_data()),
            Err(Refusal::NeedsCapacity(it)) => {
                Some(TransactionOutcome::NeedsCapacity(it as u32).to_data())
            }
            Err(Refusal::OtherTag) => Some(OTHER_TAG.to_vec()),
            Err(Refusal::Obsolete) => Some(format!("-{MIXED_VERSIONS}\r\n").into_bytes()),
            Err(Refusal::TooLarge) => Some(TOO_LARGE.to_vec()),
            Err(Refusal::Limit) => Some(run.steps.limit_error.clone()),
            Err(Refusal::TooSlow) => Some(TOO_SLOW.to_vec()),
            Err(Refusal::NoMemory) => None,
        };
        let reply =
            data.as_ref().map_or(Response::OutOfMemory, |data| Response::Data(EncodedResp(data)));
        task.response.clear();
        codec::append_response(&reply, &mut task.response);
        if is_written {
            SliceEnd::Written
        } else {
            task.have_replicas_differed |= run.has_newer_records;
            SliceEnd::Unchanged(Step::End(Ending::Executed))
        }
    }

    fn has_read_undecided(&self, point: Point, transaction: &Transaction) -> bool {
        let mut read = transaction.keys.iter().map(|state| state.known);
        self.legacy.has_intents_on(point)
            && read.any(|version| self.legacy.is_undecided(point, version))
    }

    /// Whether the transaction may become an intent, and so has to keep the records that it replaces.
    #[inline]
    fn needs_undo(&self, task: &Task, transaction: &Transaction) -> bool {
        (transaction.keys.len() > 1 || self.legacy.has_intents_on(task.asked.point))
            && self.topology.can_be_intent(task)
    }

    /// Advances the run by one step. Returns the outcome once the store is consistent.
    fn advance<S: Records, O: Effects>(
        &mut self,
        run: &mut Run,
        work: &mut Work<'_>,
        task: &Task,
        turn: &mut Turn<'_, S, O>,
    ) -> Option<Result<(), Refusal>> {
        let at = Some(run.at).filter(|at| *at < work.transaction.keys.len());
        run.at += usize::from(at.is_some());
        let mut done = Ok(());
        match (run.stage, at) {
            (RunStage::Preparing, Some(at)) => self.prepare_key(run, work, at, task, turn),
            (RunStage::Preparing, None) => {
                work.transaction.frees_first = None;
                done = self.end_preparation(run, task, turn);
            }
            (RunStage::Executing, _) => done = self.execute_stage(run, work, task, turn),
            (RunStage::Collecting, Some(at)) => done = self.collect_key(work, at, task, turn),
            (RunStage::Collecting, None) => {
                turn.store.end_checkpoints(false, turn.now);
                run.enter(RunStage::Committing);
            }
            (RunStage::Committing, Some(at)) => self.commit_key(work, at, task, turn),
            (RunStage::Committing, None) => return Some(Ok(())),
            (RunStage::Removing(_), Some(at)) => {
                let state = &mut work.transaction.keys[at];
                state.undo.take().iter_mut().for_each(|undo| undo.release(turn.store));
                work.slice.spend(if state.prior.is_some() { REQUEST_WORK } else { 0 });
                state.remove(work.version, turn);
            }
            (RunStage::Removing(refusal), None) => run.enter(RunStage::Restoring(refusal)),
            (RunStage::Restoring(_), Some(at)) => {
                let state = &work.transaction.keys[at];
                let work_of = |bytes| REQUEST_WORK + bytes / COPIED_BYTES_PER_WORK;
                work.slice.spend(state.prior.as_ref().map_or(0, |it| work_of(it.value_bytes())));
                state.restore(turn);
                work.transaction.reset(at);
            }
            (RunStage::Restoring(refusal), None) => {
                work.transaction.end_run(run.steps.has_begun);
                return Some(Err(refusal));
            }
        }
        done.unwrap_or_else(|refusal| run.refuse(refusal, turn));
        None
    }

    fn prepare_key<S: Records, O: Effects>(
        &self,
        run: &mut Run,
        work: &mut Work<'_>,
        at: usize,
        task: &Task,
        turn: &mut Turn<'_, S, O>,
    ) {
        work.slice.spend(LOOK_WORK);
        work.transaction.reset(at);
        let KeyState { key, known, is_used, .. } = &mut work.transaction.keys[at];
        turn.store.use_key(key.get());
        let held = turn.held(key.get());
        let version = held.map_or(Version::NONE, |held| held.version);
        run.is_overtaken |= task.asked.kind.is_guarded(self.settings)
            && (!(*known..work.version).contains(&version)
                || self.replica.promise_against(key.get(), work.version).is_some());
        run.has_newer_records |= version != *known;
        run.value_bytes += held.map_or(0, |held| held.value_bytes);
        *known = version;
        *is_used = false;
    }

    fn end_preparation<S: Records, O: Effects>(
        &mut self,
        run: &mut Run,
        task: &Task,
        turn: &mut Turn<'_, S, O>,
    ) -> Result<(), Refusal> {
        if run.is_overtaken {
            return Err(Refusal::Overtaken);
        }
        if self.operations.holds_too_much(task.asked.origin, run.value_bytes, self.settings)
            || self.legacy.is_full(self.settings)
        {
            let could_fit = run.value_bytes <= self.run_bytes_max();
            return Err(if could_fit { Refusal::Busy } else { Refusal::TooLarge });
        }
        self.check_steps(steps_in(task), task.reply_limit().0 as usize, turn)?;
        run.enter(RunStage::Executing);
        Ok(())
    }

    fn execute_stage<S: Records, O: Effects>(
        &mut self,
        run: &mut Run,
        work: &mut Work<'_>,
        task: &Task,
        turn: &mut Turn<'_, S, O>,
    ) -> Result<(), Refusal> {
        if !self.execute_steps(&mut run.steps, work, steps_in(task), turn)? {
            return Ok(());
        }
        run.steps.check_capacity(task.reply_limit().0 as usize)?;
        if run.steps.is_trial {
            return Err(Refusal::Overtaken);
        }
        work.transaction.entries.clear();
        run.enter(RunStage::Collecting);
        Ok(())
    }

    /// Adds a key to the write message for the replicas, if that stays within the size limit.
    fn collect_key<S: Records, O: Effects>(
        &mut self,
        work: &mut Work<'_>,
        at: usize,
        task: &Task,
        turn: &mut Turn<'_, S, O>,
    ) -> Result<(), Refusal> {
        let Transaction { keys, entries, .. } = &mut *work.transaction;
        let KeyState { key, known, is_written, draft, .. } = &keys[at];
        let key = key.get();
        let known = *known;
        let before = entries.len();
        let mut record = None;
        if *is_written {
            // The record may have been evicted since it was written.
            let written = self.replica.attempts().replicate(key, turn.store, turn.now);
            let written =
                written.filter(|it| it.version == work.version).ok_or(Refusal::NoMemory)?;
            record = draft.as_ref().map(|draft| draft.in_place_of(written));
        }
        if task.asked.kind.is_guarded(self.settings) {
            Entry { key, known, record }.write(entries);
        }
        work.slice.spend(LOOK_WORK + (entries.len() - before) / COPIED_BYTES_PER_WORK);
        if entries.len() > self.settings.effect_bytes_max { Err(Refusal::TooLarge) } else { Ok(()) }
    }

    /// Revokes the leases of a written key and records the unconfirmed write, before it is sent.
    fn commit_key<S: Records, O: Effects>(
        &mut self,
        work: &mut Work<'_>,
        at: usize,
        task: &Task,
        turn: &mut Turn<'_, S, O>,
    ) {
        let KeyState { key, known, is_written, prior, draft, .. } = &work.transaction.keys[at];
        let Some(draft) = draft.as_ref().filter(|_| *is_written) else { return };
        let key = key.get();
        work.slice.spend(2 * LOOK_WORK + draft.bytes() / COPIED_BYTES_PER_WORK);
        self.read_cache.revoke_leases(task.id, key, self.clock, self.counters, turn);
        if !task.asked.kind.is_guarded(self.settings) {
            return;
        }
        let written = self.replica.attempts().replicate(key, turn.store, turn.now);
        if let Some(written) = written.filter(|it| it.version == work.version) {
            self.replica.remember(key, &draft.in_place_of(written), self.settings, turn.now);
        }
        self.replica.attempts().begin(key, *known, work.version);
        if prior.as_ref().is_some_and(|prior| prior.get().is_large()) {
            // The collection's checkpoint has ended, so the write cannot be undone.
            self.replica.attempts().expose(key);
        }
    }
}

/// The list of steps that `task` asks for.
fn steps_in(task: &Task) -> &[u8] {
    let request = codec::decode_request(&task.request).expect("checked at first");
    steps_of(&request.operation).expect("it is a transaction")
}
