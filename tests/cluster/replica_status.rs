//! What the nodes of the replicated log report: their statistics, their health, and to HTTP's clients.

use std::net::TcpStream;

use ringlane_harness::cluster::{Cluster, Node};
use ringlane_harness::{Client, http, wait_for};

fn health(node: &Node) -> String {
    let mut admin = Client::new(TcpStream::connect(node.admin_address()).unwrap());
    http::ask(&mut admin, "GET /health", "", b"").json()["status"].as_str().unwrap().to_owned()
}

#[test]
fn a_follower_that_cannot_store_the_log_shows_in_the_health_of_all_nodes() {
    let cluster = Cluster::form_log(3, &["--eviction", "none"]);
    let (leader, follower) =
        (&cluster.nodes[cluster.leader()], &cluster.nodes[(cluster.leader() + 1) % 3]);
    let is_calm = || {
        cluster.up().all(|node| health(node) == "ok") && leader.view()["replication_lag"] == "0.000"
    };
    wait_for("a healthy cluster", is_calm);
    assert_eq!(follower.client().ask("cache_memlimit 8"), "OK");
    let mut client = follower.client();
    (0..16).for_each(|key| assert_eq!(client.ask(&format!("SETRANGE {key} 999999 x")), ":1000000"));
    wait_for("a warning on each node", || cluster.up().all(|node| health(node) == "rebalancing"));
    wait_for("the lag", || leader.view()["replication_lag"] != "0.000");
    assert_eq!([follower.stat("transfers"), leader.stat("transfers")], [1, 0]);

    assert_eq!(follower.client().ask("cache_memlimit 64"), "OK");
    wait_for("the copy", is_calm);
    assert!(follower.stat("filled_bytes") > 15_000_000 && follower.stat("forwarded") >= 16);
    assert!(leader.stat("link_bytes_sent") > 16_000_000);
}

#[test]
fn a_request_of_http_chooses_its_consistency_on_the_leader_and_on_a_follower() {
    for offset in [0, 1] {
        let mut cluster = Cluster::form_log(3, &["--http-port", "8312"]);
        let at = (cluster.leader() + offset) % 3;
        let mut client =
            Client::new(TcpStream::connect((cluster.nodes[at].address().ip(), 8312)).unwrap());
        let mut ask = |method: &str, consistency: &str| {
            let reply = http::ask(
                &mut client,
                &format!("{method} /cache/key?consistency={consistency}"),
                "",
                b"",
            );
            (
                reply.status,
                reply.number("Ringlane-Replicas"),
                reply.field("Ringlane-Stale").is_some(),
            )
        };
        assert_eq!(ask("PUT", "all"), (204, Some(3), false));
        cluster.nodes[(at + 1) % 3].kill();
        cluster.wait_state((at + 1) % 3, "dead");
        assert_eq!(ask("GET", "all"), (503, None, false));
        assert_eq!(ask("GET", "stale"), (200, Some(2), false));
        cluster.nodes[(at + 2) % 3].kill();
        wait_for("the loss of the quorum", || health(&cluster.nodes[at]) == "no quorum");
        assert_eq!(ask("GET", "default"), (503, None, false));
        assert_eq!(ask("GET", "stale"), (200, Some(1), true));
        assert_eq!(ask("GET", "one"), (200, Some(1), false));
        assert_eq!(cluster.nodes[at].stat("stale_reads"), 2);
        assert_eq!(cluster.nodes[at].stat("quorum_failures"), u64::from(offset == 0) + 1);
    }
}

#[test]
fn a_member_is_not_drained_into_a_node_that_cannot_hold_all_keys() {
    let cluster = Cluster::form_log(4, &["--eviction", "none"]);
    let leader = &cluster.nodes[cluster.leader()];
    let mut client = leader.client();
    (0..11).for_each(|key| assert_eq!(client.ask(&format!("SETRANGE {key} 999999 x")), ":1000000"));
    assert_eq!(client.ask("WAIT 2 0"), ":2");
    let spare = cluster.up().find(|node| node.client().stats_of("")["curr_items"] == "0").unwrap();
    assert_eq!(spare.client().ask("cache_memlimit 8"), "OK");
    wait_for("the usage", || {
        let view = leader.view();
        let usage = |node: &Node, name| view.get(&format!("member:{}:{name}", node.id)).cloned();
        usage(spare, "limit_bytes") == Some("8388608".into())
            && usage(leader, "items") == Some("11".into())
    });
    let refusal = crate::admin::refused(leader, &["drain", &leader.id, "--yes"]);
    assert!(refusal.contains(&format!("{} lacks about", spare.id)), "{refusal}");
}

#[test]
fn the_list_of_hot_keys_names_the_nodes_that_were_not_asked() {
    let cluster = Cluster::form_log(3, &[]);
    let shown = crate::admin::shown(&cluster.nodes[1], &["hotkeys"]);
    assert!(shown.contains("warning: the requests of n0, n2 are not counted"), "{shown}");
}
