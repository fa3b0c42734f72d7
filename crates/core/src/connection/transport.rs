//! The transport of a connection: plain, or a layer such as TLS between the socket and the
//! protocol.
//!
//! On a plain connection, requests are parsed in the receive buffer, and long values are sent
//! directly from their items. Otherwise a [`Layer`] transforms the bytes in both directions.
//!
//! Rejected alternatives: a layer for plain connections too, which would copy their bytes; a type
//! parameter on the connection, which would double the code of a core.

use std::mem;

use ringlane_config::TransportKind;
use ringlane_io::SendBuffer;
use ringlane_io::layer::{Layer, LayerAcceptor};

/// Maximum reply bytes that pass through a layer at once: transforming them delays the other
/// connections.
const PASSED_BYTES_MAX: usize = 256 << 10;

/// The transport below a connection's protocol.
#[derive(Debug)]
pub(crate) enum Transport {
    /// The bare socket.
    Plain,
    /// A layer such as TLS.
    Layered(Box<Layered>),
}

/// A layer, and the replies that are passing through it.
#[derive(Debug)]
pub(crate) struct Layered {
    pub(crate) layer: Box<dyn Layer>,
    replies: SendBuffer,
    /// Bytes of `replies` that have passed through the layer.
    passed_bytes: usize,
    /// The layer has been notified that the connection is closing.
    has_ended: bool,
}

impl Transport {
    /// The transport of a new connection.
    pub(crate) fn of(kind: TransportKind, layers: Option<&dyn LayerAcceptor>) -> Self {
        match kind {
            TransportKind::Plain => Self::Plain,
            TransportKind::Tls => Self::layered(layers.expect("TLS is configured").accept()),
        }
    }

    /// A connection through `layer`.
    pub(crate) fn layered(layer: Box<dyn Layer>) -> Self {
        let replies = SendBuffer::default();
        Self::Layered(Box::new(Layered { layer, replies, passed_bytes: 0, has_ended: false }))
    }

    /// Whether there is no layer.
    #[inline]
    pub(crate) fn is_plain(&self) -> bool {
        matches!(self, Self::Plain)
    }

    /// Whether a layer has not finished its handshake.
    #[inline]
    pub(crate) fn is_handshaking(&self) -> bool {
        matches!(self, Self::Layered(layered) if layered.layer.is_handshaking())
    }

    /// Received bytes that a layer has not passed on yet.
    pub(crate) fn unread_bytes(&self) -> usize {
        match self {
            Self::Plain => 0,
            Self::Layered(layered) => layered.layer.unread_bytes(),
        }
    }

    /// Whether a layer has something to send besides new replies.
    #[inline]
    pub(crate) fn has_output(&self) -> bool {
        match self {
            Self::Plain => false,
            Self::Layered(layered) => layered.rest_bytes() > 0 || layered.layer.has_output(),
        }
    }

    /// Bytes that are still to pass through a layer.
    #[inline]
    pub(crate) fn rest_bytes(&self) -> usize {
        match self {
            Self::Plain => 0,
            Self::Layered(layered) => layered.rest_bytes(),
        }
    }

    /// Bytes of memory held, without values that are sent from their items.
    #[inline]
    pub(crate) fn bytes_held(&self) -> usize {
        match self {
            Self::Plain => 0,
            Self::Layered(layered) => layered.replies.buffer.len() + layered.layer.bytes_held(),
        }
    }

    /// Bytes of the values that are sent from their items.
    pub(crate) fn bytes_pinned(&self) -> usize {
        match self {
            Self::Plain => 0,
            Self::Layered(layered) => layered.replies.pinned.bytes(),
        }
    }

    /// Returns the replies of a closing connection that have not passed through the layer
    /// completely.
    pub(crate) fn into_replies(self) -> Option<SendBuffer> {
        match self {
            Self::Plain => None,
            Self::Layered(layered) => Some(layered.replies),
        }
    }
}

impl Layered {
    fn rest_bytes(&self) -> usize {
        self.replies.len() - self.passed_bytes
    }

    /// Appends the pending output to `wire`. If all earlier replies have passed through the layer,
    /// `take` supplies the next replies. Returns the replies that have passed completely, for the
    /// caller to release.
    pub(crate) fn pass(
        &mut self,
        take: impl FnOnce() -> SendBuffer,
        wire: &mut Vec<u8>,
    ) -> Option<SendBuffer> {
        if self.replies.is_empty() {
            self.replies = take();
            self.passed_bytes = 0;
        }
        let slices = self.replies.slices(self.passed_bytes, PASSED_BYTES_MAX);
        self.layer.send(&slices, wire);
        let bytes: usize = slices.iter().map(|slice| slice.len()).sum();
        drop(slices);
        self.passed_bytes += bytes;
        if self.rest_bytes() > 0 {
            return None;
        }
        self.passed_bytes = 0;
        Some(mem::take(&mut self.replies))
    }

    /// Notifies the layer that the connection is closing. True if the layer has final bytes to send
    /// first.
    pub(crate) fn end(&mut self) -> bool {
        if mem::replace(&mut self.has_ended, true) {
            return false;
        }
        self.layer.end();
        self.layer.has_output()
    }
}
