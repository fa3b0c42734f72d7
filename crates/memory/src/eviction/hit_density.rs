//! Estimates from observed reads how likely an item is to be read soon, for the `adaptive` eviction
//! policy.
//!
//! Items with the same use count and the same idle time form one category, called a *sort*. Reads
//! are counted by the sort of the item that they hit, and randomly sampled items by their own sort.
//! A sort's share of the reads divided by its share of the items is its *worth*: how often an item
//! of this sort is read, relative to the average item. The estimate assumes nothing about the
//! trace. Where popularity is stable, many uses turn out to be worth more than a recent use; where
//! popularity shifts, the reverse holds.
//!
//! A sort may be worthless only temporarily: in a looping access pattern, no item is read until the
//! loop comes round. An item's worth is therefore the highest mean from its current age to any
//! later age (its Gittins index).
//!
//! 128 sorts are few enough to estimate each after a few thousand evictions. More sorts (counts up
//! to 31, ages in quarters of a doubling) lowered the hit ratio in simulations by up to 0.3 points.

use arrayvec::ArrayVec;

/// The access-time bits that count uses in unary: each use since the store sets one more, from the
/// lowest.
pub(super) const USES_MASK: u32 = 7;
const USES_BITS: u32 = USES_MASK.count_ones();
/// Ages are distinguished by powers of two, in units of 64 ms.
const AGES: usize = 32;
const SORTS: usize = AGES << USES_BITS;

/// A logarithm grows by this much with each doubling.
const DOUBLING: i64 = 256;
/// The sum of the shares of all sorts in one period.
const SHARES: u64 = 1 << 20;
/// A period's weight decays by an eighth with each later period.
const FADING: u64 = 8;
/// The prior added to every sort's shares. It decides for sorts without samples.
const PRIOR: Shares = Shares { reads: 100, items: 1000 };

/// The worth of each sort.
pub(super) struct Worth {
    /// Reads of this period.
    reads: [u64; SORTS],
    /// Items sampled in this period, weighted by how many each represents.
    items: [u64; SORTS],
    /// Reads and items as shares, summed over earlier periods.
    shares: [Shares; SORTS],
    /// Logarithms.
    worth: [i32; SORTS],
}

/// The shares of a sort in all reads and in all items, in units of 1 / [`SHARES`].
#[derive(Clone, Copy, Default)]
struct Shares {
    reads: u64,
    items: u64,
}

impl Worth {
    /// Starts by assuming that frequently and recently used items are worth more.
    pub(super) fn new() -> Self {
        let assumed = |sort: usize| {
            let lacking = sort as u32 & USES_MASK;
            let age = sort as u32 >> USES_BITS;
            -DOUBLING as i32 * (lacking.count_ones() + age) as i32
        };
        Self {
            reads: [0; SORTS],
            items: [0; SORTS],
            shares: [Shares::default(); SORTS],
            worth: std::array::from_fn(assumed),
        }
    }

    /// The [`logarithm`] of the worth of an item with this access time.
    #[inline]
    pub(super) fn of(&self, accessed: u32, stamp: u32) -> i64 {
        self.worth[sort(accessed, stamp) % SORTS].into()
    }

    /// Counts a read of an item that had this access time.
    pub(super) fn count_read(&mut self, accessed: u32, stamp: u32) {
        self.reads[sort(accessed, stamp)] += 1;
    }

    /// Counts a sampled item that represents `weight` items.
    pub(super) fn count_item(&mut self, accessed: u32, weight: u32, stamp: u32) {
        self.items[sort(accessed, stamp)] += u64::from(weight);
    }

    /// Ends a period, and updates the worth of all sorts. Periods count equally, however many reads
    /// they had: a long one without evictions does not outweigh what follows.
    pub(super) fn renew(&mut self) {
        let reads = take_shares(&mut self.reads);
        let items = take_shares(&mut self.items);
        for (sort, shares) in self.shares.iter_mut().enumerate() {
            shares.reads = shares.reads - shares.reads / FADING + reads[sort];
            shares.items = shares.items - shares.items / FADING + items[sort];
        }
        for uses in 0..=USES_BITS {
            self.renew_ages(USES_MASK as usize & !((1 << uses) - 1));
        }
    }

    /// Pools each age, highest first, with the following ages while that raises the mean.
    fn renew_ages(&mut self, lacking: usize) {
        let mut later = ArrayVec::<Shares, AGES>::new();
        for age in (0..AGES).rev() {
            let sort = age << USES_BITS | lacking;
            let mut joined = self.shares[sort].plus(PRIOR);
            while let Some(&next) = later.last()
                && next.reads * joined.items > joined.reads * next.items
            {
                joined = joined.plus(next);
                later.pop();
            }
            later.push(joined);
            self.worth[sort] = (logarithm(joined.reads) - logarithm(joined.items)) as i32;
        }
    }
}

impl Shares {
    fn plus(self, other: Shares) -> Shares {
        Shares { reads: self.reads + other.reads, items: self.items + other.items }
    }
}

fn take_shares(counts: &mut [u64; SORTS]) -> [u64; SORTS] {
    let total = u128::from(counts.iter().sum::<u64>().max(1));
    let counts = std::mem::replace(counts, [0; SORTS]);
    counts.map(|count| (u128::from(count) * u128::from(SHARES) / total) as u64)
}

/// The sort of an item with this access time: the log2 of its age, and its unset use bits.
#[inline(always)]
fn sort(accessed: u32, stamp: u32) -> usize {
    let age_and_lack = (stamp | USES_MASK).wrapping_sub(accessed);
    let doublings = (age_and_lack | USES_MASK).ilog2() + 1 - USES_BITS;
    (doublings << USES_BITS | age_and_lack & USES_MASK) as usize
}

/// The logarithm of a number above 0, 256 for each doubling; linear between powers of two, so that
/// it is the same on every machine.
#[inline]
pub(super) fn logarithm(number: u64) -> i64 {
    let doublings = number.ilog2();
    let rest = (number << (63 - doublings) << 1) >> 56;
    i64::from(doublings) * DOUBLING + rest as i64
}

/// Above every result of [`power`].
pub(super) const POWER_MAX: u64 = 1 << 45;

/// The number with this logarithm in units of 2^-20, at most 2^25.
pub(super) fn power(logarithm: i64) -> u64 {
    let logarithm = (logarithm + 20 * DOUBLING).clamp(0, 45 * DOUBLING - 1) as u64;
    let doublings = logarithm / DOUBLING as u64;
    let rest = logarithm % DOUBLING as u64;
    ((DOUBLING as u64 + rest) << doublings) / DOUBLING as u64
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::item;
    use ringlane_types::time::Instant;
    use std::time::Duration;

    const START: Instant = Instant::from_millis(1_700_000_000_000);
    const STAMP: u32 = item::stamp(START);

    fn used(uses: u32, seconds_ago: u64) -> u32 {
        item::stamp(START.before(Duration::from_secs(seconds_ago))) & !USES_MASK | uses
    }

    /// Counts, per period, reads and items of the given sorts.
    fn learned(sorts: &[(u32, u64, u64)]) -> Worth {
        let mut worth = Worth::new();
        for _ in 0..20 {
            for &(accessed, reads, items) in sorts {
                (0..reads).for_each(|_| worth.count_read(accessed, STAMP));
                (0..items).for_each(|_| worth.count_item(accessed, 1, STAMP));
            }
            worth.renew();
        }
        worth
    }

    #[test]
    fn worth_is_reads_per_item_whatever_age_and_uses_are() {
        let (often, lately) = (used(7, 100), used(0, 1));
        for (first, second) in [(often, lately), (lately, often)] {
            let worth = learned(&[(first, 400, 100), (second, 100, 100)]);
            let difference = worth.of(first, STAMP) - worth.of(second, STAMP);
            assert!((difference - 2 * DOUBLING).abs() < DOUBLING / 8, "{difference}");
        }
    }

    #[test]
    fn an_item_that_will_be_read_later_is_worth_it_now() {
        let (young, due, over) = (used(0, 1), used(0, 60), used(0, 1000));
        let worth = learned(&[(young, 0, 100), (due, 100, 100), (over, 0, 100)]);
        assert!(worth.of(young, STAMP) > worth.of(over, STAMP) + DOUBLING);
        assert!(worth.of(due, STAMP) > worth.of(young, STAMP));
    }

    #[test]
    fn a_period_of_many_reads_counts_like_any_other() {
        let (before, after) = (used(0, 1), used(1, 1));
        let mut worth = Worth::new();
        worth.reads[sort(before, STAMP)] = 1 << 60;
        for _ in 0..30 {
            worth.count_item(before, 1, STAMP);
            worth.count_item(after, 1, STAMP);
            worth.renew();
            worth.count_read(after, STAMP);
        }
        assert!(worth.of(after, STAMP) > worth.of(before, STAMP));
    }

    #[test]
    fn logarithms_and_powers_are_inverse() {
        for number in [1 << 20, 3 << 20, 1000 << 20, 77_777 << 20] {
            let power = power(logarithm(number) - 20 * DOUBLING);
            assert!(power.abs_diff(number) <= number / 200, "{number} {power}");
        }
        assert_eq!(power(i64::MIN / 2), 1);
        assert!(power(i64::MAX / 2) < POWER_MAX);
    }
}
