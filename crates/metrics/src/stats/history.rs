//! The admin port's `/history` endpoint: five minutes of sampled statistics, which the web console
//! plots.

use std::collections::VecDeque;
use std::time::Duration;

use serde_json::{Value, json};

use super::{Snapshot, Topic, json, latency};
use ringlane_cluster_types::node_usage::NodeUsage;

/// The time between two samples.
pub const PERIOD: Duration = Duration::from_secs(5);
/// Five minutes of samples plus one. Older samples are dropped.
const SAMPLES_MAX: usize = 61;
/// The statistics that a sample keeps, of the node and of each core.
const KEPT: [&str; 12] = [
    "threads",
    "cmd_get",
    "cmd_set",
    "get_hits",
    "get_misses",
    "bytes_read",
    "bytes_written",
    "bytes",
    "evictions",
    "requests",
    "busy_us",
    "idle_us",
];

/// The samples of one node, the oldest first.
#[derive(Debug, Default)]
pub struct History {
    /// Each sample with the node's uptime, which clock steps do not affect.
    samples: VecDeque<(Duration, Value)>,
    /// The request count at the latest sample.
    requests: u64,
}

impl History {
    /// Adds a sample. Returns the node's usage since the last one.
    pub fn record(&mut self, snapshot: &Snapshot<'_>) -> NodeUsage {
        let mut stats =
            json::render(&[("general", Topic::General), ("cores", Topic::Cores)], snapshot);
        for topic in ["general", "cores"] {
            let fields = stats[topic].as_object_mut().expect("a topic is an object");
            fields.retain(|name, _| name.rsplit(':').next().is_some_and(|it| KEPT.contains(&it)));
        }
        let (uptime, times) = (snapshot.process.uptime, latency::shortest_window(snapshot));
        let elapsed = uptime.saturating_sub(self.samples.back().map_or(Duration::ZERO, |it| it.0));
        if self.samples.len() == SAMPLES_MAX {
            self.samples.pop_front();
        }
        self.samples.push_back((uptime, json!({ "stats": stats, "latency": times })));
        let requests = snapshot.sum(|core| core.local_requests + core.forwarded_requests);
        let served = requests.saturating_sub(std::mem::replace(&mut self.requests, requests));
        NodeUsage {
            items: snapshot.sum(|core| core.gauges.items),
            bytes: snapshot.sum(|core| core.gauges.item_bytes),
            limit_bytes: snapshot.config.memory_bytes,
            connections: snapshot.sum(|core| core.curr_connections),
            requests_per_second: served.saturating_mul(1000) / (elapsed.as_millis() as u64).max(1),
        }
    }

    /// The samples, each with its age.
    pub fn page(&self, uptime: Duration) -> Value {
        let samples = self.samples.iter().map(|(at, sample)| {
            let mut sample = sample.clone();
            sample["age_ms"] = (uptime.saturating_sub(*at).as_millis() as u64).into();
            sample
        });
        json!({ "samples": samples.collect::<Value>() })
    }
}
