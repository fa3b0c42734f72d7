//! Flushes (`flush_all`, FLUSHALL, FLUSHDB): invalidates all stored items at once and reclaims
//! their memory lazily.
//!
//! Each item carries the *epoch* in which it was stored, in four bits beside its value length. A
//! flush starts a new epoch and marks all other epochs as dead for the flushed databases. Items of
//! other databases survive: an operation that finds such an item moves it to the current epoch. The
//! memory of dead items is reclaimed by reads that find them, by eviction, and by a background
//! sweep over all pages, which also moves survivors to the current epoch. An epoch number is reused
//! once none of its items is left. If flushes outpace the sweep, no number is free. Then all pages
//! are freed at once (see `clear`) or, if some items survive, the sweep is finished first, at the
//! cost of one pass over the memory.
//!
//! Rejected alternatives: comparing CAS tokens with the counter at the flush (clients may choose
//! tokens), and comparing times (items stored right after a flush, in the same millisecond, must
//! survive).
//!
//! A replicated shard (see `record`) is flushed up to a version instead, since the flush and the
//! writes around it reach the nodes in different orders. Such a flush also starts a new epoch, but
//! items of past epochs are only *suspect*: an operation that finds a suspect item removes it if
//! its version is flushed, and otherwise moves it to the current epoch. While no epoch is free,
//! items of the current epoch are checked by version too. Each database has its own flushed
//! version; items of databases that the flush does not cover are checked needlessly and move to the
//! current epoch.

use crate::item::Head;
use ringlane_types::Memory;
use ringlane_types::key::{Database, Databases};

const EPOCHS: usize = 16;
const DATABASES: usize = Database::COUNT_MAX;

/// Epochs and the sweep that reclaims items of past ones.
#[derive(Default)]
pub struct Flush {
    /// The epoch of live items.
    pub epoch: u8,
    /// Whether flushes are version-based.
    pub is_versioned: bool,
    /// Items by database and epoch, including dead ones that are not yet reclaimed.
    pub items: [[u64; EPOCHS]; DATABASES],
    /// By database, one bit per epoch without live items.
    condemned: [u16; DATABASES],
    /// `condemned` at the moment of the last snapshot, without the epochs that have begun since.
    condemned_at_moment: [u16; DATABASES],
    /// Likewise, the epochs with items that may be flushed by version.
    suspect: [u16; DATABASES],
    /// By database: outside the epoch of live items, nothing up to this version is alive.
    upto: [u64; DATABASES],
    /// Items below this version may be flushed even in the current epoch, because no epoch was free
    /// at the last flush. Otherwise 0, and always 0 if clients may choose versions.
    pub floor: u64,
    /// There may be items of past epochs.
    sweeps: bool,
    /// The next page and chunk of the sweep.
    page: u32,
    chunk: u32,
}

/// The flushes of a replicated shard up to some moment.
#[derive(Default)]
pub struct FlushedVersions {
    epoch: u8,
    floor: u64,
    upto: [u64; DATABASES],
}

impl FlushedVersions {
    /// The version up to which a database was flushed.
    pub fn upto(&self, database: Database) -> u64 {
        self.upto[database.index()]
    }

    /// Whether they cover an item that existed then.
    pub fn cover(&self, head: &Head, memory: &Memory) -> bool {
        (head.epoch() != self.epoch || head.version < self.floor)
            && head.version <= self.upto[head.database(memory).index()]
    }
}

impl Flush {
    /// Whether the item was stored before a flush that covers it.
    #[inline(always)]
    pub fn is_flushed(&self, head: &Head, memory: &Memory) -> bool {
        let epoch = head.epoch();
        let is_past = epoch != self.epoch;
        if !is_past && head.version >= self.floor {
            return false;
        }
        let database = head.database(memory);
        is_past && self.is_condemned(database, epoch)
            || self.is_versioned && head.version <= self.upto(database)
    }

    /// Records the flushes so far, for [`Flush::was_flushed_at_moment`].
    pub fn begin_moment(&mut self) {
        self.condemned_at_moment = self.condemned.map(|epochs| epochs & !(1 << self.epoch));
    }

    /// The flushes by version so far; `None` on a standalone shard.
    pub fn versions(&self) -> Option<FlushedVersions> {
        let Self { epoch, floor, upto, .. } = *self;
        self.is_versioned.then_some(FlushedVersions { epoch, floor, upto })
    }

    /// Whether the item of a standalone shard was flushed when [`Flush::begin_moment`] was called.
    pub fn was_flushed_at_moment(&self, head: &Head, memory: &Memory) -> bool {
        self.condemned_at_moment[head.database(memory).index()] >> head.epoch() & 1 != 0
    }

    /// The version up to which a database is flushed; 0 if clients may choose versions.
    pub fn upto(&self, database: Database) -> u64 {
        self.upto[database.index()]
    }

    /// Raises the version up to which databases are flushed. Returns those for which it was lower.
    pub fn raise(&mut self, databases: Databases, version: u64) -> Databases {
        let lower = databases.iter().filter(|database| self.upto(*database) < version);
        let lower = lower.fold(Databases::NONE, Databases::with);
        lower.iter().for_each(|database| self.upto[database.index()] = version);
        lower
    }

    /// Resets the flushed versions, so that any record is accepted.
    pub fn forget_versions(&mut self) {
        self.upto = [0; DATABASES];
    }

    /// A version above all flushed versions.
    fn above_flushed(&self) -> u64 {
        self.upto.into_iter().max().map_or(0, |newest| newest.saturating_add(1))
    }

    fn is_condemned(&self, database: Database, epoch: u8) -> bool {
        self.condemned[database.index()] >> epoch & 1 != 0
    }

    /// Whether the item is certainly not flushed. If false, it may still be alive.
    #[inline(always)]
    pub fn is_present(&self, head: &Head) -> bool {
        head.epoch() == self.epoch && head.version >= self.floor
    }

    /// Returns the flush state that cannot be derived from the items.
    pub fn roots(&self) -> impl Iterator<Item = u64> {
        let gone = self.condemned.into_iter().zip(self.suspect);
        let gone = gone.map(|(condemned, suspect)| u64::from(condemned) << 16 | u64::from(suspect));
        [self.epoch.into(), self.floor].into_iter().chain(gone).chain(self.upto)
    }

    /// Restores the state from the words of [`Flush::roots`]. The sweep restarts.
    pub fn take_roots(&mut self, mut words: impl Iterator<Item = u64>) -> Option<()> {
        self.epoch = words.next().filter(|epoch| *epoch < EPOCHS as u64)? as u8;
        self.floor = words.next()?;
        self.sweeps = true;
        for (condemned, suspect) in self.condemned.iter_mut().zip(&mut self.suspect) {
            let word = words.next()?;
            *condemned = (word >> 16) as u16;
            *suspect = word as u16;
        }
        self.upto.iter_mut().try_for_each(|upto| words.next().map(|word| *upto = word))
    }

    /// Resets the state of an emptied shard.
    pub fn forget_all(&mut self) {
        *self = Self { is_versioned: self.is_versioned, upto: self.upto, ..Self::default() };
    }

    /// Adds an item of the current epoch.
    #[inline]
    pub fn count_in(&mut self, database: Database) {
        self.items[database.index()][self.epoch as usize] += 1;
    }

    /// Removes an item of `epoch`.
    #[inline]
    pub fn count_out(&mut self, database: Database, epoch: u8) {
        self.items[database.index()][epoch as usize] -= 1;
    }

    /// Moves an item from one epoch to another.
    pub fn count_moved(&mut self, database: Database, from: u8, to: u8) {
        self.count_out(database, from);
        self.items[database.index()][to as usize] += 1;
    }

    /// Counts a database's live items, excluding those whose versions are still to be checked.
    pub fn live_in(&self, database: Database) -> u64 {
        let at = database.index();
        let gone = self.condemned[at] | self.suspect[at];
        (0..EPOCHS).filter(|epoch| gone >> epoch & 1 == 0).map(|epoch| self.items[at][epoch]).sum()
    }

    /// Items of some databases that are alive.
    pub fn live(&self, databases: Databases) -> u64 {
        databases.iter().map(|database| self.live_in(database)).sum()
    }

    /// Flushed items whose memory is still to be reclaimed, or which are still to be checked.
    pub fn dead(&self) -> u64 {
        self.items.iter().flatten().sum::<u64>() - self.live(Databases::ALL)
    }

    /// Whether flushed items may still occupy memory.
    pub fn is_sweeping(&self) -> bool {
        self.sweeps
    }

    /// Items of past epochs, dead or alive.
    fn past(&self) -> u64 {
        let past = |items: &[u64; EPOCHS]| items.iter().sum::<u64>() - items[self.epoch as usize];
        self.items.iter().map(past).sum()
    }

    /// Flushes `databases`. Returns false if that needs an unused epoch and none is left.
    pub fn start(&mut self, databases: Databases, condemns: bool) -> bool {
        if self.live(databases) == 0 && !(condemns && self.is_versioned) {
            if self.floor > 0 {
                self.floor = self.above_flushed();
            }
        } else if let Some(epoch) = self.unused() {
            self.begin_epoch(epoch, databases, condemns);
        } else if condemns {
            return false;
        } else {
            self.floor = self.above_flushed();
            self.restart_sweep();
        }
        true
    }

    /// Makes all epochs except the unused `epoch` past ones.
    pub fn begin_epoch(&mut self, epoch: u8, databases: Databases, condemns: bool) {
        let past = if condemns { &mut self.condemned } else { &mut self.suspect };
        databases.iter().for_each(|database| past[database.index()] = u16::MAX);
        let Self { condemned, condemned_at_moment, suspect, .. } = self;
        for gone in condemned.iter_mut().chain(condemned_at_moment).chain(suspect) {
            *gone &= !(1 << epoch);
        }
        self.epoch = epoch;
        self.floor = 0;
        self.restart_sweep();
    }

    /// Has the sweep for flushed items begin again.
    pub fn restart_sweep(&mut self) {
        self.sweeps = true;
        self.page = 0;
        self.chunk = 0;
    }

    /// The next page and chunk of the sweep.
    pub fn sweep_cursor(&mut self) -> (&mut u32, &mut u32) {
        (&mut self.page, &mut self.chunk)
    }

    /// Ends the sweep at the start of a page if past epochs are empty. Returns whether it has
    /// ended.
    pub fn end_sweep_if_done(&mut self) -> bool {
        self.sweeps &= self.chunk != 0 || self.past() != 0;
        !self.sweeps
    }

    /// An epoch without items.
    pub fn unused(&self) -> Option<u8> {
        (0..EPOCHS as u8).find(|&epoch| self.items.iter().all(|items| items[epoch as usize] == 0))
    }
}
