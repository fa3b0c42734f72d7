//! Compares the commands that a server has executed with those that Ringlane has.

use std::collections::BTreeMap;
use std::io;

use ringlane_protocol::resp::RespCommand;

use super::report::{Report, Topic};
use super::server::Server;
use crate::client::RedisReply;

/// Commands that Ringlane accepts, but with which no replica of Redis can follow it.
const OF_REPLICAS: [&str; 3] = ["psync", "replicaof", "slaveof"];

/// The commands that were called, by their names, such as `get` and `client|list`.
#[derive(Default)]
pub(super) struct Calls(BTreeMap<String, Called>);

#[derive(Default)]
struct Called {
    count: u64,
    /// Ringlane lacks it, and it administers Redis itself, so that no application needs it.
    is_administrative: bool,
}

impl Calls {
    pub(super) fn read(&mut self, server: &mut Server<'_>, report: &mut Report) -> io::Result<()> {
        let statistics = server.ask(&[b"INFO", b"commandstats"])?.map(|it| it.text());
        let called = Vec::from_iter(statistics.iter().flat_map(|it| it.lines()).filter_map(parse));
        if called.is_empty() {
            let why = statistics.as_ref().err().map_or("INFO has no commandstats", String::as_str);
            report.not_checked(Topic::Command, "all", why);
        }
        let is_cluster = server.survey.field("cluster_enabled") == Some("1");
        for (name, count) in called {
            let called = self.0.entry(name.to_ascii_lowercase()).or_default();
            called.count = called.count.saturating_add(count);
            if !is_supported(name) {
                called.is_administrative |= is_cluster && name == "migrate"
                    || has_admin_flag(&server.ask(&[b"COMMAND", b"INFO", name.as_bytes()])?);
            }
        }
        server.disconnect();
        Ok(())
    }

    pub(super) fn judge(self, report: &mut Report) {
        report.commands = self.0.len();
        for (name, Called { count, is_administrative }) in self.0 {
            let calls = format!("{count} {}", if count == 1 { "call" } else { "calls" });
            if OF_REPLICAS.contains(&name.as_str()) {
                let text = format!("{calls}; Ringlane replicates only among its own nodes");
                report.differs(Topic::Command, &name, &text);
            } else if is_administrative {
                let text = format!("{calls}; Ringlane lacks it, but it only administers Redis");
                report.differs(Topic::Command, &name, &text);
            } else if !is_supported(&name) {
                report.blocks(Topic::Command, &name, &format!("{calls}; Ringlane lacks it"));
            }
        }
    }
}

/// The name and the number of calls in `cmdstat_get:calls=7,...`, unless all were rejected.
fn parse(line: &str) -> Option<(&str, u64)> {
    let (name, rest) = line.strip_prefix("cmdstat_")?.split_once(":calls=")?;
    let count = rest.split(',').next()?.parse().ok()?;
    (count > 0).then_some((name, count))
}

fn is_supported(name: &str) -> bool {
    let mut words = name.split('|').map(str::as_bytes);
    let command = words.next().and_then(RespCommand::named);
    command.is_some_and(|it| words.next().is_none_or(|word| it.subcommand(word).is_some()))
}

/// Whether the reply to COMMAND INFO has the flag `admin`.
fn has_admin_flag(reply: &Result<RedisReply, String>) -> bool {
    let flags = reply.as_ref().ok().and_then(|it| it.list().first()?.list().get(2));
    flags.is_some_and(|it| it.list().iter().any(|flag| flag.bytes() == b"admin"))
}
