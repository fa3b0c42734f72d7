//! Tests backed keys on the replicated log.

use std::net::TcpStream;

use ringlane_harness::cluster::{Cluster, Node, REPLICATED_LOG};
use ringlane_harness::{Client, http, loopback, scratch_dir, wait_for};
use ringlane_types::backing::WorkKind::{Delete, Store};

use super::cluster::{check_all, check_transactions};
use super::sidecar::Sidecar;
use super::{BACKED, assert_lines, assert_waits, begin};

fn form(flags: &[&str]) -> Cluster {
    Cluster::form_log(3, &[&BACKED[..], &["--cpus", "{cpu},{cpu}"], flags].concat())
}

fn dirty_items(node: &Node) -> usize {
    let mut admin = Client::new(TcpStream::connect(node.admin_address()).unwrap());
    let page = String::from_utf8(http::ask(&mut admin, "GET /metrics", "", b"").body).unwrap();
    page.lines().find_map(|it| it.strip_prefix("ringlane_dirty_items ")).unwrap().parse().unwrap()
}

#[test]
fn any_node_serves_backed_keys_and_no_follower_copies_for_them() {
    let cluster = form(&[]);
    let copies =
        || cluster.up().map(|node| node.log().matches("copying all keys").count()).sum::<usize>();
    let before = copies();
    check_transactions(&cluster, false);
    check_all(&cluster);
    assert_eq!(begin(cluster.nodes[0].address(), "WAIT 2 0").line(), ":2");
    assert_eq!(copies(), before);
}

#[test]
fn the_next_leader_hands_out_only_what_the_database_lacks() {
    let mut cluster = form(&[]);
    let (leader, mut sidecar) = (cluster.leader(), Sidecar::of(&cluster.addresses()));
    let mut client =
        begin(cluster.nodes[leader].address(), "SET b:1 1;SET b:2 2;SET b:3 3;MULTI;DEL b:4;EXEC");
    assert_lines(&mut client, "+OK +OK +OK +OK +QUEUED *1 :0");
    let taken = sidecar.take_all(4);
    assert!(taken.iter().all(|work| work.wire / 2 == leader));
    sidecar.commit(&taken[0]);
    sidecar.reject(&taken[1], "refused");
    wait_for("the reports to arrive", || cluster.up().all(|node| dirty_items(node) == 2));

    cluster.nodes[leader].kill();
    let mut sidecar = Sidecar::of(&cluster.addresses());
    let again = sidecar.take_all(2);
    assert_eq!([again[0].kind, again[1].kind], [Store, Delete]);
    assert_eq!([again[0].version, again[1].version], [taken[2].version, taken[3].version]);
    let mut client = begin(cluster.addresses()[0], "GET b:1;GET b:2");
    sidecar.load("b:2", Some("row"));
    assert_lines(&mut client, "$1 1 $3 row");
}

#[test]
fn a_handover_waits_for_a_write_through() {
    let mut cluster = form(&["--operation-timeout", "20s"]);
    let (leader, mut sidecar) = (cluster.leader(), Sidecar::of(&cluster.addresses()));
    let follower = cluster.nodes[(leader + 1) % 3].address();
    let mut writers = Vec::from_iter((0..8).map(|key| begin(follower, &format!("SET t:{key} v"))));
    let taken = sidecar.take_all(8);
    cluster.nodes[leader].process().signal("TERM");
    let mut next = None;
    wait_for("the leader to hold commands back", || {
        let client = next.insert(begin(follower, "INCR count"));
        client.socket().set_read_timeout(Some(std::time::Duration::from_millis(300))).unwrap();
        client.socket().peek(&mut [0]).is_err()
    });
    assert_waits(&writers[0]);
    taken.iter().for_each(|work| _ = sidecar.commit(work));
    writers.iter_mut().for_each(|writer| assert_lines(writer, "+OK"));
    wait_for("the leader to stop", || cluster.nodes[leader].exit_code().is_some());
}

#[test]
fn a_copy_keeps_a_long_value_dirty_and_a_restart_brings_no_orphan_back() {
    let directory = scratch_dir("backed-copies").display().to_string();
    let mut nodes = Vec::new();
    for id in ["n0", "n1", "n2"] {
        let flags = format!(
            "--replicas 3 --write-quorum 2 --read-quorum 2 -t 1 -m 32 --fsync always --log-dir {directory}/{id}"
        );
        let flags = Vec::from_iter(flags.split(' ').chain(BACKED));
        nodes.push(Node::new_at(loopback(), &REPLICATED_LOG, id, nodes.first(), &flags));
    }
    let mut cluster = Cluster::of(nodes);
    let (leader, follower) = (cluster.leader(), if cluster.leader() == 2 { 1 } else { 2 });
    let (address, long) = (cluster.nodes[leader].address(), "v".repeat(5000));
    assert_lines(
        &mut begin(address, &format!("SET b:long {long} EX 900;SET b:gone 1;WAIT 2 0")),
        "+OK +OK :2",
    );
    let mut sidecar = Sidecar::of(&[address]);
    let taken = sidecar.take_all(2);

    // The follower misses a rejection, and then more than the backlog holds.
    cluster.nodes[follower].kill();
    sidecar.reject(&taken[0], "refused");
    let mut client = cluster.nodes[leader].client();
    (0..10).for_each(|_| client.store("filler", &[b'x'; 900_000]));
    for _ in 0..2 {
        cluster.nodes[follower].start();
        cluster.wait_ready();
        assert_lines(&mut begin(address, "WAIT 2 0"), ":2");
        assert_eq!(dirty_items(&cluster.nodes[follower]), 1);
        cluster.nodes[follower].kill();
    }
    assert_eq!(cluster.nodes[follower].log().matches("copying all keys").count(), 2);
}
