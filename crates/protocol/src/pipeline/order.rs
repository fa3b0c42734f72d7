//! Determines which pipelined requests of a connection must not overtake one another.
//!
//! A request is *loose* while it may still execute after later requests. Keys are compared by a few
//! bits of their hash. Two requests for the same key conflict only if at least one is a write,
//! since reads may be reordered.
//!
//! *Serial* requests count as requests for one and the same key. A serial request that is deferred
//! also *blocks*: no later one may be issued before it, not even a read.
//!
//! A request that *announces* work, such as LPUSH, also waits for all earlier writes to other keys,
//! because another client may read those as soon as it sees the announcement.

use ringlane_types::hash::KeyHash;
use ringlane_types::request::{Operation, Request};

/// The data from which a later request determines whether it may overtake this request. The default
/// describes a request that no other waits for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Order(u32);

/// The low bits of an [`Order`]. The others are bits of the key's hash, its *tag*.
const LOOSE: u32 = 1;
const CHANGES: u32 = 2;
const ANNOUNCES: u32 = 4;
const SERIAL: u32 = 8;
const BLOCKS: u32 = 16;
const FLAGS: u32 = LOOSE | CHANGES | ANNOUNCES | SERIAL | BLOCKS;

impl Order {
    /// The order of something that no serial request may overtake.
    pub const BARRIER: Self = Self(SERIAL | BLOCKS);

    /// The order of the requests of a group; `changes` is set for a write.
    #[inline]
    pub fn of_group(changes: bool) -> Self {
        Self(SERIAL | LOOSE | if changes { CHANGES } else { 0 })
    }

    /// The order of a request, while it is loose.
    #[inline]
    pub fn of(request: &Request<'_>) -> Self {
        if !request.operation.may_change() {
            return Self::of_key(request.hash, false);
        }
        let announces =
            matches!(request.operation, Operation::Call(call) if call.function.announces());
        Self(Self::of_key(request.hash, true).0 | if announces { ANNOUNCES } else { 0 })
    }

    /// The order of the same request, which stays loose only if `is_loose`.
    #[inline]
    pub fn loose_if(self, is_loose: bool) -> Self {
        if is_loose { self } else { Self(self.0 & !LOOSE) }
    }

    /// The order of the same request if it must keep its place among requests for all keys.
    #[inline]
    pub fn serial(self) -> Self {
        Self(self.0 & FLAGS | SERIAL)
    }

    /// Whether the request is serial.
    #[inline]
    pub fn is_serial(self) -> bool {
        self.0 & SERIAL != 0
    }

    /// The order of the same request while it has yet to be issued.
    pub(super) fn deferred(self) -> Self {
        Self(self.0 | LOOSE | if self.is_serial() { BLOCKS } else { 0 })
    }

    /// The order of a deferred request once it is issued.
    pub(super) fn issued(self) -> Self {
        Self(self.0 & !BLOCKS)
    }

    /// Whether even a later read must wait for this request.
    #[inline]
    fn excludes_reads(self) -> bool {
        self.0 & (LOOSE | CHANGES) == LOOSE | CHANGES || self.0 & BLOCKS != 0
    }

    /// The order of a request for the key with this hash; `changes` is set for a write.
    #[inline]
    pub(super) fn of_key(hash: KeyHash, changes: bool) -> Self {
        Self((hash.to_bits() >> 16) as u32 & !FLAGS | LOOSE | if changes { CHANGES } else { 0 })
    }

    #[inline]
    fn tag(self) -> u32 {
        self.0 >> FLAGS.count_ones()
    }

    /// Whether the request is loose.
    #[inline]
    pub(super) fn is_loose(self) -> bool {
        self.0 & LOOSE != 0
    }

    /// Whether executing the request may change the item.
    #[inline]
    pub fn changes(self) -> bool {
        self.0 & CHANGES != 0
    }

    /// Whether the `later` request must wait for this one, which is for the same key.
    #[inline]
    pub(super) fn conflicts(self, later: Order) -> bool {
        self.tag() == later.tag() && (self.excludes_reads() || self.is_loose() && later.changes())
    }

    #[inline]
    pub(super) fn announces(self) -> bool {
        self.0 & ANNOUNCES != 0
    }

    /// Whether this announcement must wait for one of the `earlier` requests, which
    /// come latest first, each with whether it is in flight.
    #[inline]
    pub(super) fn awaits_writes(self, earlier: impl Iterator<Item = (Order, bool)>) -> bool {
        // An announcement that is in flight has waited for all writes before it.
        let mut writes = earlier.filter(|(order, _)| order.changes());
        writes
            .find(|(order, is_sent)| order.tag() != self.tag() || order.announces() && *is_sent)
            .is_some_and(|(order, _)| order.tag() != self.tag())
    }

    #[inline]
    fn filter_bit(self) -> u64 {
        1 << (self.tag() & 63)
    }
}

/// The loose requests of a connection.
#[derive(Debug, Default)]
pub(super) struct Loose {
    count: u32,
    /// The number of incomplete writes, loose or not.
    writes: u16,
    /// A bit filter of the loose requests' tags.
    filter: u64,
    /// The number of requests that a read must wait for.
    changing: u16,
    /// A bit filter of their tags.
    changing_filter: u64,
}

impl Loose {
    /// Whether no request is loose.
    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// Whether any write is incomplete.
    pub(super) fn has_writes(&self) -> bool {
        self.writes > 0
    }

    /// Whether a request may conflict with `order`. If not, the slots need not be scanned.
    #[inline]
    pub(super) fn may_conflict(&self, order: Order) -> bool {
        self.changing > 0 && self.changing_filter & order.filter_bit() != 0
            || self.writes > 0 && order.announces()
            || order.changes() && self.filter & order.filter_bit() != 0
    }

    /// Adds a request.
    #[inline]
    pub(super) fn add(&mut self, order: Order) {
        if order.is_loose() {
            self.count += 1;
            self.filter |= order.filter_bit();
        }
        self.writes += u16::from(order.changes());
        if order.excludes_reads() {
            self.changing += 1;
            self.changing_filter |= order.filter_bit();
        }
    }

    /// Removes a request.
    #[inline]
    pub(super) fn remove(&mut self, order: Order) {
        self.writes -= u16::from(order.changes());
        if order.excludes_reads() {
            self.changing -= 1;
            if self.changing == 0 {
                self.changing_filter = 0;
            }
        }
        if order.is_loose() {
            self.count -= 1;
            if self.count == 0 {
                self.filter = 0;
            }
        }
    }
}
