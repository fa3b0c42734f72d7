//! Tests that `warm`, `snapshot import` and `snapshot export` report what they leave out, and when they fail for it.

use std::io::Write;
use std::net::{SocketAddr, TcpStream};
use std::os::unix::fs::OpenOptionsExt;

use ringlane_harness::cluster::{Cluster, Node};
use ringlane_harness::{
    Client, Process, Server, free_port, reference, ringlane, ringlane_by, wait_for,
};

use super::contents::{LIBRARY, call, run_all};
use super::moving::start_follower;
use super::{assert_refused, plain_node, succeed, warm};
use crate::lifecycle::scratch;
use crate::snapshots::{converse, fill, run, start, stop, text};

/// Creates a user with these restrictions, and returns its login file.
pub(super) fn limited_user(server: &Server, name: &str, rules: &str) -> String {
    let user = format!("ACL SETUSER mover reset on >secret ~* +@all {rules}");
    run_all(&mut server.connect(), &[&user]);
    login_file(name)
}

fn login_file(name: &str) -> String {
    private_file(name, "mover:secret")
}

fn private_file(name: &str, content: &str) -> String {
    let path = scratch(name).join("file");
    let file = std::fs::File::options().write(true).create_new(true).mode(0o600).open(&path);
    file.unwrap().write_all(content.as_bytes()).unwrap();
    text(&path).into()
}

/// The two primaries of a Redis Cluster, with the keys `b` and `a`.
pub(super) fn redis_cluster(name: &str) -> Option<[Server; 2]> {
    let (directory, buses) = (scratch(name), [(); 2].map(|()| free_port().to_string()));
    let [one, other] = buses.each_ref().map(|bus| {
        let flags = ["--cluster-enabled", "yes", "--cluster-port", bus, "--dir", text(&directory)];
        reference::redis(&[&flags[..], &["--cluster-config-file", bus]].concat())
    });
    let shards = [one?, other?];
    let meet = format!("CLUSTER MEET 127.0.0.1 {} {}", shards[1].address().port(), buses[1]);
    run_all(&mut shards[1].connect(), &["CLUSTER ADDSLOTSRANGE 8001 16383"]);
    run_all(&mut shards[0].connect(), &["CLUSTER ADDSLOTSRANGE 0 8000", &meet]);
    for (shard, key) in shards.iter().zip(["b", "a"]) {
        wait_for("the cluster", || call(&mut shard.connect(), &["SET", key, "1"]) == ["+OK"]);
    }
    Some(shards)
}

/// Passes the command lines of `warm` and `snapshot import` for this source to `check`.
fn for_both_commands(name: &str, source: &[&str], check: impl Fn(&[&str])) {
    let (server, directory) = (plain_node(), scratch(name));
    let node = server.address().to_string();
    for command in [["warm", "--address", &node], ["snapshot", "import", text(&directory)]] {
        check(&[&command, source].concat());
    }
}

/// Both commands fail with `reason`.
fn assert_incomplete(name: &str, source: &[&str], reason: &str) {
    for_both_commands(name, source, |line| assert_refused(line, reason));
}

/// The command names `reason`, and fails for it only with `--strict`.
#[track_caller]
fn assert_strict_refuses(line: &[&str], reason: &str) {
    assert_refused(&[line, &["--strict"]].concat(), reason);
    assert!(succeed(line).contains(reason), "{line:?}");
}

#[test]
fn a_peer_in_a_cluster_that_denies_select_is_incomplete() {
    let users = "user default on nopass ~* &* +@all\nuser alice on >secret ~* &* +@all\n\
                 user mover on >secret ~* +@all -select\n";
    let cluster = Cluster::form(2, &["--auth-file", &private_file("denied-users", users)]);
    run_all(&mut cluster.nodes[0].client(), &["SELECT 3", "SET key value"]);
    let login = login_file("denied-login");
    for peer in cluster.addresses() {
        let source = ["--peer", &peer.to_string(), "--peer-login-file", &login];
        assert_incomplete("denied-select", &source, "refuses SELECT of database 1, 2, 3");
    }
}

#[test]
fn what_a_peer_withholds_is_reported() {
    let Some(peer) = reference::redis(&[]) else { return };
    let (client, address) = (&mut peer.connect(), peer.address().to_string());
    run_all(client, &["SET key 1"]);
    let login = limited_user(&peer, "withheld-login", "-select -function");
    let source = ["--peer", &address, "--peer-login-file", &login];
    // Nothing is behind those commands yet.
    warm(&plain_node(), &source);
    call(client, &["FUNCTION", "LOAD", LIBRARY]);
    for_both_commands("withheld", &source, |line| {
        assert_strict_refuses(line, "left out library *")
    });
    run_all(client, &["ACL SETUSER mover +function -pttl"]);
    let reason = "left out key key of database 0: NOPERM";
    for_both_commands("withheld", &source, |line| assert_strict_refuses(line, reason));
    run_all(client, &[&format!("REPLICAOF 127.0.0.1 {}", free_port())]);
    let reason = "a replica without its primary";
    for_both_commands("withheld", &source[..2], |line| assert_strict_refuses(line, reason));
}

#[test]
fn a_cluster_whose_dead_member_had_the_only_copies_is_incomplete() {
    let mut cluster = Cluster::form(3, &["-m", "64", "-t", "1"]);
    let [one, other] = [0, 1].map(|at| cluster.nodes[at].address().to_string());
    assert_refused(&["verify", "--address", &one, "--peer", &other], "in its cluster");
    cluster.nodes[2].kill();
    cluster.wait_state(2, "dead");
    let reason = "lacks the keys of its dead members";
    assert_incomplete("dead-member", &["--peer", &one], reason);
    let node = plain_node();
    let (code, said) = run(&["verify", "--address", &node.address().to_string(), "--peer", &one]);
    assert!(code == Some(2) && said.contains(reason), "{code:?}: {said}");
}

#[test]
fn a_node_that_gives_every_key_a_ttl_is_reported_and_cannot_follow() {
    let Some(peer) = reference::redis(&[]) else { return };
    let server = Server::start(&["-t", "1", "-m", "8", "--default-ttl", "3600"]);
    let [node, peer] = [&server, &peer].map(|it| it.address().to_string());
    let line = ["warm", "--address", &node, "--peer", &peer];
    assert_strict_refuses(&line, "expire after 3600 s");
    assert_refused(&[&line[..], &["--follow"]].concat(), "has --default-ttl");
}

#[test]
fn a_part_of_a_redis_cluster_is_incomplete() {
    let Some(shards) = redis_cluster("partial-shards") else { return };
    let [one, other] = shards.each_ref().map(|it| it.address().to_string());
    let reason = format!("add --peer {other}");
    for_both_commands("one-shard", &["--peer", &one], |line| assert_strict_refuses(line, &reason));
    let id = call(&mut shards[1].connect(), &["CLUSTER", "MYID"]).remove(0);
    run_all(&mut shards[0].connect(), &[&format!("CLUSTER SETSLOT 7 MIGRATING {id}")]);
    assert_incomplete("one-shard", &["--peer", &one, "--peer", &other], "have moved meanwhile");
}

#[test]
fn a_node_that_evicts_what_it_is_given_fails_a_strict_copy() {
    let (peer, server) = (plain_node(), Server::start(&["-t", "1", "-m", "8"]));
    fill(&peer, 0..400, 40_000);
    let [node, peer] = [&server, &peer].map(|it| it.address().to_string());
    assert_refused(&["warm", "--address", &node, "--peer", &peer, "--strict"], "has evicted");
}

#[test]
fn a_strict_export_fails_without_a_key_or_the_log_of_a_stopped_node() {
    let directory = scratch("partial-export");
    let (snapshots, file) = (directory.join("snapshots"), directory.join("dump.rdb"));
    let logged = ["--log-dir", text(&snapshots), "--fsync", "always"];
    let server = start(&directory, &logged);
    converse(&server, &[("HSET hash a 1", ":1"), ("SAVE", "+OK")]);
    run_all(&mut server.connect(), &["HEXPIRE hash 1000 FIELDS 1 a"]);
    let export = ["snapshot", "export", text(&snapshots), "--rdb", text(&file)];
    assert!(succeed(&export).contains("only in the log"));
    server.signal("KILL");
    server.ended();
    assert_strict_refuses(&export, "only in the log");
    stop(start(&directory, &logged));
    assert_strict_refuses(&export, "field TTLs need --format");
    succeed(&[&export[..], &["--format", "valkey-9", "--strict"]].concat());
    let server = start(&directory, &logged);
    assert_eq!(server.connect().ask("set flagged 7 0 1\r\nx"), "STORED");
    stop(server);
    assert_strict_refuses(&[&export[..], &["--format", "valkey-9"]].concat(), "client flags");
}

#[test]
fn what_modules_have_saved_beside_values_is_reported_unless_it_is_empty() {
    let file = scratch("module-data-file").join("dump.rdb");
    let source = ["--rdb", text(&file)];
    for (head, reason) in [
        (&b"\xf7\x81\x45\xe2\x52\x38\xdf\x91\x2c\x03\x02\x01"[..], "module type ReJSON-RL is left"),
        (b"\xf3\x01....", "attached to keys is left out"),
    ] {
        let write = |count: u8| {
            let parts = [b"REDIS0014", head, &[2, count, 0], b"\0\x01k\x01v\xff", &[0; 8]];
            std::fs::write(&file, parts.concat()).unwrap();
        };
        write(0);
        assert_eq!(warm(&plain_node(), &[&source[..], &["--strict"]].concat()), "1 stored\n");
        write(1);
        for_both_commands("module-data", &source, |line| assert_strict_refuses(line, reason));
    }
}

#[track_caller]
fn assert_fails(mut process: Process, reason: &str) {
    assert!(
        process.wait().code() == Some(1) && process.log().contains(reason),
        "{}",
        process.log()
    );
}

#[test]
fn a_follower_of_a_shard_fails_unless_its_slots_are_known_to_have_stayed() {
    let Some([shard, _other]) = redis_cluster("unchecked-shards") else { return };
    let (login, address) = (limited_user(&shard, "unchecked-login", ""), shard.address());
    run_all(&mut shard.connect(), &["CONFIG SET repl-diskless-sync no"]);
    // The string "v", as MIGRATE delivers it.
    let arrival =
        r#"RESTORE-ASKING b 0 "\x00\x01\x76\x09\x00\x41\xfa\x9f\x7e\x4d\xbe\xe9\x7f" REPLACE"#;
    for (flags, command, reason) in [
        (&[][..], arrival, "have moved meanwhile"),
        (&[], "ACL SETUSER mover -cluster", "have moved (NOPERM"),
        (&["--strict"], "SET b 2", "allow +cluster|nodes"),
    ] {
        let source = ["--peer", &address.to_string(), "--peer-login-file", &login];
        let server = plain_node();
        let mut follower = start_follower(&server, &[&source, flags].concat());
        follower.wait_for_log("following");
        assert_eq!(shard.connect().ask(command), "+OK");
        follower.signal("INT");
        assert_fails(follower, reason);
    }
}

#[test]
fn a_follower_refuses_a_cluster_with_a_key_in_any_database_of_any_node() {
    let Some(peer) = reference::redis(&[]) else { return };
    let cluster = Cluster::form(2, &["-m", "64", "-t", "1"]);
    run_all(&mut cluster.nodes[0].client(), &["SELECT 3", "SET key value"]);
    for node in cluster.addresses() {
        assert_fails(start_warm(node, peer.address(), &["--follow"]), "needs an empty node");
    }
}

fn start_warm(node: SocketAddr, peer: SocketAddr, flags: &[&str]) -> Process {
    let line = ["warm", "--address", &node.to_string(), "--peer", &peer.to_string()];
    Process::spawn(ringlane().args(line).args(flags))
}

#[test]
fn a_member_that_dies_and_returns_during_a_transfer_is_noticed_on_either_side() {
    let mut cluster = Cluster::form(3, &["-m", "64", "-t", "1", "--eviction", "none"]);
    let (source, target, member) = (plain_node(), plain_node(), cluster.nodes[0].address());
    fill(&source, 0..20, 1);
    for is_killed in [false, true] {
        let count = |client: &mut Client| client.ask("DBSIZE")[1..].parse::<usize>().unwrap();
        let mut clients = [target.connect(), cluster.nodes[0].client()];
        clients.iter_mut().for_each(|client| run_all(client, &["FLUSHALL"]));
        (0..20).for_each(|key| run_all(&mut clients[1], &[&format!("SET own:{key} 1")]));
        let out = start_warm(target.address(), member, &["--rate", "20"]);
        wait_for("the first key", || count(&mut clients[0]) > 0);
        out.signal("STOP");
        let into = start_warm(member, source.address(), &["--rate", "20", "--strict"]);
        wait_for("the first key", || count(&mut clients[1]) > 20);
        into.signal("STOP");
        if is_killed {
            cluster.nodes[2].kill();
            cluster.nodes[2].start();
        } else {
            cluster.nodes[2].freeze();
            cluster.wait_state(2, "dead");
            cluster.nodes[2].resume();
        }
        cluster.wait_ready();
        [&out, &into].iter().for_each(|it| it.signal("CONT"));
        assert_fails(out, "were down meanwhile");
        assert_fails(into, "was down meanwhile");
    }
}

#[test]
fn evictions_on_another_member_fail_a_strict_copy() {
    let large = Node::new("large", None, &["-m", "64", "-t", "1"]);
    let small = Node::new("small", Some(&large), &["-m", "8", "-t", "1"]);
    let (cluster, peer) = (Cluster::of(vec![large, small]), plain_node());
    fill(&peer, 0..700, 40_000);
    let warming = start_warm(cluster.nodes[0].address(), peer.address(), &["--strict"]);
    assert_fails(warming, "has evicted");
    assert_eq!(cluster.nodes[0].client().stats()["evictions"], "0");
}

#[test]
fn a_scan_of_replicas_that_need_not_agree_is_reported() {
    let cluster = Cluster::form(2, &["-m", "64", "-t", "1", "--replicas", "2"]);
    let source = ["--peer", &cluster.nodes[0].address().to_string()];
    for_both_commands("weak-listing", &source, |line| assert_strict_refuses(line, "is not strict"));
}

#[test]
fn a_library_that_the_node_has_with_other_code_is_reported() {
    let (server, peer) = (plain_node(), plain_node());
    let [node, source] = [&server, &peer].map(|it| it.address().to_string());
    let line = ["warm", "--address", &node, "--peer", &source];
    let load = |code| call(&mut peer.connect(), &["FUNCTION", "LOAD", "REPLACE", code]);
    assert_eq!(load(LIBRARY), ["lib"]);
    for outcome in ["1 stored", "1 already there"] {
        assert!(succeed(&[&line[..], &["--strict"]].concat()).contains(outcome));
    }
    let changed = LIBRARY.replace("return 1", "return 2");
    assert_eq!(load(&changed), ["lib"]);
    assert_strict_refuses(&line, "other code");
}

#[test]
fn a_strict_cluster_that_restarts_without_its_data_fails_a_follower() {
    let directory = scratch("strict-restart");
    let flags = ["--dir", text(&directory), "--repl-diskless-sync", "no"];
    let Some(peer) = reference::redis(&flags) else { return };
    let quorums = ["--replicas", "2", "--write-quorum", "2", "--read-quorum", "1"];
    let mut cluster = Cluster::form(2, &[&["-m", "64", "-t", "1"][..], &quorums].concat());
    run_all(&mut peer.connect(), &["SET key 1"]);
    let mut follower = start_warm(cluster.nodes[0].address(), peer.address(), &["--follow"]);
    follower.wait_for_log("following");
    follower.signal("STOP");
    cluster.nodes.iter_mut().for_each(Node::kill);
    cluster.nodes.iter_mut().for_each(Node::start);
    cluster.wait_ready();
    ["INT", "CONT"].into_iter().for_each(|name| follower.signal(name));
    assert_fails(follower, "was down meanwhile");
}

fn has_listed_libraries(client: &mut Client) -> bool {
    call(client, &["INFO", "commandstats"])[0].contains("function|list")
}

/// Starts `verify` on two empty servers, and pauses it after it has surveyed them.
fn pause_verify(node: SocketAddr, peer: &Server) -> Process {
    // The command reads a library that differs again after the tolerance.
    let client = &mut peer.connect();
    assert_eq!(call(client, &["FUNCTION", "LOAD", LIBRARY]), ["lib"]);
    let [address, source] = [node, peer.address()].map(|it| it.to_string());
    let line = ["verify", "--address", &address, "--peer", &source, "--tolerance", "5s"];
    let mut with_output_in_log = ringlane_by(&["sh", "-c", r#"exec "$0" "$@" >&2"#]);
    let verifying = Process::spawn(with_output_in_log.args(line));
    // It must not be paused between connecting to the node and asking it.
    let at_node = &mut Client::new(TcpStream::connect(node).unwrap());
    wait_for("both listings", || has_listed_libraries(client) && has_listed_libraries(at_node));
    verifying.signal("STOP");
    run_all(client, &["FUNCTION FLUSH"]);
    verifying
}

#[track_caller]
fn assert_notices_outage(mut verifying: Process) {
    verifying.signal("CONT");
    assert_eq!(verifying.wait().code(), Some(2), "{}", verifying.log());
    assert!(verifying.log().contains("were down meanwhile"), "{}", verifying.log());
}

#[test]
fn verify_is_incomplete_if_a_member_of_the_node_was_down() {
    let Some(peer) = reference::redis(&[]) else { return };
    let mut cluster = Cluster::form(3, &["-m", "64", "-t", "1"]);
    let verifying = pause_verify(cluster.nodes[0].address(), &peer);
    cluster.nodes[2].kill();
    cluster.nodes[2].start();
    cluster.wait_ready();
    assert_notices_outage(verifying);
}

#[test]
fn a_follower_of_a_shard_refuses_a_node_with_a_key_of_its_slots() {
    let Some([shard, _other]) = redis_cluster("used-slots") else { return };
    run_all(&mut shard.connect(), &["CONFIG SET repl-diskless-sync no", "DEL b"]);
    let (server, source) = (plain_node(), ["--peer", &shard.address().to_string()]);
    run_all(&mut server.connect(), &["SET a other"]);
    start_follower(&server, &source).wait_for_log("following");
    run_all(&mut server.connect(), &["SET b stale"]);
    assert_fails(start_follower(&server, &source), "such as b");
}

#[test]
fn verify_is_incomplete_if_the_node_has_restarted() {
    let Some(peer) = reference::redis(&[]) else { return };
    let flags = ["-t", "1", "-m", "8"];
    let server = Server::listening(&flags);
    let (address, verifying) = (server.address(), pause_verify(server.address(), &peer));
    stop(server);
    let _restarted = Server::listening_on(address.port(), &flags);
    assert_notices_outage(verifying);
}

#[test]
fn a_follower_doubts_replicas_that_need_not_agree() {
    let directory = scratch("weak-target");
    let flags = ["--dir", text(&directory), "--repl-diskless-sync", "no"];
    let Some(peer) = reference::redis(&flags) else { return };
    let cluster = Cluster::form(2, &["-m", "64", "-t", "1", "--replicas", "2"]);
    let start = |flags| start_warm(cluster.nodes[0].address(), peer.address(), flags);
    assert_fails(start(&["--follow", "--strict"]), "is not strict");
    let mut follower = start(&["--follow"]);
    follower.wait_for_log("following");
    follower.signal("INT");
    assert!(follower.wait().success() && follower.log().contains("is not strict"));
}
