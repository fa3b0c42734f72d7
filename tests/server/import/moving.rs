//! Moves data between real Redis or Valkey servers and Ringlane, in each way that there is.

use std::sync::atomic::{AtomicBool, Ordering};

use ringlane_harness::authority::Authority;
use ringlane_harness::cluster::Cluster;
use ringlane_harness::{Client, Process, Server, reference, resp, ringlane, wait_for};

use super::contents::{
    assert_contents, assert_function, call, contents, run_all, store_everything,
};
use super::{assert_refused, import, plain_node, succeed, warm};
use crate::lifecycle::scratch;
use crate::snapshots::{converse, start, stop, text};

type Starter = fn(&[&str]) -> Option<Server>;
const PEERS: [(&str, Starter); 2] = [("redis", reference::redis), ("valkey", reference::valkey_9)];

#[test]
fn every_key_and_function_moves_in_from_a_file_and_from_a_peer() {
    for (name, starter) in PEERS {
        let directory = scratch(&format!("in-{name}"));
        let Some(peer) = starter(&["--dir", text(&directory)]) else { continue };
        store_everything(&peer);
        converse(&peer, &[("SAVE", "+OK")]);
        let (expected, address) = (contents(&peer), peer.address().to_string());
        let tally = format!("{} stored; function libraries: 1 stored\n", expected.len());
        for source in [["--rdb", text(&directory.join("dump.rdb"))], ["--peer", &address]] {
            let (directory, warmed) = (scratch(&format!("in-{name}{}", source[0])), plain_node());
            for said in [import(&directory, &source), warm(&warmed, &source)] {
                assert!(said.contains(&tally), "{name} {source:?}: {said}");
            }
            for server in [start(&directory, &["--snapshot-strict"]), warmed] {
                assert_contents(&server, &expected);
                assert_function(&server);
            }
        }
    }
}

#[test]
fn every_key_and_function_moves_between_two_nodes() {
    let (peer, server) = (plain_node(), plain_node());
    assert!(store_everything(&peer));
    warm(&server, &["--peer", &peer.address().to_string()]);
    assert_contents(&server, &contents(&peer));
    assert_function(&server);
}

#[test]
fn a_peer_in_a_cluster_gives_the_databases_that_only_other_nodes_hold() {
    let cluster = Cluster::form(2, &[]);
    run_all(&mut cluster.nodes[0].client(), &["SELECT 3", "SET key value"]);
    for peer in cluster.addresses() {
        let server = plain_node();
        warm(&server, &["--peer", &peer.to_string()]);
        converse(&server, &[("SELECT 3", "+OK"), ("STRLEN key", ":5")]);
    }
}

#[test]
fn a_peer_without_dump_is_read_in_pages() {
    let Some(peer) = reference::valkey_9(&["--rename-command", "DUMP", ""]) else { return };
    store_everything(&peer);
    let (server, mut expected) = (plain_node(), contents(&peer));
    let said = warm(&server, &["--peer", &peer.address().to_string()]);
    assert!(said.contains("left out key log of database 0: a stream needs DUMP"), "{said}");
    expected.retain(|_, lines| !lines.contains(&"+stream".into()));
    assert_contents(&server, &expected);
}

#[test]
fn what_is_left_out_is_named_with_the_flag_that_admits_it() {
    let (peer, long) = (plain_node(), "x".repeat(2_000_000));
    let commands =
        ["SET long", "RPUSH long-list", "XADD long-log * a"].map(|it| format!("{it} {long}"));
    let client = &mut peer.connect();
    run_all(client, &commands.each_ref().map(String::as_str));
    run_all(client, &["SET short 1", "SELECT 9", "SET far 1"]);
    assert_eq!(call(client, &["FUNCTION", "LOAD", super::contents::LIBRARY]), ["lib"]);
    let limits = ["-m", "64", "-t", "1", "-I", "1m", "--databases", "2", "--scripts", "off"];
    let (server, source) = (Server::start(&limits), ["--peer", &peer.address().to_string()]);
    let said = warm(&server, &source);
    for (name, flag) in [
        ("key long of database 0", "--max-item-size"),
        ("key long-list of database 0", "--max-item-size"),
        ("key long-log of database 0", "--max-item-size"),
        ("key far of database 9", "--databases"),
        ("library lib", "--scripts on"),
    ] {
        assert!(said.lines().any(|line| line.contains(name) && line.contains(flag)), "{said}");
    }
    converse(&server, &[("DBSIZE", ":1")]);
    let said = import(&scratch("long-values"), &source);
    assert!(said.contains("--max-item-size of at least 2MiB"), "{said}");
}

#[test]
fn migrate_moves_every_key_to_a_node_and_to_a_cluster() {
    let cluster = Cluster::form(2, &[]);
    for (name, starter) in PEERS {
        let (Some(peer), server) = (starter(&[]), plain_node()) else { continue };
        store_everything(&peer);
        let (expected, client) = (contents(&peer), &mut peer.connect());
        let entry = cluster.addresses()[0];
        for (database, key) in expected.keys() {
            let database = database.to_string();
            run_all(client, &[&format!("SELECT {database}")]);
            for port in [server.address().port(), entry.port()].map(|port| port.to_string()) {
                let host = if port == entry.port().to_string() { entry } else { server.address() };
                let host = host.ip().to_string();
                let words = ["MIGRATE", &host, &port, key, &database, "20000", "COPY", "REPLACE"];
                assert_eq!(call(client, &words), ["+OK"], "{name}: {key} to {port}");
            }
        }
        assert_contents(&server, &expected);
        let member = &mut cluster.up().last().expect("it has two").client();
        assert_eq!(call(member, &["LLEN", "long-list"]), [":3000"]);
        assert_eq!(call(member, &["XLEN", "log"]), [":338"]);
        assert_eq!(call(member, &["STRLEN", "repeated"]), [":100000"]);
    }
}

#[test]
fn migrate_moves_keys_from_a_node_of_redis_cluster() {
    let nodes = scratch("cluster-mode").join("nodes.conf").display().to_string();
    let flags = ["--cluster-enabled", "yes", "--cluster-config-file", &nodes];
    let bus = ringlane_harness::free_port().to_string();
    let Some(peer) = reference::redis(&[&flags[..], &["--cluster-port", &bus]].concat()) else {
        return;
    };
    let (server, client) = (plain_node(), &mut peer.connect());
    run_all(client, &["CLUSTER ADDSLOTSRANGE 0 16383"]);
    ringlane_harness::wait_for("the cluster is up", || call(client, &["SET", "a", "1"]) == ["+OK"]);
    run_all(client, &["RPUSH list x y"]);
    let (host, port) = (server.address().ip().to_string(), server.address().port().to_string());
    for key in ["a", "list"] {
        assert_eq!(call(client, &["MIGRATE", &host, &port, key, "0", "20000", "COPY"]), ["+OK"]);
        assert!(call(client, &["MIGRATE", &host, &port, key, "0", "20000"])[0].contains("BUSYKEY"));
    }
    converse(&server, &[("STRLEN a", ":1"), ("LLEN list", ":2")]);
}

#[test]
fn restore_refuses_a_payload_of_redis_without_removing_the_key() {
    let Some(peer) = reference::redis(&[]) else { return };
    let server = Server::start(&["-m", "64", "-t", "1", "-I", "1m"]);
    converse(
        &peer,
        &[("SETRANGE huge 3000000 x", ":3000001"), ("SETRANGE long 500000 x", ":500001")],
    );
    let [huge, long] = ["huge", "long"].map(|key| {
        let mut client = peer.connect();
        client.send(&resp::command(&["DUMP", key]));
        let bytes = client.line()[1..].parse().expect("a length");
        client.take(bytes)
    });
    let mut client = server.connect();
    let mut restore = |payload: &[u8], option: &[u8]| {
        client.send(&resp::command(&[b"RESTORE", &b"key"[..], b"0", payload, option]));
        client.line()
    };
    assert_eq!(restore(&long, b"ABSTTL"), "+OK");
    assert!(restore(&long, b"ABSTTL").starts_with("-BUSYKEY"));
    assert!(restore(&huge, b"REPLACE").contains("exceeds maximum allowed size"));
    assert!(restore(&long[2..], b"REPLACE").contains("checksum are wrong"));
    converse(&server, &[("STRLEN key", ":500001")]);
    run_all(&mut client, &["MULTI"]);
    client.send(&resp::command(&[b"RESTORE", &b"other"[..], b"90000", &long]));
    assert_eq!(client.line(), "+QUEUED");
    assert_eq!(call(&mut client, &["EXEC"]), ["+OK"]);
    converse(&server, &[("STRLEN other", ":500001"), ("PERSIST other", ":1")]);
}

#[test]
fn an_export_is_loaded_by_redis_and_valkey() {
    let directory = scratch("export");
    let server = start(&directory, &["-t", crate::snapshots::several_cores()]);
    store_everything(&server);
    let everything = contents(&server);
    converse(&server, &[("SAVE", "+OK")]);
    let (snapshots, file) = (directory.join("snapshots"), directory.join("dump.rdb"));
    let flags = ["--dir", text(&directory), "--sanitize-dump-payload", "yes"];
    let export = |format| {
        succeed(&["snapshot", "export", text(&snapshots), "--rdb", text(&file), "--format", format])
    };
    let verify = |starter: Starter, expected: &_| {
        let Some(peer) = starter(&flags) else { return };
        peer.wait_for("the data", |it| call(&mut it.connect(), &["PING"]) == ["+PONG"]);
        assert_contents(&peer, expected);
        assert_function(&peer);
    };
    let release = reference::redis(&[]).map(|it| call(&mut it.connect(), &["INFO", "server"]));
    let is_redis =
        |number| release.iter().any(|it| it[0].contains(&format!("redis_version:{number}.")));
    assert!(export("valkey-9").contains("1 streams have a string"));
    verify(reference::valkey_9, &everything);
    for format in ["redis-7.4", "redis-8.8"] {
        export(format);
        if is_redis(&format["redis-".len()..]) {
            verify(reference::redis, &everything);
        }
        let again = plain_node();
        warm(&again, &["--rdb", text(&file)]);
        assert_contents(&again, &everything);
    }
    let (said, mut plain) = (export("redis-7.0"), everything);
    assert!(said.contains("key long-hash of database 0: field TTLs need --format"), "{said}");
    plain.retain(|(_, key), _| !key.ends_with("hash"));
    if is_redis("7.0") {
        verify(reference::redis, &plain);
    }
    converse(&server, &[("DEL disputed", ":1")]);
    stop(server);
    assert!(!export("redis-7.0").contains("streams have"));
    plain.retain(|(_, key), _| key != "disputed");
    PEERS.into_iter().for_each(|(_, starter)| verify(starter, &plain));
}

#[test]
fn an_export_replaces_a_foreign_file_only_by_force() {
    let directory = scratch("export-over");
    stop(start(&directory, &["-t", "1"]));
    let (snapshots, file) = (directory.join("snapshots"), directory.join("dump.rdb"));
    let export = ["snapshot", "export", text(&snapshots), "--rdb", text(&file)];
    for original in [&b"REDIS0010\xfa\x09redis-ver\x067.0.15"[..], b"short"] {
        std::fs::write(&file, original).unwrap();
        assert_refused(&export, "--force");
        assert_eq!(std::fs::read(&file).unwrap(), original);
    }
    succeed(&[&export[..], &["--force"]].concat());
    succeed(&export);
    std::fs::write(&file, "").unwrap();
    succeed(&export);
}

fn follow(server: &Server, peer: &Server) -> Process {
    start_follower(server, &["--peer", &peer.address().to_string()])
}

pub(super) fn start_follower(server: &Server, flags: &[&str]) -> Process {
    let address = server.address().to_string();
    Process::spawn(ringlane().args(["warm", "--follow", "--address", &address]).args(flags))
}

/// Writes that must be applied exactly once, in order.
fn write_until(peer: &Server, is_done: &AtomicBool) {
    let client = &mut peer.connect();
    run_all(client, &["XGROUP CREATE jobs group $ MKSTREAM"]);
    for number in (0..).take_while(|it| *it < 50 || !is_done.load(Ordering::Relaxed)) {
        let commands = format!(
            "INCR counter,RPUSH queue {number} x,LMOVE queue done LEFT RIGHT,SADD pool {number} a{number},\
             SPOP pool,INCRBYFLOAT sum 0.25,MULTI,HINCRBY visit{0} n 1,PEXPIREAT visit{0} 3000000000000,\
             SELECT 3,APPEND text {number},SELECT 0,EXEC,XADD jobs MAXLEN ~ 50 * n {number},\
             XREADGROUP GROUP group c{0} COUNT 1 STREAMS jobs >,ZINCRBY scores 1.5 m{0}",
            number % 20
        );
        run_all(client, &commands.split(',').collect::<Vec<_>>());
        std::thread::sleep(std::time::Duration::from_millis(5));
    }
}

#[test]
fn a_follower_loses_no_write_of_a_busy_primary() {
    for ((name, starter), diskless) in PEERS.into_iter().zip(["no", "yes"]) {
        let directory = scratch(&format!("follow-{name}"));
        let sync = ["--repl-diskless-sync", diskless, "--repl-diskless-sync-delay", "0"];
        let Some(peer) = starter(&[&["--dir", text(&directory)], &sync[..]].concat()) else {
            continue;
        };
        store_everything(&peer);
        let (server, is_done, client) = (plain_node(), AtomicBool::new(false), &mut peer.connect());
        let mut follower = std::thread::scope(|scope| {
            scope.spawn(|| write_until(&peer, &is_done));
            let outcome = scope.spawn(|| {
                let mut follower = follow(&server, &peer);
                follower.wait_for_log("lag ");
                assert_eq!(call(client, &["CLIENT", "KILL", "TYPE", "replica"]), [":1"]);
                follower.wait_for_log("connecting again");
                follower
            });
            let outcome = outcome.join();
            is_done.store(true, Ordering::Relaxed);
            outcome.expect("the follower runs")
        });
        assert_eq!(
            call(client, &["EVAL", "return redis.call('incr', 'counter') * 0", "0"]),
            [":0"]
        );
        run_all(client, &["SWAPDB 3 4", "MOVE counter 4", "RENAME done finished", "DEL list"]);
        assert_eq!(call(client, &["WAIT", "1", "15000"]), [":1"], "{}", follower.log());
        assert_contents(&server, &contents(&peer));
        run_all(client, &["SET last write"]);
        follower.signal("INT");
        assert!(follower.wait().success(), "{}", follower.log());
        converse(&server, &[("GET last", "write")]);
        assert_function(&server);
        let [address, peer] = [&server, &peer].map(|it| it.address().to_string());
        assert_refused(&["warm", "--follow", "--address", &address, "--peer", &peer], "empty node");
    }
}

#[test]
fn a_follower_restores_a_key_that_expired_while_it_lagged_and_reports_a_gap() {
    let directory = scratch("follow-late");
    let flags =
        ["--dir", text(&directory), "--repl-diskless-sync", "no", "--repl-backlog-size", "16384"];
    let Some(peer) = reference::redis(&flags) else { return };
    let (server, client) = (plain_node(), &mut peer.connect());
    let mut follower = follow(&server, &peer);
    follower.wait_for_log("following");
    run_all(client, &["HSET session user 7", "PEXPIREAT session 3000000000000"]);
    assert_eq!(call(client, &["WAIT", "1", "15000"]), [":1"]);
    follower.signal("STOP");
    run_all(client, &["HSET session seen 1", "PEXPIREAT session 3100000000000"]);
    converse(&server, &[("PEXPIREAT session 1", ":1")]);
    follower.signal("CONT");
    assert_eq!(call(client, &["WAIT", "1", "15000"]), [":1"]);
    assert_contents(&server, &contents(&peer));

    follower.signal("STOP");
    run_all(client, &["CLIENT KILL TYPE replica"]);
    (0..100).for_each(|_| run_all(client, &[&format!("SET filler {}", "x".repeat(10_000))]));
    follower.signal("CONT");
    wait_for("the follower to give up", || follower.exit_status().is_some());
    assert!(!follower.wait().success() && follower.log().contains("repl-backlog-size"));
}

#[test]
fn a_follower_fails_when_its_node_evicts() {
    let directory = scratch("follow-evicting");
    let flags = ["--dir", text(&directory), "--repl-diskless-sync", "no"];
    let Some(peer) = reference::redis(&flags) else { return };
    let (server, client) = (Server::start(&["-t", "1", "-m", "8"]), &mut peer.connect());
    let mut follower = follow(&server, &peer);
    follower.wait_for_log("following");
    (0..400).for_each(|key| run_all(client, &[&format!("SETRANGE {key} 40000 x")]));
    assert!(!follower.wait().success() && follower.log().contains("has evicted"));
}

#[test]
fn a_follower_fails_when_its_node_has_restarted() {
    let Some(peer) = source("follow-restarting", &[]) else { return };
    let flags = ["-t", "1", "-m", "8"];
    let server = Server::listening(&flags);
    let (mut follower, port) = (follow(&server, &peer), server.address().port());
    follower.wait_for_log("following");
    follower.signal("STOP");
    stop(server);
    let _restarted = Server::listening_on(port, &flags);
    ["INT", "CONT"].into_iter().for_each(|name| follower.signal(name));
    assert!(!follower.wait().success() && follower.log().contains("was down meanwhile"));
}

/// Starts a Valkey that sends its data to a replica at once.
fn source(name: &str, flags: &[&str]) -> Option<Server> {
    let directory = scratch(name);
    let own = ["--dir", text(&directory), "--repl-diskless-sync", "no"];
    reference::valkey_9(&[&own[..], flags].concat())
}

fn replica_of(primary: &Server, name: &str) -> Server {
    let port = primary.address().port().to_string();
    let replica = source(name, &["--replicaof", "127.0.0.1", &port]).expect("it is installed");
    replica.wait_for("its link", |it| call(&mut it.connect(), &["ROLE"])[3] == "connected");
    replica
}

#[track_caller]
fn await_replicas(client: &mut Client, count: &str) {
    assert_eq!(call(client, &["WAIT", count, "60000"]), [format!(":{count}")]);
}

#[track_caller]
fn cut_over(mut follower: Process) {
    follower.signal("INT");
    assert!(follower.wait().success(), "{}", follower.log());
}

#[test]
fn a_follower_of_a_replica_writes_into_the_selected_database() {
    let Some(primary) = source("chain-primary", &[]) else { return };
    let replica = replica_of(&primary, "chain-replica");
    let (server, client) = (plain_node(), &mut primary.connect());
    run_all(client, &["SELECT 3", "SET counter 1"]);
    await_replicas(client, "1");
    let mut follower = follow(&server, &replica);
    follower.wait_for_log("following");
    run_all(client, &["INCR counter"]);
    await_replicas(client, "1");
    cut_over(follower);
    assert_contents(&server, &contents(&primary));
}

#[test]
fn a_strict_follower_of_a_replica_that_has_lost_its_primary_fails() {
    let Some(primary) = source("cut-primary", &[]) else { return };
    let (replica, server) = (replica_of(&primary, "cut-replica"), plain_node());
    let mut follower =
        start_follower(&server, &["--peer", &replica.address().to_string(), "--strict"]);
    follower.wait_for_log("following");
    primary.signal("KILL");
    follower.wait_for_log("a replica without its primary");
    follower.signal("INT");
    assert!(!follower.wait().success(), "{}", follower.log());
}

#[test]
fn failover_never_chooses_a_follower() {
    let Some(primary) = source("failover-primary", &[]) else { return };
    let (server, client) = (plain_node(), &mut primary.connect());
    let mut follower = follow(&server, &primary);
    follower.wait_for_log("following");
    let replica = replica_of(&primary, "failover-replica");
    run_all(client, &["SET before 1"]);
    await_replicas(client, "2");
    run_all(client, &["FAILOVER"]);
    wait_for("the demotion", || call(client, &["ROLE"])[0] == "slave");
    assert_eq!(call(client, &["ROLE"])[2], format!(":{}", replica.address().port()));
}

/// Writes whose first key, or one of its fields, has expired when the node executes them.
const LATE_WRITES: [&str; 14] = [
    "SADD a x y,PEXPIRE a 50,SUNIONSTORE union a,SDIFFSTORE second union,MOVE second 2",
    "ZADD b 5 x,PEXPIRE b 50,ZADD total 1 x,ZUNIONSTORE total 2 total b",
    "RPUSH c first,PEXPIRE c 50,RPUSH c second,LMOVE c taken LEFT RIGHT,COPY taken copy DB 1",
    "PFADD d x y,PEXPIRE d 50,PFMERGE visitors d",
    "SET e x PX 50,BITOP NOT inverse e",
    "SET f x PX 50,SET f y XX",
    "SET g 1 PX 50,INCR g",
    "SET h1 x PX 50,RPUSH ids 1,SORT ids GET h* STORE sorted",
    "HSET i n 1 other 1,HPEXPIRE i 50 FIELDS 1 n,HINCRBY i n 1,HPERSIST i FIELDS 1 n",
    "HSET j n 1 other 1,HPEXPIRE j 50 FIELDS 1 n,RENAME j renamed,HPERSIST renamed FIELDS 1 n",
    "HSET k n 1,PEXPIREAT k 3000000000000,HPEXPIRE k 50 FIELDS 1 n,HSET k other 1,HDEL k n",
    "MSETEX 2 l 1 m 1 PX 50,INCR m,PERSIST m",
    "SUNIONSTORE from-loaded loaded,DEL loaded",
    "SET last 1 PX 50",
];

#[test]
fn a_follower_repairs_what_is_written_from_expired_keys() {
    let Some(peer) = source("derived", &["--enable-debug-command", "yes"]) else { return };
    let (server, client) = (plain_node(), &mut peer.connect());
    // Among many keys, the primary's DEL for an expired one can come after the cut-over.
    run_all(client, &["DEBUG SET-ACTIVE-EXPIRE 0", "SADD loaded x", "EXPIRE loaded 1000"]);
    let mut follower = follow(&server, &peer);
    follower.wait_for_log("following");
    follower.signal("STOP");
    converse(&server, &[("PEXPIREAT loaded 1", ":1")]);
    for writes in LATE_WRITES {
        // No key expires within a transaction.
        run_all(client, &format!("MULTI,{writes}").split(',').collect::<Vec<_>>());
        let replies = call(client, &["EXEC"]);
        assert!(replies.iter().all(|it| !it.starts_with('-')), "{writes}: {replies:?}");
    }
    wait_for("the deadlines", || call(client, &["EXISTS", "last"]) == [":0"]);
    follower.signal("CONT");
    cut_over(follower);
    assert_contents(&server, &contents(&peer));
}

#[test]
fn a_follower_copies_what_is_written_from_a_refused_write_and_nothing_else() {
    let Some(peer) = source("refused", &[]) else { return };
    let (server, client) = (plain_node(), &mut peer.connect());
    let mut follower = follow(&server, &peer);
    follower.wait_for_log("following");
    run_all(client, &["RPUSH queue a b", "PEXPIREAT queue 3000000000000"]);
    run_all(client, &["LMOVE queue done LEFT RIGHT", "RENAME done kept", "SUNIONSTORE kept none"]);
    await_replicas(client, "1");
    // The one call is the check of the permissions.
    assert!(call(client, &["INFO", "commandstats"])[0].contains("cmdstat_dump:calls=1,"));
    converse(&server, &[("SET draft other-type", "+OK")]);
    run_all(client, &["MULTI", "SADD draft x", "RENAME draft final", "EXEC"]);
    cut_over(follower);
    assert_contents(&server, &contents(&peer));
}

/// Follows `peer` while it executes `writes`, and returns the process after its end.
fn apply_writes(server: &Server, peer: &Server, writes: &[&str]) -> Process {
    let mut follower = follow(server, peer);
    follower.wait_for_log("following");
    run_all(&mut peer.connect(), writes);
    follower.signal("INT");
    follower.wait();
    follower
}

#[test]
fn a_follower_copies_results_that_depend_on_the_server() {
    let Some(peer) = source("unspecified", &[]) else { return };
    let places = String::from_iter((0..40).map(|it| format!(" 13.{} 38 p{it}", it % 2)));
    let writes = [
        "ZADD mixed 1 d 2 a 3 c 4 b 5 e",
        "ZRANGESTORE stored mixed [b [d BYLEX",
        "ZREMRANGEBYLEX mixed [b [d",
        &format!("GEOADD places{places}"),
        "GEOSEARCHSTORE nearest places FROMLONLAT 13 38 BYRADIUS 50 km COUNT 3",
        "ZADD names 0 a 0 b 0 c",
        "BITFIELD bits OVERFLOW SAT SET i16 0 -9223372036854775807",
    ];
    let server = plain_node();
    let mut follower = apply_writes(&server, &peer, &writes);
    assert!(follower.wait().success(), "{}", follower.log());
    assert_contents(&server, &contents(&peer));
    // With equal scores the range is specified, and needs no copy.
    converse(&server, &[("FLUSHALL", "+OK")]);
    apply_writes(&server, &peer, &["CONFIG RESETSTAT", "ZREMRANGEBYLEX names [a [b"]);
    assert!(!call(&mut peer.connect(), &["INFO", "commandstats"])[0].contains("cmdstat_dump"));
    converse(&server, &[("ZCARD names", ":1")]);
}

#[test]
fn a_follower_has_the_bytes_of_a_counted_hyperloglog_and_a_counter_that_has_wrapped() {
    let Some(peer) = source("extremes", &[]) else { return };
    let writes = "PFADD seen a b,PFCOUNT seen,BITOP OR raw none seen,SETBIT seen 0 1,\
                  PFADD longer a b,PFCOUNT longer,APPEND longer z,XADD log 1-1 a b,\
                  XSETID log 1-1 ENTRIESADDED 9223372036854775807,XADD log 2-1 a b";
    let server = plain_node();
    assert!(apply_writes(&server, &peer, &Vec::from_iter(writes.split(','))).wait().success());
    converse(&server, &[("GETRANGE raw 8 8", "\x02"), ("GETRANGE seen 8 8", "\x02")]);
    converse(&server, &[("GETRANGE longer 8 8", "\x02")]);
    for side in [&peer, &server] {
        let info = call(&mut side.connect(), &["XINFO", "STREAM", "log"]);
        assert!(info.contains(&format!(":{}", i64::MIN)), "{info:?}");
    }
}

#[test]
fn a_follower_of_redis_8_caps_the_entries_that_a_group_has_read() {
    let directory = scratch("entries-read");
    let flags = ["--dir", text(&directory), "--repl-diskless-sync", "no"];
    let Some(peer) = reference::redis_8(&flags) else { return };
    let server = plain_node();
    let writes = ["XADD log 1-1 a b", "XGROUP CREATE log group 0 ENTRIESREAD 20"];
    assert!(apply_writes(&server, &peer, &writes).wait().success());
    let groups = call(&mut server.connect(), &["XINFO", "GROUPS", "log"]);
    assert_eq!(groups[8..10], ["entries-read", ":1"]);
}

#[test]
fn a_follower_of_redis_8_copies_a_stream_that_is_trimmed_by_its_groups() {
    let directory = scratch("trimmed-by-groups");
    let flags = ["--dir", text(&directory), "--repl-diskless-sync", "no"];
    let Some(peer) = reference::redis_8(&flags) else { return };
    let server = plain_node();
    let writes = "XADD short 1-1 a b,XADD short MINID ~ 2-0 DELREF 3-1 a b,\
                  XADD gap 1-1 a b,XADD gap 2-1 a b,XGROUP CREATE gap g 0,\
                  XREADGROUP GROUP g c STREAMS gap >,XACK gap g 2-1,XTRIM gap MAXLEN 0 ACKED,\
                  XADD plain MAXLEN 9 1-1 state acked";
    let mut follower = apply_writes(&server, &peer, &Vec::from_iter(writes.split(',')));
    assert!(follower.wait().success());
    converse(&server, &[("XLEN short", ":1"), ("XLEN gap", ":1")]);
    let info = call(&mut server.connect(), &["XINFO", "STREAM", "gap"]);
    assert!(info.windows(2).any(|it| it == ["max-deleted-entry-id", "0-0"]), "{info:?}");
    // One call is the check of the permissions.
    assert!(
        call(&mut peer.connect(), &["INFO", "commandstats"])[0].contains("cmdstat_dump:calls=3,")
    );
}

#[test]
fn a_follower_names_a_key_that_moves_into_a_database_that_the_node_lacks() {
    let Some(peer) = source("far", &["--databases", "32"]) else { return };
    let writes = ["MSET moved 1 kept 2", "MOVE moved 20", "COPY kept copy DB 21"];
    let mut follower = apply_writes(&plain_node(), &peer, &writes);
    assert!(!follower.wait().success());
    for name in ["key moved of database 20", "key copy of database 21"] {
        assert!(follower.log().contains(name), "{}", follower.log());
    }
}

#[test]
fn a_follower_copies_what_is_written_from_a_key_that_is_left_out() {
    let Some(peer) = source("left-out", &[]) else { return };
    run_all(&mut peer.connect(), &[&format!("SADD long short {}", "x".repeat(2_000_000))]);
    let server = Server::start(&["-m", "64", "-t", "1", "-I", "1m"]);
    let writes = ["SADD wanted short", "SINTERSTORE common long wanted"];
    let mut follower = apply_writes(&server, &peer, &writes);
    assert!(!follower.wait().success() && follower.log().contains("key long of database 0"));
    converse(&server, &[("SCARD common", ":1")]);
}

#[test]
fn a_follower_loads_and_copies_a_key_with_the_latest_deadline() {
    let Some(peer) = source("latest", &[]) else { return };
    let client = &mut peer.connect();
    run_all(client, &["RPUSH ids 2 1", &format!("PEXPIREAT ids {}", i64::MAX)]);
    // Enough keys that some are under way for a millisecond.
    (0..2000).for_each(|key| run_all(client, &[&format!("SET {key} 1 PXAT {}", i64::MAX)]));
    let server = plain_node();
    let mut follower = apply_writes(&server, &peer, &["SORT ids STORE sorted"]);
    assert!(follower.wait().success(), "{}", follower.log());
    converse(&server, &[("PERSIST ids", ":1")]);
}

#[test]
fn a_follower_loads_more_batches_than_it_has_connections() {
    let Some(peer) = source("many", &["--enable-debug-command", "yes"]) else { return };
    run_all(&mut peer.connect(), &["DEBUG POPULATE 21000", "DEBUG POPULATE 3 long 100000"]);
    let server = plain_node();
    let mut follower = apply_writes(&server, &peer, &[]);
    assert!(follower.wait().success(), "{}", follower.log());
    assert!(follower.log().contains("21003 stored; following"), "{}", follower.log());
    converse(&server, &[("DBSIZE", ":21003"), ("STRLEN long:2", ":100000")]);
}

#[test]
fn a_follower_sends_keep_alives_while_it_loads() {
    let Some(peer) = source("keep-alive", &[]) else { return };
    let (server, client) = (plain_node(), &mut peer.connect());
    (0..200).for_each(|key| run_all(client, &[&format!("SET {key} 1")]));
    let follower = start_follower(&server, &["--peer", &peer.address().to_string(), "--rate", "2"]);
    server.wait_for("the load", |it| call(&mut it.connect(), &["DBSIZE"]) != [":0"]);
    let mut received = || {
        let line = call(client, &["CLIENT", "LIST", "TYPE", "replica"]).remove(0);
        line.split(' ').find(|it| it.starts_with("tot-net-in=")).expect("a replica").to_owned()
    };
    let before = received();
    wait_for("a keep-alive", || received() != before);
    assert!(!follower.log().contains("following"));
}

#[test]
fn a_follower_needs_its_certificate_and_permissions_before_the_load() {
    let (authority, port) = (Authority::new(), ringlane_harness::free_port().to_string());
    let (ca, own, mover) = (authority.file(), authority.issue("source"), authority.issue("mover"));
    let files = ["--tls-cert-file", &own, "--tls-key-file", &own, "--tls-ca-cert-file", &ca];
    let Some(peer) = source("guarded", &[&files[..], &["--tls-port", &port]].concat()) else {
        return;
    };
    let (server, client) = (plain_node(), &mut peer.connect());
    run_all(client, &["RPUSH ids 2 1"]);
    let (address, login) = (format!("127.0.0.1:{port}"), authority.write("login", "mover:secret"));
    let mut flags = vec!["--peer", &address, "--peer-tls-ca", &ca, "--peer-login-file", &login];
    let node = server.address().to_string();
    let refused = |flags: &[&str], sentence: &str| {
        assert_refused(&[&["warm", "--follow", "--address", &node], flags].concat(), sentence);
    };
    refused(&flags, "--peer-tls-cert");
    flags.extend(["--peer-tls-cert", &mover]);
    let user = "ACL SETUSER mover on >secret ~* +psync +replconf +info +select +multi +exec +dump \
                +pttl +command|getkeys";
    for name in ["PSYNC", "REPLCONF", "INFO"] {
        run_all(client, &[&format!("{user} -{name}")]);
        refused(&flags, &format!("refuses {name}:"));
    }
    // Only copies need these.
    let others = ["SELECT", "MULTI", "EXEC", "DUMP", "PTTL", "COMMAND"];
    let rounds = others.map(|name| (name.to_owned(), "SORT ids STORE sorted", false));
    for (names, write, is_equal) in rounds.into_iter().chain([(others.join(" -"), "INCR n", true)])
    {
        run_all(client, &[&format!("{user} -{names}")]);
        let mut follower = start_follower(&server, &flags);
        follower.wait_for_log("following");
        run_all(client, &[write]);
        follower.signal("INT");
        assert_eq!(follower.wait().success(), is_equal, "{}", follower.log());
        let refusal = if is_equal { "refuses".into() } else { format!("refuses {names}:") };
        assert!(follower.log().contains(&refusal), "{}", follower.log());
        converse(&server, &[("FLUSHALL", "+OK")]);
    }
    run_all(client, &[user, "DEL sorted"]);
    let mut follower = start_follower(&server, &flags);
    follower.wait_for_log("following");
    run_all(client, &["SORT ids STORE sorted"]);
    cut_over(follower);
    assert_contents(&server, &contents(&peer));
}
