//! Simulates persistence for the nodes that store collections in a real shard instead of a naive
//! map.
//!
//! The saved state consists of the shard's own write-ahead log, snapshots that are taken
//! incrementally while the shard is in use, and warm-restart memory.

use std::cell::RefCell;
use std::fmt;
use std::rc::Rc;

use ringlane_shard::{LoadOutcome, PersistentMemory, Shard};
use ringlane_types::time::Instant;

/// A snapshot is begun after so many turns that have written.
const SNAPSHOT_EVERY: u32 = 60;

/// One entry of a core's journal.
#[derive(Clone)]
pub enum Saved {
    /// The records of a turn.
    Log(Rc<[u8]>),
    SnapshotBegins,
    /// All records of the last one that was begun.
    Snapshot(Rc<[u8]>),
    /// The memory as its process has left it.
    Memory(Rc<RefCell<Option<PersistentMemory>>>),
}

impl fmt::Debug for Saved {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", std::mem::discriminant(self))
    }
}

/// Writes those of one process.
#[derive(Default)]
pub struct Disk {
    turns: u32,
    snapshot: Option<Vec<u8>>,
}

/// Zeroes for a shard with records and so many bytes.
pub fn new_memory(bytes: u64) -> PersistentMemory {
    let regions = PersistentMemory::sizes(bytes, 0, Some(0)).map(|bytes| vec![0; bytes].into());
    PersistentMemory::new(regions).expect("it has its size")
}

impl Disk {
    /// What a turn leaves on it.
    pub fn end_turn(&mut self, shard: &mut Shard, now: Instant) -> Vec<Saved> {
        let mut saved = Vec::new();
        shard.take_journal_records(|records, _| {
            saved.extend((!records.is_empty()).then(|| Saved::Log(records[..].into())));
        });
        self.turns += saved.len() as u32;
        if let Some(records) = &mut self.snapshot {
            shard.save_removals(records, now).expect("they are few");
            if !shard.save_slice(records, now) {
                shard.end_save();
                saved.extend(self.snapshot.take().map(|records| Saved::Snapshot(records.into())));
            }
        } else if self.turns >= SNAPSHOT_EVERY {
            shard.begin_save(now);
            (self.turns, self.snapshot) = (0, Some(Vec::new()));
            saved.push(Saved::SnapshotBegins);
        }
        saved
    }

    /// The shard has dropped all that it had.
    pub fn abandon_snapshot(&mut self, shard: &mut Shard) {
        shard.end_save();
        self.snapshot = None;
    }
}

/// Fills a new shard from the last snapshot that was completed, and, if it `replays`, from the log since its beginning.
pub fn load(shard: &mut Shard, saved: &[&Saved], replays: bool, now: Instant) {
    let end = saved.iter().rposition(|it| matches!(it, Saved::Snapshot(_)));
    let begins = |it: &&Saved| matches!(it, Saved::SnapshotBegins);
    let start = end.and_then(|end| saved[..end].iter().rposition(begins)).unwrap_or(0);
    shard.expect_replay();
    if let Some(Saved::Snapshot(records)) = end.map(|end| saved[end]) {
        shard.load_records(records, now, |outcome| assert_eq!(outcome, LoadOutcome::Done));
    }
    for entry in &saved[start..] {
        if let (Saved::Log(records), true) = (entry, replays) {
            assert_eq!(shard.replay_changes(records, now), 0, "nothing is left out");
        }
    }
    shard.end_replay(now);
}
