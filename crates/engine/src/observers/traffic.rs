//! Counts a core's requests: those of its own connections, those that it forwards to other cores,
//! and those that it serves for other cores.

/// Requests of this core.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Traffic {
    /// Requests from this core's own connections.
    pub taken: u64,
    /// Requests in `taken` that were forwarded to other cores.
    pub forwarded: u64,
    /// Served for other cores.
    pub served: u64,
    /// Requests of authenticated clients, including refused and keyless ones.
    pub of_users: u64,
}

impl Traffic {
    /// Counts requests of a transaction, whose client `is_own` or is connected to another core.
    pub(crate) fn count(&mut self, is_own: bool, requests: u64) {
        *if is_own { &mut self.taken } else { &mut self.served } += requests;
    }
}
