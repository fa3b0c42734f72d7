//! Decides what the members that have kept running do if they are no majority, from what the restarted
//! nodes report of their logs. A restarted node has no vote.
//!
//! **If a log has a term that they have missed,** their roster is obsolete. That term may have had other
//! members, whom their election would not ask. So they give the roster up, and all nodes make a
//! [full restart](crate::manager::full_restart) with their data.
//!
//! **Otherwise they may decide without a dead member** if the logs are *complete*: they have every entry that
//! their nodes have ever acknowledged. The log then elects a leader as after any crash, and the dead member
//! joins again like one that had stopped. That member may only be cut off, and would do the same. So a
//! restarted node names all members that it has heard, and nobody decides without one of those. If one dies
//! before the node has joined, the node begins a new boot, which no earlier decision can have admitted.

use std::collections::BTreeMap;

use crate::manager::{ClusterManager, ManagerEffect};
use crate::message::{LoadedLog, NodeMessage};
use crate::roster::{Roster, RosterMember};
use ringlane_cluster_types::identity::{Boot, NodeKey};
use ringlane_ring::Point;
use ringlane_types::time::Instant;

/// The logs with which this node and others have started.
#[derive(Debug, Default)]
pub(in crate::manager) struct LoadedLogs {
    own: Option<LoadedLog>,
    others: BTreeMap<NodeKey, (Boot, LoadedLog)>,
}

impl ClusterManager {
    /// Records the last `terms` of the loaded data at the first point of each group, and whether it `is_complete`.
    pub fn set_loaded_log(&mut self, terms: Vec<(Point, u64)>, is_complete: bool) {
        self.loaded_logs.own = Some(LoadedLog { terms, is_complete, met: Vec::new() });
    }

    /// The report of this node's log, while it has no cluster. It has to precede each status.
    pub(in crate::manager) fn loaded_log_report(&self) -> Option<Vec<u8>> {
        let own = self.loaded_logs.own.clone().filter(|_| self.roster().is_none())?;
        let mut bytes = Vec::new();
        NodeMessage::LoadedLog(own).write(&mut bytes);
        Some(bytes)
    }

    /// Replies with that report to the first status of a `member`.
    pub(in crate::manager) fn report_loaded_log(
        &mut self,
        member: NodeKey,
        effects: &mut Vec<ManagerEffect>,
    ) {
        if let Some(own) = self.loaded_logs.own.as_mut().filter(|own| !own.met.contains(&member)) {
            own.met.push(member);
            effects.extend(
                self.loaded_log_report().map(|bytes| ManagerEffect::Send { to: member, bytes }),
            );
        }
    }

    /// Begins a new boot if this node's report names a dead member, which keeps the live ones from admitting it.
    pub(in crate::manager) fn withdraw_loaded_log(
        &mut self,
        now: Instant,
        effects: &mut Vec<ManagerEffect>,
    ) {
        let is_joining = self.roster().is_none() && !self.leaving;
        let Some(own) = self.loaded_logs.own.as_ref().filter(|it| is_joining && it.is_complete)
        else {
            return;
        };
        let dead = own.met.iter().filter(|node| self.is_missing(**node)).count();
        if (1..own.met.len()).contains(&dead) {
            let terms = own.terms.clone();
            let why = "a member has died before this node could join: asking the others again";
            self.restart(why, self.freshness.recovery_metadata.clone(), now, effects);
            self.set_loaded_log(terms, true);
        }
    }

    /// Handles [`NodeMessage::LoadedLog`].
    pub(in crate::manager) fn on_loaded_log(
        &mut self,
        from: NodeKey,
        log: LoadedLog,
        now: Instant,
    ) {
        self.loaded_logs.others.retain(|node, _| self.known.contains_key(node));
        let Some(known) = self.known.get(&from) else { return };
        let report = (known.identity.boot, log);
        if self.loaded_logs.others.get(&from) != Some(&report) {
            self.loaded_logs.others.insert(from, report);
            self.round_at = now;
        }
    }

    /// The nodes that wait to join with data of this cluster, each with its report. Release 0.3.0 sends none.
    fn waiting_logs(&self) -> impl Iterator<Item = (NodeKey, Option<&LoadedLog>)> {
        let waiting = self.returning.others.keys().filter(|node| self.waits_with_data(**node));
        waiting.map(|node| {
            let boot = self.known.get(node).map(|known| known.identity.boot);
            let report =
                self.loaded_logs.others.get(node).filter(|(since, _)| Some(*since) == boot);
            (*node, report.map(|(_, log)| log))
        })
    }

    /// Whether a node that waits to join has entries of a term that the roster lacks.
    pub(super) fn has_missed_term(&self) -> bool {
        let Some(view) = &self.view else { return false };
        let mut terms = self.waiting_logs().filter_map(|(_, log)| log).flat_map(|log| &log.terms);
        terms.any(|(point, term)| view.group_at(*point).is_some_and(|it| it.term.number < *term))
    }

    /// Whether all nodes that wait to join are complete, and the members of `roster` that are neither
    /// running nor among those are too few to commit a write.
    pub(super) fn has_every_write(&self, roster: &Roster) -> bool {
        let is_dead = |node: &NodeKey| roster.member(*node).is_some() && self.is_missing(*node);
        let is_complete = |log: &LoadedLog| {
            log.is_complete
                && log.met.contains(&self.identity().key)
                && !log.met.iter().any(is_dead)
        };
        let waiting = BTreeMap::from_iter(self.waiting_logs());
        let is_absent = |it: &&RosterMember| !self.is_present(it) && !waiting.contains_key(&it.key);
        let absent = roster.members().iter().filter(is_absent).count();
        absent < self.settings.replication.copies_at_least()
            && !roster.groups().is_empty()
            && !waiting.is_empty()
            && waiting.values().all(|log| log.is_some_and(is_complete))
    }
}
