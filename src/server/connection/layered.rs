//! A connection's way out through its layer, if it has one.

use std::mem;

use super::{Connection, Life};
use crate::server::transport::Transport;
use ringlane_sys::net_ring::SendBuffer;

impl Connection {
    /// Takes what is due through the layer, to be sent, in `wire`. Also returns answers that have wholly
    /// passed, to be released.
    #[cold]
    pub(crate) fn take_through_layer(
        &mut self,
        mut wire: Vec<u8>,
    ) -> (SendBuffer, Option<SendBuffer>) {
        let Transport::Layered(layered) = &mut self.transport else {
            unreachable!("asked for connections with a layer")
        };
        let passed = layered.pass(|| self.out.take(), &mut wire);
        // What was answered meanwhile passes later.
        let wire = SendBuffer { buffer: wire, ..SendBuffer::default() };
        let later = mem::replace(&mut self.out.output, wire);
        let wire = self.out.take_to_send();
        self.out.output = later;
        (wire, passed)
    }

    /// Tells the layer of a connection that is finished. True if it has a last word, to be sent first.
    #[inline]
    pub(crate) fn has_last_word(&mut self) -> bool {
        match &mut self.transport {
            Transport::Plain => false,
            Transport::Layered(layered) => self.life != Life::Aborted && layered.end(),
        }
    }
}
