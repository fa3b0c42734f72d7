//! Determines which pipelined requests of a connection must not overtake one another.
//!
//! A request is *loose* while it may still execute after later requests. Keys are compared by a few
//! bits of their hash. Two requests for the same key conflict only if at least one is a write,
//! since reads may be reordered.

use ringlane_types::hash::KeyHash;
use ringlane_types::request::Request;

/// The data from which a later request determines whether it may overtake this request. The default
/// describes a request that is not loose.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Order {
    /// Some bits of the key's hash, never all 0; 0 for requests that are not loose.
    tag: u32,
    /// Whether executing the request may change the item.
    changes: bool,
}

impl Order {
    /// The order of a request, while it is loose.
    #[inline]
    pub fn of(request: &Request<'_>) -> Self {
        Self::of_key(request.hash, request.operation.may_change())
    }

    /// The order of a request for the key with this hash; `changes` is set for a write.
    #[inline]
    pub(super) fn of_key(hash: KeyHash, changes: bool) -> Self {
        Self { tag: (hash.to_bits() >> 16) as u32 | 1, changes }
    }

    /// Whether the request is loose.
    #[inline]
    pub(super) fn is_loose(self) -> bool {
        self.tag != 0
    }

    /// Whether one of two requests must wait for the other.
    #[inline]
    pub(super) fn conflicts(self, other: Order) -> bool {
        self.tag == other.tag && (self.changes || other.changes)
    }

    #[inline]
    fn filter_bit(self) -> u64 {
        1 << (self.tag >> 1 & 63)
    }
}

/// The loose requests of a connection.
#[derive(Debug, Default)]
pub(super) struct Loose {
    count: u32,
    /// A bit filter of the loose requests' tags.
    filter: u64,
    /// The number of loose requests that may change their key.
    changing: u32,
    /// A bit filter of the loose writes' tags: a read can conflict only with these.
    changing_filter: u64,
}

impl Loose {
    /// Whether no request is loose.
    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// Whether a loose request may conflict with `order`. If not, the slots need not be scanned.
    #[inline]
    pub(super) fn may_conflict(&self, order: Order) -> bool {
        let filter = if order.changes { self.filter } else { self.changing_filter };
        filter & order.filter_bit() != 0
    }

    /// Adds a request, if it is loose.
    #[inline]
    pub(super) fn add(&mut self, order: Order) {
        if order.is_loose() {
            self.count += 1;
            self.filter |= order.filter_bit();
            if order.changes {
                self.changing += 1;
                self.changing_filter |= order.filter_bit();
            }
        }
    }

    /// Removes a request, if it is loose.
    #[inline]
    pub(super) fn remove(&mut self, order: Order) {
        if order.is_loose() {
            self.changing -= u32::from(order.changes);
            if self.changing == 0 {
                self.changing_filter = 0;
            }
            self.count -= 1;
            if self.count == 0 {
                self.filter = 0;
            }
        }
    }
}
