//! Opens the data directories that releases wrote, and compares their contents with the replies
//! that those releases gave before they stopped.

use std::fs;
use std::os::unix::fs::DirBuilderExt;
use std::path::PathBuf;

use crate::inventory;
use crate::node::{IDS, Node, RECORDED_AT, ShiftedClock, scratch, word};
use crate::release::{Facts, RELEASED, Release, assert_subset, write_new};
use crate::script::{call, execute, try_call};

const FIVE_MINUTES: u64 = 300;
const TEN_YEARS: u64 = 3653 * 86_400;

/// One way to store data. The directory is appended to `flags`.
struct Fixture {
    name: &'static str,
    flags: &'static str,
    /// The signal that stops the server that writes the fixture.
    signal: &'static str,
}

const SNAPSHOT: Fixture =
    Fixture { name: "snapshot", flags: "--snapshot-strict --snapshot-dir", signal: "TERM" };
const SNAPSHOT_LZ4: Fixture = Fixture {
    name: "snapshot-lz4",
    flags: "--snapshot-compression lz4 --snapshot-strict --snapshot-dir",
    signal: "TERM",
};
const LOG: Fixture =
    Fixture { name: "log", flags: "--fsync always --snapshot-strict --log-dir", signal: "KILL" };
const SNAPSHOT_AND_LOG: Fixture = Fixture { name: "snapshot-and-log", ..LOG };
/// By default a server discards memory that was unused for ten minutes.
const MEMORY: Fixture =
    Fixture { name: "memory", flags: "--memory-max-age 100000h --memory-dir", signal: "TERM" };
const MEMORY_AFTER_CRASH: Fixture =
    Fixture { name: "memory-after-crash", signal: "KILL", ..MEMORY };
/// With one replica of each key, no node can hide the loss of another node's data.
const CLUSTER_SNAPSHOTS: Fixture = Fixture { name: "cluster-snapshots", ..SNAPSHOT };
const CLUSTER_MEMORY: Fixture = Fixture { name: "cluster-memory", signal: "KILL", ..MEMORY };
const CLUSTER_LOGS: Fixture = Fixture {
    name: "cluster-snapshots-and-logs",
    flags: "--replicas 3 --write-quorum 2 --read-quorum 2 \
            --fsync always --snapshot-strict --log-dir",
    signal: "KILL",
};
/// The data of a cluster with a leader has checkpoints of the replicated log.
const WITH_LEADER: [Fixture; 3] = [
    Fixture { name: "cluster-leader-snapshots", ..SNAPSHOT },
    Fixture { name: "cluster-leader-snapshots-and-logs", ..LOG },
    Fixture { name: "cluster-leader-memory", ..MEMORY },
];
/// With several groups, the checkpoints have arcs, and the write-ahead log patches them.
const WITH_GROUPS: [Fixture; 2] = [
    Fixture { name: "cluster-groups-snapshots-and-logs", ..CLUSTER_LOGS },
    Fixture {
        name: "cluster-groups-memory",
        flags: "--replicas 3 --write-quorum 2 --read-quorum 2 --memory-max-age 100000h --memory-dir",
        ..MEMORY
    },
];
const LEADER_FLAGS: &str = "--replicas 3 --write-quorum 2 --read-quorum 2 --pinned-databases all";

/// A directory for a server's data, which is removed when it is dropped.
pub struct DataDirectory(pub PathBuf);

impl DataDirectory {
    /// Warm-restart memory must be on tmpfs.
    pub fn in_memory() -> Self {
        let name = format!("ringlane-compat-{}", ringlane_harness::free_port());
        let path = PathBuf::from(format!("/dev/shm/{name}-{}", std::process::id()));
        fs::DirBuilder::new().mode(0o700).create(&path).expect("/dev/shm is writable");
        Self(path)
    }
}

impl Drop for DataDirectory {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.0);
    }
}

fn in_whole_seconds(fact: &str) -> String {
    match fact.split_once(" expiry => :").and_then(|(key, at)| Some((key, at.parse::<u64>().ok()?)))
    {
        Some((key, at)) if at / 1000 > RECORDED_AT + 20 * 86_400 => {
            format!("{key} expiry => {} s", (at / 1000).min(RECORDED_AT + 6 * TEN_YEARS))
        }
        _ => fact.into(),
    }
}

impl Fixture {
    fn is_cluster(&self) -> bool {
        self.name.starts_with("cluster")
    }

    fn has_leader(&self) -> bool {
        self.name.starts_with("cluster-leader")
    }

    fn is_memory(&self) -> bool {
        self.flags.ends_with("--memory-dir")
    }

    fn directory(&self) -> DataDirectory {
        if self.is_memory() { DataDirectory::in_memory() } else { DataDirectory(scratch()) }
    }

    fn start(&self, release: &Release, data: &DataDirectory, time: u64, cores: usize) -> Vec<Node> {
        let clock = ShiftedClock::at(time);
        let flags = format!("--scripts on {} {}", self.flags, word(&data.0));
        if !self.is_cluster() {
            return vec![Node::start(&clock, cores, &format!("-m 16 --memory-max 16 {flags}"))];
        }
        let key = scratch().join("key");
        write_new(&key, release.text("input/cluster.key").as_bytes());
        let leader = if self.has_leader() { LEADER_FLAGS } else { "" };
        let cluster = format!("--cluster-key-file {} --leave-timeout 0 {leader}", word(&key));
        let nodes =
            Node::cluster(&clock, |id| format!("-m 10 --memory-max 10 {cluster} {flags}/{id}"));
        // This data uses link version 18, but is older than the field that records it.
        if release.name == "snapshot-3" {
            Node::finalize(&nodes, &clock, &key);
        }
        nodes
    }

    fn contents(&self, nodes: &[Node]) -> Facts {
        let servers: Vec<_> = nodes.iter().map(|node| &node.server).collect();
        let mut facts = inventory::items(&servers);
        // Function libraries are stored beside snapshots only.
        if !self.is_memory() {
            facts.extend(inventory::functions(servers[0]));
        }
        facts
    }

    fn record(&self, release: &Release) {
        let data = self.directory();
        let mut nodes = self.start(release, &data, RECORDED_AT, 2);
        let run = |name| execute(&nodes[0].server, &release.input(name));
        run("small.txt");
        run("large.txt");
        if self.name.contains("-and-log") {
            nodes.iter().for_each(|node| drop(call(&mut node.server.connect(), &["SAVE"])));
        }
        run("changes.txt");
        if !self.is_cluster() || self.has_leader() {
            run("standalone.txt");
        }
        release.write_facts(&format!("replies/{}.txt", self.name), &self.contents(&nodes));
        nodes.iter().for_each(|node| node.server.signal(self.signal));
        for node in &mut nodes {
            assert_eq!(node.server.wait().success(), self.signal == "TERM");
        }
        release.pack(&format!("stored/{}", self.name), &data.0);
    }

    /// Opens the fixture `age` seconds after it was written.
    fn open(&self, release: &Release, age: u64, cores: usize) {
        let data = self.directory();
        release.unpack(&format!("stored/{}", self.name), &data.0);
        let nodes = self.start(release, &data, RECORDED_AT + age, cores);
        self.compare(release, age, &nodes, &format!("{cores} cores"));
    }

    /// Moves the fixture's keys into a new cluster with a leader, by the steps of the manual.
    fn move_to_leader(&self, release: &Release) {
        let (old, new, time) = (self.directory(), self.directory(), RECORDED_AT + FIVE_MINUTES);
        let first = new.0.join("b");
        release.unpack(&format!("stored/{}", self.name), &old.0);
        if self.signal == "KILL" {
            let mut nodes = self.start(release, &old, time, 2);
            nodes.iter().for_each(|node| node.server.signal("TERM"));
            nodes.iter_mut().for_each(|node| assert!(node.server.wait().success()));
        }
        if self.is_cluster() {
            let mut command = ringlane_harness::ringlane_by(&ShiftedClock::at(time).prefix());
            command.args(["snapshot", "merge"]).arg(&first).args(IDS.map(|id| old.0.join(id)));
            let report = String::from_utf8(command.output().unwrap().stdout).unwrap();
            assert!(report.starts_with("merged") && !report.contains("warning"), "{report}");
        } else {
            fs::rename(&old.0, &first).unwrap();
        }
        let nodes = WITH_LEADER[1].start(release, &new, time + FIVE_MINUTES, 1);
        self.compare(release, 2 * FIVE_MINUTES, &nodes, "with a leader");
    }

    /// Compares what `nodes` hold with the replies of the release, `age` seconds after those.
    fn compare(&self, release: &Release, age: u64, nodes: &[Node], how: &str) {
        let mut recorded = release.facts(&format!("replies/{}.txt", self.name));
        recorded.retain(|fact| age < 86_400 || !fact.contains(" soon:"));
        // A hash whose fields have all expired is reclaimed in the background.
        for node in nodes.iter().filter(|_| age >= 86_400) {
            node.server.wait_for("the expired hash to go", |server| {
                !inventory::keys(server, 0).contains(&b"soon:hash"[..])
            });
        }
        let mut current = self.contents(nodes);
        if self.is_memory() {
            // A warm restart rounds distant expiry times down to a second, and caps them at 68 years.
            for facts in [&mut recorded, &mut current] {
                *facts = facts.iter().map(|fact| in_whole_seconds(fact)).collect();
            }
        }
        let what = format!("{}/stored/{} at {age} s, {how}", release.name, self.name);
        assert_subset(&what, &recorded, &current);
        let is_key = |fact: &&String| fact.contains(" type => ");
        let revived: Vec<_> = current.difference(&recorded).filter(is_key).collect();
        assert!(revived.is_empty(), "{what} has deleted or expired keys: {revived:?}");
    }

    fn check(&self) {
        let mut releases = Release::all();
        releases.retain(|it| !self.has_leader() || it.path("stored").join(self.name).exists());
        assert!(!releases.is_empty(), "{} has not been recorded", self.name);
        for release in releases {
            self.open(&release, FIVE_MINUTES, 2);
            // A short run tries the variants on the last release alone.
            if ringlane_seeded::cases(RELEASED.last() != Some(&&*release.name), false) {
                continue;
            }
            self.open(&release, TEN_YEARS, 2);
            if !self.is_cluster() {
                self.open(&release, FIVE_MINUTES, 1);
            }
        }
    }
}

#[test]
#[ignore = "writes the records of a release"]
fn record() {
    let release = &ringlane_harness::skip_unless!(Release::to_record(), "RINGLANE_RECORD");
    let standalone = [SNAPSHOT, SNAPSHOT_LZ4, LOG, SNAPSHOT_AND_LOG, MEMORY, MEMORY_AFTER_CRASH];
    for fixture in standalone
        .iter()
        .chain(&[CLUSTER_SNAPSHOTS, CLUSTER_MEMORY, CLUSTER_LOGS])
        .chain(&WITH_LEADER)
    {
        fixture.record(release);
    }
}

#[test]
#[ignore = "writes the records of a release"]
fn record_groups() {
    let release = &ringlane_harness::skip_unless!(Release::to_record(), "RINGLANE_RECORD");
    WITH_GROUPS.iter().for_each(|fixture| fixture.record(release));
}

#[test]
fn a_snapshot_opens_whole() {
    SNAPSHOT.check();
}

#[test]
fn a_compressed_snapshot_opens_whole() {
    SNAPSHOT_LZ4.check();
}

#[test]
fn a_snapshot_with_a_marker_file_opens_whole_and_keeps_its_meaning() {
    let release = Release::named("snapshot-markers");
    let clock = ShiftedClock::at(RECORDED_AT + TEN_YEARS);
    for (marker, keys, code, verdict) in [
        ("no-libraries", 20, 0, "is sound"),
        ("outdated", 20, 1, "may lack writes"),
        ("incomplete", 24, 1, "is incomplete"),
    ] {
        let data = SNAPSHOT.directory();
        release.unpack(&format!("stored/{marker}"), &data.0);
        let mut verify = ringlane_harness::ringlane();
        let output = verify.args(["snapshot", "verify"]).arg(&data.0).output().unwrap();
        let said = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert!(output.status.code() == Some(code) && said.contains(verdict), "{marker}: {said}");
        let node = Node::start(&clock, 1, &format!("-m 16 {} {}", SNAPSHOT.flags, word(&data.0)));
        assert_eq!(node.server.connect().ask("DBSIZE"), format!(":{keys}"), "{marker}");
    }
}

#[test]
fn a_write_ahead_log_opens_whole() {
    LOG.check();
}

#[test]
fn a_snapshot_with_a_log_opens_whole() {
    SNAPSHOT_AND_LOG.check();
}

#[test]
fn a_log_with_renames_opens_whole() {
    let release = Release::named("log-4");
    for (fixture, cores) in [(LOG, 1), (LOG, 2), (SNAPSHOT_AND_LOG, 2)] {
        fixture.open(&release, FIVE_MINUTES, cores);
    }
    WITH_LEADER[1].open(&release, TEN_YEARS, 1);
}

#[test]
fn documents_and_filters_open_whole() {
    let release = Release::named("snapshot-4");
    for fixture in [&SNAPSHOT, &LOG, &CLUSTER_SNAPSHOTS, &WITH_LEADER[1]] {
        fixture.open(&release, TEN_YEARS, 2);
    }
}

/// One test opens them in turn, because `/dev/shm` may be small.
#[test]
fn warm_restart_memory_opens_whole() {
    [MEMORY, MEMORY_AFTER_CRASH, CLUSTER_MEMORY].iter().for_each(Fixture::check);
    MEMORY.open(&Release::named("snapshot-4"), FIVE_MINUTES, 2);
}

#[test]
fn the_snapshots_of_a_cluster_open_whole() {
    CLUSTER_SNAPSHOTS.check();
}

#[test]
fn the_snapshots_and_logs_of_a_replicated_cluster_open_whole() {
    CLUSTER_LOGS.check();
}

#[test]
fn the_data_of_a_cluster_with_a_leader_opens_whole() {
    WITH_LEADER.iter().for_each(Fixture::check);
}

#[test]
fn the_data_of_each_release_moves_whole_into_a_cluster_with_a_leader() {
    let releases = RELEASED.map(Release::named);
    for fixture in [SNAPSHOT, SNAPSHOT_AND_LOG, CLUSTER_SNAPSHOTS, CLUSTER_LOGS] {
        releases.iter().for_each(|release| fixture.move_to_leader(release));
    }
}

#[test]
fn the_data_of_several_groups_opens_whole() {
    for release in ["link-19", "b0aa4f13"].map(Release::named) {
        for (fixture, age) in WITH_GROUPS.iter().zip([TEN_YEARS, FIVE_MINUTES]) {
            fixture.open(&release, age, 1);
        }
    }
}

#[test]
fn the_data_of_coordinators_migrates_whole_to_several_groups() {
    for release in ["180dc55", "28ad6141"].map(Release::named) {
        let (data, key, time) =
            (CLUSTER_LOGS.directory(), scratch().join("key"), RECORDED_AT + FIVE_MINUTES);
        release.unpack(&format!("stored/{}", CLUSTER_LOGS.name), &data.0);
        write_new(&key, release.text("input/cluster.key").as_bytes());
        let mut nodes = WITH_GROUPS[0].start(&release, &data, time, 1);
        Node::finalize(
            &nodes,
            &ShiftedClock::at(nodes[0].server.connect().stats_of("")["time"].parse().unwrap()),
            &key,
        );
        CLUSTER_LOGS.compare(&release, FIVE_MINUTES, &nodes, "after the migration");
        nodes.iter().for_each(|node| node.server.signal("KILL"));
        nodes.iter_mut().for_each(|node| _ = node.server.wait());
        nodes = WITH_GROUPS[0].start(&release, &data, time + FIVE_MINUTES, 1);
        assert_eq!(nodes[0].server.connect().stats_of("cluster")["link_version"], "21");
        CLUSTER_LOGS.compare(&release, 2 * FIVE_MINUTES, &nodes, "after a crash of the groups");
    }
}

#[test]
fn backed_keys_are_refused_until_the_upgrade_is_finalized() {
    let release = Release::all().into_iter().find(|it| it.name == "180dc55").unwrap();
    let (data, key) = (DataDirectory(scratch()), scratch().join("key"));
    release.unpack(&format!("stored/{}", CLUSTER_SNAPSHOTS.name), &data.0);
    write_new(&key, release.text("input/cluster.key").as_bytes());
    let clock = ShiftedClock::at(RECORDED_AT + FIVE_MINUTES);
    let flags = format!("--backed b:=behind --cluster-key-file {}", word(&key));
    let nodes = Node::cluster(&clock, |id| {
        format!("-m 16 {flags} {} {}/{id}", CLUSTER_SNAPSHOTS.flags, word(&data.0))
    });
    let ask = |node: &Node, words: &[&str]| try_call(&mut node.server.connect(), words);
    for node in &nodes {
        for words in [&["SET", "b:1", "1"][..], &["GET", "b:1"], &["DEL", "b:1"]] {
            let reply = ask(node, words).to_string();
            assert!(reply.contains("finalize"), "{words:?}: {reply}");
        }
        assert!(!ask(node, &["SET", "plain", "1"]).is_error());
    }
    Node::finalize(&nodes, &clock, &key);
    for node in &nodes {
        node.server.wait_for("a backed write", |_| !ask(node, &["SET", "b:1", "1"]).is_error());
    }
}
