//! Proposes the set-up that replaces a Redis, and the memory of its nodes.

use ringlane_config::size::Size;

use super::keys::Data;
use super::report::{Report, SetUp, Topic};
use crate::transfer::survey::Survey;

/// Headroom for partly filled pages.
const PAGE_FACTOR: f64 = 1.1;
/// How much more than the average the busiest node holds.
const SHARE_FACTOR: f64 = 1.12;
/// The least memory that is proposed, since small shards lose more to partly filled pages.
const MEMORY_BYTES_MIN: u64 = 64 << 20;
/// The copies of a key in a store or sharded store.
const COPIES: u64 = 3;

pub(super) fn choose(surveys: &[&Survey], data: Option<Data>, report: &mut Report) {
    let memory_bytes = |share: f64| data.map(|data| memory_bytes(data, share));
    report.memory_bytes = memory_bytes(1.0);
    let survey = surveys[0];
    let Some(role) = survey.field("role") else {
        return report.not_checked(Topic::SetUp, "all", "it needs the replication section of INFO");
    };
    let number = |name| survey.field(name).and_then(|it| it.parse::<u64>().ok()).unwrap_or(0);
    let shards = survey.primary_count().max(surveys.len()) as u64;
    let is_cluster = shards > 1 || survey.field("cluster_enabled") == Some("1");
    let evicts = number("maxmemory") > 0
        && survey.field("maxmemory_policy").is_some_and(|it| it.starts_with("allkeys"));
    let is_replicated = role != "master" || number("connected_slaves") > 0;
    let (name, nodes, copies, reason) = match (is_cluster, evicts, is_replicated) {
        (true, true, _) => ("cache", shards.max(2), 1, "a Redis Cluster that evicts any key"),
        (true, false, _) => {
            let nodes = (shards * if is_replicated { 2 } else { 1 }).max(COPIES + 1);
            ("sharded store", nodes, COPIES, "a Redis Cluster whose keys must stay")
        }
        (false, _, true) => ("store", COPIES, COPIES, "one primary with replicas"),
        (false, _, false) => ("single", 1, 1, "one server without replicas"),
    };
    let share = if nodes > copies { SHARE_FACTOR * copies as f64 / nodes as f64 } else { 1.0 };
    let memory_bytes = memory_bytes(share);
    let init = match name {
        "single" => "--from redis.conf",
        "cache" => "cache HOST...",
        "store" => "store HOST...",
        _ => "sharded-store HOST...",
    };
    let flag = memory_bytes.map(|it| format!(" --memory {}", Size(it))).unwrap_or_default();
    let command = format!("ringlane init {init}{flag}");
    report.set_up = Some(SetUp { name, nodes, reason, memory_bytes, command });
    if name == "store" && evicts {
        let text = "Redis evicts keys, but a store refuses writes when it is full: set `eviction`";
        report.differs(Topic::SetUp, name, text);
    }
    if let Some((data, memory_bytes)) = data.zip(memory_bytes) {
        judge_large_keys(data, memory_bytes, is_cluster, report);
        if number("maxmemory") > memory_bytes {
            let limit = Size(number("maxmemory"));
            let text = format!("Redis may grow to {limit}, but the proposal is for today's keys");
            report.differs(Topic::Setting, "maxmemory", &text);
        }
    }
}

/// Reports the keys that fit into a node's memory, but may exceed a limit that follows from it.
fn judge_large_keys(data: Data, memory_bytes: u64, is_sharded: bool, report: &mut Report) {
    if is_sharded && data.longest_string > 1 << 20 {
        let mebibytes = data.longest_string.div_ceil(1 << 20);
        let text = format!("the longest has {mebibytes} MiB: --memory must be twice that per core");
        report.differs(Topic::Keys, "strings", &text);
    }
    // The limit is about a quarter of the memory, and commands are longer than their elements.
    if data.largest_collection > (memory_bytes / 8).min(128 << 20) {
        let text = format!(
            "the largest has about {} MiB, and `ringlane warm` sends it as one transaction: raise \
             --query-buffer and --connection-memory for that, or use `ringlane snapshot import`",
            data.largest_collection >> 20
        );
        report.differs(Topic::Keys, "collections", &text);
    }
}

/// The `--memory` of a node that holds this `share` of the data, in whole MiB.
fn memory_bytes(data: Data, share: f64) -> u64 {
    let bytes = (data.bytes as f64 * share * PAGE_FACTOR) as u64;
    // A value can take half of the memory.
    let bytes = bytes.max(data.longest_string.saturating_mul(2)).max(MEMORY_BYTES_MIN);
    bytes.div_ceil(1 << 20).saturating_mul(1 << 20)
}
