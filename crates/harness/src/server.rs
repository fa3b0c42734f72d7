//! Starts one server on a port of 127.0.0.1.

use std::net::{Shutdown, SocketAddr, TcpStream};
use std::ops::{Deref, DerefMut};
use std::process::{Command, ExitStatus, Stdio};

use crate::{Client, PATIENCE, Process, free_port, resp, ringlane, ringlane_by, wait_for};

/// A running server. It dereferences to its [`Process`].
pub struct Server {
    process: Process,
    port: u16,
}

impl Server {
    /// Starts Ringlane on a free port with `--log warn`, and waits until it has loaded its data.
    pub fn start(flags: &[&str]) -> Self {
        Self::start_by(&[], flags, Stdio::piped())
    }

    /// Like [`Self::start`], with a wrapper command and the given stderr.
    pub fn start_by(prefix: &[&str], flags: &[&str], stderr: impl Into<Stdio>) -> Self {
        let server = Self::start_unloaded(prefix, flags, stderr);
        if flags.iter().any(|flag| flag.ends_with("-dir")) {
            server.await_loading();
            server.wait_for_probes_to_close();
        }
        server
    }

    /// Like [`Self::start_by`], but the server may still be loading.
    pub fn start_unloaded(prefix: &[&str], flags: &[&str], stderr: impl Into<Stdio>) -> Self {
        let (mut command, port) = (ringlane_by(prefix), free_port());
        let mut flags = flags.iter().map(|flag| (*flag).to_owned()).collect();
        // A wrapper may restrict the CPUs.
        if prefix.is_empty() {
            crate::cpu::spread(&mut flags, port.into());
        }
        command.args(["-l", "127.0.0.1", "-p", &port.to_string(), "--log", "warn"]);
        command.args(&flags).args(crate::cpu::thread_flags(&flags));
        let server = Self::probe(Process::spawn_with_stderr(&mut command, stderr), port);
        server.wait_for_probes_to_close();
        server
    }

    /// Starts Ringlane on a free port and sends it no request. This suits servers that demand a
    /// password or TLS, and tests that count requests.
    pub fn listening(flags: &[&str]) -> Self {
        Self::listening_on(free_port(), flags)
    }

    /// Like [`Self::listening`], on the given port.
    pub fn listening_on(port: u16, flags: &[&str]) -> Self {
        Self::spawn(ringlane().args(["-l", "127.0.0.1", "-p", &port.to_string()]).args(flags), port)
    }

    /// Starts any server whose `command` makes it listen on `port`, and waits until it does.
    pub fn spawn(command: &mut Command, port: u16) -> Self {
        Self::probe(Process::spawn(command), port)
    }

    /// Waits until the server has accepted and closed one connection. Ringlane listens before it
    /// reads its files, so a successful connect alone does not show that it has started.
    fn probe(mut process: Process, port: u16) -> Self {
        let mut probe = process.wait_until_listening(([127, 0, 0, 1], port).into());
        probe.set_read_timeout(Some(PATIENCE)).expect("the timeout is not zero");
        let _ = probe.shutdown(Shutdown::Write);
        let _ = std::io::copy(&mut probe, &mut std::io::sink());
        process.assert_alive();
        Self { process, port }
    }

    fn wait_for_probes_to_close(&self) {
        self.wait_for("the probe to be closed", |server| server.stat("curr_connections") == 1);
    }

    /// Waits until it has loaded what an earlier process has left.
    pub fn await_loading(&self) {
        self.wait_for("the end of loading", |server| {
            let mut client = server.connect();
            client.send(&resp::command(&["INFO", "persistence"]));
            let bytes = client.line().strip_prefix('$').and_then(|bytes| bytes.parse().ok());
            // An unauthenticated client does not get the `INFO` text.
            bytes.is_none_or(|bytes| {
                !String::from_utf8_lossy(&client.take(bytes)).contains("\nloading:1")
            })
        });
    }

    /// Where it listens.
    pub fn address(&self) -> SocketAddr {
        SocketAddr::from(([127, 0, 0, 1], self.port))
    }

    /// A new connection.
    pub fn connect(&self) -> Client {
        Client::new(TcpStream::connect(self.address()).expect("the server accepts"))
    }

    /// Returns one statistic of `stats`, read over a separate connection.
    pub fn stat(&self, name: &str) -> u64 {
        let stats = self.connect().stats();
        let text = stats.get(name).unwrap_or_else(|| panic!("no {name} in {stats:?}"));
        text.parse().unwrap_or_else(|_| panic!("{name} is {text}"))
    }

    /// Polls until `holds` returns true. Fails the test after [`PATIENCE`].
    #[track_caller]
    pub fn wait_for(&self, what: &str, holds: impl Fn(&Server) -> bool) {
        wait_for(what, || holds(self));
    }

    /// Waits for the process to exit.
    pub fn ended(mut self) -> ExitStatus {
        self.process.wait()
    }
}

impl Deref for Server {
    type Target = Process;

    fn deref(&self) -> &Process {
        &self.process
    }
}

impl DerefMut for Server {
    fn deref_mut(&mut self) -> &mut Process {
        &mut self.process
    }
}
