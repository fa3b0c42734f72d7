//! The servers that Ringlane is compared with. Each function returns `None`, through
//! [`require!`], if the server is not installed. An installed server that does not start fails the
//! test.

use std::process::Command;

use crate::{Server, free_port, has_tool, require};

/// The release of memcached whose replies the transcripts record.
const MEMCACHED_RECORDED: &str = "memcached 1.6.18";

/// Starts `redis-server` on a free port, without automatic snapshots.
pub fn redis(flags: &[&str]) -> Option<Server> {
    require!(has_tool("redis-server"), "redis-server");
    Some(redis_compatible("redis-server", flags))
}

/// Like [`redis`], for `valkey-server`.
pub fn valkey(flags: &[&str]) -> Option<Server> {
    require!(has_tool("valkey-server"), "valkey-server");
    Some(redis_compatible("valkey-server", flags))
}

fn redis_compatible(program: &str, flags: &[&str]) -> Server {
    let (mut command, port) = (Command::new(program), free_port());
    command.args(["--port", &port.to_string(), "--bind", "127.0.0.1", "--save", ""]);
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
