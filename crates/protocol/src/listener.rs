//! What a listener offers to its clients.

use crate::Protocols;

/// What a listener offers to its clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ListenerKind {
    /// The protocols spoken there.
    pub protocols: Protocols,
    /// What its connections put between the bytes on the wire and those of the protocol.
    pub transport: TransportKind,
    /// Whether clients have to log in before they may do anything else.
    pub guarded: bool,
}

impl ListenerKind {
    /// Every protocol, without a layer below it.
    pub const PLAIN: Self =
        Self { protocols: Protocols::All, transport: TransportKind::Plain, guarded: false };
    /// Redis' protocol only.
    pub const REDIS: Self = Self { protocols: Protocols::Redis, ..Self::PLAIN };
    /// HTTP only.
    pub const HTTP: Self = Self { protocols: Protocols::Http, ..Self::PLAIN };
    /// Every protocol, over TLS.
    pub const TLS: Self = Self { transport: TransportKind::Tls, ..Self::PLAIN };
}

/// What stands between the bytes on the wire and those of the protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TransportKind {
    /// Nothing.
    Plain,
    /// TLS.
    Tls,
}

/// Which core serves the connections of a listener.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ListenerReach {
    /// The least loaded core of the node.
    Node,
    /// The core that listens.
    Core,
}
