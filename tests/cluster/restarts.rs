//! Tests nodes that restart from their snapshots: a single node, a rolling restart, and all nodes
//! at once.

use std::fs::DirBuilder;
use std::net::Ipv4Addr;
use std::ops::Range;
use std::os::unix::fs::{DirBuilderExt, FileExt};
use std::path::PathBuf;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::Duration;

use ringlane_harness::cluster::{BOTH_PROTOCOLS, CLUSTER_PORT, COORDINATORS, Cluster, Node};
use ringlane_harness::{Server, loopback, require, wait_for};

use crate::THREE_COPIES;
use crate::tombstones::{churn, each};

pub const KEYS: u32 = 600;
/// Where the ledger of the first core begins in a file of memory.
const METADATA_AT: u64 = 2 << 20;

/// A directory for the data of a test's nodes, removed when dropped.
pub struct Disks(PathBuf);

impl Disks {
    pub fn new(name: &str) -> Self {
        let name = format!("restarts-{name}-{}", std::process::id());
        Self(PathBuf::from(env!("CARGO_TARGET_TMPDIR")).join(name))
    }

    pub fn in_memory(name: &str) -> Self {
        Self(format!("/dev/shm/ringlane-test-{}-{name}", std::process::id()).into())
    }

    /// The data directory of the node `id`.
    pub fn of(&self, id: &str) -> String {
        self.0.join(id).display().to_string()
    }

    /// A node that is not started yet, with its own directory after each of `flags` that ends in `-dir`.
    pub fn node(&self, id: &str, ip: Ipv4Addr, join: &[Ipv4Addr], flags: &[&str]) -> Node {
        self.node_by(&[], id, ip, join, &[&["-t", "1"], flags].concat())
    }

    /// Like [`Self::node`], to be started by the command `prefix`. The flags choose the cores.
    pub fn node_by(
        &self,
        prefix: &[&str],
        id: &str,
        ip: Ipv4Addr,
        join: &[Ipv4Addr],
        flags: &[&str],
    ) -> Node {
        let (directory, mut all) = (self.0.join(id), vec!["-m", "64"]);
        DirBuilder::new().recursive(true).mode(0o700).create(&directory).expect("it is ours");
        for flag in flags {
            all.push(flag);
            all.extend(directory.to_str().filter(|_| flag.ends_with("-dir")));
        }
        let join: Vec<_> = join.iter().map(|ip| format!("{ip}:{CLUSTER_PORT}")).collect();
        all.extend(join.iter().flat_map(|address| ["--join", address]));
        Node::new_at(ip, prefix, id, None, &all)
    }

    /// Makes it look as if the first core of a node had been killed within a change.
    fn catch(&self, id: &str) {
        let file = std::fs::File::options().write(true).open(self.0.join(id).join("memory"));
        file.and_then(|it| it.write_all_at(&[0], METADATA_AT)).expect("it is ours");
    }

    /// A standalone server on the files that the node `id` has set aside.
    fn open_set_aside(&self, id: &str) -> Server {
        let set = self.0.join(id).join("set-aside/0000000001");
        let flags = ["-m", "64", "-t", "1", "--log-dir", set.to_str().expect("it is text")];
        Server::start_by(&[], &flags, std::process::Stdio::null())
    }

    /// A cluster of such nodes that know of each other, which holds all keys.
    pub fn cluster(&self, count: usize, flags: &[&str]) -> Cluster {
        self.cluster_by(&[], count, flags)
    }

    /// Like [`Self::cluster`], started by the command `prefix`.
    pub fn cluster_by(&self, prefix: &[&str], count: usize, flags: &[&str]) -> Cluster {
        let (all, flags) =
            (Vec::from_iter((0..count).map(|_| loopback())), [&["-t", "1"], flags].concat());
        let nodes =
            (0..count).map(|at| self.node_by(prefix, &format!("n{at}"), all[at], &all, &flags));
        let cluster = Cluster::of(nodes.collect());
        set(&cluster.nodes[0], 0..KEYS, "old");
        cluster
    }
}

impl Drop for Disks {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir_all(&self.0);
    }
}

pub fn strict<'f>(flags: &[&'f str]) -> Vec<&'f str> {
    [&THREE_COPIES[..], flags].concat()
}

pub fn set(node: &Node, keys: Range<u32>, value: &str) {
    let request = |key| format!("set key:{} 0 0 3\r\n{value}\r\n", keys.start + key);
    each(&mut node.client(), keys.len() as u32, request, "STORED\r\n");
}

/// Deletes keys, whether or not they are found.
fn delete(node: &Node, keys: Range<u32>) {
    let mut client = node.client();
    for key in keys {
        wait_for("a deletion", || {
            matches!(&*client.ask(&format!("delete key:{key}")), "DELETED" | "NOT_FOUND")
        });
    }
}

/// Demands that keys have this value, or none.
pub fn expect(node: &Node, keys: Range<u32>, value: Option<&str>) {
    let reply = value.map_or("EN\r\n".into(), |value| format!("VA 3\r\n{value}\r\n"));
    let request = |key| format!("mg key:{} v\r\n", keys.start + key);
    each(&mut node.client(), keys.len() as u32, request, &reply);
}

/// Keys below 100 are deleted, and the next 100 get new values.
pub fn change(node: &Node) {
    delete(node, 0..100);
    set(node, 100..200, "new");
}

pub fn expect_changed(cluster: &Cluster) {
    cluster.wait_ready();
    for node in cluster.up() {
        expect(node, 0..100, None);
        expect(node, 100..200, Some("new"));
        expect(node, 200..KEYS, Some("old"));
    }
}

fn stop(cluster: &mut Cluster, at: usize) {
    assert!(cluster.nodes[at].leave().0.success());
    if cluster.up().count() > 0 {
        cluster.wait_state(at, "dead");
        cluster.wait_ready();
    }
}

pub fn wait_until_said(node: &Node, words: &str) {
    wait_for(words, || node.log().contains(words));
}

#[test]
fn a_node_that_returns_with_old_data_shows_nothing_that_was_changed_or_flushed() {
    let disks = Disks::new("returns");
    let mut cluster = disks.cluster(3, &strict(&["--snapshot-dir"]));
    stop(&mut cluster, 2);
    change(&cluster.nodes[0]);
    cluster.nodes[2].start();
    // Deleted keys stay deleted from the node's first reply on, even if it is the only replica that
    // is read.
    let mut client = cluster.nodes[2].client();
    client.ask("consistency one");
    for key in 0..100 {
        wait_for("an answer", || match &*client.ask(&format!("mg key:{key}")) {
            "HD" => panic!("key {key} is back"),
            reply => reply == "EN",
        });
    }
    expect_changed(&cluster);
    wait_until_said(&cluster.nodes[2], "keeping the loaded data");

    stop(&mut cluster, 2);
    assert_eq!(cluster.nodes[0].client().ask("flush_all"), "OK");
    expect(&cluster.nodes[0], 0..KEYS, None);
    // Waits until the second node knows of the flush, because that node may be the one that updates
    // the returning node.
    wait_for("the flush", || cluster.nodes[1].client().ask("mg key:300") == "EN");
    cluster.nodes[2].start();
    cluster.wait_ready();
    expect(&cluster.nodes[2], 0..KEYS, None);
}

#[test]
fn data_from_before_lost_tombstones_is_dropped() {
    let disks = Disks::new("outlived");
    let flags = strict(&["--snapshot-dir", "--tombstone-memory", "256KiB"]);
    let mut cluster = disks.cluster_by(&COORDINATORS, 3, &flags);
    stop(&mut cluster, 2);
    change(&cluster.nodes[0]);
    churn(&mut cluster.nodes[0].client(), 6000);
    cluster.nodes[2].start();
    wait_until_said(&cluster.nodes[2], "lack tombstones for some later deletions");
    expect_changed(&cluster);
    assert_eq!(disks.open_set_aside("n2").connect().fetch("key:0").unwrap(), b"old");
}

/// Stops the last node, and restarts it when the others have lost tombstones that it lacks.
fn outlive_last_node(cluster: &mut Cluster) {
    wait_for("its copy", || {
        let mut client = cluster.nodes[2].client();
        client.ask("consistency all");
        client.ask("set key:0 0 0 3\r\nold") == "STORED"
    });
    stop(cluster, 2);
    change(&cluster.nodes[0]);
    churn(&mut cluster.nodes[0].client(), 6000);
    cluster.nodes[2].start();
}

#[test]
fn a_rejected_log_is_set_aside_without_the_record_that_clears_it() {
    for protocol in BOTH_PROTOCOLS {
        let disks = Disks::new("rejected-log");
        let mut cluster =
            disks.cluster_by(protocol, 3, &strict(&["--log-dir", "--tombstone-memory", "256KiB"]));
        outlive_last_node(&mut cluster);
        expect_changed(&cluster);
        // No data is too old for the log.
        if !cluster.nodes[0].has_groups() {
            assert_eq!(disks.open_set_aside("n2").connect().fetch("key:0").unwrap(), b"old");
        }
    }
}

#[test]
fn rejected_memory_stops_a_node_that_does_not_evict() {
    for protocol in BOTH_PROTOCOLS {
        let memory = Disks::in_memory("rejected");
        let flags = strict(&["--memory-dir", "--eviction", "none", "--tombstone-memory", "256KiB"]);
        let mut cluster = memory.cluster_by(protocol, 3, &flags);
        outlive_last_node(&mut cluster);
        if cluster.nodes[0].has_groups() {
            expect_changed(&cluster);
            continue;
        }
        wait_for("its exit", || cluster.nodes[2].exit_code() == Some(1));
        wait_until_said(&cluster.nodes[2], "remove that memory to join without data");
    }
}

#[test]
fn a_rolling_restart_keeps_the_only_copies_and_no_deleted_key() {
    let disks = Disks::new("rolling");
    // Without time to hand its keys over, a node has to find them in its snapshot.
    let flags = ["--snapshot-dir", "--leave-timeout", "1ms"];
    let mut cluster = disks.cluster(3, &flags);
    for at in 0..3 {
        stop(&mut cluster, at);
        if at == 1 {
            change(&cluster.nodes[0]);
        }
        cluster.nodes[at].start();
        cluster.wait_ready();
    }
    expect_changed(&cluster);
}

#[test]
fn a_cluster_that_is_stopped_node_by_node_waits_for_its_data_and_has_it_all() {
    let disks = Disks::new("whole");
    let flags = strict(&["--snapshot-dir", "--leave-timeout", "8s"]);
    let mut cluster = disks.cluster(5, &flags);
    assert_eq!(cluster.nodes[0].client().ask("ms chosen 1 E77\r\nx"), "HD");
    (0..3).for_each(|at| stop(&mut cluster, at));
    change(&cluster.nodes[3]);
    (3..5).for_each(|at| stop(&mut cluster, at));
    // They are most of the nodes, and have missed the changes.
    (0..3).for_each(|at| cluster.nodes[at].start());
    wait_for("them to wait", || {
        cluster.up().any(|it| it.log().contains("n3, n4, which held data"))
    });
    (3..5).for_each(|at| cluster.nodes[at].start());
    expect_changed(&cluster);
    assert_eq!(cluster.nodes[1].client().ask("mg chosen c"), "HD c77");
}

#[test]
fn nodes_that_are_killed_return_with_their_memory_and_no_deleted_key() {
    let memory = Disks::in_memory("killed");
    let mut cluster = memory.cluster(3, &strict(&["--memory-dir"]));
    stop(&mut cluster, 2);
    change(&cluster.nodes[0]);
    // Only the tombstones of these two nodes can inform the third node of the deletions.
    cluster.nodes[0].kill();
    cluster.nodes[1].kill();
    cluster.nodes.iter_mut().for_each(Node::start);
    expect_changed(&cluster);
    wait_until_said(&cluster.nodes[2], "took over");
}

fn several_cores() -> &'static str {
    if std::thread::available_parallelism().is_ok_and(|it| it.get() > 1) { "2" } else { "1" }
}

#[test]
fn a_node_that_has_lost_a_core_does_not_stand_for_its_writes() {
    let memory = Disks::in_memory("caught");
    let flags = strict(&["--memory-dir", "-t", several_cores()]);
    let mut cluster = memory.cluster(3, &flags);
    stop(&mut cluster, 0);
    change(&cluster.nodes[1]);
    cluster.nodes[1].kill();
    stop(&mut cluster, 2);
    memory.catch("n1");
    (0..2).for_each(|at| cluster.nodes[at].start());
    // Longer than they wait for one that they can do without.
    std::thread::sleep(Duration::from_secs(24));
    assert!(cluster.up().all(|it| it.view().get("epoch").is_none_or(|epoch| epoch == "0")));
    cluster.nodes[2].start();
    expect_changed(&cluster);
}

/// How many of the keys a node has.
fn hits(node: &Node, keys: Range<u32>) -> usize {
    let mut client = node.client();
    let is_hit = |key: &u32| {
        let mut reply = String::new();
        wait_for("an answer", || {
            reply = client.ask(&format!("mg key:{key}"));
            reply == "HD" || reply == "EN"
        });
        reply == "HD"
    };
    keys.filter(is_hit).count()
}

/// Waits until the first two cores of a node have noted in their memory which cluster they are of.
fn wait_for_recovery_metadata(memory: &Disks, id: &str) {
    let mark = [&[id.len() as u8], id.as_bytes()].concat();
    wait_for("their provenances", || {
        let file = std::fs::File::open(memory.0.join(id).join("memory")).expect("it is ours");
        // Regions begin at multiples of that of the first ledger.
        let regions = (0..file.metadata().expect("it is open").len()).step_by(METADATA_AT as usize);
        let is_marked = |at: &u64| {
            let mut bytes = [0; 512];
            file.read_exact_at(&mut bytes, at + 4096).is_ok()
                && bytes.windows(mark.len()).any(|it| it == mark)
        };
        regions.filter(is_marked).count() >= 2
    });
}

#[test]
fn only_the_core_that_was_caught_loses_the_only_copies() {
    require!(several_cores() != "1", "two CPUs");
    let memory = Disks::in_memory("one-core");
    let mut cluster = memory.cluster(1, &["--memory-dir", "-t", "2"]);
    delete(&cluster.nodes[0], 0..100);
    wait_for_recovery_metadata(&memory, "n0");
    stop(&mut cluster, 0);
    memory.catch("n0");
    let mut counts = Vec::new();
    // What is left survives the next restart too.
    for _ in 0..2 {
        cluster.nodes[0].start();
        cluster.wait_ready();
        assert_eq!(hits(&cluster.nodes[0], 0..100), 0);
        counts.push(hits(&cluster.nodes[0], 100..KEYS));
        stop(&mut cluster, 0);
    }
    assert!((150..350).contains(&counts[0]) && counts[1] == counts[0], "{counts:?}");
}

#[test]
fn a_core_that_was_caught_is_filled_before_it_answers_and_the_others_are_compared() {
    require!(several_cores() != "1", "two CPUs");
    for protocol in BOTH_PROTOCOLS {
        let memory = Disks::in_memory("filled");
        let mut cluster = memory.cluster_by(protocol, 3, &strict(&["--memory-dir", "-t", "2"]));
        // The log has one checkpoint for all shards.
        let has_groups = cluster.nodes[0].has_groups();
        if !has_groups {
            wait_for_recovery_metadata(&memory, "n2");
        }
        stop(&mut cluster, 2);
        memory.catch("n2");
        change(&cluster.nodes[0]);
        cluster.nodes[2].start();
        assert_eq!([0..100, 100..KEYS].map(|keys| hits(&cluster.nodes[2], keys)), [0, 500]);
        expect_changed(&cluster);
        wait_until_said(
            &cluster.nodes[2],
            if has_groups { "in the middle of a write" } else { "from 1 of 2 shards" },
        );
    }
}

#[test]
fn the_only_tombstones_are_lost_with_a_core_and_no_deleted_key_comes_back() {
    let memory = Disks::in_memory("buried");
    let flags = ["--memory-dir", "--leave-timeout", "1ms"];
    let mut cluster = memory.cluster(3, &flags);
    stop(&mut cluster, 0);
    delete(&cluster.nodes[1], 0..100);
    let (file, mut lineage) = (std::fs::File::open(memory.0.join("n1/memory")).unwrap(), [0; 8]);
    wait_for("its provenance", || {
        file.read_exact_at(&mut lineage, METADATA_AT + 4096).is_ok() && lineage != [0; 8]
    });
    cluster.nodes[1].kill();
    memory.catch("n1");
    cluster.nodes[1].start();
    cluster.nodes[0].start();
    cluster.wait_ready();
    wait_until_gone(&cluster, 0..100);
}

fn wait_until_gone(cluster: &Cluster, keys: Range<u32>) {
    for mut client in cluster.up().map(Node::client) {
        for key in keys.clone() {
            wait_for("a key to be gone", || client.ask(&format!("mg key:{key}")) == "EN");
        }
    }
}

#[test]
fn a_latecomer_that_has_lost_tombstones_has_the_older_data_flushed() {
    let disks = Disks::new("latecomer");
    let flags = ["--snapshot-dir", "--leave-timeout", "1ms", "--tombstone-memory", "256KiB"];
    let mut cluster = disks.cluster(2, &flags);
    stop(&mut cluster, 0);
    delete(&cluster.nodes[1], 0..100);
    churn(&mut cluster.nodes[1].client(), 6000);
    stop(&mut cluster, 1);
    cluster.nodes[0].start();
    wait_until_said(&cluster.nodes[0], "n1, which held data");
    crate::admin::shown(&cluster.nodes[0], &["forget", "n1", "--yes", "--force"]);
    cluster.wait_ready();
    cluster.nodes[1].start();
    cluster.wait_ready();
    wait_until_gone(&cluster, 0..100);
}

#[test]
fn a_node_that_has_lost_its_disk_and_starts_first_waits_for_the_data_of_the_others() {
    let disks = Disks::new("early");
    let mut cluster = disks.cluster(2, &["--snapshot-dir"]);
    (0..2).for_each(|at| stop(&mut cluster, at));
    std::fs::remove_dir_all(disks.0.join("n0/snapshot-0000000001")).expect("it was saved");
    cluster.nodes[0].start();
    // Longer than a node waits that keeps no data.
    std::thread::sleep(Duration::from_secs(5));
    cluster.nodes[1].start();
    wait_until_said(&cluster.nodes[1], "keeping the loaded data");
}

#[test]
fn what_a_standalone_process_has_logged_does_not_enter_the_cluster() {
    let disks = Disks::new("alone");
    let flags = strict(&["--log-dir", "--fsync", "always"]);
    let mut cluster = disks.cluster(3, &flags);
    change(&cluster.nodes[0]);
    cluster.nodes[2].kill();
    let directory = disks.0.join("n2");
    let directory = directory.to_str().expect("it is text");
    let alone =
        Server::start(&["-m", "64", "-t", "1", "--fsync", "always", "--log-dir", directory]);
    assert_eq!(alone.connect().ask("set key:0 0 0 3\r\nown"), "STORED");
    alone.signal("KILL");
    alone.ended();
    assert_eq!(cluster.nodes[2].spawn().wait().code(), Some(1));
    assert!(cluster.nodes[2].log().contains("was not saved by a member of a cluster"));
    let ip_of = |node: &Node| node.address().ip().to_string().parse::<Ipv4Addr>().unwrap();
    let all = Vec::from_iter(cluster.nodes.iter().map(ip_of));
    let flags = [&flags[..], &["--allow-partial-load"]].concat();
    cluster.nodes[2] = disks.node("n2", all[2], &all, &flags);
    cluster.nodes[2].start();
    wait_until_said(&cluster.nodes[2], "it was not saved by a member of a cluster");
    expect_changed(&cluster);
    assert_eq!(disks.open_set_aside("n2").connect().fetch("key:0").unwrap(), b"own");
}

#[test]
fn tokens_survive_in_memory_and_too_many_have_the_last_snapshot_loaded() {
    let memory = Disks::in_memory("token");
    let flags =
        ["--memory-dir", "--snapshot-dir", "--tombstone-memory", "256KiB", "-t", several_cores()];
    let mut cluster = memory.cluster(1, &flags);
    assert_eq!(cluster.nodes[0].client().ask("ms chosen 1 E77\r\nx"), "HD");
    change(&cluster.nodes[0]);
    for (more, words) in [(0, "took over"), (8000, "no items were recovered from")] {
        each(
            &mut cluster.nodes[0].client(),
            more,
            |key| format!("ms more{key} 1 E5\r\nx\r\n"),
            "HD\r\n",
        );
        stop(&mut cluster, 0);
        cluster.nodes[0].start();
        expect_changed(&cluster);
        assert_eq!(cluster.nodes[0].client().ask("mg chosen c"), "HD c77");
        wait_until_said(&cluster.nodes[0], words);
    }
}

#[test]
fn a_member_tells_its_clients_that_it_is_loading_and_joins_afterwards() {
    let disks = Disks::new("loading");
    let mut cluster = disks.cluster(3, &strict(&["--snapshot-dir"]));
    stop(&mut cluster, 2);
    change(&cluster.nodes[0]);
    // A pipe in the place of the file, so that the load lasts as long as the test wants.
    let path = disks.0.join("n2/snapshot-0000000001/core-0");
    let bytes = std::fs::read(&path).expect("it was saved");
    std::fs::remove_file(&path).expect("it is ours");
    assert!(Command::new("mkfifo").arg(&path).status().expect("it is installed").success());
    cluster.nodes[2].start();
    assert_eq!(cluster.nodes[2].client().ask("get key:0"), "SERVER_ERROR loading");
    std::fs::write(&path, bytes).expect("the node reads it");
    wait_until_said(&cluster.nodes[2], "loaded");
    expect_changed(&cluster);
    assert!(
        !cluster.nodes[2].log().contains("discarding the loaded data"),
        "{}",
        cluster.nodes[2].log()
    );
}

#[test]
fn the_first_node_rejoins_although_its_snapshot_is_from_before_the_others_joined() {
    let (disks, ips) = (Disks::new("grown"), [(); 3].map(|()| loopback()));
    let flags = ["--replicas", "3", "--write-quorum", "1", "--read-quorum", "1", "--snapshot-dir"];
    let mut cluster = Cluster::of(vec![disks.node("n0", ips[0], &[], &flags)]);
    set(&cluster.nodes[0], KEYS..KEYS + 1, "old");
    let mut client = cluster.nodes[0].client();
    client.send(&ringlane_harness::resp::command(&["SAVE"]));
    assert_eq!(client.line(), "+OK");
    for (id, ip) in [("n1", ips[1]), ("n2", ips[2])] {
        cluster.nodes.push(disks.node(id, ip, &ips[..1], &flags));
        cluster.nodes.last_mut().unwrap().start();
    }
    cluster.wait_ready();
    set(&cluster.nodes[1], 0..KEYS, "new");
    let members = || std::fs::read_to_string(disks.0.join("n0/members")).unwrap_or_default();
    wait_for("the members are recorded", || members().contains("n2"));
    cluster.nodes[0].kill();
    cluster.nodes[0].start();
    cluster.wait_ready();
    assert!(cluster.nodes.iter().all(|node| !node.log().contains("diverged history")));
    expect(&cluster.nodes[1], 0..KEYS, Some("new"));
}

#[test]
fn the_snapshots_of_a_sharded_store_without_a_log_have_whole_transactions() {
    const TAGS: u32 = 50;
    let disks = Disks::new("moment");
    let mut cluster = disks.cluster(3, &strict(&["--snapshot-dir", "--snapshot-rate", "1MiB"]));
    let mut client = cluster.nodes[0].client();
    (0..500).for_each(|key| assert_eq!(client.ask(&format!("SETRANGE {key} 1999 x")), ":2000"));
    let has_saved = AtomicBool::new(false);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            cluster.nodes.iter().for_each(|node| assert_eq!(node.client().ask("SAVE"), "+OK"));
            has_saved.store(true, SeqCst);
        });
        let tags = (0..1000).flat_map(|round| (0..TAGS).map(move |tag| (round, tag)));
        for (round, tag) in tags.take_while(|_| !has_saved.load(SeqCst)) {
            let command = format!("MSET {{{tag}}}a {round:03} {{{tag}}}b {round:03}");
            assert_eq!(client.ask(&command), "+OK");
        }
    });
    cluster.nodes.iter_mut().for_each(Node::kill);
    cluster.nodes.iter_mut().for_each(Node::start);
    cluster.wait_ready();
    let mut client = cluster.nodes[0].client();
    for tag in 0..TAGS {
        let script = "return(redis.call('get',KEYS[1])==redis.call('get',KEYS[2]))";
        assert_eq!(
            client.ask(&format!("EVAL \"{script}\" 2 {{{tag}}}a {{{tag}}}b")),
            ":1",
            "{tag}"
        );
    }
}

#[test]
fn the_memory_holds_a_checkpoint_with_thousands_of_arcs() {
    let (memory, hosts) = (Disks::in_memory("arcs"), [(); 5].map(|()| loopback()));
    let flags = strict(&["--memory-dir", "--vnodes", "1000", "--leave-timeout", "0s"]);
    let node = |at: usize| memory.node(&format!("n{at}"), hosts[at], &hosts, &flags);
    let mut cluster = Cluster::of((0..hosts.len()).map(node).collect());
    set(&cluster.nodes[0], 0..KEYS, "old");
    let file = std::fs::File::open(memory.0.join("n4/memory")).expect("it is ours");
    wait_for("the checkpoint to outgrow its usual place", || {
        let mut annex = [0; 8];
        file.read_exact_at(&mut annex, 4096).is_ok() && annex != [0; 8]
    });
    stop(&mut cluster, 4);
    cluster.nodes[4].start();
    wait_until_said(&cluster.nodes[4], "from 1 of 1 shards");
    cluster.wait_ready();
    expect(&cluster.nodes[4], 0..KEYS, Some("old"));
}

#[test]
fn the_log_extends_a_ttl_that_has_run_out_in_the_snapshot() {
    for protocol in BOTH_PROTOCOLS {
        let (disks, hosts) = (Disks::new("extended"), [(); 3].map(|()| loopback()));
        let flags = strict(&["--log-dir", "--fsync", "always", "-t", "1"]);
        let node =
            |at: usize| disks.node_by(protocol, &format!("n{at}"), hosts[at], &hosts, &flags);
        let mut cluster = Cluster::of((0..hosts.len()).map(node).collect());
        let ask = |node: &Node, command: &str| node.client().ask(command);
        let (first, elements) = (&cluster.nodes[0], " an-element-of-20-bytes".repeat(1000));
        wait_for("the snapshots to end within the TTL", || {
            ask(first, "DEL list string expired");
            for command in
                [&format!("RPUSH list{elements}"), "SETRANGE string 9999 x", "RPUSH expired x"]
            {
                assert!(ask(first, command).starts_with(':'));
            }
            let expire =
                |key: &&str, seconds| ask(first, &format!("EXPIRE {key} {seconds}")) == ":1";
            ["list", "string", "expired"].iter().all(|key| expire(key, 2))
                && cluster.nodes.iter().all(|node| ask(node, "SAVE") == "+OK")
                && ["list", "string"].iter().all(|key| expire(key, 1000))
        });
        // The time of the log lags by a few heartbeats, and is stored with the next writes.
        std::thread::sleep(Duration::from_secs(3));
        set(first, 0..30, "old");
        cluster.nodes.iter_mut().for_each(Node::kill);
        cluster.nodes.iter_mut().for_each(Node::start);
        cluster.wait_ready();
        let lengths =
            ["LLEN list", "STRLEN string", "LLEN expired"].map(|it| ask(&cluster.nodes[1], it));
        assert_eq!(lengths, [":1000", ":10000", ":0"], "{protocol:?}");
    }
}

#[test]
fn a_library_that_was_deleted_meanwhile_does_not_return_with_a_node() {
    let memory = Disks::in_memory("library");
    let mut cluster = memory.cluster(3, &strict(&["--memory-dir"]));
    let load = r##"FUNCTION LOAD "#!lua name=old\nredis.register_function('f', function() return 1 end)""##;
    assert_eq!(cluster.nodes[2].client().ask(load), "$3");
    stop(&mut cluster, 2);
    assert_eq!(cluster.nodes[0].client().ask("FUNCTION DELETE old"), "+OK");
    cluster.nodes[2].start();
    cluster.wait_ready();
    wait_for("all nodes to lack it", || {
        cluster.up().all(|node| node.client().ask("FUNCTION LIST") == "*0")
    });
}

#[test]
fn changes_of_libraries_outlast_a_restart_of_all_nodes_with_one_that_has_missed_them() {
    let load = |name: &str, result: u8| {
        format!(
            r##"FUNCTION LOAD REPLACE "#!lua name={name}\nredis.register_function('{name}', function() return {result} end)""##
        )
    };
    let disks = Disks::in_memory("library-history");
    let mut cluster = disks.cluster(3, &strict(&["--log-dir"]));
    for name in ["a", "b"] {
        assert_eq!(cluster.nodes[2].client().ask(&load(name, 2)), "$1");
    }
    cluster.nodes[2].kill();
    assert_eq!(cluster.nodes[0].client().ask("FUNCTION DELETE a"), "+OK");
    assert_eq!(cluster.nodes[0].client().ask(&load("b", 1)), "$1");
    cluster.nodes[..2].iter_mut().for_each(Node::kill);
    cluster.nodes.iter_mut().for_each(Node::start);
    cluster.wait_ready();
    wait_for("all nodes to have the changes", || {
        cluster.up().all(|node| {
            ["FUNCTION LIST", "FCALL b 0"].map(|it| node.client().ask(it)) == ["*1", ":1"]
        })
    });
}
