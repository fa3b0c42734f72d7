//! Listening sockets for clients.
//!
//! Every core has its own listening socket for the main port (SO_REUSEPORT), so that accepting
//! scales with the cores; load, not the kernel's hash, decides which core serves a connection.
//! Options that accepted sockets inherit are set here once, which saves system calls per
//! connection.

use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsRawFd, RawFd};

use socket2::{Domain, Protocol, Socket, Type};

use super::owned_path::OwnedPath;
use ringlane_config::listener::ListenAddress;
use ringlane_config::{Config, ListenerKind, ListenerReach};
use ringlane_metrics::stats::{ConnectionState, ConnectionStats};

pub(crate) mod unix_socket;

/// Maximum unsent bytes that the kernel buffers per client. Without a limit it buffers megabytes
/// for a client that does not read, and copying and freeing them takes milliseconds.
const UNSENT_BYTES_MAX: u32 = 128 << 10;

/// A listening socket of one core.
#[derive(Debug)]
pub(super) struct Listener {
    socket: Socket,
    /// The path of a unix socket, removed with it.
    _path: Option<OwnedPath>,
    /// The listener's index within its core.
    pub number: u32,
    /// Which core serves its connections.
    pub reach: ListenerReach,
    /// The kind of service that its connections get.
    pub kind: ListenerKind,
}

impl Listener {
    /// The descriptor.
    pub(super) fn fd(&self) -> RawFd {
        self.socket.as_raw_fd()
    }

    /// The listener as `stats conns` shows it.
    pub(super) fn stats(&self) -> ConnectionStats {
        let address = self.socket.local_addr().expect("a listener has an address");
        ConnectionStats {
            id: self.fd() as u64,
            address: super::linux::address(address),
            listen_address: None,
            state: ConnectionState::Listening,
            idle_seconds: 0,
        }
    }
}

/// Opens the listeners of core `core`.
///
/// # Errors
/// The address that cannot be listened on.
pub(super) fn open(config: &Config, core: usize) -> Result<Vec<Listener>, (String, io::Error)> {
    let mut sockets = Vec::new();
    for ListenAddress { address, reach, kind } in config.listen_addresses(core) {
        let socket = tcp(address, config.backlog).map(|socket| (socket, None));
        sockets.push((socket, address.to_string(), reach, kind));
    }
    if core == 0
        && let Some(unix_socket) = &config.unix_socket
    {
        let name = unix_socket.path.display().to_string();
        let socket = unix_socket::listen(unix_socket, config.backlog);
        let socket = socket.map(|(socket, path)| (socket, Some(path)));
        sockets.push((socket, name, ListenerReach::Node, config.unix_kind()));
    }
    sockets
        .into_iter()
        .zip(0..)
        .map(|((socket, name, reach, kind), number)| match socket {
            Ok((socket, path)) => Ok(Listener { socket, _path: path, number, reach, kind }),
            Err(error) => Err((name, error)),
        })
        .collect()
}

fn tcp(address: SocketAddr, backlog: u32) -> io::Result<Socket> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, Some(Protocol::TCP))?;
    if address.is_ipv6() {
        socket.set_only_v6(true)?;
    }
    socket.set_reuse_address(true)?;
    socket.set_reuse_port(true)?;
    socket.set_tcp_nodelay(true)?;
    socket.set_keepalive(true)?;
    socket.set_tcp_notsent_lowat(UNSENT_BYTES_MAX)?;
    socket.bind(&address.into())?;
    socket.listen(backlog as i32)?;
    Ok(socket)
}
