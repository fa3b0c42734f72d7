//! Simulates repeated power cuts on a node with a write-ahead log and checks each recovery.
//!
//! Real engines execute random writes of all kinds, cross-core transactions, flushes and SWAPDB,
//! while snapshots are taken and the disk fails. After a cut, a node with different cores starts
//! from the remaining data. That node must have exactly the items of some moment at which no
//! transaction was half done. The moment must not precede the position that the writer has reported
//! as synced, up to which `--fsync always` acknowledges. If the disk falsely reports syncs, the
//! node may have a subset of those items, provided that recovery reports a fault.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::node::NOW;
use ringlane_coordinator::ClientRef;
use ringlane_engine::Transaction;
use ringlane_journal::{
    FORMAT_VERSION, JournalBase, JournalDisk, JournalIntake, JournalLane, JournalQueue,
    JournalRecovery, JournalTurn, JournalWriter, RenameGuard, SegmentOrigin,
};
use ringlane_types::Budget;
use ringlane_types::key::{Database, Databases};
use ringlane_types::time::Instant;

mod commands;
mod cores;
mod disk;
#[cfg(test)]
mod tests;

use cores::{Cores, Items, Saved, Seen};
pub use disk::{DiskFault, FaultyDisk};

/// Memory of a core that evicts nothing, and of one that does.
const AMPLE_BYTES: u64 = 8 << 20;
const SCARCE_BYTES: u64 = 1 << 20;
/// So few that lanes often begin another ring.
const RING_BYTES: usize = 512;

/// Numbers that follow from a seed.
#[derive(Clone, Debug, Default)]
pub struct Chance(pub u64);

impl Chance {
    fn below(&mut self, bound: usize) -> usize {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (self.0 >> 33) as usize % bound
    }

    fn one_in(&mut self, odds: usize) -> bool {
        self.below(odds) == 0
    }

    fn pick<T: Copy>(&mut self, from: &[T]) -> T {
        from[self.below(from.len())]
    }
}

/// What has happened in some lives.
#[derive(Clone, Copy, Debug, Default)]
pub struct CutTally {
    /// Power cuts.
    pub cuts: u32,
    /// Those that have lost changes that were not synced.
    pub losses: u32,
    /// Those after which a snapshot was loaded.
    pub from_snapshots: u32,
    /// Those in the middle of a transaction.
    pub torn_transactions: u32,
    /// Those after which damage was found.
    pub damages: u32,
    /// Writes and syncs that have failed.
    pub failures: u32,
    /// Items that were evicted.
    pub evictions: u64,
}

/// A node, its disk, and all that it has held.
pub struct Life {
    seed: u64,
    chance: Chance,
    now: Instant,
    fault: DiskFault,
    disk: FaultyDisk,
    /// Those that are kept, the newest last.
    snapshots: Vec<Saved>,
    process: Process,
    /// What has happened.
    pub tally: CutTally,
}

struct Process {
    cores: Cores,
    queue: JournalQueue,
    lanes: Vec<JournalLane>,
    intake: JournalIntake,
    /// Transactions that are handed over in part.
    open: i32,
    writer: JournalWriter<FaultyDisk>,
    /// The items at each whole position.
    history: Vec<(u64, Items)>,
    is_failing: bool,
    /// A snapshot under way.
    saving: Option<(JournalBase, Vec<CoreRecords>)>,
    /// Lasts until it has begun on all cores.
    no_renames: Option<RenameGuard>,
}

/// What a core has saved so far and, once it has begun, whether there is more.
type CoreRecords = (Vec<u8>, Option<bool>);

impl Process {
    fn begin(
        mut cores: Cores,
        disk: &FaultyDisk,
        recovery: &JournalRecovery,
        origin: SegmentOrigin,
    ) -> Self {
        let writer = JournalWriter::start(disk.clone(), recovery, origin).expect("it has no fault");
        let (queue, intake) = JournalQueue::new(RING_BYTES);
        let mut lanes: Vec<_> = cores.engines.iter().map(|_| JournalLane::default()).collect();
        for (engine, lane) in cores.engines.iter_mut().zip(&mut lanes) {
            engine.begin_journal(false, Databases::NONE);
            engine.end_journal_turn(origin.now, |turn| _ = queue.append(lane, turn));
        }
        let history = vec![(queue.handed(), cores.items(origin.now))];
        let (is_failing, saving) = (false, None);
        Self {
            cores,
            queue,
            lanes,
            intake,
            open: 0,
            writer,
            history,
            is_failing,
            saving,
            no_renames: None,
        }
    }
}

impl Life {
    /// An empty node whose disk has a fault at times.
    pub fn new(seed: u64, fault: DiskFault) -> Self {
        let (mut chance, disk) = (Chance(seed), FaultyDisk::default());
        let memory_bytes = if seed.is_multiple_of(16) { SCARCE_BYTES } else { AMPLE_BYTES };
        let mut cores = Cores::new(1 + chance.below(3) as u32, memory_bytes, seed);
        let recovery = cores.recover(&disk, None, NOW);
        let process = Process::begin(
            cores,
            &disk,
            &recovery,
            SegmentOrigin { salt: seed, now: NOW, format: FORMAT_VERSION },
        );
        let (snapshots, tally) = Default::default();
        Self { seed, chance, now: NOW, fault, disk, snapshots, process, tally }
    }

    /// Lives through this many power cuts. After most of them it goes on as if there had been none.
    ///
    /// # Panics
    /// If a start finds what it must not.
    pub fn run(&mut self, cuts: u32) {
        for _ in 0..cuts {
            let fault = if self.chance.one_in(2) { self.fault } else { DiskFault::None };
            self.disk.set_fault(fault, Chance(self.chance.0 ^ 1));
            (0..self.chance.below(16)).for_each(|_| self.step());
            let disk = self.disk.after_power_cut(&mut self.chance);
            let (cores, recovery) = self.check_start(&disk, self.process.writer.synced());
            self.tally.cuts += 1;
            // What a lying disk has lost may be found missing only by a later start. Later processes evict nothing.
            let is_scarce =
                self.process.cores.engines[0].config().shard.memory_bytes == SCARCE_BYTES;
            let may_restart = self.fault != DiskFault::Lying && !is_scarce;
            match self.chance.below(20) {
                0 if may_restart => self.restart(disk, cores, &recovery),
                1 if may_restart => {
                    // Only the process is killed.
                    let disk = self.disk.clone();
                    disk.drop_clean_pages();
                    let (cores, recovery) = self.check_start(&disk, self.process.writer.synced());
                    self.restart(disk, cores, &recovery);
                }
                _ => {}
            }
        }
    }

    fn restart(&mut self, disk: FaultyDisk, cores: Cores, recovery: &JournalRecovery) {
        disk.set_fault(DiskFault::None, Chance(0));
        self.process = Process::begin(cores, &disk, recovery, self.origin());
        self.disk = disk;
    }

    /// Starts a node from `disk`, which must have the items of a moment at or behind the position `synced`.
    fn check_start(&mut self, disk: &FaultyDisk, synced: u64) -> (Cores, JournalRecovery) {
        let mut cores = Cores::new(1 + self.chance.below(3) as u32, AMPLE_BYTES, self.chance.0);
        // The newest one may turn out to be faulty.
        let skipped = usize::from(self.snapshots.len() > 1 && self.chance.one_in(4));
        let saved = self.snapshots.iter().rev().nth(skipped);
        let recovery = cores.recover(disk, saved, self.now);
        let (found, history) = (cores.items(self.now), &self.process.history);
        let may_lose = self.fault == DiskFault::Lying;
        assert!(may_lose || recovery.fault.is_none(), "seed {}: {:?}", self.seed, recovery.fault);
        let alive = |items: &Items| -> Items {
            let known = items.iter().filter_map(|(key, seen)| {
                Some((*key, if *seen == Seen::UNKNOWN { *found.get(key)? } else { *seen }))
            });
            known.filter(|(_, seen)| !seen.deadline.is_past(self.now)).collect()
        };
        let matches = |items: Items| match recovery.fault {
            None => items == found,
            Some(_) => found.iter().all(|(key, seen)| items.get(key) == Some(seen)),
        };
        let first =
            history.iter().rposition(|(position, _)| *position <= synced && !may_lose).unwrap_or(0);
        let Some(at) = history[first..].iter().rposition(|(_, items)| matches(alive(items))) else {
            let differences = |items: Items| -> Vec<_> {
                let keys: BTreeSet<_> = found.keys().chain(items.keys()).collect();
                let pairs = keys
                    .into_iter()
                    .map(|key| (*key, found.get(key).copied(), items.get(key).copied()));
                pairs.filter(|(_, found, had)| found != had).collect()
            };
            let moments =
                history.iter().map(|(position, items)| (differences(alive(items)), position));
            let nearest = moments.min_by_key(|(differences, _)| differences.len());
            panic!("seed {}, synced up to {synced}, found and had: {nearest:?}", self.seed);
        };
        self.tally.losses += u32::from(first + at + 1 < history.len());
        self.tally.from_snapshots += u32::from(saved.is_some());
        self.tally.damages += u32::from(recovery.fault.is_some());
        self.tally.torn_transactions += u32::from(!self.is_whole());
        (cores, recovery)
    }

    /// One turn of a core, and perhaps some work of the writer or of a snapshot.
    fn step(&mut self) {
        let core = self.logged_turn();
        if self.chance.one_in(3) {
            let syncs = self.chance.one_in(3);
            // The last turns may not have arrived in their lanes.
            let late = self.chance.pick(&[0, 0, 50, 500]);
            self.write_before(self.process.queue.handed().saturating_sub(late), syncs);
        }
        self.save(core);
    }

    fn logged_turn(&mut self) -> usize {
        self.now = self.now.after(Duration::from_millis(self.chance.below(20) as u64));
        let core = self.turn();
        let Process { cores, queue, lanes, open, history, .. } = &mut self.process;
        let engine = &mut cores.engines[core];
        engine.shard_mut().maintain(self.now, 8);
        engine.end_journal_turn(self.now, |turn| {
            *open += turn.opened;
            queue.append(&mut lanes[core], turn);
        });
        self.tally.evictions += engine.shard().counters().evictions;
        engine.shard_mut().reset_counters();
        let is_new = history.last().is_some_and(|(position, _)| *position < queue.handed());
        if is_new && *open == 0 {
            let items = cores.items(self.now);
            history.push((queue.handed(), items));
        }
        core
    }

    /// Returns whose turn it was.
    fn turn(&mut self) -> usize {
        let (chance, cores, now) = (&mut self.chance, &mut self.process.cores, self.now);
        let count = cores.engines.len();
        let mut core = chance.below(count);
        let (key, input) = commands::single(chance);
        let (client, database) = (ClientRef::default(), Database::from_bits(chance.below(2) as u8));
        match chance.below(100) {
            _ if !cores.travelling.is_empty() && chance.one_in(2) => {
                let (to, transaction) = cores.travelling.remove(0);
                core = to as usize;
                cores.engines[core].accept(transaction);
            }
            0 => {
                let flush =
                    Transaction::flush(client, Databases::only(database), None, count as u32);
                cores.travelling.push((0, flush));
            }
            1 => {
                let databases = [0, 1].map(Database::from_bits);
                cores.travelling.push((0, Transaction::swap(client, databases, count as u32)));
            }
            2..14 => cores.feed(core, &commands::transaction(chance), now),
            _ if cores.engines[cores.owner(key.as_bytes())].has_locks() => {}
            _ => {
                core = cores.owner(key.as_bytes());
                cores.feed(core, &input, now);
                while cores.engines[core].config().shard.memory_bytes == SCARCE_BYTES
                    && !chance.one_in(4)
                {
                    let key = format!("filler{}", chance.below(1000));
                    if cores.owner(key.as_bytes()) == core {
                        cores.feed(core, &commands::filler(&key, chance), now);
                    }
                }
            }
        }
        let Cores { engines, travelling, .. } = cores;
        engines[core].advance_transactions(
            now,
            &mut Budget::new(1 + chance.below(200) as u32),
            |to, transaction| {
                travelling.extend((!transaction.is_done()).then_some((to, transaction)));
            },
        );
        core
    }

    /// What the thread of the writer does. False if it fails.
    fn write(&mut self, syncs: bool) -> bool {
        self.write_before(u64::MAX, syncs)
    }

    fn write_before(&mut self, end: u64, syncs: bool) -> bool {
        let Process { intake, writer, is_failing, .. } = &mut self.process;
        *is_failing = *is_failing && writer.sync().is_err() || {
            writer.add(intake, end);
            if syncs { writer.sync() } else { writer.write() }.is_err()
        };
        self.tally.failures += u32::from(*is_failing);
        !*is_failing
    }

    /// Simulates one step of the snapshot writer, and the copying that `core` does for it.
    fn save(&mut self, core: usize) {
        let Some((_, files)) = &mut self.process.saving else {
            let base = JournalBase { id: self.chance.0 | 1, begun: self.now };
            let origin = self.origin();
            if self.chance.one_in(40)
                && self.is_whole()
                && self.write(true)
                && self.process.writer.rotate(base.id, origin).is_ok()
            {
                // Each turn has ended with its hand-over.
                self.process.no_renames = Some(self.process.cores.rename_gate.close_for_snapshot());
                let engines = &mut self.process.cores.engines;
                engines.iter_mut().for_each(|engine| engine.request_save(self.now));
                self.process.saving = Some((base, vec![(Vec::new(), None); engines.len()]));
            }
            return;
        };
        let (engine, (records, has_more)) =
            (&mut self.process.cores.engines[core], &mut files[core]);
        *has_more = has_more.or_else(|| engine.take_save_start().map(|_| true));
        let Some(has_more) = has_more else { return };
        engine.shard_mut().save_removals(records, self.now).expect("there are few");
        for _ in 0..self.chance.below(24) {
            *has_more = *has_more && engine.save_slice(records, self.now);
        }
        self.process.no_renames.take_if(|_| files.iter().all(|(_, has_more)| has_more.is_some()));
        if files.iter().all(|(_, has_more)| *has_more == Some(false)) && self.is_whole() {
            self.end_snapshot();
        }
    }

    fn end_snapshot(&mut self) {
        let (base, files) = self.process.saving.take().expect("it was begun");
        let engines = self.process.cores.engines.iter_mut();
        let close = |(engine, (mut records, _)): (&mut ringlane_engine::Engine, CoreRecords)| {
            engine.shard_mut().save_removals(&mut records, self.now).expect("there are few");
            (records, engine.end_save().expect("it was begun"))
        };
        let saved = Saved { base, files: engines.zip(files).map(close).collect() };
        // A disk that lies loses snapshots too.
        if self.write(true) && self.fault != DiskFault::Lying {
            self.snapshots.push(saved);
            self.snapshots.drain(..self.snapshots.len().saturating_sub(2));
            let ids: Vec<_> = self.snapshots.iter().map(|saved| saved.base.id).collect();
            for segment in JournalWriter::unneeded(&self.disk, &ids).expect("it can be read") {
                self.disk.remove(segment).expect("it is there");
            }
        }
    }

    /// Whether no transaction is half logged.
    fn is_whole(&self) -> bool {
        self.process.open == 0
    }

    fn origin(&self) -> SegmentOrigin {
        SegmentOrigin { salt: self.chance.0, now: self.now, format: FORMAT_VERSION }
    }
}

/// Starts a node from any bytes: as a segment, and as the records in one whose checksums are right.
///
/// # Panics
/// If the product does, or leaves a shard that breaks its invariants.
pub fn start_from_any(bytes: &[u8]) {
    let sealed = FaultyDisk::default();
    let origin = SegmentOrigin { salt: 0, now: NOW, format: FORMAT_VERSION };
    let mut writer = JournalWriter::start(sealed.clone(), &JournalRecovery::default(), origin)
        .expect("it is sound");
    let (queue, mut intake) = JournalQueue::new(RING_BYTES);
    let turn = JournalTurn { records: bytes, ..JournalTurn::default() };
    writer.add(&mut intake, queue.append(&mut JournalLane::default(), &turn));
    writer.sync().expect("it is sound");
    let tail = [&sealed.contents()[0].1, bytes].concat();
    for disk in [sealed, FaultyDisk::holding([(1, tail), (2, bytes.to_vec())])] {
        let mut cores = Cores::new(1, SCARCE_BYTES, 0);
        cores.recover(&disk, None, NOW);
        cores.engines[0].shard().check_invariants();
    }
}
