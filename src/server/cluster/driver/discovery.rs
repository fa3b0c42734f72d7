//! Connects the cluster manager with the threads that talk to etcd: passes them this node's view,
//! and takes their seed nodes. Neither direction waits for etcd.

use std::mem;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use super::ClusterDriver;
use crate::server::control::tasks;
use crate::server::etcd::{Discovered, Etcd, LocalView, NodeRecord};
use ringlane_cluster::manager::ManagerEvent;
use ringlane_cluster::manager_notice::ManagerNotice;
use ringlane_cluster_types::identity::Role;
use ringlane_cluster_types::link::ClientEndpoint;
use ringlane_cluster_types::status::Health;

/// Interval between two checks for changes.
const PERIOD: Duration = Duration::from_millis(250);

/// Exchanges changes with `etcd` as long as the node runs.
pub(crate) async fn exchange(driver: &Rc<ClusterDriver>, etcd: &Etcd) {
    let mut reported = None;
    loop {
        if mem::take(&mut driver.state.borrow_mut().have_nodes_changed) {
            etcd.set_local(local_view(driver));
        }
        let discovered = etcd.discovered();
        if reported.as_ref() != Some(&discovered) {
            report(driver, &discovered);
        }
        reported = Some(discovered);
        tasks::sleep(PERIOD).await;
    }
}

/// Whether the notice can change this node's [`LocalView`].
pub(super) fn is_affected_by(notice: &ManagerNotice) -> bool {
    use ManagerNotice::{Liveness, Restarted, ViewChanged};
    matches!(notice, ViewChanged(_) | Liveness { .. } | Restarted { .. })
}

pub(super) fn report(driver: &Rc<ClusterDriver>, discovered: &Discovered) {
    let config = driver.node.config.cluster.as_ref().expect("it has a driver");
    // A list of nodes decides about a bootstrap by itself, so that etcd is not needed for it.
    let has_list = !config.join.is_empty() || config.members.is_some();
    let obstacle = discovered.obstacle.as_deref().filter(|_| !has_list);
    driver.event(ManagerEvent::Discovered { seeds: &discovered.seeds, obstacle });
}

fn local_view(driver: &ClusterDriver) -> LocalView {
    let (state, party) = (driver.state.borrow(), driver.party.borrow());
    let (identity, view) = (state.manager.identity(), state.manager.view().cloned());
    let record = |id: &str, key, boot, cluster_address: SocketAddr, role| {
        let announced = state.handshake_facts.get(&key).filter(|(facts, _)| facts.boot == boot);
        let clients = match key == identity.key {
            true => party.clients,
            false => announced.map_or(ClientEndpoint::default(), |(_, clients)| *clients),
        };
        NodeRecord {
            id: id.into(),
            role,
            host: clients.ip.unwrap_or(cluster_address.ip()),
            port: Some(clients.port).filter(|port| *port != 0),
            cluster_address,
            boot: boot.0,
        }
    };
    let role = if state.manager.is_router() { Role::Router } else { Role::Data };
    let own = record(&identity.id, identity.key, identity.boot, identity.gossip, role);
    let members = state.manager.members();
    let alive = || members.iter().filter(|it| it.health != Health::Dead);
    let roster = view.iter().flat_map(|view| view.roster().members());
    let data = roster.map(|it| record(&it.id, it.key, it.boot, it.gossip, Role::Data));
    let routers = alive().filter(|it| it.role == Role::Router);
    let routers = routers.map(|it| record(&it.id, it.key, it.boot, it.link, Role::Router));
    let (nodes, alive) = (data.chain(routers).collect(), alive().map(|it| it.id.clone()).collect());
    LocalView { own, view, nodes, alive }
}
