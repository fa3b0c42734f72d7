#![no_main]
//! Fuzzes one core of a cluster node with arbitrary messages from its peers.

use libfuzzer_sys::fuzz_target;

fuzz_target!(|input: &[u8]| {
    ringlane_fuzz::peers::check(input);
});
