use std::io::{Read, Write};

use ringlane_seeded::prelude::*;
use rustls::{ALL_VERSIONS, ClientConnection};

use super::*;
use ringlane_config::tls::{CertificateFiles, TlsConfig};

/// Both ends of a connection, and the plaintext that each has received.
struct Pair {
    client: ClientConnection,
    server: TlsSession,
    input: Vec<u8>,
    replies: Vec<u8>,
}

impl Pair {
    /// A client with one of [`ALL_VERSIONS`], whose records have at most this many bytes.
    fn new(version: usize, record_bytes: Option<usize>) -> Self {
        let authority = ringlane_harness::authority::Authority::new();
        let file = authority.issue("node");
        let certificates = vec![CertificateFiles { chain: file.clone().into(), key: file.into() }];
        let acceptor = Acceptor::load(&TlsConfig { certificates, ..TlsConfig::default() }, None);
        let mut config = authority.client(ALL_VERSIONS[version], None);
        Arc::make_mut(&mut config).max_fragment_size = record_bytes;
        let mut client = ClientConnection::new(config, "node".try_into().unwrap()).unwrap();
        client.set_buffer_limit(None);
        let server = TlsSession::new(Arc::new(acceptor.unwrap()));
        Self { client, server, input: Vec::new(), replies: Vec::new() }
    }

    fn clients_wire(&mut self) -> Vec<u8> {
        let mut wire = Vec::new();
        while self.client.write_tls(&mut wire).unwrap() > 0 {}
        wire
    }

    fn receive(&mut self, bytes: &[u8], steps: u32) -> ReceiveOutcome {
        self.server.receive(bytes, &mut self.input, &mut Steps::at_most(steps))
    }

    /// Hands the server these bytes in pieces, each at the end of a turn.
    fn deliver(&mut self, wire: &[u8], piece_bytes: usize) -> ReceiveOutcome {
        let mut outcome = ReceiveOutcome::Used;
        for piece in wire.chunks(piece_bytes) {
            outcome = self.receive(piece, 0);
            while outcome == ReceiveOutcome::Postponed {
                outcome = self.receive(b"", 1);
            }
        }
        outcome
    }

    /// Has the server send. Whether the client has heard its last word.
    fn reply(&mut self, replies: &[&[u8]]) -> Result<bool, rustls::Error> {
        let (mut wire, mut has_ended) = (Vec::new(), false);
        self.server.send(replies, &mut wire);
        let mut rest = &wire[..];
        while !rest.is_empty() && !has_ended {
            self.client.read_tls(&mut rest).unwrap();
            self.client.process_new_packets()?;
            has_ended = self.client.reader().read_to_end(&mut self.replies).is_ok();
        }
        Ok(has_ended)
    }

    fn settle(&mut self, piece_bytes: usize) -> ReceiveOutcome {
        let mut outcome = ReceiveOutcome::Used;
        while self.client.wants_write() {
            let wire = self.clients_wire();
            outcome = self.deliver(&wire, piece_bytes);
            self.reply(&[]).unwrap();
        }
        outcome
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(cases(64, 256)))]

    #[test]
    fn bytes_pass_however_they_are_cut(
        version in 0..2usize,
        record_bytes in prop::option::of(32..200usize),
        piece_bytes in prop_oneof![1..20usize, 1..20_000usize],
        messages in prop::collection::vec((0..40_000usize, any::<bool>()), 1..4),
    ) {
        let (mut pair, mut said) = (Pair::new(version, record_bytes), Vec::new());
        for (bytes, updates_keys) in messages {
            let message: Vec<u8> = (0..bytes).map(|at| (at * 7 / 3) as u8).collect();
            if updates_keys {
                // Not during the handshake, and not in TLS 1.2.
                let _ = pair.client.refresh_traffic_keys();
            }
            pair.client.writer().write_all(&message).unwrap();
            prop_assert_eq!(pair.settle(piece_bytes), ReceiveOutcome::Used);
            prop_assert_eq!(pair.reply(&[&message[..bytes / 3], &message[bytes / 3..]]), Ok(false));
            prop_assert!(pair.server.bytes_held() <= RECEIVED_BYTES_KEPT);
            said.extend(message);
        }
        prop_assert!(pair.input == said && pair.replies == said);
        pair.client.send_close_notify();
        prop_assert_eq!(pair.settle(piece_bytes), ReceiveOutcome::Ended);
        prop_assert_eq!(pair.reply(&[b"still due"]), Ok(false));
        pair.server.end();
        prop_assert_eq!(pair.reply(&[]), Ok(true));
        prop_assert!(pair.replies.ends_with(b"still due"));
    }

    #[test]
    fn a_changed_byte_never_changes_what_passes(
        version in 0..2usize,
        mut at in 0..2000usize,
        change in 1..=255u8,
    ) {
        let (mut pair, said) = (Pair::new(version, None), [7; 300]);
        pair.client.writer().write_all(&said).unwrap();
        while pair.client.wants_write() {
            let mut wire = pair.clients_wire();
            wire.get_mut(at).into_iter().for_each(|byte| *byte ^= change);
            at = at.wrapping_sub(wire.len());
            pair.deliver(&wire, 100);
            let _ = pair.reply(&[]);
        }
        pair.server.end();
        prop_assert!(pair.input.is_empty() || pair.input == said);
    }
}

#[test]
fn a_handshake_and_a_flood_of_records_wait_for_a_step_but_a_request_does_not() {
    let mut pair = Pair::new(0, None);
    let hello = pair.clients_wire();
    assert_eq!(pair.receive(&hello, 0), ReceiveOutcome::Postponed);
    assert!(!pair.server.has_output());
    assert_eq!(pair.receive(b"", 1), ReceiveOutcome::Used);
    pair.reply(&[]).unwrap();
    pair.settle(1000);
    (0..1000).for_each(|_| pair.client.writer().write_all(b"x").unwrap());
    let flood = pair.clients_wire();
    assert_eq!(pair.receive(&flood, 0), ReceiveOutcome::Postponed);
    assert_eq!(pair.input.len(), RECORDS_AT_ONCE as usize);
}

#[test]
fn a_handshake_message_without_an_end_is_refused() {
    let mut pair = Pair::new(0, None);
    assert_eq!(pair.deliver(&[22, 3, 1, 0, 4, 1, 0, 0xff, 0], 9), ReceiveOutcome::Used);
    let fragments = [22, 3, 1, 0, 1, 0].repeat(FRAGMENT_BYTES_MAX / 6 + 1);
    assert_eq!(pair.deliver(&fragments, 1000), ReceiveOutcome::Broken);
    assert_eq!(pair.server.unread_bytes(), 0);
}
