//! Generates request traces for the eviction tests, with fixed seeds.

/// Draws keys 0 to `keys` - 1 with probability proportional to 1 / rank^skew.
pub(super) struct Zipf {
    cumulative: Vec<f64>,
    random: u64,
}

impl Zipf {
    pub(super) fn new(keys: usize, skew: f64, seed: u64) -> Self {
        let mut total = 0.0;
        let cumulative = (1..=keys).map(|rank| {
            total += (rank as f64).powf(-skew);
            total
        });
        Self { cumulative: cumulative.collect(), random: seed }
    }

    pub(super) fn draw(&mut self) -> usize {
        self.random ^= self.random << 13;
        self.random ^= self.random >> 7;
        self.random ^= self.random << 17;
        let total = self.cumulative[self.cumulative.len() - 1];
        let point = (self.random >> 11) as f64 / (1u64 << 53) as f64 * total;
        self.cumulative.partition_point(|&sum| sum < point)
    }
}
