//! Commands of Redis' protocol about the node and the connection that are answered with data.

use crate::server::core_message::ReplyTo;
use crate::server::node::Node;
use ringlane_cluster::coordinator::ClientRef;
use ringlane_config::live::redis;
use ringlane_metrics::latency::SlowLog;
use ringlane_metrics::stats::info::{REDIS_VERSION, mode_name};
use ringlane_metrics::stats::slow_log;
use ringlane_protocol::resp::SlowLogQuery;
use ringlane_ring::slot_of;
use ringlane_sys::net_ring::Token;
use ringlane_types::call::Arguments;
use ringlane_types::data::DataWriter;
use ringlane_types::glob::Pattern;

/// The number of a connection: unique on its node, never 0.
pub(super) fn client_id(core: u32, token: Token) -> i64 {
    ReplyTo { token, sequence: 0 }.asker(core).number() as i64
}

/// The core and the slot that a connection with this number would have.
pub(super) fn place_of(id: i64) -> (u32, u32) {
    ClientRef::place_of(id as u64)
}

/// CLIENT ID.
pub(super) fn answer_client_id(core: u32, token: Token) -> Vec<u8> {
    let mut answer = Vec::new();
    DataWriter(&mut answer).integer(client_id(core, token));
    answer
}

/// CLUSTER KEYSLOT.
pub(super) fn answer_slot(key: &[u8]) -> Vec<u8> {
    let mut answer = Vec::new();
    DataWriter(&mut answer).integer(slot_of(key).into());
    answer
}

/// HELLO.
pub(super) fn answer_hello(
    id: i64,
    zone: Option<&str>,
    version3: bool,
    redis_cluster: bool,
) -> Vec<u8> {
    let mut bytes = Vec::new();
    let mut answer = DataWriter(&mut bytes);
    answer.map(7 + usize::from(zone.is_some()));
    for (name, text) in [
        ("server", "redis"),
        ("version", REDIS_VERSION),
        ("mode", mode_name(redis_cluster)),
        ("role", "master"),
    ] {
        answer.bytes(name.as_bytes());
        answer.bytes(text.as_bytes());
    }
    answer.bytes(b"proto");
    answer.integer(if version3 { 3 } else { 2 });
    answer.bytes(b"id");
    answer.integer(id);
    answer.bytes(b"modules");
    answer.list(0);
    if let Some(zone) = zone {
        answer.bytes(b"availability_zone");
        answer.bytes(zone.as_bytes());
    }
    bytes
}

/// SLOWLOG.
pub(super) fn answer_slow_log(node: &Node, query: SlowLogQuery) -> Vec<u8> {
    let mut bytes = Vec::new();
    let mut answer = DataWriter(&mut bytes);
    match query {
        SlowLogQuery::Get(count) => slow_log::write_entries(&node.slow_log(), count, &mut answer),
        SlowLogQuery::Length => answer.integer(node.slow_log().entries().len() as i64),
        SlowLogQuery::Reset => {
            node.change_slow_log(SlowLog::clear);
            answer.word("OK");
        }
    }
    bytes
}

/// CONFIG GET: what Redis has too and is true here, and all that CONFIG SET takes.
pub(super) fn answer_config(node: &Node, patterns: Arguments<'_>) -> Vec<u8> {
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
    let mut answer = DataWriter(&mut bytes);
    answer.map(found.len());
    for (name, value) in found {
        answer.bytes(name.as_bytes());
        answer.bytes(value.as_bytes());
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
