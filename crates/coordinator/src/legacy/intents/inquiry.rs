//! Tracks the intents (applied but undecided multi-key writes) that are in doubt, and the reports
//! of other replicas on them. `recovery` evaluates the reports.

use std::collections::BTreeMap;

use super::{Intent, Intents, TagIntents};
use crate::records::Records;
use crate::state::operations::Operations;
use crate::state::topology::Topology;
use crate::state::transaction_keys::Decision;
use crate::{Timer, Timers, Turn};
use ringlane_cluster::message::{Entry, ReplicaReport, Sighting};
use ringlane_cluster_types::identity::{Boot, NodeKey};
use ringlane_cluster_types::link::Peer;
use ringlane_cluster_types::version::Version;
use ringlane_ring::Point;
use ringlane_types::key::{Key, KeyBuf};
use ringlane_types::time::Instant;

/// The recovery query about one tag, and the reports so far.
#[derive(Debug)]
pub(crate) struct Inquiry {
    pub ticket: u64,
    /// The keys of the intents in ascending order, and their encoding as inquiry entries.
    pub keys: Vec<KeyBuf>,
    pub entries: Vec<u8>,
    /// The latest report of each node, and the incarnation that sent it.
    pub reports: BTreeMap<NodeKey, (Boot, ReplicaReport)>,
    pub rounds: u32,
    /// The rounds that began with the reports of all nodes.
    pub complete_rounds: u32,
    pub next_round: Instant,
    /// Whether a report or record has arrived since the reports were last evaluated.
    pub has_news: bool,
}

impl Inquiry {
    pub(crate) fn new(ticket: u64, tag: &TagIntents) -> Self {
        let written =
            tag.iter().flat_map(|intent| intent.keys.iter().map(|(key, _)| (key, intent.version)));
        let mut newest = BTreeMap::new();
        let mut entries = Vec::new();
        newest.extend(written);
        for (key, version) in &newest {
            Entry { key: key.get(), known: *version, record: None }.write(&mut entries);
        }
        Self {
            ticket,
            keys: newest.into_keys().cloned().collect(),
            entries,
            reports: BTreeMap::new(),
            rounds: 0,
            complete_rounds: 0,
            next_round: Instant::default(),
            has_news: false,
        }
    }
}

impl Intents {
    /// Removes the inquiry about the tag at `point`, for one step of its recovery.
    pub(crate) fn take_inquiry(&mut self, point: Point) -> Option<Inquiry> {
        self.inquiries.remove(&point)
    }

    /// Keeps an inquiry for the next step, unless its tag is decided.
    pub(crate) fn keep_inquiry(&mut self, point: Point, inquiry: Inquiry) {
        if self.tag(point).is_some() {
            self.inquiries.insert(point, inquiry);
        }
    }

    /// When the next intent comes into doubt, or the next inquiry continues.
    pub(crate) fn next_recovery(&self, now: Instant) -> Option<Instant> {
        let calm = self.tags().filter(|(_, tag)| !tag.is_in_doubt);
        let deadlines = calm.flat_map(|(_, tag)| tag.iter()).filter_map(|intent| intent.deadline);
        let rounds = self
            .inquiries
            .values()
            .map(|inquiry| if inquiry.has_news { now } else { inquiry.next_round });
        deadlines.chain(rounds).min()
    }

    /// Records a replica's report on the tag of `key`.
    pub(crate) fn on_report(
        &mut self,
        from: Peer,
        ticket: u64,
        key: Key<'_>,
        report: ReplicaReport,
        topology: &Topology,
        timers: &mut Timers,
    ) {
        if let Some(inquiry) = self.inquiries.get_mut(&self.point_of(key))
            && let Some(facts) = topology.facts(from.node)
            && (inquiry.ticket, inquiry.keys.len()) == (ticket, report.keys.len())
        {
            inquiry.reports.insert(from.node, (facts.boot, report));
            self.wake_recovery(key, timers);
        }
    }

    pub(crate) fn transactions_in_doubt(&self) -> usize {
        let in_doubt = self.tags().filter(|(_, tag)| tag.is_in_doubt);
        in_doubt.map(|(_, tag)| tag.iter().count()).sum()
    }

    /// Starts recovery of the tag at `point` with the next tick.
    pub(super) fn doubt(&mut self, point: Point, timers: &mut Timers) {
        if let Some(tag) = self.tags.get_mut(&point).filter(|tag| !tag.is_in_doubt) {
            tag.is_in_doubt = true;
            timers.bring_forward(Timer::Recovery, Instant::default());
        }
    }

    /// Starts recovery of every tag that has an intent for which `is_affected` holds.
    pub(crate) fn doubt_all(&mut self, is_affected: impl Fn(&Intent) -> bool, timers: &mut Timers) {
        let affected = self.tags().filter(|(_, tag)| tag.iter().any(&is_affected));
        for point in Vec::from_iter(affected.map(|(point, _)| point)) {
            self.doubt(point, timers);
        }
    }

    /// Puts every intent in doubt, and drops the reports so far.
    pub(crate) fn restart_recoveries(&mut self, timers: &mut Timers) {
        self.inquiries.clear();
        self.doubt_all(|_| true, timers);
        if !self.is_empty() {
            timers.bring_forward(Timer::Recovery, Instant::default());
        }
    }

    /// Wakes the recovery of the tag of `key`, after a report or a record has arrived.
    pub(crate) fn wake_recovery(&mut self, key: Key<'_>, timers: &mut Timers) {
        if let Some(inquiry) = self.inquiries.get_mut(&self.point_of(key)) {
            inquiry.has_news = true;
            timers.bring_forward(Timer::Recovery, Instant::default());
        }
    }

    /// Whether a record of `from` must wait, because it would replace an undecided record that the
    /// sender may never have seen. If the sender then lost its data, no report could establish
    /// whether the record builds on the intent. `base` is the base of a guarded write, or else the
    /// record's own version.
    pub(crate) fn would_bury<S: Records, O>(
        &mut self,
        from: Peer,
        key: Key<'_>,
        base: Version,
        timers: &mut Timers,
        turn: &mut Turn<'_, S, O>,
    ) -> bool {
        if self.is_empty() {
            return false;
        }
        let point = self.point_of(key);
        let held = turn.held_version(key);
        if self.get_mut(point, held).is_none_or(|intent| intent.coordinator == from.node) {
            return false;
        }
        if base == held {
            self.evidence.record(key, held, Some(from.node));
        } else if base > held {
            self.doubt(point, timers);
        }
        base > held
    }

    /// Drops all intents, because the store is about to be cleared.
    pub(crate) fn drop_all<S: Records, O>(
        &mut self,
        operations: &mut Operations,
        turn: &mut Turn<'_, S, O>,
    ) {
        for point in Vec::from_iter(self.tags().map(|(point, _)| point)) {
            for intent in self.outlines(point) {
                intent.record_decision(Decision::Unknown, operations);
                self.close(point, intent.version, turn);
            }
        }
    }

    /// Copies of the intents at `point`, without their undo data.
    pub(crate) fn outlines(&self, point: Point) -> Vec<Intent> {
        self.tag(point).iter().flat_map(|tag| tag.iter()).map(Intent::outline).collect()
    }

    /// Records that `holder` has a version of `key` whose write may not have reached this core.
    pub(crate) fn record_sighting(&mut self, key: Key<'_>, version: Version, holder: NodeKey) {
        self.evidence.record(key, version, Some(holder));
    }

    /// This core's evidence on the `entries` of an inquiry.
    pub(crate) fn sightings_of(&self, entries: &[u8]) -> Vec<Sighting> {
        self.evidence.about(entries)
    }
}
