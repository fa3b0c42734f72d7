//! The messages of tunnels. All are short, so a link delivers them in order.
//!
//! ```text
//! message   TUNNEL u8 | connection u32 | serial u32 | kind u8 | fields of the kind
//! ```

use ringlane_cluster::message::behind_length;
use ringlane_cluster_types::link::LONG_BYTES;
use ringlane_types::wire::{CodecError, Reader, Writer};

/// The first byte of all messages of tunnels.
pub const TUNNEL: u8 = 42;
/// The most bytes of input, output or state in one message.
pub const PIECE_BYTES: usize = LONG_BYTES - 64;
/// The bytes of a tunnel's input, and of its output, that may be without credit.
pub const WINDOW_BYTES: usize = 128 << 10;

/// Names a tunnel among those of the core that has opened it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct TunnelId {
    /// The slot of the client's connection.
    pub connection: u32,
    pub(super) serial: u32,
}

/// A message of the client's node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ToLeader<'b> {
    /// Creates a remote client.
    Open {
        /// The term whose leader it is for.
        term: u64,
        /// The `CLIENT ID` that it takes over.
        client_id: i64,
    },
    /// A piece of the session's state. [`ToLeader::Begin`] has the last. Just before [`ToLeader::Open`], it is the
    /// client's address as text, which a leader of 0.3.0 ignores.
    State(&'b [u8]),
    /// Continues from the session's state. The remote client has executed all earlier input.
    Begin(&'b [u8]),
    /// Bytes of commands.
    Input(&'b [u8]),
    /// This many more bytes of output may be sent.
    Credit(u32),
    /// The client sends no more, so it must not be blocked. More input may still follow.
    HalfClosed,
    /// No more input follows.
    End,
    /// Removes the remote client at once.
    Close,
}

/// A message of the node that executes the commands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ToOrigin<'b> {
    /// Bytes of replies and pushes.
    Output(&'b [u8]),
    /// All input so far has been executed and committed, and the output ends between two replies.
    Idle {
        /// The number of `Begin` and `Input` messages so far.
        inputs: u64,
        /// See [`Decoder::adopt`](ringlane_protocol::Decoder::adopt).
        outcome: &'b [u8],
    },
    /// A piece of the last command, which would block. It is for a leader of this term or a later one.
    Returned {
        /// The term of the sender's successor.
        term: u64,
        /// The next bytes of the command.
        piece: &'b [u8],
    },
    /// This many more bytes of input may be sent.
    Credit(u32),
    /// The remote client is gone. The outcome of input since the last `Idle` is unknown.
    Closed,
    /// A leader that serves has closed the remote client, as for `CLIENT KILL`. The connection closes too.
    Killed,
}

/// A message in either direction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TunnelMessage<'b> {
    /// For a remote client.
    ToLeader(TunnelId, ToLeader<'b>),
    /// For a tunnel.
    ToOrigin(TunnelId, ToOrigin<'b>),
}

impl ToLeader<'_> {
    /// Appends the message to a link's buffer.
    pub fn write(self, id: TunnelId, out: &mut Vec<u8>) {
        match self {
            Self::Open { term, client_id } => {
                put(id, 0, &[&term.to_le_bytes(), &client_id.to_le_bytes()], out)
            }
            Self::State(bytes) => put(id, 1, &[bytes], out),
            Self::Begin(bytes) => put(id, 2, &[bytes], out),
            Self::Input(bytes) => put(id, 3, &[bytes], out),
            Self::Credit(bytes) => put(id, 4, &[&bytes.to_le_bytes()], out),
            Self::HalfClosed => put(id, 5, &[], out),
            Self::End => put(id, 6, &[], out),
            Self::Close => put(id, 7, &[], out),
        }
    }
}

impl ToOrigin<'_> {
    /// Appends the message to a link's buffer.
    pub fn write(self, id: TunnelId, out: &mut Vec<u8>) {
        match self {
            Self::Output(bytes) => put(id, 8, &[bytes], out),
            Self::Idle { inputs, outcome } => put(id, 9, &[&inputs.to_le_bytes(), outcome], out),
            Self::Credit(bytes) => put(id, 10, &[&bytes.to_le_bytes()], out),
            Self::Killed => put(id, 13, &[], out),
            Self::Closed => put(id, 11, &[], out),
            Self::Returned { term, piece } => put(id, 12, &[&term.to_le_bytes(), piece], out),
        }
    }
}

impl<'b> TunnelMessage<'b> {
    /// Decodes what follows [`TUNNEL`].
    pub fn read(bytes: &'b [u8]) -> Result<Self, CodecError> {
        let mut reader = Reader::new(bytes);
        let id = TunnelId { connection: reader.u32()?, serial: reader.u32()? };
        let message = match reader.u8()? {
            0 => Self::ToLeader(
                id,
                ToLeader::Open { term: reader.u64()?, client_id: reader.u64()? as i64 },
            ),
            1 => Self::ToLeader(id, ToLeader::State(reader.rest())),
            2 => Self::ToLeader(id, ToLeader::Begin(reader.rest())),
            3 => Self::ToLeader(id, ToLeader::Input(reader.rest())),
            4 => Self::ToLeader(id, ToLeader::Credit(reader.u32()?)),
            5 => Self::ToLeader(id, ToLeader::HalfClosed),
            6 => Self::ToLeader(id, ToLeader::End),
            7 => Self::ToLeader(id, ToLeader::Close),
            8 => Self::ToOrigin(id, ToOrigin::Output(reader.rest())),
            9 => {
                Self::ToOrigin(id, ToOrigin::Idle { inputs: reader.u64()?, outcome: reader.rest() })
            }
            10 => Self::ToOrigin(id, ToOrigin::Credit(reader.u32()?)),
            11 => Self::ToOrigin(id, ToOrigin::Closed),
            12 => {
                Self::ToOrigin(id, ToOrigin::Returned { term: reader.u64()?, piece: reader.rest() })
            }
            13 => Self::ToOrigin(id, ToOrigin::Killed),
            _ => return Err(CodecError::Unknown),
        };
        reader.end().map(|()| message)
    }
}

#[inline]
fn put(id: TunnelId, kind: u8, fields: &[&[u8]], out: &mut Vec<u8>) {
    behind_length(out, |out| {
        out.put_u8(TUNNEL);
        out.put_u32(id.connection);
        out.put_u32(id.serial);
        out.put_u8(kind);
        fields.iter().for_each(|field| out.put(field));
    });
}
