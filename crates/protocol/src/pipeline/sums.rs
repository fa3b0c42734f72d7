//! Running totals over the slots of a connection's pipeline, so that limit checks need no
//! iteration.

use super::{Allowed, Deferred, Slot, State};

/// The bytes that all slots hold or expect, and the counts of deferred slots.
#[derive(Debug, Default)]
pub(super) struct Sums {
    /// Bytes of early replies and of deferred requests.
    pub(super) apart_bytes: usize,
    /// Sum of the reply limits of in-flight requests, except requests that entered an empty
    /// pipeline.
    pub(super) allowed_bytes: usize,
    /// Bytes of shared connection memory reserved for in-flight requests.
    pub(super) reserved_bytes: usize,
    /// Deferred slots.
    pub(super) deferred: u32,
    /// Slots deferred only to stay ordered after another request.
    pub(super) parked: u32,
}

impl Sums {
    #[inline]
    pub(super) fn went(&mut self, allowed: Allowed) {
        self.allowed_bytes += if allowed.alone { 0 } else { allowed.bytes as usize };
        self.reserved_bytes += allowed.reserved as usize;
    }

    #[inline]
    pub(super) fn came(&mut self, allowed: Allowed) {
        self.allowed_bytes -= if allowed.alone { 0 } else { allowed.bytes as usize };
        self.reserved_bytes -= allowed.reserved as usize;
    }

    /// Defers a waiting slot, which must be loose.
    pub(super) fn put_off(&mut self, slot: &mut Slot, value_bytes: Option<u32>, request: Vec<u8>) {
        let State::Waiting { form, key_bytes } = slot.state else {
            panic!("completed a request twice");
        };
        self.apart_bytes += request.len();
        self.deferred += 1;
        self.parked += u32::from(value_bytes.is_none());
        slot.state = State::Deferred(Box::new(Deferred { form, key_bytes, request, value_bytes }));
    }

    pub(super) fn are_none(&self) -> bool {
        self.apart_bytes + self.allowed_bytes + self.reserved_bytes == 0
            && self.deferred + self.parked == 0
    }
}
