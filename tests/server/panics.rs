//! Tests that a failing core ends the whole process, with a message and exit code 101.
//!
//! A node that kept running would serve the other cores' keys and hang on the keys of the failed
//! core.
//!
//! The failure is injected from outside, so the server needs no hook to fail on purpose: strace
//! makes the kernel reject one core's wait for I/O.

use std::net::{SocketAddr, TcpStream};
use std::process::Stdio;

use ringlane_harness::{Process, free_port, full_pipe, ringlane, strace, wait_for};

/// Starts a server of two cores and waits until it listens.
fn start(stderr: Stdio) -> (Process, SocketAddr) {
    let port = free_port();
    let mut command = ringlane();
    command.args(["-l", "127.0.0.1", "-p", &port.to_string()]);
    command.args(["-t", "2", "-m", "64", "--log", "info"]);
    let mut server = Process::spawn_with_stderr(&mut command, stderr);
    let address = ([127, 0, 0, 1], port).into();
    server.wait_until_listening(address);
    (server, address)
}

/// Makes the second core fail the next time that its heartbeat wakes it.
fn fail_a_core(server: &Process) -> Option<Process> {
    // A server listens before its cores have started.
    wait_for("the thread of the second core", || !server.threads("core-1").is_empty());
    let fault = [
        "-e",
        "trace=io_uring_enter,epoll_pwait",
        "-e",
        "inject=io_uring_enter,epoll_pwait:error=EBADF",
    ];
    strace::attach(&server.threads("core-1"), &fault)
}

#[test]
fn a_core_that_fails_ends_the_process_with_a_message_and_code_101() {
    let (mut server, address) = start(Stdio::piped());
    server.wait_for_log("ready on");
    let Some(_strace) = fail_a_core(&server) else { return };
    assert_eq!(server.wait().code(), Some(101));
    let log = server.log();
    assert!(
        log.contains("thread 'core-1") && log.contains("Bad file descriptor"),
        "the thread and the cause"
    );
    assert!(log.contains("a core failed; the process exits"), "the consequence");
    // The kernel tears down a process's rings, and with them its listeners, after it has exited.
    wait_for("the listener to close", || TcpStream::connect(address).is_err());
}

#[test]
fn a_core_that_fails_ends_the_process_although_nobody_reads_why() {
    let (_reader, stderr) = full_pipe();
    let (mut server, _) = start(stderr);
    let Some(_strace) = fail_a_core(&server) else { return };
    assert_eq!(server.wait().code(), Some(101));
}
