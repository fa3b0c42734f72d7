//! Sliding latency windows over all commands: the last ten seconds, minute and five minutes.
//!
//! Each window is a ring of ten complete intervals, each a tenth of its length, plus the current
//! interval, so a window covers up to 10% more than its nominal length. Latencies are recorded in a
//! histogram for the current second, which is then added to the current interval of each window.

use super::histogram::LatencyHistogram;

/// The names of the windows, and their lengths in seconds.
pub const WINDOWS: [(&str, u64); 3] = [("10s", 10), ("1m", 60), ("5m", 300)];
const PARTS: u64 = 10;

/// The recent calls of a core.
#[derive(Debug, Default)]
pub(super) struct Windows {
    /// The second of `current`.
    second: u64,
    pub(super) current: LatencyHistogram,
    /// Each window's intervals, with their numbers since the Unix epoch.
    parts: [[(u64, LatencyHistogram); PARTS as usize + 1]; WINDOWS.len()],
}

impl Windows {
    /// Attributes further recordings to `second`.
    #[inline]
    pub(super) fn advance(&mut self, second: u64) {
        if second != self.second {
            self.end_second();
            self.second = second;
        }
    }

    #[cold]
    fn end_second(&mut self) {
        for (parts, (_, seconds)) in self.parts.iter_mut().zip(WINDOWS) {
            let number = self.second / (seconds / PARTS);
            let (kept, part) = &mut parts[(number % (PARTS + 1)) as usize];
            if *kept != number {
                *kept = number;
                part.clear();
            }
            part.add(&self.current);
        }
        self.current.clear();
    }

    /// The calls of each window that ends in `second`.
    pub(super) fn sums(&self, second: u64) -> [LatencyHistogram; WINDOWS.len()] {
        std::array::from_fn(|window| {
            let part_seconds = WINDOWS[window].1 / PARTS;
            let current = (self.second / part_seconds, &self.current);
            let parts = self.parts[window].iter().map(|(number, part)| (*number, part));
            let mut sum = LatencyHistogram::default();
            for (number, part) in parts.chain([current]) {
                if number + PARTS >= second / part_seconds {
                    sum.add(part);
                }
            }
            sum
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_window_has_the_calls_of_its_length_and_of_the_tenth_that_has_begun() {
        let mut windows = Windows::default();
        for second in 3000..4000 {
            windows.advance(second);
            windows.current.record(if second == 3900 { 7000 } else { 5 }, 1);
        }
        let calls = |second| windows.sums(second).map(|sum| sum.calls());
        assert_eq!(calls(3999), [11, 64, 310]);
        assert_eq!(windows.sums(3999).map(|sum| sum.max_micros()), [5, 5, 7000]);
        assert_eq!(calls(4010), [0, 52, 310], "calls age although no other comes");
        assert_eq!(calls(4400), [0, 0, 0]);
    }
}
