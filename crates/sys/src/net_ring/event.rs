//! The events that a net ring (a core's io_uring for sockets) reports to its core.

use std::io;
use std::os::fd::OwnedFd;

use super::{SendBuffer, SendOutcome, Token};

/// Something the kernel has finished.
#[derive(Debug)]
pub enum NetEvent {
    /// A listener accepted a connection.
    Accepted {
        /// The listener's number.
        listener: u32,
        /// The new socket.
        socket: OwnedFd,
    },
    /// A listener stopped accepting; rearm it unless the node is shutting down.
    AcceptEnded {
        /// The listener's number.
        listener: u32,
        /// The error that ended the accept, if any.
        error: Option<io::Error>,
    },
    /// Bytes arrived. Return the buffer with `NetRing::recycle`.
    Received {
        /// The receiving connection or link.
        token: Token,
        /// The buffer.
        buffer: Received,
        /// No more will arrive until the receive is rearmed.
        ended: bool,
    },
    /// The receive ended: the peer closed (`Ok`), it was cancelled, buffers ran out or it failed.
    ReceiveEnded {
        /// The receiving connection or link.
        token: Token,
        /// `Ok` at the end of the stream.
        outcome: Result<(), i32>,
    },
    /// A receive into an item is done, with the number of bytes that arrived, 0 at the end of the
    /// stream.
    ReceivedInto {
        /// The receiving connection.
        token: Token,
        /// Bytes received, or the error number.
        outcome: Result<usize, i32>,
    },
    /// A send is done; returns its buffer.
    Sent {
        /// The sending connection or link.
        token: Token,
        /// The bytes.
        output: SendBuffer,
        /// How much was sent.
        outcome: SendOutcome,
    },
    /// The heartbeat timer fired.
    Heartbeat,
    /// Another core woke this ring.
    Woken,
    /// The core's doorbell was rung.
    Rung,
}

/// A filled buffer of the buffer ring.
#[derive(Debug, PartialEq, Eq)]
pub struct Received {
    pub(crate) id: u16,
    pub(crate) bytes: u32,
}
