//! Keeps a node's checkpoint, and writes it to the journal after the changes of any group.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use crate::checkpoint::{Checkpoint, GroupCheckpoint, Offsets, key_points, provisional};
use crate::shared::{GroupKey, REPLICATOR_CORE, SharedReplication};

use crate::protocol::Progress;
use ringlane_cluster_types::flushed::DelayedFlushes;
use ringlane_cluster_types::recovery_metadata::RecoveryMetadata;
use ringlane_cluster_types::term::NodeId;
use ringlane_journal::{JournalLane, JournalRecord};

use crate::host::{Host, Journal};
use ringlane_types::key::KeyBuf;
use ringlane_types::time::Instant;

/// With several groups, the whole checkpoint is repeated after this many times its size in other records. What follows
/// a damaged segment then soon has one too.
const WHOLE_EVERY: usize = 32;
/// Holds the usual checkpoint of one group, so that no buffer has to grow for it.
pub(crate) const CHECKPOINT_BYTES: usize = 512;
/// A disk that takes nothing for this many heartbeats is not merely slow.
const STALL_HEARTBEATS: u32 = 4;
/// A long write has four heartbeats more for each of these, as its commit has a second.
const LONG_WRITE_BYTES: usize = 8 << 20;

/// Watermarks come once a second. After a change, this many are written, so that other nodes can see that the change is
/// newer than their data. Of the later ones, only one in so many is, so that an idle node leaves its disk alone.
const WATERMARKS_AFTER_CHANGE: u64 = 10;
const WATERMARK_EVERY: u64 = 600;
/// A watermark after a longer gap is a change: the node has caught up after an absence.
const WATERMARK_GAP_MAX: Duration = Duration::from_secs(5);

/// What the stores of all groups share.
pub(crate) struct Ledger {
    /// As of the last change that has been applied.
    checkpoint: Checkpoint,
    /// Grows with each change of the checkpoint, and of what the shards may hold beyond it.
    pub(crate) revision: u64,
    /// A snapshot is about to begin, so the cores get no further round.
    pub(crate) is_paused: bool,
    disk: Option<Disk>,
    /// The heartbeats for which the journal has been full, without taking any group further.
    full_heartbeats: u32,
    /// The longest write since a heartbeat has last found space in the journal.
    longest_write_bytes: usize,
    /// The watermarks that have differed from their predecessors only in their time.
    quiet_watermarks: u64,
    has_new_holders: bool,
}

struct Disk {
    journal: Arc<dyn Journal>,
    lane: JournalLane,
    shared: Arc<SharedReplication>,
    /// `None` if the next checkpoint has to be written whole.
    written: Option<Written>,
}

/// The last whole checkpoint of several groups, which the journal can patch.
struct Written {
    /// Where the progress of each group is, and where the time is.
    rows: Vec<Range<usize>>,
    offsets: Offsets,
    is_doubtful: bool,
    bytes_left: usize,
    /// The buffer for a patch.
    encoded: Vec<u8>,
}

impl Written {
    /// Appends the records that give a `row` this `progress`, unless that has another size, or a whole checkpoint is due.
    fn patch(
        &mut self,
        row: usize,
        progress: Progress,
        time: Instant,
        records: &mut Vec<u8>,
    ) -> Option<()> {
        let encoded = &mut self.encoded;
        encoded.clear();
        progress.write(encoded);
        let place = self.rows.get(row).filter(|place| place.len() == encoded.len())?;
        self.bytes_left = self.bytes_left.checked_sub(records.len())?;
        JournalRecord::Patch { offset: place.start as u32, bytes: encoded }.put(records);
        JournalRecord::Patch {
            offset: self.offsets.time as u32,
            bytes: &time.as_millis().to_le_bytes(),
        }
        .put(records);
        Some(())
    }
}

impl Ledger {
    pub(crate) fn new(
        checkpoint: Checkpoint,
        node: &dyn Host,
        shared: &Arc<SharedReplication>,
    ) -> Self {
        let disk = |journal| Disk {
            journal,
            lane: Default::default(),
            shared: shared.clone(),
            written: None,
        };
        let configured =
            node.config().cluster.iter().map(|it| it.replication.configured().write_quorum());
        Self {
            checkpoint: Checkpoint {
                write_quorum: configured.chain(checkpoint.write_quorum).min(),
                points: (!node.config().mode().leads_all_keys()).then(|| key_points(node.config())),
                ..checkpoint
            },
            revision: 0,
            is_paused: false,
            full_heartbeats: 0,
            longest_write_bytes: 0,
            quiet_watermarks: 0,
            has_new_holders: false,
            disk: node.journal().map(disk),
        }
    }

    pub(crate) fn checkpoint(&self) -> &Checkpoint {
        &self.checkpoint
    }

    pub(crate) fn group(&self, key: GroupKey) -> &GroupCheckpoint {
        &self.checkpoint.groups[self.row_of(key)]
    }

    fn row_of(&self, key: GroupKey) -> usize {
        let found = self.checkpoint.groups.binary_search_by_key(&key, |it| it.arcs.first());
        found.expect("each group has a row")
    }

    /// Takes the `metadata` of a freshness watermark.
    pub(crate) fn set_metadata(&mut self, metadata: &RecoveryMetadata) {
        let current_until = metadata.current_until;
        let before = self.checkpoint.metadata.replace(metadata.clone());
        if before.as_ref().is_some_and(|it| it.lineage != metadata.lineage) {
            self.checkpoint.delayed_flushes = DelayedFlushes::default();
        }
        let is_quiet = before.is_some_and(|it| {
            current_until.since(it.current_until) < WATERMARK_GAP_MAX
                && RecoveryMetadata { current_until, ..it } == *metadata
        });
        self.quiet_watermarks = if is_quiet { self.quiet_watermarks + 1 } else { 0 };
        self.revision += 1;
        if self.quiet_watermarks < WATERMARKS_AFTER_CHANGE
            || self.quiet_watermarks.is_multiple_of(WATERMARK_EVERY)
        {
            self.persist(Vec::new());
        }
    }

    /// Like [`Self::change`], for the delayed flushes. It writes nothing if they stay the same.
    pub(crate) fn change_flushes(&mut self, change: impl FnOnce(&mut DelayedFlushes)) {
        let mut flushes = self.checkpoint.delayed_flushes.clone();
        change(&mut flushes);
        if flushes != self.checkpoint.delayed_flushes {
            self.change(|checkpoint| checkpoint.delayed_flushes = flushes);
        }
    }

    /// Stores the `record` of a write without a quorum. Returns the position to wait for.
    pub(crate) fn add_provisional(&mut self, key: KeyBuf, record: Vec<u8>) -> u64 {
        let mut bytes = Vec::new();
        provisional::put_entry(key.get(), &record, &mut bytes);
        self.checkpoint.provisional.insert(key, record);
        if let Some(Disk { journal, lane, written: Some(written), .. }) = &mut self.disk
            && written.offsets.free.len() >= bytes.len()
        {
            let mut records = Vec::new();
            let offset = written.offsets.free.start as u32;
            JournalRecord::Patch { offset, bytes: &bytes }.put(&mut records);
            written.offsets.free.start += bytes.len();
            self.revision += 1;
            return journal.append(lane, &records);
        }
        self.persist(Vec::new())
    }

    /// Forgets such a write, which its leader has committed. Offering it again after a restart does no harm, so
    /// only the last one costs a write.
    pub(crate) fn remove_provisional(&mut self, key: &KeyBuf) {
        let writes = &mut self.checkpoint.provisional;
        if writes.remove(key).is_some() && writes.is_empty() {
            self.persist(Vec::new());
        }
    }

    /// Changes what is stored beside the data.
    pub(crate) fn change(&mut self, change: impl FnOnce(&mut Checkpoint)) {
        change(&mut self.checkpoint);
        self.persist(Vec::new());
    }

    /// Like [`Self::change`], for one group.
    pub(crate) fn change_group(
        &mut self,
        key: GroupKey,
        change: impl FnOnce(&mut GroupCheckpoint),
    ) {
        let row = self.row_of(key);
        self.change(|it| change(&mut it.groups[row]));
    }

    /// Sets the holders of a group. A new roster can change those of all groups, so one call of
    /// [`Self::persist_holders`] writes them together.
    pub(crate) fn set_holders(&mut self, key: GroupKey, holders: Vec<NodeId>) {
        let row = self.row_of(key);
        self.has_new_holders |= self.checkpoint.groups[row].holders != holders;
        self.checkpoint.groups[row].holders = holders;
    }

    pub(crate) fn persist_holders(&mut self) {
        if std::mem::take(&mut self.has_new_holders) {
            self.persist(Vec::new());
        }
    }

    /// Persists the `records` with which the shards have reached this `progress` of a group.
    pub(crate) fn advance(
        &mut self,
        key: GroupKey,
        progress: Progress,
        time: Instant,
        records: Vec<u8>,
    ) -> u64 {
        let row = self.row_of(key);
        self.checkpoint.groups[row].progress = progress;
        self.checkpoint.time = time;
        self.full_heartbeats = 0;
        self.write(records, Some(row))
    }

    /// Makes the next checkpoint independent of all earlier records, which a snapshot is about to replace.
    pub(crate) fn end_patches(&mut self) {
        self.disk.iter_mut().for_each(|disk| disk.written = None);
    }

    /// Hands records and the checkpoint to the journal. Returns the position to wait for.
    pub(crate) fn persist(&mut self, records: Vec<u8>) -> u64 {
        self.write(records, None)
    }

    /// The same, given the `row` whose progress is all that has changed, if any.
    fn write(&mut self, mut records: Vec<u8>, row: Option<usize>) -> u64 {
        self.revision += 1;
        self.longest_write_bytes = self.longest_write_bytes.max(records.len());
        let Some(Disk { journal, lane, shared, written }) = &mut self.disk else { return 0 };
        let syncs = journal.syncs_always();
        let is_doubtful = shared.needs_snapshot.load(SeqCst);
        let on_disk = |&GroupCheckpoint { progress, .. }: &GroupCheckpoint| {
            let progress = if syncs { progress } else { progress.without_unsynced() };
            if is_doubtful { progress.as_fallback() } else { progress }
        };
        let Checkpoint { groups, time, .. } = &self.checkpoint;
        let base = written.as_mut().filter(|it| it.is_doubtful == is_doubtful);
        if base
            .zip(row)
            .and_then(|(it, row)| it.patch(row, on_disk(&groups[row]), *time, &mut records))
            .is_none()
        {
            let mut mark = Vec::with_capacity(CHECKPOINT_BYTES);
            let mut rows = Vec::new();
            let put_progress = |group: &GroupCheckpoint, out: &mut Vec<u8>| {
                let start = out.len();
                on_disk(group).write(out);
                rows.extend((groups.len() > 1).then_some(start..out.len()));
            };
            let offsets = self.checkpoint.write_as(put_progress, None, &mut mark);
            *written = (groups.len() > 1).then(|| Written {
                rows,
                offsets,
                is_doubtful,
                bytes_left: WHOLE_EVERY * mark.len(),
                encoded: Vec::new(),
            });
            match written {
                Some(_) => JournalRecord::Patch { offset: 0, bytes: &mark }.put(&mut records),
                None => JournalRecord::Mark(&mark).put(&mut records),
            }
        }
        journal.append(lane, &records)
    }

    /// Counts a heartbeat. True if the disk has stalled.
    pub(crate) fn on_heartbeat(&mut self) -> bool {
        if self.is_full() {
            self.full_heartbeats = self.full_heartbeats.saturating_add(1);
        } else {
            self.full_heartbeats = 0;
            self.longest_write_bytes = 0;
        }
        let periods = 1 + (self.longest_write_bytes / LONG_WRITE_BYTES) as u32;
        self.full_heartbeats >= periods * STALL_HEARTBEATS
    }

    /// Whether replies wait for a sync.
    pub(crate) fn syncs_always(&self) -> bool {
        self.disk.as_ref().is_some_and(|disk| disk.journal.syncs_always())
    }

    /// Whether the disk does not keep up.
    pub(crate) fn is_full(&self) -> bool {
        self.disk.as_ref().is_some_and(|disk| disk.journal.is_full())
    }

    /// The position up to which the journal is synced. The core is woken for the next.
    pub(crate) fn await_sync(&self) -> u64 {
        self.disk.as_ref().map_or(0, |disk| disk.journal.await_sync(REPLICATOR_CORE as usize))
    }
}
