//! Starts a cluster of real processes, each node at its own address.
//!
//! Nodes probe each other four times as often as by default, so gossip spreads and a killed node is
//! detected sooner. A silent node still gets the default `--dead-after`, so a busy machine causes
//! no additional false deaths. A test that sets either flag gets no such setting.
//!
//! By default every node would pin its first core to the first CPU, and the other CPUs would idle.
//! The harness gives each node a CPU instead: a node with `-t 1` is pinned to that CPU, and `{cpu}`
//! in a flag expands to its number, as in `--cpus {cpu},{cpu}`.

use std::collections::HashMap;
use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::os::unix::process::ExitStatusExt;
use std::process::{Command, ExitStatus};
use std::time::{Duration, Instant};

use crate::{Client, PATIENCE, Process, loopback, ringlane_by, wait_for};

/// Where every node takes clients, at its own address.
const CLIENT_PORT: u16 = 11311;
/// Where every node serves its admin pages.
const ADMIN_PORT: u16 = 9310;
/// Where every node takes other nodes.
pub const CLUSTER_PORT: u16 = 7100;
/// The prefix of a node whose cluster has one leader, if it is strict.
pub const REPLICATED_LOG: [&str; 2] = ["env", "RINGLANE_PINNED_DATABASES=all"];
/// The prefix of a node that keeps coordinators, as before `cluster finalize`. It needs a debug build.
pub const COORDINATORS: [&str; 2] = ["env", "RINGLANE_TEST_GROUPS=0"];
/// The prefixes for a test in which groups and coordinators differ.
pub const BOTH_PROTOCOLS: [&[&str]; 2] = [&[], &COORDINATORS];
/// The setting that shortens the waits of tests.
const FAST_PROBES: [&str; 2] = ["--probe-period", "250ms"];

/// One node, running or not; killed when dropped.
pub struct Node {
    /// Its id.
    pub id: String,
    /// The binary of an earlier release, which the next start runs instead. The debug build under
    /// test can stand in for one without groups, and then gets the prefix [`COORDINATORS`].
    pub release: Option<String>,
    ip: Ipv4Addr,
    prefix: Vec<String>,
    flags: Vec<String>,
    has_fast_probes: bool,
    process: Option<Process>,
    stopped: bool,
    was_killed: bool,
    /// The logs of the processes that have exited.
    earlier_log: String,
}

/// Nodes that are to be members of one cluster.
pub struct Cluster {
    /// All that were ever started, in that order.
    pub nodes: Vec<Node>,
    prefix: &'static [&'static str],
    flags: Vec<String>,
}

impl Node {
    /// A node that is not started yet, at an address of loopback.
    pub fn new(id: &str, join: Option<&Node>, flags: &[&str]) -> Self {
        Self::new_at(loopback(), &[], id, join, flags)
    }

    /// A node that is not started yet, at `ip`, to be started by the command `prefix`.
    pub fn new_at(
        ip: Ipv4Addr,
        prefix: &[&str],
        id: &str,
        join: Option<&Node>,
        flags: &[&str],
    ) -> Self {
        let has_fast_probes =
            !flags.contains(&"--probe-period") && !flags.contains(&"--dead-after");
        let mut flags: Vec<String> = flags.iter().map(|flag| (*flag).to_owned()).collect();
        if let Some(member) = join {
            flags.extend(["--join".into(), format!("{}:{CLUSTER_PORT}", member.ip)]);
        }
        crate::cpu::spread(&mut flags, ip.to_bits() as usize);
        let prefix = prefix.iter().map(|word| (*word).to_owned()).collect();
        Self {
            id: id.into(),
            release: None,
            ip,
            prefix,
            flags,
            has_fast_probes,
            process: None,
            stopped: false,
            was_killed: false,
            earlier_log: String::new(),
        }
    }

    /// Starts the process and waits until it accepts clients.
    pub fn start(&mut self) {
        let address = self.address();
        self.spawn().wait_until_listening(address);
    }

    /// Starts the process, which may refuse to run.
    pub fn spawn(&mut self) -> &mut Process {
        // The kernel closes the listeners of a ring some time after its process has ended.
        if self.was_killed {
            let is_closed =
                || TcpStream::connect_timeout(&self.address(), Duration::from_secs(1)).is_err();
            wait_for("the port of the last process to close", is_closed);
        }
        let (mut command, thread_flags) = match &self.release {
            Some(binary) if *binary == crate::binary() => (ringlane_by(&COORDINATORS), &[][..]),
            Some(binary) => (Command::new(binary), &[][..]),
            None => (ringlane_by(&self.prefix), crate::cpu::thread_flags(&self.flags)),
        };
        command
            .args(["-l", &self.ip.to_string(), "-p", &CLIENT_PORT.to_string()])
            .args(["--allow-anonymous", "--node-id", &self.id])
            .args(["--admin", &self.admin_address()])
            .args(["--cluster-listen", &format!("{}:{CLUSTER_PORT}", self.ip)])
            .args(&self.flags)
            .args(thread_flags);
        if !self.flags.iter().any(|flag| flag == "--log") {
            command.args(["--log", "info"]);
        }
        if self.has_fast_probes {
            command.args(FAST_PROBES);
        }
        self.forget_process();
        self.stopped = false;
        self.process.insert(Process::spawn(&mut command))
    }

    /// Whether its cluster runs several groups.
    pub fn has_groups(&self) -> bool {
        matches!(self.stat("link_version"), 19 | 21)
    }

    /// The running process.
    pub fn process(&self) -> &Process {
        self.process.as_ref().expect("the node is running")
    }

    fn running(&mut self) -> &mut Process {
        self.process.as_mut().expect("the node is running")
    }

    fn forget_process(&mut self) {
        self.earlier_log.extend(self.process.take().map(|process| process.log()));
    }

    /// Whether the node's process exists and is not paused.
    pub fn is_up(&self) -> bool {
        self.process.is_some() && !self.stopped
    }

    /// Where it takes clients.
    pub fn address(&self) -> SocketAddr {
        (self.ip, CLIENT_PORT).into()
    }

    /// A new connection of a client.
    pub fn client(&self) -> Client {
        Client::new(TcpStream::connect(self.address()).expect("the node takes clients"))
    }

    /// What it says of the cluster.
    pub fn view(&self) -> HashMap<String, String> {
        self.client().stats_of("cluster")
    }

    /// Returns one of the node's cluster statistics.
    pub fn stat(&self, name: &str) -> u64 {
        let view = self.view();
        let text = view.get(name).unwrap_or_else(|| panic!("no {name} in {view:?}"));
        text.parse().unwrap_or_else(|_| panic!("{name} is {text}"))
    }

    /// All that it has logged since it was first started.
    pub fn log(&self) -> String {
        self.earlier_log.clone() + &self.process.as_ref().map(Process::log).unwrap_or_default()
    }

    /// The code with which it has ended by itself, once it has.
    pub fn exit_code(&mut self) -> Option<i32> {
        let status = self.running().exit_status()?;
        self.forget_process();
        status.code()
    }

    /// Where it takes other nodes.
    pub fn cluster_address(&self) -> SocketAddr {
        (self.ip, CLUSTER_PORT).into()
    }

    /// Where it serves its admin pages.
    pub fn admin_address(&self) -> String {
        format!("{}:{ADMIN_PORT}", self.ip)
    }

    /// Its process id.
    pub fn pid(&self) -> u32 {
        self.process().pid()
    }

    /// Kills it without warning.
    pub fn kill(&mut self) {
        self.process().signal("KILL");
        let status = self.running().wait();
        assert_eq!(status.signal(), Some(9), "{} had exited before", self.id);
        self.forget_process();
        self.was_killed = true;
    }

    /// Stops it from running until [`Self::resume`].
    pub fn freeze(&mut self) {
        self.process().signal("STOP");
        self.stopped = true;
    }

    /// Lets it run again.
    pub fn resume(&mut self) {
        self.process().signal("CONT");
        self.stopped = false;
    }

    /// Asks it to leave; how and after how long it ended.
    pub fn leave(&mut self) -> (ExitStatus, Duration) {
        let begun = Instant::now();
        self.process().signal("TERM");
        loop {
            let status = self.running().exit_status();
            if let Some(status) = status {
                self.forget_process();
                return (status, begun.elapsed());
            }
            if begun.elapsed() > PATIENCE / 8 {
                panic!("{} does not end: {:#?}", self.id, self.process().thread_states());
            }
            std::thread::sleep(Duration::from_millis(10));
        }
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        if std::thread::panicking() && !self.earlier_log.is_empty() {
            eprintln!("--- earlier processes of {} at {}\n{}", self.id, self.ip, self.earlier_log);
        }
    }
}

impl Cluster {
    /// Starts `count` nodes and waits until they are one cluster.
    pub fn form(count: usize, flags: &[&str]) -> Self {
        Self::form_by(&[], count, flags)
    }

    /// Like [`Self::form`], for nodes that run the replicated log at 3-2-2.
    pub fn form_log(count: usize, flags: &[&str]) -> Self {
        let quorums = ["--replicas", "3", "--write-quorum", "2", "--read-quorum", "2"];
        Self::form_by(&REPLICATED_LOG, count, &[&quorums, flags].concat())
    }

    /// Like [`Self::form`], started by the command `prefix`.
    pub fn form_by(prefix: &'static [&'static str], count: usize, flags: &[&str]) -> Self {
        let flags = flags.iter().map(|flag| (*flag).to_owned()).collect();
        let mut cluster = Self { nodes: Vec::new(), prefix, flags };
        for _ in 0..count {
            cluster.grow();
        }
        cluster.wait_ready();
        cluster
    }

    /// A cluster of nodes made by the caller, which are started.
    pub fn of(mut nodes: Vec<Node>) -> Self {
        nodes.iter_mut().for_each(Node::start);
        Self::joined(nodes)
    }

    /// A cluster of nodes that run, once they are one.
    pub fn joined(nodes: Vec<Node>) -> Self {
        let cluster = Self { nodes, prefix: &[], flags: Vec::new() };
        cluster.wait_ready();
        cluster
    }

    /// Starts one more node, without waiting until it has its part.
    pub fn grow(&mut self) {
        let mut flags: Vec<&str> = self.flags.iter().map(String::as_str).collect();
        if !flags.contains(&"-m") {
            flags.extend(["-m", "64"]);
        }
        if !flags.contains(&"--cpus") {
            flags.extend(["-t", "1"]);
        }
        let id = format!("n{}", self.nodes.len());
        let mut node = Node::new_at(loopback(), self.prefix, &id, self.nodes.first(), &flags);
        node.start();
        self.nodes.push(node);
    }

    /// The nodes that are running and not paused.
    pub fn up(&self) -> impl Iterator<Item = &Node> {
        self.nodes.iter().filter(|node| node.is_up())
    }

    /// Waits until the leader of the replicated log serves keys, and returns it.
    pub fn leader(&self) -> usize {
        let leads = |node: &Node| {
            let mut socket = TcpStream::connect(node.address()).ok()?;
            let (mut replies, address) = (String::new(), node.address());
            socket.set_read_timeout(Some(Duration::from_secs(1))).ok()?;
            let requests = b"SENTINEL get-master-addr-by-name mymaster\r\nEXISTS k\r\nQUIT\r\n";
            socket.write_all(requests).and_then(|()| socket.read_to_string(&mut replies)).ok()?;
            let [_, _, ip, _, port, exists, _] = Vec::from_iter(replies.lines())[..] else {
                return None;
            };
            (format!("{ip}:{port}") == address.to_string() && exists.starts_with(':')).then_some(())
        };
        let mut leader = None;
        wait_for("a leader", || {
            leader = self.nodes.iter().position(|node| node.is_up() && leads(node).is_some());
            leader.is_some()
        });
        leader.expect("the wait has ended")
    }

    /// Where the nodes that run take clients.
    pub fn addresses(&self) -> Vec<SocketAddr> {
        self.up().map(Node::address).collect()
    }

    /// Waits until all running nodes agree on the membership and hold all of the data that they
    /// own.
    pub fn wait_ready(&self) {
        let mut views = Vec::new();
        let begun = Instant::now();
        loop {
            views.clear();
            views.extend(self.up().map(Node::view));
            if self.is_ready(&views) {
                return;
            }
            assert!(begun.elapsed() < PATIENCE, "waited in vain for the cluster: {views:#?}");
            std::thread::sleep(Duration::from_millis(50));
        }
    }

    fn is_ready(&self, views: &[HashMap<String, String>]) -> bool {
        // A node that has just started says nothing of a cluster yet.
        let Some(epoch) = views[0].get("epoch") else { return false };
        let member = |view: &HashMap<String, String>, node: &Node, what: &str| {
            view.get(&format!("member:{}:{what}", node.id)).cloned().unwrap_or_default()
        };
        let of_one = |view: &HashMap<String, String>, node: &Node| {
            member(view, node, "state") == "alive"
                && member(view, node, "weight") != "0"
                && member(view, node, "settled") == *epoch
        };
        views.iter().all(|view| {
            view.get("epoch") == Some(epoch)
                && epoch != "0"
                && self.up().all(|node| of_one(view, node))
        })
    }

    /// Waits until all that run say that the node is `state`.
    pub fn wait_state(&self, node: usize, state: &str) {
        let name = format!("member:{}:state", self.nodes[node].id);
        wait_for(&format!("{name} {state}"), || {
            self.up().all(|up| up.view().get(&name).is_some_and(|said| said == state))
        });
    }
}
