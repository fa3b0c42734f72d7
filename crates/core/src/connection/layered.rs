//! Passes a connection's output through its transport layer, such as TLS, if it has one.

use std::mem;

use super::transport::Transport;
use super::{Connection, Life};
use ringlane_io::SendBuffer;

impl Connection {
    /// Passes the pending output through the layer into `wire`, ready to be sent. Also returns the
    /// replies that have passed completely, for the caller to release.
    #[cold]
    pub(crate) fn take_through_layer(
        &mut self,
        mut wire: Vec<u8>,
    ) -> (SendBuffer, Option<SendBuffer>) {
        let Transport::Layered(layered) = &mut self.transport else {
            unreachable!("the connection has a layer")
        };
        let passed = layered.pass(|| self.out.take(), &mut wire);
        // Replies written in the meantime pass through the layer later.
        let wire = SendBuffer { buffer: wire, ..SendBuffer::default() };
        let later = mem::replace(&mut self.out.output, wire);
        let wire = self.out.take_to_send();
        self.out.output = later;
        (wire, passed)
    }

    /// Notifies the layer that the connection is finished. True if the layer has final bytes to
    /// send before the close.
    #[inline]
    pub(crate) fn has_last_word(&mut self) -> bool {
        match &mut self.transport {
            Transport::Plain => false,
            Transport::Layered(layered) => self.life != Life::Aborted && layered.end(),
        }
    }
}
