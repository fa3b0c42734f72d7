#![no_main]
//! Fuzzes recovery with arbitrary bytes as a segment of the write-ahead log, and as the records in
//! a segment.

use libfuzzer_sys::fuzz_target;

fuzz_target!(|bytes: &[u8]| {
    ringlane_testing::power_cuts::start_from_any(bytes);
});
