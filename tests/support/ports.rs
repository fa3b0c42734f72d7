//! Free ports for servers of tests.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::atomic::{AtomicU32, Ordering};

use socket2::{Domain, Socket, Type};

/// Below the ports that the kernel gives to outgoing connections, of which tests make thousands.
const FIRST: u32 = 20_000;
const COUNT: u32 = 12_000;

/// A port of 127.0.0.1 that nobody listens on, and that no other test of this process is given.
pub fn free_port() -> u16 {
    free_ports(1)
}

/// The first of this many in a row.
pub fn free_ports(count: u32) -> u16 {
    static GIVEN: AtomicU32 = AtomicU32::new(0);
    // Other processes begin elsewhere.
    let begin = std::process::id().wrapping_mul(97) % COUNT;
    loop {
        let given = GIVEN.fetch_add(count, Ordering::Relaxed);
        assert!(given < COUNT, "no free ports");
        let first = FIRST + (begin + given) % COUNT;
        if (first..first + count).all(|port| is_free(port as u16)) {
            return first as u16;
        }
    }
}

/// Binds the port but does not listen: a process that another test starts meanwhile has a copy of the
/// socket for a moment, and would seem to be the server that is to listen there.
fn is_free(port: u16) -> bool {
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None).expect("a socket");
    socket.set_reuse_address(true).expect("a new socket");
    socket.bind(&SocketAddr::from((Ipv4Addr::LOCALHOST, port)).into()).is_ok()
}
