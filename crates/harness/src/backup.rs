//! Fetches backups with the real `redis-cli`, and checks that each is of one moment.

use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use crate::{Client, Server, has_tool, reference, repository, require, wait_for};

/// The keys that [`fill`] stores.
pub const FILLERS: usize = 10_000;
/// The counters that a client increments in turn, and the pairs that transactions change.
const COUNTERS: usize = 12;

/// `redis-cli`, and the `valkey-cli` of Valkey 9, as far as they are installed.
pub fn tools() -> Vec<String> {
    let redis = || {
        require!(has_tool("redis-cli"), "redis-cli");
        Some("redis-cli".to_owned())
    };
    let valkey = || {
        let installed = repository().join("target/ci/valkey/bin/valkey-cli");
        require!(installed.exists(), "valkey-cli 9");
        Some(installed.display().to_string())
    };
    redis().into_iter().chain(valkey()).collect()
}

/// Has the `tool` write `dump.rdb` in `directory`. The last of the `flags` precedes that path.
///
/// # Errors
/// The tool's output, if it has failed and left no file.
pub fn fetch(tool: &str, from: SocketAddr, flags: &[&str], directory: &Path) -> Result<(), String> {
    let file = directory.join("dump.rdb");
    let _ = std::fs::remove_file(&file);
    let mut command = Command::new(tool);
    command.args(["-h", &from.ip().to_string(), "-p", &from.port().to_string()]);
    let output = command.args(flags).arg(&file).output().expect("the tool is installed");
    let said = String::from_utf8_lossy(&output.stderr).into_owned();
    assert_eq!(file.exists(), output.status.success(), "{said}");
    if output.status.success() { Ok(()) } else { Err(said) }
}

/// Like [`fetch`], but tries again while the cluster changes its members or leaders.
pub fn fetch_when_steady(tool: &str, from: SocketAddr, flag: &str, directory: &Path) {
    wait_for("a backup", || {
        let Err(said) = fetch(tool, from, &[flag], directory) else { return true };
        eprintln!("{said}");
        assert!(said.contains("-TRYAGAIN"), "{said}");
        false
    });
}

/// Starts a server on the `dump.rdb` in `directory`. It exits if the file has a key twice.
pub fn load(start: fn(&[&str]) -> Option<Server>, directory: &Path) -> Option<Server> {
    let directory = directory.to_str().expect("the path is text");
    let server = start(&["--dir", directory, "--sanitize-dump-payload", "yes"])?;
    server.wait_for("the data", |it| it.connect().ask("PING") == "+PONG");
    Some(server)
}

/// Stores enough keys for a snapshot to take many turns.
pub fn fill(client: &mut Client) {
    for first in (0..FILLERS).step_by(200) {
        let set = |number| format!("SET filler:{number} {number:0100}\r\n");
        client.send(String::from_iter((first..first + 200).map(set)).as_bytes());
        (0..200).for_each(|_| assert_eq!(client.line(), "+OK"));
    }
}

/// Fetches a backup from each of the [filled](fill) `nodes` while clients write. Each must have all keys, no part
/// of a transaction, every write that was acknowledged before, and no write without the earlier ones.
pub fn assert_one_moment(nodes: &[SocketAddr], directory: &Path) {
    assert_backups(nodes, directory, |counts| {
        counts.is_sorted_by(|a, b| a >= b) && counts[0] - counts[COUNTERS - 1] <= 1
    });
}

/// Like [`assert_one_moment`], for nodes that keep no order between the writes of different hash tags.
pub fn assert_whole_transactions(nodes: &[SocketAddr], directory: &Path) {
    assert_backups(nodes, directory, |_| true);
}

fn assert_backups(nodes: &[SocketAddr], directory: &Path, is_ordered: fn(&[usize]) -> bool) {
    let Some(tool) = tools().pop() else { return };
    let connect = |node| Client::new(TcpStream::connect(node).expect("the node runs"));
    let is_done = AtomicBool::new(false);
    let repeat = |write: fn(&mut Client, usize), node| {
        let (mut client, is_done) = (connect(node), &is_done);
        (0..COUNTERS).for_each(|number| write(&mut client, number));
        move || {
            let numbers = (0..COUNTERS).cycle().take(1_000_000);
            numbers.take_while(|_| !is_done.load(Relaxed)).for_each(|it| write(&mut client, it));
        }
    };
    std::thread::scope(|scope| {
        let _stop = SetOnDrop(&is_done);
        scope.spawn(repeat(increment, nodes[0]));
        scope.spawn(repeat(transact, nodes[nodes.len() - 1]));
        for node in nodes {
            let before = number(&mut connect(*node), "INCRBY counter:0 0");
            fetch_when_steady(&tool, *node, "--rdb", directory);
            let Some(copy) = load(reference::redis, directory) else { return };
            assert_whole(&mut copy.connect(), before, is_ordered);
        }
    });
}

/// Ends the clients, also when the test fails.
struct SetOnDrop<'s>(&'s AtomicBool);

impl Drop for SetOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Relaxed);
    }
}

fn increment(client: &mut Client, counter: usize) {
    number(client, &format!("INCR counter:{counter}"));
}

fn transact(client: &mut Client, tag: usize) {
    let commands = format!("MULTI\r\nINCR {{{tag}}}count\r\nRPUSH {{{tag}}}list x\r\nEXEC\r\n");
    client.send(commands.as_bytes());
    let replies = [(); 6].map(|()| client.line());
    assert!(replies[3] == "*2" && replies[4] == replies[5], "{replies:?}");
}

#[track_caller]
fn number(client: &mut Client, command: &str) -> usize {
    let reply = client.ask(command);
    reply[1..].parse().unwrap_or_else(|_| panic!("{command}: {reply}"))
}

fn assert_whole(copy: &mut Client, acknowledged: usize, is_ordered: fn(&[usize]) -> bool) {
    assert_eq!(number(copy, "DBSIZE"), FILLERS + 3 * COUNTERS);
    let counts =
        Vec::from_iter((0..COUNTERS).map(|it| number(copy, &format!("INCRBY counter:{it} 0"))));
    assert!(is_ordered(&counts) && counts[0] >= acknowledged, "{counts:?} after {acknowledged}");
    for tag in 0..COUNTERS {
        let count = number(copy, &format!("INCRBY {{{tag}}}count 0"));
        assert_eq!(number(copy, &format!("LLEN {{{tag}}}list")), count);
    }
}
