//! Ghost cache: remembers recently evicted keys by 16 bits of their hashes.
//!
//! The table has between half as many and as many entries as there are items, and each bucket drops
//! its oldest entry first. Keys with the same bits are confused, which gives a false positive in
//! about one of 8,000 lookups.

use ringlane_types::hash::KeyHash;

/// Keys that share a bucket.
const BUCKET: usize = 8;

/// Evicted keys.
#[derive(Default)]
pub(super) struct Ghost {
    /// A power-of-two number of buckets, each newest first; 0 is empty.
    buckets: Vec<[u16; BUCKET]>,
}

impl Ghost {
    /// Remembers a key. The table grows with `items`, and is cleared when it grows.
    pub(super) fn insert(&mut self, hash: KeyHash, items: u64) {
        let wanted = (items as usize / BUCKET).max(1);
        if self.buckets.len() * 2 <= wanted {
            self.buckets = vec![[0; BUCKET]; 1 << wanted.ilog2()];
        }
        let bucket = self.bucket(hash);
        bucket.copy_within(..BUCKET - 1, 1);
        bucket[0] = mark(hash);
    }

    /// Forgets a key, and returns whether it was there.
    pub(super) fn take(&mut self, hash: KeyHash) -> bool {
        if self.buckets.is_empty() {
            return false;
        }
        let bucket = self.bucket(hash);
        match bucket.iter().position(|&there| there == mark(hash)) {
            Some(at) => {
                bucket[at] = 0;
                true
            }
            None => false,
        }
    }

    fn bucket(&mut self, hash: KeyHash) -> &mut [u16; BUCKET] {
        let at = hash.bucket_bits() as usize & (self.buckets.len() - 1);
        &mut self.buckets[at]
    }
}

fn mark(hash: KeyHash) -> u16 {
    hash.tag().max(1)
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringlane_types::hash::HashSecret;

    #[test]
    fn the_ghost_forgets_the_oldest_and_grows_with_the_items() {
        let mut ghost = Ghost::default();
        let secret = HashSecret::of_seed(9);
        let hash = |key: u32| KeyHash::of(&key.to_le_bytes(), &secret);
        assert!(!ghost.take(hash(1)));
        for key in 0..100_000 {
            ghost.insert(hash(key), 10_000);
        }
        assert_eq!(ghost.buckets.len() * BUCKET, 8192);
        let remembered = |ghost: &mut Ghost, keys: std::ops::Range<u32>| {
            keys.filter(|&key| ghost.take(hash(key))).count()
        };
        assert!(remembered(&mut ghost, 0..50_000) < 50, "by chance only");
        let latest = remembered(&mut ghost, 96_000..100_000);
        assert!(latest > 3800, "{latest} of the last 4000");
        assert!(remembered(&mut ghost, 96_000..100_000) < 5, "each comes back once");
    }
}
