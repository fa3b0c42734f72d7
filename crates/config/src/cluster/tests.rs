use super::*;
use crate::Config;

fn address(text: &str) -> SocketAddr {
    text.parse().expect("an address")
}

fn node() -> ClusterConfig {
    ClusterConfig::new(address("127.0.0.2:7000"))
}

fn complaint(cluster: ClusterConfig) -> String {
    let config = Config { cluster: Some(cluster), ..Config::tiny() };
    config.check().expect_err("must be refused").to_string()
}

#[test]
fn the_defaults_are_a_valid_single_member() {
    let config = Config { cluster: Some(node()), ..Config::tiny() };
    assert_eq!(config.check(), Ok(()));
    let membership = node().membership();
    assert_eq!((membership.missed_max, membership.listed), (3, None));
    assert!(membership.join.is_empty());
}

#[test]
fn beyond_loopback_a_key_is_needed_or_its_lack_confessed() {
    for far in ["10.0.0.1:7000", "[::]:7000", "[2001:db8::1]:7000", "[::ffff:10.0.0.1]:7000"] {
        let mut open = ClusterConfig::new(address(far));
        open.advertise = address("10.0.0.1:7000").into();
        let sentence = complaint(open.clone());
        assert!(sentence.contains("--cluster-key-file FILE, or --cluster-insecure"));
        let keyed = ClusterConfig { key: Some(AuthKey::from_file_contents(b"k")), ..open.clone() };
        assert_eq!(keyed.check(), Ok(()));
        assert_eq!(ClusterConfig { insecure: true, ..open }.check(), Ok(()));
    }
    for near in ["127.0.0.1:7000", "127.9.9.9:7000", "[::1]:7000", "[::ffff:127.0.0.1]:7000"] {
        assert_eq!(ClusterConfig::new(address(near)).check(), Ok(()), "{near}");
    }
}

#[test]
fn quorums_lie_between_one_and_the_replicas() {
    let refused = |n, w, r| ClusterConfig::replication(n, w, r).expect_err("refused").0;
    assert!(ClusterConfig::replication(3, 2, 2).is_ok());
    assert!(refused(3, 4, 1).contains("write quorum of 4"));
    assert!(refused(3, 1, 4).contains("read quorum of 4"));
    assert!(refused(3, 0, 1).contains("write quorum of 0"));
    assert!(refused(9, 1, 1).contains("9 replicas"));
}

#[test]
fn an_address_that_nobody_can_reach_must_be_replaced() {
    let everywhere = ClusterConfig::new(address("0.0.0.0:7000"));
    assert!(complaint(everywhere.clone()).contains("--cluster-advertise"));
    for found in ["10.0.0.1:7000", "ringlane-0.ringlane:7000"] {
        let advertise = found.parse().expect("an address or a name");
        let explicit = ClusterConfig { advertise, insecure: true, ..everywhere.clone() };
        assert_eq!(explicit.check(), Ok(()), "{found}");
    }
}

#[test]
fn clients_are_sent_where_other_nodes_reach_this_one_if_it_listens_there() {
    let ip = |text: &str| text.parse::<IpAddr>().expect("an address");
    let end = |listen: &[&str], advertise: Option<&str>| {
        let listen = listen.iter().map(|text| ip(text)).collect();
        let advertise = advertise.map(|text| SocketAddr::new(ip(text), 7000).into());
        let cluster = advertise.map(|advertise| ClusterConfig { advertise, ..node() });
        Config { listen, cluster, shard_ports: Some(300), ..Config::tiny() }.client_endpoint()
    };
    let found = |listen: &[&str], advertise| end(listen, advertise).ip.map(|ip| ip.to_string());
    let far = Some("10.0.0.1");
    assert_eq!(found(&["127.0.0.1", "10.0.0.1"], far).as_deref(), far);
    assert_eq!(found(&["127.0.0.1", "0.0.0.0"], far).as_deref(), far);
    assert_eq!(found(&["::"], far).as_deref(), far);
    assert_eq!(found(&["0.0.0.0"], Some("fd00::1")), None, "no IPv6 there");
    assert_eq!(found(&["127.0.0.1"], far).as_deref(), Some("127.0.0.1"));
    assert_eq!(found(&["0.0.0.0", "127.0.0.1"], None).as_deref(), Some("127.0.0.1"));
    assert_eq!(found(&["0.0.0.0"], None), None);
    assert_eq!(end(&["0.0.0.0"], None).shard_ports, Some(300));
    assert_eq!(end(&[], far), ClientEndpoint::default());
}

#[test]
fn a_static_list_names_this_node_and_nobody_twice() {
    let member = |id: &str, at: &str| {
        let address = at.parse().expect("an address or a name");
        ListedMember { id: id.into(), address }
    };
    let (a, b) = (member("a", "127.0.0.2:7000"), member("b", "127.0.0.3:7000"));
    let list = |id: &str, members: Vec<ListedMember>| ClusterConfig {
        node_id: id.into(),
        members: Some(members),
        ..node()
    };
    let valid = list("a", vec![a.clone(), b.clone()]);
    assert_eq!(valid.check(), Ok(()));
    // The list includes the node itself: the first of all nodes bootstraps the cluster.
    let addresses = [a.address.ip(), b.address.ip()].map(|found| found.expect("no name"));
    assert_eq!(valid.membership().join, addresses);
    let named = list("a", vec![a.clone(), member("c", "c.ringlane:7000")]);
    assert_eq!((named.check(), named.membership().join.len()), (Ok(()), 1));
    assert_eq!(named.join_names(), ["c.ringlane:7000"]);
    assert!(complaint(list("c", vec![a.clone(), b.clone()])).contains("this node, c"));
    assert!(complaint(list("a", vec![a.clone(), b, a])).contains("listed twice"));
}

#[test]
fn spans_must_leave_room_for_each_other() {
    let second = Duration::from_secs(1);
    assert!(complaint(ClusterConfig { dead_after: second, ..node() }).contains("two probes"));
    let forgetful = ClusterConfig { forget_after: second, ..node() };
    assert!(complaint(forgetful).contains("--forget-after"));
    let endless = ClusterConfig { leave_timeout: LEAVE_TIMEOUT_MAX * 2, ..node() };
    assert!(complaint(endless).contains("leave timeout"));
    let hasty = ClusterConfig { probe_period: Duration::from_millis(1), ..node() };
    assert!(complaint(hasty).contains("probe period of 1ms"));
}

#[test]
fn the_cluster_port_is_not_also_one_for_clients() {
    let cluster = ClusterConfig::new(address("127.0.0.1:11211"));
    assert!(complaint(cluster).contains("11211"));
}

#[test]
fn ids_can_stand_in_lists() {
    for id in ["a", "127.0.0.2:7000", "größe"] {
        assert!(is_node_id(id), "{id}");
    }
    for id in ["", "a b", "a=b", "a,b", "a\n", &"x".repeat(65)] {
        assert!(!is_node_id(id), "{id}");
    }
}
