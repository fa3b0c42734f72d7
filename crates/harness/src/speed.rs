//! Measures the machine's speed, so that a limit on CPU time means the same work on every machine.

use std::hint::black_box;
use std::time::{Duration, Instant};

/// How long [`fixed_work`] takes on the machine on which the tests' limits were chosen: a virtual
/// machine with two AMD EPYC CPUs, both busy.
const REFERENCE: Duration = Duration::from_micros(180);
/// Limits grow no further than this, so that they always bound something.
const SLOWDOWN_MAX: f64 = 4.0;

/// How many times slower than the reference machine this one computes at the moment, from 1 to 4.
/// Waiting for a CPU does not count: the work is shorter than a time slice, and the median is used.
pub fn slowdown() -> f64 {
    let mut table = [0; 1 << 15];
    let mut times = [(); 31].map(|()| {
        let begun = Instant::now();
        fixed_work(black_box(&mut table));
        begun.elapsed()
    });
    times.sort();
    times[times.len() / 2].div_duration_f64(REFERENCE).clamp(1.0, SLOWDOWN_MAX)
}

/// Hashes numbers into a table. It calls nothing, so its speed does not depend on other crates.
fn fixed_work(table: &mut [u64; 1 << 15]) {
    let mut number: u64 = 0;
    while number < 100_000 {
        let hash = number.wrapping_mul(0x9e37_79b9_7f4a_7c15);
        let hash = (hash ^ (hash >> 29)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let (first, second) = ((hash >> 49) as usize, (hash & 0x7fff) as usize);
        table[first] = table[first].wrapping_add(table[second] ^ hash);
        number += 1;
    }
}
