//! Packs a large collection again once it has become very small, which frees its last block.

use super::Stored;
use super::chunks::chunks;
use crate::Shard;
use ringlane_types::request::Request;
use ringlane_types::time::Instant;

/// No collection above this size is small enough, whatever its index takes.
const BYTES_MAX: usize = 2 << 10;

impl Shard {
    /// Packs the request's collection, which has `bytes`, if it is small and memory is free. Replicas
    /// must agree on which collections are packed, so a replicated shard does not.
    #[inline]
    pub(super) fn pack_if_small(&mut self, request: &Request<'_>, bytes: usize, now: Instant) {
        if (1..=BYTES_MAX).contains(&bytes) && !self.versions.has_tombstones() {
            self.try_to_pack(request, now);
        }
    }

    #[cold]
    fn try_to_pack(&mut self, request: &Request<'_>, now: Instant) -> Option<()> {
        let (_, head) = self.items.find_any(request.key, request.hash)?;
        let chain = head.chain(self.items.memory())?;
        let large = self.items.chain_mut(chain).collection.take()?;
        let thresholds = self.collections.thresholds;
        let small = large.shrunken(&thresholds, &chunks!(self, head.item, now));
        self.items.chain_mut(chain).collection = Some(large);
        let mut small = small?;
        let value_type = small.value_type();
        let stored = Stored::Packed(small.packed(false)?);
        self.place_collection(request, Some(head), value_type, stored, now).map(drop)
    }
}
