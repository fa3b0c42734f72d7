//! Fuzzes replica storage: a shard and a naive map get the same `Records` calls, and must
//! return the same versioned records.
#![no_main]
//! Fuzzes the calls that replication makes on a store, by comparing a shard with the naive store.

use libfuzzer_sys::fuzz_target;

fuzz_target!(|bytes: &[u8]| {
    ringlane_testing::store_differential::run(bytes);
});
