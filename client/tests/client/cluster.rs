//! Topology pushes, and TLS in a cluster.

use ringlane_client::{Client, Config, ErrorKind, Tls};
use ringlane_harness::authority::Authority;
use ringlane_harness::cluster::{Cluster, Node};
use ringlane_harness::{loopback, wait_for};

use crate::{both, patient, server};

fn keys() -> Vec<String> {
    (0..100).map(|number| format!("key:{number}")).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_idle_client_learns_of_new_and_departed_nodes() {
    let mut cluster = Cluster::form(2, &[]);
    let cache = Client::connect(patient(cluster.nodes[0].address())).await.unwrap();
    cache.set_many(keys().iter().map(|key| (key, key))).await.unwrap();
    let ids = || {
        let reachable = cache.nodes().into_iter().filter(|node| node.address.is_some());
        Vec::from_iter(reachable.map(|node| node.id))
    };
    cluster.grow();
    wait_for("the new node to be known", || ids() == ["n0", "n1", "n2"]);
    cluster.wait_ready();
    cluster.nodes[0].leave();
    wait_for("the seed to be forgotten", || ids() == ["n1", "n2"]);
    assert_eq!(cache.get_many(keys()).await.unwrap(), Vec::from_iter(keys().into_iter().map(Some)));
    assert!(cache.nodes().iter().any(|node| node.id == "n2" && node.connections > 0));
}

/// Nodes with these TLS ports and a certificate each, and the settings to reach the first one.
fn tls_cluster(authority: &Authority, ports: [&str; 3]) -> (Cluster, Config) {
    let mut nodes = Vec::new();
    for (number, port) in ports.into_iter().enumerate() {
        let ip = loopback();
        let certificate = authority.issue(&ip.to_string());
        let flags = ["-m", "64", "-t", "1", "--tls-port", port, "--tls-cert", &certificate];
        nodes.push(Node::new_at(ip, &[], &format!("n{number}"), nodes.first(), &flags));
    }
    let mut config = patient(format!("ringlanes://{}:{}", nodes[0].address().ip(), ports[0]));
    config.tls = Some(Tls::default().authorities(std::fs::read(authority.file()).unwrap()));
    (Cluster::of(nodes), config)
}

both!(tls_reaches_all_nodes_that_have_the_port_of_the_seed, |open, run| {
    let authority = Authority::new();
    let (_cluster, config) = tls_cluster(&authority, ["11411"; 3]);
    let cache = open!(config).unwrap();
    run!(cache.set_many(keys().iter().map(|key| (key, 1)))).unwrap();
    assert_eq!(run!(cache.get_many(keys())).unwrap(), [Some(1); 100]);
    assert_eq!(cache.nodes().iter().filter(|node| node.connections > 0).count(), 3);
    assert_eq!(cache.counters().connections_failed, 0);
});

both!(tls_goes_through_the_seed_if_ports_differ, |open, run| {
    let authority = Authority::new();
    let (_cluster, mut config) = tls_cluster(&authority, ["11411", "11412", "11413"]);
    // Too few to try all nodes, as in a large cluster.
    config.retries = 1;
    let cache = open!(config).unwrap();
    run!(cache.set_many(keys().iter().map(|key| (key, 1)))).unwrap();
    for key in keys() {
        assert_eq!(run!(cache.incr(key, 1)).unwrap(), 2);
    }
    assert!(cache.counters().connections_failed > 0);
});

both!(a_client_certificate_is_presented, |open, run| {
    let (authority, other) = (Authority::new(), Authority::new());
    let (certificate, trusted) = (authority.issue("node"), authority.file());
    let server = server(&["--tls", "--tls-cert", &certificate, "--tls-ca", &trusted]);
    let config = |issuer: Option<&Authority>| {
        let tls = Tls::default().authorities(std::fs::read(&trusted).unwrap());
        let mut config = patient(server.address());
        config.tls = Some(match issuer {
            Some(issuer) => tls.identity(std::fs::read(issuer.issue("application")).unwrap()),
            None => tls,
        });
        config
    };
    let cache = open!(config(Some(&authority))).unwrap();
    assert_eq!(run!(cache.incr("n", 2)).unwrap(), 2);
    for issuer in [None, Some(&other)] {
        // A reset may overtake the server's alert.
        let error = open!(config(issuer)).unwrap_err();
        assert!(matches!(error.kind(), ErrorKind::Tls | ErrorKind::Unavailable), "{error}");
    }
});
