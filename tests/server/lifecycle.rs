//! Tests startup and shutdown of the real server: signals, the pid file and the Unix socket's path.

use std::fs;
use std::io::{Read, Write};
use std::os::unix::fs::symlink;
use std::os::unix::net::UnixStream;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::ExitStatus;

use ringlane_harness::{
    Client, PATIENCE, Process, Server, free_port, full_pipe, http, ringlane, scratch_dir,
    skip_unless, strace, wait_for,
};

const SIGQUIT: i32 = 3;
const SIGKILL: i32 = 9;

/// An empty directory for one test.
pub fn scratch(name: &str) -> PathBuf {
    scratch_dir(&format!("lifecycle/{name}"))
}

/// A server of one core on a unix socket, with a pid file, in a directory of its own.
struct Node {
    process: Process,
    /// How much of the log [`Self::read_until`] has consumed.
    log_read: usize,
    socket: PathBuf,
    pid_file: PathBuf,
}

impl Node {
    fn spawn(directory: &Path) -> Self {
        let (socket, pid_file) = (directory.join("r.sock"), directory.join("r.pid"));
        let mut command = ringlane();
        command.args(["-m", "16", "-t", "1", "-s"]).arg(&socket).arg("-P").arg(&pid_file);
        // For the core dump of the test that asks for one.
        command.current_dir(directory);
        Self { process: Process::spawn(&mut command), log_read: 0, socket, pid_file }
    }

    /// Starts it and waits until it is ready; fails with what it says instead.
    fn start(directory: &Path) -> Self {
        let mut node = Self::spawn(directory);
        node.read_until("ready on");
        node
    }

    /// Reads the log up to the line that holds `text`.
    fn read_until(&mut self, text: &str) {
        wait_for(&format!("{text:?} in the log"), || {
            self.process.assert_alive();
            let log = self.process.log();
            let unread = &log[self.log_read..];
            let end = unread.find(text).and_then(|at| Some(at + unread[at..].find('\n')?));
            self.log_read += end.unwrap_or(0);
            end.is_some()
        });
    }

    fn signal(&self, name: &str) {
        self.process.signal(name);
    }

    /// Waits for the process to exit, and returns the rest of its log.
    fn ended(mut self) -> (ExitStatus, String) {
        (self.process.wait(), self.process.log().split_off(self.log_read))
    }

    /// Checks that the node replies on its Unix socket.
    fn assert_serves(&self) {
        let mut stream = UnixStream::connect(&self.socket).expect("it listens");
        stream.set_read_timeout(Some(PATIENCE)).expect("a timeout");
        stream.write_all(b"mn\r\n").expect("it takes requests");
        let mut reply = [0; 4];
        stream.read_exact(&mut reply).expect("an answer");
        assert_eq!(&reply, b"MN\r\n");
    }
}

#[test]
fn signals_that_ask_for_the_end_end_it_in_order() {
    for signal in ["TERM", "INT", "USR1"] {
        let directory = scratch(&format!("end-{signal}"));
        let node = Node::start(&directory);
        let written = fs::read_to_string(&node.pid_file).expect("a pid file");
        assert_eq!(written, format!("{}\n", node.process.pid()));
        node.assert_serves();
        node.signal(signal);
        let (status, log) = node.ended();
        assert_eq!(status.code(), Some(0), "SIG{signal}: {log}");
        assert!(log.contains(&format!("SIG{signal}: shutting down")), "{log}");
        assert!(log.contains("stopped after"), "SIG{signal}: {log}");
        let left: Vec<_> = fs::read_dir(&directory).expect("a directory").collect();
        assert!(left.is_empty(), "SIG{signal} leaves {left:?} behind");
    }
}

#[test]
fn signals_that_ask_for_what_it_does_not_offer_do_not_end_it() {
    let mut node = Node::start(&scratch("ignored"));
    let ignored = "SIGUSR2 ignored: there is no --snapshot-dir";
    let nothing_to_read = "nothing to reload: there is no --config, no --auth-file";
    for (signal, reply) in [("HUP", nothing_to_read), ("USR2", ignored), ("HUP", nothing_to_read)] {
        node.signal(signal);
        node.read_until(reply);
    }
    node.signal("PIPE");
    node.assert_serves();
    // Nor do they count as a first wish to end.
    node.signal("USR1");
    let (status, log) = node.ended();
    assert_eq!(status.code(), Some(0));
    assert!(!log.contains("again"), "{log}");
}

#[test]
fn sigquit_ends_it_at_once_as_the_kernel_does() {
    // A shell has what it starts in the background ignore it, and so do all processes below.
    let status = fs::read_to_string("/proc/self/status").expect("this process");
    let ignored = status.lines().find_map(|line| line.strip_prefix("SigIgn:")).expect("a mask");
    let ignored = u64::from_str_radix(ignored.trim(), 16).expect("a number");
    skip_unless!(ignored & (1 << (SIGQUIT - 1)) == 0, "a parent that does not ignore SIGQUIT");
    let node = Node::start(&scratch("quit"));
    node.signal("QUIT");
    assert_eq!(node.ended().0.signal(), Some(SIGQUIT));
}

#[test]
fn a_pid_file_that_is_a_link_is_refused_and_its_target_untouched() {
    let directory = scratch("pid-link");
    let target = directory.join("precious");
    fs::write(&target, "precious").expect("a file");
    symlink(&target, directory.join("r.pid")).expect("a link");
    let (status, log) = Node::spawn(&directory).ended();
    assert_eq!(status.code(), Some(1), "{log}");
    assert!(log.contains("r.pid is a symbolic link: name the file itself"), "{log}");
    assert_eq!(fs::read_to_string(&target).expect("a file"), "precious");
}

#[test]
fn a_pid_file_that_holds_something_else_is_refused_and_untouched() {
    let directory = scratch("pid-foreign");
    fs::write(directory.join("r.pid"), "port = 11211\n").expect("a file");
    let (status, log) = Node::spawn(&directory).ended();
    assert_eq!(status.code(), Some(1), "{log}");
    assert!(log.contains("holds something other than a process id: remove it"), "{log}");
    let kept = fs::read_to_string(directory.join("r.pid")).expect("a file");
    assert_eq!(kept, "port = 11211\n");
}

/// A node that shuts down removes only its own files, not those that another process has since
/// created at the same paths.
#[test]
fn paths_that_belong_to_a_successor_by_now_are_left_to_it() {
    let directory = scratch("successor");
    let former = Node::start(&directory);
    fs::remove_file(&former.pid_file).expect("a pid file");
    fs::remove_file(&former.socket).expect("a socket");
    let successor = Node::start(&directory);
    former.signal("TERM");
    assert_eq!(former.ended().0.code(), Some(0));
    successor.assert_serves();
    let written = fs::read_to_string(&successor.pid_file).expect("a pid file");
    assert_eq!(written, format!("{}\n", successor.process.pid()));
}

#[test]
fn what_a_living_server_has_is_refused_to_another() {
    let directory = scratch("living");
    let node = Node::start(&directory);
    let (status, log) = Node::spawn(&directory).ended();
    assert_eq!(status.code(), Some(1), "{log}");
    assert!(log.contains("r.sock is already in use: stop the program that listens there"), "{log}");
    let pid = node.process.pid();
    assert!(log.contains(&format!("belongs to running process {pid}: stop it")), "{log}");
    node.assert_serves();
}

/// The kernel takes the rings of a killed process apart after the process has ended, and until then
/// the socket of the dead one still accepts.
#[test]
fn a_killed_server_starts_again_on_the_same_socket_at_once() {
    let directory = scratch("again");
    let mut node = Node::start(&directory);
    for _ in 0..50 {
        node.assert_serves();
        let _held_open = UnixStream::connect(&node.socket).expect("it listens");
        node.signal("KILL");
        assert_eq!(node.ended().0.signal(), Some(SIGKILL));
        node = Node::start(&directory);
    }
    node.assert_serves();
}

/// Checks that a process whose log output is never read exits with `code`. Calls `meanwhile`
/// repeatedly until then.
fn ends_unheard(flags: &[&str], code: i32, mut meanwhile: impl FnMut(&Process)) {
    let (_reader, stderr) = full_pipe();
    let mut process = Process::spawn_with_stderr(ringlane().args(flags), stderr);
    wait_for("the process to exit", || {
        meanwhile(&process);
        process.exit_status().is_some()
    });
    assert_eq!(process.wait().code(), Some(code), "{flags:?}");
}

#[test]
fn a_process_ends_although_nobody_reads_what_it_says() {
    ends_unheard(&["--no-such-flag"], 1, |_| {});
    let socket = scratch("unheard").join("r.sock");
    let path = socket.to_str().expect("text");
    let mut reported = false;
    ends_unheard(&["-m", "16", "-t", "1", "--log", "trace", "-s", path], 0, |process| {
        if !reported && UnixStream::connect(&socket).is_ok() {
            reported = true;
            process.signal("TERM");
        }
    });
    let taken = Node::start(&scratch("unheard-refusal"));
    let path = taken.socket.to_str().expect("text");
    ends_unheard(&["-m", "16", "-t", "1", "-s", path], 1, |_| {});
}

#[test]
fn no_thread_sleeps_for_good_whenever_it_loses_its_cpu() {
    let admin = format!("127.0.0.1:{}", free_port());
    let server = Server::start(&["-t", "1", "-m", "16", "--admin", &admin]);
    // Every thread stands still for 120 ms behind each wait for I/O.
    let inject = "inject=io_uring_enter,epoll_pwait:delay_exit=120000";
    let delay = ["-f", "-e", "trace=io_uring_enter,epoll_pwait", "-e", inject];
    let Some(_strace) = strace::attach(&[server.pid()], &delay) else { return };
    let mut client = server.connect();
    let mut pages = Client::new(std::net::TcpStream::connect(&admin).expect("it listens"));
    for _ in 0..4 {
        assert_eq!(client.ask("mn"), "MN");
        assert_eq!(http::ask(&mut pages, "GET /health", "", b"").status, 200);
    }
}
