//! Merges the changes of a leader's cores into entries, each of which ends outside all transactions.

use std::collections::{BTreeMap, BTreeSet};

use super::group_state::{HEADER_BYTES, put_header};
use crate::shared::KEPT_BYTES;
use ringlane_journal::{FlushCounts, JournalLayout, JournalRecord, JournalRecords, KeyState};
use ringlane_types::ValueType;
use ringlane_types::key::{Databases, KeyBuf};
use ringlane_types::time::Instant;

/// A shorter entry is not searched for abandoned copies.
const SEARCHED_BYTES_MIN: usize = 128 << 10;
/// After this many reports without an end of all transactions, no new ones begin.
const OVERLAPPING_REPORTS_MAX: u32 = 32;

/// A core's turn whose replies wait for a commit.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Turn {
    pub(crate) core: u32,
    pub(crate) number: u64,
}

/// The changes and turns that are in no entry yet.
#[derive(Debug, Default)]
pub(crate) struct Batch {
    records: Vec<u8>,
    turns: Vec<Turn>,
    /// The last point at which no transaction was partly reported.
    whole: Point,
    open: i32,
    reports_since_whole: u32,
    /// The latest time of each core, and their minimum before the first of the records.
    core_times: Vec<Instant>,
    time: Instant,
    next_version: u64,
    flushes: FlushCounts,
    layout: JournalLayout,
    library_edition: u64,
    /// The sizes of the values that the records rename, by their last keys.
    renamed: BTreeMap<KeyBuf, u32>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Point {
    bytes: usize,
    turns: usize,
    time: Instant,
}

impl Batch {
    /// The batch of a leader whose log has this `layout`.
    pub(crate) fn new(cores: u32, layout: JournalLayout) -> Self {
        Self { core_times: vec![Instant::default(); cores as usize], layout, ..Self::default() }
    }

    /// Bytes of all records.
    pub(crate) fn len(&self) -> usize {
        self.records.len()
    }

    /// A time before which no change of a later entry is executed.
    pub(crate) fn time(&self) -> Instant {
        self.time
    }

    /// The records of the next entry.
    pub(crate) fn whole_records(&self) -> &[u8] {
        &self.records[..self.whole.bytes]
    }

    /// The size of the values that a follower may have to move between its cores, to apply the records.
    pub(crate) fn renamed_bytes(&self) -> usize {
        self.renamed.values().map(|bytes| *bytes as usize).sum()
    }

    /// Whether replies wait for the next entry.
    pub(crate) fn is_awaited(&self) -> bool {
        self.whole.turns > 0
    }

    pub(crate) fn is_whole(&self) -> bool {
        self.open == 0
    }

    /// Whether overlapping transactions keep the entry from ending.
    pub(crate) fn is_stuck(&self) -> bool {
        self.reports_since_whole > OVERLAPPING_REPORTS_MAX
    }

    /// Adds a core's records in a form that a node with any number of cores can apply.
    pub(crate) fn add_changes(
        &mut self,
        core: u32,
        bytes: Vec<u8>,
        next_version: u64,
        opened: i32,
    ) {
        let has_only_keys = JournalRecords::new(&bytes).without_keys().next().is_none();
        match has_only_keys && !self.flushes.has_pending(core as usize) {
            true => append(&mut self.records, bytes),
            false => self.add_converted(core, &bytes),
        }
        self.next_version = self.next_version.max(next_version);
        self.open += opened;
        assert!(
            self.open >= 0,
            "WholeTransactions: a transaction is reported before it goes on to another core"
        );
        self.end_report();
    }

    fn add_converted(&mut self, core: u32, bytes: &[u8]) {
        for (record, encoded) in JournalRecords::new(bytes).with_encoding() {
            match record.expect("a core has written it") {
                JournalRecord::Key(key, state) => {
                    if let KeyState::Renamed(rename) = state {
                        self.renamed.remove(&rename.source.into());
                        self.renamed.insert(key.into(), rename.value_bytes);
                    }
                    if !self.flushes.is_pending(core as usize, key.database) {
                        self.records.extend_from_slice(encoded);
                    }
                }
                JournalRecord::Flush(_, Some(_)) | JournalRecord::Turn { .. } => {
                    self.records.extend_from_slice(encoded)
                }
                JournalRecord::Flush(databases, None) => {
                    let first = self.flushes.count(core as usize, databases);
                    if first != Databases::NONE {
                        JournalRecord::Flush(first, None).put(&mut self.records);
                    }
                }
                // The first core is the last to swap databases, and has the delayed flushes.
                JournalRecord::Layout(layout) if core == 0 && layout != self.layout => {
                    self.layout = layout;
                    self.records.extend_from_slice(encoded);
                }
                JournalRecord::Libraries { edition, dump } if edition >= self.library_edition => {
                    self.library_edition = edition;
                    JournalRecord::Libraries { edition: 0, dump }.put(&mut self.records);
                }
                JournalRecord::Layout(_)
                | JournalRecord::Libraries { .. }
                | JournalRecord::Mark(_) => {}
                JournalRecord::Clear | JournalRecord::Drop(_) | JournalRecord::Patch { .. } => {
                    unreachable!("no request logs these")
                }
            }
        }
    }

    pub(crate) fn add_turn(&mut self, turn: Turn) {
        self.turns.push(turn);
        self.end_report();
    }

    pub(crate) fn set_time(&mut self, core: u32, time: Instant) {
        self.core_times[core as usize] = time;
        if self.is_whole() {
            self.whole.time = *self.core_times.iter().min().expect("a node has a core");
        }
        if self.records.is_empty() {
            self.time = self.whole.time;
        }
    }

    fn end_report(&mut self) {
        self.reports_since_whole = self.reports_since_whole.saturating_add(1);
        if self.is_whole() {
            self.whole.bytes = self.records.len();
            self.whole.turns = self.turns.len();
            self.reports_since_whole = 0;
        }
    }

    /// Moves the whole records to `entry`, which stays empty without any. Returns their turns.
    pub(crate) fn cut(&mut self, entry: &mut Vec<u8>) -> std::vec::Drain<'_, Turn> {
        let Point { bytes, turns, time } = self.whole;
        if bytes >= SEARCHED_BYTES_MIN {
            let rest = self.records.split_off(bytes);
            put_header(self.next_version, self.time, entry);
            append(entry, without_abandoned_copies(std::mem::replace(&mut self.records, rest)));
        } else if bytes > 0 {
            entry.reserve_exact(HEADER_BYTES + bytes);
            put_header(self.next_version, self.time, entry);
            entry.extend_from_slice(self.whole_records());
            self.records.drain(..bytes);
        }
        if self.records.is_empty() {
            self.renamed.clear();
        }
        self.time = time;
        self.whole = Point { bytes: 0, turns: 0, time };
        self.turns.drain(..turns)
    }
}

/// Appends `bytes` to `out`. Long ones stay in their buffer: fresh memory for a long value takes far longer
/// than moving the value within it.
pub(crate) fn append(out: &mut Vec<u8>, mut bytes: Vec<u8>) {
    if bytes.len() > out.len().max(KEPT_BYTES) {
        bytes.reserve_exact(out.len());
        bytes.splice(..0, out.drain(..));
        *out = bytes;
    } else {
        out.extend_from_slice(&bytes);
    }
}

/// Returns `records`, except those that fill a collection which a later one removes or replaces.
///
/// The copy of a sorted set has logged all its elements when it has half of its blocks. If the leader then
/// runs out of memory and rolls back, a follower would need more memory than the leader ever had.
fn without_abandoned_copies(records: Vec<u8>) -> Vec<u8> {
    let (mut filling, mut abandoned) = (BTreeMap::<_, Vec<usize>>::new(), BTreeSet::new());
    for (number, record) in JournalRecords::new(&records).enumerate() {
        let Ok(JournalRecord::Key(key, state)) = record else { continue };
        if let KeyState::Renamed(rename) = state {
            filling.remove(&rename.source);
        }
        if matches!(state, KeyState::Item(it, _) if !it.is_first && it.value_type != ValueType::String)
        {
            filling.entry(key).or_default().push(number);
        } else if !filling.is_empty() && state.needs_base() {
            filling.entry(key).and_modify(|numbers| numbers.push(number));
        } else if !filling.is_empty() {
            abandoned.extend(filling.remove(&key).unwrap_or_default());
        }
    }
    if abandoned.is_empty() {
        return records;
    }
    let mut kept = Vec::new();
    for (number, (_, encoded)) in JournalRecords::new(&records).with_encoding().enumerate() {
        if !abandoned.contains(&number) {
            kept.extend_from_slice(encoded);
        }
    }
    kept
}
