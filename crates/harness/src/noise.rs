//! Generates test data. This crate is optimised, unlike the tests that call it.

/// `pattern` again and again, cut off after `bytes`.
pub fn repeated(pattern: &[u8], bytes: usize) -> Vec<u8> {
    let mut all = pattern.repeat(bytes.div_ceil(pattern.len()));
    all.truncate(bytes);
    all
}

/// Repeatable noise: equal seeds give equal bytes.
pub struct Noise(u64);

impl Noise {
    /// Starts at `seed`, which must not be 0.
    pub fn new(seed: u64) -> Self {
        assert_ne!(seed, 0);
        Self(seed)
    }

    /// The next 64 bits (xorshift64*).
    #[expect(clippy::should_implement_trait, reason = "the sequence never ends")]
    pub fn next(&mut self) -> u64 {
        self.0 ^= self.0 >> 12;
        self.0 ^= self.0 << 25;
        self.0 ^= self.0 >> 27;
        self.0.wrapping_mul(0x2545_f491_4f6c_dd1d)
    }

    /// A number below `bound`.
    pub fn below(&mut self, bound: u64) -> u64 {
        self.next() % bound
    }

    /// This many bytes.
    pub fn bytes(&mut self, count: usize) -> Vec<u8> {
        (0..count).map(|_| (self.next() >> 32) as u8).collect()
    }
}
