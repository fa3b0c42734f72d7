//! The trailer of a gossip datagram, which carries the sender's cluster id and its highest version
//! of the inter-node protocol (the *link version*). The trailer exists from version 18 on.
//!
//! ```text
//! | 0 u16 | highest link version u16 | affiliation u8 | cluster id u64 | marker u64 |
//! ```
//!
//! A router sets the top bit of the version.
//!
//! A node of version 17 ignores the trailer: it reads the zeros as an empty list of updates, an
//! absent identity or padding. All nodes therefore receive the same datagrams.

use crate::affiliation::Affiliation;
use ringlane_cluster_types::identity::Role;
use ringlane_cluster_types::link::VERSION_MIN;
use ringlane_types::wire::{Reader, Writer};

pub(super) const TRAILER_BYTES: usize = 12 + Affiliation::BYTES;
const MARKER: [u8; 8] = *b"\xffRLtrai\xff";
const IS_ROUTER: u16 = 1 << 15;

/// What a datagram states about its sender.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Trailer {
    /// The highest link version that the sender speaks.
    pub link_version: u16,
    pub affiliation: Affiliation,
    pub role: Role,
}

impl Trailer {
    /// The meaning of a datagram without a trailer.
    pub(super) const ABSENT: Self =
        Self { link_version: VERSION_MIN, affiliation: Affiliation::None, role: Role::Data };

    pub(super) fn write(self, out: &mut Vec<u8>) {
        if self.link_version > VERSION_MIN {
            out.put_u16(0);
            out.put_u16(self.link_version | if self.role == Role::Router { IS_ROUTER } else { 0 });
            self.affiliation.write(out);
            out.put(&MARKER);
        }
    }

    /// Splits a body into its message and its trailer.
    pub(super) fn split(body: &[u8]) -> (&[u8], Self) {
        let split = body.split_last_chunk::<TRAILER_BYTES>();
        let split = split.and_then(|(message, bytes)| Some((message, Self::read(bytes)?)));
        split.unwrap_or((body, Self::ABSENT))
    }

    fn read(bytes: &[u8]) -> Option<Self> {
        let mut reader = Reader::new(bytes.strip_prefix(&[0, 0])?.strip_suffix(&MARKER)?);
        let field = reader.u16().ok()?;
        let link_version = Some(field & !IS_ROUTER).filter(|version| *version > VERSION_MIN)?;
        let role = if field & IS_ROUTER == 0 { Role::Data } else { Role::Router };
        Some(Self { link_version, affiliation: Affiliation::read(&mut reader).ok()?, role })
    }
}
