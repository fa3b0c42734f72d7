//! Tests the container's seccomp profile against the real server.
//!
//! `tuning/seccomp.py` compares the profile with the system calls that strace sees, and runs the
//! server under the profile.

use std::process::Command;
use std::sync::{Mutex, PoisonError};

use ringlane_harness::requirements::run_script;
use ringlane_harness::{binary, repository, require};

fn seccomp(subcommand: &str) {
    // Two runs of the script can choose the same ports, and then talk to each other's servers.
    static PORTS: Mutex<()> = Mutex::new(());
    let _alone = PORTS.lock().unwrap_or_else(PoisonError::into_inner);
    let mut script = Command::new("python3");
    script.arg(repository().join("tuning/seccomp.py")).args([subcommand, &binary()]);
    require!(run_script(&mut script), "the tools of seccomp.py {subcommand}");
}

#[test]
fn the_profile_lists_what_the_server_calls_and_nothing_it_does_not() {
    seccomp("trace");
}

#[test]
fn the_server_serves_under_the_profile_and_the_rest_is_refused() {
    seccomp("test");
}
