//! A node of the demo: a child process that ends with the demo, even if that is killed.

use std::ffi::OsString;
use std::net::{Ipv4Addr, TcpListener, UdpSocket};
use std::os::unix::process::{CommandExt, parent_id};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use rustix::process::{Signal, set_parent_process_death_signal};

use crate::CliError;

const NAMES: [&str; 3] = ["a", "b", "c"];
/// Each node has a client port, an admin port and a cluster port. Those of one kind are adjacent.
const PORTS: u16 = 9;
const ADMIN_OFFSET: u16 = 3;
const CLUSTER_OFFSET: u16 = 6;
/// Where the search for free ports begins and ends, below the kernel's ephemeral ports.
const FIRST_PORTS: std::ops::Range<u16> = 17_001..18_000;

const FLAGS: &str = "--listen 127.0.0.1 --memory 64MiB --cores 1 --pin off --busy-poll 0 \
    --replicas 3 --write-quorum 2 --read-quorum 2 --pinned-databases all --log error";

/// The prefixes of the variables that are meant for a real node: its settings, and systemd's.
const FOREIGN_VARIABLES: [&str; 4] = ["RINGLANE_", "LISTEN_", "NOTIFY_", "WATCHDOG_"];

pub(super) struct Node {
    name: &'static str,
    /// The first port of the whole demo.
    first_port: u16,
    client_port: u16,
    state: State,
}

enum State {
    Running(Child),
    DownSince(Instant),
}

/// Starts the nodes on the ports from `first_port`, or on the first that are free.
pub(super) fn start_all(first_port: Option<u16>) -> Result<Vec<Node>, CliError> {
    let found = match first_port {
        Some(port) => Some(port).filter(|&it| are_free(it)),
        None => FIRST_PORTS.step_by(10).find(|&it| are_free(it)),
    };
    let first_port = found.ok_or_else(|| {
        let port = first_port.unwrap_or(FIRST_PORTS.start);
        CliError(format!("the {PORTS} ports from {port} are not all free: give another --port"))
    })?;
    let start = |(name, client_port)| {
        let state = State::DownSince(Instant::now());
        let mut node = Node { name, first_port, client_port, state };
        node.start().map(|_| node)
    };
    NAMES.into_iter().zip(first_port..).map(start).collect()
}

fn are_free(first: u16) -> bool {
    let is_free = |port| {
        let address = (Ipv4Addr::LOCALHOST, port);
        TcpListener::bind(address).is_ok() && UdpSocket::bind(address).is_ok()
    };
    first != 0 && first.checked_add(PORTS - 1).is_some_and(|last| (first..=last).all(is_free))
}

/// Replaces this process with a server that the kernel kills when `parent` ends. Returns only an
/// error. The signal is requested here because doing so between `fork` and `exec` is unsafe code.
pub(super) fn become_server(parent: u32, flags: &[OsString]) -> CliError {
    let error = match set_parent_process_death_signal(Some(Signal::KILL)) {
        Err(error) => error.into(),
        Ok(()) if parent_id() != parent => std::io::Error::other("the demo has ended"),
        Ok(()) => {
            std::env::current_exe().map_or_else(|it| it, |it| Command::new(it).args(flags).exec())
        }
    };
    CliError(format!("cannot start a node: {error}"))
}

impl Node {
    pub(super) fn client_port(&self) -> u16 {
        self.client_port
    }

    pub(super) fn client_address(&self) -> String {
        address(self.client_port)
    }

    pub(super) fn admin_address(&self) -> String {
        address(self.client_port + ADMIN_OFFSET)
    }

    pub(super) fn pid(&self) -> Option<u32> {
        match &self.state {
            State::Running(child) => Some(child.id()),
            State::DownSince(_) => None,
        }
    }

    /// The node's line in the table of nodes.
    pub(super) fn row(&self) -> String {
        let pid = self.pid().map_or("down".into(), |pid| pid.to_string());
        let (clients, admin) = (self.client_address(), self.admin_address());
        format!("{:<5} {pid:<8} {clients:<16} http://{admin}/\n", self.name)
    }

    /// Notices an exit, or restarts the node once it is due. Returns a line about either.
    pub(super) fn supervise(
        &mut self,
        restart_after: Duration,
    ) -> Result<Option<String>, CliError> {
        let name = self.name;
        match &mut self.state {
            State::Running(child) => {
                let status = child.try_wait();
                let status =
                    status.map_err(|it| CliError(format!("cannot wait for {name}: {it}")))?;
                let Some(status) = status else { return Ok(None) };
                self.state = State::DownSince(Instant::now());
                // The exit code of an error that a restart does not fix.
                if status.code() == Some(1) {
                    return Err(CliError(format!("node {name} has failed with the error above")));
                }
                Ok(Some(format!(
                    "node {name} is down ({status}), and starts again in {restart_after:?}"
                )))
            }
            State::DownSince(since) if since.elapsed() >= restart_after => {
                Ok(Some(format!("node {name} has started again, with pid {}", self.start()?)))
            }
            State::DownSince(_) => Ok(None),
        }
    }

    /// Returns the process id.
    fn start(&mut self) -> Result<u32, CliError> {
        assert!(self.pid().is_none(), "a node has one process");
        let failed = |error| CliError(format!("cannot start node {}: {error}", self.name));
        let demo = std::process::id().to_string();
        let join = [0, 1, 2].map(|index| address(self.first_port + CLUSTER_OFFSET + index));
        let mut command = Command::new(std::env::current_exe().map_err(failed)?);
        command.args(["demo", "--child-of", &demo, "--"]).args(FLAGS.split(' '));
        command.args(["--node-id", self.name, "--cluster-name", &format!("demo-{demo}")]);
        command.args(["--port", &self.client_port.to_string(), "--admin", &self.admin_address()]);
        command.args(["--cluster-listen", &address(self.client_port + CLUSTER_OFFSET)]);
        command.args(["--join", &join.join(",")]);
        for (name, _) in std::env::vars_os() {
            if FOREIGN_VARIABLES.iter().any(|it| name.as_encoded_bytes().starts_with(it.as_bytes()))
            {
                command.env_remove(name);
            }
        }
        // In a process group of its own, the node does not get the terminal's Ctrl-C.
        command.process_group(0).stdin(Stdio::null()).stdout(Stdio::null());
        let child = command.spawn().map_err(failed)?;
        let pid = child.id();
        self.state = State::Running(child);
        Ok(pid)
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        // The node has nothing to save, and a graceful stop would wait for the others.
        if let State::Running(child) = &mut self.state {
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

fn address(port: u16) -> String {
    format!("127.0.0.1:{port}")
}
