#![no_main]
//! A real client's records, cut and tampered with, through the server's TLS to its decoders.

#[allow(dead_code, reason = "there are no ports")]
#[path = "../../src/config"]
mod config {
    pub mod tls;
}

#[allow(dead_code, reason = "nothing is reloaded")]
#[path = "../../src/server"]
mod server {
    #[path = "../../fuzz/src/tls_records.rs"]
    pub mod harness;
    mod layer;
    mod secret_file;
    mod tls;
}

libfuzzer_sys::fuzz_target!(|input: &[u8]| server::harness::check(input));
