//! The server side of one TLS connection: a [`Layer`] that decrypts and encrypts the bytes between
//! the socket and the cache protocol.
//!
//! rustls is given one record at a time, so that work can be postponed between any two records. Its
//! unbuffered interface leaves the buffers to this module, so their memory is accounted for and an
//! idle connection holds almost none. Rejected alternative: the buffered interface, which keeps 4
//! KiB for each connection and up to 64 KiB that cannot be accounted for.

use std::fmt;
use std::sync::Arc;

use rustls::InvalidMessage;
use rustls::server::UnbufferedServerConnection;
use rustls::unbuffered::{ConnectionState, EncodeError, EncodeTlsData, EncryptError, WriteTraffic};

use super::acceptor::Acceptor;
use ringlane_io::layer::{Layer, LayerEvent, ReceiveOutcome, Steps};

#[cfg(test)]
mod tests;

/// Bytes of a record's header, of its longest plaintext and of its longest body (RFC 5246, 6.2).
const HEADER_BYTES: usize = 5;
const PLAINTEXT_BYTES_MAX: usize = 1 << 14;
const BODY_BYTES_MAX: usize = PLAINTEXT_BYTES_MAX + 2048;
/// What a record adds to its plaintext at most: header, explicit nonce and tag.
const OVERHEAD_BYTES_MAX: usize = HEADER_BYTES + 8 + 16;
/// Maximum bytes of records with an unfinished handshake message; beyond, the connection closes.
const FRAGMENT_BYTES_MAX: usize = 8 << 10;
/// Records of an open connection that are decrypted for free, and then per expensive step.
const RECORDS_AT_ONCE: u32 = 32;
const RECORDS_PER_STEP: u32 = 256;
/// Capacity that the buffer for received records may retain.
const RECEIVED_BYTES_KEPT: usize = 512;

type Writer<'c> = WriteTraffic<'c, rustls::server::ServerConnectionData>;

/// One connection.
pub struct TlsSession {
    connection: UnbufferedServerConnection,
    phase: Phase,
    /// Received bytes that are still needed.
    received: Vec<u8>,
    /// Bytes of `received` that rustls has already seen: fragments of a handshake message.
    fragment_bytes: usize,
    /// TLS records to be sent, such as handshake messages and alerts.
    output: Vec<u8>,
    event: Option<LayerEvent>,
}

enum Phase {
    Handshaking(Arc<Acceptor>),
    Open,
    /// The client will send no more.
    HalfClosed,
    /// The handshake has failed.
    Refused,
    /// No more data passes in either direction.
    Closed,
}

impl TlsSession {
    pub(super) fn new(acceptor: Arc<Acceptor>) -> Self {
        let connection = UnbufferedServerConnection::new(acceptor.server.clone());
        Self {
            connection: connection.expect("only a configured fragment size can be invalid"),
            phase: Phase::Handshaking(acceptor),
            received: Vec::new(),
            fragment_bytes: 0,
            output: Vec::new(),
            event: None,
        }
    }

    /// Processes the complete records that have arrived, within the step budget.
    fn read_records(
        &mut self,
        input: &mut Vec<u8>,
        steps: &mut Steps,
    ) -> Result<ReceiveOutcome, rustls::Error> {
        let mut records_left = if self.is_handshaking() { 0 } else { RECORDS_AT_ONCE };
        let mut used = 0;
        let outcome = loop {
            if matches!(self.phase, Phase::HalfClosed) {
                // Data after the client's `close_notify` is ignored (RFC 8446, 6.1).
                self.received.truncate(used + self.fragment_bytes);
                break ReceiveOutcome::Ended;
            }
            let Some(bytes) = record_bytes(&self.received[used + self.fragment_bytes..])? else {
                break ReceiveOutcome::Used;
            };
            if records_left == 0 {
                if !steps.take() {
                    break ReceiveOutcome::Postponed;
                }
                records_left = RECORDS_PER_STEP;
            }
            records_left -= 1;
            let end = used + self.fragment_bytes + bytes;
            used = self.process(used, end, input)?;
            self.fragment_bytes = end - used;
            if self.fragment_bytes > FRAGMENT_BYTES_MAX {
                return Err(InvalidMessage::HandshakePayloadTooLarge.into());
            }
            if let Phase::Handshaking(acceptor) = &self.phase
                && !self.connection.is_handshaking()
            {
                self.event = Some(LayerEvent::Established(acceptor.admit(&self.connection)?));
                self.phase = Phase::Open;
            }
        };
        self.received.drain(..used);
        // The buffer keeps its capacity while a long record is still arriving.
        if self.received.len() <= RECEIVED_BYTES_KEPT {
            self.received.shrink_to(RECEIVED_BYTES_KEPT);
        } else {
            self.received.shrink_to(self.received.len() + BODY_BYTES_MAX);
        }
        Ok(outcome)
    }

    /// Passes rustls the received bytes from `start` to `end`. Returns the offset of the first byte
    /// that it still needs.
    fn process(
        &mut self,
        mut start: usize,
        end: usize,
        input: &mut Vec<u8>,
    ) -> Result<usize, rustls::Error> {
        loop {
            let status = self.connection.process_tls_records(&mut self.received[start..end]);
            start += status.discard;
            match (status.state?, &self.phase) {
                (ConnectionState::ReadTraffic(mut traffic), Phase::Open) => {
                    while let Some(record) = traffic.next_record().transpose()? {
                        start += record.discard;
                        input.extend_from_slice(record.payload);
                    }
                }
                (ConnectionState::EncodeTlsData(record), _) => encode(record, &mut self.output),
                (ConnectionState::TransmitTlsData(records), _) => records.done(),
                (ConnectionState::PeerClosed, Phase::Open) => self.phase = Phase::HalfClosed,
                (ConnectionState::WriteTraffic(_) | ConnectionState::BlockedHandshake, _) => {
                    return Ok(start);
                }
                _ => return Err(rustls::Error::HandshakeNotComplete),
            }
        }
    }

    /// Appends the records that `write` makes, of about `capacity` bytes, if the session is open.
    fn write(
        &mut self,
        wire: &mut Vec<u8>,
        mut capacity: usize,
        write: impl Fn(&mut Writer<'_>, &mut [u8]) -> Result<usize, EncryptError>,
    ) {
        if !matches!(self.phase, Phase::Open | Phase::HalfClosed) {
            return;
        }
        let start = wire.len();
        let fragments = &mut self.received[..self.fragment_bytes];
        if let Ok(ConnectionState::WriteTraffic(mut writer)) =
            self.connection.process_tls_records(fragments).state
        {
            loop {
                wire.resize(start + capacity, 0);
                match write(&mut writer, &mut wire[start..]) {
                    Ok(bytes) => return wire.truncate(start + bytes),
                    // A key update is sent first, and needs extra space.
                    Err(EncryptError::InsufficientSize(size)) => capacity = size.required_size,
                    // TLS 1.2 cannot update its keys.
                    Err(EncryptError::EncryptExhausted) => break,
                }
            }
        }
        wire.truncate(start);
        self.close();
    }

    /// Closes the session; only the pending alert is still sent.
    fn close(&mut self) {
        self.phase = if self.is_handshaking() { Phase::Refused } else { Phase::Closed };
        (self.received, self.fragment_bytes) = (Vec::new(), 0);
        while self.connection.wants_write()
            && let Ok(ConnectionState::EncodeTlsData(alert)) =
                self.connection.process_tls_records(&mut []).state
        {
            encode(alert, &mut self.output);
        }
    }
}

impl Layer for TlsSession {
    fn receive(&mut self, bytes: &[u8], input: &mut Vec<u8>, steps: &mut Steps) -> ReceiveOutcome {
        if matches!(self.phase, Phase::Refused | Phase::Closed) {
            return ReceiveOutcome::Broken;
        }
        self.received.reserve_exact(bytes.len());
        self.received.extend_from_slice(bytes);
        self.read_records(input, steps).unwrap_or_else(|error| {
            if self.is_handshaking() {
                self.event = Some(LayerEvent::Refused(reason(&error)));
            }
            self.close();
            ReceiveOutcome::Broken
        })
    }

    fn send(&mut self, replies: &[&[u8]], wire: &mut Vec<u8>) {
        wire.extend(std::mem::take(&mut self.output));
        let capacity = |bytes: &[u8]| {
            bytes.len() + bytes.len().div_ceil(PLAINTEXT_BYTES_MAX) * OVERHEAD_BYTES_MAX
        };
        wire.reserve_exact(replies.iter().map(|reply| capacity(reply)).sum());
        for reply in replies {
            self.write(wire, capacity(reply), |writer, capacity| writer.encrypt(reply, capacity));
        }
    }

    fn has_output(&self) -> bool {
        !self.output.is_empty()
    }

    fn end(&mut self) {
        let mut alert = Vec::new();
        self.write(&mut alert, 0, |writer, capacity| writer.queue_close_notify(capacity));
        self.output.append(&mut alert);
        self.close();
    }

    fn is_handshaking(&self) -> bool {
        matches!(self.phase, Phase::Handshaking(_) | Phase::Refused)
    }

    fn take_event(&mut self) -> Option<LayerEvent> {
        self.event.take()
    }

    fn unread_bytes(&self) -> usize {
        self.received.len()
    }

    fn bytes_held(&self) -> usize {
        self.received.capacity() + self.output.len()
    }
}

impl fmt::Debug for TlsSession {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("TlsSession(..)")
    }
}

/// The length of the record that `bytes` begin with, once all of it is there.
fn record_bytes(bytes: &[u8]) -> Result<Option<usize>, InvalidMessage> {
    match *bytes {
        [kind, ..] if !(20..=23).contains(&kind) => Err(InvalidMessage::InvalidContentType),
        [_, _, _, high, low, ref body @ ..] => match u16::from_be_bytes([high, low]).into() {
            length if length > BODY_BYTES_MAX => Err(InvalidMessage::MessageTooLarge),
            length => Ok((body.len() >= length).then_some(HEADER_BYTES + length)),
        },
        _ => Ok(None),
    }
}

fn encode<Side>(mut record: EncodeTlsData<'_, Side>, output: &mut Vec<u8>) {
    let start = output.len();
    while let Err(EncodeError::InsufficientSize(size)) = record.encode(&mut output[start..]) {
        output.resize(start + size.required_size, 0);
    }
}

/// Why a handshake has failed, for the log.
fn reason(error: &rustls::Error) -> String {
    match error {
        rustls::Error::InvalidMessage(InvalidMessage::InvalidContentType) => {
            "the client does not speak TLS".into()
        }
        error => error.to_string(),
    }
}
