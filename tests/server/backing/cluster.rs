//! Tests backed keys in clusters.

use ringlane_harness::cluster::{Cluster, Node};
use ringlane_harness::wait_for;
use ringlane_types::backing::WorkKind::{Delete, Store};

use super::sidecar::Sidecar;
use super::{BACKED, assert_lines, assert_refused, begin};
use crate::snapshots::redis;

pub const THREE_COPIES: [&str; 6] =
    ["--replicas", "3", "--write-quorum", "2", "--read-quorum", "2"];

fn form(count: usize, flags: &[&str]) -> Cluster {
    Cluster::form(count, &[&BACKED, flags].concat())
}

pub fn check_all(cluster: &Cluster) {
    let addresses = cluster.addresses();
    let (pair, mut sidecar) = ([addresses[0], addresses[1]], Sidecar::of(&addresses));
    super::check_write_behind(pair, &mut sidecar);
    super::check_write_through(pair, &mut sidecar);
    super::check_read_through(&addresses, &mut sidecar);
}

#[test]
fn any_node_of_a_replicated_cluster_serves_backed_keys() {
    check_all(&form(4, &THREE_COPIES));
}

#[test]
fn any_node_of_a_cluster_without_replicas_serves_backed_keys() {
    check_all(&form(3, &["--replicas", "1"]));
}

/// Executes transactions and scripts through each node, with a hash tag of its own.
pub fn check_transactions(cluster: &Cluster, is_mset_atomic: bool) {
    let mut sidecar = Sidecar::of(&cluster.addresses());
    for node in &cluster.nodes {
        let tagged = |text: &str| text.replace('#', &format!("{{{}}}", node.id));
        let send = |commands: &str| begin(node.address(), &tagged(commands));
        let ask = |command: &str| redis(&mut node.client(), &tagged(command));
        for (command, part) in [("INCR b:#cold", "read it first"), ("SET t:#1 1", "of its own")] {
            let mut client = send(&format!("MULTI;SET #plain 1;SET b:#1 1;{command};EXEC"));
            assert_lines(&mut client, "+OK +QUEUED +QUEUED +QUEUED");
            assert_refused(client.line(), part);
        }
        let increment = "EVAL return(redis.call('INCR',KEYS[1])) 1";
        assert_refused(ask(&format!("{increment} b:#cold")), "read it first");
        assert_refused(ask("EVAL return(redis.call('SET',KEYS[1],1)) 1 t:#1"), "of its own");
        assert_refused(ask("RENAME b:#cold #plain"), "read it first");
        assert_refused(ask("MSETNX b:#1 1 b:#2 2"), "SET with NX");
        assert_eq!(ask("GET #plain"), "$-1");
        if is_mset_atomic {
            assert_refused(ask("MSET t:#1 1 t:#2 2"), "of its own");
        }
        assert_eq!(sidecar.take(), []);

        let mut client = send("MSET b:#1 1 b:#2 2;MULTI;INCR b:#1;RENAME b:#2 b:#3;EXEC");
        assert_lines(&mut client, "+OK +OK +QUEUED +QUEUED *2 :2 +OK");
        assert_eq!(ask(&format!("{increment} b:#1")), ":3");
        let taken = sidecar.take_all(3);
        let rows = Vec::from_iter(taken.iter().map(|it| (it.kind, &*it.value)));
        assert_eq!(rows, [(Store, "3"), (Delete, ""), (Store, "2")]);
        taken.iter().for_each(|work| _ = sidecar.commit(work));

        // A rollback keeps the dirty record that the transaction has replaced.
        let mut client = send("SET b:#1 4;MULTI;SET b:#1 5;INCR b:#cold;EXEC");
        assert_lines(&mut client, "+OK +OK +QUEUED +QUEUED");
        assert_refused(client.line(), "read it first");
        let work = sidecar.expect(Store, &tagged("b:#1"), "4");
        sidecar.commit(&work);

        let read = "MULTI;GET b:#1;EXEC";
        let mut client = send(&format!("WATCH b:#cold;{read};WATCH b:#cold;SET b:#cold 1;{read}"));
        assert_lines(&mut client, "+OK +OK +QUEUED *1 $1 4 +OK +OK +OK +QUEUED *-1");
        wait_for("a flush", || {
            sidecar.take().iter().for_each(|work| _ = sidecar.commit(work));
            ask("FLUSHALL") == "+OK"
        });
    }
}

#[test]
fn transactions_of_a_replicated_cluster_give_the_right_result_or_name_a_remedy() {
    check_transactions(&form(4, &THREE_COPIES), true);
}

#[test]
fn transactions_of_a_cluster_without_replicas_give_the_right_result_or_name_a_remedy() {
    check_transactions(&form(2, &["--replicas", "1"]), false);
}

#[test]
fn a_replica_hands_out_the_dirty_records_of_a_dead_node() {
    let mut cluster = Cluster::form(3, &[&BACKED[..], &THREE_COPIES].concat());
    let addresses = cluster.addresses();
    assert_lines(&mut begin(addresses[0], "SET b:1 1;MULTI;DEL b:2;EXEC"), "+OK +OK +QUEUED *1 :0");
    cluster.nodes[0].kill();
    let mut sidecar = Sidecar::of(&addresses[1..]);
    let taken = sidecar.take_all(2);
    assert_eq!([taken[0].kind, taken[1].kind], [Store, Delete]);
}

#[test]
fn a_new_node_receives_dirty_records() {
    let mut cluster = Cluster::form(1, &[&BACKED[..], &["--replicas", "1"]].concat());
    let mut client = cluster.nodes[0].client();
    (0..20).for_each(|number| client.store(&format!("b:{number}"), b"1"));
    cluster.grow();
    cluster.wait_ready();
    assert!(cluster.nodes[0].leave().0.success());
    Sidecar::of(&[cluster.nodes[1].address()]).take_all(20);
}

#[test]
fn a_node_with_other_prefixes_is_refused() {
    let cluster = Cluster::form(1, &BACKED);
    let mut other = Node::new("other", Some(&cluster.nodes[0]), &BACKED[..2]);
    other.spawn();
    wait_for("the refusal", || other.log().contains("--backed"));
}

#[test]
fn a_former_replica_learns_of_the_commit_of_its_dirty_records() {
    let mut cluster = form(1, &["--replicas", "1"]);
    let mut client = cluster.nodes[0].client();
    (0..20).for_each(|number| client.store(&format!("b:{number}"), b"1"));
    cluster.grow();
    cluster.wait_ready();
    let (mut sidecar, mut moved) = (Sidecar::of(&[cluster.nodes[1].address()]), Vec::new());
    wait_for("the new node's work", || {
        moved = sidecar.take();
        !moved.is_empty()
    });
    moved.iter().for_each(|work| _ = sidecar.commit(work));
    // This read's reply follows the reports on their link.
    assert_lines(&mut begin(cluster.nodes[0].address(), &format!("GET {}", moved[0].key)), "$1 1");
    Sidecar::of(&[cluster.nodes[0].address()]).take_all(20 - moved.len());
}
