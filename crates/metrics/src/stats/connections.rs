//! `stats conns`: the state of each listener and connection.

use super::Emit;
use ringlane_types::process::ConnectionAddress;

/// One listener or connection.
#[derive(Clone, Debug)]
pub struct ConnectionStats {
    /// The file descriptor, or another unique number.
    pub id: u64,
    /// The client's address; for a listener, its own.
    pub address: ConnectionAddress,
    /// The address the client connected to; `None` for a listener.
    pub listen_address: Option<ConnectionAddress>,
    /// The current state.
    pub state: ConnectionState,
    /// Seconds since its last request, or since it was opened.
    pub idle_seconds: u64,
}

/// State of a connection, under memcached's names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConnectionState {
    /// Accepting connections.
    Listening,
    /// Waiting for a request.
    Read,
    /// Receiving a value.
    ReceivingValue,
    /// Being served: the connection that requested these statistics.
    Parsing,
    /// Waiting for the client to receive its replies.
    Sending,
}

impl ConnectionState {
    fn name(self) -> &'static str {
        match self {
            ConnectionState::Listening => "conn_listening",
            ConnectionState::Read => "conn_read",
            ConnectionState::ReceivingValue => "conn_nread",
            ConnectionState::Parsing => "conn_parse_cmd",
            ConnectionState::Sending => "conn_mwrite",
        }
    }
}

/// Renders all in the order of their descriptors, so that listeners come first.
pub fn render(connections: &[ConnectionStats], emit: Emit<'_>) {
    let mut connections: Vec<&ConnectionStats> = connections.iter().collect();
    connections.sort_unstable_by_key(|connection| connection.id);
    for connection in connections {
        let id = connection.id;
        emit(format_args!("{id}:addr"), format_args!("{}", connection.address));
        if let Some(address) = &connection.listen_address {
            emit(format_args!("{id}:listen_addr"), format_args!("{address}"));
        }
        emit(format_args!("{id}:state"), format_args!("{}", connection.state.name()));
        emit(format_args!("{id}:secs_since_last_cmd"), format_args!("{}", connection.idle_seconds));
    }
}
