//! Identifies the connection and pipeline slot that receive the reply to a request.

/// The origin of a client's request, used to route the reply. Opaque to the coordinator.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClientRef {
    /// The core that has the connection.
    pub core: u32,
    /// The connection.
    pub connection: u32,
    /// Distinguishes the connection from earlier connections with the same number.
    pub generation: u32,
    /// The request's place in its pipeline.
    pub sequence: u32,
}

impl ClientRef {
    /// Replaces the core number in requests for backed keys, whose replies the engine may hold back.
    pub const FOR_BACKING: u32 = u32::MAX - 8;

    /// The number of the connection: unique on its node, never 0.
    pub fn number(&self) -> u64 {
        let connection = u64::from(self.generation) << 32 | u64::from(self.connection);
        (connection << 8 & i64::MAX as u64 | u64::from(self.core & 0xff)) + 1
    }
}
