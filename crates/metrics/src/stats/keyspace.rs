//! `stats bigkeys`, `stats prefixes` and the admin endpoints of the same names: report the largest
//! keys of each type (like `redis-cli --bigkeys`), and the memory and hit ratio by key prefix.

use std::cmp::Reverse;

use serde_json::{Value, json};

use super::tree::ratio;
use super::url_encoded;
use crate::latency::WINDOWS;
use ringlane_protocol::prefixes::{PREFIX_WINDOWS, PrefixCounters, PrefixReads};
use ringlane_shard::Usage;
use ringlane_shard::stats::big_keys::{BigKey, BigKeysReport};
use ringlane_types::time::Instant;

/// Maximum prefixes listed by memory; at most as many more are listed by reads.
const PREFIXES_SHOWN: usize = 32;

/// A topic that requires a scan of all keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeysTopic {
    /// `bigkeys`: the largest keys of each type.
    BigKeys,
    /// `prefixes`: memory and hit ratio by the beginning of the key.
    Prefixes,
}

impl KeysTopic {
    /// Looks up a topic by name.
    pub fn named(name: &[u8]) -> Option<Self> {
        match name {
            b"bigkeys" => Some(Self::BigKeys),
            b"prefixes" => Some(Self::Prefixes),
            _ => None,
        }
    }

    /// Builds the report from the scan of all cores, their request counts by prefix, and whether
    /// counting is enabled.
    pub fn report(
        self,
        big_keys: &BigKeysReport,
        (requests, is_counting): (&PrefixCounters, bool),
        now: Instant,
    ) -> Value {
        let mut report = json!({
            "items": big_keys.all.items,
            "bytes": big_keys.all.bytes,
            "age_ms": now.since(big_keys.begun.unwrap_or(now)).as_millis() as u64,
        });
        match self {
            Self::BigKeys => {
                report["keys"] = big_keys.big_keys().into_iter().map(big_key).collect()
            }
            Self::Prefixes => {
                report["counts_requests"] = is_counting.into();
                add_prefixes(big_keys, requests, &mut report);
            }
        }
        report
    }
}

fn big_key(big: &BigKey) -> Value {
    json!({
        "key": url_encoded(&big.key),
        "key_bytes": big.key_bytes,
        "database": big.database.number(),
        "type": big.value_type.name(),
        "bytes": big.bytes,
        "elements": big.elements,
    })
}

fn add_prefixes(big_keys: &BigKeysReport, requests: &PrefixCounters, report: &mut Value) {
    let by_bytes = first(big_keys.prefixes.iter().map(|(prefix, usage)| (&**prefix, usage.bytes)));
    let mut by_reads = first(requests.all().map(|(prefix, counts)| (prefix, counts.reads.gets)));
    by_reads.retain(|prefix| !by_bytes.contains(prefix));
    let mut listed = big_keys.unprefixed.clone();
    let rows = by_bytes.into_iter().chain(by_reads).map(|prefix| {
        let usage = big_keys.prefixes.get(prefix).cloned().unwrap_or_default();
        listed.add(&usage);
        let mut row = usage_of(&usage);
        row["prefix"] = url_encoded(prefix).into();
        if let Some(counts) = requests.counts(prefix) {
            add_reads(counts.reads, &mut row);
            for (reads, length) in counts.recent().into_iter().zip(PREFIX_WINDOWS) {
                let (name, _) = WINDOWS
                    .into_iter()
                    .find(|(_, it)| *it == length)
                    .expect("all windows are alike");
                add_reads(reads, &mut row[name]);
            }
        }
        row
    });
    report["prefixes"] = rows.collect();
    report["unprefixed"] = usage_of(&big_keys.unprefixed);
    let Usage { items, bytes } = big_keys.all;
    report["others"] = json!({ "items": items - listed.items, "bytes": bytes - listed.bytes });
}

fn add_reads(PrefixReads { gets, hits }: PrefixReads, object: &mut Value) {
    object["reads"] = gets.into();
    object["hit_ratio"] = ratio(hits, gets).into();
}

/// The prefixes with the highest values, in descending order.
fn first<'p>(stats: impl Iterator<Item = (&'p [u8], u64)>) -> Vec<&'p [u8]> {
    let stats = stats.filter(|(_, stat)| *stat > 0);
    let mut all: Vec<_> = stats.map(|(prefix, stat)| (Reverse(stat), prefix)).collect();
    all.sort_unstable();
    all.into_iter().take(PREFIXES_SHOWN).map(|(_, prefix)| prefix).collect()
}

pub(super) fn usage_of(usage: &Usage) -> Value {
    json!({ "items": usage.items, "bytes": usage.bytes })
}
