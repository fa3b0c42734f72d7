//! Fault injection into a running server with strace.

use std::process::Command;

use crate::{Process, has_tool, require, wait_for};

/// Attaches strace to `targets`, which are processes or threads that the test started. Returns
/// `None`, through [`require!`], if strace is missing or is not permitted to attach.
pub fn attach(targets: &[u32], flags: &[&str]) -> Option<Process> {
    require!(has_tool("strace"), "strace");
    assert!(!targets.is_empty(), "strace has nothing to attach to");
    let mut command = Command::new("strace");
    command.args(["-o", "/dev/null"]).args(flags).args(targets.iter().map(|id| format!("-p{id}")));
    let mut strace = Process::spawn(&mut command);
    wait_for("strace to attach", || {
        strace.exit_status().is_some() || strace.log().contains("attached")
    });
    let log = strace.log();
    require!(!log.contains("Operation not permitted"), "permission to use ptrace");
    assert!(log.contains("attached"), "strace did not attach");
    Some(strace)
}
