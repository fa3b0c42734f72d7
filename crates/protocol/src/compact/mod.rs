//! Ringlane's compact binary protocol: frames with a 12-byte header and little-endian numbers.
//!
//! ```text
//! request   opcode u8 | flags u8 | key length u16               | value length u32 | opaque u32
//!           | fields the flags announce | key | value
//! response  opcode u8 | flags u8 | status u8 | key length u8    | value length u32 | opaque u32
//!           | fields the flags announce | key | value
//! ```
//!
//! A plain GET is a header and a key, and a hit is a header and a value. Every other field is
//! announced by a flag and costs nothing if absent. `docs/reference/protocol.md` specifies the
//! protocol for client authors, with test vectors; [`opcode`] is the single command table.
//!
//! Rejected alternatives: big-endian numbers (all supported hosts and clients are little-endian),
//! and a general list of tagged fields per request, which would make the decoder loop instead of
//! testing a bit. HELLO is the exception: its reply is read once per connection and must be
//! extensible.

mod decode;
mod encode;
mod hello_request;
mod login;

pub mod audit;
pub mod client;
pub mod opcode;
pub mod push;
pub mod topology;
pub mod work;

#[cfg(test)]
mod tests;

pub use decode::{CompactDecoder, FrameError};
pub(super) use encode::encode_gathered;
pub use encode::{
    encode, encode_admin, encode_stat, encode_stats_end, encode_topology, encode_work,
};
pub use hello_request::client_tag;
pub(super) use login::log_in;
pub use login::{hello_value, login_value};
use ringlane_types::request::Consistency;

pub use opcode::{Kind, OPCODES, Opcode, OpcodeSpec, STATUSES, Status, features};
pub use push::{InvalidatedKeys, Push};
pub use topology::{HotRoute, NodeState, RingFacts, Topology, TopologyNode};

use crate::Limits;
use opcode::request_flags;

/// Fixed part of a reply: the request fields that the reply must echo.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CompactForm {
    /// The command.
    pub opcode: Opcode,
    /// The client's correlation number, returned unchanged.
    pub opaque: u32,
    /// The index of the entry that the reply is for, if the request has entries.
    index: u32,
    /// Quiet, any order and details as in the request's flags.
    flags: u8,
    agreement: Agreement,
    entry: Entry,
}

/// Low three bits: the consistency. Then [`Agreement::OUTCOMES`]. High four: the consistency's
/// quorum size, if the client asked for that.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Agreement(u8);

impl Agreement {
    /// The connection has [`features::OUTCOMES`].
    const OUTCOMES: u8 = 8;

    /// The agreement of a connection's requests that have no consistency field.
    fn usual(wanted: u32) -> Self {
        Self(if wanted & features::OUTCOMES != 0 { Self::OUTCOMES } else { 0 })
    }

    fn has_outcomes(self) -> bool {
        self.0 & Self::OUTCOMES != 0
    }

    /// Adds the consistency field of a request of this kind; `None` if it is invalid.
    #[inline]
    fn with(self, field: u8, kind: Kind, limits: &Limits) -> Option<Self> {
        let code = Consistency::from_code(field & !opcode::COUNT_REPLICAS)? as u8;
        if field == code {
            return Some(Self(self.0 | code));
        }
        let (reads, writes) = limits.quorums[usize::from(code)];
        let replicas = if matches!(kind, Kind::Read | Kind::ReadMany) { reads } else { writes };
        Some(Self(self.0 | code | replicas << 4))
    }

    fn replicas(self) -> Option<u8> {
        Some(self.0 >> 4).filter(|replicas| *replicas > 0)
    }
}

/// The position in its request of the entry that a reply is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Entry {
    /// The request has no entries.
    Only,
    /// More entries follow.
    Inner,
    /// The last entry. Its reply is sent even if the request is quiet, and never overtakes another
    /// reply, so that the client can detect the end of the request.
    Last,
}

impl CompactForm {
    /// Whether the client accepts this reply before the replies to its earlier requests.
    #[inline]
    pub fn may_overtake(self) -> bool {
        self.flags & request_flags::ANY_ORDER != 0 && self.entry != Entry::Last && !self.is_part()
    }

    /// Whether this form belongs to one entry of a request that gets a single summary reply.
    #[inline]
    pub fn is_part(self) -> bool {
        self.flags & request_flags::SUMMARY != 0
    }

    /// Whether this form belongs to an entry after the first.
    #[inline]
    pub(crate) fn is_further_key(self) -> bool {
        self.index != 0
    }

    /// Whether this form belongs to the first entry.
    pub(super) fn is_first_part(self) -> bool {
        self.index == 0
    }

    /// Whether this form belongs to the last entry.
    pub(super) fn is_last_part(self) -> bool {
        self.entry == Entry::Last
    }

    /// The requested consistency.
    pub fn consistency(self) -> Consistency {
        Consistency::from_code(self.agreement.0 & 7).unwrap_or_default()
    }
}
