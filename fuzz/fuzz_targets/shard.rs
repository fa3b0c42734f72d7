#![no_main]
//! Fuzzes a shard's configuration and operations by comparing the shard with its naive model.

use libfuzzer_sys::fuzz_target;

fuzz_target!(|bytes: &[u8]| {
    ringlane_testing::shard_model::run(bytes);
});
