//! Write-ahead log replay: converts the records of earlier processes into changes that any number
//! of cores can apply.
//!
//! Two things are specific to the process that wrote the records:
//!
//! - Its cores flushed one after another, and the mapping of keys to cores is lost ([`FlushCounts`]).
//! - Its records carry that process's database numbers from before any SWAPDB. Replay translates
//!   them to the numbers under which the snapshot was loaded.

use std::collections::BTreeMap;
use std::io;

use crate::FlushCounts;
use ringlane_types::key::{Database, Databases, Key};
use ringlane_types::time::{Deadline, Instant};

use crate::segment::Batches;
use crate::{JournalDisk, JournalLayout, JournalRecord, JournalRecords, JournalRecovery, KeyState};

const DATABASES: usize = Database::COUNT_MAX;
/// Cap on the recovered next version. No core issues this many, and the cap leaves space for future
/// versions.
const VERSION_MAX: u64 = u64::MAX / 2;

/// The state that a replay recovers, besides the items.
#[derive(Clone, Debug, Default)]
pub struct JournalReplay {
    /// The database layout that the cores must use for the replayed changes.
    pub layout: JournalLayout,
    /// The last mark of each former core.
    pub marks: BTreeMap<u16, Vec<u8>>,
    /// The newest function libraries that were logged, as the payload of FUNCTION DUMP.
    pub libraries: Option<Vec<u8>>,
    /// A version above all that the cores have issued.
    pub next_version: u64,
    /// The number of changes replayed.
    pub changes: u64,
}

/// A replay under way.
#[derive(Default)]
struct Replaying {
    outcome: JournalReplay,
    /// Maps the database number in records to the number in the replayed changes.
    translation: [Database; DATABASES],
    /// A new process has started, and its layout record has not been read yet.
    awaits_layout: bool,
    /// Whether each core has logged a mark; `Some` if the start of the process was replayed.
    marked: Option<Vec<bool>>,
    /// The edition of the newest libraries that the current process has logged.
    edition: u64,
    /// The core that wrote the current records.
    core: usize,
    /// The mark of the last patch, which an empty mark in the outcome stands for.
    patched: Vec<u8>,
    /// The flushes in this segment.
    flushes: FlushCounts,
}

impl JournalRecovery {
    /// Visits, in log order, each key change (for the key's current core) and each flush (for all
    /// cores). `base` holds the layout and marks at the end of the snapshot, whose items were
    /// loaded under the database numbers that clients see. `goes_on` receives the size of each
    /// batch; if it returns false, replay fails as interrupted.
    pub fn replay(
        &self,
        disk: &impl JournalDisk,
        (base, marks): (JournalLayout, BTreeMap<u16, Vec<u8>>),
        mut goes_on: impl FnMut(u64) -> bool,
        mut visit: impl FnMut(&JournalRecord<'_>),
    ) -> io::Result<JournalReplay> {
        let layout = JournalLayout { flush_due: base.flush_due, ..JournalLayout::default() };
        let mut replaying = Replaying {
            outcome: JournalReplay { layout, marks, ..JournalReplay::default() },
            translation: base.shown,
            ..Replaying::default()
        };
        for &(opening, bytes) in &self.segments {
            if opening.is_start {
                (replaying.awaits_layout, replaying.marked) =
                    (!self.is_of_replica, Some(Vec::new()));
                replaying.edition = 0;
            }
            replaying.flushes = FlushCounts::default();
            replaying.core = 0;
            let mut batches = Batches::new(disk.open(opening.number)?, opening)?;
            let mut indexes = 0..;
            while batches.offset < bytes {
                let changed = || io::Error::other("it has changed while it was read");
                let before = batches.offset;
                let (records, _) = batches.next_batch()?.ok_or_else(changed)?;
                for (record, index) in JournalRecords::new(records).zip(&mut indexes) {
                    let record = record.map_err(|_| changed())?;
                    if self.is_of_replica && opening.is_change(index, &record) {
                        replaying.outcome.marks.remove(&0);
                    }
                    if let Some(change) = replaying.take(record) {
                        replaying.outcome.changes += 1;
                        visit(&change);
                    }
                }
                if !goes_on(batches.offset - before) {
                    return Err(io::ErrorKind::Interrupted.into());
                }
            }
        }
        if let Some(mark) = replaying.outcome.marks.get_mut(&0).filter(|it| it.is_empty()) {
            *mark = replaying.patched;
        }
        Ok(replaying.outcome)
    }
}

impl Replaying {
    /// Processes a record. Returns the change to apply, if any.
    #[inline]
    fn take<'b>(&mut self, record: JournalRecord<'b>) -> Option<JournalRecord<'b>> {
        match record {
            JournalRecord::Key(key, mut state) => {
                let is_flushed = self.flushes.is_pending(self.core, key.database);
                let translated =
                    |key: Key<'b>| Key { database: self.translation[key.database.index()], ..key };
                if let KeyState::Renamed(rename) = &mut state {
                    rename.source = translated(rename.source);
                }
                return (!is_flushed).then_some(JournalRecord::Key(translated(key), state));
            }
            JournalRecord::Flush(databases, version) => {
                // A flush up to a version is idempotent, so it may be repeated.
                let first = match version {
                    Some(_) => databases,
                    None => self.flushes.count(self.core, databases),
                };
                let databases = first.iter().map(|it| self.translation[it.index()]);
                let databases = databases.fold(Databases::NONE, Databases::with);
                return (first != Databases::NONE)
                    .then_some(JournalRecord::Flush(databases, version));
            }
            // A clear is not atomic, so its records may span segments and cannot be counted.
            JournalRecord::Clear | JournalRecord::Drop(_) => {
                self.outcome.marks.clear();
                return Some(record);
            }
            JournalRecord::Turn { core, next_version } => {
                self.core = core.into();
                self.outcome.next_version =
                    self.outcome.next_version.max(next_version.min(VERSION_MAX));
                self.marked.iter_mut().for_each(|it| it.resize(it.len().max(self.core + 1), false));
            }
            JournalRecord::Layout(layout) => self.take_layout(&layout),
            JournalRecord::Mark(bytes) => {
                if bytes.is_empty() {
                    self.patched.clear();
                }
                self.take_mark(bytes);
            }
            JournalRecord::Patch { offset, bytes } => self.take_patch(offset as usize, bytes),
            JournalRecord::Libraries { edition, dump } => {
                if edition >= self.edition {
                    (self.edition, self.outcome.libraries) = (edition, Some(dump.to_vec()));
                }
            }
        }
        None
    }

    fn take_mark(&mut self, bytes: &[u8]) {
        self.outcome.marks.insert(self.core as u16, bytes.to_vec());
        let Some(marked) = self.marked.as_mut().filter(|it| self.core < it.len()) else { return };
        marked[self.core] = true;
        if !marked.contains(&false) {
            // An earlier process may have had more cores.
            self.outcome.marks.retain(|core, _| usize::from(*core) < marked.len());
        }
    }

    /// Without its whole mark before it, a patch leaves an empty one.
    fn take_patch(&mut self, offset: usize, bytes: &[u8]) {
        match self.patched.get_mut(offset..offset + bytes.len()) {
            _ if offset == 0 => self.patched = bytes.to_vec(),
            Some(part) => part.copy_from_slice(bytes),
            None => self.patched.clear(),
        }
        self.take_mark(&[]);
    }

    fn take_layout(&mut self, layout: &JournalLayout) {
        let present = &mut self.outcome.layout;
        if std::mem::take(&mut self.awaits_layout) {
            // The new process started with the client-visible numbering that the last one left.
            let holder = |shown| Database::all().find(|it| present.shown[it.index()] == shown);
            self.translation = layout.shown.map(|shown| holder(shown).expect("all are in use"));
        }
        // The first core is the last to swap databases.
        if self.core == 0 {
            for (stored, shown) in self.translation.into_iter().zip(layout.shown) {
                present.shown[stored.index()] = shown;
            }
            present.flush_due = layout.flush_due;
        }
    }
}

impl JournalLayout {
    /// The databases, as clients know them, whose flush is due at `now`.
    pub fn due_flushes(&self, now: Instant) -> Databases {
        let due = Database::all().filter(|it| Deadline::is_past(self.flush_due[it.index()], now));
        due.fold(Databases::NONE, Databases::with)
    }
}
