//! A connection to the admin port, plain or encrypted.

use std::io;
use std::net::Shutdown;

use crate::server::control::tasks::TcpStream;
use futures_lite::{AsyncReadExt, AsyncWriteExt};

use crate::server::control::tasks::take_turns;
use ringlane_io::layer::{Layer, LayerEvent, ReceiveOutcome, Steps};
use ringlane_tls::TlsSession;

/// A socket, and its TLS session if the port is encrypted.
pub(super) struct AdminStream {
    pub(super) socket: TcpStream,
    pub(super) tls: Option<TlsSession>,
    /// The names in the client's verified certificate.
    pub(super) names: Vec<String>,
}

impl AdminStream {
    /// Reads once and appends the plaintext, if any, to `input`. False at the end of the stream.
    pub(super) async fn receive(&mut self, input: &mut Vec<u8>) -> io::Result<bool> {
        let mut buffer = [0; 2048];
        let bytes = self.socket.read(&mut buffer).await?;
        let Some(tls) = &mut self.tls else {
            input.extend_from_slice(&buffer[..bytes]);
            return Ok(bytes > 0);
        };
        let mut outcome = tls.receive(&buffer[..bytes], input, &mut Steps::of_a_turn());
        while outcome == ReceiveOutcome::Postponed {
            outcome = tls.receive(b"", input, &mut Steps::of_a_turn());
        }
        if let Some(LayerEvent::Established(established)) = tls.take_event() {
            self.names = established.user_names;
        }
        self.send(b"").await?;
        // Yield, because this executor also runs gossip.
        take_turns().await;
        Ok(bytes > 0 && outcome == ReceiveOutcome::Used)
    }

    /// Sends all of `bytes`.
    pub(super) async fn send(&mut self, bytes: &[u8]) -> io::Result<()> {
        let Some(tls) = &mut self.tls else { return self.socket.write_all(bytes).await };
        let mut wire = Vec::new();
        tls.send(&[bytes], &mut wire);
        self.socket.write_all(&wire).await
    }

    /// Signals a clean close to a TLS client, so that the client knows that nothing was truncated.
    pub(super) async fn finish(&mut self) -> io::Result<()> {
        self.tls.iter_mut().for_each(Layer::end);
        self.send(b"").await
    }

    /// Shuts down the sending side and closes the connection.
    pub(super) fn close(self) {
        let _ = self.socket.get_ref().shutdown(Shutdown::Write);
    }
}
