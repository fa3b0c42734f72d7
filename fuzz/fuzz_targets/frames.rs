#![no_main]
//! Fuzzes the traffic between nodes: handshakes, frames, messages and gossip.

use libfuzzer_sys::fuzz_target;

fuzz_target!(|input: &[u8]| {
    ringlane_fuzz::frames::check(input);
});
