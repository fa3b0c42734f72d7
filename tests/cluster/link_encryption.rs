//! Tests clusters with a cluster key: the traffic that an eavesdropper sees, and key rotation.

use ringlane_harness::cluster::{Cluster, Node};
use ringlane_harness::wait_for;

use crate::admin::{key_file, refused, ringlane};
use crate::load::{Load, Plan};
use crate::network_latency::behind_relay;
use crate::{LONG_TIMEOUTS, THREE_COPIES};

#[test]
fn an_eavesdropper_sees_keys_and_values_only_without_a_key() {
    let key = ["--cluster-key-file", &key_file("sealed", "a secret that all nodes share")];
    for flags in [&[][..], &key] {
        let (cluster, relay) = behind_relay(0..1, &[flags, &LONG_TIMEOUTS].concat());
        for value in [b"a short value".to_vec(), b"a long value".repeat(50_000)] {
            cluster.nodes[0].client().store("a-telling-key", &value);
            assert_eq!(cluster.nodes[1].client().fetch("a-telling-key"), Some(value));
        }
        for secret in ["a-telling-key", "a short value", "a long value"] {
            assert_eq!(relay.has_heard(secret.as_bytes()), flags.is_empty(), "{secret}");
        }
    }
}

#[test]
fn the_key_changes_under_load_and_the_old_one_opens_nothing() {
    const SECRETS: [&str; 2] = ["the secret of last year", "the secret of this year"];
    let (old, new) = (key_file("old", SECRETS[0]), key_file("new", SECRETS[1]));
    let own = ["--cluster-key-file", &key_file("rotated", SECRETS[0])];
    let mut cluster = Cluster::form(3, &[&THREE_COPIES[..], &own].concat());
    let admins: Vec<String> = cluster.nodes.iter().map(Node::admin_address).collect();
    let rotate = |admins: &[String]| {
        let files = ["--old-key-file", &old, "--cluster-key-file", &new];
        let command = ["cluster", "rotate-key", "--admin", &admins.join(",")];
        let output = ringlane(&[command, files].concat());
        String::from_utf8([output.stdout, output.stderr].concat()).expect("UTF-8")
    };
    let plan = Plan { clients: 3, keys: 50, may_miss: false };
    let load = Load::start("rotation", &cluster.addresses(), plan);
    assert!(rotate(&admins).contains("does not hold the new key"));
    key_file("rotated", SECRETS[1]);
    assert!(rotate(&admins[..2]).contains("n2 would be locked out"));
    for _ in 0..2 {
        let reported = rotate(&admins);
        assert!(reported.starts_with("all 3 nodes use the new key"), "{reported}");
        load.run_for_requests(500);
    }
    let outcome = load.stop();
    outcome.assert_truthful();
    assert_eq!(outcome.errors, []);

    let stale = ["--cluster-key-file", &old];
    let refusal = refused(&cluster.nodes[0], &[&["reweight", "n0", "2"], &stale[..]].concat());
    assert!(refusal.contains("no proof"), "{refusal}");
    let flags = [&THREE_COPIES[..], &stale, &["-m", "64", "-t", "1"]].concat();
    let mut outsider = Node::new("outsider", Some(&cluster.nodes[0]), &flags);
    outsider.start();
    let reason = ringlane_cluster_types::fingerprint::GossipRefusal::Key.sentence();
    wait_for("the old key to be refused", || cluster.nodes[0].log().contains(reason));
    cluster.grow();
    cluster.wait_ready();
}
