//! Commits or rolls back intents (applied but undecided multi-key writes) that are in doubt after a
//! conflict, a timeout, a membership change or a restart.
//!
//! The intent's holder asks the other replicas for their versions of the keys. A replica that
//! reports also refuses the transaction from then on, so the number of replicas that have applied
//! it is final. If that number has reached the commit quorum (N - R + 1), the intent commits. If
//! the number cannot have reached it, the holder rolls the intent back. While a silent replica
//! could tip the count, the keys stay unreadable on this node.
//!
//! A rollback restores the intent's undo data. If a restart has lost the undo data, or newer writes
//! have replaced the records elsewhere, the rollback copies the keys from another replica.
//!
//! Rejected alternative: buffering the writes until the decision. The coordinator would execute
//! every transaction twice, and the next transaction on the hash tag would wait for a round trip.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::intents::{Inquiry, Intent, TagIntents};
use crate::delta::Draft;
use crate::quorum::catch_up::CatchUps;
use crate::quorum::handoff::HintedHandoff;
use crate::records::{Records, SliceMark};
use crate::state::operations::Operations;
use crate::state::transaction_keys::Decision;
use crate::{CHECK_EVERY, Effects, Shared, Timer, Turn};
use ringlane_cluster::message::{IntentMessage, OperationId};
use ringlane_cluster_types::record::{Record, RecordBuf};
use ringlane_cluster_types::version::Version;
use ringlane_ring::Point;
use ringlane_types::key::{Key, KeyBuf};
use tally::{Replacement, Respondent, Ruling, Tally};

mod reporting;
mod tally;

pub(crate) use reporting::send_report;

/// The pause between two inquiries grows to this.
const INTERVAL_MAX: Duration = Duration::from_millis(500);

/// The parts that recovery reads and changes.
pub(crate) struct Recovery<'c> {
    pub shared: Shared<'c>,
    pub catch_ups: &'c mut CatchUps,
    pub handoff: &'c mut HintedHandoff,
    pub operations: &'c mut Operations,
}

impl Recovery<'_> {
    /// Advances all recoveries that are due. Returns the operations that may have a decision.
    pub(crate) fn run<S: Records, O: Effects>(
        &mut self,
        turn: &mut Turn<'_, S, O>,
    ) -> Vec<OperationId> {
        let now = turn.now;
        let Shared { legacy, topology, timers, .. } = &mut self.shared;
        let intents = legacy.table_mut();
        intents.doubt_all(|intent| intent.deadline.is_some_and(|deadline| deadline <= now), timers);
        let in_doubt = intents.tags().filter(|(_, it)| it.is_in_doubt && topology.view().is_some());
        let mut operations = Vec::new();
        for point in Vec::from_iter(in_doubt.map(|(point, _)| point)) {
            let inquiry = self.shared.legacy.table_mut().take_inquiry(point);
            let tag =
                self.shared.legacy.table().tag(point).expect("recovery removes only its own tag");
            let mut inquiry =
                inquiry.unwrap_or_else(|| Inquiry::new(self.shared.clock.next(now).0, tag));
            if std::mem::take(&mut inquiry.has_news) || inquiry.next_round <= now {
                operations.extend(tag.iter().filter_map(|intent| intent.operation));
                self.recover(point, &mut inquiry, turn);
            }
            self.shared.legacy.table_mut().keep_inquiry(point, inquiry);
        }
        self.shared.timers.set(Timer::Recovery, self.shared.legacy.table().next_recovery(now));
        operations
    }

    /// Evaluates the reports on a tag, and asks again if that is due.
    fn recover<S: Records, O: Effects>(
        &mut self,
        point: Point,
        inquiry: &mut Inquiry,
        turn: &mut Turn<'_, S, O>,
    ) {
        inquiry.reports.retain(|node, (boot, _)| self.shared.topology.is_present(*node, *boot));
        if inquiry.rounds > 0 {
            self.commit_proven(point, inquiry, turn);
            inquiry.has_news = self.roll_back_rest(point, inquiry, turn);
        }
        if inquiry.next_round > turn.now || !self.shared.legacy.has_intents_on(point) {
            return;
        }
        self.shared.legacy.table_mut().wake(point);
        self.shared.replica.fence(&inquiry.entries, self.shared.clock, turn);
        let tally = self.tally(point, inquiry);
        for Respondent { node, .. } in &tally.respondents {
            if let Some(to) = self.shared.topology.peer(*node, inquiry.keys[0].get())
                && self.shared.topology.peers.is_present(*node)
                && let Some(out) = turn.effects.request_buffer(to, inquiry.entries.len()).open()
            {
                IntentMessage::Inquire { ticket: inquiry.ticket, entries: &inquiry.entries }
                    .write(out);
            }
        }
        inquiry.complete_rounds = if tally.is_complete() { inquiry.complete_rounds + 1 } else { 0 };
        inquiry.rounds = inquiry.rounds.saturating_add(1);
        inquiry.next_round = turn.now.after((CHECK_EVERY * inquiry.rounds).min(INTERVAL_MAX));
    }

    fn unflushed_bases(&self, tag: &TagIntents) -> BTreeMap<KeyBuf, Version> {
        let mut bases = tag.bases();
        for (key, base) in &mut bases {
            if *base <= self.shared.replica.flushes().upto(key.database) {
                *base = Version::NONE;
            }
        }
        bases
    }

    fn tally<'r>(&self, point: Point, inquiry: &'r Inquiry) -> Tally<'r> {
        let topology = &*self.shared.topology;
        let replication = self.shared.settings.copies();
        let roster = topology.view().expect("recovery waits for a view").roster();
        let tag = self.shared.legacy.table().tag(point).expect("the tag has intents");
        let members = topology.members(point);
        let nodes = tag.iter().flat_map(|intent| &intent.witnesses).chain(&members);
        let nodes = BTreeSet::from_iter(nodes.map(|(node, _)| *node));
        let respondent = |node| Respondent {
            node,
            replica: members.iter().find(|member| member.0 == node).map(|member| member.1),
            is_gone: roster.member(node).is_none_or(|member| member.is_replaced())
                && !topology.peers.is_present(node),
            report: inquiry.reports.get(&node).map(|(boot, report)| (*boot, report)),
        };
        let own = self.shared.legacy.table().sightings_of(&inquiry.entries);
        let others = nodes.into_iter().filter(|node| *node != topology.me);
        let reported = inquiry.reports.values().flat_map(|(_, report)| &report.sightings);
        Tally {
            me: (topology.me, topology.boot),
            stamp: topology.stamp(),
            commit_quorum: replication.commit_quorum().into(),
            read_quorum: (replication.replicas() + 1 - replication.commit_quorum()).into(),
            keys: &inquiry.keys,
            bases: self.unflushed_bases(tag),
            undo: tag.undo_places(),
            sightings: reported.copied().chain(own).collect(),
            respondents: others.map(respondent).collect(),
        }
    }

    /// Commits the intents that the reports allow, and keeps hints for the other replicas.
    fn commit_proven<S: Records, O: Effects>(
        &mut self,
        point: Point,
        inquiry: &Inquiry,
        turn: &mut Turn<'_, S, O>,
    ) {
        let intents = self.shared.legacy.table().outlines(point);
        let mut tally = self.tally(point, inquiry);
        for (at, intent) in intents.iter().enumerate() {
            let Shared { legacy, topology, .. } = &mut self.shared;
            let table = legacy.table_mut();
            let is_viable =
                intent.predecessors.iter().all(|earlier| !table.is_undecided(point, *earlier))
                    && intent
                        .keys
                        .iter()
                        .all(|(key, _)| turn.held_version(key.get()) >= intent.version);
            if tally.rule(intent, &intents[at + 1..], is_viable) == Ruling::Commit {
                table.commit(point, intent.version, topology, self.operations, turn);
                let Some(tag) = self.shared.legacy.table().tag(point) else { break };
                tally.undo = tag.undo_places();
                tally.bases = self.unflushed_bases(tag);
            }
        }
        for intent in &intents {
            if !self.shared.legacy.is_undecided(point, intent.version) {
                self.shared.counters.transactions_recovered += 1;
                intent.keys.iter().for_each(|(key, _)| self.hint_all(point, key.get(), turn));
            }
        }
    }

    fn hint_all<S: Records, O: Effects>(
        &mut self,
        point: Point,
        key: Key<'_>,
        turn: &mut Turn<'_, S, O>,
    ) {
        for (node, _) in self.shared.topology.members(point) {
            if node != self.shared.topology.me {
                self.handoff.keep_hint(node, key, &mut self.shared, turn);
            }
        }
    }

    /// Replaces the records of the remaining intents, once none of them can have committed. True if
    /// that continues in the next turn.
    fn roll_back_rest<S: Records, O: Effects>(
        &mut self,
        point: Point,
        inquiry: &Inquiry,
        turn: &mut Turn<'_, S, O>,
    ) -> bool {
        if !self.shared.legacy.has_intents_on(point) {
            return false;
        }
        let intents = self.shared.legacy.table().outlines(point);
        let tally = self.tally(point, inquiry);
        let is_open = |intent: &&Intent| tally.rule(intent, &[], false) != Ruling::Discard;
        if intents.iter().any(|intent| is_open(&intent)) {
            // Two coordinators that hold each other's intents would wait for each other's rollback.
            let own =
                || intents.iter().filter(|intent| intent.coordinator == self.shared.topology.me);
            if own().find(is_open).is_none() {
                for version in own().map(|intent| intent.version) {
                    let intent =
                        self.shared.legacy.table_mut().get_mut(point, version).expect("it is open");
                    intent.is_discarded = true;
                }
            }
            return false;
        }
        let written = intents
            .iter()
            .rev()
            .flat_map(|intent| intent.keys.iter().map(|(key, _)| (key, intent.version)));
        let rounds = if tally.is_complete() { inquiry.complete_rounds } else { 0 };
        let mut plan = Vec::new();
        for (key, oldest) in BTreeMap::from_iter(written) {
            let held = turn.held_version(key.get());
            if held == Version::NONE || self.shared.legacy.is_undecided(point, held) {
                let Some(replacement) = tally.replacement(key, oldest, rounds) else {
                    return false;
                };
                plan.push((key, replacement));
            }
        }
        // Nothing is dropped before all replacements are here: their source may yet be lost.
        let mut is_ready = true;
        for &(key, replacement) in &plan {
            match replacement {
                Replacement::Undo(place) => {
                    let undo = self.shared.legacy.table_mut().undo_mut(point, place);
                    if undo.prepare(key.get(), turn.store, turn.now) {
                        return true;
                    }
                }
                Replacement::Copy(node, version) => {
                    let Shared { topology, timers, .. } = &mut self.shared;
                    is_ready &=
                        self.catch_ups.fetch_base(key, node, version, topology, timers, turn);
                }
                Replacement::Nothing => {}
            }
        }
        if is_ready {
            turn.store.record_slice(SliceMark::Begins);
            plan.into_iter().for_each(|(key, it)| self.replace(point, key, it, turn));
            self.close_aborted(point, &intents, &tally, turn);
            turn.store.record_slice(SliceMark::Ends);
        }
        false
    }

    fn replace<S: Records, O: Effects>(
        &mut self,
        point: Point,
        key: &KeyBuf,
        replacement: Replacement,
        turn: &mut Turn<'_, S, O>,
    ) {
        let aborted = turn.held_version(key.get());
        turn.store.abort(key.get(), aborted);
        if let Replacement::Undo(place) = replacement {
            let undo = self.shared.legacy.table_mut().undo_mut(point, place);
            let merged = undo.restore(key.get(), turn.store, turn.now);
            turn.report_if_refused(merged);
        }
        self.catch_ups.merge_base(key, turn);
    }

    /// Closes intents whose records have been replaced.
    fn close_aborted<S: Records, O: Effects>(
        &mut self,
        point: Point,
        intents: &[Intent],
        tally: &Tally<'_>,
        turn: &mut Turn<'_, S, O>,
    ) {
        let mut aborted = BTreeSet::new();
        for intent in intents {
            // A flush removes the evidence.
            let has_aborted = intent.version > self.shared.replica.newest_flush()
                && tally.has_aborted(intent)
                || intent.predecessors.iter().any(|earlier| aborted.contains(earlier));
            aborted.extend(has_aborted.then_some(intent.version));
            let decision = if has_aborted { Decision::Aborted } else { Decision::Unknown };
            intent.record_decision(decision, self.operations);
            self.shared.legacy.table_mut().close(point, intent.version, turn);
            self.shared.counters.transactions_rolled_back += 1;
        }
        // Promises from before the abort may come from replicas that still hold an intent instead of
        // the base. Waiting requests have to collect new ones.
        let newest = self.shared.clock.next(turn.now);
        for key in tally.bases.keys() {
            self.shared.replica.fence_key(key.get(), newest, self.shared.clock);
        }
        for intent in intents.iter().rev().filter(|intent| tally.may_return(intent)) {
            for (key, _) in &intent.keys {
                self.supersede(key.get(), intent.version, turn);
                self.hint_all(point, key.get(), turn);
            }
        }
    }

    /// Gives a restored record the version after `aborted`, so that it wins against a copy of the
    /// aborted transaction on the disk of an absent node.
    fn supersede<S: Records, O: Effects>(
        &mut self,
        key: Key<'_>,
        aborted: Version,
        turn: &mut Turn<'_, S, O>,
    ) {
        let stored = self.shared.replica.attempts().disclose(key, turn.store, turn.now);
        let stored = stored.map(|record| RecordBuf::copied(&record)).unwrap_or_default();
        let unchanged = Draft::new(stored.version());
        let record = Record { version: Version(aborted.0 + 1), ..stored.get() };
        if stored.version() < aborted {
            let record = unchanged.in_place_of(record);
            let merged = turn.store.merge_beyond_limit(key, &record, turn.now);
            turn.report_if_refused(merged);
        }
    }
}
