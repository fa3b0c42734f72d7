//! A histogram of microseconds whose buckets grow with their values, as those of HdrHistogram do.
//!
//! Below 32 µs each microsecond has a bucket; from there on each doubling has sixteen. So a percentile is at
//! most a sixteenth too high, and never too low. Refused: the hdrhistogram crate, since this is on the path of
//! every send, where one bucket is found for two histograms and nothing else needs to be kept up to date.

/// Buckets of each doubling, as a power of two.
const STEP_BITS: u32 = 4;
/// Buckets for all values: 3,712 bytes.
const BUCKETS_MAX: usize = bucket_of(u32::MAX) + 1;

/// Counts of durations.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LatencyHistogram {
    /// Up to the last bucket that was ever used, so that it is cheap to copy.
    counts: Vec<u64>,
    sum_micros: u64,
    max_micros: u32,
}

#[inline]
const fn bucket_of(micros: u32) -> usize {
    let shift = (micros | 1 << STEP_BITS).ilog2() - STEP_BITS;
    ((shift << STEP_BITS) + (micros >> shift)) as usize
}

/// The least value beyond a bucket.
fn end_of(bucket: usize) -> u64 {
    let shift = (bucket >> STEP_BITS).saturating_sub(1);
    ((bucket - (shift << STEP_BITS) + 1) as u64) << shift
}

impl LatencyHistogram {
    /// Counts `count` calls that took `micros` each.
    #[inline]
    pub fn record(&mut self, micros: u32, count: u32) {
        let bucket = bucket_of(micros);
        if bucket >= self.counts.len() {
            self.grow(bucket + 1);
        }
        self.counts[bucket] += u64::from(count);
        self.sum_micros = self.sum_micros.wrapping_add(u64::from(micros) * u64::from(count));
        self.max_micros = self.max_micros.max(micros);
    }

    #[cold]
    fn grow(&mut self, buckets: usize) {
        assert!(buckets <= BUCKETS_MAX, "{buckets} buckets");
        self.counts.reserve_exact(buckets - self.counts.len());
        self.counts.resize(buckets, 0);
    }

    /// Adds the calls of another.
    pub fn add(&mut self, other: &Self) {
        if other.counts.len() > self.counts.len() {
            self.grow(other.counts.len());
        }
        self.counts.iter_mut().zip(&other.counts).for_each(|(sum, more)| *sum += more);
        self.sum_micros = self.sum_micros.wrapping_add(other.sum_micros);
        self.max_micros = self.max_micros.max(other.max_micros);
    }

    /// Moves the calls of another here.
    pub fn take_from(&mut self, other: &mut Self) {
        self.add(&std::mem::take(other));
    }

    /// Forgets all calls and keeps its memory.
    pub fn clear(&mut self) {
        self.counts.fill(0);
        (self.sum_micros, self.max_micros) = (0, 0);
    }

    /// The number of calls.
    pub fn calls(&self) -> u64 {
        self.counts.iter().sum()
    }

    /// The time of all calls together.
    pub fn sum_micros(&self) -> u64 {
        self.sum_micros
    }

    /// The time of the longest call; 0 without any.
    pub fn max_micros(&self) -> u32 {
        self.max_micros
    }

    /// The number of calls that took less than `micros`: exact if a bucket begins there, as at each power of two.
    pub fn calls_below(&self, micros: u64) -> u64 {
        let buckets = u32::try_from(micros).map_or(BUCKETS_MAX, bucket_of);
        self.counts.iter().take(buckets).sum()
    }

    /// The time within which this many thousandths of the calls ended; 0 without any.
    pub fn percentile(&self, thousandths: u32) -> u32 {
        let wanted = (u128::from(self.calls()) * u128::from(thousandths)).div_ceil(1000);
        let mut seen = 0;
        let bucket = self.counts.iter().position(|count| {
            seen += u128::from(*count);
            seen >= wanted
        });
        bucket.map_or(0, |bucket| (end_of(bucket) - 1).min(self.max_micros.into()) as u32)
    }
}

#[cfg(test)]
mod tests {
    use ringlane_seeded::prelude::*;

    use super::*;

    #[test]
    fn buckets_follow_each_other_without_gaps() {
        for bucket in 0..BUCKETS_MAX - 1 {
            let end = end_of(bucket) as u32;
            assert_eq!((bucket_of(end - 1), bucket_of(end)), (bucket, bucket + 1));
        }
        assert_eq!(end_of(BUCKETS_MAX - 1), 1 << 32);
        assert_eq!(BUCKETS_MAX * size_of::<u64>(), 3712);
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
