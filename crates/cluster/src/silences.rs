//! Lets the cores of a node share how long another node has been silent.
//!
//! Each core times each core of the other node on its own. Without this, a client whose keys are spread
//! over all those pairs would wait for a hung node once for each pair.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use ringlane_cluster_types::identity::NodeKey;
use ringlane_types::time::Instant;

/// A silence that no core has met for this long is forgotten.
const REMEMBERED_FOR: Duration = Duration::from_secs(10);

/// The latest silence of each node. Clones share their state, which only late requests look at.
#[derive(Clone, Debug, Default)]
pub struct Silences(Arc<Mutex<BTreeMap<NodeKey, Silence>>>);

#[derive(Clone, Copy, Debug)]
struct Silence {
    since: Instant,
    /// The longest that any one core has waited.
    length: Duration,
    met_at: Instant,
}

impl Silence {
    fn is_remembered(&self, now: Instant) -> bool {
        now.since(self.met_at) < REMEMBERED_FOR
    }

    /// Whether it lasts for a core that has last `heard` the node at that time.
    fn lasts(&self, heard: Instant, now: Instant) -> bool {
        heard < self.since && self.is_remembered(now)
    }
}

impl Silences {
    /// Whether a core has lately met a silence of `node` that began after this core `heard` it.
    pub fn is_known(&self, node: NodeKey, heard: Instant, now: Instant) -> bool {
        let silences = self.0.lock().expect("a panic ends the process");
        silences.get(&node).is_some_and(|silence| silence.lasts(heard, now))
    }

    /// Records that a core of `node`, which was last `heard` at that time, has been `stalled` since then.
    /// Returns the length of the silence that this is a part of.
    pub fn record(
        &self,
        node: NodeKey,
        heard: Instant,
        stalled: Instant,
        now: Instant,
    ) -> Duration {
        let mut silences = self.0.lock().expect("a panic ends the process");
        silences.retain(|key, silence| {
            if *key == node { silence.lasts(heard, now) } else { silence.is_remembered(now) }
        });
        let new = Silence { since: stalled, length: Duration::ZERO, met_at: now };
        let silence = silences.entry(node).or_insert(new);
        silence.length = silence.length.max(now.since(stalled));
        silence.met_at = now;
        silence.length
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_silence_counts_for_other_cores_until_one_has_heard_the_node_or_it_is_old() {
        for (heard, stalled, millis) in [(900, 2000, 600), (1700, 2000, 0), (900, 20_000, 0)] {
            let (silences, node, at) = (Silences::default(), NodeKey(1), Instant::from_millis);
            silences.record(node, at(950), at(1000), at(1600));
            assert_eq!(silences.is_known(node, at(heard), at(stalled)), millis > 0);
            assert_eq!(
                silences.record(node, at(heard), at(stalled), at(stalled)).as_millis(),
                millis
            );
        }
    }
}
