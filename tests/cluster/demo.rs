//! Tests `ringlane demo`: its nodes, their restart, and that nothing outlives it.

use std::fs;
use std::net::{TcpListener, TcpStream};
use std::path::PathBuf;

use ringlane_harness::{Client, Process, free_ports, http, ringlane, ringlane_by};
use ringlane_harness::{scratch_dir, signal, wait_for};

struct Demo {
    /// Its log has the standard output too.
    process: Process,
    port: u16,
    /// The working directory, home and temporary directory.
    directory: PathBuf,
}

impl Demo {
    fn start(name: &str) -> Self {
        let (port, directory) = (free_ports(9), scratch_dir(name));
        let mut command = ringlane_by(&["sh", "-c", "exec \"$0\" \"$@\" >&2"]);
        command.args(["demo", "--restart-after", "1s", "--port", &port.to_string()]);
        command.current_dir(&directory).env("HOME", &directory).env("TMPDIR", &directory);
        // The settings of a real node must not reach the demo's.
        command.env("RINGLANE_LOG_DIR", &directory);
        let mut process = Process::spawn(&mut command);
        process.wait_for_log("kill -9 ");
        Self { process, port, directory }
    }

    /// The process id that follows `words` in the output.
    fn pid_after(&self, words: &str) -> u32 {
        let log = self.process.log();
        let rest = log.split_once(words).unwrap_or_else(|| panic!("no {words:?} in {log}")).1;
        rest.split_whitespace().next().and_then(|it| it.parse().ok()).expect("a process id")
    }

    fn connect(&self, offset: u16) -> Client {
        Client::new(TcpStream::connect(("127.0.0.1", self.port + offset)).expect("it listens"))
    }
}

fn is_running(pid: u32) -> bool {
    fs::read_to_string(format!("/proc/{pid}/stat")).is_ok_and(|stat| !stat.contains(") Z "))
}

#[test]
fn a_killed_node_returns_and_ctrl_c_leaves_nothing() {
    let mut demo = Demo::start("demo-restart");
    wait_for("a key of the load", || demo.connect(0).ask("get demo:0").starts_with("VALUE"));
    assert_eq!(http::ask(&mut demo.connect(3), "GET /", "", b"").status, 200);
    demo.connect(0).store("from", b"hello");
    // Only a store renames a key to one with another hash tag.
    let mut client = demo.connect(1);
    client.send(&ringlane_harness::resp::command(&["RENAME", "from", "greeting"]));
    assert_eq!(client.line(), "+OK");

    signal(demo.pid_after("kill -9 "), "KILL");
    demo.process.wait_for_log("node c is down");
    demo.process.wait_for_log("node c has started again");
    demo.process.wait_until_listening(([127, 0, 0, 1], demo.port + 2).into());
    wait_for("the key at c", || demo.connect(2).ask("get greeting").starts_with("VALUE"));

    let pids = ["\na ", "\nb ", "again, with pid "].map(|words| demo.pid_after(words));
    assert!(pids.into_iter().all(is_running));
    demo.process.signal("INT");
    assert_eq!(demo.process.wait().code(), Some(0));
    assert!(!pids.into_iter().any(is_running));
    assert_eq!(fs::read_dir(&demo.directory).unwrap().count(), 0);
}

#[test]
fn the_nodes_end_when_the_demo_is_killed() {
    let demo = Demo::start("demo-killed");
    let pids = ["\na ", "\nb ", "\nc "].map(|words| demo.pid_after(words));
    assert!(pids.into_iter().all(is_running));
    demo.process.signal("KILL");
    wait_for("the nodes to end", || !pids.into_iter().any(is_running));
}

#[test]
fn a_port_in_use_is_refused() {
    let first = free_ports(9);
    let _taken = TcpListener::bind(("127.0.0.1", first + 8)).unwrap();
    for port in [first, 0, u16::MAX] {
        let output = ringlane().args(["demo", "--port", &port.to_string()]).output().unwrap();
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.code() == Some(1) && error.contains("not all free"), "{output:?}");
    }
}
