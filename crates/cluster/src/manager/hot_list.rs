//! Cluster-wide list of the most requested keys, summed over all nodes.
//!
//! Every node periodically reports its hottest keys to all other nodes, and each node adds up the
//! reports.

use std::collections::BTreeMap;
use std::time::Duration;

use ringlane_cluster_types::identity::NodeKey;
use ringlane_cluster_types::status::{KeyRates, listed};
use ringlane_types::key::KeyBuf;
use ringlane_types::time::Instant;
use ringlane_types::wire::{Reader, Writer};

pub(crate) mod hot_points;

/// Most keys that a core or a node reports.
pub const HOT_KEYS_REPORTED: usize = 8;
/// How often a node reports them.
const PERIOD: Duration = Duration::from_secs(10);
/// A report counts for this long.
const LIFETIME: Duration = Duration::from_secs(25);

/// The core or node that made a report.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Reporter {
    Core(usize),
    Node(NodeKey),
}

/// The last reports of this node's cores and of other nodes, and when they came.
#[derive(Debug, Default)]
pub(super) struct HotList {
    reports: BTreeMap<Reporter, (KeyRates, Instant)>,
    report_at: Instant,
}

impl HotList {
    pub(super) fn record(&mut self, from: Reporter, mut rates: KeyRates, now: Instant) {
        rates.truncate(HOT_KEYS_REPORTED);
        self.reports.insert(from, (rates, now));
    }

    /// Records another node's report, up to the first malformed entry.
    pub(super) fn read(&mut self, from: NodeKey, bytes: &[u8], now: Instant) {
        let mut reader = Reader::new(bytes);
        let next = || Some((KeyBuf::from(listed(reader.key().ok()?)), reader.u32().ok()?));
        let rates = std::iter::from_fn(next).take(HOT_KEYS_REPORTED).collect();
        self.record(Reporter::Node(from), rates, now);
    }

    /// Drops old reports. Returns this node's report if it is due and not empty.
    pub(super) fn due_report(&mut self, now: Instant) -> Option<Vec<u8>> {
        self.reports.retain(|_, (_, at)| now.since(*at) < LIFETIME);
        if now < self.report_at {
            return None;
        }
        let mut bytes = Vec::new();
        let own = self.sums(|reporter| matches!(reporter, Reporter::Core(_)));
        for (key, rate) in own.iter().take(HOT_KEYS_REPORTED) {
            bytes.put_key(key.get());
            bytes.put_u32(*rate);
            self.report_at = now.after(PERIOD);
        }
        (!bytes.is_empty()).then_some(bytes)
    }

    /// Sums the reports that `count` selects, hottest key first.
    pub(super) fn sums(&self, count: impl Fn(&Reporter) -> bool) -> KeyRates {
        let mut sums = BTreeMap::<&KeyBuf, u32>::new();
        let reports = self.reports.iter().filter(|(reporter, _)| count(reporter));
        for (key, rate) in reports.flat_map(|(_, (rates, _))| rates) {
            let sum = sums.entry(key).or_default();
            *sum = sum.saturating_add(*rate);
        }
        let mut sums: KeyRates = sums.into_iter().map(|(key, sum)| (key.clone(), sum)).collect();
        sums.sort_by_key(|(_, sum)| std::cmp::Reverse(*sum));
        sums
    }
}
