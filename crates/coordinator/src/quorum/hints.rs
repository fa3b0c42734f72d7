//! Hinted handoff: stores writes for unreachable replicas and delivers them later.
//!
//! A hint never counts towards a quorum; it only saves a returning replica the wait for
//! anti-entropy. A hint may therefore be lost: with its node, by age, or at the memory limit, where
//! the oldest hint for the same replica is dropped. Every loss is counted. A newer write to a key
//! replaces the older hint, so a hot key costs one hint however long its replica is absent.
//!
//! Hints are delivered in creation order, a window at a time, and dropped when the replica
//! acknowledges them. Unacknowledged hints are sent again.

use std::collections::BTreeMap;
use std::collections::hash_map::RandomState;
use std::time::Duration;

use crate::state::key_map::KeyMap;
use ringlane_cluster_types::counters::HintCounters;
use ringlane_cluster_types::identity::NodeKey;
use ringlane_cluster_types::record::{Record, RecordBuf};
use ringlane_cluster_types::settings::HintSettings;
use ringlane_types::key::{Key, KeyBuf};
use ringlane_types::time::Instant;

/// Overhead of a hint in bytes, besides its key and value.
const OVERHEAD_BYTES: usize = 128;
/// An unconfirmed window is sent again after this.
const RESEND_AFTER: Duration = Duration::from_secs(2);

/// The hints stored by one core.
#[derive(Debug)]
pub(crate) struct Hints {
    settings: HintSettings,
    queues: BTreeMap<NodeKey, Queue>,
    bytes: usize,
    /// The last ticket issued. Tickets are in the order in which hints were created.
    last_ticket: u64,
    counters: HintCounters,
}

#[derive(Debug)]
struct Queue {
    hints: BTreeMap<u64, Hint>,
    newest: KeyMap<u64, RandomState>,
    /// Hints up to this ticket were sent; those still stored await confirmation.
    sent: u64,
    /// When the window is sent again.
    resend_at: Option<Instant>,
}

#[derive(Debug)]
struct Hint {
    key: KeyBuf,
    record: RecordBuf,
    made: Instant,
}

impl Queue {
    fn new() -> Self {
        let newest = KeyMap::new(RandomState::new());
        Self { hints: BTreeMap::new(), newest, sent: 0, resend_at: None }
    }
}

impl Hint {
    fn bytes(&self) -> usize {
        OVERHEAD_BYTES + 2 * self.key.bytes.len() + self.record.value_bytes()
    }
}

impl Hints {
    /// Creates an empty store with these bounds.
    pub(crate) fn new(settings: HintSettings) -> Self {
        assert!(settings.window > 0, "a hint could never be delivered");
        let counters = HintCounters::default();
        Self { settings, queues: BTreeMap::new(), bytes: 0, last_ticket: 0, counters }
    }

    /// Stores `record` for the replica `node`.
    pub(crate) fn keep(&mut self, node: NodeKey, key: Key<'_>, record: &Record<'_>, now: Instant) {
        let hint = Hint { key: key.into(), record: RecordBuf::copied(record), made: now };
        let queue = self.queues.entry(node).or_insert_with(Queue::new);
        if let Some(older) = queue.newest.get(key).copied() {
            let there = queue.hints.get(&older).expect("named by its key");
            if there.record.version() >= record.version {
                return;
            }
            let there = queue.hints.remove(&older).expect("just looked at");
            assert!(self.bytes >= there.bytes() && there.key.get() == key);
            self.bytes -= there.bytes();
            self.counters.replaced += 1;
        }
        while self.bytes + hint.bytes() > self.settings.bytes_max {
            let Some((_, oldest)) = queue.hints.pop_first() else {
                self.counters.dropped_for_capacity += 1;
                queue.newest.remove(key);
                return;
            };
            queue.newest.remove(oldest.key.get());
            assert!(self.bytes >= oldest.bytes());
            self.bytes -= oldest.bytes();
            self.counters.dropped_for_capacity += 1;
        }
        self.last_ticket += 1;
        self.bytes += hint.bytes();
        queue.newest.insert(key, self.last_ticket);
        assert!(queue.sent < self.last_ticket, "a new hint has not been sent");
        queue.hints.insert(self.last_ticket, hint);
        self.counters.kept += 1;
        assert!(queue.hints.len() == queue.newest.len(), "one hint for each key");
        assert!(self.bytes <= self.settings.bytes_max, "hints have their bound");
    }

    /// Visits the due hints for `node`: the rest of its window, or all of it again if it was not
    /// confirmed in time. Call only while `node` is reachable.
    pub(crate) fn hand_over(
        &mut self,
        node: NodeKey,
        now: Instant,
        mut visit: impl FnMut(u64, Key<'_>, &Record<'_>),
    ) {
        let Some(queue) = self.queues.get_mut(&node) else { return };
        if queue.resend_at.is_some_and(|at| at <= now) {
            queue.sent = 0;
        }
        let waiting = queue.hints.range(..=queue.sent).count();
        assert!(waiting <= self.settings.window, "no more than a window is in flight");
        let free = self.settings.window - waiting;
        let mut sent = queue.sent;
        for (ticket, hint) in queue.hints.range(queue.sent + 1..).take(free) {
            visit(*ticket, hint.key.get(), &hint.record.get());
            sent = *ticket;
        }
        assert!(sent >= queue.sent, "hints are delivered in their order");
        if sent != queue.sent {
            queue.sent = sent;
            queue.resend_at = Some(now.after(RESEND_AFTER));
        }
    }

    /// The replica `node` has confirmed the hint with this ticket. Returns whether there was such a
    /// hint.
    pub(crate) fn confirmed(&mut self, node: NodeKey, ticket: u64) -> bool {
        let Some(queue) = self.queues.get_mut(&node) else { return false };
        let Some(hint) = queue.hints.remove(&ticket) else { return false };
        let named = queue.newest.remove(hint.key.get());
        assert!(named == Some(ticket), "a key names its only hint");
        assert!(self.bytes >= hint.bytes());
        self.bytes -= hint.bytes();
        self.counters.handed_over += 1;
        if queue.hints.is_empty() {
            self.queues.remove(&node);
        }
        true
    }

    /// Drops expired hints, and all hints for nodes that `still_wanted` rejects.
    pub(crate) fn expire(&mut self, now: Instant, still_wanted: impl Fn(NodeKey) -> bool) {
        let age_max = self.settings.age_max;
        for (node, queue) in &mut self.queues {
            let wanted = still_wanted(*node);
            let old = |hint: &Hint| !wanted || now.since(hint.made) > age_max;
            while queue.hints.first_key_value().is_some_and(|(_, hint)| old(hint)) {
                let (_, hint) = queue.hints.pop_first().expect("just looked at");
                queue.newest.remove(hint.key.get());
                self.bytes -= hint.bytes();
                self.counters.dropped_for_age += 1;
            }
        }
        self.queues.retain(|_, queue| !queue.hints.is_empty());
        assert!(!self.queues.is_empty() || self.bytes == 0, "no hints hold no bytes");
        debug_assert!(self.bytes == self.counted_bytes());
    }

    /// Recomputes the total size of all hints.
    fn counted_bytes(&self) -> usize {
        self.queues.values().flat_map(|queue| queue.hints.values()).map(Hint::bytes).sum()
    }

    /// Replicas with stored hints.
    pub(crate) fn nodes(&self) -> impl Iterator<Item = NodeKey> {
        self.queues.keys().copied()
    }

    /// When hints for a reachable replica are due to be sent again.
    pub(crate) fn next_deadline(&self, reachable: impl Fn(NodeKey) -> bool) -> Option<Instant> {
        let queues = self.queues.iter().filter(|(node, _)| reachable(**node));
        queues.filter_map(|(_, queue)| queue.resend_at).min()
    }

    /// Whether no hints are stored.
    pub(crate) fn is_empty(&self) -> bool {
        self.queues.is_empty()
    }

    /// Number and bytes of stored hints.
    pub(crate) fn size(&self) -> (usize, usize) {
        (self.queues.values().map(|queue| queue.hints.len()).sum(), self.bytes)
    }

    /// When the oldest stored hint was made.
    pub(crate) fn oldest(&self) -> Option<Instant> {
        let first = |queue: &Queue| queue.hints.first_key_value().map(|(_, hint)| hint.made);
        self.queues.values().filter_map(first).min()
    }

    /// Outcomes since startup.
    pub(crate) fn counters(&self) -> HintCounters {
        self.counters
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringlane_cluster_types::version::Version;
    use ringlane_types::time::Deadline;

    const NOW: Instant = Instant::from_millis(1_700_000_000_000);
    const NODE: NodeKey = NodeKey(7);

    fn hints(bytes_max: usize, window: usize) -> Hints {
        Hints::new(HintSettings { bytes_max, window, ..Default::default() })
    }

    fn keep(hints: &mut Hints, key: &str, version: u64, now: Instant) {
        let record = Record::live(Version(version), b"0123456789", Deadline::NEVER);
        hints.keep(NODE, key.as_bytes().into(), &record, now);
    }

    fn due(hints: &mut Hints, now: Instant) -> Vec<(u64, String, u64)> {
        let mut shown = Vec::new();
        hints.hand_over(NODE, now, |ticket, key, record| {
            let key = String::from_utf8(key.to_vec()).unwrap();
            shown.push((ticket, key, record.version.0));
        });
        shown
    }

    fn keys(shown: &[(u64, String, u64)]) -> Vec<&str> {
        shown.iter().map(|(_, key, _)| &**key).collect()
    }

    #[test]
    fn hints_are_handed_over_in_order_a_window_at_a_time() {
        let mut hints = hints(1 << 20, 2);
        for (version, key) in ["a", "b", "c", "d"].into_iter().enumerate() {
            keep(&mut hints, key, version as u64 + 1, NOW);
        }
        let first = due(&mut hints, NOW);
        assert_eq!(keys(&first), ["a", "b"]);
        assert!(due(&mut hints, NOW).is_empty());
        assert!(hints.confirmed(NODE, first[0].0));
        assert!(!hints.confirmed(NODE, first[0].0), "once");
        assert_eq!(keys(&due(&mut hints, NOW)), ["c"]);
    }

    #[test]
    fn what_is_not_confirmed_is_sent_again() {
        let mut hints = hints(1 << 20, 2);
        keep(&mut hints, "a", 1, NOW);
        keep(&mut hints, "b", 2, NOW);
        due(&mut hints, NOW);
        assert_eq!(hints.next_deadline(|_| true), Some(NOW.after(RESEND_AFTER)));
        assert_eq!(keys(&due(&mut hints, NOW.after(RESEND_AFTER))), ["a", "b"]);
    }

    #[test]
    fn a_newer_write_takes_the_place_of_the_older_hint() {
        let mut hints = hints(1 << 20, 10);
        keep(&mut hints, "a", 1, NOW);
        keep(&mut hints, "b", 2, NOW);
        keep(&mut hints, "a", 3, NOW);
        keep(&mut hints, "a", 2, NOW);
        let shown = due(&mut hints, NOW);
        assert_eq!(keys(&shown), ["b", "a"]);
        assert_eq!(shown[1].2, 3);
        assert_eq!((hints.size().0, hints.counters().replaced), (2, 1));
    }

    #[test]
    fn a_full_store_drops_the_oldest_and_counts_it() {
        let capacity_for_three = 3 * (OVERHEAD_BYTES + 2 + 10);
        let mut hints = hints(capacity_for_three, 10);
        for (version, key) in ["a", "b", "c", "d", "e"].into_iter().enumerate() {
            keep(&mut hints, key, version as u64 + 1, NOW);
        }
        assert_eq!(keys(&due(&mut hints, NOW)), ["c", "d", "e"]);
        assert_eq!(hints.counters().dropped_for_capacity, 2);
        assert!(hints.size().1 <= capacity_for_three);
        let other = Record::live(Version(9), b"0123456789", Deadline::NEVER);
        hints.keep(NodeKey(8), b"x".into(), &other, NOW);
        assert_eq!(hints.counters().dropped_for_capacity, 3, "others' hints are left alone");
    }

    #[test]
    fn an_old_hint_is_dropped_and_so_is_one_for_a_node_that_is_gone() {
        let mut hints = hints(1 << 20, 10);
        keep(&mut hints, "a", 1, NOW);
        let later = NOW.after(Duration::from_secs(300));
        keep(&mut hints, "b", 2, later);
        hints.expire(NOW.after(Duration::from_secs(601)), |_| true);
        assert_eq!(keys(&due(&mut hints, later)), ["b"]);
        hints.expire(later, |_| false);
        assert!(hints.is_empty());
        assert_eq!((hints.size(), hints.counters().dropped_for_age), ((0, 0), 2));
    }

    #[test]
    fn the_same_events_leave_no_bytes_behind() {
        let mut hints = hints(4096, 10);
        for version in 1..500u64 {
            keep(&mut hints, &format!("key-{}", version % 37), version, NOW);
            if version % 3 == 0 {
                for (ticket, ..) in due(&mut hints, NOW) {
                    hints.confirmed(NODE, ticket);
                }
            }
        }
        hints.expire(NOW.after(Duration::from_secs(3600)), |_| true);
        assert_eq!(hints.size(), (0, 0));
    }
}
