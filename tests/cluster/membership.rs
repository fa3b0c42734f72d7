//! Tests nodes that leave, join or are refused, under load.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use ringlane_harness::cluster::{CLUSTER_PORT, Cluster, Node};
use ringlane_harness::{loopback, wait_for};

use crate::THREE_COPIES;
use crate::load::{Load, Plan};

const PLAN: Plan = Plan { clients: 4, keys: 60, may_miss: false };

/// Longest time a node may take to leave.
const LEAVE_MAX: Duration = Duration::from_secs(5);
/// Longer than a leaving node waits for the other nodes by default.
const AGAIN_AFTER: Duration = Duration::from_secs(4);

fn a_node_leaves_and_takes_nothing_with_it(name: &str, flags: &[&str]) {
    let mut cluster = Cluster::form(3, flags);
    let others = cluster.addresses()[..2].to_vec();
    let load = Load::start(name, &others, PLAN);
    load.run_for_requests(1000);
    let (status, after) = cluster.nodes[2].leave();
    println!("left after {after:?}");
    let said = cluster.nodes[2].log();
    assert_eq!(status.code(), Some(0), "{said}");
    assert!(said.contains("everything they needed"), "{said}");
    load.run_without_failure(1500);
    let outcome = load.stop();
    outcome.assert_truthful();
    for node in others {
        outcome.account(node, false);
    }
}

#[test]
fn a_node_hands_over_its_keys_before_it_leaves() {
    a_node_leaves_and_takes_nothing_with_it("leave-one", &[]);
}

#[test]
fn a_leaving_node_serves_its_own_clients_until_it_closes_them() {
    let cluster = Cluster::form(3, &THREE_COPIES);
    let mut client = cluster.nodes[2].client();
    ringlane_harness::signal(cluster.nodes[2].pid(), "TERM");
    let mut replies = Vec::new();
    while client.try_send(b"set key 0 0 1\r\nv\r\n")
        && let Some(reply) = client.line_if_open()
    {
        replies.push(reply);
    }
    // A write may meet the change of the roster. Without links all of the last second would fail.
    replies.retain(|reply| reply != "STORED");
    assert!(replies.len() < 5, "{} failed: {}", replies.len(), replies[0]);
}

#[test]
fn a_node_leaves_two_with_three_copies() {
    a_node_leaves_and_takes_nothing_with_it("leave-three", &THREE_COPIES);
}

#[test]
fn a_node_waits_for_others_as_long_as_it_is_told_to_and_not_after_a_second_signal() {
    let flags = ["--leave-timeout", "1h", "--rebalance-rate", "1MiB"];
    let mut cluster = Cluster::form(2, &flags);
    let mut client = cluster.nodes[0].client();
    let value = vec![b'v'; 100_000];
    (0..200).for_each(|number| client.store(&format!("large-{number}"), &value));
    let left = std::thread::scope(|scope| {
        let leaving = &mut cluster.nodes[1];
        let pid = leaving.pid();
        let again = scope.spawn(move || {
            std::thread::sleep(AGAIN_AFTER);
            ringlane_harness::signal(pid, "TERM");
        });
        let left = leaving.leave();
        again.join().expect("a signal was sent");
        left
    });
    let said = cluster.nodes[1].log();
    assert_eq!(left.0.code(), Some(0), "{said}");
    assert!((AGAIN_AFTER..LEAVE_MAX * 2).contains(&left.1), "left after {:?}:\n{said}", left.1);
    assert!(said.contains("are lost (see --leave-timeout)"), "{said}");
    // It has served and given what it could meanwhile.
    let lost = (0..200).filter(|number| client.fetch(&format!("large-{number}")).is_none()).count();
    assert!((1..100).contains(&lost), "{lost} of 200 are lost");
}

#[test]
fn a_persistent_node_says_that_the_items_which_nobody_has_copied_are_in_its_files() {
    let directories = ["n0", "n1"].map(|id| ringlane_harness::scratch_dir(&format!("saved-{id}")));
    let flags = |at: usize| {
        let slow = ["--leave-timeout", "200ms", "--rebalance-rate", "1MiB"];
        [&slow[..], &["--snapshot-dir", directories[at].to_str().unwrap()]].concat()
    };
    let first = Node::new("n0", None, &flags(0));
    let second = Node::new("n1", Some(&first), &flags(1));
    let mut cluster = Cluster::of(vec![first, second]);
    let mut client = cluster.nodes[0].client();
    (0..200).for_each(|number| client.store(&format!("large-{number}"), &[b'v'; 100_000]));
    assert!(cluster.nodes[1].leave().0.success());
    let said = cluster.nodes[1].log();
    assert!(said.contains("stay only in this node's saved data"), "{said}");
}

#[test]
fn nodes_that_name_only_each_other_form_a_cluster() {
    let places = [loopback(), loopback(), loopback()];
    let node = |own: usize| {
        let others = (0..places.len()).filter(|at| *at != own);
        let join: Vec<String> = others.map(|at| format!("{}:{CLUSTER_PORT}", places[at])).collect();
        let flags = ["-m", "64", "-t", "1", "--join", &join.join(",")];
        let flags = [&flags[..], &THREE_COPIES].concat();
        Node::new_at(places[own], &[], &format!("n{own}"), None, &flags)
    };
    let begun = Instant::now();
    let cluster = Cluster::of((0..places.len()).map(node).collect());
    println!("formed after {:?}", begun.elapsed());
    let mut client = cluster.nodes[2].client();
    client.store("key", b"value");
    assert_eq!(cluster.nodes[0].client().fetch("key").as_deref(), Some(&b"value"[..]));
}

fn a_fourth_node_takes_its_part(name: &str, flags: &[&str], share: std::ops::Range<f64>) {
    let mut cluster = Cluster::form(3, flags);
    let plan = Plan { keys: 250, ..PLAN };
    let load = Load::start(name, &cluster.addresses(), plan);
    load.run_for_requests(500);
    let joined = Instant::now();
    cluster.grow();
    cluster.wait_ready();
    println!("joined and filled after {:?}", joined.elapsed());
    load.run_without_failure(500);
    let outcome = load.stop();
    outcome.assert_truthful();
    for node in cluster.addresses() {
        outcome.account(node, false);
    }
    let items = cluster.nodes[3].client().stats()["curr_items"].parse::<f64>().expect("a number");
    let held = items / (plan.clients as f64 * plan.keys as f64);
    assert!(share.contains(&held), "the fourth holds {held} of the keys, not {share:?}");
}

#[test]
fn a_fourth_node_takes_a_quarter_and_no_read_misses() {
    a_fourth_node_takes_its_part("join-one", &[], 0.15..0.40);
}

#[test]
fn a_fourth_node_takes_three_quarters_of_three_copies() {
    a_fourth_node_takes_its_part("join-three", &THREE_COPIES, 0.60..0.90);
}

fn key_file(name: &str, contents: &str) -> PathBuf {
    let path = Path::new(env!("CARGO_TARGET_TMPDIR")).join(name);
    std::fs::write(&path, contents).expect("the scratch directory is writable");
    std::fs::set_permissions(&path, Permissions::from_mode(0o600)).expect("it is ours");
    path
}

#[test]
fn outsiders_are_refused_with_a_reason_and_the_cluster_goes_on() {
    let (ours, theirs) = (
        key_file("ours.key", "a secret of all of them\n"),
        key_file("theirs.key", "the secret of another cluster\n"),
    );
    let key = |path: &Path| ["--cluster-key-file".into(), path.to_str().expect("UTF-8").to_owned()];
    let (ours, theirs) = (key(&ours), key(&theirs));
    let own = [&*ours[0], &*ours[1]];
    let cluster = Cluster::form(2, &own);
    let load = Load::start("outsiders", &cluster.addresses(), PLAN);
    let parameters = "differ";
    let outsiders: [(&str, Vec<&str>, &str); 4] = [
        (
            "name",
            vec![own[0], own[1], "--cluster-name", "another"],
            "it belongs to another cluster",
        ),
        ("ring", vec![own[0], own[1], "--vnodes", "77"], parameters),
        ("copies", vec![own[0], own[1], "--replicas", "2"], parameters),
        ("key", vec![&*theirs[0], &*theirs[1]], "its cluster key is missing or differs"),
    ];
    for (id, flags, reason) in outsiders {
        let flags = [&["-t", "1", "-m", "64"][..], &flags].concat();
        let mut outsider = Node::new(id, cluster.nodes.first(), &flags);
        outsider.start();
        wait_for(&format!("{reason:?} about {id}"), || {
            let ip = outsider.address().ip().to_string();
            let said = cluster.nodes[0].log();
            said.lines().any(|line| line.contains(&ip) && line.contains(reason))
        });
        assert_eq!(cluster.nodes[0].stat("members"), 2, "{id} was let in");
    }
    load.run_for_requests(500);
    let outcome = load.stop();
    outcome.assert_truthful();
    assert!(outcome.errors.is_empty(), "{:?}", outcome.errors);
}
