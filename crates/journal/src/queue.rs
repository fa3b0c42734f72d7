//! The records of all cores on their way to the writer, in the order in which they were handed over.
//!
//! A position counts the bytes that this process has appended. A core appends the records of a turn before anything
//! of that turn leaves it, so whatever follows from a change, on any core, comes behind it.

use std::mem;

use crate::{JournalLayout, JournalRecord};

/// What a core hands over after a turn.
#[derive(Clone, Copy, Debug, Default)]
pub struct JournalTurn<'b> {
    /// The core.
    pub core: u16,
    /// The CAS token that the core would give next.
    pub next_version: u64,
    /// Its records.
    pub records: &'b [u8],
    /// How it sees the databases: in its first turn, and when that has changed.
    pub layout: Option<&'b JournalLayout>,
    /// Transactions that have logged their first record, less those of them that have ended.
    pub opened: i32,
    /// Whether answers may tell of its changes.
    pub is_promised: bool,
}

/// Records that wait for the writer.
#[derive(Debug, Default)]
pub struct JournalQueue {
    bytes: Vec<u8>,
    /// The position of the first of them.
    start: u64,
    whole: u64,
    promised: u64,
    /// Transactions that are logged in part.
    open: i32,
    /// That of the first core.
    layout: Option<JournalLayout>,
}

/// What the writer takes at once.
#[derive(Debug, Default)]
pub struct JournalGroup {
    pub(crate) bytes: Vec<u8>,
    pub(crate) start: u64,
    /// The last whole position, which may be before them.
    pub(crate) whole: u64,
}

impl JournalQueue {
    /// Appends a turn.
    pub fn append(&mut self, turn: &JournalTurn<'_>) {
        let JournalTurn { core, next_version, .. } = *turn;
        JournalRecord::Turn { core, next_version }.put(&mut self.bytes);
        if let Some(layout) = turn.layout {
            JournalRecord::Layout(*layout).put(&mut self.bytes);
            self.layout = if core == 0 { Some(*layout) } else { self.layout };
        }
        self.bytes.extend_from_slice(turn.records);
        self.open += turn.opened;
        assert!(self.open >= 0, "a transaction is handed over before it goes on to another core");
        let end = self.start + self.bytes.len() as u64;
        if self.open == 0 {
            self.whole = end;
        }
        if turn.is_promised {
            self.promised = end;
        }
    }

    /// Bytes that wait.
    pub fn bytes(&self) -> usize {
        self.bytes.len()
    }

    /// The position up to which answers may tell of changes.
    pub fn promised(&self) -> u64 {
        self.promised
    }

    /// The last position at which no transaction was half logged.
    pub fn whole(&self) -> u64 {
        self.whole
    }

    /// Moves all that waits into `group`, whose buffer it uses next.
    pub fn take(&mut self, group: &mut JournalGroup) {
        group.bytes.clear();
        mem::swap(&mut self.bytes, &mut group.bytes);
        (group.start, group.whole) = (self.start, self.whole);
        self.start += group.bytes.len() as u64;
    }

    /// Appends the layout again, for a segment that begins with the next group and may outlast those before it.
    pub fn repeat_layout(&mut self) {
        if let Some(layout) = self.layout {
            self.append(&JournalTurn { layout: Some(&layout), ..JournalTurn::default() });
        }
    }
}

impl JournalGroup {
    /// Whether it ends at a whole position.
    pub fn is_whole(&self) -> bool {
        self.whole == self.start + self.bytes.len() as u64
    }

    /// Whether it has brought a whole position, or ends at one.
    pub fn has_whole_position(&self) -> bool {
        self.whole > self.start || self.is_whole()
    }

    /// Empties it, and gives back the memory that it has beyond `bytes`.
    pub fn shrink_to(&mut self, bytes: usize) {
        self.bytes.clear();
        self.bytes.shrink_to(bytes);
    }
}
