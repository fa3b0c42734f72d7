//! Lets a program examine a whole core, for commands such as KEYS and PUBSUB inside a transaction or
//! script.

use crate::ValueType;
use crate::channel::ChannelKind;
use crate::key::{Database, Databases};

/// A program's wish to see a core.
#[derive(Clone, Copy, Debug)]
pub struct Visit {
    /// The core.
    pub core: u32,
    /// What the program does there.
    pub purpose: VisitPurpose,
}

/// What a program does at a core that it visits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VisitPurpose {
    /// It changes nothing.
    Read,
    /// It swaps databases, which can be rolled back.
    Swap,
    /// It flushes databases, which commits its earlier writes and swaps.
    Flush,
}

/// What a visiting program can do with a core. On a standalone node, keys need the lock on the
/// whole node.
pub trait CoreView {
    /// Visits a database's keys among about `count` records. Returns the next position.
    fn scan_keys(
        &mut self,
        database: Database,
        position: u64,
        count: usize,
        visit: &mut dyn FnMut(&[u8], ValueType),
    ) -> Option<u64>;

    /// The core, if it belongs to a standalone node.
    fn standalone(&mut self) -> Option<&mut dyn StandaloneCore> {
        None
    }
}

/// The rest of a [`CoreView`], on a standalone node.
pub trait StandaloneCore {
    /// The number of keys in a database.
    fn key_count(&self, database: Database) -> u64;
    /// A position for `scan_keys`, at `share / 2^32` of the way.
    fn scan_position(&self, share: u32) -> u64;
    /// Removes all keys of these databases.
    fn flush(&mut self, databases: Databases);
    /// Exchanges the keys of two databases.
    fn swap(&mut self, databases: [Database; 2]);
    /// The number of subscribers of a channel or pattern.
    fn subscribers(&self, kind: ChannelKind, name: &[u8]) -> usize;
    /// The number of clients that a message on this channel would reach.
    fn receivers(&self, kind: ChannelKind, channel: &[u8]) -> usize;
    /// Visits some names that have subscribers. Returns the next position.
    fn scan_channels(
        &self,
        kind: ChannelKind,
        from: usize,
        visit: &mut dyn FnMut(&[u8]),
    ) -> Option<usize>;
}
