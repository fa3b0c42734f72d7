//! This node's cluster id, and what happens when it meets another cluster's roster.

use super::{Governor, GovernorEffect};
use crate::affiliation::Affiliation;
use crate::roster::{MemberData, Roster};
use ringlane_types::time::Instant;

impl Governor {
    /// The cluster of this node's roster, or else of its data.
    pub fn affiliation(&self) -> Affiliation {
        let Some(roster) = self.roster() else {
            let stored = self.vouching.provenance.as_ref();
            return stored.map_or(Affiliation::None, |data| Affiliation::Permanent(data.lineage));
        };
        let replication = self.settings.replication;
        let cannot_write_alone = replication.is_strict() && replication.write_quorum() > 1;
        let needs_majority = self.needs_majority();
        if roster.is_initial() && (cannot_write_alone || !needs_majority && self.names_nobody()) {
            Affiliation::Provisional(roster.lineage)
        } else if needs_majority {
            Affiliation::Permanent(roster.lineage)
        } else {
            Affiliation::Disposable(roster.lineage)
        }
    }

    /// Whether the cluster is strict or persistent, so that no side of a split may be discarded.
    pub(super) fn needs_majority(&self) -> bool {
        let mut members = self.roster().into_iter().flat_map(|roster| roster.members());
        self.settings.replication.is_strict()
            || self.settings.keeps_data
            || members.any(|member| member.data != MemberData::Volatile)
    }

    /// Handles a received roster if the cluster ids decide its fate. Returns whether they did.
    pub(super) fn intercept_roster(
        &mut self,
        other: &Roster,
        now: Instant,
        effects: &mut Vec<GovernorEffect>,
    ) -> bool {
        match self.affiliation() {
            Affiliation::Permanent(id) => id != other.lineage,
            Affiliation::Provisional(id) if id != other.lineage && !other.is_initial() => {
                self.yield_to(other, now, effects);
                true
            }
            _ => false,
        }
    }

    /// Gives up this node's roster and data, and joins the cluster of `winner`.
    pub(super) fn yield_to(
        &mut self,
        winner: &Roster,
        now: Instant,
        effects: &mut Vec<GovernorEffect>,
    ) {
        let why = "joining a longer, diverged history of this cluster without data";
        self.restart_empty(why, now, effects);
        self.membership.follow(Affiliation::Permanent(winner.lineage), now);
    }
}
