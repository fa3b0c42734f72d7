//! The processes and directories of a case, and the manual's backup and restore.

use std::fs;
use std::net::{SocketAddr, TcpStream};
use std::path::PathBuf;
use std::process::Command;

use ringlane_harness::cluster::{CLUSTER_PORT, COORDINATORS, Cluster, Node, REPLICATED_LOG};
use ringlane_harness::{Client, Server, binary, loopback, repository, scratch_dir, wait_for};

use super::modes::Mode;
use super::plan::Setup;
use super::session::Session;

/// A strict cluster in which a slow machine causes no timeouts.
const CLUSTER_FLAGS: &str = "--replicas 3 --write-quorum 2 --read-quorum 2 --probe-period 250ms \
    --dead-after 60s --operation-timeout 60s --leave-timeout 0s";

/// Stands for the binary in the manual's commands, so that they reach only the node under test.
const RINGLANE_FUNCTION: &str = r#"ringlane() {
    case "$1 $2" in
    "snapshot save") "$BINARY" "$@" --address "$ADDRESS" ;;
    "snapshot verify") "$BINARY" "$@" ;;
    "snapshot restore") "$BINARY" "$@" $DIRECTORIES ;;
    *) echo "the check does not know: ringlane $*" >&2; exit 1 ;;
    esac
}
"#;

enum Processes {
    Down,
    One(Server),
    Many(Cluster),
}

pub struct Deployment {
    mode: Mode,
    has_thread_per_core: bool,
    processes: Processes,
    /// Holds a directory for each node.
    disk: PathBuf,
    /// The same on tmpfs.
    memory: PathBuf,
    /// The addresses of a cluster's nodes.
    hosts: Vec<std::net::Ipv4Addr>,
    /// What the standalone processes that have ended have logged.
    pub earlier_logs: String,
}

impl Deployment {
    pub fn start(setup: &Setup) -> Self {
        let (mode, name) = (setup.mode, format!("recovery-{}", setup.mode.name));
        let mut deployment = Self {
            mode,
            has_thread_per_core: setup.has_thread_per_core,
            processes: Processes::Down,
            disk: scratch_dir(&name),
            memory: format!("/dev/shm/ringlane-test-{}-{name}", std::process::id()).into(),
            hosts: (0..mode.nodes).filter(|_| mode.nodes > 1).map(|_| loopback()).collect(),
            earlier_logs: String::new(),
        };
        deployment.restart(setup.cores);
        deployment
    }

    /// A node's snapshot, log and memory directories.
    fn directories(&self, node: usize) -> [PathBuf; 3] {
        let home = self.disk.join(node.to_string());
        [home.join("data"), home.join("log"), self.memory.join(node.to_string())]
    }

    fn flags(&self, node: usize, cores: usize) -> Vec<String> {
        let cpus = vec!["{cpu}"; cores].join(",");
        let consolidate = if self.has_thread_per_core { "off" } else { "on" };
        let mut flags = format!(
            "{} -m 48 --eviction none -t {cores} --cpus {cpus} --pin off --consolidate {consolidate}",
            self.mode.flags
        );
        if self.mode.nodes > 1 {
            flags += &format!(" {CLUSTER_FLAGS}");
            self.hosts.iter().for_each(|host| flags += &format!(" --join {host}:{CLUSTER_PORT}"));
        }
        let directories = self.directories(node);
        let expand = |word: &str| match ["DATA", "LOG", "MEMORY"].iter().position(|it| *it == word)
        {
            Some(at) => directories[at].display().to_string(),
            None => word.into(),
        };
        flags.split(' ').map(expand).collect()
    }

    /// Starts all nodes, and waits until they serve.
    pub fn restart(&mut self, cores: usize) {
        let flags = Vec::from_iter((0..self.mode.nodes).map(|node| self.flags(node, cores)));
        let flags = |node: usize| Vec::from_iter(flags[node].iter().map(String::as_str));
        self.processes = if self.mode.nodes == 1 {
            Processes::One(Server::start(&flags(0)))
        } else {
            let prefix = if self.mode.has_leader {
                &REPLICATED_LOG[..]
            } else if self.mode.has_groups {
                &[]
            } else {
                &COORDINATORS[..]
            };
            let node =
                |at| Node::new_at(self.hosts[at], prefix, &format!("n{at}"), None, &flags(at));
            Processes::Many(Cluster::of((0..self.mode.nodes).map(node).collect()))
        };
    }

    fn addresses(&self) -> Vec<SocketAddr> {
        match &self.processes {
            Processes::Down => Vec::new(),
            Processes::One(server) => vec![server.address()],
            Processes::Many(cluster) => cluster.addresses(),
        }
    }

    /// A connection to the leader, or else to the first node.
    pub fn connect(&self) -> Session {
        let node = match &self.processes {
            Processes::Many(cluster) if self.mode.has_leader => cluster.leader(),
            _ => 0,
        };
        Session::new(Client::new(
            TcpStream::connect(self.addresses()[node]).expect("the node accepts"),
        ))
    }

    pub fn kill(&mut self) {
        let addresses = self.addresses();
        match std::mem::replace(&mut self.processes, Processes::Down) {
            Processes::Down => {}
            Processes::One(mut server) => {
                server.assert_alive();
                self.earlier_logs += &server.log();
            }
            Processes::Many(mut cluster) => {
                cluster.nodes.iter_mut().for_each(Node::kill);
                // The kernel closes a listener some time after its process has ended.
                let are_closed = || addresses.iter().all(|it| TcpStream::connect(it).is_err());
                wait_for("the ports to close", are_closed);
            }
        }
    }

    /// Stops all nodes together. Returns their logs.
    pub fn stop(&mut self) -> String {
        match std::mem::replace(&mut self.processes, Processes::Down) {
            Processes::Down => String::new(),
            Processes::One(mut server) => {
                server.signal("TERM");
                assert!(server.wait().success(), "the node stops with an error");
                self.earlier_logs += &server.log();
                server.log()
            }
            Processes::Many(mut cluster) => {
                cluster.nodes.iter().for_each(|node| node.process().signal("TERM"));
                for node in &mut cluster.nodes {
                    wait_for("the node to exit", || node.exit_code().is_some());
                }
                cluster.nodes.iter().map(Node::log).collect()
            }
        }
    }

    /// Runs the manual's backup commands for each node.
    pub fn back_up(&self) {
        for (node, address) in self.addresses().iter().enumerate() {
            fs::create_dir(self.disk.join(format!("{node}/backup"))).unwrap();
            let mut shell = self.commands_of("docs/persistence.md", "Backup and restore", node);
            run(shell.env("ADDRESS", address.to_string()));
        }
    }

    /// Runs the manual's restore commands for each of the stopped nodes.
    pub fn restore(&self) {
        for node in 0..self.mode.nodes {
            let flags = self.flags(node, 1);
            let directories = flags.windows(2).filter(|pair| pair[0].ends_with("-dir"));
            let directories = Vec::from_iter(directories).concat().join(" ");
            let mut shell = self.commands_of("docs/recovery.md", "Restoring a backup", node);
            run(shell.env("DIRECTORIES", directories));
        }
    }

    /// A shell with the first commands under a `heading` of the manual, and with the node's paths.
    fn commands_of(&self, page: &str, heading: &str, node: usize) -> Command {
        let manual = fs::read_to_string(repository().join(page)).unwrap();
        let section = manual.split_once(&format!("## {heading}")).expect("the manual has it").1;
        let block = section.split("```").nth(1).and_then(|block| block.strip_prefix("sh\n"));
        let commands = block.expect("the section has shell commands");
        let commands = commands.replace("/var/lib/ringlane", "data").replace("/backup", "backup");
        assert!(!commands.contains(" /"), "a path is outside the test's directory: {commands}");
        let mut shell = Command::new("sh");
        shell.args(["-ec", &format!("{RINGLANE_FUNCTION}{commands}")]);
        shell.current_dir(self.disk.join(node.to_string())).env("BINARY", binary());
        shell
    }
}

impl Drop for Deployment {
    fn drop(&mut self) {
        self.processes = Processes::Down;
        let _ = fs::remove_dir_all(&self.memory);
    }
}

fn run(command: &mut Command) {
    let output = command.output().expect("the program exists");
    assert!(output.status.success(), "{command:?}: {output:?}");
}
