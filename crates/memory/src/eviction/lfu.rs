//! LFU eviction with aging: a sweep ordered by last use, in which each item's time is advanced by
//! the logarithm of its use count.
//!
//! An item's *level* is a Morris counter: a use raises the level with a probability that falls by a
//! third with each level, so five bits distinguish one use from half a million. Every period lowers
//! the level by one; otherwise once-popular items would stay forever. Redis uses the same two ideas
//! in eight and sixteen bits. Here each level adds one period to the time of the last use: an
//! item's rank is the time at which its level will have decayed to zero. The rank does not change
//! as time passes, so items can be compared over time, as the sweep requires. Unused items are
//! evicted first, oldest first, so new items have some time to be read.

use super::frequency::{self, FREQUENCY_MASK};
use super::sweep::{Order, Random, Sweep};
use super::{EvictionView, Head};
use crate::config::LfuConfig;
use crate::item;
use ringlane_types::time::Instant;

/// A minute is about 2^13 units of 8 ms.
const MINUTE_BITS: u32 = 13;
/// A period of 199 days: effectively never.
const PERIOD_BITS_MAX: u32 = 31;

/// The probability of going from each level to the next, in units of 2^-32: by default (2/3)^level.
type Rises = [u32; FREQUENCY_MASK as usize + 1];

fn rises(log_factor: u32) -> Rises {
    let mut chances = [u32::MAX; FREQUENCY_MASK as usize + 1];
    for level in 1..FREQUENCY_MASK as usize {
        chances[level] = (u64::from(chances[level - 1]) * 20 / (20 + u64::from(log_factor))) as u32;
    }
    // There is no level above the last.
    chances[FREQUENCY_MASK as usize] = 0;
    chances
}

/// Orders items by when their levels reach zero.
#[derive(PartialEq, Eq)]
pub(crate) struct LevelRunsDown {
    /// Log2 of the decay period, in units of 8 ms.
    period_bits: u32,
}

impl LevelRunsDown {
    fn every(minutes: u32) -> Self {
        // Multiplying by 1.5 before rounding down gives about the nearest power of two.
        let doublings = (u64::from(minutes) * 3 / 2).checked_ilog2().unwrap_or(PERIOD_BITS_MAX);
        Self { period_bits: (MINUTE_BITS + doublings).min(PERIOD_BITS_MAX) }
    }
}

impl Default for LevelRunsDown {
    fn default() -> Self {
        Self::every(LfuConfig::default().decay_minutes)
    }
}

impl Order for LevelRunsDown {
    #[inline]
    fn place(&self, view: &EvictionView<'_>, head: &Head) -> u64 {
        let used = (view.now.as_millis() >> 3) - u64::from(view.age(head));
        used + (u64::from(frequency::of(head.accessed)) << self.period_bits)
    }
}

/// The state of LFU eviction.
pub struct Lfu {
    sweep: Sweep<LevelRunsDown>,
    rises: Box<Rises>,
    random: Random,
}

impl Lfu {
    pub(super) fn new(class_count: usize, seed: u64) -> Self {
        let rises = Box::new(rises(LfuConfig::default().log_factor));
        Self { sweep: Sweep::new(class_count, seed), rises, random: Random::new(!seed) }
    }

    /// Applies new LFU settings. Items keep their levels.
    pub fn configure(&mut self, config: LfuConfig) {
        *self.rises = rises(config.log_factor);
        let order = LevelRunsDown::every(config.decay_minutes);
        if order != *self.sweep.order() {
            self.sweep.reorder(order);
        }
    }

    pub(super) fn victim(&mut self, view: &EvictionView<'_>, class: u8) -> Option<Head> {
        self.sweep.victim(view, class)
    }

    pub(super) fn eviction_age(&mut self, view: &EvictionView<'_>, class: u8) -> u32 {
        self.random.old_age(view, class)
    }

    /// The item's place in the order of eviction.
    pub(super) fn rank(&self, view: &EvictionView<'_>, head: &Head) -> u64 {
        self.sweep.order().place(view, head)
    }

    /// Returns the level in an access time, decayed to `now`.
    #[inline]
    pub(super) fn level(&self, accessed: u32, now: Instant) -> u32 {
        let bits = self.sweep.order().period_bits;
        let periods = (item::stamp(now) >> bits).wrapping_sub(accessed >> bits);
        frequency::of(accessed).saturating_sub(periods & (u32::MAX >> bits))
    }

    /// The access time after a use of an item.
    pub(super) fn used(&mut self, accessed: u32, now: Instant) -> u32 {
        let level = self.level(accessed, now);
        let rises = self.random.next() < self.rises[level as usize];
        frequency::with(now, level + u32::from(rises))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    const START: Instant = Instant::from_millis(1_700_000_000_000);

    fn level_after(uses: u32) -> f64 {
        let runs = 200;
        let sum: u32 = (0..runs)
            .map(|run| {
                let mut lfu = Lfu::new(1, run * 7919);
                let used =
                    (0..uses).fold(frequency::with(START, 0), |seen, _| lfu.used(seen, START));
                frequency::of(used)
            })
            .sum();
        f64::from(sum) / runs as f64
    }

    #[test]
    fn levels_tell_apart_what_differs_by_half_and_reach_half_a_million_uses() {
        let levels: Vec<f64> = [1, 4, 16, 64, 256, 1024, 4096].map(level_after).to_vec();
        assert_eq!(levels[0], 1.0, "the first use counts for certain");
        // Fourfold use is about log 4 / log 1.5 = 3.4 levels more.
        for pair in levels.windows(2).skip(2) {
            assert!((2.8..3.9).contains(&(pair[1] - pair[0])), "{levels:?}");
        }
        assert!(rises(10)[30] > 0 && rises(10)[31] == 0, "the last level is reached and not left");
    }

    #[test]
    fn an_item_that_is_not_used_any_more_loses_a_level_in_131_seconds() {
        let mut lfu = Lfu::new(1, 3);
        let hot = frequency::with(START, 20);
        let later = |seconds| START.after(Duration::from_secs(seconds));
        let level = |lfu: &mut Lfu, seconds| frequency::of(lfu.used(hot, later(seconds)));
        assert!((20..=21).contains(&level(&mut lfu, 0)));
        assert!((9..=12).contains(&level(&mut lfu, 10 * 131)));
        assert_eq!(level(&mut lfu, 30 * 131), 1, "it begins anew");
    }

    #[test]
    fn counting_and_forgetting_follow_the_settings() {
        let mut lfu = Lfu::new(1, 3);
        lfu.configure(LfuConfig { log_factor: 0, decay_minutes: 0 });
        let used = (0..20).fold(frequency::with(START, 0), |seen, _| lfu.used(seen, START));
        assert_eq!(frequency::of(used), 20, "every use counts");
        let later = START.after(Duration::from_secs(10 * 66));
        assert_eq!(frequency::of(lfu.used(used, later)), 21, "and none is forgotten");
        lfu.configure(LfuConfig { log_factor: 0, decay_minutes: 1 });
        assert!((10..=11).contains(&frequency::of(lfu.used(used, later))));
    }
}
