//! Lost nodes and exhausted pools.

use std::time::Instant;

use ringlane_client::ErrorKind;
use ringlane_harness::cluster::Cluster;
use ringlane_harness::{Server, wait_for};

use crate::{HOUR, both, connect, patient, server};

both!(no_read_fails_when_a_node_freezes_or_dies, |open, run| {
    let mut cluster =
        Cluster::form(3, &["--replicas", "3", "--write-quorum", "2", "--read-quorum", "2"]);
    let mut config = patient(cluster.nodes[0].address());
    config.attempt_timeout = HOUR / 3600;
    let cache = open!(config).unwrap();
    let keys: Vec<_> = (0..100).map(|number| format!("key:{number}")).collect();
    run!(cache.set_many(keys.iter().map(|key| (key, key)))).unwrap();
    assert!(cache.nodes().iter().all(|node| node.connections > 0), "{:?}", cache.nodes());
    for kills in [false, true] {
        if kills {
            cluster.nodes[0].kill()
        } else {
            cluster.nodes[1].freeze()
        }
        let mut gap = std::time::Duration::ZERO;
        for key in &keys {
            let begun = Instant::now();
            assert_eq!(run!(cache.get::<String>(key)).unwrap().as_ref(), Some(key));
            gap = gap.max(begun.elapsed());
        }
        println!("longest read, killed {kills}: {gap:?}");
        cluster.nodes[1].resume();
        cluster.wait_state(1, "alive");
    }
    assert!(cache.counters().connections_failed > 0);
});

#[test]
fn a_pool_is_bounded_and_shared_fairly() {
    let server = server(&[]);
    let mut config = patient(server.address());
    config.pool_size = 2;
    let other = connect(config.clone());
    config.pool_timeout = HOUR / 36_000;
    let cache = connect(config);
    std::thread::scope(|scope| {
        for _ in 0..2 {
            scope.spawn(|| cache.command(&["BLPOP", "list", "50"]).execute().unwrap());
        }
        wait_for("both connections to be lent", || cache.nodes()[0].connections == 2);
        assert_eq!(cache.exists("k").execute().unwrap_err().kind(), ErrorKind::PoolExhausted);
        other.command(&["RPUSH", "list", "a", "b"]).execute().unwrap();
        for _ in 0..16 {
            scope.spawn(|| (0..50).for_each(|_| assert!(other.incr("n", 1).execute().is_ok())));
        }
    });
    assert_eq!((cache.get("n").execute().unwrap(), other.nodes()[0].connections), (Some(800), 2));
}

#[test]
fn broken_connections_are_replaced_before_a_write() {
    let first = server(&[]);
    let (address, cache) = (first.address(), connect(patient(first.address())));
    cache.set("k", 1).execute().unwrap();
    drop(first);
    wait_for("the port to close", || std::net::TcpStream::connect(address).is_err());
    let _second = Server::listening_on(address.port(), &["-m", "64", "-t", "1"]);
    assert_eq!(cache.incr("k", 5).execute().unwrap(), 5);
}
