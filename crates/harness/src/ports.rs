//! Allocates ports and loopback addresses that no other running test uses.

use std::net::{Ipv4Addr, SocketAddr};
use std::os::unix::fs::FileExt;

use socket2::{Domain, Socket, Type};

use crate::paths::shared_file;

/// The range is below the kernel's ephemeral ports, which the tests' clients use by the thousand.
const FIRST: u64 = 20_000;
const COUNT: u64 = 12_000;

/// Adds `count` to a counter that all test processes share, and returns its previous value.
fn advance(counter: &str, count: u64) -> u64 {
    let file = shared_file(counter);
    file.lock().expect("the file system supports flock");
    // A new file is empty, which leaves the value at zero.
    let mut bytes = [0; 8];
    file.read_at(&mut bytes, 0).expect("the counter is readable");
    let value = u64::from_le_bytes(bytes);
    file.write_all_at(&(value + count).to_le_bytes(), 0).expect("the counter is writable");
    value
}

/// A free port of 127.0.0.1.
pub fn free_port() -> u16 {
    free_ports(1)
}

/// The first of `count` consecutive free ports of 127.0.0.1.
pub fn free_ports(count: u32) -> u16 {
    let count = u64::from(count);
    let mut candidates = (0..COUNT).map(|_| FIRST + advance("ports", count) % COUNT);
    let first = candidates.find(|&first| {
        first + count <= FIRST + COUNT && (first..first + count).all(|port| is_free(port as u16))
    });
    first.expect("a free port") as u16
}

/// An unused address in 127.128.0.0/9, on which a node can use fixed ports.
pub fn loopback() -> Ipv4Addr {
    let number = advance("addresses", 1);
    let (network, host) = (number / 254, 1 + number % 254);
    Ipv4Addr::new(127, 128 + (network / 256 % 120) as u8, network as u8, host as u8)
}

/// Binds the port without listening. A child that another thread forks meanwhile briefly has a copy
/// of the socket, and a listening copy would be mistaken for the server.
fn is_free(port: u16) -> bool {
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None).expect("a socket");
    socket.set_reuse_address(true).expect("a new socket");
    socket.bind(&SocketAddr::from((Ipv4Addr::LOCALHOST, port)).into()).is_ok()
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;

    #[test]
    fn concurrent_callers_get_distinct_ports_and_addresses() {
        let take = || (0..100).map(|_| (free_port(), loopback())).collect::<Vec<_>>();
        let threads = [(); 4].map(|()| std::thread::spawn(take));
        let (ports, addresses): (HashSet<_>, HashSet<_>) =
            threads.into_iter().flat_map(|thread| thread.join().unwrap()).unzip();
        assert_eq!((ports.len(), addresses.len()), (400, 400));
    }
}
