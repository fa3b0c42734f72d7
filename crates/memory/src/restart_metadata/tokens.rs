//! Preserves client-chosen CAS tokens across a warm restart.
//!
//! The token table is on the heap, so each token also has a slot in the restart metadata. While any
//! token lacks a slot, the shard counts as being in the middle of a change, because the token's
//! item would be wrong without the token.

use super::{RestartMetadata, Word};

/// A key's hash and an item's version.
pub type Owner = (u64, u64);

/// The hash of the key, the version, which is 0 in a free slot, and the token.
const SLOT_BYTES: usize = 3 * size_of::<u64>();

impl RestartMetadata {
    /// A slot that has never been used, if one is left.
    pub fn new_token_slot(&mut self) -> Option<u32> {
        let used = self.get(Word::TokenSlots);
        (used < (self.tokens().len() / SLOT_BYTES) as u64).then(|| {
            self.set(Word::TokenSlots, used + 1);
            used as u32
        })
    }

    /// Fills a slot, or frees it.
    pub fn record_token(&mut self, slot: u32, entry: Option<(Owner, u64)>) {
        let ((hash, version), token) = entry.unwrap_or_default();
        let words = [hash, version, token].map(u64::to_le_bytes);
        self.tokens()[slot as usize * SLOT_BYTES..][..SLOT_BYTES]
            .copy_from_slice(words.as_flattened());
    }

    /// What each slot holds that has ever been used.
    pub fn token_slots(&mut self) -> impl Iterator<Item = Option<(Owner, u64)>> {
        let used = self.get(Word::TokenSlots) as usize;
        self.tokens().as_chunks::<SLOT_BYTES>().0.iter().take(used).map(|slot| {
            let word = |at: usize| u64::from_le_bytes(slot.as_chunks().0[at]);
            (word(1) != 0).then(|| ((word(0), word(1)), word(2)))
        })
    }
}
