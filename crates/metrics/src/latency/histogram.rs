//! A histogram of latencies in microseconds, on the `hdrhistogram` crate.
//!
//! With one significant digit, each microsecond below 32 µs has its own bucket, and each doubling
//! above has sixteen. A percentile is therefore at most a sixteenth too high, and never too low.

use hdrhistogram::Histogram;

const SIGNIFICANT_DIGITS: u8 = 1;

/// Counts of durations.
#[derive(Clone, Debug, Default)]
pub struct LatencyHistogram {
    /// Allocated on first use, since most commands are never called. It grows to at most 4 KiB.
    counts: Option<Box<Histogram<u64>>>,
    /// The sum and the maximum are exact, unlike those of the buckets.
    sum_micros: u64,
    max_micros: u32,
}

#[cold]
fn empty_counts() -> Box<Histogram<u64>> {
    Box::new(Histogram::new(SIGNIFICANT_DIGITS).expect("the precision is valid"))
}

impl LatencyHistogram {
    /// Counts `count` calls that took `micros` each.
    #[inline]
    pub fn record(&mut self, micros: u32, count: u32) {
        let counts = self.counts.get_or_insert_with(empty_counts);
        counts.record_n(micros.into(), count.into()).expect("the histogram grows");
        self.sum_micros = self.sum_micros.wrapping_add(u64::from(micros) * u64::from(count));
        self.max_micros = self.max_micros.max(micros);
    }

    /// Adds the calls of another histogram.
    pub fn add(&mut self, other: &Self) {
        if let Some(more) = other.used_counts() {
            self.counts.get_or_insert_with(empty_counts).add(more).expect("the histogram grows");
        }
        self.sum_micros = self.sum_micros.wrapping_add(other.sum_micros);
        self.max_micros = self.max_micros.max(other.max_micros);
    }

    /// Moves the calls of another histogram here.
    pub fn take_from(&mut self, other: &mut Self) {
        self.add(other);
        other.clear();
    }

    /// Resets the histogram, keeping its allocation.
    pub fn clear(&mut self) {
        self.counts.iter_mut().for_each(|counts| counts.reset());
        (self.sum_micros, self.max_micros) = (0, 0);
    }

    fn used_counts(&self) -> Option<&Histogram<u64>> {
        self.counts.as_deref().filter(|counts| !counts.is_empty())
    }

    /// The number of calls.
    pub fn calls(&self) -> u64 {
        self.used_counts().map_or(0, Histogram::len)
    }

    /// The time of all calls together.
    pub fn sum_micros(&self) -> u64 {
        self.sum_micros
    }

    /// The time of the longest call; 0 without any.
    pub fn max_micros(&self) -> u32 {
        self.max_micros
    }

    /// The number of calls that took less than `micros`. It is exact if a bucket begins there, as at
    /// each power of two.
    pub fn calls_below(&self, micros: u64) -> u64 {
        let Some(counts) = self.used_counts() else { return 0 };
        let last = counts.lowest_equivalent(micros).checked_sub(1);
        last.map_or(0, |last| counts.count_between(0, last))
    }

    /// Returns the percentile given in `thousandths`, in microseconds; 0 without calls.
    pub fn percentile(&self, thousandths: u32) -> u32 {
        let Some(counts) = self.used_counts() else { return 0 };
        // The crate rounds the rank up, so half a call less keeps rounding errors from adding one.
        let rank = (u128::from(counts.len()) * u128::from(thousandths)).div_ceil(1000);
        let quantile = (rank as f64 - 0.5).max(0.0) / counts.len() as f64;
        counts.value_at_quantile(quantile).min(self.max_micros.into()) as u32
    }
}

impl PartialEq for LatencyHistogram {
    fn eq(&self, other: &Self) -> bool {
        let buckets = |it: &Self| {
            let recorded = it.used_counts().into_iter().flat_map(Histogram::iter_recorded);
            Vec::from_iter(recorded.map(|it| (it.value_iterated_to(), it.count_at_value())))
        };
        (self.sum_micros, self.max_micros, buckets(self))
            == (other.sum_micros, other.max_micros, buckets(other))
    }
}

impl Eq for LatencyHistogram {}

#[cfg(test)]
mod tests {
    use ringlane_seeded::prelude::*;

    use super::*;

    #[test]
    fn the_extremes_fit_and_a_drained_histogram_equals_a_new_one() {
        let [mut times, mut all] = [(); 2].map(|()| LatencyHistogram::default());
        [0, 31, u32::MAX].into_iter().for_each(|micros| times.record(micros, 1));
        all.take_from(&mut times);
        assert_eq!([0, 1, 31, 32, u64::MAX].map(|it| all.calls_below(it)), [0, 1, 1, 2, 3]);
        assert_eq!([1, 500, 1000].map(|it| all.percentile(it)), [0, 31, u32::MAX]);
        assert!(all.used_counts().is_some_and(|it| it.distinct_values() * 8 <= 4096));
        assert!(times == LatencyHistogram::default() && times != all);
    }

    proptest! {
        #[test]
        fn merged_percentiles_are_at_most_a_sixteenth_too_high(
            values in prop::collection::vec((any::<u32>(), 0..32u32), 1..200),
            thousandths in 1..=1000u32,
        ) {
            let mut values: Vec<u32> = values.iter().map(|(bits, shift)| bits >> shift).collect();
            let [mut all, mut half] = [(); 2].map(|()| LatencyHistogram::default());
            values.iter().step_by(2).for_each(|micros| all.record(*micros, 1));
            values.iter().skip(1).step_by(2).for_each(|micros| half.record(*micros, 1));
            all.add(&half);
            values.sort_unstable();
            let exact = u64::from(values[(values.len() * thousandths as usize).div_ceil(1000) - 1]);
            let reported = u64::from(all.percentile(thousandths));
            prop_assert!((exact..=exact + exact / 16).contains(&reported), "{reported} for {exact}");
            prop_assert_eq!(all.calls_below(5120) as usize, values.partition_point(|it| *it < 5120));
            prop_assert_eq!(all.sum_micros(), values.iter().map(|it| u64::from(*it)).sum::<u64>());
        }
    }
}
