//! Builds the replies to Redis commands about the node and the connection, such as HELLO, CLIENT
//! ID, SLOWLOG and CONFIG.

use crate::core_message::ReplyTo;
use crate::node::SharedNode;
use ringlane_cluster::coordinator::ClientRef;
use ringlane_config::live::redis;
use ringlane_io::Token;
use ringlane_metrics::latency::SlowLog;
use ringlane_metrics::stats::info::{REDIS_VERSION, mode_name};
use ringlane_metrics::stats::slow_log;
use ringlane_protocol::resp::SlowLogQuery;
use ringlane_ring::slot_of;
use ringlane_types::call::Arguments;
use ringlane_types::data::DataWriter;
use ringlane_types::glob::Pattern;

/// The number of a connection: unique on its node, never 0.
pub(super) fn client_id(core: u32, token: Token) -> i64 {
    ReplyTo { token, sequence: 0 }.requester(core).number() as i64
}

/// The core and the slot that a connection with this number would have.
pub(super) fn place_of(id: i64) -> (u32, u32) {
    ClientRef::place_of(id as u64)
}

/// CLIENT ID.
pub(super) fn reply_client_id(core: u32, token: Token) -> Vec<u8> {
    let mut reply = Vec::new();
    DataWriter(&mut reply).integer(client_id(core, token));
    reply
}

/// CLUSTER KEYSLOT.
pub(super) fn reply_slot(key: &[u8]) -> Vec<u8> {
    let mut reply = Vec::new();
    DataWriter(&mut reply).integer(slot_of(key).into());
    reply
}

/// HELLO.
pub(super) fn reply_to_hello(
    id: i64,
    zone: Option<&str>,
    version3: bool,
    redis_cluster: bool,
) -> Vec<u8> {
    let mut bytes = Vec::new();
    let mut reply = DataWriter(&mut bytes);
    reply.map(7 + usize::from(zone.is_some()));
    for (name, text) in [
        ("server", "redis"),
        ("version", REDIS_VERSION),
        ("mode", mode_name(redis_cluster)),
        ("role", "master"),
    ] {
        reply.bytes(name.as_bytes());
        reply.bytes(text.as_bytes());
    }
    reply.bytes(b"proto");
    reply.integer(if version3 { 3 } else { 2 });
    reply.bytes(b"id");
    reply.integer(id);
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

/// CONFIG GET: what Redis has too and is true here, and all that CONFIG SET takes.
pub(super) fn reply_to_config(node: &SharedNode, patterns: Arguments<'_>) -> Vec<u8> {
    let mut settings = redis::parameters(&node.settings());
    settings.push((
        "latency-monitor-threshold",
        (ringlane_metrics::latency::STALL_MICROS / 1000).to_string(),
    ));
    // They were checked when they were read.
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connections_have_different_numbers() {
        let token = |index, generation| Token { index, generation };
        let ids = [(0, token(0, 1)), (1, token(0, 1)), (0, token(1, 1)), (0, token(0, 2))];
        let ids: std::collections::HashSet<_> =
            ids.into_iter().map(|(core, token)| client_id(core, token)).collect();
        assert!(ids.len() == 4 && ids.iter().all(|id| *id > 0));
    }
}
