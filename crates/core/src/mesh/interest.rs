//! A per-core bitmap of the pub/sub channels that the core has subscribers for, readable by all
//! cores.
//!
//! A publisher forwards a message only to cores whose bit for the channel is set;
//! [`ringlane_pubsub::slot_of`] hashes a channel to its bit. A core sets its bits before it
//! confirms a subscription, so any later publisher sees them.

use std::sync::atomic::{AtomicU64, Ordering};

use ringlane_pubsub::{BEHIND_SLOT, INTEREST_SLOTS, LISTENERS_SLOT, PATTERNS_SLOT, TRACKERS_SLOT};

/// The channel slots that one core is interested in.
#[derive(Debug)]
pub(super) struct Interest([AtomicU64; INTEREST_SLOTS.div_ceil(64)]);

impl Default for Interest {
    fn default() -> Self {
        Self(std::array::from_fn(|_| AtomicU64::new(0)))
    }
}

impl Interest {
    /// Records whether the core wants the messages of `slot`. Only the owning core calls this.
    pub(super) fn set(&self, slot: usize, is_wanted: bool) {
        let (word, bit) = (&self.0[slot / 64], 1 << (slot % 64));
        if is_wanted {
            word.fetch_or(bit, Ordering::Release);
        } else {
            word.fetch_and(!bit, Ordering::Release);
        }
    }

    /// Whether the core may have subscribers to a channel of `slot`, or to a pattern.
    #[inline]
    pub(super) fn wants(&self, slot: usize) -> bool {
        self.has(slot) || self.has(PATTERNS_SLOT)
    }

    /// Whether the core has clients that are notified of key changes: tracking clients, and
    /// subscribers if `events` are enabled.
    #[inline]
    pub(super) fn wants_changes(&self, events: bool) -> bool {
        self.has(TRACKERS_SLOT) || (events && self.has(LISTENERS_SLOT))
    }

    /// Whether the core has subscribers that must be notified of every change.
    #[inline]
    pub(super) fn has_listeners(&self) -> bool {
        self.has(LISTENERS_SLOT)
    }

    /// Whether the core cannot keep up with notifying its subscribers.
    #[inline]
    pub(super) fn is_behind(&self) -> bool {
        self.has(BEHIND_SLOT)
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
