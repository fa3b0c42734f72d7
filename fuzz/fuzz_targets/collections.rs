#![no_main]
//! Fuzzes list, set, hash and sorted-set commands by comparing a shard with naive collections.

use libfuzzer_sys::fuzz_target;

fuzz_target!(|bytes: &[u8]| {
    ringlane_testing::collection_model::run(bytes);
});
