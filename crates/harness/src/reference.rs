//! Starts the reference servers that Ringlane is compared with: Redis, Valkey and memcached.
//!
//! Each function returns `None`, through [`require!`], if the server is not installed. An installed
//! server that does not start fails the test.

use std::os::unix::process::CommandExt;
use std::process::Command;

use crate::{Server, free_port, has_tool, repository, require};

/// The release of memcached whose replies the transcripts record.
const MEMCACHED_RECORDED: &str = "memcached 1.6.18";

/// Starts `redis-server` on a free port, without automatic snapshots.
pub fn redis(flags: &[&str]) -> Option<Server> {
    require!(has_tool("redis-server"), "redis-server");
    Some(redis_compatible(Command::new("redis-server"), flags))
}

/// Like [`redis`], for `valkey-server`.
pub fn valkey(flags: &[&str]) -> Option<Server> {
    // `.ci/run tools` unpacks valkey-tools, whose checker is the server under another name.
    let unpacked = repository().join("target/ci/debian/usr/bin/valkey-check-rdb");
    require!(has_tool("valkey-server") || unpacked.exists(), "valkey-server");
    let mut command =
        Command::new(if unpacked.exists() { unpacked } else { "valkey-server".into() });
    command.arg0("valkey-server");
    Some(redis_compatible(command, flags))
}

/// Like [`redis`], for the Valkey 9 that `.ci/run tools` installs.
pub fn valkey_9(flags: &[&str]) -> Option<Server> {
    let installed = repository().join("target/ci/valkey/bin/valkey-server");
    require!(installed.exists(), "valkey-server 9");
    Some(redis_compatible(Command::new(installed), flags))
}

/// Like [`redis`], for the Redis 8 that `.ci/run tools` installs.
pub fn redis_8(flags: &[&str]) -> Option<Server> {
    let installed = repository().join("target/ci/redis/bin/redis-server");
    require!(installed.exists(), "redis-server 8");
    Some(redis_compatible(Command::new(installed), flags))
}

fn redis_compatible(mut command: Command, flags: &[&str]) -> Server {
    let port = free_port();
    command.args(["--port", &port.to_string(), "--bind", "127.0.0.1", "--save", ""]);
    command.args(["--logfile", "/dev/stderr"]);
    Server::spawn(command.args(flags), port)
}

/// Starts `memcached` on a free port.
pub fn memcached(flags: &[&str]) -> Option<Server> {
    require!(has_tool("memcached"), "memcached");
    let (mut command, port) = (Command::new("memcached"), free_port());
    // memcached needs -u when root starts it, and ignores the flag otherwise.
    command.args(["-l", "127.0.0.1", "-p", &port.to_string(), "-U", "0", "-u", "root"]);
    Some(Server::spawn(command.args(flags), port))
}

/// A requirement: the installed memcached is the release that the transcripts record.
pub fn recorded_memcached() -> Result<(), String> {
    let output = Command::new("memcached").arg("-V").output().map_err(|error| error.to_string())?;
    match String::from_utf8_lossy(&output.stdout).trim() {
        MEMCACHED_RECORDED => Ok(()),
        other => Err(format!("found {other}")),
    }
}
