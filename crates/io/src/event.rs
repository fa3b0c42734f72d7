//! The I/O completions that a back end (io_uring, or memory in the simulation) reports to a core.

use std::os::fd::OwnedFd;

use ringlane_protocol::listener::{ListenerKind, ListenerReach};

use crate::{SendBuffer, Token};

/// The completion of an [`IoRequest`](crate::IoRequest), or a new connection.
#[derive(Debug)]
pub enum IoEvent<'b> {
    /// A listener has accepted a connection.
    Accepted {
        /// The new socket.
        socket: OwnedFd,
        /// The cores that may serve it.
        reach: ListenerReach,
        /// The listener's protocols and transport.
        kind: ListenerKind,
    },
    /// Bytes have arrived.
    Received {
        /// The receiving connection or link.
        token: Token,
        /// The bytes, in the back end's buffer.
        bytes: &'b [u8],
        /// The receive has ended with these bytes.
        is_last: bool,
    },
    /// A receive has ended without bytes.
    ReceiveEnded {
        /// The receiving connection or link.
        token: Token,
        /// The reason.
        end: ReceiveEnd,
    },
    /// A receive into an item has ended.
    ReceivedInto {
        /// The receiving connection.
        token: Token,
        /// The number of bytes, or the reason why there are none.
        outcome: Result<usize, ReceiveEnd>,
    },
    /// A send has ended, and returns its buffer.
    Sent {
        /// The sending connection or link.
        token: Token,
        /// The buffer of the request.
        output: SendBuffer,
        /// How much was sent.
        outcome: SendOutcome,
    },
    /// The timer has fired.
    Timer,
}

impl IoEvent<'_> {
    /// The connection or link that the event belongs to.
    #[inline]
    pub fn token(&self) -> Option<Token> {
        match self {
            Self::Received { token, .. }
            | Self::ReceiveEnded { token, .. }
            | Self::ReceivedInto { token, .. }
            | Self::Sent { token, .. } => Some(*token),
            Self::Accepted { .. } | Self::Timer => None,
        }
    }
}

/// Why a receive has ended without bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReceiveEnd {
    /// The peer will send nothing more.
    EndOfStream,
    /// The back end had no free buffer.
    NoBuffers,
    /// The receive was cancelled or interrupted, and can be repeated.
    Cancelled,
    /// The connection is broken.
    Failed,
}

/// How a send ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SendOutcome {
    /// All of the output was sent.
    Whole,
    /// The output before this byte was sent; the rest is to be sent from there.
    Rest(usize),
    /// Nothing more can be sent; the error number.
    Failed(i32),
}
