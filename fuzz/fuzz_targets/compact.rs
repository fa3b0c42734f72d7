#![no_main]
//! Fuzzes the compact protocol's decoder with whole and split input.

use libfuzzer_sys::fuzz_target;
use ringlane_protocol::Decoder;

fuzz_target!(|input: &[u8]| {
    ringlane_fuzz::check(|| Decoder::Compact(Default::default()), input);
});
