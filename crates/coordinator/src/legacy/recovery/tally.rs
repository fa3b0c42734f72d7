//! Decides from the other replicas' reports whether an in-doubt transaction commits or is rolled
//! back.

use std::collections::{BTreeMap, BTreeSet};

use crate::legacy::intents::{Intent, UndoPlace};
use ringlane_cluster::message::{KeyReport, ReplicaReport, Sighting};
use ringlane_cluster_types::identity::{Boot, NodeKey};
use ringlane_cluster_types::version::Version;
use ringlane_types::key::KeyBuf;

/// If no replica has reported a record for this many rounds, the record was never acknowledged or
/// has been evicted, and an older one replaces it.
const SOURCE_ROUNDS: u32 = 2;
/// The limit for a record under another replica's intent, whose rollback may wait for this one.
const HIDDEN_SOURCE_ROUNDS: u32 = 40;

/// What replaces the record of a discarded intent.
#[derive(Clone, Copy, Debug)]
pub(super) enum Replacement {
    Undo(UndoPlace),
    /// This version from another node.
    Copy(NodeKey, Version),
    Nothing,
}

/// Another node that is a replica of the tag, or was one when an intent was written.
#[derive(Clone, Copy, Debug)]
pub(super) struct Respondent<'r> {
    pub node: NodeKey,
    /// Its incarnation in the view, if it is a replica now.
    pub replica: Option<Boot>,
    /// The node has left the ring and is unreachable, so no report is expected.
    pub is_gone: bool,
    /// Its report, and the incarnation that sent it.
    pub report: Option<(Boot, &'r ReplicaReport)>,
}

/// What the reports prove about an intent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Ruling {
    Commit,
    /// This core's records are to be rolled back.
    Discard,
    /// A missing report could change the outcome.
    Wait,
}

/// The reports on one tag.
pub(super) struct Tally<'t> {
    pub me: (NodeKey, Boot),
    pub stamp: u64,
    pub commit_quorum: usize,
    pub read_quorum: usize,
    /// The keys of the inquiry, in ascending order.
    pub keys: &'t [KeyBuf],
    /// The decided version that each key had here.
    pub bases: BTreeMap<KeyBuf, Version>,
    /// The keys that this core can restore by itself.
    pub undo: BTreeMap<KeyBuf, UndoPlace>,
    /// The evidence of all nodes.
    pub sightings: BTreeSet<Sighting>,
    pub respondents: Vec<Respondent<'t>>,
}

impl Tally<'_> {
    fn state(&self, report: &ReplicaReport, key: &KeyBuf) -> KeyReport {
        report.keys[self.keys.binary_search(key).expect("the inquiry names every key")]
    }

    fn states(&self, key: &KeyBuf) -> impl Iterator<Item = (NodeKey, KeyReport)> {
        self.respondents
            .iter()
            .filter_map(|respondent| Some((respondent.node, self.state(respondent.report?.1, key))))
    }

    /// The witnesses of `intent`, each with the incarnation that was sent the write.
    fn witnesses(&self, intent: &Intent) -> impl Iterator<Item = (&Respondent<'_>, Boot)> {
        let respondent = |node| self.respondents.iter().find(move |it| it.node == node);
        intent.witnesses.iter().filter_map(move |(node, boot)| Some((respondent(*node)?, *boot)))
    }

    /// Whether the coordinator, this node and the witnesses that pass `counts` are a commit quorum.
    fn is_quorum(&self, intent: &Intent, counts: impl Fn(&Respondent<'_>, Boot) -> bool) -> bool {
        let others = self.witnesses(intent).filter(|(it, _)| it.node != intent.coordinator);
        let certain = 1 + usize::from(intent.coordinator != self.me.0);
        certain + others.filter(|(it, boot)| counts(it, *boot)).count() >= self.commit_quorum
    }

    fn has_applied(&self, witness: &Respondent<'_>, intent: &Intent) -> bool {
        let sighting = Sighting { version: intent.version, holder: Some(witness.node) };
        witness.holds(intent) || self.sightings.contains(&sighting)
    }

    /// Whether a node has committed `intent`, or has a record of it without being a witness.
    fn was_seen_committed(&self, intent: &Intent) -> bool {
        let is_outsider = |node| {
            node != self.me.0 && intent.witnesses.iter().all(|(witness, _)| *witness != node)
        };
        let from = self.sightings.range(Sighting { version: intent.version, holder: None }..);
        from.take_while(|sighting| sighting.version == intent.version)
            .any(|sighting| sighting.holder.is_none_or(is_outsider))
    }

    /// Whether every node that can still report has done so.
    pub(super) fn is_complete(&self) -> bool {
        self.respondents.iter().all(|it| it.report.is_some() || it.is_gone)
    }

    /// Decides `intent`, on which some of the `later` intents may build. It `is_viable` if all its
    /// records are here and its predecessors have committed.
    pub(super) fn rule(&self, intent: &Intent, later: &[Intent], is_viable: bool) -> Ruling {
        let mut states = intent.keys.iter().flat_map(|(key, _)| self.states(key));
        if states.any(|(_, state)| state.decided == intent.version)
            || self.was_seen_committed(intent)
            || self.is_quorum(intent, |it, _| self.has_applied(it, intent))
        {
            return Ruling::Commit;
        }
        if intent.is_discarded {
            return Ruling::Discard;
        }
        let is_unchanged = |(it, boot): (&Respondent<'_>, Boot)| {
            it.replica == Some(boot) && it.report.is_none_or(|(sender, _)| sender == boot)
        };
        // A restart can lose the undo data, and the replica that had a copy may have lost that.
        let is_lost = |(key, base): (&KeyBuf, &Version)| {
            !self.undo.contains_key(key) && self.source(key).1 < *base
        };
        let loses_base = self.is_complete() && self.bases.iter().any(is_lost);
        if !loses_base && self.witnesses(intent).all(is_unchanged) {
            let is_open =
                self.is_quorum(intent, |it, _| self.has_applied(it, intent) || it.report.is_none());
            return if is_open { Ruling::Wait } else { Ruling::Discard };
        }
        // A replica that was never sent the write is no witness, and its report is not needed.
        if !loses_base && intent.coordinator == self.me.0 && self.has_aborted(intent) {
            return Ruling::Discard;
        }
        // The rules below depend on timing, so a coordinator that still runs decides for all.
        if let Some((coordinator, boot)) =
            self.witnesses(intent).find(|(it, _)| it.node == intent.coordinator)
            && coordinator.report.is_some_and(|(sender, _)| sender == boot)
        {
            return if coordinator.holds(intent) { Ruling::Wait } else { Ruling::Discard };
        }
        // A witness may have applied the transaction, and then lost it or handed it on.
        let has_other_view = |respondent: &Respondent<'_>| {
            respondent.report.is_some_and(|(boot, its)| {
                respondent.replica == Some(boot) && its.stamp != self.stamp
            })
        };
        if !self.is_complete() || self.respondents.iter().any(has_other_view) {
            return Ruling::Wait;
        }
        let should_stay = loses_base || !self.has_conflict_in_chain(intent, later);
        if is_viable && should_stay && self.reaches_every_quorum(intent) {
            Ruling::Commit
        } else {
            Ruling::Discard
        }
    }

    /// Whether `intent` or one of its successors has a conflict. A successor without undo data
    /// could not be rolled back alone.
    fn has_conflict_in_chain(&self, intent: &Intent, later: &[Intent]) -> bool {
        let mut chain = BTreeSet::from([intent.version]);
        let mut successors = later.iter().filter(|successor| {
            successor.predecessors.iter().any(|version| chain.contains(version))
                && chain.insert(successor.version)
        });
        self.has_conflict(intent) || successors.any(|successor| self.has_conflict(successor))
    }

    /// Whether a replica without `intent` has a write of its keys that the intent has not seen, or
    /// this replica had one when the intent arrived.
    fn has_conflict(&self, intent: &Intent) -> bool {
        let others = self.respondents.iter().filter(|it| !it.holds(intent));
        let reports = others.filter_map(|it| it.report);
        intent.keys.iter().any(|(key, base)| {
            *base > intent.version
                || reports.clone().any(|(_, report)| self.state(report, key).stored > *base)
        })
    }

    /// Whether every read quorum has a replica that holds `intent` or must copy from one that does.
    fn reaches_every_quorum(&self, intent: &Intent) -> bool {
        let is_holder = |source: &(NodeKey, Boot)| {
            let holders = self.respondents.iter().filter(|it| it.holds(intent));
            let holders = holders.filter_map(|it| Some((it.node, it.report?.0)));
            holders.chain([self.me]).any(|holder| holder == *source)
        };
        // A restarted node is no replica until it has been admitted and has copied the keys.
        let can_miss_it = |respondent: &&Respondent<'_>| {
            respondent.report.is_some_and(|(boot, report)| {
                let others = report.sources.iter().filter(|source| !is_holder(source)).count();
                respondent.replica == Some(boot)
                    && !respondent.holds(intent)
                    && others >= report.sources_needed.into()
            })
        };
        self.respondents.iter().filter(can_miss_it).count() < self.read_quorum
    }

    /// Whether a discarded intent provably had no effect, so that its request can be executed again.
    /// Otherwise it may have committed before later writes replaced all of its records.
    pub(super) fn has_aborted(&self, intent: &Intent) -> bool {
        let never_applied = |respondent: &Respondent<'_>, boot| {
            let Some((_, report)) = respondent.report.filter(|(sender, _)| *sender == boot) else {
                return false;
            };
            intent.keys.iter().any(|(key, _)| match self.state(report, key).decided {
                // A record can also be missing because it was evicted or handed on.
                Version::NONE => {
                    self.bases[key] == Version::NONE && respondent.replica == Some(boot)
                }
                decided => decided < intent.version,
            })
        };
        !self.is_quorum(intent, |it, boot| it.holds(intent) || !never_applied(it, boot))
    }

    /// Whether a witness that has not reported may return later with the transaction on its disk.
    pub(super) fn may_return(&self, intent: &Intent) -> bool {
        self.witnesses(intent).any(|(it, _)| it.is_absent())
    }

    /// The node that can send the newest decided record of `key`, and that record's version.
    pub(super) fn source(&self, key: &KeyBuf) -> (Option<NodeKey>, Version) {
        let available = self.states(key).filter(|(_, state)| state.stored == state.decided);
        let newest = available.max_by_key(|(_, state)| state.decided);
        newest.map_or((None, Version::NONE), |(node, state)| (Some(node), state.decided))
    }

    /// Chooses the replacement of `key`, which the intents have written since version `oldest`.
    /// Returns `None` to wait for a better source, which depends on the complete `rounds` so far.
    pub(super) fn replacement(
        &self,
        key: &KeyBuf,
        oldest: Version,
        rounds: u32,
    ) -> Option<Replacement> {
        let reported = self.states(key).map(|(_, it)| it.decided).max().unwrap_or(Version::NONE);
        let undo = self.undo.get(key);
        let (node, available) = self.source(key);
        // A newer write may have replaced a committed intent, whose quorum includes this core.
        // Outdated undo data must not get a new version, or it would hide the newer record.
        let may_be_outdated =
            reported < oldest && !self.respondents.iter().any(Respondent::is_absent);
        if let Some(undo) = undo.filter(|it| may_be_outdated || reported <= it.version) {
            return Some(Replacement::Undo(*undo));
        }
        let patience = if available < reported { HIDDEN_SOURCE_ROUNDS } else { SOURCE_ROUNDS };
        if available < reported.max(self.bases[key]) && rounds < patience {
            return None;
        }
        Some(match (undo, node) {
            (Some(undo), _) if undo.version >= available => Replacement::Undo(*undo),
            (_, Some(node)) if available != Version::NONE => Replacement::Copy(node, available),
            _ => Replacement::Nothing,
        })
    }
}

impl Respondent<'_> {
    /// Whether the node is gone without a report, so that a rollback must supersede its records.
    fn is_absent(&self) -> bool {
        self.is_gone && self.report.is_none()
    }

    fn holds(&self, intent: &Intent) -> bool {
        self.report.is_some_and(|(_, report)| report.intents.contains(&intent.version))
    }
}
