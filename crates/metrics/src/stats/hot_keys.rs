//! `stats hotkeys`: the keys that this node's clients request very often, wherever the keys are
//! stored.
//!
//! A key can have two request counts. One is an estimate: each core samples the requests of its own
//! connections. The other is exact, but covers only the requests that a core forwards to other
//! nodes, for the connections of any core. The greater count is the more accurate.

use percent_encoding::{AsciiSet, CONTROLS, percent_encode};

use std::collections::BTreeMap;
use std::time::Duration;

use super::{Emit, Snapshot};
use ringlane_cluster_types::status::HotKey;
use ringlane_config::cluster::HotKeyConfig;
use ringlane_types::key::KeyBuf;

/// A key's request counts, summed over the cores.
#[derive(Clone, Copy, Debug, Default)]
struct Requests {
    /// Estimated by sampling.
    sampled: u64,
    /// Forwarded to other nodes.
    forwarded: u64,
    /// Served from a copy.
    copied: u64,
}

impl Requests {
    fn count(self) -> u64 {
        self.sampled.max(self.forwarded)
    }
}

/// Most keys that are shown: a node with many cores may know very many.
const SHOWN_MAX: usize = 64;

/// Renders the hot keys, hottest first: `hotkey:NUMBER:key` (URL-encoded as in dumps, and truncated
/// if long), the database, the requests in one window, the rate per second, and the number served
/// from a copy. Cluster-wide hot keys follow as `cluster:hotkey:NUMBER:key`, with their database
/// and rate.
pub(super) fn render(snapshot: &Snapshot<'_>, emit: Emit<'_>) {
    let window = settings(snapshot).window;
    for (number, (key, requests)) in list(snapshot).into_iter().take(SHOWN_MAX).enumerate() {
        let shown = url_encoded(&key.bytes);
        let count = requests.count();
        emit(format_args!("hotkey:{number}:key"), format_args!("{shown}"));
        emit(format_args!("hotkey:{number}:database"), format_args!("{}", key.database.number()));
        emit(format_args!("hotkey:{number}:requests"), format_args!("{count}"));
        let per_second = per_second(count, window);
        emit(format_args!("hotkey:{number}:per_second"), format_args!("{per_second:.1}"));
        emit(format_args!("hotkey:{number}:copied"), format_args!("{}", requests.copied));
    }
    let all = snapshot.cluster.map_or(&[][..], |view| &view.hot_keys);
    for (number, (key, per_minute)) in all.iter().take(SHOWN_MAX).enumerate() {
        let (database, per_second) = (key.database.number(), f64::from(*per_minute) / 60.0);
        emit(
            format_args!("cluster:hotkey:{number}:key"),
            format_args!("{}", url_encoded(&key.bytes)),
        );
        emit(format_args!("cluster:hotkey:{number}:database"), format_args!("{database}"));
        emit(format_args!("cluster:hotkey:{number}:per_second"), format_args!("{per_second:.1}"));
    }
}

/// A key in printable characters: other bytes, and `%`, are percent-encoded.
pub fn url_encoded(key: &[u8]) -> String {
    const ENCODED: &AsciiSet = &CONTROLS.add(b' ').add(b'%');
    percent_encode(key, ENCODED).collect()
}

/// How many keys are hot, and the requests per second of the hottest.
pub(super) fn summary(snapshot: &Snapshot<'_>) -> (usize, f64) {
    let keys = list(snapshot);
    let hottest = keys.first().map_or(0, |(_, requests)| requests.count());
    (keys.len(), per_second(hottest, settings(snapshot).window))
}

fn per_second(requests: u64, window: Duration) -> f64 {
    requests as f64 / window.as_secs_f64()
}

/// The cluster's hot-key settings, or the defaults on a standalone node.
fn settings(snapshot: &Snapshot<'_>) -> HotKeyConfig {
    snapshot.config.cluster.as_ref().map_or_else(HotKeyConfig::default, |cluster| cluster.hot_keys)
}

fn list<'s>(snapshot: &Snapshot<'s>) -> Vec<(&'s KeyBuf, Requests)> {
    let mut found = BTreeMap::<&KeyBuf, Requests>::new();
    for core in snapshot.cores {
        for HotKey { key, requests, .. } in &core.asked_keys {
            found.entry(key).or_default().sampled += u64::from(*requests);
        }
        let forwarded = core.cluster.as_deref().map_or(&[][..], |cluster| &cluster.hot_keys);
        for HotKey { key, requests, copied } in forwarded {
            let there = found.entry(key).or_default();
            there.forwarded += u64::from(*requests);
            there.copied += copied;
        }
    }
    let threshold = u64::from(settings(snapshot).threshold);
    let is_hot = |(_, requests): &(&KeyBuf, Requests)| requests.count() >= threshold;
    let mut hot: Vec<_> = found.into_iter().filter(is_hot).collect();
    // Stable, so that equally hot ones stay in the order of their names.
    hot.sort_by_key(|(_, requests)| std::cmp::Reverse(requests.count()));
    hot
}
