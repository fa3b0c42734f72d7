//! Stores a replica's changes: has the cores apply those of other nodes, and then writes all to the
//! write-ahead log, with the progress.
//!
//! The cores apply one *round* of changes while the next is collected. Nothing reads a follower's keys,
//! so a transaction needs no locks there. They take the *steps* of a long round together: a core that
//! ran ahead could need memory that an earlier record has yet to free on another core.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::mpsc::Sender;

use super::copies::keys_of;
use super::cores::Cores;
use super::group_state::{GroupState, put_header};
use crate::checkpoint::{Checkpoint, Definitions};
use crate::node::SharedNode;
use crate::shared_journal::SharedJournal;
use crate::shared_replication::{Order, REPLICATOR_CORE, Restored, SharedReplication};
use ringlane_config::Fsync;
use ringlane_journal::{JournalLane, JournalRecord, JournalRecords, JournalTurn, KeyState};
use ringlane_replication::{Change, NotStored, Progress};
use ringlane_scripts::Scripts;
use ringlane_types::hash::core_of;
use ringlane_types::key::{Key, KeyBuf};
use ringlane_types::time::Instant;

/// What may happen between two descriptions of the shards.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Activity {
    Following,
    /// Requests change the keys.
    Executing,
    /// They also get their replies, because the write quorum is 1.
    CommittingAlone,
}

/// The changes on their way to the shards and the disk.
pub(super) struct Store {
    /// As of the last change, whether or not that has been applied.
    state: GroupState,
    /// As of the last change that has been applied.
    checkpoint: Checkpoint,
    /// As of the last round that has begun.
    definitions: Definitions,
    /// Grows with each change of what [`Self::describe`] writes.
    revision: u64,
    next: Option<Round>,
    /// The records of the next round.
    steps: VecDeque<Step>,
    core_count: usize,
    running: Option<Round>,
    /// The orders of the running round, until they are [sent](Self::send_orders).
    orders: Vec<(u32, Order)>,
    /// A snapshot is about to begin, so the cores get no further round.
    pub(super) is_paused: bool,
    /// Clients may be reading the shards, so the cores get no further round.
    pub(super) has_readers: bool,
    /// All keys are being copied.
    is_copying: bool,
    /// The keys that were removed, and have yet to be copied.
    awaited_keys: BTreeSet<KeyBuf>,
    disk: Option<Disk>,
    scripts: Option<Arc<Scripts>>,
    /// The progress that is durable once the write-ahead log is synced up to a position.
    unsynced: VecDeque<(u64, Progress)>,
    hash_seed: u64,
    slice_bytes: usize,
}

/// A part of the log, as one slice for each core.
type Step = Vec<Vec<u8>>;

struct Round {
    progress: Progress,
    /// The earliest time of its changes.
    time: Instant,
    is_copying: bool,
    /// It removes some or all keys, to copy them.
    begins_copy: bool,
    /// It removes keys that no entry has deleted.
    drops_keys: bool,
    /// It leaves no keys, and no copy has begun.
    ends_empty: bool,
    /// It drops those of a copy that has failed, which will be tried again.
    ends_failed_copy: bool,
    bytes: usize,
    /// For the write-ahead log, if there is one.
    records: Vec<u8>,
    /// Another node has changed the layout, or the libraries.
    has_layout: bool,
    has_libraries: bool,
    /// The snapshots that wait for the round to be written.
    snapshots: Vec<Sender<()>>,
    /// Those after the current one, and the slices of that which the cores have yet to apply.
    steps: VecDeque<Step>,
    slices_left: usize,
    has_failed: bool,
}

struct Disk {
    journal: Arc<SharedJournal>,
    lane: JournalLane,
    shared: Arc<SharedReplication>,
}

impl Store {
    /// The store of a node whose shards hold what it has loaded, if anything.
    pub(super) fn new(node: &SharedNode, shared: &Arc<SharedReplication>, hash_seed: u64) -> Self {
        let Restored { mut checkpoint, replay } = shared.take_restored();
        let state = GroupState::restore(&mut checkpoint, replay, node.scripts.as_deref());
        let mut opening = Vec::new();
        state.put_definitions(&mut opening);
        put_header(state.next_version, state.time, &mut opening);
        let mut store = Self {
            definitions: state.definitions(),
            revision: 0,
            state,
            checkpoint,
            next: None,
            steps: VecDeque::new(),
            core_count: node.config.core_count(),
            running: None,
            orders: Vec::new(),
            is_paused: false,
            has_readers: false,
            scripts: node.scripts.clone(),
            is_copying: false,
            awaited_keys: BTreeSet::new(),
            disk: node.journal.clone().map(|journal| Disk {
                journal,
                lane: Default::default(),
                shared: shared.clone(),
            }),
            unsynced: VecDeque::new(),
            hash_seed,
            slice_bytes: shared.limits.slice_bytes,
        };
        store.persist(opening);
        store.rearrange();
        store
    }

    pub(super) fn state(&self) -> &GroupState {
        &self.state
    }

    pub(super) fn checkpoint(&self) -> &Checkpoint {
        &self.checkpoint
    }

    /// Changes what is stored beside the data.
    pub(super) fn change_checkpoint(&mut self, change: impl FnOnce(&mut Checkpoint)) {
        change(&mut self.checkpoint);
        self.persist(Vec::new());
    }

    pub(super) fn revision(&self) -> u64 {
        self.revision
    }

    /// Appends the checkpoint of what the shards hold.
    pub(super) fn describe(&self, activity: Activity, out: &mut Vec<u8>) {
        let progress = self.checkpoint.progress;
        let progress = match activity {
            _ if self.is_amid_round() => progress.without_keys(),
            Activity::Following => progress,
            Activity::Executing => progress.as_fallback(),
            Activity::CommittingAlone => progress.as_fallback().without_unsynced(),
        };
        self.checkpoint.write_as(progress, Some(&self.definitions), out);
    }

    /// Whether the shards may hold a part of a transaction.
    pub(super) fn is_amid_round(&self) -> bool {
        self.running.is_some()
    }

    /// Whether the changes so far leave some keys to be copied.
    pub(super) fn lacks_keys(&self) -> bool {
        self.is_copying || !self.awaited_keys.is_empty()
    }

    /// Whether the shards hold all changes.
    pub(super) fn is_applied(&self) -> bool {
        self.running.is_none()
            && self.orders.is_empty()
            && self.steps.is_empty()
            && self.next.as_ref().is_none_or(|round| !round.has_layout && !round.has_libraries)
    }

    /// Whether all changes are durable, and have been reported so.
    pub(super) fn is_idle(&self) -> bool {
        self.running.is_none() && self.next.is_none() && self.unsynced.is_empty()
    }

    /// Whether more than `bytes_max` wait for the cores, or the disk does not keep up.
    pub(super) fn is_full(&self, bytes_max: u64) -> bool {
        self.next.as_ref().is_some_and(|round| round.bytes as u64 > bytes_max)
            || self.disk.as_ref().is_some_and(|disk| disk.journal.is_full())
    }

    /// Adds a change to the next round. Every record of another node enters here.
    pub(super) fn add(&mut self, change: Change<'_>, progress: Progress) -> Result<(), NotStored> {
        let (mut clearing, layout, mut has_libraries) =
            (Vec::new(), self.state.layout.shown, false);
        let records = match change {
            Change::Executed(records) | Change::Apply(records) | Change::Remove(records) => records,
            Change::Clear | Change::Discard => {
                self.is_copying = matches!(change, Change::Clear);
                self.awaited_keys.clear();
                JournalRecord::Clear.put(&mut clearing);
                GroupState::default().put_definitions(&mut clearing);
                &clearing
            }
        };
        for (record, encoded) in JournalRecords::new(records).with_encoding() {
            match record.map_err(|_| NotStored)? {
                JournalRecord::Key(..) | JournalRecord::Flush(..)
                    if matches!(change, Change::Executed(_)) => {}
                JournalRecord::Key(key, state) if self.lacks_base(key, &state) => {}
                JournalRecord::Key(key, _) => {
                    let core = core_of(key.bytes, self.hash_seed, self.core_count as u32);
                    self.stage(core as usize, encoded);
                }
                JournalRecord::Flush(..) | JournalRecord::Clear => {
                    (0..self.core_count).for_each(|core| self.stage(core, encoded));
                }
                other => {
                    has_libraries |= matches!(other, JournalRecord::Libraries { .. });
                    self.state.apply(&other);
                }
            }
        }
        let round = self.next.get_or_insert_with(|| Round::new(progress, self.state.time));
        (round.progress, round.bytes) = (progress, round.bytes + records.len());
        round.time = round.time.min(self.state.time);
        round.is_copying |= self.is_copying;
        round.begins_copy |= matches!(change, Change::Clear | Change::Remove(_));
        (round.ends_empty, round.ends_failed_copy) = (change == Change::Discard, false);
        round.drops_keys |= round.begins_copy || round.ends_empty;
        if !matches!(change, Change::Executed(_)) {
            round.has_layout |= self.state.layout.shown != layout;
            round.has_libraries |= has_libraries;
        }
        if self.disk.is_some() {
            round.records.extend_from_slice(records);
        }
        if let Change::Remove(keys) = change {
            self.awaited_keys = keys_of(keys).map(KeyBuf::from).collect();
        }
        self.is_copying &= progress.data.is_none();
        Ok(())
    }

    /// Has the next round repeat all that is not in a snapshot, since earlier segments may be removed.
    pub(super) fn add_snapshot(&mut self, snapshot: Sender<()>) {
        let progress = self.running.as_ref().map_or(self.checkpoint.progress, |it| it.progress);
        let round = self.next.get_or_insert_with(|| Round::new(progress, self.state.time));
        put_header(self.state.next_version, self.state.time, &mut round.records);
        self.state.put_definitions(&mut round.records);
        round.snapshots.push(snapshot);
    }

    /// Whether a record continues a key that has yet to be copied. Any other record ends that wait.
    fn lacks_base(&mut self, key: Key<'_>, state: &KeyState<'_>) -> bool {
        if self.awaited_keys.is_empty() {
            return false;
        }
        if !state.needs_base() {
            self.awaited_keys.remove(&key.into());
        }
        self.awaited_keys.contains(&key.into())
    }

    fn stage(&mut self, core: usize, record: &[u8]) {
        if self.steps.back().is_none_or(|step| step[core].len() + record.len() > self.slice_bytes) {
            self.steps.push_back(vec![Vec::new(); self.core_count]);
        }
        self.steps.back_mut().expect("one has been added")[core].extend_from_slice(record);
    }

    /// Records that a core has applied a slice.
    pub(super) fn on_applied(&mut self, is_stored: bool) {
        let round = self.running.as_mut().expect("only a round has slices");
        round.slices_left -= 1;
        round.has_failed |= !is_stored;
    }

    /// Ends the round that the cores have applied, and begins the next.
    ///
    /// # Errors
    /// If a record could not be applied. The store has then [given up](Self::give_up).
    pub(super) fn advance(&mut self, shared: &SharedReplication) -> Result<(), NotStored> {
        loop {
            if let Some(round) = &mut self.running {
                round.take_step(&mut self.orders);
            }
            if let Some(round) = self.running.take_if(|round| round.slices_left == 0) {
                if round.has_failed {
                    self.give_up(shared);
                    if round.is_copying {
                        self.drop_failed_copy();
                    }
                    return Err(NotStored);
                }
                if self.checkpoint.progress.data.is_none() && round.progress.data.is_some()
                    || round.drops_keys
                {
                    let mut status = shared.status();
                    status.is_empty = round.ends_empty;
                    status.is_copying = round.progress.data.is_none()
                        && (!round.ends_empty || round.ends_failed_copy);
                }
                (self.checkpoint.progress, self.checkpoint.time) = (round.progress, round.time);
                let position = self.persist(round.records);
                self.unsynced.push_back((position, round.progress));
            }
            let may_begin = if self.is_paused || self.has_readers {
                self.is_applied()
            } else {
                self.running.is_none()
            };
            let Some(mut round) = self.next.take_if(|_| may_begin) else {
                return Ok(());
            };
            shared.set_log_time(round.time);
            (self.definitions, self.revision) = (self.state.definitions(), self.revision + 1);
            if round.drops_keys {
                let mut status = shared.status();
                status.discontinuities += 1;
                status.is_copying |= round.begins_copy;
                status.is_empty = false;
            }
            if round.has_layout {
                self.rearrange();
            }
            if round.has_libraries {
                self.state.load_libraries(self.scripts.as_ref());
            }
            round.steps = std::mem::take(&mut self.steps);
            self.running = Some(round);
        }
    }

    fn rearrange(&mut self) {
        let order = Order::Rearrange(Box::new(self.state.layout));
        self.orders.extend((0..self.core_count as u32).map(|core| (core, order.clone())));
    }

    /// Has the cores apply the round that has begun.
    pub(super) fn send_orders(&mut self, cores: &mut Cores<'_>) {
        self.orders.drain(..).for_each(|(core, order)| cores.order(core, order));
    }

    /// Drops the changes that wait, because the shards hold no position of the log.
    pub(super) fn give_up(&mut self, shared: &SharedReplication) {
        shared.status().store_failures += 1;
        shared.status().discontinuities += 1;
        shared.status().is_copying = true;
        self.next = None;
        self.steps.clear();
        self.change_checkpoint(|it| it.progress = it.progress.without_keys());
    }

    /// Empties the shards until the next attempt. A snapshot can then replace the write-ahead log, to
    /// which each attempt adds.
    fn drop_failed_copy(&mut self) {
        self.add(Change::Discard, self.checkpoint.progress).expect("nothing is added");
        self.next.as_mut().expect("it has the change").ends_failed_copy = true;
    }

    /// Hands records and the checkpoint to the write-ahead log. Returns the position to wait for.
    fn persist(&mut self, mut records: Vec<u8>) -> u64 {
        self.revision += 1;
        let Some(Disk { journal, lane, shared }) = &mut self.disk else { return 0 };
        let (mut mark, mut progress) = (Vec::new(), self.checkpoint.progress);
        if journal.config.fsync != Fsync::Always {
            progress = progress.without_unsynced();
        }
        if shared.needs_snapshot.load(SeqCst) {
            progress = progress.as_fallback();
        }
        self.checkpoint.write_as(progress, None, &mut mark);
        JournalRecord::Mark(&mark).put(&mut records);
        journal.append(lane, &JournalTurn { records: &records, ..JournalTurn::default() });
        if journal.config.fsync == Fsync::Always { journal.queue.handed() } else { 0 }
    }

    /// The latest progress that has become durable since the last call. The core is woken for the next.
    pub(super) fn take_durable(&mut self) -> Option<Progress> {
        let waiting =
            self.disk.as_ref().filter(|_| self.unsynced.back().is_some_and(|it| it.0 > 0));
        let synced = waiting.map_or(0, |disk| disk.journal.await_sync(REPLICATOR_CORE as usize));
        let count = self.unsynced.partition_point(|(position, _)| *position <= synced);
        self.unsynced.drain(..count).next_back().map(|(_, progress)| progress)
    }
}

impl Round {
    /// Orders the next step, if the cores have applied the last.
    fn take_step(&mut self, orders: &mut Vec<(u32, Order)>) {
        if self.slices_left == 0
            && !self.has_failed
            && let Some(step) = self.steps.pop_front()
        {
            for (core, records) in (0..).zip(step).filter(|(_, records)| !records.is_empty()) {
                self.slices_left += 1;
                orders.push((core, Order::Apply { records, is_copying: self.is_copying }));
            }
        }
    }

    fn new(progress: Progress, time: Instant) -> Self {
        Self {
            progress,
            time,
            is_copying: false,
            begins_copy: false,
            drops_keys: false,
            ends_empty: false,
            ends_failed_copy: false,
            bytes: 0,
            records: Vec::new(),
            has_layout: false,
            has_libraries: false,
            snapshots: Vec::new(),
            steps: VecDeque::new(),
            slices_left: 0,
            has_failed: false,
        }
    }
}
