#![no_main]
//! Fuzzes the server's TLS layer and decoders with a real client's records, split and tampered
//! with.
//!
//! The decoders must receive a prefix of the client's data, and the session must buffer little.

use std::io::Write;
use std::sync::{Arc, LazyLock};

use ringlane_harness::authority::Authority;
use rustls::{ALL_VERSIONS, ClientConfig, ClientConnection};

use ringlane_config::tls::{CertificateFiles, TlsConfig};
use ringlane_io::layer::{Layer, ReceiveOutcome, Steps};
use ringlane_tls::Tls;

const HELD_BYTES_MAX: usize = 64 << 10;

/// The server, and a client for each version.
static PARTIES: LazyLock<(Tls, [Arc<ClientConfig>; 2])> = LazyLock::new(|| {
    let authority = Authority::new();
    let file = authority.issue("node");
    let certificates = vec![CertificateFiles { chain: file.clone().into(), key: file.into() }];
    let server = Tls::load(&TlsConfig { certificates, ..TlsConfig::default() }).unwrap();
    (server, [0, 1].map(|version| authority.client(ALL_VERSIONS[version], None)))
});

libfuzzer_sys::fuzz_target!(|input: &[u8]| check(input));

fn check(input: &[u8]) {
    let [choices, piece, flight, at, removed, inserted, ref rest @ ..] = *input else { return };
    let (forged, said) = rest.split_at(rest.len().min(inserted.into()));
    let config = PARTIES.1[usize::from(choices & 1)].clone();
    let mut client = ClientConnection::new(config, "node".try_into().unwrap()).unwrap();
    let (mut server, mut heard, mut is_intact) = (PARTIES.0.accept(), Vec::new(), true);
    let mut parts = said.chunks(said.len() / 3 + 1);
    for round in 0..5 {
        assert!(client.writer().write_all(parts.next().unwrap_or_default()).is_ok() || !is_intact);
        if choices >> (1 + round) & 1 == 1 {
            // Not during the handshake, and not in TLS 1.2.
            let _ = client.refresh_traffic_keys();
        }
        let mut wire = Vec::new();
        while client.write_tls(&mut wire).unwrap() > 0 {}
        if flight % 8 == round {
            let start = wire.len().min(at.into());
            wire.splice(start..wire.len().min(start + usize::from(removed)), forged.to_vec());
            is_intact = false;
        }
        for piece in wire.chunks(1 + usize::from(piece)) {
            let mut outcome = server.receive(piece, &mut heard, &mut Steps::at_most(0));
            while outcome == ReceiveOutcome::Postponed {
                outcome = server.receive(b"", &mut heard, &mut Steps::at_most(1));
            }
            assert!(server.bytes_held() <= HELD_BYTES_MAX);
        }
        wire.clear();
        server.send(if heard.is_empty() { &[] } else { &[b"answer"] }, &mut wire);
        let mut replies = &wire[..];
        while !replies.is_empty() && client.read_tls(&mut replies).is_ok_and(|bytes| bytes > 0) {
            assert!(client.process_new_packets().is_ok() || !is_intact);
        }
    }
    server.end();
    assert!(if is_intact { heard == said } else { said.starts_with(&heard) });
    ringlane_fuzz::check(Default::default, &heard);
}
