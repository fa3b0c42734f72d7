//! Tests the Sentinel port and the replica port. `tests/clients/sentinel.py` tests them with real
//! client libraries.

use std::net::{IpAddr, SocketAddr, TcpStream};

use ringlane_harness::cluster::{COORDINATORS, Cluster, Node};
use ringlane_harness::users::{USERS, guard_users};
use ringlane_harness::{Client, Server, free_port, loopback, resp, wait_for};

use crate::THREE_COPIES;

const SENTINEL: u16 = 16390;
const REPLICA: u16 = 6391;
const PORTS: [&str; 4] = ["--sentinel-port", "16390", "--replica-port", "6391"];
const MASTER: &str = "SENTINEL GET-MASTER-ADDR-BY-NAME mymaster";

fn connect(ip: IpAddr, port: u16) -> Client {
    let mut stream = None;
    wait_for("the port to open", || {
        stream = TcpStream::connect((ip, port)).ok();
        stream.is_some()
    });
    Client::new(stream.expect("the wait has ended"))
}

/// Reads one reply, and returns its strings and numbers.
fn receive(client: &mut Client) -> String {
    let (mut words, mut left) = (Vec::new(), 1);
    while left > 0 {
        let line = client.line();
        match (&line[..1], line[1..].parse::<usize>()) {
            ("*" | ">", Ok(count)) => left += count,
            ("%", Ok(count)) => left += 2 * count,
            ("$", Ok(bytes)) => {
                words.push(String::from_utf8_lossy(&client.take(bytes + 2)[..bytes]).into_owned());
            }
            _ => words.push(line),
        }
        left -= 1;
    }
    words.join(" ")
}

fn call(client: &mut Client, line: &str) -> String {
    client.send(&resp::command(&Vec::from_iter(line.split(' '))));
    receive(client)
}

fn ask(node: &Node, port: u16, line: &str) -> String {
    call(&mut connect(node.address().ip(), port), line)
}

/// The addresses in the reply to `SENTINEL REPLICAS` or `SENTINEL SENTINELS`, sorted.
fn listed(node: &Node, port: u16, kind: &str) -> Vec<SocketAddr> {
    let reply = ask(node, port, &format!("SENTINEL {kind} mymaster"));
    let words = Vec::from_iter(reply.split(' '));
    let entries = words.windows(4).filter(|it| it[0] == "ip" && it[2] == "port");
    let mut addresses = Vec::from_iter(entries.map(|it| format!("{}:{}", it[1], it[3])));
    addresses.sort();
    addresses.iter().map(|it| it.parse().expect("an address")).collect()
}

/// The addresses of the running nodes besides `except` with this port, sorted as by [`listed`].
fn others(cluster: &Cluster, except: &Node, port: u16) -> Vec<SocketAddr> {
    let nodes = cluster.up().filter(|it| it.id != except.id);
    let mut addresses = Vec::from_iter(nodes.map(|it| SocketAddr::new(it.address().ip(), port)));
    addresses.sort_by_key(SocketAddr::to_string);
    addresses
}

fn words(node: &Node) -> String {
    format!("{} {}", node.address().ip(), node.address().port())
}

/// Waits until all running nodes name the same master and list all others, and returns the master.
fn agreed_master(cluster: &Cluster) -> usize {
    let mut found = None;
    wait_for("the sentinels to agree", || {
        found = cluster.nodes.iter().position(|master| {
            master.is_up()
                && cluster.up().all(|node| {
                    ask(node, SENTINEL, MASTER) == words(master)
                        && listed(node, SENTINEL, "REPLICAS") == others(cluster, master, REPLICA)
                        && listed(node, SENTINEL, "SENTINELS") == others(cluster, node, SENTINEL)
                })
        });
        found.is_some()
    });
    found.expect("the wait has ended")
}

#[test]
fn a_sentinel_port_has_no_data_and_no_messages_of_applications() {
    guard_users();
    let [port, cluster_port] = [free_port(), free_port()];
    let flags = format!(
        "-t 1 --sentinel-port {port} --sentinel-names a,b --auth-file {USERS} \
         --notify-keyspace-events KA --redis-port {cluster_port} --redis-cluster"
    );
    let server = Server::start(&Vec::from_iter(flags.split(' ')));
    let (ip, mut main) = (server.address().ip(), server.connect());
    let [mut client, mut subscriber] = [connect(ip, port), connect(ip, port)];
    assert!(call(&mut client, "SENTINEL MASTERS").starts_with("-NOAUTH"));
    assert_eq!(
        [call(&mut main, "AUTH alice secret"), call(&mut subscriber, "AUTH alice secret")],
        ["+OK"; 2]
    );
    assert_eq!(call(&mut subscriber, "PSUBSCRIBE *"), "psubscribe * :1");
    assert_eq!(call(&mut subscriber, "SUBSCRIBE +switch-master"), "subscribe +switch-master :2");
    assert_eq!(call(&mut main, "SET key value"), "+OK");
    assert_eq!(call(&mut main, "PUBLISH +switch-master forged"), ":0");
    assert_eq!(call(&mut main, "PUBSUB NUMPAT"), ":0");
    assert_eq!(call(&mut subscriber, "PUNSUBSCRIBE"), "punsubscribe * :1");

    let long_set = format!("SET key {}", "x".repeat(300_000));
    // RESET must not make it a port with data.
    for protocol in [2, 3] {
        let hello = call(&mut client, &format!("HELLO {protocol} AUTH alice secret"));
        assert!(hello.ends_with("mode sentinel modules"), "{hello}");
        assert_eq!(call(&mut client, "ROLE"), "sentinel a b");
        let master = format!("{ip} {}", server.address().port());
        assert_eq!(call(&mut client, "SENTINEL GET-MASTER-ADDR-BY-NAME b"), master);
        let info = call(&mut client, "INFO");
        let service = format!("master1:name=b,status=ok,address={},slaves=0", server.address());
        assert!(info.contains("redis_mode:sentinel\r") && info.contains(&service), "{info}");
        assert!(!info.contains("role:") && !info.contains("db0:"), "{info}");
        for option in ["ON OPTIN", "ON BCAST", "OFF"] {
            assert_eq!(client.ask(&format!("CLIENT TRACKING {option}")), "+OK");
        }
        let refused = "GET key,MGET key key,SET key new,DEL key,MULTI,FLUSHALL,KEYS *,MONITOR,\
                       PUBLISH a b,SSUBSCRIBE a,CLIENT CACHING YES,CLUSTER SLOTS,EVAL x 0";
        for command in refused.split(',').chain([&*long_set]) {
            let reply = call(&mut client, command);
            assert!(reply.starts_with("-ERR unknown command"), "{command:.20}: {reply}");
        }
        assert!(client.ask("GET key").starts_with("-ERR unknown command"), "inline");
        assert_eq!(call(&mut client, "RESET"), "+RESET");
    }
    assert_eq!(call(&mut main, "GET key"), "value");
    assert!(call(&mut connect(ip, cluster_port), "HELLO 2 AUTH alice secret").contains("cluster"));
}

fn roles_and_events_follow_a_hung_master(mut cluster: Cluster) {
    let old = agreed_master(&cluster);
    let (master, follower) = (&cluster.nodes[old], &cluster.nodes[(old + 1) % 3]);
    let (ip, port) = (master.address().ip(), master.address().port());
    assert_eq!(ask(follower, REPLICA, "ROLE"), format!("slave {ip} :{port} connected :0"));
    assert!(ask(follower, REPLICA, "INFO").contains(&format!("role:slave\r\nmaster_host:{ip}\r")));
    assert!(ask(follower, REPLICA, "HELLO 3").contains("mode standalone role replica"));
    wait_for("a write", || ask(master, port, "SET key value") == "+OK");
    wait_for("a read", || ask(follower, REPLICA, "GET key") == "value");
    // The main port is as without the other two.
    assert_eq!(ask(follower, port, "ROLE"), "master :0");
    assert_eq!(listed(follower, port, "REPLICAS"), others(&cluster, master, port));

    let [mut sentinel, mut main] = [connect(follower.address().ip(), SENTINEL), follower.client()];
    assert_eq!(call(&mut sentinel, "PSUBSCRIBE *"), "psubscribe * :1");
    assert_eq!(call(&mut main, "SUBSCRIBE +switch-master"), "subscribe +switch-master :1");
    let mut reader = connect(follower.address().ip(), REPLICA);
    assert_eq!(call(&mut reader, "PING"), "+PONG");
    let from = words(master);
    cluster.nodes[old].freeze();
    let new = agreed_master(&cluster);
    let (to, replica) = (words(&cluster.nodes[new]), cluster.nodes[3 - old - new].address().ip());
    let expected = [
        format!("+sdown master mymaster {from}"),
        format!("+odown master mymaster {from} #quorum 1/1"),
        format!("+switch-master mymaster {from} {to}"),
        format!("+slave slave {replica}:{REPLICA} {replica} {REPLICA} @ mymaster {to}"),
    ];
    let mut events = std::iter::repeat_with(|| receive(&mut sentinel).replace("pmessage * ", ""));
    // A busy machine can make a replica drop out for a moment.
    assert_eq!(events.find(|it| it.contains(" master ")).as_ref(), Some(&expected[0]));
    assert_eq!(Vec::from_iter(events.by_ref().take(3)), expected[1..]);
    let lost = events.next().expect("it has no end");
    assert!(lost.starts_with("+sdown sentinel ") && lost.contains(&format!("{ip} {SENTINEL} @")));
    assert_eq!(receive(&mut main), format!("message {}", expected[2]));
    assert_eq!(reader.line_if_open(), None);

    cluster.nodes[3 - old - new].kill();
    let last = &cluster.nodes[new];
    wait_for("the last node to refer to others", || {
        let mut client = connect(last.address().ip(), SENTINEL);
        // A leader that loses its quorum closes all connections.
        client.try_send(format!("{MASTER}\r\n").as_bytes())
            && client.line_if_open().is_some_and(|it| it.starts_with("-IDONTKNOW"))
    });
    assert_eq!(ask(last, SENTINEL, "PING"), "+PONG");
    assert!(ask(last, REPLICA, "INFO replication").contains("master_link_status:down"));
}

#[test]
fn sentinel_ports_follow_a_hung_master_in_a_strict_cluster() {
    roles_and_events_follow_a_hung_master(Cluster::form(3, &[&THREE_COPIES[..], &PORTS].concat()));
}

#[test]
fn sentinel_ports_follow_a_hung_leader() {
    let cluster = Cluster::form_log(3, &PORTS);
    assert_eq!(cluster.leader(), agreed_master(&cluster));
    roles_and_events_follow_a_hung_master(cluster);
}

#[test]
fn sentinel_ports_follow_a_hung_master_in_a_cluster_that_is_not_strict() {
    let flags = ["--replicas", "3", "--write-quorum", "2", "--read-quorum", "1"];
    roles_and_events_follow_a_hung_master(Cluster::form(3, &[&flags[..], &PORTS].concat()));
}

#[test]
fn a_node_of_an_earlier_release_can_be_the_master_but_is_not_listed_otherwise() {
    let mut cluster = Cluster::form_by(&COORDINATORS, 3, &THREE_COPIES);
    let flags = [&THREE_COPIES[..], &PORTS, &["-t", "1", "-m", "64"]].concat();
    for id in ["new1", "new2"] {
        let mut node = Node::new_at(loopback(), &[], id, cluster.nodes.first(), &flags);
        node.start();
        cluster.nodes.push(node);
    }
    let [old, _, _, first, second] = &cluster.nodes[..] else { unreachable!("there are five") };
    let peer = SocketAddr::new(second.address().ip(), SENTINEL);
    wait_for("the new nodes alone to be listed", || {
        ask(first, SENTINEL, MASTER) == words(old)
            && listed(first, first.address().port(), "REPLICAS").len() == 4
            && listed(first, SENTINEL, "REPLICAS").len() == 2
            && listed(first, SENTINEL, "SENTINELS") == [peer]
    });
}

#[test]
fn each_node_is_listed_with_the_ports_that_it_has() {
    let mut cluster = Cluster::form(1, &PORTS);
    for (id, ports) in
        [("other", &["--sentinel-port", "16400", "--replica-port", "6401"][..]), ("none", &[])]
    {
        let flags = [ports, &["-t", "1", "-m", "64"]].concat();
        let mut node = Node::new_at(loopback(), &[], id, cluster.nodes.first(), &flags);
        node.start();
        cluster.nodes.push(node);
    }
    cluster.wait_ready();
    let (first, ip) = (&cluster.nodes[0], cluster.nodes[1].address().ip());
    wait_for("the ports of the second node alone", || {
        listed(first, first.address().port(), "REPLICAS").len() == 2
            && listed(first, SENTINEL, "SENTINELS") == [SocketAddr::new(ip, 16400)]
            && listed(first, SENTINEL, "REPLICAS") == [SocketAddr::new(ip, 6401)]
    });
}

#[test]
fn a_redis_cluster_port_lists_one_replica_port_for_each_master() {
    let flags = ["--redis-port", "6390", "--redis-cluster"];
    let mut cluster = Cluster::form(3, &[&THREE_COPIES[..], &PORTS, &flags].concat());
    for count in [3, 2] {
        for node in cluster.up() {
            wait_for("the map", || {
                ask(node, 6390, "CLUSTER NODES").matches("slave ").count() == count
            });
            let nodes = ask(node, REPLICA, "CLUSTER NODES");
            let lines = Vec::from_iter(nodes.lines().map(|it| Vec::from_iter(it.split(' '))));
            for master in lines.iter().filter(|it| it.len() > 8) {
                assert_eq!(lines.iter().filter(|it| it[3] == master[0]).count(), 1, "{nodes}");
            }
            let myself = Vec::from_iter(lines.iter().filter(|it| it[2].starts_with("myself")));
            let [myself] = myself[..] else { panic!("{nodes}") };
            assert_eq!(
                (myself[0], myself[2]),
                (&*ask(node, REPLICA, "CLUSTER MYID"), "myself,slave")
            );
            assert!(myself[1].starts_with(&format!("{}:{REPLICA}@", node.address().ip())));
            let master = lines.iter().find(|it| it[0] == myself[3]).expect("it is listed");
            let (ip, _) = master[1].split_once(':').expect("an address");
            assert_eq!(ask(node, REPLICA, "ROLE"), format!("slave {ip} :6390 connected :0"));
            assert!(ask(node, 6390, "CLUSTER NODES").contains("myself,master"));
            let slots = ask(node, 6390, "CLUSTER SLOTS");
            assert_eq!(slots.matches(" :6390 ").count(), slots.matches(" :6391 ").count());
            assert_eq!(ask(node, 6390, "CLUSTER SHARDS").matches("role replica").count(), count);
            // Sentinel's clients cannot use a port in cluster mode.
            assert_eq!(listed(node, SENTINEL, "REPLICAS"), []);
        }
        if count == 3 {
            cluster.nodes[1].kill();
        }
    }
}

#[test]
fn clients_are_given_the_host_names_that_the_nodes_announce() {
    let flags = [&THREE_COPIES[..], &PORTS, &["--pinned-databases", "all"]].concat();
    let mut nodes: Vec<Node> = Vec::new();
    for id in ["a", "b", "c"] {
        let host = format!("{id}.example.org");
        let own = ["--announce-host", &host, "--redis-port", "6392", "--redis-cluster"];
        nodes.push(Node::new(id, nodes.first(), &[&flags[..], &own].concat()));
    }
    let cluster = Cluster::of(nodes);
    for node in &cluster.nodes {
        wait_for("all three names", || {
            let leader = node.view().remove("leader").unwrap_or_default();
            let names = |line: &str, port| ask(node, port, line).matches(".example.org").count();
            ask(node, SENTINEL, MASTER) == format!("{leader}.example.org {}", node.address().port())
                && ask(node, REPLICA, "ROLE").starts_with(&format!("slave {leader}.example.org "))
                && names("SENTINEL SENTINELS mymaster", SENTINEL) == 2
                && ["CLUSTER SLOTS", "CLUSTER NODES", "CLUSTER SHARDS"].map(|it| names(it, 6392))
                    == [3, 3, 6]
        });
    }
}
