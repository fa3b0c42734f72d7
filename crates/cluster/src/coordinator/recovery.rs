//! Commits or rolls back intents (applied but undecided multi-key writes) that are in doubt after a
//! conflict, a timeout, a new view or a restart.
//!
//! The intent's holder asks the other replicas for their versions of the keys. A replica that
//! reports also refuses the transaction from then on, so the number of replicas that have applied
//! it is final. If that number has reached the commit quorum, the intent commits. If the number
//! cannot have reached it, the holder rolls the intent back. While a silent replica could tip the
//! count, the keys stay unreadable on this node.
//!
//! A rollback restores the intent's undo data. If a restart has lost the undo data, or newer writes
//! have replaced the records elsewhere, the rollback copies the keys from another replica.
//!
//! Rejected alternative: buffering the writes until the decision. The coordinator would execute
//! every transaction twice, and the next transaction on the tag would wait for a round trip.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::catch_up_queue::{CatchUpTarget, PATIENCE, Staging};
use super::intents::{Intent, TagIntents};
use super::transaction_keys::Decision;
use super::{CHECK_EVERY, Coordinator, Effects, Timer, Turn};
use crate::delta::Draft;
use crate::identity::{Boot, NodeKey};
use crate::link::Peer;
use crate::message::{Entry, IntentMessage, ReplicaReport};
use crate::record::{Record, RecordBuf};
use crate::store::{ReplicaStore, SliceMark};
use crate::version::Version;
use ringlane_ring::Point;
use ringlane_types::key::{Key, KeyBuf};
use ringlane_types::time::Instant;

mod reporting;
mod tally;

use tally::{Replacement, Respondent, Ruling, Tally};

/// The pause between two inquiries grows to this.
const INTERVAL_MAX: Duration = Duration::from_millis(500);

/// The recovery of one tag.
#[derive(Debug)]
pub(super) struct Recovery {
    ticket: u64,
    /// The keys of the intents in ascending order, and the same as the entries of an inquiry.
    keys: Vec<KeyBuf>,
    entries: Vec<u8>,
    /// The latest report of each node, and the incarnation that sent it.
    reports: BTreeMap<NodeKey, (Boot, ReplicaReport)>,
    rounds: u32,
    /// The rounds that began with the reports of all nodes.
    complete_rounds: u32,
    next_round: Instant,
    /// Something has arrived since the reports were last evaluated.
    has_news: bool,
}

impl Recovery {
    fn new(ticket: u64, tag: &TagIntents) -> Self {
        let written = tag.iter().flat_map(|it| it.keys.iter().map(|(key, _)| (key, it.version)));
        let (mut newest, mut entries) = (BTreeMap::new(), Vec::new());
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

impl Coordinator {
    /// The number of transactions whose outcome this core is trying to find out.
    pub fn transactions_in_doubt(&self) -> usize {
        let in_doubt = self.intents.tags().filter(|(_, tag)| tag.is_in_doubt);
        in_doubt.map(|(_, tag)| tag.iter().count()).sum()
    }

    /// Starts recovery of every tag that has an intent for which `is_affected` holds.
    pub(super) fn doubt_all(&mut self, is_affected: impl Fn(&Intent) -> bool) {
        let affected = self.intents.tags().filter(|(_, tag)| tag.iter().any(&is_affected));
        for point in Vec::from_iter(affected.map(|(point, _)| point)) {
            self.shared().doubt(point);
        }
    }

    /// A new view is in effect. Replicas refuse writes of the old one, and reports are outdated.
    pub(super) fn restart_recoveries(&mut self) {
        self.recoveries.clear();
        self.doubt_all(|_| true);
        if !self.intents.is_empty() {
            self.timers.bring_forward(Timer::Recovery, Instant::default());
        }
    }

    /// Takes over the intents of a store that has just been loaded.
    pub(super) fn load_intents<S: ReplicaStore, O>(&mut self, turn: &mut Turn<'_, S, O>) {
        let (intents, newest) = Intent::load_all(turn.store, self.settings.pinned, turn.now);
        // The write-ahead log may hold versions from a faster clock that arrived after the recovery
        // metadata was last saved.
        self.clock.pass(newest);
        for intent in intents {
            let point = self.point_of(intent.first_key());
            if !self.is_undecided(point, intent.version) {
                self.intents.insert(point, intent);
            }
        }
        self.restart_recoveries();
    }

    /// Drops all intents, because the store is about to be cleared.
    pub(super) fn drop_intents<S: ReplicaStore, O>(&mut self, turn: &mut Turn<'_, S, O>) {
        for point in Vec::from_iter(self.intents.tags().map(|(point, _)| point)) {
            for intent in self.intents_at(point) {
                self.record_decision(&intent, Decision::Unknown);
                self.close_intent(point, intent.version, turn);
            }
        }
    }

    fn intents_at(&self, point: Point) -> Vec<Intent> {
        self.intents.tag(point).iter().flat_map(|tag| tag.iter()).map(Intent::outline).collect()
    }

    /// Handles a message about intents.
    #[cold]
    pub(super) fn intent_message<S: ReplicaStore, O: Effects>(
        &mut self,
        from: Peer,
        bytes: &[u8],
        turn: &mut Turn<'_, S, O>,
    ) {
        match IntentMessage::read(bytes) {
            Ok(IntentMessage::Commit { version, key }) => {
                let point = self.point_of(key);
                self.commit_intent(point, version, turn);
                self.commit_staged(point, version, turn);
            }
            Ok(IntentMessage::Inquire { ticket, entries }) => {
                self.report(from, ticket, entries, turn);
            }
            Ok(IntentMessage::Report { ticket, key, report }) => {
                if let Some(recovery) = self.recoveries.get_mut(&self.point_of(key))
                    && let Some(facts) = self.topology.facts(from.node)
                    && (recovery.ticket, recovery.keys.len()) == (ticket, report.keys.len())
                {
                    recovery.reports.insert(from.node, (facts.boot, report));
                    self.wake_recovery(key);
                }
            }
            Ok(IntentMessage::Stage { ticket, piece, version, key }) => {
                self.send_staged((from, ticket), piece, key, version, turn);
            }
            Err(_) => self.counters.malformed += 1,
        }
    }

    /// A report or a record has arrived that the recovery of the tag of `key` may wait for.
    pub(super) fn wake_recovery(&mut self, key: Key<'_>) {
        if let Some(recovery) = self.recoveries.get_mut(&self.point_of(key)) {
            recovery.has_news = true;
            self.timers.bring_forward(Timer::Recovery, Instant::default());
        }
    }

    /// Advances all recoveries that are due.
    pub(super) fn run_recoveries<S: ReplicaStore, O: Effects>(
        &mut self,
        turn: &mut Turn<'_, S, O>,
    ) {
        let now = turn.now;
        if !self.timers.is_due(Timer::Recovery, now) || self.holding.is_active() {
            return;
        }
        self.doubt_all(|intent| intent.deadline.is_some_and(|deadline| deadline <= now));
        let in_doubt =
            self.intents.tags().filter(|(_, it)| it.is_in_doubt && self.view().is_some());
        let mut operations = Vec::new();
        for point in Vec::from_iter(in_doubt.map(|(point, _)| point)) {
            let tag = self.intents.tag(point).expect("recovery removes only its own tag");
            let recovery = self.recoveries.remove(&point);
            let mut recovery =
                recovery.unwrap_or_else(|| Recovery::new(self.clock.next(now).0, tag));
            if std::mem::take(&mut recovery.has_news) || recovery.next_round <= now {
                operations.extend(tag.iter().filter_map(|intent| intent.operation));
                self.recover(point, &mut recovery, turn);
            }
            if self.intents.tag(point).is_some() {
                self.recoveries.insert(point, recovery);
            }
        }
        let calm = self.intents.tags().filter(|(_, tag)| !tag.is_in_doubt);
        let deadlines = calm.flat_map(|(_, tag)| tag.iter()).filter_map(|intent| intent.deadline);
        let rounds =
            self.recoveries.values().map(|it| if it.has_news { now } else { it.next_round });
        self.timers.set(Timer::Recovery, deadlines.chain(rounds).min());
        for id in operations {
            self.with(id, turn, Self::check);
        }
    }

    /// Evaluates the reports on a tag, and asks again if that is due.
    fn recover<S: ReplicaStore, O: Effects>(
        &mut self,
        point: Point,
        recovery: &mut Recovery,
        turn: &mut Turn<'_, S, O>,
    ) {
        recovery.reports.retain(|node, (boot, _)| self.topology.is_present(*node, *boot));
        if recovery.rounds > 0 {
            self.commit_proven(point, recovery, turn);
            recovery.has_news = self.roll_back_rest(point, recovery, turn);
        }
        if recovery.next_round > turn.now || self.intents.tag(point).is_none() {
            return;
        }
        self.intents.wake(point);
        self.fence(&recovery.entries, turn);
        let tally = self.tally(point, recovery);
        for Respondent { node, .. } in &tally.respondents {
            if let Some(to) = self.topology.peer(*node, recovery.keys[0].get())
                && self.topology.peers.is_present(*node)
                && let Some(out) = turn.effects.request_buffer(to, recovery.entries.len()).open()
            {
                IntentMessage::Inquire { ticket: recovery.ticket, entries: &recovery.entries }
                    .write(out);
            }
        }
        recovery.complete_rounds =
            if tally.is_complete() { recovery.complete_rounds + 1 } else { 0 };
        recovery.rounds = recovery.rounds.saturating_add(1);
        recovery.next_round = turn.now.after((CHECK_EVERY * recovery.rounds).min(INTERVAL_MAX));
    }

    fn unflushed_bases(&self, tag: &TagIntents) -> BTreeMap<KeyBuf, Version> {
        let mut bases = tag.bases();
        for (key, base) in &mut bases {
            if *base <= self.watermark.flushed.upto(key.database) {
                *base = Version::NONE;
            }
        }
        bases
    }

    fn tally<'r>(&self, point: Point, recovery: &'r Recovery) -> Tally<'r> {
        let (topology, replication) = (&self.topology, self.settings.replication);
        let roster = topology.view().expect("recovery waits for a view").roster();
        let tag = self.intents.tag(point).expect("the tag has intents");
        let members = topology.members(point);
        let nodes = tag.iter().flat_map(|intent| &intent.witnesses).chain(&members);
        let nodes = BTreeSet::from_iter(nodes.map(|(node, _)| *node));
        let respondent = |node| Respondent {
            node,
            replica: members.iter().find(|member| member.0 == node).map(|member| member.1),
            is_gone: roster.member(node).is_none_or(|member| member.is_replaced())
                && !topology.peers.is_present(node),
            report: recovery.reports.get(&node).map(|(boot, report)| (*boot, report)),
        };
        let bases = self.unflushed_bases(tag);
        let reported = recovery.reports.values().flat_map(|(_, report)| &report.sightings);
        Tally {
            me: (topology.me, topology.boot),
            stamp: topology.stamp(),
            commit_quorum: replication.commit_quorum().into(),
            read_quorum: (replication.replicas() + 1 - replication.commit_quorum()).into(),
            keys: &recovery.keys,
            bases,
            undo: tag.undo_places(),
            sightings: reported.copied().chain(self.sightings_of(&recovery.entries)).collect(),
            respondents: nodes
                .into_iter()
                .filter(|it| *it != topology.me)
                .map(respondent)
                .collect(),
        }
    }

    /// Commits the intents that the reports allow, and keeps hints for the other replicas.
    fn commit_proven<S: ReplicaStore, O: Effects>(
        &mut self,
        point: Point,
        recovery: &Recovery,
        turn: &mut Turn<'_, S, O>,
    ) {
        let (intents, mut tally) = (self.intents_at(point), self.tally(point, recovery));
        for (at, intent) in intents.iter().enumerate() {
            let is_viable = intent.predecessors.iter().all(|it| !self.is_undecided(point, *it))
                && intent
                    .keys
                    .iter()
                    .all(|(key, _)| turn.held_version(key.get()) >= intent.version);
            if tally.rule(intent, &intents[at + 1..], is_viable) == Ruling::Commit {
                self.commit_intent(point, intent.version, turn);
                let Some(tag) = self.intents.tag(point) else { break };
                tally.undo = tag.undo_places();
                tally.bases = self.unflushed_bases(tag);
            }
        }
        for intent in &intents {
            if !self.is_undecided(point, intent.version) {
                self.counters.transactions_recovered += 1;
                intent.keys.iter().for_each(|(key, _)| self.hint_all(point, key.get(), turn));
            }
        }
    }

    fn hint_all<S: ReplicaStore, O: Effects>(
        &mut self,
        point: Point,
        key: Key<'_>,
        turn: &mut Turn<'_, S, O>,
    ) {
        for (node, _) in self.topology.members(point) {
            if node != self.topology.me {
                self.keep_hint(node, key, turn);
            }
        }
    }

    /// Replaces the records of the remaining intents, once none of them can have committed. True if
    /// that continues in the next turn.
    fn roll_back_rest<S: ReplicaStore, O: Effects>(
        &mut self,
        point: Point,
        recovery: &Recovery,
        turn: &mut Turn<'_, S, O>,
    ) -> bool {
        if self.intents.tag(point).is_none() {
            return false;
        }
        let (intents, tally) = (self.intents_at(point), self.tally(point, recovery));
        let is_open = |intent: &&Intent| tally.rule(intent, &[], false) != Ruling::Discard;
        if intents.iter().any(|intent| is_open(&intent)) {
            // Two coordinators that hold each other's intents would wait for each other's rollback.
            let own = || intents.iter().filter(|it| it.coordinator == self.topology.me);
            if own().find(is_open).is_none() {
                for version in own().map(|intent| intent.version) {
                    self.intents.get_mut(point, version).expect("it is open").is_discarded = true;
                }
            }
            return false;
        }
        let written =
            intents.iter().rev().flat_map(|it| it.keys.iter().map(|(key, _)| (key, it.version)));
        let rounds = if tally.is_complete() { recovery.complete_rounds } else { 0 };
        let mut plan = Vec::new();
        for (key, oldest) in BTreeMap::from_iter(written) {
            let held = turn.held_version(key.get());
            if held == Version::NONE || self.is_undecided(point, held) {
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
                    if self.intents.undo_mut(point, place).prepare(key.get(), turn.store, turn.now)
                    {
                        return true;
                    }
                }
                Replacement::Copy(node, version) => {
                    is_ready &= self.fetch_base(key, node, version, turn)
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

    fn replace<S: ReplicaStore, O>(
        &mut self,
        point: Point,
        key: &KeyBuf,
        replacement: Replacement,
        turn: &mut Turn<'_, S, O>,
    ) {
        let aborted = turn.held_version(key.get());
        turn.store.forget(key.get(), aborted);
        if let Replacement::Undo(place) = replacement {
            self.intents.undo_mut(point, place).restore(key.get(), turn.store, turn.now);
        }
        if let Some(copy) = self.catch_ups.bases.remove(key) {
            copy.merge(turn);
        }
    }

    /// Requests `version` of a key from `node`. True if it is staged, or finds no memory.
    fn fetch_base<S: ReplicaStore, O>(
        &mut self,
        key: &KeyBuf,
        node: NodeKey,
        version: Version,
        turn: &mut Turn<'_, S, O>,
    ) -> bool {
        // Any record newer than the intent will do: a busy key changes faster than it is copied.
        if let Some(copy) = self.catch_ups.bases.get_mut(key)
            && copy.record.version() >= version.min(turn.held_version(key.get()))
        {
            copy.until = turn.now.after(PATIENCE);
            return true;
        }
        if let Some(source) = self.topology.peer(node, key.get()) {
            self.begin_staging(
                key.get(),
                CatchUpTarget::urgent(source, version),
                Staging::Base,
                turn,
            );
        }
        self.catch_ups.is_resting(key.get(), turn.now)
    }

    /// Closes intents whose records have been replaced.
    fn close_aborted<S: ReplicaStore, O: Effects>(
        &mut self,
        point: Point,
        intents: &[Intent],
        tally: &Tally<'_>,
        turn: &mut Turn<'_, S, O>,
    ) {
        let mut aborted = BTreeSet::new();
        for intent in intents {
            // A flush removes the evidence.
            let has_aborted = intent.version > self.flushed && tally.has_aborted(intent)
                || intent.predecessors.iter().any(|it| aborted.contains(it));
            aborted.extend(has_aborted.then_some(intent.version));
            let decision = if has_aborted { Decision::Aborted } else { Decision::Unknown };
            self.record_decision(intent, decision);
            self.close_intent(point, intent.version, turn);
            self.counters.transactions_rolled_back += 1;
        }
        // Promises from before the abort may come from replicas that still hold an intent instead of
        // the base. Waiting requests have to collect new ones.
        let newest = self.clock.next(turn.now);
        tally.bases.keys().for_each(|key| self.fence_key(key.get(), newest));
        for intent in intents.iter().rev().filter(|intent| tally.may_return(intent)) {
            for (key, _) in &intent.keys {
                self.supersede(key.get(), intent.version, turn);
                self.hint_all(point, key.get(), turn);
            }
        }
    }

    /// Gives a restored record the version after `aborted`, so that it wins against a copy of the
    /// aborted transaction on the disk of an absent node.
    fn supersede<S: ReplicaStore, O>(
        &mut self,
        key: Key<'_>,
        aborted: Version,
        turn: &mut Turn<'_, S, O>,
    ) {
        let stored = self.attempts.disclose(key, turn.store, turn.now);
        let stored = stored.map(|record| RecordBuf::copied(&record)).unwrap_or_default();
        let unchanged = Draft::new(stored.version());
        let record = Record { version: Version(aborted.0 + 1), ..stored.get() };
        if stored.version() < aborted {
            turn.store.merge(key, &unchanged.in_place_of(record), turn.now);
        }
    }
}
