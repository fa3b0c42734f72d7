#![no_main]
//! Bytes as a segment of the log of writes, and as the records in one: a node starts from them.

use libfuzzer_sys::fuzz_target;

fuzz_target!(|bytes: &[u8]| {
    ringlane_testing::power_cuts::start_from_any(bytes);
});
