//! Starts servers whose behaviour does not depend on the host's date or CPU count.

use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};

use ringlane::server::host::HostFacts;
pub use ringlane_harness::ShiftedClock;
use ringlane_harness::{Client, Server, free_port, http, repository, ringlane_by, scratch_dir};

/// The Unix time at which every fixture is written, whatever the real date.
pub const RECORDED_AT: u64 = 1_800_000_000;

/// The ids of a cluster's nodes.
pub const IDS: [&str; 3] = ["a", "b", "c"];

/// An empty directory that no other test uses.
pub fn scratch() -> PathBuf {
    static COUNT: AtomicU32 = AtomicU32::new(0);
    thread_local!(static TEST: String = std::thread::current().name().unwrap().replace("::", "-"));
    let number = COUNT.fetch_add(1, Ordering::Relaxed);
    TEST.with(|test| scratch_dir(&format!("compat/{test}-{number}")))
}

/// A server with an admin port.
pub struct Node {
    pub server: Server,
    pub admin: String,
}

impl Node {
    /// Starts a server, and waits until it serves its data.
    pub fn start(clock: &ShiftedClock, cores: usize, flags: &str) -> Self {
        let node = Self::spawn(clock, cores, flags);
        node.wait_until_ready();
        node
    }

    /// Starts the nodes [`IDS`] with one core each, and waits until they form a settled cluster.
    pub fn cluster(clock: &ShiftedClock, flags: impl Fn(&str) -> String) -> Vec<Self> {
        // Nodes with stored data send each other all of it. A part that is a second late is requested
        // again, so they are unpinned, and use any CPU that is free.
        let addresses = IDS.map(|_| format!("127.0.0.1:{}", free_port()));
        let spawn = |(id, address)| {
            let (join, flags) = (addresses.join(","), flags(id));
            let cluster = format!("--node-id {id} --cluster-listen {address} --join {join}");
            Self::spawn(clock, 1, &format!("{cluster} --probe-period 200ms --pin off {flags}"))
        };
        let nodes: Vec<_> = IDS.into_iter().zip(&addresses).map(spawn).collect();
        for node in &nodes {
            node.wait_until_ready();
            node.server.wait_for("a settled cluster", |server| {
                let stats = server.connect().stats_of("cluster");
                let of = |id| stats.get(&format!("member:{id}:settled")).map(String::as_str);
                IDS.iter().all(|id| of(id) == stats.get("epoch").map(String::as_str))
            });
        }
        nodes
    }

    /// Finalizes the upgrade of a settled cluster.
    pub fn finalize(nodes: &[Self], clock: &ShiftedClock, key_file: &Path) {
        let mut command = ringlane_by(&clock.prefix());
        command.args(["cluster", "finalize", "--yes", "--admin", &nodes[0].admin]);
        let output = command.arg("--cluster-key-file").arg(key_file).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        for node in nodes {
            node.server.wait_for("the new link version", |server| {
                server.connect().stats_of("cluster")["upgrade_finalized"] == "1"
            });
        }
    }

    /// All cores share one CPU, so one CPU is enough. `flags` are separated by spaces, and their
    /// relative paths start at the repository.
    fn spawn(clock: &ShiftedClock, cores: usize, flags: &str) -> Self {
        let (port, admin) = (free_port(), format!("127.0.0.1:{}", free_port()));
        let mut command = ringlane_by(&clock.prefix());
        command.current_dir(repository());
        command.args(["--listen", "127.0.0.1", "--port", &port.to_string(), "--admin", &admin]);
        command.args(["--cpus", &vec![first_cpu(); cores].join(","), "--busy-poll", "0"]);
        command.args(["--max-connections", "64"]).args(flags.split_whitespace());
        Self { server: Server::spawn(&mut command, port), admin }
    }

    fn wait_until_ready(&self) {
        let is_ready = || http::ask(&mut connect(&self.admin), "GET /ready", "", b"").status == 200;
        self.server.wait_for("/ready", |_| is_ready());
    }
}

pub fn connect(address: &str) -> Client {
    Client::new(TcpStream::connect(address).expect("the server accepts"))
}

/// The first CPU that this process may use.
pub fn first_cpu() -> String {
    HostFacts::gather().allowed_cpus[0].to_string()
}

/// A path as a word of a command line. It is relative to the repository if possible, because the
/// path of the checkout may contain spaces.
pub fn word(path: &Path) -> String {
    path.strip_prefix(repository()).unwrap_or(path).display().to_string()
}
