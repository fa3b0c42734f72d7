//! Summarises a core's Pub/Sub subscriptions in a few bits, from which other cores and nodes decide
//! whether to forward a message.
//!
//! Channels hash to about a thousand shared slots, so a core may receive a message for which it has
//! no subscriber, but never misses a message. All patterns share one slot.

use std::ops::Range;

use ringlane_types::hash::core_of;
use ringlane_types::key::Database;

/// The slot that all patterns share: a core with any pattern subscription needs every message.
pub const PATTERNS_SLOT: usize = 1024;
/// The slot of clients that have tracking enabled.
pub const TRACKERS_SLOT: usize = PATTERNS_SLOT + 1;
/// The slot of subscribers that may receive keyspace notifications.
pub const LISTENERS_SLOT: usize = TRACKERS_SLOT + 1;
/// The slot of those among them that may hear of commands, and not only of expiry and eviction.
pub const COMMAND_LISTENERS_SLOT: usize = LISTENERS_SLOT + 1;
/// Not a subscription: the core has more key-change notifications for its subscribers than it can
/// deliver at once.
pub const BEHIND_SLOT: usize = COMMAND_LISTENERS_SLOT + 1;

/// The slots that record whose writes a subscriber may hear of: one for each database, then those that single keys
/// share, and those that prefixes of keys share.
pub(crate) const HEARD_SLOTS: Range<usize> =
    BEHIND_SLOT + 1..FIRST_PREFIX_SLOT + (1 << PREFIX_SLOT_BITS);
const KEY_SLOTS: u32 = 496;
const FIRST_PREFIX_SLOT: usize = BEHIND_SLOT + 1 + Database::COUNT_MAX + KEY_SLOTS as usize;
const PREFIX_SLOT_BITS: u32 = 11;
/// A longer prefix shares the slot of its beginning.
const PREFIX_BYTES_MAX: usize = 32;

/// Number of slots.
pub const INTEREST_SLOTS: usize = HEARD_SLOTS.end;

/// The slot of subscribers that may hear of any key of `database`.
#[inline]
pub(crate) fn database_slot(database: Database) -> usize {
    HEARD_SLOTS.start + database.index()
}

/// The slot of subscribers to the channel of `key`, in any database.
#[inline]
pub(crate) fn key_slot(key: &[u8]) -> usize {
    HEARD_SLOTS.start + Database::COUNT_MAX + core_of(key, 0, KEY_SLOTS) as usize
}

/// The slots of subscribers to the keys with a prefix, in any database: one for each prefix of `key`, shortest first.
#[inline]
pub(crate) fn prefix_slots(key: &[u8]) -> impl Iterator<Item = usize> {
    /// Multiplying by the golden ratio spreads each byte over the highest bits.
    const FACTOR: u32 = 0x9e37_79b1;
    let mut hash = FACTOR;
    key.iter().take(PREFIX_BYTES_MAX).map(move |byte| {
        hash = (hash ^ u32::from(*byte)).wrapping_mul(FACTOR);
        FIRST_PREFIX_SLOT + (hash >> (u32::BITS - PREFIX_SLOT_BITS)) as usize
    })
}

/// The slot of a channel.
#[inline]
pub fn slot_of(channel: &[u8]) -> usize {
    core_of(channel, 0, PATTERNS_SLOT as u32) as usize
}

/// How many names with subscribers each slot has.
#[derive(Debug, Default)]
pub(crate) struct Interest {
    /// Empty until the first subscription.
    counts: Vec<u32>,
    /// Slots that have gained their first name or lost their last one.
    changes: Vec<usize>,
    /// No other core or node reads these slots.
    is_private: bool,
}

impl Interest {
    /// Creates a summary that no other core reads, and so records nothing.
    pub(crate) fn private() -> Self {
        Self { is_private: true, ..Self::default() }
    }

    pub(crate) fn is_private(&self) -> bool {
        self.is_private
    }

    pub(crate) fn gain(&mut self, slot: usize) {
        if self.is_private {
            return;
        }
        self.counts.resize(INTEREST_SLOTS, 0);
        self.counts[slot] += 1;
        if self.counts[slot] == 1 {
            self.changes.push(slot);
        }
    }

    pub(crate) fn lose(&mut self, slot: usize) {
        if self.is_private {
            return;
        }
        self.counts[slot] -= 1;
        if self.counts[slot] == 0 {
            self.changes.push(slot);
        }
    }

    /// Whether there is no change.
    #[inline]
    pub(crate) fn is_settled(&self) -> bool {
        self.changes.is_empty()
    }

    /// A slot that has changed, and whether it has any names now.
    #[inline]
    pub(crate) fn next_change(&mut self) -> Option<(usize, bool)> {
        let slot = self.changes.pop()?;
        Some((slot, self.counts[slot] > 0))
    }
}
