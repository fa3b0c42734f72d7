//! Tests a node under the restrictions of containers: no io_uring, few files, settings in the
//! environment, and secrets on a read-only mount.

use std::process::{Command, Stdio};

use ringlane_harness::{Server, free_port, repository, require, ringlane_by};

use crate::lifecycle::scratch;
use crate::scripting::ask;

fn without_io_uring() -> Option<String> {
    require!(Command::new("python3").arg("-V").output(), "python3");
    Some(repository().join(".ci/without-io-uring").display().to_string())
}

/// What `ringlane check` says, and whether it succeeds.
fn check(prefix: &[&str], flags: &[&str]) -> (bool, String) {
    let port = free_port().to_string();
    let output = ringlane_by(prefix).args(["check", "-p", &port]).args(flags).output();
    let output = output.expect("it is built");
    let said = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into();
    (output.status.success(), said)
}

#[test]
fn a_node_that_is_denied_io_uring_serves_with_epoll() {
    let Some(filter) = without_io_uring() else { return };
    let flags = ["--cpus", "0,0", "--log", "info"];
    let mut server = Server::start_by(&[&filter], &flags, Stdio::piped());
    // Another thread collects the log.
    server.wait_for_log("using epoll");
    server.wait_for_log("ready on");
    assert_eq!(server.log().matches("using epoll, because io_uring is forbidden").count(), 1);
    let client = &mut server.connect();
    assert!(ask(client, &["INFO", "server"]).contains("multiplexing_api:epoll"));
    // More than the socket buffers hold, so that sends and receives have to wait.
    let value = "v".repeat(7 << 20);
    for key in ["a", "b", "c", "d"] {
        assert_eq!(ask(client, &["SET", key, &value]), "+OK");
        assert!(ask(client, &["GET", key]) == value);
    }
    let (passes, said) = check(&[&filter], &["--io", "uring"]);
    assert!(!passes && said.contains("allow io_uring_setup"), "{said}");
}

#[test]
fn a_cluster_node_with_four_cores_starts_with_a_thousand_files() {
    let limit = ["sh", "-c", "ulimit -n 1024 && exec \"$@\"", "sh"];
    let links = format!("127.0.0.1:{}", free_port());
    let flags = ["--cpus", "0,0,0,0", "--cluster-listen", &links];
    let server = Server::start_by(&limit, &flags, Stdio::piped());
    server.wait_for("a cluster", |it| ask(&mut it.connect(), &["SET", "a", "1"]) == "+OK");
}

#[test]
fn flags_override_variables_and_variables_override_the_file() {
    let file = scratch("variables").join("ringlane.toml");
    std::fs::create_dir_all(file.parent().expect("a directory")).expect("it can be made");
    std::fs::write(&file, "max-connections = 11\ndatabases = 3\nidle-timeout = 7").expect("a file");
    let config = format!("RINGLANE_CONFIG={}", file.display());
    let variables = ["env", &config, "RINGLANE_MAX_CONNECTIONS=22", "RINGLANE_DATABASES=4"];
    let server = Server::start_by(&variables, &["--databases", "5"], Stdio::piped());
    for (name, value) in [("timeout", 7), ("max-connections", 22), ("databases", 5)] {
        assert_eq!(ask(&mut server.connect(), &["CONFIG", "GET", name]), format!("{name} {value}"));
    }
}

#[test]
fn a_readable_secret_is_accepted_only_on_a_read_only_mount() {
    let can_mount = Command::new("unshare").args(["-m", "true"]).status();
    require!(can_mount.is_ok_and(|it| it.success()), "permission to create a mount namespace");
    let directory = scratch("mounted-secret");
    std::fs::create_dir_all(&directory).expect("it can be made");
    let (directory, users) = (directory.display(), format!("{}/users", directory.display()));
    for (access, mode, is_accepted) in [("ro", 644, true), ("rw", 644, false), ("ro", 666, false)] {
        let mount = format!(
            "mount -t tmpfs none {directory} && echo default:secret >{users} && chmod {mode} {users} \
             && mount -o remount,{access} {directory} && exec \"$@\""
        );
        let (passes, said) =
            check(&["unshare", "-m", "sh", "-c", &mount, "sh"], &["--auth-file", &users]);
        assert_eq!((passes, said.contains("chmod 600")), (is_accepted, !is_accepted), "{said}");
    }
}
