//! Per-address limits on the resources that all clients at one IP address may use together.

/// Limits for each IPv4 address and each /64 of IPv6. `None` is no limit of its own; clients of the unix
/// socket have none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AddressLimits {
    /// Open connections. One more is refused.
    pub connections: Option<u32>,
    /// Those of them that have yet to finish their TLS handshake and log in. One more is refused.
    pub handshakes: Option<u32>,
    /// Requests in flight. Beyond, each connection makes one at a time.
    pub requests: Option<u32>,
    /// Bytes of connection memory. Beyond, a connection that takes more is closed.
    pub memory_bytes: Option<u64>,
}

impl AddressLimits {
    /// Whether any limit is set. If none is, client addresses are not looked up.
    pub fn apply(&self) -> bool {
        *self != Self::default()
    }
}
