//! Tests rolling upgrades from an earlier release and back, and `ringlane cluster finalize`.
//!
//! `RINGLANE_PREVIOUS` names the binary of that release; `.ci/run upgrade` builds it. A test that
//! does not apply to the release is skipped. The tests follow `docs/upgrade.md`. Clients leave a
//! node before it is stopped, as behind a load balancer.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use ringlane_harness::cluster::{CLUSTER_PORT, Cluster, Node};
use ringlane_harness::{
    Client, binary, free_port, loopback, repository, resp, scratch_dir, skip_unless, wait_for,
};

use crate::THREE_COPIES;
use crate::admin::{refused, shown};
use crate::load::{Load, Outcome, Plan};

const FINALIZE: [&str; 2] = ["finalize", "--yes"];
const NEW_COMMAND: &str = "HSETEX new FIELDS 1 field value";
const ONE_LEADER: &str = "--pinned-databases all";

fn previous() -> Option<String> {
    Some(skip_unless!(std::env::var("RINGLANE_PREVIOUS").ok(), "RINGLANE_PREVIOUS"))
}

/// Distinguishes releases, which their versions do not: 0.3.0 calls itself 0.2.0.
fn has_subcommand(binary: &str, name: &str) -> bool {
    Command::new(binary).args([name, "--help"]).output().unwrap().status.success()
}

/// Whether a release is 0.2.0 or later.
fn has_routers(binary: &str) -> bool {
    has_subcommand(binary, "health")
}

/// Whether a release is 0.3.0 or later.
fn has_replicated_log(binary: &str) -> bool {
    has_subcommand(binary, "init")
}

/// Sends a Redis command, and returns the strings and numbers of its reply.
fn call(client: &mut Client, line: &str) -> String {
    client.send(&resp::command(&Vec::from_iter(line.split(' '))));
    let (mut words, mut left) = (Vec::new(), 1);
    while left > 0 {
        let line = client.line();
        match (&line[..1], line[1..].parse::<usize>()) {
            ("*", Ok(count)) => left += count,
            ("$", Ok(_)) => words.push(client.line()),
            _ => words.push(line),
        }
        left -= 1;
    }
    words.join(" ")
}

/// Makes the `round`th change to a key of each type. A lost or repeated write changes a reply.
fn write_round(client: &mut Client, round: u64) {
    for (line, reply) in [
        ("INCR counter".into(), format!(":{round}")),
        (format!("RPUSH list {round}"), format!(":{round}")),
        (format!("HSET hash {round} value"), ":1".into()),
        (format!("SADD set {round}"), ":1".into()),
        (format!("ZADD scores {round} {round}"), ":1".into()),
        (format!("XADD stream MAXLEN 200 {round}-1 a b"), format!("{round}-1")),
        ("XREADGROUP GROUP group me STREAMS stream >".into(), format!("stream {round}-1 a b")),
        (format!("XACK stream group {round}-1"), ":1".into()),
    ] {
        assert_eq!(call(client, &line), reply, "{line}");
    }
}

/// A directory on tmpfs, which is removed when it is dropped.
struct SharedMemory(PathBuf);

impl Drop for SharedMemory {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir_all(&self.0);
    }
}

/// Three nodes at 3-2-2, and all that was written to them.
struct Deployment {
    cluster: Cluster,
    previous: String,
    /// The link version of the previous release.
    previous_link: String,
    /// The link version of this release, once the upgrade is finalized.
    link: &'static str,
    outcome: Outcome,
    loads: usize,
    rounds: u64,
    _memory: SharedMemory,
}

impl Deployment {
    /// Starts the previous release. `{disk}` and `{memory}` in `storage` are a node's directories.
    fn start(name: &str, previous: String, storage: &str) -> Self {
        let disk = scratch_dir(&format!("upgrade-{name}"));
        let memory = format!("/dev/shm/ringlane-upgrade-{name}-{}", std::process::id());
        std::fs::create_dir(&memory).expect("/dev/shm is writable");
        let ips = [loopback(), loopback(), loopback()];
        let join = ips.map(|ip| format!("{ip}:{CLUSTER_PORT}")).join(",");
        let nodes = ips.iter().enumerate().map(|(at, ip)| {
            let storage = storage
                .replace("{disk}", &format!("{}/n{at}", disk.display()))
                .replace("{memory}", &format!("{memory}/n{at}"));
            let mut flags = vec!["-t", "1", "-m", "10", "--scripts", "on", "--join", &join];
            flags.extend(THREE_COPIES.into_iter().chain(storage.split_whitespace()));
            let mut node = Node::new_at(*ip, &[], &format!("n{at}"), None, &flags);
            node.release = Some(previous.clone());
            node
        });
        let nodes = nodes.collect();
        let _memory = SharedMemory(memory.into());
        let cluster = Cluster::of(nodes);
        let create = "XGROUP CREATE stream group 0 MKSTREAM";
        assert_eq!(call(&mut cluster.nodes[0].client(), create), "+OK");
        // 0.1.0 does not report it.
        let previous_link =
            cluster.nodes[0].view().remove("link_version").unwrap_or_else(|| "17".into());
        Self {
            cluster,
            previous,
            previous_link,
            link: if storage.contains(ONE_LEADER) { "20" } else { "21" },
            outcome: Outcome::default(),
            loads: 0,
            rounds: 0,
            _memory,
        }
    }

    /// Runs `change` under a load through the nodes `through`, of which no request may fail.
    fn under_load(&mut self, through: [usize; 2], change: impl FnOnce(&mut Cluster)) {
        let nodes = through.map(|at| &self.cluster.nodes[at]);
        let addresses: [SocketAddr; 2] = nodes.map(Node::address);
        let (mut clients, end) = (nodes.map(Node::client), AtomicBool::new(false));
        self.loads += 1;
        let plan = Plan { clients: 2, keys: 20, may_miss: false };
        let load = Load::start(&format!("load{}", self.loads), &addresses, plan);
        std::thread::scope(|scope| {
            scope.spawn(|| {
                // The bound ends the thread if `change` panics.
                let last = self.rounds + 5000;
                while !end.load(Relaxed) && self.rounds < last {
                    self.rounds += 1;
                    write_round(&mut clients[self.rounds as usize % 2], self.rounds);
                    std::thread::sleep(Duration::from_millis(5));
                }
            });
            change(&mut self.cluster);
            load.run_for_requests(300);
            end.store(true, Relaxed);
        });
        self.outcome.absorb(load.stop());
        self.outcome.assert_truthful();
        assert!(self.outcome.errors.is_empty(), "{:?}", self.outcome.errors);
        self.check();
    }

    /// Reads all keys through every node.
    fn check(&self) {
        for node in self.cluster.up() {
            self.outcome.account(node.address(), false);
            let (mut client, rounds) = (node.client(), self.rounds);
            // No reply waits for a node that takes no part in such changes.
            if node.release.is_none() {
                assert_eq!(call(&mut client, "ACL SETUSER someone off"), "+OK");
            }
            assert_eq!(call(&mut client, "GET counter"), rounds.to_string());
            for line in ["LLEN list", "HLEN hash", "SCARD set", "ZCARD scores"] {
                assert_eq!(call(&mut client, line), format!(":{rounds}"), "{line}");
            }
            assert_eq!(call(&mut client, "XLEN stream"), format!(":{}", rounds.min(200)));
        }
    }

    /// Replaces one node, and returns the log of its new process.
    fn replace(&mut self, at: usize, is_new: bool) -> String {
        let (release, mut logged) = ((!is_new).then(|| self.previous.clone()), 0);
        self.under_load([(at + 1) % 3, (at + 2) % 3], |cluster| {
            // A node that leaves cannot learn the outcome of the conditional writes it coordinates.
            let next = &cluster.nodes[(at + 1) % 3];
            let is_first = || shown(next, &["promote", &next.id]).contains("is the first");
            wait_for("the promotion", is_first);
            cluster.wait_ready();
            let node = &mut cluster.nodes[at];
            assert!(node.leave().0.success(), "{}", node.log());
            (node.release, logged) = (release, node.log().len());
            node.start();
            cluster.wait_ready();
        });
        self.cluster.nodes[at].log().split_off(logged)
    }

    /// Replaces the nodes one by one. Each new process must log `evidence`.
    fn roll(&mut self, is_new: bool, evidence: &str) {
        for at in 0..3 {
            let log = self.replace(at, is_new);
            assert!(log.contains(evidence) && !log.contains("discarding"), "{log}");
        }
    }

    /// Kills all nodes, and starts them again.
    fn crash(&mut self, is_new: bool) {
        self.cluster.nodes.iter_mut().for_each(Node::kill);
        for node in &mut self.cluster.nodes {
            node.release = (!is_new).then(|| self.previous.clone());
            node.start();
        }
        self.cluster.wait_ready();
        self.under_load([0, 1], |_| {});
    }

    fn assert_finalized(&self, is_finalized: bool) {
        let (version, state) = match is_finalized {
            true => (self.link, "finalized"),
            false => (&*self.previous_link, "not finalized"),
        };
        let line = format!("link version {version}: upgrade {state}");
        let reply = if version == "17" { "-TRYAGAIN" } else { ":1" };
        for node in &self.cluster.nodes {
            wait_for(&line, || shown(node, &["status"]).contains(&line));
            let found = call(&mut node.client(), NEW_COMMAND);
            assert!(found.starts_with(reply), "{found}");
            for command in ["JSON.SET document $ 1", "BF.ADD filter a", "CL.THROTTLE limit 1 1 1"] {
                let found = call(&mut node.client(), command);
                assert_eq!(found.starts_with("-TRYAGAIN"), !is_finalized, "{command}: {found}");
            }
        }
    }

    fn finalize(&mut self) {
        self.under_load([0, 1], |cluster| {
            let reply = shown(&cluster.nodes[1], &FINALIZE);
            assert!(reply.starts_with("the upgrade is finalized"), "{reply}");
            cluster.wait_ready();
        });
        self.assert_finalized(true);
        self.run_scripts();
    }

    /// Runs a script on two keys through every node, for enough hash tags that each node leads some.
    fn run_scripts(&self) {
        let script = "redis.call('incr',KEYS[1]);return(redis.call('incr',KEYS[2]))";
        for (node, count) in self.cluster.nodes.iter().zip(1..) {
            let mut client = node.client();
            for tag in 0..12 {
                let keys = format!("{{{tag}}}a {{{tag}}}b");
                assert_eq!(
                    call(&mut client, &format!("EVAL {script} 2 {keys}")),
                    format!(":{count}")
                );
                assert_eq!(call(&mut client, &format!("MGET {keys}")), format!("{count} {count}"));
            }
        }
    }
}

/// Upgrades, rolls back, upgrades again, and finalizes. The log of
/// each new process must show `upgraded` or, with the previous release, `rolled_back`.
fn there_and_back(name: &str, storage: &str, [upgraded, rolled_back]: [&str; 2]) {
    let Some(previous) = previous() else { return };
    let mut deployment = Deployment::start(name, previous, storage);
    deployment.roll(true, upgraded);
    deployment.assert_finalized(false);
    deployment.roll(false, rolled_back);
    deployment.roll(true, upgraded);
    deployment.finalize();
    println!("{name}: {} requests", deployment.outcome.replied + 8 * deployment.rounds);
}

#[test]
#[ignore = "needs the previous release"]
fn a_cluster_without_persistence_is_upgraded_and_rolled_back() {
    there_and_back("volatile", "", ["roster"; 2]);
}

#[test]
#[ignore = "needs the previous release"]
fn a_cluster_with_logs_is_upgraded_and_rolled_back() {
    there_and_back("logs", "--snapshot-strict --log-dir {disk}", ["loaded "; 2]);
}

#[test]
#[ignore = "needs the previous release"]
fn a_cluster_with_warm_restarts_is_upgraded_and_rolled_back() {
    let storage = "--memory-dir {memory} --snapshot-strict --snapshot-dir {disk}";
    // Earlier releases cannot read this memory, and load the snapshot.
    there_and_back("warm", storage, ["warm restart: took over", "loaded "]);
}

#[test]
#[ignore = "needs the previous release"]
fn a_store_is_upgraded_and_rolled_back() {
    skip_unless!(previous().is_some_and(|it| has_replicated_log(&it)), "release 0.3.0 or later");
    let storage = "--eviction none --fsync always --snapshot-strict --log-dir {disk}";
    there_and_back("store", &format!("{ONE_LEADER} {storage}"), ["loaded "; 2]);
}

#[test]
#[ignore = "needs the previous release"]
fn a_crash_of_all_nodes_neither_finalizes_an_upgrade_nor_reverts_that() {
    let Some(previous) = previous() else { return };
    let storage = "--fsync always --snapshot-strict --log-dir {disk}";
    let mut deployment = Deployment::start("crashes", previous, storage);
    deployment.under_load([0, 1], |_| {});
    deployment.crash(true);
    deployment.assert_finalized(false);
    deployment.crash(false);
    deployment.crash(true);
    deployment.finalize();
    deployment.crash(true);
    deployment.assert_finalized(true);
    // The release names the first segment or snapshot that it cannot read.
    let unreadable: &[u32] = if deployment.previous_link == "17" { &[2, 3, 4] } else { &[3, 4] };
    let node = &mut deployment.cluster.nodes[2];
    node.kill();
    node.release = Some(deployment.previous.clone());
    assert!(!node.spawn().wait().success(), "{}", node.log());
    let is_named = |format: &u32| node.log().contains(&format!("has format {format}"));
    assert!(unreadable.iter().any(is_named), "{}", node.log());
}

#[test]
#[ignore = "needs the previous release"]
fn only_an_upgraded_cluster_is_finalized_and_then_refuses_old_nodes() {
    let Some(previous) = previous() else { return };
    skip_unless!(!has_replicated_log(&previous), "a release before 0.3.0");
    let mut deployment = Deployment::start("refusals", previous, "");
    (0..2).for_each(|at| drop(deployment.replace(at, true)));
    let node = &deployment.cluster.nodes[0];
    let status = shown(node, &["status"]);
    let rows = status.lines().filter(|line| line.contains(" alive  "));
    let versions = Vec::from_iter(rows.filter_map(|row| row.split_whitespace().nth(6)));
    assert_eq!(versions, ["19", "19", &deployment.previous_link], "{status}");
    assert!(refused(node, &FINALIZE).contains("n2 runs an older release"));
    deployment.replace(2, true);
    assert!(refused(&deployment.cluster.nodes[0], &["finalize"]).contains("--yes"));
    deployment.assert_finalized(false);
    deployment.finalize();
    let node = &mut deployment.cluster.nodes[2];
    node.leave();
    node.release = Some(deployment.previous.clone());
    let logged = node.log().len();
    node.start();
    wait_for("the refusal", || node.log()[logged..].contains("refuses"));
    assert_eq!(node.stat("epoch"), 0);
}

#[test]
#[ignore = "needs the previous release"]
fn a_router_waits_for_the_end_of_an_upgrade_in_which_no_request_fails() {
    let Some(previous) = previous() else { return };
    skip_unless!(!has_routers(&previous), "release 0.1.0");
    let mut deployment = Deployment::start("router", previous, "");
    let seeds = deployment.cluster.up().map(|node| node.cluster_address().to_string());
    let flags = format!("--role router -t 1 -m 10 --join {}", Vec::from_iter(seeds).join(","));
    let mut router = Node::new("r", None, &Vec::from_iter(flags.split(' ').chain(THREE_COPIES)));
    router.start();
    let is_refused = || {
        let view = router.view();
        let is_alive = |at| view.get(&format!("member:n{at}:state")).is_some_and(|it| it != "dead");
        view.get("awaits").is_some_and(|it| it.contains("ringlane cluster finalize"))
            && !(0..3).any(is_alive)
    };
    wait_for("the refusal by the previous release", is_refused);
    for at in 0..3 {
        deployment.replace(at, true);
        wait_for("the refusal during the upgrade", is_refused);
    }
    deployment.finalize();
    let counter = deployment.rounds.to_string();
    wait_for("the router", || call(&mut router.client(), "GET counter") == counter);
}

#[test]
#[ignore = "needs the previous release"]
fn the_fd_store_keeps_the_items_of_the_previous_release() {
    let Some(previous) = previous() else { return };
    let mut script = Command::new("python3");
    script.arg(repository().join("tests/lifecycle/warm/fd_store.py"));
    let output = script.args([binary(), free_port().to_string(), previous]).output();
    assert!(output.as_ref().is_ok_and(|it| it.status.success()), "{output:?}");
}

#[test]
fn a_new_cluster_starts_finalized() {
    let store = Vec::from_iter(THREE_COPIES.into_iter().chain(ONE_LEADER.split(' ')));
    for (flags, version) in [(&[][..], 20), (&THREE_COPIES, 21), (&store, 20)] {
        let cluster = Cluster::form(2, flags);
        let status = shown(&cluster.nodes[1], &["status"]);
        assert!(status.contains(&format!("link version {version}: upgrade finalized")), "{status}");
        assert_eq!(cluster.nodes[1].stat("member:n0:link_version"), version);
        assert!(shown(&cluster.nodes[1], &FINALIZE).contains("already finalized"));
    }
}

#[test]
fn an_even_number_of_members_is_finalized_only_by_force() {
    let mut cluster = Cluster::form_by(&ringlane_harness::cluster::COORDINATORS, 1, &THREE_COPIES);
    for id in ["b", "c", "d", "e"] {
        let mut node = Node::new(id, cluster.nodes.first(), &THREE_COPIES);
        node.start();
        cluster.nodes.push(node);
    }
    cluster.wait_ready();
    cluster.nodes[0].leave();
    cluster.wait_ready();
    let node = &cluster.nodes[1];
    wait_for("the refusal", || refused(node, &FINALIZE).contains("it has 4 members"));
    assert!(shown(node, &["finalize", "--yes", "--force"]).contains("is finalized"));
}

#[test]
fn a_node_starts_without_addresses_for_an_overdraft() {
    let flags = [&THREE_COPIES[..], &["-t", "1", "-m", "4GiB"]].concat();
    let mut node = Node::new_at(loopback(), &["prlimit", "--as=5300000000"], "n0", None, &flags);
    node.start();
    assert_eq!(call(&mut node.client(), "PING"), "+PONG");
    wait_for("the warning", || node.log().contains("a full replica has no overdraft"));
}

/// Moves a loaded cluster to several groups, from the previous release or else from this one, and restarts its nodes.
fn migrate(name: &str, storage: &str, evidence: &str) {
    let previous = std::env::var("RINGLANE_PREVIOUS").unwrap_or_else(|_| binary());
    let mut deployment = Deployment::start(name, previous, storage);
    deployment.roll(true, evidence);
    deployment.finalize();
    let log = deployment.replace(1, true);
    assert!(log.contains(evidence) && !log.contains("discarding"), "{log}");
    deployment.crash(true);
}

#[test]
fn a_cluster_with_logs_migrates_to_groups() {
    migrate("groups-logs", "--fsync always --snapshot-strict --log-dir {disk}", "loaded ");
}

#[test]
#[ignore = "takes long: .ci/run upgrade-all"]
fn a_cluster_with_warm_restarts_migrates_to_groups() {
    migrate("groups-warm", "--memory-dir {memory}", "warm restart: took over");
}
