//! A simulated worst-case disk for crash tests of the write-ahead log. After a power cut, any
//! subset of a file's unsynced sectors may survive, and the file may have any length that includes
//! its synced data.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Cursor, Read, Seek};
use std::rc::Rc;

use super::Chance;
use ringlane_journal::JournalDisk;

/// Small, so that batches are torn in many places.
const SECTOR_BYTES: usize = 64;

/// What is wrong with a disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum DiskFault {
    /// Nothing.
    #[default]
    None,
    /// Some calls fail. A sync that fails drops what it should have written, as Linux does.
    Failing,
    /// No file can grow by more than a few bytes.
    Full,
    /// Some syncs do nothing, and report success.
    Lying,
}

/// A disk behind the cache of a kernel. Clones are the same disk.
#[derive(Clone, Debug, Default)]
pub struct FaultyDisk(Rc<RefCell<State>>);

#[derive(Debug, Default)]
struct State {
    files: BTreeMap<u64, File>,
    /// Those whose removal is not synced.
    removed: BTreeMap<u64, File>,
    fault: DiskFault,
    chance: Chance,
}

#[derive(Clone, Debug, Default)]
struct File {
    cached: Vec<u8>,
    durable: Vec<u8>,
    dirty: BTreeSet<usize>,
}

impl File {
    fn of(bytes: Vec<u8>) -> Self {
        Self { cached: bytes.clone(), durable: bytes, dirty: BTreeSet::new() }
    }

    /// What the disk holds if it gets these sectors.
    fn with_sectors(&self, sectors: impl Iterator<Item = usize>, filler: u8) -> Vec<u8> {
        let mut bytes = self.durable.clone();
        self.copy_sectors(&mut bytes, sectors, filler);
        bytes
    }

    fn copy_sectors(&self, bytes: &mut Vec<u8>, sectors: impl Iterator<Item = usize>, filler: u8) {
        bytes.resize(self.cached.len(), filler);
        for sector in sectors {
            let range = sector * SECTOR_BYTES..bytes.len().min((sector + 1) * SECTOR_BYTES);
            bytes[range.clone()].copy_from_slice(&self.cached[range]);
        }
    }
}

impl FaultyDisk {
    /// A sound one with these segments.
    pub fn holding(segments: impl IntoIterator<Item = (u64, Vec<u8>)>) -> Self {
        let files = segments.into_iter().map(|(number, bytes)| (number, File::of(bytes))).collect();
        Self(Rc::new(RefCell::new(State { files, ..State::default() })))
    }

    /// The segments as a reader finds them.
    pub fn contents(&self) -> Vec<(u64, Vec<u8>)> {
        self.0.borrow().files.iter().map(|(number, file)| (*number, file.cached.clone())).collect()
    }

    /// Gives it a fault from now on.
    pub fn set_fault(&self, fault: DiskFault, chance: Chance) {
        let mut state = self.0.borrow_mut();
        (state.fault, state.chance) = (fault, chance);
    }

    /// Another disk, with what a power cut might leave of this one.
    pub fn after_power_cut(&self, chance: &mut Chance) -> Self {
        let state = self.0.borrow();
        let back: Vec<_> = state.removed.iter().filter(|_| chance.one_in(2)).collect();
        Self::holding(back.into_iter().chain(&state.files).map(|(number, file)| {
            let (odds, filler) = ([1, 2, 8, 64][chance.below(4)], [0, 0xa5][chance.below(2)]);
            let sectors = file.dirty.iter().copied().filter(|_| !chance.one_in(odds));
            let mut bytes = file.with_sectors(sectors, filler);
            if chance.one_in(2) {
                bytes.truncate(
                    file.durable.len() + chance.below(bytes.len() - file.durable.len() + 1),
                );
            }
            (*number, bytes)
        }))
    }

    /// The process has died. The next one has the kernel drop the pages that it takes for written.
    pub fn drop_clean_pages(&self) {
        for file in self.0.borrow_mut().files.values_mut() {
            file.cached = file.with_sectors(file.dirty.iter().copied(), 0);
        }
    }
}

impl State {
    fn strikes(&mut self, fault: DiskFault) -> bool {
        self.fault == fault && self.chance.one_in(3)
    }
}

impl JournalDisk for FaultyDisk {
    fn segments(&self) -> io::Result<Vec<u64>> {
        Ok(self.0.borrow().files.keys().copied().collect())
    }

    fn open(&self, segment: u64) -> io::Result<impl Read + Seek> {
        Ok(Cursor::new(self.0.borrow().files[&segment].cached.clone()))
    }

    fn create(&mut self, segment: u64) -> io::Result<()> {
        let mut state = self.0.borrow_mut();
        state.files.insert(segment, File::default());
        if state.strikes(DiskFault::Failing) {
            return Err(io::Error::other("it fails"));
        }
        state.removed.clear();
        Ok(())
    }

    fn write(&mut self, segment: u64, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let mut state = self.0.borrow_mut();
        let fails = state.fault == DiskFault::Full || state.strikes(DiskFault::Failing);
        let bytes = if fails { &bytes[..state.chance.below(bytes.len())] } else { bytes };
        let file = state.files.get_mut(&segment).expect("it was created");
        let (start, end) = (offset as usize, offset as usize + bytes.len());
        file.cached.resize(file.cached.len().max(end), 0);
        file.cached[start..end].copy_from_slice(bytes);
        if start < end {
            file.dirty.extend(start / SECTOR_BYTES..end.div_ceil(SECTOR_BYTES));
        }
        if fails { Err(io::ErrorKind::StorageFull.into()) } else { Ok(()) }
    }

    fn sync(&mut self, segment: u64) -> io::Result<()> {
        let mut state = self.0.borrow_mut();
        let (fails, lies) = (state.strikes(DiskFault::Failing), state.strikes(DiskFault::Lying));
        let file = state.files.get_mut(&segment).expect("it was created");
        if !fails && !lies {
            let mut durable = std::mem::take(&mut file.durable);
            file.copy_sectors(&mut durable, file.dirty.iter().copied(), 0);
            file.durable = durable;
        }
        if !lies {
            file.dirty.clear();
        }
        if fails { Err(io::Error::other("it fails")) } else { Ok(()) }
    }

    fn remove(&mut self, segment: u64) -> io::Result<()> {
        let mut state = self.0.borrow_mut();
        let file = state.files.remove(&segment).expect("it was listed");
        state.removed.insert(segment, file);
        Ok(())
    }
}
