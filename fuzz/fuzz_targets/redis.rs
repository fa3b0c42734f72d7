#![no_main]
//! Fuzzes the Redis protocol decoder with whole and split input.

use libfuzzer_sys::fuzz_target;
use ringlane_protocol::Decoder;

fuzz_target!(|input: &[u8]| {
    ringlane_fuzz::check(|| Decoder::Resp(Default::default()), input);
});
