//! Stores a replica's changes: has the cores apply those of other nodes, and then writes all to the
//! journal, with the progress.
//!
//! The cores apply one *round* of changes while the next is collected. Nothing reads a follower's keys,
//! so a transaction needs no locks there. They take the *steps* of a long round together: a core that
//! ran ahead could need memory that an earlier record has yet to free on another core.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::mpsc::Sender;

use super::copies::keys_of;
use super::group_state::{GroupState, put_header};
use super::ledger::{CHECKPOINT_BYTES, Ledger};
use crate::checkpoint::Definitions;
use crate::cores::Cores;
use crate::protocol::{Change, NotStored, Progress};
use crate::shared::{GroupKey, Order, REPLICATOR_CORE, SharedReplication};
use ringlane_journal::{Destination, JournalRecord, JournalRecords, KeyState, Placement};
use ringlane_ring::{Arcs, KeyPoints, KeySet};
use ringlane_scripts::Scripts;
use ringlane_types::hash::core_of;
use ringlane_types::key::{Key, KeyBuf};
use ringlane_types::time::Instant;

/// What the stores of all groups know of their node.
#[derive(Clone)]
pub(crate) struct Shards {
    pub(crate) core_count: usize,
    pub(crate) hash_seed: u64,
    pub(crate) points: KeyPoints,
    pub(crate) slice_bytes: usize,
    pub(crate) has_disk: bool,
    /// `None` unless the log carries the function libraries.
    pub(crate) scripts: Option<Arc<Scripts>>,
}

impl Shards {
    /// The core that a key belongs to.
    fn owner(&self, key: Key<'_>) -> usize {
        core_of(key.placed_as(self.points.pinned), self.hash_seed, self.core_count as u32) as usize
    }

    /// Adds a `record` for this `core` to the last of the `steps`, or to a new one.
    fn stage(&self, core: usize, record: &[u8], steps: &mut VecDeque<Step>) {
        if record.len() > self.slice_bytes {
            steps.push_back(Step::LimitSave(record.len()));
        }
        match steps.back_mut() {
            Some(Step::Slices(slices)) if slices[core].len() + record.len() <= self.slice_bytes => {
                slices[core].extend_from_slice(record);
            }
            _ => {
                let mut slices = vec![Vec::new(); self.core_count];
                slices[core].extend_from_slice(record);
                steps.push_back(Step::Slices(slices));
            }
        }
    }
}

/// What the shards hold of a group, in the terms of [`LogStatus`](crate::shared::LogStatus).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Condition {
    pub(crate) is_copying: bool,
    pub(crate) is_empty: bool,
}

impl Condition {
    /// That of two groups together.
    pub(crate) fn and(self, other: Self) -> Self {
        Self {
            is_copying: self.is_copying || other.is_copying,
            is_empty: self.is_empty && other.is_empty,
        }
    }
}

/// A group's changes on their way to the shards and the disk.
pub(crate) struct Applier {
    keys: KeySet,
    shards: Shards,
    /// As of the last change, whether or not that has been applied.
    state: GroupState,
    /// As of the last round that has begun.
    definitions: Definitions,
    time: Instant,
    condition: Condition,
    /// The changes so far leave no key.
    has_no_keys: bool,
    next: Option<Round>,
    /// The records of the next round.
    steps: VecDeque<Step>,
    /// The strays that they leave, and whether they rename any key.
    placement: Placement,
    has_renames: bool,
    running: Option<Round>,
    /// The orders of the running round, until they are [sent](Self::send_orders).
    orders: Vec<(u32, Order)>,
    /// Clients may be reading the shards, so the cores get no further round.
    pub(crate) has_readers: bool,
    /// The node is whole without these keys, so a failed copy does not keep it from taking snapshots.
    pub(crate) is_optional: bool,
    /// All keys are being copied.
    is_copying: bool,
    /// The keys that were removed, and have yet to be copied.
    awaited_keys: BTreeSet<KeyBuf>,

    /// The progress that is durable once the journal is synced up to a position.
    unsynced: VecDeque<(u64, Progress)>,
}

enum Step {
    /// A part of the log, as one slice for each core.
    Slices(Vec<Vec<u8>>),
    /// Precedes a record of these bytes, if it is longer than a slice. The overdraft holds shorter ones.
    LimitSave(usize),
    /// The removal of all keys of one of several groups.
    Drop,
    /// A key that leaves this core for its own.
    Stray(KeyBuf, usize),
}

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
    /// For the journal, if there is one.
    records: Vec<u8>,
    /// Another node has changed the layout, or the libraries.
    has_layout: bool,
    has_libraries: bool,
    /// The snapshots that wait for the round to be written.
    snapshots: Vec<Sender<()>>,
    /// Those after the current one, and the slices of that which the cores have yet to apply.
    steps: VecDeque<Step>,
    slices_left: usize,
    has_several_steps: bool,
    has_failed: bool,
}

impl Applier {
    /// The store of the group of `arcs`, whose keys are in the shards as of this `state`, if at all.
    pub(crate) fn new(arcs: Arcs, state: GroupState, shards: Shards) -> Self {
        Self {
            keys: KeySet { points: shards.points, arcs },
            shards,
            definitions: state.definitions(),
            time: state.time,
            state,
            condition: Condition::default(),
            has_no_keys: false,
            next: None,
            steps: VecDeque::new(),
            placement: Placement::default(),
            has_renames: false,
            running: None,
            orders: Vec::new(),
            has_readers: false,
            is_optional: false,
            is_copying: false,
            awaited_keys: BTreeSet::new(),
            unsynced: VecDeque::new(),
        }
    }

    /// The store of a group that takes its `arcs` from the idle `sources`.
    pub(crate) fn succeeding(arcs: Arcs, sources: &[&Self]) -> Self {
        let mut store = Self::new(arcs, sources[0].state.clone(), sources[0].shards.clone());
        store.state.flushed = Default::default();
        store.condition.is_empty = true;
        store.has_no_keys = true;
        for source in sources {
            assert!(source.is_idle(), "EndBeforeRegrouping: a source has stored all its changes");
            store.state.next_version = store.state.next_version.max(source.state.next_version);
            store.state.time = store.state.time.min(source.state.time);
            store.condition = store.condition.and(source.condition);
            store.has_no_keys &= source.has_no_keys;
        }
        store.definitions = store.state.definitions();
        store.time = store.state.time;
        store
    }

    pub(crate) fn keys(&self) -> &KeySet {
        &self.keys
    }

    pub(crate) fn key(&self) -> GroupKey {
        self.keys.arcs.first()
    }

    pub(crate) fn state(&self) -> &GroupState {
        &self.state
    }

    pub(crate) fn definitions(&self) -> Definitions {
        self.definitions
    }

    pub(crate) fn condition(&self) -> Condition {
        self.condition
    }

    /// The time at which the cores have to apply their records.
    pub(crate) fn time(&self) -> Instant {
        self.time
    }

    /// Records that no later entry was executed before this `time`.
    pub(crate) fn pass_time(&mut self, time: Instant) {
        if self.running.is_none() && self.next.is_none() {
            self.time = self.time.max(time);
        }
    }

    /// Replaces the node's function libraries with those of the log, if it carries them.
    pub(crate) fn load_libraries(&self) {
        self.state.load_libraries(self.shards.scripts.as_ref());
    }

    /// Whether the shards may hold a part of a transaction.
    pub(crate) fn is_amid_round(&self) -> bool {
        self.running.is_some()
    }

    /// Whether no key is missing from the shards, or could be divided between two steps.
    pub(crate) fn has_whole_keys(&self) -> bool {
        self.condition == Condition::default()
            && self.running.as_ref().is_none_or(|it| !it.has_several_steps)
    }

    /// Whether the changes so far leave some keys to be copied.
    pub(crate) fn lacks_keys(&self) -> bool {
        self.is_copying || !self.awaited_keys.is_empty()
    }

    /// Whether the shards hold all changes.
    pub(crate) fn is_applied(&self) -> bool {
        self.running.is_none()
            && self.orders.is_empty()
            && self.steps.is_empty()
            && self.next.as_ref().is_none_or(|round| !round.has_layout && !round.has_libraries)
    }

    /// Whether all changes are durable, and have been reported so.
    pub(crate) fn is_idle(&self) -> bool {
        self.running.is_none() && self.next.is_none() && self.unsynced.is_empty()
    }

    /// Whether more than `bytes_max` wait for the cores.
    pub(crate) fn is_full(&self, bytes_max: u64) -> bool {
        self.next.as_ref().is_some_and(|round| round.bytes as u64 > bytes_max)
    }

    /// Adds a change to the next round. Every record of another node enters here.
    pub(crate) fn add(&mut self, change: Change<'_>, progress: Progress) -> Result<(), NotStored> {
        if matches!(change, Change::Clear | Change::Remove([_, ..])) && !self.has_no_keys {
            self.orders.push((REPLICATOR_CORE, Order::DoubtEvents));
        }
        let mut clearing = Vec::new();
        let layout = self.state.layout.shown;
        let records = match change {
            Change::Executed(records) | Change::Apply(records) | Change::Remove(records) => records,
            Change::Clear | Change::Discard => {
                self.is_copying = matches!(change, Change::Clear);
                self.awaited_keys.clear();
                self.put_clearing(&mut clearing);
                &clearing
            }
        };
        let mut has_libraries = false;
        if let Change::Executed(_) = change {
            for record in JournalRecords::new(records).without_keys() {
                self.state.apply(&record.map_err(|_| NotStored)?);
            }
        } else {
            has_libraries = self.stage_all(records, matches!(change, Change::Apply(_)))?;
        }
        self.has_no_keys = matches!(change, Change::Clear | Change::Discard);
        if !matches!(change, Change::Executed(_) | Change::Apply(_)) {
            self.state.flushed = Default::default();
        }
        let round = self.next.get_or_insert_with(|| Round::new(progress, self.state.time));
        round.progress = progress;
        round.bytes += records.len();
        round.time = round.time.min(self.state.time);
        round.is_copying |= self.is_copying;
        round.begins_copy |= matches!(change, Change::Clear | Change::Remove(_));
        round.ends_empty = change == Change::Discard;
        round.ends_failed_copy = false;
        round.drops_keys |= round.begins_copy || round.ends_empty;
        if !matches!(change, Change::Executed(_)) {
            round.has_layout |= self.state.layout.shown != layout;
        }
        round.has_libraries |= has_libraries;
        if self.shards.has_disk {
            round.records.reserve(records.len() + CHECKPOINT_BYTES);
            round.records.extend_from_slice(records);
        }
        if let Change::Remove(keys) = change {
            self.awaited_keys = keys_of(keys).map(KeyBuf::from).collect();
        }
        self.is_copying &= progress.data.is_none();
        Ok(())
    }

    /// Divides `records` among the cores. Returns whether they change the function libraries.
    fn stage_all(&mut self, records: &[u8], are_received: bool) -> Result<bool, NotStored> {
        let mut has_libraries = false;
        for (record, encoded) in JournalRecords::new(records).with_encoding() {
            let record = record.map_err(|_| NotStored)?;
            match record {
                JournalRecord::Key(key, state) if self.lacks_base(key, &state) => {}
                JournalRecord::Key(key, state) => self.stage_key(key, &state, encoded)?,
                JournalRecord::Flush(..) | JournalRecord::Clear => {
                    (0..self.shards.core_count).for_each(|core| self.stage(core, encoded));
                }
                // No request logs this record, and the cores of a store cannot carry it out.
                JournalRecord::Drop(_) if are_received => return Err(NotStored),
                JournalRecord::Drop(_) => self.steps.push_back(Step::Drop),
                other => has_libraries |= matches!(other, JournalRecord::Libraries { .. }),
            }
            self.state.apply(&record);
        }
        Ok(has_libraries)
    }

    #[inline]
    fn stage_key(
        &mut self,
        key: Key<'_>,
        state: &KeyState<'_>,
        encoded: &[u8],
    ) -> Result<(), NotStored> {
        if let KeyState::Renamed(rename) = state {
            // The copy of the awaited keys would not bring the target.
            if self.awaited_keys.contains(&rename.source.into()) {
                return Err(NotStored);
            }
            self.has_renames = true;
        }
        let Destination { core, former } =
            self.placement.place(key, state, |key| self.shards.owner(key));
        if let Some(former) = former {
            let mut removal = Vec::new();
            JournalRecord::Key(key, KeyState::Gone(None)).put(&mut removal);
            self.stage(former, &removal);
        }
        self.stage(core, encoded);
        Ok(())
    }

    /// Appends the records that remove all that the node has of the group.
    fn put_clearing(&self, out: &mut Vec<u8>) {
        if self.keys.arcs.is_whole() {
            JournalRecord::Clear.put(out);
            GroupState::default().put_definitions(out);
        } else if !self.has_no_keys {
            JournalRecord::Drop(&self.keys.encode()).put(out);
        }
    }

    /// Has the next round repeat all that is not in a snapshot, since earlier segments may be removed.
    pub(crate) fn add_snapshot(&mut self, snapshot: Sender<()>, ledger: &Ledger) {
        let progress =
            self.running.as_ref().map_or(ledger.group(self.key()).progress, |it| it.progress);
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
        self.shards.stage(core, record, &mut self.steps);
    }

    /// Has the core that a stray belongs to apply its `records` next.
    pub(crate) fn on_stray(&mut self, records: &[u8]) {
        let mut steps = VecDeque::new();
        for (record, encoded) in JournalRecords::new(records).with_encoding() {
            let Ok(JournalRecord::Key(key, _)) = record else {
                unreachable!("a core has copied it")
            };
            self.shards.stage(self.shards.owner(key), encoded, &mut steps);
        }
        self.on_applied(true);
        let round = self.running.as_mut().expect("it has ordered them");
        steps.into_iter().rev().for_each(|step| round.steps.push_front(step));
    }

    /// Records that a core has applied a slice.
    pub(crate) fn on_applied(&mut self, is_stored: bool) {
        let round = self.running.as_mut().expect("only a round has slices");
        assert!(round.slices_left > 0, "OneRound: a core applies each slice once");
        round.slices_left -= 1;
        round.has_failed |= !is_stored;
    }

    /// Ends the round that the cores have applied, and begins the next.
    ///
    /// # Errors
    /// If a record could not be applied. The store has then [given up](Self::give_up).
    pub(crate) fn advance(
        &mut self,
        ledger: &mut Ledger,
        shared: &SharedReplication,
    ) -> Result<(), NotStored> {
        loop {
            self.take_step();
            if let Some(round) = self.running.take_if(|round| round.slices_left == 0) {
                self.end_round(round, ledger, shared)?;
            }
            // A snapshot begins its segment only after the round that it waits for.
            let puts_off_renames = self.has_renames
                && shared.rename_gate.awaits_snapshot()
                && self.next.as_ref().is_some_and(|round| round.snapshots.is_empty());
            let may_begin = if ledger.is_paused || self.has_readers || puts_off_renames {
                self.is_applied()
            } else {
                self.running.is_none()
            };
            let Some(mut round) = self.next.take_if(|_| may_begin) else {
                return Ok(());
            };
            self.definitions = self.state.definitions();
            self.time = round.time;
            ledger.revision += 1;
            if round.drops_keys {
                shared.status().discontinuities += 1;
                self.condition.is_copying |= round.begins_copy;
                self.condition.is_empty = false;
            }
            if round.has_layout {
                self.rearrange();
            }
            if round.has_libraries {
                self.load_libraries();
            }
            round.steps = std::mem::take(&mut self.steps);
            round.steps.extend(self.placement.take_strays().map(|(key, at)| Step::Stray(key, at)));
            self.has_renames = false;
            let changing = round.steps.iter().filter(|step| !matches!(step, Step::LimitSave(_)));
            round.has_several_steps = changing.count() > 1;
            assert!(self.running.is_none(), "OneRound: the last round has ended");
            self.running = Some(round);
        }
    }

    /// Orders the next step of the running round, if the cores have applied the last.
    fn take_step(&mut self) {
        let Some(round) = self.running.as_mut().filter(|it| it.slices_left == 0 && !it.has_failed)
        else {
            return;
        };
        let group = self.keys.arcs.first();
        let is_copying = round.is_copying;
        let before = self.orders.len();
        let cores = 0..self.shards.core_count as u32;
        match round.steps.pop_front() {
            Some(Step::Slices(slices)) => {
                for (core, records) in (0..).zip(slices).filter(|(_, records)| !records.is_empty())
                {
                    self.orders.push((core, Order::Apply { group, records, is_copying }));
                }
            }
            Some(Step::LimitSave(bytes)) => {
                self.orders.extend(cores.map(|core| (core, Order::LimitSave { group, bytes })));
            }
            Some(Step::Drop) => {
                self.orders.extend(cores.map(|core| (core, Order::Drop(self.keys.clone()))));
            }
            Some(Step::Stray(key, core)) => {
                self.orders.push((core as u32, Order::TakeStray(group, key)));
            }
            None => {}
        }
        round.slices_left = self.orders.len() - before;
    }

    fn end_round(
        &mut self,
        round: Round,
        ledger: &mut Ledger,
        shared: &SharedReplication,
    ) -> Result<(), NotStored> {
        if round.has_failed {
            self.give_up(ledger, shared);
            if round.is_copying {
                self.drop_failed_copy(ledger);
            }
            return Err(NotStored);
        }
        let has_data = round.progress.data.is_some();
        if ledger.group(self.key()).progress.data.is_none() && has_data || round.drops_keys {
            let is_copying = !has_data && (!round.ends_empty || round.ends_failed_copy);
            self.condition = Condition { is_copying, is_empty: round.ends_empty };
        }
        // The shards have one time, which is that of the slowest group.
        let time = if self.keys.arcs.is_whole() { round.time } else { shared.log_time() };
        let position = ledger.advance(self.key(), round.progress, time, round.records);
        self.unsynced.push_back((position, round.progress));
        Ok(())
    }

    /// Has the cores number their databases as the log does.
    pub(crate) fn rearrange(&mut self) {
        let order = Order::Rearrange(Box::new(self.state.layout));
        self.orders.extend((0..self.shards.core_count as u32).map(|core| (core, order.clone())));
    }

    /// Has the cores apply the round that has begun.
    pub(crate) fn send_orders(&mut self, cores: &mut Cores<'_>) {
        self.orders.drain(..).for_each(|(core, order)| cores.order(core, order));
    }

    /// Drops the changes that wait, because the shards hold no position of the log.
    fn give_up(&mut self, ledger: &mut Ledger, shared: &SharedReplication) {
        shared.status().store_failures += 1;
        shared.status().discontinuities += 1;
        self.condition.is_copying = true;
        self.has_no_keys = false;
        self.next = None;
        self.steps.clear();
        self.placement = Placement::default();
        self.has_renames = false;
        ledger.change_group(self.key(), |it| it.progress = it.progress.without_keys());
    }

    /// Has the next round fail like a copy that does not fit, unless the changes so far leave no key.
    pub(crate) fn fail_copy(&mut self, ledger: &Ledger) {
        if !self.has_no_keys && !self.condition.is_empty {
            let progress = ledger.group(self.key()).progress;
            let round = self.next.get_or_insert_with(|| Round::new(progress, self.state.time));
            round.has_failed = true;
            round.is_copying = true;
        }
    }

    /// Empties the shards until the next attempt. A snapshot can then replace the journal, to
    /// which each attempt adds.
    fn drop_failed_copy(&mut self, ledger: &Ledger) {
        self.add(Change::Discard, ledger.group(self.key()).progress).expect("nothing is added");
        self.next.as_mut().expect("it has the change").ends_failed_copy = !self.is_optional;
    }

    /// The latest progress that has become durable since the last call. The core is woken for the next.
    pub(crate) fn take_durable(&mut self, ledger: &Ledger) -> Option<Progress> {
        let synced = if self.unsynced.back()?.0 > 0 { ledger.await_sync() } else { 0 };
        let count = self.unsynced.partition_point(|(position, _)| *position <= synced);
        self.unsynced.drain(..count).next_back().map(|(_, progress)| progress)
    }
}

impl Round {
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
            has_several_steps: false,
            has_failed: false,
        }
    }
}
