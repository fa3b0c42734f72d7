//! Starts and stops the execution of requests on a leader's cores, and commits their replies.
//!
//! ```text
//! Following -> Probing -> Preparing -> Open -> Closing -> Sealing -> Confirming -> Following
//! ```
//!
//! The replica learns of another leader only in `Following`. By then every change to the shards is in
//! an entry, so the log knows which keys to take back.

use std::collections::VecDeque;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use super::batch::{Batch, Turn};
use super::cores::Cores;
use super::surroundings::Surroundings;
use crate::commits::StoredIndexes;
use crate::node::SharedNode;
use crate::shared_replication::{Confirmed, Order, Report};
use ringlane_replication::{Barrier, Outcome, Replica};
use ringlane_types::scan_cursor::KeyCursor;

/// How long an uncommitted entry delays the next. Meanwhile turns gather, and share its system calls.
const GATHER_MAX: Duration = Duration::from_millis(1);
/// A long entry has one second more for its commit for each of these.
const BYTES_PER_SECOND_MIN: usize = 8 << 20;

/// How long a change of role waits for a slow client, given the operation `timeout`.
pub(super) fn grace_of(timeout: Duration) -> Duration {
    timeout / 5
}

/// What the node should do if its replica leads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Goal {
    Serve,
    /// Stop once the requests in progress have their replies.
    HandOver,
    /// Stop, because too few members take part to confirm any reply.
    Suspend,
    /// Stop at once: there is another leader.
    StepDown,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Phase {
    #[default]
    Following,
    /// Waits for a quorum. Without one, clients get errors instead of waiting.
    Probing(Barrier),
    Preparing,
    Open,
    Closing,
    Sealing,
    Confirming,
}

/// A turn that is in the log.
#[derive(Debug)]
struct Waiting {
    turn: Turn,
    barrier: Barrier,
    /// The uptime before the barrier was sent.
    since: Duration,
    /// The uptime after which its commit has failed.
    until: Duration,
}

/// The leader's side of the replicator.
#[derive(Debug, Default)]
pub(super) struct Service {
    phase: Phase,
    /// For each core, whether it has completed the order of this phase.
    done: Vec<bool>,
    batch: Batch,
    logged_bytes: u64,
    waiting: VecDeque<Waiting>,
    /// The latest deadline so far. Followers can be writing a long entry to disk even after its commit.
    commit_by: Duration,
    /// What was last reported to the cores.
    stored: StoredIndexes,
    is_holding: bool,
    closed_at: Duration,
    /// The clients have lost their connections, and with them the outcome of their requests.
    is_aborted: bool,
    /// The shards have changes that no entry can hold.
    has_diverged: bool,
}

/// The parts of the replicator on which the service acts.
pub(super) struct ServiceContext<'s, 'c> {
    pub(super) replica: &'s mut Replica,
    pub(super) around: &'s mut Surroundings,
    pub(super) cores: &'s mut Cores<'c>,
    pub(super) node: &'s SharedNode,
    pub(super) uptime: Duration,
    /// How long a reply may wait for its commit.
    pub(super) timeout: Duration,
}

impl Service {
    /// Whether the cores may change their shards.
    pub(super) fn is_executing(&self) -> bool {
        !matches!(self.phase, Phase::Following | Phase::Probing(_))
    }

    /// Whether the cores admit requests.
    pub(super) fn is_open(&self) -> bool {
        self.phase == Phase::Open
    }

    /// Whether the cores execute requests, or will as soon as the shards are free.
    pub(super) fn needs_shards(&self, replica: &Replica) -> bool {
        match self.phase {
            Phase::Following => false,
            Phase::Probing(barrier) => replica.outcome(barrier) == Outcome::Confirmed,
            _ => true,
        }
    }

    /// Whether no change and no reply waits for a commit.
    pub(super) fn is_quiet(&self) -> bool {
        self.unlogged_bytes() == Some(0) && !self.batch.is_awaited() && self.waiting.is_empty()
    }

    /// Bytes of the changes that are in no entry yet; `None` if the shards have left the log.
    pub(super) fn unlogged_bytes(&self) -> Option<usize> {
        (!self.has_diverged).then(|| self.batch.len())
    }

    /// The uptime until which followers may be busy with the entries so far.
    pub(super) fn commit_by(&self) -> Duration {
        self.commit_by
    }

    /// Bytes of all changes that have become entries.
    pub(super) fn logged_bytes(&self) -> u64 {
        self.logged_bytes
    }

    /// Whether replies wait for the next entry, and for no earlier one.
    pub(super) fn is_entry_due(&self) -> bool {
        self.batch.is_awaited() && self.waiting.is_empty()
    }

    /// Whether the cores have stopped with changes that are not in the log. True once.
    pub(super) fn take_divergence(&mut self) -> bool {
        !self.is_executing() && std::mem::take(&mut self.has_diverged)
    }

    /// Handles a report about execution. Those from before a core was prepared, or from after the last
    /// entry, hold only evictions, which each replica decides for itself.
    pub(super) fn on_report(&mut self, core: u32, report: Report) {
        let is_logged = match self.phase {
            Phase::Following | Phase::Probing(_) | Phase::Confirming => false,
            Phase::Preparing => self.done[core as usize],
            Phase::Open | Phase::Closing | Phase::Sealing => true,
        };
        match report {
            Report::Done => self.done[core as usize] = true,
            _ if !is_logged => {}
            Report::Changes { records, next_version, opened } => {
                self.batch.add_changes(core, records, next_version, opened);
            }
            Report::EndOfTurn(number) => self.batch.add_turn(Turn { core, number }),
            Report::Time(time) => self.batch.set_time(core, time),
            Report::Applied { .. }
            | Report::Part(_)
            | Report::Checkpoint(_)
            | Report::Pause(_)
            | Report::Resume
            | Report::ReadsEnded => {
                unreachable!("they are about the store")
            }
        }
    }

    /// Appends an entry if replies wait for one. Turns without changes only need the term confirmed.
    pub(super) fn append(&mut self, cx: &mut ServiceContext<'_, '_>) {
        let bytes_max = cx.cores.shared.limits.entry_bytes_max;
        if self.batch.len() > bytes_max && !std::mem::replace(&mut self.has_diverged, true) {
            log::error!(kind = "members";
                "a transaction has logged more than {bytes_max} bytes, and cannot be replicated");
            cx.around.copies.drop_current();
        }
        if self.has_diverged {
            self.batch.discard();
        }
        cx.cores.hold(&mut self.is_holding, self.batch.is_stuck());
        let is_recent = |it: &Waiting| {
            cx.uptime < it.since + GATHER_MAX && cx.replica.outcome(it.barrier) == Outcome::Pending
        };
        let gathers = self.is_open()
            && self.batch.len() < cx.cores.shared.limits.slice_bytes
            && self.waiting.back().is_some_and(is_recent);
        if gathers || !self.batch.is_awaited() {
            return;
        }
        self.logged_bytes += self.batch.whole_records().len() as u64;
        cx.around.copies.on_entry(self.batch.whole_records(), bytes_max);
        let mut entry = Vec::new();
        let (turns, effects) = (self.batch.cut(&mut entry), &mut cx.around.with(cx.cores));
        let transfer = Duration::from_secs((entry.len() / BYTES_PER_SECOND_MIN) as u64);
        self.commit_by = self.commit_by.max(cx.uptime + cx.timeout + transfer);
        let until = self.commit_by;
        let barrier = match entry.is_empty() {
            true => cx.replica.confirm_reads(effects),
            false => cx.replica.append(entry, effects),
        };
        self.waiting.extend(turns.map(|turn| Waiting { turn, barrier, since: cx.uptime, until }));
    }

    /// Releases the committed replies, and goes on to the next phase if that is due. True if it was.
    pub(super) fn advance(&mut self, goal: Goal, cx: &mut ServiceContext<'_, '_>) -> bool {
        self.report_stored(cx);
        let has_failed = !self.commit(cx) || self.has_diverged;
        if matches!(self.phase, Phase::Closing | Phase::Sealing | Phase::Confirming)
            && (has_failed || goal == Goal::StepDown || cx.uptime - self.closed_at > cx.timeout)
            && !std::mem::replace(&mut self.is_aborted, true)
        {
            if !self.is_quiet() {
                log::warn!(kind = "members";
                    "this node cannot commit its requests, and closes its clients' connections");
            }
            cx.cores.order_all(&Order::Abort);
        }
        let is_done = !self.done.contains(&false);
        self.phase = match self.phase {
            Phase::Following if goal == Goal::Serve && cx.replica.may_execute() => {
                Phase::Probing(cx.replica.confirm_reads(&mut cx.around.with(cx.cores)))
            }
            Phase::Probing(barrier) => match cx.replica.outcome(barrier) {
                _ if goal != Goal::Serve => Phase::Following,
                Outcome::Unknown => Phase::Following,
                Outcome::Confirmed
                    if cx.around.store.is_applied() && !cx.around.store.has_readers =>
                {
                    self.prepare(cx)
                }
                Outcome::Confirmed | Outcome::Pending => return false,
            },
            Phase::Preparing if is_done => self.begin(Phase::Open, &Order::Open, cx),
            Phase::Open if has_failed || goal != Goal::Serve => {
                (self.closed_at, self.is_aborted) = (cx.uptime, false);
                self.begin(Phase::Closing, &Order::Close { grace: grace_of(cx.timeout) }, cx)
            }
            Phase::Closing if is_done => self.begin(Phase::Sealing, &Order::Seal, cx),
            // No last barrier could be confirmed, and the clients have been paused.
            Phase::Sealing
                if is_done && goal == Goal::Suspend && self.is_quiet() && !self.is_aborted =>
            {
                self.begin(Phase::Following, &Order::Follow(Confirmed::Reported), cx)
            }
            Phase::Sealing if is_done && self.batch.is_whole() => {
                // No core has this turn. Its barrier covers all that they have executed.
                self.batch.add_turn(Turn { core: 0, number: 0 });
                self.append(cx);
                Phase::Confirming
            }
            Phase::Confirming if self.is_aborted || self.waiting.is_empty() => {
                self.waiting.clear();
                let confirmed = if self.is_aborted { Confirmed::None } else { Confirmed::All };
                self.begin(Phase::Following, &Order::Follow(confirmed), cx)
            }
            _ => return false,
        };
        true
    }

    /// Reports to the cores how far each member is, while any of them counts replicas.
    fn report_stored(&mut self, cx: &mut ServiceContext<'_, '_>) {
        if cx.cores.shared.counting_cores.load(SeqCst) > 0 {
            let mut members = cx.replica.acknowledged();
            let stored = std::array::from_fn(|_| members.next().map_or(0, |it| it.stored));
            if std::mem::replace(&mut self.stored, stored) != stored {
                cx.cores.order_all(&Order::Count(stored));
            }
        }
    }

    /// Releases the committed turns. False if the next one will not be committed, or not in time.
    fn commit(&mut self, cx: &mut ServiceContext<'_, '_>) -> bool {
        while let Some(&Waiting { turn, barrier, since, until }) = self.waiting.front() {
            match cx.replica.outcome(barrier) {
                Outcome::Confirmed => cx
                    .cores
                    .order(turn.core, Order::Commit { turn: turn.number, index: barrier.index() }),
                Outcome::Pending => return cx.uptime <= until,
                Outcome::Unknown => return false,
            }
            self.waiting.pop_front();
            let until = since + cx.cores.shared.limits.lease;
            cx.cores.shared.lease_micros.store(until.as_micros() as u64, SeqCst);
        }
        true
    }

    fn prepare(&mut self, cx: &mut ServiceContext<'_, '_>) -> Phase {
        let state = cx.around.store.state();
        state.load_libraries(cx.node.scripts.as_ref());
        cx.cores.shared.lease_micros.store(0, SeqCst);
        cx.cores.shared.scan_tag.store(KeyCursor::tag_of(cx.replica.promised()), SeqCst);
        self.batch = Batch::new(cx.cores.count(), state.layout);
        let (layout, next_version) = (Box::new(state.layout), state.next_version);
        self.begin(Phase::Preparing, &Order::Prepare { layout, next_version }, cx)
    }

    fn begin(&mut self, phase: Phase, order: &Order, cx: &mut ServiceContext<'_, '_>) -> Phase {
        self.done = vec![false; cx.cores.count() as usize];
        cx.cores.order_all(order);
        phase
    }
}
