//! What every driver needs from the operating system: names, randomness and sockets.

use std::hash::{BuildHasher, RandomState};
use std::net::ToSocketAddrs;
use std::time::Duration;

use socket2::{SockAddr, Socket, TcpKeepalive, Type};

use crate::address::Address;
use crate::config::Config;
use crate::error::{Error, ErrorKind, Result};
use crate::machine::{Machine, Sharing, Target};

/// The size of a connection's receive buffer.
pub(crate) const READ_BYTES: usize = 64 << 10;

/// Resolves the configured addresses, which may block. Fails only if none has a result.
pub fn resolve(config: &Config) -> Result<Vec<Target>> {
    let mut failure = Error::new(ErrorKind::Invalid, "the client needs an address");
    let mut targets = Vec::new();
    for text in &config.addresses {
        let host = text.rsplit_once(':').map_or("localhost", |(host, _)| host);
        let found = match text.starts_with('/') {
            true => SockAddr::unix(text).map(|path| vec![path]),
            false => text.to_socket_addrs().map(|all| all.map(SockAddr::from).collect()),
        };
        match found {
            Ok(found) => targets.extend(found.into_iter().map(|socket| Target {
                address: socket.into(),
                name: host.trim_matches(['[', ']']).into(),
            })),
            Err(error) => failure = Error::new(ErrorKind::Unavailable, format!("{text}: {error}")),
        }
    }
    if targets.is_empty() { Err(failure) } else { Ok(targets) }
}

/// A machine with resolved seeds, prepared TLS settings and a random seed. This may block.
pub fn machine(mut config: Config, sharing: Sharing) -> Result<Machine> {
    config.tls.iter_mut().try_for_each(|tls| tls.prepare())?;
    let seeds = resolve(&config)?;
    // A forked child has its parent's hash keys.
    Machine::new(config, seeds, sharing, RandomState::new().hash_one(std::process::id()))
}

/// Begins to connect a non-blocking socket, which becomes writable when that has ended.
pub fn begin_connect(address: &Address) -> Result<Socket> {
    let address = address.socket();
    let socket = Socket::new(address.domain(), Type::STREAM, None)?;
    socket.set_nonblocking(true)?;
    if !address.is_unix() {
        socket.set_tcp_nodelay(true)?;
        socket.set_tcp_keepalive(&TcpKeepalive::new().with_time(Duration::from_secs(60)))?;
    }
    match socket.connect(address) {
        Err(error)
            if error.raw_os_error() != Some(rustix::io::Errno::INPROGRESS.raw_os_error()) =>
        {
            Err(error.into())
        }
        _ => Ok(socket),
    }
}
