//! Resolves the host names of this node and its peers.
//!
//! Peer names are resolved frequently until there is a cluster, and then occasionally, since the
//! nodes that a name points to can change. This node's own name is retried until it resolves: in a
//! container cluster the name may be registered only after the process has started, and until then
//! may have the address of the process before.

use std::io;
use std::net::{SocketAddr, ToSocketAddrs, UdpSocket};
use std::rc::Rc;
use std::time::Duration;

use async_io::Async;
use futures_lite::future::or;
use socket2::Socket;

use super::ClusterDriver;
use crate::server::control::control_mesh::ControlMesh;
use crate::server::control::tasks;
use crate::server::node::Node;
use ringlane_cluster::manager::ManagerEvent;
use ringlane_config::ClusterConfig;
use ringlane_config::node_address::NodeAddress;
use ringlane_metrics::stats::ClusterView;

/// Pause between look-ups of a node that belongs to no cluster.
const PAUSE_ALONE: Duration = Duration::from_secs(1);
/// Pause between look-ups of a cluster member.
const PAUSE: Duration = Duration::from_secs(30);
/// Failed look-ups of this node's own name between two log lines.
const REPORT_EVERY: u32 = 3;
/// Look-ups after which an address is advertised although it does not lead back to this node, as
/// behind some NATs. Kubernetes' DNS caches an address for 30 s.
const FOREIGN_ATTEMPTS_MAX: u32 = 40;
/// How long a datagram to this node's own address may take.
const ECHO_WAIT: Duration = Duration::from_millis(100);

/// Returns this node's advertised address, waiting until its name leads to its `gossip` socket;
/// `None` if the node is stopped first.
pub(crate) async fn own_address(
    node: &Node,
    mesh: &ControlMesh,
    config: &ClusterConfig,
    gossip: &Socket,
) -> Option<SocketAddr> {
    let name = match &config.advertise {
        NodeAddress::Ip(address) => return Some(*address),
        NodeAddress::Name(name) => name,
    };
    let mut foreign_attempts = 0;
    for attempt in 0u32.. {
        let asked = name.clone();
        let listen = config.listen;
        let look_up = blocking::unblock(move || addresses(&asked, listen));
        // The resolver may be slow, so stop waiting if the node leaves.
        let left = async {
            mesh.until(|| node.is_leaving()).await;
            Vec::new()
        };
        let found = or(look_up, left).await;
        let token = node.host.random().to_le_bytes();
        if let Some(Ok(address)) = tasks::within(ECHO_WAIT, echo(gossip, &found, token)).await {
            return Some(address);
        }
        foreign_attempts += u32::from(!found.is_empty());
        if foreign_attempts > FOREIGN_ATTEMPTS_MAX {
            return Some(found[0]);
        }
        if node.is_leaving() {
            break;
        }
        if attempt.is_multiple_of(REPORT_EVERY) {
            let lack = found.first().map_or("an address".into(), |it| {
                format!("this node's address instead of {}", it.ip())
            });
            let reason = format!("waiting for this node's own name, {name}, to have {lack}");
            log::warn!(kind = "members"; "no cluster yet: {reason}");
            let awaits = Some(reason);
            node.set_members(ClusterView { awaits, ..ClusterView::default() }, None);
        }
        tasks::sleep(PAUSE_ALONE).await;
    }
    None
}

/// Sends `token` to each address, and returns the one through which it arrives at `gossip`.
async fn echo(gossip: &Socket, addresses: &[SocketAddr], token: [u8; 8]) -> io::Result<SocketAddr> {
    let socket = Async::<UdpSocket>::new(gossip.try_clone()?.into())?;
    for (number, address) in (0..=u8::MAX).zip(addresses) {
        let _ = socket.send_to(&[&token[..], &[number]].concat(), *address).await;
    }
    loop {
        let mut datagram = [0; 9];
        socket.recv_from(&mut datagram).await?;
        if let Some(&[number]) = datagram.strip_prefix(&token)
            && let Some(address) = addresses.get(usize::from(number))
        {
            return Ok(*address);
        }
        tasks::take_turns().await;
    }
}

/// Resolves the names as long as the node runs. The resolver blocks, so it has a thread of its own.
pub(crate) async fn resolve(driver: Rc<ClusterDriver>) {
    let listen = driver.node.config.cluster.as_ref().expect("it has a driver").listen;
    loop {
        let (names, is_member) = driver.join_names();
        for name in names {
            let asked = name.clone();
            let found = blocking::unblock(move || addresses(&asked, listen)).await;
            driver.event(ManagerEvent::Resolved { name: &name, addresses: &found });
        }
        tasks::sleep(if is_member { PAUSE } else { PAUSE_ALONE }).await;
    }
}

/// The addresses of `name` that a node which listens at `listen` can reach.
fn addresses(name: &str, listen: SocketAddr) -> Vec<SocketAddr> {
    let mut found: Vec<_> = name.to_socket_addrs().map(Iterator::collect).unwrap_or_default();
    let fits = |address: &SocketAddr| address.is_ipv4() == listen.is_ipv4();
    // A node with addresses of both families would otherwise count as two nodes.
    if found.iter().any(fits) {
        found.retain(fits);
    }
    found
}
