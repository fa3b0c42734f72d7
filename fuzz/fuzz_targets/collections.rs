#![no_main]
//! Bytes as commands on lists, sets, hashes and sorted sets, performed on a shard and on naive ones.

use libfuzzer_sys::fuzz_target;

fuzz_target!(|bytes: &[u8]| {
    ringlane_testing::collection_model::run(bytes);
});
