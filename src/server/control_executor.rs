//! The control executor: an unpinned thread for work that must stay out of the cores' event loops.
//!
//! The executor serves the admin port and represents the node in its cluster. It stops after the
//! cores, so that `/health` reports until the end that the node is stopping.

use std::cell::OnceCell;
use std::fs::File;
use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::thread::{self, JoinHandle};

use async_io::Async;
use futures_lite::AsyncReadExt;
use socket2::Socket;

use super::cluster::driver::{ClusterDriver, discovery, names};
use super::cluster::sockets::ClusterSockets;
use super::control::control_mesh::ControlMesh;
use super::control::service_manager;
use super::control::tasks::{self, TcpListener};
use super::etcd::Etcd;
use super::mesh::MessageLane;
use super::node::Node;
use super::{admin, preflight};
use ringlane_sys::process;

/// Starts the control executor, which runs until [`ringlane_core::SharedNode::end`].
///
/// # Errors
/// If the kernel refuses its descriptors or its thread.
pub(super) fn start(
    node: Arc<Node>,
    lanes: Vec<MessageLane>,
    admin: Option<Socket>,
    others: Option<ClusterSockets>,
    hash_seed: u64,
) -> io::Result<JoinHandle<()>> {
    let bell = Async::new(File::from(node.control_bell().eventfd().try_clone_to_owned()?))?;
    let admin = admin.map(|socket| TcpListener::new(socket.into())).transpose()?;
    let etcd = Etcd::start(&node.config)?;
    let run = move || {
        tasks::run(run(node, lanes, bell, admin, others, etcd.clone(), hash_seed));
        etcd.inspect(Etcd::stop);
    };
    thread::Builder::new().name("control".into()).spawn(run)
}

async fn run(
    node: Arc<Node>,
    lanes: Vec<MessageLane>,
    mut bell: Async<File>,
    admin: Option<TcpListener>,
    others: Option<ClusterSockets>,
    etcd: Option<Etcd>,
    hash_seed: u64,
) {
    let mesh = Rc::new(ControlMesh::new(node.clone(), lanes));
    let reports = tasks::spawn(service_manager::report_until_stop(node.clone(), mesh.clone()));
    let cluster = Rc::new(OnceCell::new());
    let pages = (admin.is_some() || others.is_some() || node.config.http_port.is_some())
        .then(|| tasks::spawn(admin::serve(admin, node.clone(), mesh.clone(), cluster.clone())));
    if let Some(sockets) = others {
        let started = start_cluster(node.clone(), mesh.clone(), sockets, hash_seed);
        let cluster = cluster.clone();
        tasks::spawn(async move {
            if let Some(driver) = started.await {
                // The node may have been asked to leave in the meantime.
                driver.on_wake();
                let _ = cluster.set(driver.clone());
                if let Some(etcd) = etcd {
                    discovery::exchange(&driver, &etcd).await;
                }
            }
        })
        .detach();
    }
    let mut reserved = node.config.connections_max;
    while !node.has_ended() {
        let _ = bell.read(&mut [0; 8]).await;
        // Grow the descriptor table here, because that takes longer than a core may block.
        let settings = node.settings();
        if settings.connections_max > reserved {
            reserved = settings.connections_max;
            let files = preflight::files_needed(&settings);
            process::reserve_descriptors(node.control_bell().eventfd(), files);
        }
        mesh.receive();
        if let Some(cluster) = cluster.get() {
            cluster.on_wake();
        }
        tasks::take_turns().await;
    }
    mesh.notify();
    reports.await;
    if let Some(pages) = pages {
        pages.cancel().await;
    }
}

/// Starts the driver once this node has loaded its data and knows its own address. `None` if the node is stopped before.
async fn start_cluster(
    node: Arc<Node>,
    mesh: Rc<ControlMesh>,
    sockets: ClusterSockets,
    hash_seed: u64,
) -> Option<Rc<ClusterDriver>> {
    let config = node.config.cluster.as_ref().expect("its sockets are open");
    let is_loaded = || node.recovered.is_finished(node.config.core_count());
    mesh.until(|| is_loaded() || node.is_leaving()).await;
    let address = if is_loaded() {
        names::own_address(&node, &mesh, config, &sockets.gossip).await
    } else {
        None
    };
    let Some(advertised) = address else {
        // No other node knows this node, so there is no cluster to leave.
        node.stop();
        return None;
    };
    let driver = ClusterDriver::start(node.clone(), mesh, config, advertised, sockets, hash_seed);
    Some(driver.unwrap_or_else(|error| panic!("cannot join the cluster: {error}")))
}
