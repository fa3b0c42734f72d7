//! Builds the replies to Redis commands about the node and the connection, such as HELLO, SLOWLOG
//! and CONFIG.

use crate::connection::Connection;
use crate::node::SharedNode;
use ringlane_config::live::redis;
use ringlane_metrics::latency::STALL_MICROS;
use ringlane_metrics::latency::SlowLog;
use ringlane_metrics::stats::info::{REDIS_VERSION, mode_name};
use ringlane_metrics::stats::slow_log;
use ringlane_protocol::resp::{PortRole, SlowLogQuery};
use ringlane_types::call::Arguments;
use ringlane_types::data::DataWriter;
use ringlane_types::glob::Pattern;

/// HELLO.
pub(super) fn reply_to_hello(
    node: &SharedNode,
    connection: &Connection,
    id: i64,
    version3: bool,
) -> Vec<u8> {
    let settings = node.settings();
    let zone = settings.zone();
    let mode = mode_name(connection.shows_redis_cluster());
    let mode_and_role: &[&str] = match connection.session.port_role() {
        PortRole::Master => &["mode", mode, "role", "master"],
        PortRole::Replica => &["mode", mode, "role", "replica"],
        PortRole::Sentinel => &["mode", "sentinel"],
    };
    let mut bytes = Vec::new();
    let mut reply = DataWriter(&mut bytes);
    reply.map(5 + mode_and_role.len() / 2 + usize::from(zone.is_some()));
    for word in ["server", "redis", "version", REDIS_VERSION, "proto"] {
        reply.bytes(word.as_bytes());
    }
    reply.integer(if version3 { 3 } else { 2 });
    reply.bytes(b"id");
    reply.integer(id);
    for word in mode_and_role {
        reply.bytes(word.as_bytes());
    }
    reply.bytes(b"modules");
    reply.list(0);
    if let Some(zone) = zone {
        reply.bytes(b"availability_zone");
        reply.bytes(zone.as_bytes());
    }
    bytes
}

/// SLOWLOG.
pub(super) fn reply_to_slow_log(node: &SharedNode, query: SlowLogQuery) -> Vec<u8> {
    let mut bytes = Vec::new();
    let mut reply = DataWriter(&mut bytes);
    match query {
        SlowLogQuery::Get(count) => slow_log::write_entries(&node.slow_log(), count, &mut reply),
        SlowLogQuery::Length => reply.integer(node.slow_log().entries().len() as i64),
        SlowLogQuery::Reset => {
            node.change_slow_log(SlowLog::clear);
            reply.word("OK");
        }
    }
    bytes
}

/// `CONFIG GET`: the Redis parameters that apply here, and all that `CONFIG SET` accepts.
pub(super) fn reply_to_config(
    node: &SharedNode,
    patterns: Arguments<'_>,
    redis_cluster: bool,
) -> Vec<u8> {
    let mut settings = redis::parameters(&node.settings());
    for (name, value) in &mut settings {
        match *name {
            "latency-monitor-threshold" => *value = (STALL_MICROS / 1000).to_string(),
            redis::OUTPUT_LIMITS => {
                *value = redis::output_limits(&node.settings(), *node.soft_limit());
            }
            "cluster-enabled" if redis_cluster => *value = "yes".into(),
            _ => {}
        }
    }
    // The patterns were validated when they were parsed.
    let patterns = patterns.filter_map(|pattern| Pattern::new(&pattern.to_ascii_lowercase()));
    let patterns: Vec<Pattern> = patterns.collect();
    let is_wanted = |name: &str| patterns.iter().any(|pattern| pattern.matches(name.as_bytes()));
    let found: Vec<_> = settings.iter().filter(|(name, _)| is_wanted(name)).collect();
    let mut bytes = Vec::new();
    let mut reply = DataWriter(&mut bytes);
    reply.map(found.len());
    for (name, value) in found {
        reply.bytes(name.as_bytes());
        reply.bytes(value.as_bytes());
    }
    bytes
}
