//! Resolves the host names of this node and its peers.
//!
//! Peer names are resolved frequently until there is a cluster, and then occasionally, since the
//! nodes that a name points to can change. This node's own name is retried until it resolves: in a
//! container cluster the name may be registered only after the process has started.

use std::net::{SocketAddr, ToSocketAddrs};
use std::rc::Rc;
use std::time::Duration;

use futures_lite::future::or;

use super::ClusterDriver;
use crate::server::control_mesh::ControlMesh;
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

/// Returns this node's advertised address, waiting until its name resolves; `None` if the node is
/// stopped first.
pub(crate) async fn own_address(
    node: &Node,
    mesh: &ControlMesh,
    config: &ClusterConfig,
) -> Option<SocketAddr> {
    let name = match &config.advertise {
        NodeAddress::Ip(address) => return Some(*address),
        NodeAddress::Name(name) => name,
    };
    let reason = format!("waiting for this node's own name, {name}, to have an address");
    for attempt in 0u32.. {
        let asked = name.clone();
        let look_up = glommio::executor().spawn_blocking(move || addresses(&asked));
        // The resolver may be slow, so stop waiting if the node leaves.
        let left = async {
            mesh.until(|| node.is_leaving()).await;
            Vec::new()
        };
        let found = or(look_up, left).await;
        // A name may have addresses of both families.
        let fits = |address: &&SocketAddr| address.is_ipv4() == config.listen.is_ipv4();
        if let Some(address) = found.iter().find(fits).or(found.first()) {
            return Some(*address);
        }
        if node.is_leaving() {
            break;
        }
        if attempt.is_multiple_of(REPORT_EVERY) {
            log::warn!(kind = "members"; "no cluster yet: {reason}");
            let awaits = Some(reason.clone());
            node.set_members(ClusterView { awaits, ..ClusterView::default() }, None);
        }
        glommio::timer::sleep(PAUSE_ALONE).await;
    }
    None
}

/// Resolves the names as long as the node runs. The resolver blocks, so it has a thread of its own.
pub(crate) async fn resolve(driver: Rc<ClusterDriver>) {
    loop {
        let (names, is_member) = driver.join_names();
        for name in names {
            let asked = name.clone();
            let found = glommio::executor().spawn_blocking(move || addresses(&asked)).await;
            driver.event(ManagerEvent::Resolved { name: &name, addresses: &found });
        }
        glommio::timer::sleep(if is_member { PAUSE } else { PAUSE_ALONE }).await;
    }
}

fn addresses(name: &str) -> Vec<SocketAddr> {
    name.to_socket_addrs().map(Iterator::collect).unwrap_or_default()
}
