//! Replicas of the log restart from snapshots, write-ahead logs and warm-restart memory.

use std::net::{Ipv4Addr, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use ringlane::server::snapshots::directory::generations;
use ringlane_harness::cluster::{Cluster, Node, REPLICATED_LOG};
use ringlane_harness::{loopback, ringlane, wait_for};

use crate::restarts::{Disks, KEYS, change, expect_changed, set, strict};

pub const LOSS: &str = "acknowledged writes may be lost";
const OUTDATED: &str = "-ERR the snapshot was saved, but may lack writes";
pub const LIBRARY: &str =
    r##""#!lua name=l\nredis.register_function('seven', function() return 7 end)""##;

pub fn nodes_at(all: &[Ipv4Addr], disks: &Disks, flags: &[&str]) -> Vec<Node> {
    let flags = strict(&[flags, &["--cpus", "{cpu},{cpu}", "--leave-timeout", "0s"]].concat());
    let node = |at: usize| disks.node_by(&REPLICATED_LOG, &format!("n{at}"), all[at], all, &flags);
    (0..all.len()).map(node).collect()
}

/// Three nodes of two cores, with keys in a swapped database, and a function.
pub fn form(disks: &Disks, flags: &[&str]) -> Cluster {
    let cluster = Cluster::of(nodes_at(&[(); 3].map(|()| loopback()), disks, flags));
    let leader = &cluster.nodes[cluster.leader()];
    assert_eq!(leader.client().ask("SWAPDB 0 1"), "+OK");
    assert_eq!(leader.client().ask(&format!("FUNCTION LOAD {LIBRARY}")), "$1");
    set(leader, 0..KEYS, "old");
    await_followers(&cluster);
    cluster
}

fn await_followers(cluster: &Cluster) {
    assert_eq!(cluster.nodes[cluster.leader()].client().ask("WAIT 2 0"), ":2");
}

pub fn stop_all(cluster: &mut Cluster) {
    cluster.nodes.iter().for_each(|node| node.process().signal("TERM"));
    for node in &mut cluster.nodes {
        wait_for("the node to exit", || {
            node.exit_code().inspect(|it| assert_eq!(*it, 0)).is_some()
        });
    }
}

/// Starts all nodes, and checks their data. Returns how many have copied all keys.
pub fn start_all(cluster: &mut Cluster) -> usize {
    let copies = |cluster: &Cluster| logs(cluster).matches("copying all keys").count();
    let before = copies(cluster);
    cluster.nodes.iter_mut().filter(|node| !node.is_up()).for_each(Node::start);
    cluster.wait_ready();
    await_followers(cluster);
    expect_changed(cluster);
    assert_eq!(cluster.nodes[0].client().ask("FCALL seven 0"), ":7");
    copies(cluster) - before
}

pub fn logs(cluster: &Cluster) -> String {
    cluster.nodes.iter().map(Node::log).collect()
}

/// Stops the leader, and then all nodes. No restart copies the keys or reports a loss.
fn check_stops(disks: &Disks, flags: &[&str]) -> Cluster {
    let mut cluster = form(disks, flags);
    let leader = cluster.leader();
    assert!(cluster.nodes[leader].leave().0.success());
    change(&cluster.nodes[cluster.leader()]);
    assert_eq!(start_all(&mut cluster), 0);
    stop_all(&mut cluster);
    assert_eq!(start_all(&mut cluster), 0);
    assert!(!logs(&cluster).contains(LOSS));
    cluster
}

#[test]
fn a_final_snapshot_continues_the_log_but_counts_as_complete_only_once() {
    let disks = Disks::new("replica-snapshots");
    let mut cluster = check_stops(&disks, &["--snapshot-dir"]);
    cluster.nodes.iter_mut().for_each(Node::kill);
    start_all(&mut cluster);
    assert!(logs(&cluster).contains(LOSS));
}

#[test]
fn warm_memory_continues_the_log_after_a_stop_and_after_a_kill() {
    let disks = Disks::in_memory("replica-memory");
    let mut cluster = check_stops(&disks, &["--memory-dir"]);
    let follower = (cluster.leader() + 1) % 3;
    cluster.nodes[follower].kill();
    assert_eq!(start_all(&mut cluster), 0);
}

#[test]
fn a_write_ahead_log_keeps_swapped_databases_across_a_final_snapshot() {
    let disks = Disks::new("replica-logs");
    let mut cluster = check_stops(&disks, &["--log-dir", "--fsync", "always"]);
    set(&cluster.nodes[0], KEYS..KEYS + 1, "new");
    cluster.nodes.iter_mut().for_each(Node::kill);
    start_all(&mut cluster);
    assert_eq!(cluster.nodes[0].client().ask(&format!("EXISTS key:{KEYS}")), ":1");
    assert!(!logs(&cluster).contains(LOSS));
}

#[test]
fn after_a_crash_of_all_nodes_the_newest_snapshot_wins_with_whole_transactions() {
    let (disks, is_saved) = (Disks::new("replica-fallback"), AtomicBool::new(false));
    let mut cluster = form(&disks, &["--snapshot-dir"]);
    cluster.nodes.iter().for_each(|node| assert_eq!(node.client().ask("SAVE"), "+OK"));
    let (leader, follower) = (cluster.leader(), (cluster.leader() + 1) % 3);
    change(&cluster.nodes[leader]);
    let mut writer = cluster.nodes[leader].client();
    let mut write = move |number: u32| {
        let script = "for i=1,50 do redis.call('LPUSH',i,1) redis.call('EXPIREAT',i,ARGV[1]) end";
        assert_eq!(writer.ask(&format!("EVAL \"{script}\" 0 {}", 4_000_000_000 + number)), "$-1");
    };
    write(1);
    await_followers(&cluster);
    std::thread::scope(|scope| {
        scope.spawn(|| (2..5000).take_while(|_| !is_saved.load(Relaxed)).for_each(write));
        assert_eq!(cluster.nodes[follower].client().ask("SAVE"), "+OK");
        is_saved.store(true, Relaxed);
    });
    cluster.nodes.iter_mut().for_each(Node::kill);
    assert_eq!(start_all(&mut cluster), 2);
    assert!(cluster.nodes[follower].log().contains(LOSS));
    let mut client = cluster.nodes[0].client();
    let length: u64 = client.ask("LLEN 1")[1..].parse().unwrap();
    for key in 1..=50 {
        assert_eq!(client.ask(&format!("LLEN {key}")), format!(":{length}"));
        assert_eq!(
            client.ask(&format!("EXPIRETIME {key}")),
            format!(":{}", 4_000_000_000 + length)
        );
    }
}

#[test]
fn a_start_without_pinned_databases_is_refused_and_keeps_the_data() {
    for flag in ["--snapshot-dir", "--log-dir", "--memory-dir"] {
        let disks = Disks::in_memory("replica-unpinned");
        let mut cluster = form(&disks, &[flag]);
        change(&cluster.nodes[0]);
        stop_all(&mut cluster);
        for id in ["n0", "n1"] {
            let flags = strict(&[flag, "--cpus", "{cpu},{cpu}"]);
            let mut node = disks.node_by(&[], id, loopback(), &[], &flags);
            assert_eq!(node.spawn().wait().code(), Some(1));
            assert!(node.log().contains("--pinned-databases all"), "{}", node.log());
        }
        cluster.nodes.iter_mut().for_each(Node::start);
        expect_changed(&cluster);
    }
}

#[test]
fn a_node_that_waits_for_its_cluster_takes_a_snapshot() {
    let disks = Disks::in_memory("replica-alone");
    let mut cluster = form(&disks, &["--log-dir"]);
    change(&cluster.nodes[0]);
    stop_all(&mut cluster);
    for node in &mut cluster.nodes {
        node.start();
        wait_for("the snapshot", || node.client().ask("SAVE").contains(OUTDATED));
        node.kill();
    }
    cluster.nodes.iter_mut().for_each(Node::start);
    expect_changed(&cluster);
}

#[test]
fn the_data_of_coordinators_is_refused_and_kept() {
    for flag in ["--snapshot-dir", "--memory-dir"] {
        let (disks, flags) =
            (Disks::in_memory("replica-foreign"), strict(&[flag, "--leave-timeout", "0s"]));
        let mut cluster = disks.cluster(2, &flags);
        change(&cluster.nodes[0]);
        stop_all(&mut cluster);
        for id in ["n0", "n1"] {
            let mut node = disks.node_by(
                &REPLICATED_LOG,
                id,
                loopback(),
                &[],
                &[&flags[..], &["-t", "1"]].concat(),
            );
            assert_eq!(node.spawn().wait().code(), Some(1));
            assert!(node.log().contains("not written by the replicated log"));
        }
        cluster.nodes.iter_mut().for_each(Node::start);
        expect_changed(&cluster);
    }
}

#[test]
fn a_write_ahead_log_that_a_run_has_left_out_is_trusted_again_after_a_snapshot() {
    let disks = Disks::new("replica-unlogged");
    let logged = ["--snapshot-dir", "--log-dir", "--fsync", "always"];
    let mut cluster = form(&disks, &logged);
    change(&cluster.nodes[0]);
    await_followers(&cluster);
    cluster.nodes.iter().for_each(|node| assert_eq!(node.client().ask("SAVE"), "+OK"));
    let all = Vec::from_iter(
        cluster.nodes.iter().map(|it| it.address().ip().to_string().parse().unwrap()),
    );
    let restart_with = |cluster: &mut Cluster, flags: &[&str]| {
        cluster.nodes.iter_mut().for_each(Node::kill);
        cluster
            .nodes
            .iter()
            .for_each(|node| wait_for("its port", || TcpStream::connect(node.address()).is_err()));
        cluster.nodes = nodes_at(&all, &disks, flags);
        start_all(cluster);
    };
    restart_with(&mut cluster, &["--snapshot-dir"]);
    restart_with(&mut cluster, &logged);
    assert!(logs(&cluster).contains(LOSS));

    wait_for("the snapshots", || cluster.up().all(|node| node.log().contains("saved")));
    set(&cluster.nodes[0], KEYS..KEYS + 1, "new");
    await_followers(&cluster);
    restart_with(&mut cluster, &logged);
    assert!(!logs(&cluster).contains(LOSS));
}

#[test]
fn a_graceful_stop_of_all_nodes_reports_no_loss_although_two_are_spares() {
    let disks = Disks::in_memory("replica-spares");
    let mut cluster =
        Cluster::of(nodes_at(&[(); 5].map(|()| loopback()), &disks, &["--snapshot-dir"]));
    set(&cluster.nodes[0], 0..1, "old");
    await_followers(&cluster);
    for _ in 0..2 {
        wait_for("the spares", || {
            let is_spare = |node: &&Node| node.process().log().contains("keeps no keys");
            cluster.up().filter(is_spare).count() >= 2
        });
        stop_all(&mut cluster);
        cluster.nodes.iter_mut().for_each(Node::start);
        cluster.wait_ready();
    }
    assert_eq!(cluster.nodes[0].client().ask("EXISTS key:0"), ":1");
    assert!(!logs(&cluster).contains(LOSS));
}

/// The exit code and the output of a command of `ringlane snapshot`.
fn run(arguments: &[&str]) -> (Option<i32>, String) {
    let output = ringlane().arg("snapshot").args(arguments).output().unwrap();
    let said = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    (output.status.code(), said)
}

fn newest_snapshot(directory: &str) -> String {
    let newest = generations(directory.as_ref()).unwrap().pop().expect("a snapshot");
    newest.path.display().to_string()
}

#[test]
fn a_backup_without_a_leader_fails_but_rescues_the_keys() {
    let disks = Disks::in_memory("replica-cut-off-backup");
    let mut cluster = form(&disks, &["--snapshot-dir"]);
    let survivor = (cluster.leader() + 1) % 3;
    let mut node = cluster.nodes.remove(survivor);
    let directory = disks.of(&node.id);
    let expect_outdated = || {
        let (code, said) = run(&["verify", &newest_snapshot(&directory)]);
        assert!(code == Some(1) && said.contains("may lack writes"), "{said}");
        assert!(said.ends_with(&format!("undamaged, and has {KEYS} keys\n")), "{said}");
    };
    cluster.nodes.iter_mut().for_each(Node::kill);
    wait_for("the refusal", || node.client().ask("BGSAVE").contains("not up to date"));
    assert!(node.client().ask("SAVE").starts_with(OUTDATED));
    expect_outdated();

    // Nobody waits for the outcome of this snapshot, as with a periodic one.
    let requested = newest_snapshot(&directory);
    assert!(node.client().ask("BGREWRITEAOF").starts_with('+'));
    wait_for("the snapshot", || newest_snapshot(&directory) != requested);
    expect_outdated();
    assert!(node.leave().0.success());
    expect_outdated();
    let (code, said) = run(&["merge", &disks.of("merged"), &directory]);
    assert!(code == Some(0) && said.contains("may lack writes"), "{said}");

    // The backup of a store fits every node.
    let other = disks.of(&cluster.nodes[0].id);
    let restore = ["restore", &directory, "--snapshot-dir", &other, "--node-id", "other"];
    let (code, said) = run(&restore);
    assert!(code == Some(1) && said.contains("give --allow-outdated"), "{said}");
    let (code, said) = run(&[&restore[..], &["--allow-outdated"]].concat());
    assert!(code == Some(0) && said.contains("may lack writes"), "{said}");
    cluster.nodes.push(node);
    cluster.nodes.iter_mut().for_each(Node::start);
    cluster.wait_ready();
    assert_eq!(cluster.nodes[cluster.leader()].client().ask("DBSIZE"), format!(":{KEYS}"));
}

#[test]
fn a_late_leader_or_a_stop_of_all_nodes_makes_no_snapshot_outdated() {
    let disks = Disks::in_memory("replica-late-leader-backup");
    let mut cluster = form(&disks, &["--snapshot-dir", "--dead-after", "120s"]);
    let leader = cluster.leader();
    cluster.nodes[leader].freeze();
    let mut client = cluster.nodes[(leader + 1) % 3].client();
    wait_for("the follower to miss its leader", || client.ask("SAVE").starts_with(OUTDATED));
    assert_eq!(client.ask("BGSAVE"), "+Background saving started");
    cluster.nodes[leader].resume();
    stop_all(&mut cluster);
    for node in &cluster.nodes {
        let (code, said) = run(&["verify", &newest_snapshot(&disks.of(&node.id))]);
        assert!(code == Some(0) && said.ends_with(&format!("is sound: {KEYS} keys\n")), "{said}");
    }
}

#[test]
fn the_backup_of_a_follower_that_was_suspended_has_the_writes_that_it_has_missed() {
    let disks = Disks::in_memory("replica-suspended-backup");
    let mut cluster = form(&disks, &["--snapshot-dir"]);
    let leader = cluster.leader();
    let follower = (leader + 1) % 3;
    let mut client = cluster.nodes[follower].client();
    assert_eq!(client.ask("PING"), "+PONG");
    cluster.nodes[follower].freeze();
    cluster.wait_state(follower, "dead");
    set(&cluster.nodes[leader], KEYS..2 * KEYS, "new");
    client.send(b"SAVE\r\n");
    cluster.nodes[follower].resume();
    if client.line() != "+OK" {
        wait_for("a backup", || cluster.nodes[follower].client().ask("SAVE") == "+OK");
    }
    let (_, said) = run(&["verify", &newest_snapshot(&disks.of(&cluster.nodes[follower].id))]);
    assert!(said.ends_with(&format!("is sound: {} keys\n", 2 * KEYS)), "{said}");
}

#[test]
fn a_restarted_follower_gives_a_backup_while_another_copies_the_keys() {
    let disks = Disks::in_memory("replica-restarted-backup");
    let mut cluster = form(&disks, &["--snapshot-dir", "--rebalance-rate", "1MiB"]);
    let leader = cluster.leader();
    let mut client = cluster.nodes[leader].client();
    (0..80).for_each(|key| assert_eq!(client.ask(&format!("SETRANGE {key} 299999 x")), ":300000"));
    await_followers(&cluster);
    let copying = &mut cluster.nodes[(leader + 1) % 3];
    copying.kill();
    copying.start();
    wait_for("the copy", || copying.process().log().contains("copying all keys"));
    let follower = &mut cluster.nodes[(leader + 2) % 3];
    assert!(follower.leave().0.success());
    follower.start();
    wait_for("a backup", || follower.client().ask("SAVE") == "+OK");
    assert_eq!(cluster.nodes[(leader + 1) % 3].stat("transfers"), 1, "the copy has ended");
}

#[test]
fn a_backup_of_a_sharded_store_has_all_groups_of_its_own_node() {
    let disks = Disks::in_memory("groups-backup");
    let flags = ["--snapshot-dir", "--leave-timeout", "0s", "--eviction", "none"];
    let mut cluster = disks.cluster(3, &strict(&flags));
    set(&cluster.nodes[0], 0..KEYS, "old");
    cluster.up().for_each(|node| assert_eq!(node.client().ask("SAVE"), "+OK"));
    cluster.nodes.iter_mut().for_each(Node::kill);
    let config = disks.of("ringlane.toml");
    std::fs::write(&config, "node-id = \"n1\"\n").unwrap();
    let restore = |into: &str, flags: &[&str]| {
        run(&[&["restore", &disks.of("n0"), "--snapshot-dir", &disks.of(into)], flags].concat())
    };
    for (code, said) in [restore("n1", &[]), restore("new", &["--config", &config])] {
        assert!(code == Some(1) && said.contains("node n0, but this is node n1"), "{said}");
    }
    let (code, said) = restore("new", &[]);
    assert!(code == Some(1) && said.contains("the id of this node is unknown"), "{said}");
    assert_eq!(restore("new", &["--node-id", "n0"]).0, Some(0));
    let (code, said) = restore("n1", &["--node-id", "n0"]);
    assert!(code == Some(0) && said.contains("the backup of node n0"), "{said}");

    std::fs::remove_dir_all(disks.of("n2")).unwrap();
    let node = &mut cluster.nodes[2];
    node.start();
    assert!(node.client().ask("SAVE").contains("no snapshot was saved"));
    assert!(node.leave().0.success());
    assert!(run(&["verify", &disks.of("n2")]).1.contains("there is no snapshot"));
}

#[test]
fn the_final_snapshot_of_a_node_that_copies_a_group_is_no_backup() {
    let disks = Disks::in_memory("groups-copying-backup");
    let flags = ["--snapshot-dir", "--leave-timeout", "0s", "--rebalance-rate", "1MiB"];
    let mut cluster = disks.cluster(4, &strict(&flags));
    for key in 0..40 {
        cluster.nodes[0].client().store(&format!("{{large}}{key}"), &[b'x'; 300_000]);
    }
    let bytes = |node: &Node| {
        let memory = node.client().info("memory");
        let bytes = memory.lines().find_map(|it| it.strip_prefix("used_memory_dataset:"));
        bytes.unwrap().parse::<u64>().unwrap()
    };
    let node = cluster.nodes.iter_mut().max_by_key(|it| bytes(it)).unwrap();
    let directory = disks.of(&node.id);
    node.kill();
    std::fs::remove_dir_all(&directory).unwrap();
    node.start();
    // The empty groups are complete long before a quarter of the large one.
    wait_for("a part of the keys", || bytes(node) > 3 << 20);
    assert!(node.leave().0.success());
    let (code, said) = run(&["verify", &directory]);
    assert!(code == Some(1) && said.contains("is incomplete"), "{said}");
    let (code, said) = run(&["merge", &disks.of("merged"), &directory]);
    assert!(code == Some(0) && said.contains("is incomplete"), "{said}");
}

#[test]
fn a_replica_that_has_become_a_spare_gives_no_backup() {
    let disks = Disks::in_memory("replica-spare-backup");
    let mut cluster = form(&disks, &["--snapshot-dir", "--zone", "one"]);
    cluster.up().for_each(|node| assert_eq!(node.client().ask("SAVE"), "+OK"));
    let join = format!("{}", cluster.nodes[0].cluster_address());
    let flags = strict(&["-t", "1", "--zone", "two", "--join", &join]);
    let mut newcomer = disks.node_by(&REPLICATED_LOG, "n3", loopback(), &[], &flags);
    newcomer.start();
    cluster.nodes.push(newcomer);
    let find_spare = || cluster.up().find(|node| node.process().log().contains("saved 0 items"));
    wait_for("a snapshot that supersedes the spare's last backup", || find_spare().is_some());
    let spare = find_spare().unwrap();

    for command in ["SAVE", "BGSAVE"] {
        assert!(spare.client().ask(command).contains("this node is a spare"), "{command}");
    }
    assert!(spare.client().info("persistence").contains("rdb_last_bgsave_status:ok"));
    let directory = disks.of(&spare.id);
    let other = disks.of("other");
    for arguments in [
        &["verify", &directory][..],
        &["export", &directory, "--rdb", &other],
        &["merge", &other, &directory],
        &["restore", &directory, "--snapshot-dir", &other],
    ] {
        let (code, said) = run(arguments);
        assert!(code == Some(1) && said.contains("2 is no backup"), "{said}");
    }
    assert!(run(&["verify", &directory]).1.contains(&format!("1 is sound: {KEYS} keys")));
}

#[test]
fn failed_copies_do_not_pile_up_in_the_write_ahead_log() {
    let disks = Disks::in_memory("replica-failed-copies");
    let flags = ["--log-dir", "--log-rewrite-size", "1MiB", "--eviction", "none"];
    let mut cluster = form(&disks, &flags);
    change(&cluster.nodes[0]);
    let (leader, follower) = (cluster.leader(), (cluster.leader() + 1) % 3);
    assert_eq!(cluster.nodes[follower].client().ask("cache_memlimit 8"), "OK");
    let mut client = cluster.nodes[leader].client();
    (0..54).for_each(|key| assert_eq!(client.ask(&format!("SETRANGE {key} 299999 x")), ":300000"));
    let log_bytes = || {
        let files = std::fs::read_dir(disks.of(&format!("n{follower}"))).unwrap().flatten();
        files.filter_map(|it| it.metadata().ok()).map(|it| it.len()).sum::<u64>()
    };
    // Each attempt logs about 8 MiB, and the log is kept back to the older of two snapshots.
    wait_for("three attempts, and a short log", || {
        cluster.nodes[follower].log().matches("saved 0 items").count() >= 3
            && log_bytes() < 16 << 20
    });
    assert_eq!(cluster.nodes[follower].stat("transfers"), 1);
    // An empty snapshot is no backup.
    let mut client = cluster.nodes[follower].client();
    let last_save = client.ask("LASTSAVE");
    let saves = || cluster.nodes[follower].log().matches("saved 0 items").count();
    let before = saves();
    wait_for("a further snapshot", || {
        assert!(client.ask("SAVE").contains("no snapshot was saved"));
        saves() > before
    });
    assert_eq!(client.ask("LASTSAVE"), last_save);
    cluster.nodes[follower].kill();
    assert_eq!(start_all(&mut cluster), 1);
}

/// A store that has got these `limits` at run time and 300 keys of this size, after a rolling restart.
fn restarted_with(limits: &str, bytes: usize, disks: &Disks, flags: &[&str]) -> Cluster {
    let mut cluster = Cluster::of(nodes_at(&[(); 3].map(|()| loopback()), disks, flags));
    let mut client = cluster.nodes[0].client();
    assert_eq!(client.ask(&format!("CONFIG SET {limits}")), "+OK");
    for key in 0..300 {
        assert_eq!(client.ask(&format!("SETRANGE {key} {} v", bytes - 1)), format!(":{bytes}"));
    }
    for at in 0..3 {
        await_followers(&cluster);
        assert!(cluster.nodes[at].leave().0.success());
        cluster.nodes[at].start();
        cluster.wait_ready();
    }
    assert_eq!(cluster.nodes[0].client().ask("DBSIZE"), ":300");
    assert!(!logs(&cluster).contains("set aside"));
    cluster
}

#[test]
fn a_rolling_restart_evicts_nothing_under_limits_that_were_lifted_at_run_time() {
    for storage in ["--log-dir", "--memory-dir"] {
        let disks = Disks::in_memory(&format!("live-entries{storage}"));
        let flags = [storage, "--max-entries", "100"];
        let limits = "max-entries 5000 maxmemory-policy noeviction";
        let mut cluster = restarted_with(limits, 10, &disks, &flags);
        stop_all(&mut cluster);
        cluster.nodes.iter_mut().for_each(Node::start);
        cluster.wait_ready();
        wait_for("the configured limit", || {
            cluster.nodes[0].client().ask("DBSIZE")[1..].parse().is_ok_and(|it: u32| it <= 100)
        });
    }
}

#[test]
fn a_node_restarts_with_more_data_than_its_configured_memory_after_that_was_raised() {
    let disks = Disks::in_memory("live-memory");
    let flags = ["--log-dir", "--eviction", "none", "--memory-max", "256MiB"];
    let mut cluster = restarted_with("maxmemory 200mb", 300_000, &disks, &flags);
    let file = std::fs::read_to_string(disks.of("n0") + "/live-limits").unwrap();
    assert_eq!(file, "RLLIVE-1\nmemory 200MiB\n");
    stop_all(&mut cluster);
    cluster.nodes.iter_mut().for_each(Node::start);
    cluster.wait_ready();
    let mut client = cluster.nodes[0].client();
    assert_eq!(client.ask("DBSIZE"), ":300");
    assert!(client.info("memory").contains("maxmemory:67108864"));
}

#[test]
fn a_change_of_limits_is_stored_on_all_nodes_before_its_reply_or_is_an_error() {
    let disks = Disks::in_memory("stored-limits");
    let mut cluster = Cluster::of(nodes_at(&[(); 4].map(|()| loopback()), &disks, &["--log-dir"]));
    let file = |node: usize| disks.of(&format!("n{node}")) + "/live-limits";
    let mut clients = [0, 1].map(|node| cluster.nodes[node].client());
    assert_eq!(clients[0].ask("CONFIG SET max-entries 5000"), "+OK");
    for node in 0..4 {
        assert_eq!(std::fs::read_to_string(file(node)).unwrap(), "RLLIVE-1\nmax-entries 5000\n");
    }

    std::fs::remove_file(file(1)).unwrap();
    std::fs::create_dir(file(1)).unwrap();
    for (client, who) in clients.iter_mut().zip(["but node n1 cannot", "but cannot"]) {
        let reply = client.ask("CONFIG SET max-entries 6000");
        assert!(reply.contains(who) && reply.contains("may evict keys"), "{reply}");
        assert_eq!(client.ask("CONFIG SET default-ttl 600"), "+OK");
    }
    cluster.nodes[1].kill();
    cluster.nodes[1].start();
    cluster.wait_ready();
    assert!(cluster.nodes[1].log().contains("evicts nothing until it has joined"));

    std::fs::remove_dir(file(1)).unwrap();
    assert_eq!(clients[0].ask("CONFIG SET max-entries 6000"), "+OK");
    assert_eq!(std::fs::read_to_string(file(1)).unwrap(), "RLLIVE-1\nmax-entries 6000\n");
}
