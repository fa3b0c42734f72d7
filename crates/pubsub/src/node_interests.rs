//! A per-core bitmap of the pub/sub channels that the core has subscribers for, readable by all
//! cores.
//!
//! A publisher forwards a message only to cores whose bit for the channel is set;
//! [`crate::slot_of`] hashes a channel to its bit. A core sets its bits before it
//! confirms a subscription, so any later publisher sees them.

use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard};

use ringlane_types::key::Key;

use crate::interest::{HEARD_SLOTS, database_slot, key_slot, prefix_slots};
use crate::{
    BEHIND_SLOT, COMMAND_LISTENERS_SLOT, INTEREST_SLOTS, LISTENERS_SLOT, PATTERNS_SLOT,
    TRACKERS_SLOT,
};

/// The slots that every turn checks for the whole node.
const COUNTED_SLOTS: [usize; 4] =
    [TRACKERS_SLOT, LISTENERS_SLOT, COMMAND_LISTENERS_SLOT, BEHIND_SLOT];

/// The interests of all cores.
#[derive(Debug)]
pub struct Interests {
    cores: Box<[Interest]>,
    lists: Box<[ListCounts]>,
    numbering: Mutex<()>,
    /// How many cores have each of the [`COUNTED_SLOTS`].
    counts: [AtomicU32; COUNTED_SLOTS.len()],
    /// The same for the [`HEARD_SLOTS`].
    heard: Box<[AtomicU32]>,
}

/// How many lists of keyspace notifications there have been for one core.
#[derive(Debug, Default)]
#[repr(align(64))]
struct ListCounts {
    sent: AtomicU64,
    announced: AtomicU64,
}

impl Interests {
    /// Those of `core_count` cores without subscribers.
    pub fn new(core_count: usize) -> Self {
        let cores = (0..core_count).map(|_| Interest::default()).collect();
        let lists = (0..core_count).map(|_| ListCounts::default()).collect();
        let heard = HEARD_SLOTS.map(|_| AtomicU32::new(0)).collect();
        Self { cores, lists, numbering: Mutex::default(), counts: Default::default(), heard }
    }

    /// The interest of one core.
    #[inline]
    pub fn of(&self, core: u32) -> &Interest {
        &self.cores[core as usize]
    }

    /// Records whether `core` wants the messages of `slot`. Only that core calls this.
    pub fn set(&self, core: u32, slot: usize, is_wanted: bool) {
        let has_changed = self.of(core).has(slot) != is_wanted;
        self.of(core).set(slot, is_wanted);
        let count = match COUNTED_SLOTS.iter().position(|it| *it == slot) {
            Some(place) => Some(&self.counts[place]),
            None => slot.checked_sub(HEARD_SLOTS.start).map(|place| &self.heard[place]),
        };
        if has_changed && let Some(count) = count {
            count.fetch_add(if is_wanted { 1 } else { u32::MAX }, Ordering::Release);
        }
    }

    /// Whether any core has a subscriber that may hear of a command on `key`.
    #[inline]
    pub fn may_hear_of(&self, key: Key<'_>) -> bool {
        let is_set = |slot: usize| self.heard[slot - HEARD_SLOTS.start].load(Ordering::Acquire) > 0;
        is_set(database_slot(key.database))
            || is_set(key_slot(key.bytes))
            || prefix_slots(key.bytes).any(is_set)
    }

    /// Whether any core [wants changes](Interest::wants_changes).
    #[inline]
    pub fn want_changes(&self, events: bool) -> bool {
        let [trackers, listeners, ..] = &self.counts;
        trackers.load(Ordering::Acquire) > 0 || events && listeners.load(Ordering::Acquire) > 0
    }

    /// Whether any core has subscribers to keyspace notifications.
    #[inline]
    pub fn have_listeners(&self) -> bool {
        let [_, listeners, ..] = &self.counts;
        listeners.load(Ordering::Acquire) > 0
    }

    /// Whether any of those subscribers may hear of commands.
    #[inline]
    pub fn have_command_listeners(&self) -> bool {
        let [.., listeners, _] = &self.counts;
        listeners.load(Ordering::Acquire) > 0
    }

    /// Keeps other cores from numbering lists, so that all subscribers get the same order.
    pub fn begin_numbering(&self) -> MutexGuard<'_, ()> {
        self.numbering.lock().expect("numbering does not panic")
    }

    /// The number for the next list of keyspace notifications for `core`, which must then be sent.
    pub fn next_list(&self, core: u32) -> u64 {
        self.lists[core as usize].sent.fetch_add(1, Ordering::SeqCst)
    }

    /// Records that `core` has queued its first `count` lists for its subscribers.
    pub fn record_announced(&self, core: u32, count: u64) {
        self.lists[core as usize].announced.store(count, Ordering::Relaxed);
    }

    /// Whether any core cannot keep up with notifying its subscribers.
    #[inline]
    pub fn is_any_behind(&self) -> bool {
        let [.., behind] = &self.counts;
        behind.load(Ordering::Acquire) > 0
    }

    /// How many lists any core has sent to `core`, or is about to send.
    pub fn lists_sent(&self, core: u32) -> u64 {
        self.lists[core as usize].sent.load(Ordering::SeqCst)
    }

    /// How many of those `core` has queued for its subscribers.
    pub fn lists_announced(&self, core: u32) -> u64 {
        self.lists[core as usize].announced.load(Ordering::Relaxed)
    }
}

/// The channel slots that one core is interested in.
#[derive(Debug)]
pub struct Interest([AtomicU64; INTEREST_SLOTS.div_ceil(64)]);

impl Default for Interest {
    fn default() -> Self {
        Self(std::array::from_fn(|_| AtomicU64::new(0)))
    }
}

impl Interest {
    fn set(&self, slot: usize, is_wanted: bool) {
        let (word, bit) = (&self.0[slot / 64], 1 << (slot % 64));
        if is_wanted {
            word.fetch_or(bit, Ordering::Release);
        } else {
            word.fetch_and(!bit, Ordering::Release);
        }
    }

    /// Whether the core may have subscribers to a channel of `slot`, or to a pattern.
    #[inline]
    pub fn wants(&self, slot: usize) -> bool {
        self.has(slot) || self.has(PATTERNS_SLOT)
    }

    /// Whether the core has clients that are notified of key changes: tracking clients, and
    /// subscribers if `events` are enabled.
    #[inline]
    pub fn wants_changes(&self, events: bool) -> bool {
        self.has(TRACKERS_SLOT) || (events && self.has(LISTENERS_SLOT))
    }

    /// Whether the core has subscribers that must be notified of every change.
    #[inline]
    pub fn has_listeners(&self) -> bool {
        self.has(LISTENERS_SLOT)
    }

    #[inline]
    fn has(&self, slot: usize) -> bool {
        self.0[slot / 64].load(Ordering::Acquire) >> (slot % 64) & 1 == 1
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_node_wants_changes_while_any_core_does() {
        let interests = Interests::new(2);
        for (core, is_wanted, expected) in
            [(0, true, true), (0, true, true), (1, true, true), (0, false, true), (1, false, false)]
        {
            interests.set(core, LISTENERS_SLOT, is_wanted);
            assert_eq!(interests.want_changes(true), expected);
            assert!(!interests.want_changes(false) && !interests.is_any_behind());
        }
    }

    #[test]
    fn a_pattern_wants_everything() {
        let interest = Interest::default();
        interest.set(70, true);
        assert!(interest.wants(70) && !interest.wants(6) && !interest.wants(71));
        interest.set(PATTERNS_SLOT, true);
        assert!(interest.wants(71));
        interest.set(PATTERNS_SLOT, false);
        interest.set(70, false);
        assert!((0..PATTERNS_SLOT).all(|slot| !interest.wants(slot)));
    }
}
