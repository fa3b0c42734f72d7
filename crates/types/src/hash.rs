//! The two hashes of a key: a public hash that selects the core, and a secret hash for everything
//! else.
//!
//! The *public* hash is XXH3-64 with a seed that HELLO publishes, so that a smart client can find
//! the core that owns a key ([`core_of`]). An attacker that knows the seed can construct any number
//! of keys with the same public hash, so this hash decides only the core: a client can overload one
//! core with such keys, as it can by requesting a single key. A node with one core never computes
//! the public hash.
//!
//! The *secret* hash, [`KeyHash`], hashes the key's bytes again with secret keys that never leave
//! the node's memory ([`HashSecret`]). It selects the index's bucket and tag, and the slots in the
//! tables of the eviction policy and the replication coordinator. The algorithm is
//! pair-multiply-shift (Dietzfelbinger 1996; Thorup, *High speed hashing for integers and
//! strings*), in arithmetic modulo 2^128:
//!
//! ```text
//! sum  = start + (k0 + w1 + 2^64 |key|)(k1 + w0) + (k2 + w3)(k3 + w2) + ...        w: 64-bit words
//! hash = mix(sum >> 72), of 60 bits                  start, every k: 128 secret bits
//! ```
//!
//! `sum >> 72` is strongly universal: over the choice of the secret, the values of any two keys are
//! independent and uniform, because keys differ by less than 2^72 in some factor. So no set of
//! keys, however chosen, collides in one bucket more often than random keys do, unless the attacker
//! knows the secret. `mix` is a bijection and preserves this property; it ensures that sequences,
//! which a linear function maps to sequences, also spread like random keys under a fixed secret.
//! The remaining attack is to time single requests to the nanosecond; bucket chains are bounded to
//! counter that attack (see `crates/memory/src/index.rs`).
//!
//! Keys above 256 bytes are hashed in parts of that length. The hashes of the parts are the
//! coefficients of a polynomial modulo the prime 2^61 - 1, whose value at a secret point is hashed
//! once more with separate secret keys. Different long keys therefore collide with a probability of
//! 2^-52.
//!
//! The upper four bits of a [`KeyHash`] are the key's database. The other bits depend on the
//! database too, so the same key in many databases spreads like different keys. Rejected
//! alternative: a database field in every request, which would be moved with each request, and a
//! message between cores that names the database.
//!
//! Rejected alternatives for the secret hash: a function of the public hash (equal public hashes
//! stay equal); XXH3 with a secret seed and other multiply-and-fold hashes (wyhash, rapidhash,
//! foldhash, ahash without AES), for which it is not proven that no keys collide under many seeds
//! at once; AES rounds, which need hardware support, and a second function for processors without
//! it; SipHash-1-3, which also resists timing attacks, but takes 84 instructions for a 16-byte key
//! where this hash takes 32.

use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::key::{Database, KEY_BYTES_MAX, Key, hash_tag};

/// The core, below `core_count`, that owns `key` in the process whose published seed is `seed`: the
/// upper 32 bits of the public hash of its [`hash_tag`] scaled, so that any count divides the keys evenly without a
/// division.
#[inline]
pub fn core_of(key: &[u8], seed: u64, core_count: u32) -> u32 {
    if core_count == 1 { 0 } else { core_among(key, seed, core_count) }
}

/// Not inlined: XXH3 would set up its constants for all key lengths before a loop over requests,
/// even if no request needs a core.
#[inline(never)]
fn core_among(key: &[u8], seed: u64, core_count: u32) -> u32 {
    (((xxh3_64_with_seed(hash_tag(key), seed) >> 32) * u64::from(core_count)) >> 32) as u32
}

/// Bytes of a key that one product takes.
const BLOCK: usize = 16;
/// Products of the longest key that is hashed in one part.
const BLOCKS_MAX: usize = 16;
/// Longest part of a key in bytes.
const PART: usize = BLOCK * BLOCKS_MAX;
/// The modulus of the polynomial over the parts.
const PRIME: u64 = (1 << 61) - 1;
/// Bits of a hash below the database.
const HASH_BITS: u32 = 60;

/// The keys of the secret hash: the same on all cores of a process, and unknown outside the
/// process.
#[derive(Clone)]
pub struct HashSecret {
    start: u128,
    blocks: [[u128; 2]; BLOCKS_MAX],
    joint: JointSecret,
}

/// The keys that join the parts of a long key.
#[derive(Clone)]
struct JointSecret {
    /// Where the polynomial is evaluated, below [`PRIME`].
    point: u64,
    start: u128,
    block: [u128; 2],
}

impl HashSecret {
    /// Builds a secret from the output of `draw`, which must be unpredictable.
    pub fn drawn(mut draw: impl FnMut() -> u64) -> Self {
        let mut wide = || u128::from(draw()) << 64 | u128::from(draw());
        let (start, blocks) = (wide(), std::array::from_fn(|_| [wide(), wide()]));
        let point = (wide() % u128::from(PRIME)) as u64;
        let joint = JointSecret { point, start: wide(), block: [wide(), wide()] };
        Self { start, blocks, joint }
    }

    /// Derives a secret from `seed` with SplitMix64, for runs that must be repeatable. An attacker
    /// that knows the seed, or can try 2^64 seeds, knows the secret.
    pub fn of_seed(mut seed: u64) -> Self {
        Self::drawn(|| split_mix(&mut seed))
    }

    /// Derives a seed for generators and other hashes from the secret and `purpose`.
    pub fn seed(&self, purpose: u64) -> u64 {
        KeyHash::of(&purpose.to_le_bytes(), self).0
    }

    /// The seed with which all shards hash the members of their collections.
    pub fn member_seed(&self) -> u64 {
        self.seed(0xc011)
    }

    /// Hashes for tables whose keys are chosen by clients or peers: no random state of their own,
    /// because the order of a map must not differ between runs under one secret.
    pub fn table_hasher(&self) -> ahash::RandomState {
        let [a, b, c, d] = [1, 2, 3, 4].map(|part| self.seed(u64::MAX - part));
        ahash::RandomState::with_seeds(a, b, c, d)
    }
}

/// Omits the secret.
impl std::fmt::Debug for HashSecret {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("HashSecret")
    }
}

/// The secret hash of one key, computed once per request and reused by every structure that locates
/// the key within its core. Equal keys have equal hashes within one process. Between processes only
/// the database bits are meaningful, and the other bits are never disclosed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct KeyHash(u64);

impl KeyHash {
    /// Hashes `key` of the first database, at most [`KEY_BYTES_MAX`] bytes long, under the process's
    /// secret.
    ///
    /// # Panics
    /// When the key is longer.
    #[inline(always)]
    pub fn of(key: &[u8], secret: &HashSecret) -> Self {
        let len = key.len();
        // The words may overlap, but different keys of equal length always differ in some word.
        let (first, second) = match len {
            17.. => return Self(long(key, secret)),
            8.. => (word(key, 0), word(key, len - 8)),
            4.. => (half(key, 0), half(key, len - 4)),
            0 => (0, 0),
            _ => {
                let ends = u64::from(key[0]) | u64::from(key[len - 1]) << 8;
                (ends | u64::from(key[len / 2]) << 16, 0)
            }
        };
        Self(finish(head(secret, first, second, len)))
    }

    /// Hashes `key` together with its database.
    #[inline]
    pub fn of_key(key: Key<'_>, secret: &HashSecret) -> Self {
        Self::of(key.bytes, secret).in_database(key.database)
    }

    /// Converts a key's hash in database 0 to its hash in `database`. Every four-bit group changes,
    /// so the key has a different bucket and tag in each database.
    #[inline]
    pub const fn in_database(self, database: Database) -> Self {
        Self(self.0 ^ (database.number() as u64 * 0x1111_1111_1111_1111))
    }

    /// The key's database.
    #[inline]
    pub const fn database(self) -> Database {
        Database::from_bits((self.0 >> HASH_BITS) as u8)
    }

    /// Returns the part that other processes may see: only the database bits.
    #[inline]
    pub const fn public(self) -> Self {
        Self(0).in_database(self.database())
    }

    /// The raw 64 bits, for the wire between cores.
    #[inline]
    pub const fn to_bits(self) -> u64 {
        self.0
    }

    /// The inverse of [`KeyHash::to_bits`].
    #[inline]
    pub const fn from_bits(bits: u64) -> Self {
        Self(bits)
    }

    /// Sixteen bits that distinguish keys in the same bucket. Independent of the bucket for up to
    /// 2^32 buckets.
    #[inline]
    pub const fn tag(self) -> u16 {
        (self.0 >> 32) as u16
    }

    /// The lower 32 bits, of which the index uses as many as its bucket count needs.
    #[inline]
    pub const fn bucket_bits(self) -> u32 {
        self.0 as u32
    }
}

/// Hashes a key above 16 bytes: whole blocks from the front, then the last 16 bytes. Not inlined,
/// so that short keys need few registers.
#[inline(never)]
fn long(key: &[u8], secret: &HashSecret) -> u64 {
    if key.len() > PART {
        return in_parts(key, secret);
    }
    let mut sum = head(secret, word(key, 0), word(key, 8), key.len());
    let whole = (key.len() - 1) / BLOCK;
    for (bytes, keys) in key[BLOCK..].as_chunks::<BLOCK>().0.iter().zip(&secret.blocks[1..whole]) {
        sum = sum.wrapping_add(product(keys, word(bytes, 0), word(bytes, 8), 0));
    }
    let last = &key[key.len() - BLOCK..];
    finish(sum.wrapping_add(product(&secret.blocks[whole], word(last, 0), word(last, 8), 0)))
}

/// The hash of a key that is longer than one part.
#[cold]
#[inline(never)]
fn in_parts(key: &[u8], secret: &HashSecret) -> u64 {
    assert!(key.len() <= KEY_BYTES_MAX, "a key is at most {KEY_BYTES_MAX} bytes long");
    let JointSecret { point, start, block } = &secret.joint;
    let value = key.chunks(PART).fold(key.len() as u64, |value, part| {
        let wide = u128::from(value) * u128::from(*point) + u128::from(KeyHash::of(part, secret).0);
        (wide % u128::from(PRIME)) as u64
    });
    finish(start.wrapping_add(product(block, value, 0, 0)))
}

/// The sum over the first block of a key.
#[inline(always)]
fn head(secret: &HashSecret, first: u64, second: u64, len: usize) -> u128 {
    secret.start.wrapping_add(product(&secret.blocks[0], first, second, len as u64))
}

#[inline(always)]
fn product(keys: &[u128; 2], first: u64, second: u64, len: u64) -> u128 {
    let left = keys[0].wrapping_add(u128::from(len) << 64 | u128::from(second));
    let right = keys[1].wrapping_add(u128::from(first));
    left.wrapping_mul(right)
}

#[inline(always)]
fn word(bytes: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(bytes[at..at + 8].try_into().expect("eight bytes"))
}

#[inline(always)]
fn half(bytes: &[u8], at: usize) -> u64 {
    u64::from(u32::from_le_bytes(bytes[at..at + 4].try_into().expect("four bytes")))
}

/// The bits of a sum that are strongly universal, through a bijection of [`HASH_BITS`] bits without
/// linear structure.
#[inline(always)]
const fn finish(sum: u128) -> u64 {
    const FACTOR: u64 = 0xd6e8_feb8_6659_fd93;
    const SPARE: u32 = u64::BITS - HASH_BITS;
    let value = (sum >> 72) as u64;
    let value = (value ^ value >> 32).wrapping_mul(FACTOR << SPARE) >> SPARE;
    value ^ value >> 28
}

/// Advances a SplitMix64 generator and returns its next number.
#[inline]
pub fn split_mix(state: &mut u64) -> u64 {
    *state = state.wrapping_add(0x9e37_79b9_7f4a_7c15);
    mix(*state)
}

/// Scrambles a number with the finalizer of SplitMix64.
#[inline]
pub fn mix(mut number: u64) -> u64 {
    number = (number ^ number >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    number = (number ^ number >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
    number ^ number >> 31
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use ringlane_seeded::prelude::*;
    use std::collections::HashSet;

    #[test]
    fn every_core_gets_a_fair_share_of_keys() {
        for cores in [1, 2, 3, 7, 64] {
            let mut owned = vec![0u32; cores as usize];
            for i in 0..64_000u32 {
                owned[core_of(&i.to_le_bytes(), 7, cores) as usize] += 1;
            }
            let fair = 64_000 / cores;
            assert!(owned.iter().all(|&n| n > fair * 8 / 10 && n < fair * 12 / 10), "{owned:?}");
        }
    }

    #[test]
    fn keys_of_one_tag_have_one_core_and_hashes_of_their_own() {
        let secret = HashSecret::of_seed(3);
        let keys = |n: u32| format!("{n}{{cart 7}}{n}").into_bytes();
        let cores: HashSet<u32> = (0..100).map(|n| core_of(&keys(n), 7, 1 << 16)).collect();
        let hashes: HashSet<u64> = (0..100).map(|n| KeyHash::of(&keys(n), &secret).0).collect();
        assert_eq!((cores.len(), hashes.len()), (1, 100));
        assert!(cores.contains(&core_of(b"cart 7", 7, 1 << 16)));
    }

    #[test]
    fn the_seed_changes_the_core_and_the_secret_the_hash() {
        let cores = |seed| (0..64u8).map(|i| core_of(&[i], seed, 1 << 16)).collect::<Vec<_>>();
        assert_ne!(cores(1), cores(2));
        let hash = |seed| KeyHash::of(b"key", &HashSecret::of_seed(seed));
        assert_ne!(hash(1), hash(2));
    }

    #[test]
    fn keys_of_one_public_hash_have_secret_hashes_of_their_own() {
        let secret = HashSecret::of_seed(3);
        let keys = || (0..100_000).map(|number| colliding_key(77, number));
        let public = xxh3_64_with_seed(&colliding_key(77, 0), 77);
        assert!(keys().all(|key| xxh3_64_with_seed(&key, 77) == public));
        let hashes: HashSet<u64> = keys().map(|key| KeyHash::of(&key, &secret).to_bits()).collect();
        assert_eq!(hashes.len(), 100_000);
    }

    #[test]
    fn a_key_has_other_buckets_and_tags_in_every_database() {
        let secret = HashSecret::of_seed(3);
        for key in [&b"k"[..], &[7; 300], &[7; KEY_BYTES_MAX]] {
            let hashes = Database::all().map(|database| {
                let hash = KeyHash::of_key(Key { database, bytes: key }, &secret);
                assert_eq!(hash.database(), database);
                assert_eq!(hash.public(), KeyHash::default().in_database(database));
                hash
            });
            let hashes: Vec<KeyHash> = hashes.collect();
            assert_eq!(hashes[0], KeyHash::of(key, &secret));
            let tags: HashSet<u16> = hashes.iter().map(|hash| hash.tag()).collect();
            let buckets: HashSet<u32> = hashes.iter().map(|hash| hash.bucket_bits() % 16).collect();
            assert_eq!((tags.len(), buckets.len()), (16, 16));
        }
    }

    /// Key `number` of 2^64 whose public hash under `seed` is the same, 32 bytes long: its first
    /// word makes one factor of XXH3's first product zero, whatever the other one is.
    pub(crate) fn colliding_key(seed: u64, number: u64) -> [u8; 32] {
        let mut key = *b"................0123456789abcdef";
        key[..8].copy_from_slice(&0xbe4b_a423_396c_feb8_u64.wrapping_add(seed).to_le_bytes());
        key[8..16].copy_from_slice(&number.to_le_bytes());
        key
    }

    /// The chi-squared statistic of the keys over 2^12 buckets, in standard deviations above what
    /// random keys have.
    fn excess(
        keys: impl Iterator<Item = Vec<u8>>,
        bits: impl Fn(KeyHash) -> u32,
        seed: u64,
    ) -> f64 {
        const BUCKETS: usize = 1 << 12;
        let secret = HashSecret::of_seed(seed);
        let mut counts = vec![0u32; BUCKETS];
        let mut total = 0u32;
        for key in keys {
            counts[bits(KeyHash::of(&key, &secret)) as usize % BUCKETS] += 1;
            total += 1;
        }
        let mean = f64::from(total) / BUCKETS as f64;
        let chi: f64 = counts.iter().map(|&n| (f64::from(n) - mean).powi(2) / mean).sum();
        (chi - BUCKETS as f64) / (2.0 * BUCKETS as f64).sqrt()
    }

    #[test]
    fn sequences_of_keys_spread_like_random_keys_under_every_secret() {
        let shapes: [fn(u64) -> Vec<u8>; 7] = [
            |i| i.to_le_bytes().to_vec(),
            |i| (i << 40).to_be_bytes().to_vec(),
            |i| format!("user:{i:08}").into_bytes(),
            |i| format!("{i}").into_bytes(),
            |i| format!("session/{i:x}/of/a/rather/long/key/with/{}/inside", i % 97).into_bytes(),
            |i| colliding_key(7, i).to_vec(),
            |i| format!("{i:0>400}").into_bytes(),
        ];
        for (number, shape) in shapes.into_iter().enumerate() {
            for seed in 0..cases(8, 40) {
                let keys = || (0..20_000).map(shape);
                let bucket = excess(keys(), |hash| hash.bucket_bits(), seed);
                let tag = excess(keys(), |hash| hash.tag().into(), seed);
                assert!(bucket < 6.0 && tag < 6.0, "shape {number}, {seed}: {bucket} {tag}");
            }
        }
    }

    proptest! {
        #[test]
        fn different_keys_have_different_hashes(
            one in prop::collection::vec(0u8..3, 0..=600),
            other in prop::collection::vec(0u8..3, 0..=600),
            flip in any::<prop::sample::Index>(),
            seed in any::<u64>(),
        ) {
            let secret = HashSecret::of_seed(seed);
            let hash = |key: &[u8]| KeyHash::of(key, &secret);
            prop_assert_eq!(hash(&one) == hash(&other), one == other);
            // Every byte counts, and so does the length.
            let mut near = one.clone();
            if !near.is_empty() {
                let at = flip.index(near.len());
                near[at] ^= 1;
                prop_assert_ne!(hash(&one), hash(&near));
                near[at] ^= 1;
                near.pop();
                prop_assert_ne!(hash(&one), hash(&near));
            }
        }
    }
}
