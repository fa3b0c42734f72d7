//! Real followers of the replicated log forward to their leader: users, HTTP, slots and rolling restarts.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use ringlane_harness::cluster::{Cluster, Node, REPLICATED_LOG};
use ringlane_harness::{free_port, loopback, wait_for};

const STRICT: [&str; 6] = ["--replicas", "3", "--write-quorum", "2", "--read-quorum", "2"];

fn new_node(others: &[Node], flags: &[&str]) -> Node {
    let (id, flags) = (format!("n{}", others.len()), [&STRICT, flags].concat());
    Node::new_at(loopback(), &REPLICATED_LOG, &id, others.first(), &flags)
}

#[test]
fn the_users_of_the_clients_node_apply_at_the_leader() {
    let (cluster, port) = (Cluster::form_log(2, &[]), free_port());
    cluster.leader();
    // The node that joins last does not lead, and only it has users.
    let flags = ["--requirepass", "root", "--http-port", &port.to_string()].map(String::from);
    let mut node = new_node(&cluster.nodes, &flags.each_ref().map(String::as_str));
    node.start();
    let [mut root, mut shop] = [node.client(), node.client()];
    assert!(root.ask("GET other").starts_with("-NOAUTH"));
    assert_eq!([root.ask("AUTH root"), shop.ask("AUTH root")], ["+OK"; 2]);
    assert_eq!(root.ask("ACL SETUSER shop on >secret ~shop:* &shop +@all"), "+OK");
    assert_eq!(shop.ask("SET other 1"), "+OK");
    assert_eq!(shop.ask("AUTH shop secret"), "+OK");
    assert_eq!(shop.ask("INCR shop:count"), ":1");
    assert!(shop.ask("GET other").starts_with("-NOPERM"));
    assert!(shop.ask("EVAL \"return redis.call('GET', 'other')\" 0").contains("permissions"));
    assert_eq!(root.ask("ACL SETUSER shop -incr"), "+OK");
    assert!(shop.ask("INCR shop:count").starts_with("-NOPERM"));

    // A blocked client loses its permission, and a subscriber cannot change its user.
    let [mut blocked, mut subscriber] = [node.client(), node.client()];
    assert_eq!([blocked.ask("AUTH shop secret"), subscriber.ask("AUTH root")], ["+OK"; 2]);
    assert_eq!(blocked.ask("DEL shop:jobs\r\nBLPOP shop:jobs 0\r\nPING"), ":0");
    assert_eq!(root.ask("ACL SETUSER shop -blpop"), "+OK");
    assert_eq!(blocked.line_if_open(), None);
    subscriber.send(b"HELLO 3\r\nSUBSCRIBE private\r\nAUTH shop secret\r\n");
    let reply = std::iter::repeat_with(|| subscriber.line()).find(|it| it.starts_with(['+', '-']));
    assert!(reply.unwrap().starts_with("-ERR"));
    assert_eq!(root.ask("CLIENT KILL TYPE pubsub"), ":1");

    // Each request of HTTP has to prove its user, also behind one that has.
    let (host, login) = (node.address().ip(), "Authorization: Bearer shop:secret\r\n");
    let request =
        |start: &str, fields: &str| format!("{start} HTTP/1.1\r\nHost: {host}\r\n{fields}\r\n");
    let upload = "Content-Length: 300000\r\nExpect: 100-continue\r\nConnection: close\r\n";
    let requests = [
        request("GET /cache/shop:count", login),
        request("GET /cache/shop:count", ""),
        request("GET /cache/other", login),
        request("PUT /cache/shop:long", &format!("{login}{upload}")) + &"x".repeat(300_000),
    ];
    let (mut socket, mut replies) = (TcpStream::connect((host, port)).unwrap(), String::new());
    socket.set_read_timeout(Some(std::time::Duration::from_secs(30))).unwrap();
    socket.write_all(requests.concat().as_bytes()).unwrap();
    socket.read_to_string(&mut replies).unwrap();
    let statuses = Vec::from_iter(replies.split("HTTP/1.1 ").skip(1).map(|it| &it[..3]));
    assert_eq!(statuses, ["200", "401", "403", "100", "204"], "{replies}");
    assert_eq!(shop.ask("STRLEN shop:long"), ":300000");
}

#[test]
fn restarting_the_leader_fails_no_request_on_the_other_nodes() {
    let mut cluster = Cluster::form_log(3, &[]);
    let (leader, is_over) = (cluster.leader(), &AtomicBool::new(false));
    std::thread::scope(|scope| {
        for node in (0..3).filter(|node| *node != leader) {
            let mut client = cluster.nodes[node].client();
            scope.spawn(move || {
                for count in (1..200_000).take_while(|count| *count < 10 || !is_over.load(Relaxed))
                {
                    assert_eq!(client.ask(&format!("INCR count{node}")), format!(":{count}"));
                }
            });
        }
        assert!(cluster.nodes[leader].leave().0.success());
        cluster.nodes[leader].start();
        cluster.wait_ready();
        is_over.store(true, Relaxed);
    });
    assert_eq!(cluster.nodes[leader].client().ask("EXISTS count0 count1 count2"), ":2");
}

#[test]
fn a_redis_cluster_port_shows_the_leader_as_the_master_of_all_other_nodes() {
    let mut nodes = Vec::new();
    (0..3).for_each(|_| nodes.push(new_node(&nodes, &["--redis-port", "6390", "--redis-cluster"])));
    let mut cluster = Cluster::of(nodes);
    for replicas in [2, 1] {
        let leader = cluster.leader();
        let master = format!(" {}:6390@", cluster.nodes[leader].address().ip());
        for node in cluster.up() {
            let ask = |commands: &str| {
                let mut socket = TcpStream::connect((node.address().ip(), 6390)).unwrap();
                socket.write_all(format!("{commands}\r\nQUIT\r\n").as_bytes()).unwrap();
                std::io::read_to_string(socket).unwrap()
            };
            wait_for("the map", || {
                let is_master = |line: &str| line.contains(&master) && line.ends_with(" 0-16383");
                ask("CLUSTER NODES").lines().any(is_master)
                    && ask("CLUSTER NODES").matches("slave ").count() == replicas
                    && ask("CLUSTER SLOTS").matches(":6390").count() == 1 + replicas
                    && ask("CLUSTER SHARDS").matches("\nreplica\r").count() == replicas
            });
            let replies = ask("SET a 1\r\nCLUSTER COUNTKEYSINSLOT 15495\r\nKEYS *");
            assert_eq!(Vec::from_iter(replies.lines()), ["+OK", ":1", "*1", "$1", "a", "+OK"]);
        }
        if replicas == 2 {
            assert!(cluster.nodes[leader].leave().0.success());
        }
    }
}

#[test]
fn http_says_that_a_write_without_a_leader_has_had_no_effect() {
    let port = free_port();
    let mut node = new_node(&[], &["--http-port", &port.to_string(), "--operation-timeout", "1s"]);
    node.start();
    let mut stream = TcpStream::connect((node.address().ip(), port)).unwrap();
    let request = b"DELETE /cache/key HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n";
    stream.write_all(request).unwrap();
    let reply = std::io::read_to_string(stream).unwrap();
    assert!(reply.starts_with("HTTP/1.1 503") && reply.contains("has had no effect"), "{reply}");
}
