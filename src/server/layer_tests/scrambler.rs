//! A stand-in for TLS in tests, which exercises every feature of the transport layer interface but
//! provides no secrecy.
//!
//! All bytes are flipped and travel in records of odd lengths: length, kind, payload. The handshake
//! is two hellos in each direction, each an expensive step for the server. The server occasionally
//! sends unsolicited records, and sends a goodbye on close.

use std::mem;

use ringlane_io::layer::{Layer, ReceiveOutcome, Steps};

const HELLO: u8 = 1;
const DATA: u8 = 2;
const NOTE: u8 = 3;
const GOODBYE: u8 = 4;
/// Payloads of the records of a write, in turn.
const PAYLOAD_BYTES: [usize; 5] = [1, 61, 3, 255, 7];
/// After this many records with data the server has something to say.
const CHANGED_RECORDS: u32 = 50;

/// One end of a scrambled connection.
#[derive(Debug, Default)]
pub(super) struct Scrambler {
    is_server: bool,
    hellos: u8,
    /// Received bytes of a record that is not whole, or waits for a step.
    received: Vec<u8>,
    output: Vec<u8>,
    records: u32,
    /// The other end has said goodbye.
    pub(super) has_goodbye: bool,
}

impl Scrambler {
    pub(super) fn server() -> Self {
        Self { is_server: true, ..Self::default() }
    }

    /// A client, which speaks first.
    pub(super) fn client() -> Self {
        let mut client = Self::default();
        client.record(HELLO, b"client 1");
        client
    }

    /// Whether the handshake is over.
    pub(super) fn is_open(&self) -> bool {
        self.hellos == 2
    }

    fn record(&mut self, kind: u8, payload: &[u8]) {
        let head = [payload.len() as u8, kind];
        self.output.extend(head.iter().chain(payload).map(|byte| !byte));
    }

    fn hello(&mut self, payload: &[u8]) -> ReceiveOutcome {
        let (theirs, ours) = match self.is_server {
            true => (["client 1", "client 2"], ["server 1", "server 2"]),
            false => (["server 1", "server 2"], ["client 2", ""]),
        };
        let turn = usize::from(self.hellos);
        if theirs.get(turn).is_none_or(|hello| hello.as_bytes() != payload) {
            return ReceiveOutcome::Broken;
        }
        self.hellos += 1;
        if !ours[turn].is_empty() {
            self.record(HELLO, ours[turn].as_bytes());
        }
        ReceiveOutcome::Used
    }
}

impl Layer for Scrambler {
    fn receive(&mut self, bytes: &[u8], input: &mut Vec<u8>, steps: &mut Steps) -> ReceiveOutcome {
        self.received.extend(bytes.iter().map(|byte| !byte));
        let received = mem::take(&mut self.received);
        let mut rest = &received[..];
        let mut progress = ReceiveOutcome::Used;
        while progress == ReceiveOutcome::Used
            && let [length, kind, after @ ..] = rest
            && let Some((payload, after)) = after.split_at_checked(usize::from(*length))
        {
            match *kind {
                HELLO if self.is_server && !steps.take() => {
                    progress = ReceiveOutcome::Postponed;
                    break;
                }
                HELLO => progress = self.hello(payload),
                DATA if self.is_open() => {
                    input.extend_from_slice(payload);
                    self.records += 1;
                    if self.is_server && self.records.is_multiple_of(CHANGED_RECORDS) {
                        self.record(NOTE, b"unasked");
                    }
                }
                NOTE if !self.is_server => {}
                GOODBYE if !self.is_server => self.has_goodbye = true,
                _ => progress = ReceiveOutcome::Broken,
            }
            rest = after;
        }
        self.received = rest.to_vec();
        progress
    }

    fn send(&mut self, replies: &[&[u8]], wire: &mut Vec<u8>) {
        let replies = replies.concat();
        assert!(replies.is_empty() || self.is_open(), "nothing is said before the handshake");
        let mut rest = &replies[..];
        for payload_bytes in PAYLOAD_BYTES.into_iter().cycle() {
            if rest.is_empty() {
                break;
            }
            let (now, later) = rest.split_at(payload_bytes.min(rest.len()));
            self.record(DATA, now);
            rest = later;
        }
        wire.append(&mut self.output);
    }

    fn has_output(&self) -> bool {
        !self.output.is_empty()
    }

    fn end(&mut self) {
        self.record(GOODBYE, b"");
    }

    fn is_handshaking(&self) -> bool {
        !self.is_open()
    }

    fn unread_bytes(&self) -> usize {
        self.received.len()
    }

    fn bytes_held(&self) -> usize {
        size_of::<Self>() + self.received.len() + self.output.len()
    }
}
