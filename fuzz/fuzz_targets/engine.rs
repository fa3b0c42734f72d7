#![no_main]
//! Fuzzes the engine with client input of any protocol, whole and split, on one core and on two.

use libfuzzer_sys::fuzz_target;

fuzz_target!(|input: &[u8]| {
    ringlane_fuzz::node::check(input);
});
