//! Decides what a node should do next about its groups, and reports that to the cluster manager.

use super::group::{GroupContext, Settlement};
use super::groups::Groups;
use super::sharded::regrouper::Regrouper;
use crate::succession::Grouping;
use ringlane_cluster::manager_notice::ManagerNotice;
use ringlane_cluster::roster::RosterChange;
use ringlane_types::time::Instant;

/// When the next review is due, and what the last has reported.
#[derive(Default)]
pub(crate) struct Review {
    pub(crate) is_due: bool,
    due_at: Option<Instant>,
    regrouper: Regrouper,
    settled_epoch: u64,
}

impl Review {
    pub(crate) fn due_at(&self) -> Option<Instant> {
        self.due_at
    }

    pub(crate) fn on_turn(&mut self, now: Instant) {
        self.is_due |=
            self.due_at.take_if(|at| *at <= now).is_some() || self.regrouper.is_draining();
    }

    pub(crate) fn on_notice(&mut self, notice: &ManagerNotice) {
        self.is_due = true;
        if matches!(notice, ManagerNotice::Restarted { .. }) {
            self.settled_epoch = 0;
        }
    }

    pub(crate) fn run(&mut self, groups: &mut Groups, cx: &mut GroupContext<'_, '_>) {
        for group in groups.awake_mut() {
            group.review_keys(cx);
            group.review_goal(cx);
            group.settlement = group.current_settlement(cx.ledger);
        }
        self.propose(groups, cx);
        let deadlines = groups.awake().filter_map(|group| group.succession.next_deadline());
        self.is_due = false;
        self.due_at = deadlines.filter(|at| *at > cx.now).min();
        let served = groups.iter().filter(|group| group.is_open());
        let mut status = cx.cores.shared.status();
        status.served_points = served.map(|group| group.arcs().len()).sum();
        status.is_serving = status.served_points > 0;
        status.groups = groups.iter().len();
        drop(status);
        let latest = groups.roster().map_or(0, |roster| roster.epoch);
        let epoch = match groups
            .iter()
            .map(|group| group.settlement)
            .min()
            .expect("the groups cover the ring")
        {
            Settlement::Settled => latest,
            Settlement::Pending => self.settled_epoch,
            Settlement::LacksKeys => self.settled_epoch.min(latest.saturating_sub(1)),
        };
        if std::mem::replace(&mut self.settled_epoch, epoch) != epoch {
            for core in 0..cx.cores.count() as u16 {
                cx.cores.mesh.report_settled(core, epoch);
            }
        }
    }

    /// Proposes all terms together, since each decision voids the other proposals.
    fn propose(&mut self, groups: &mut Groups, cx: &GroupContext<'_, '_>) {
        let mut terms = match cx.grouping {
            Grouping::Single => Vec::new(),
            Grouping::ByRing => self.regrouper.review(groups, cx).to_vec(),
        };
        terms.extend(groups.awake_mut().filter_map(|group| group.propose(cx)));
        terms.extend_from_slice(groups.needed_terms());
        let Some(roster) = groups.roster() else { return };
        // The first terms have to cover the ring.
        if terms.len() >= if roster.groups().is_empty() { groups.iter().len() } else { 1 } {
            let change = RosterChange::Terms { parent: roster.digest(), groups: terms };
            cx.host.propose(change);
        }
    }
}
