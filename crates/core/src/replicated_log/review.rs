//! Decides what a node should do next about its groups, and reports that to the cluster manager.

use super::group::{Group, GroupContext};
use super::groups::Groups;
use super::regrouper::Regrouper;
use super::service::Service;
use crate::core_message::{CoreEvent, CoreMessage};
use crate::manager_reports::ManagerReport;
use crate::shared_replication::Order;
use ringlane_cluster::coordinator::{ServedGroup, ServedKeys};
use ringlane_cluster::manager_notice::ManagerNotice;
use ringlane_cluster::roster::RosterChange;
use ringlane_cluster::succession::Grouping;
use ringlane_engine::Quorums;
use ringlane_types::time::Instant;

/// When the next review is due, and what the last has reported.
#[derive(Default)]
pub(super) struct Review {
    pub(super) is_due: bool,
    due_at: Option<Instant>,
    regrouper: Regrouper,
    served: Vec<ServedGroup>,
    settled_epoch: u64,
}

impl Review {
    pub(super) fn due_at(&self) -> Option<Instant> {
        self.due_at
    }

    pub(super) fn on_turn(&mut self, now: Instant) {
        self.is_due |=
            self.due_at.take_if(|at| *at <= now).is_some() || self.regrouper.is_draining();
    }

    pub(super) fn on_notice(&mut self, notice: &ManagerNotice) {
        self.is_due = true;
        if matches!(notice, ManagerNotice::Restarted { .. }) {
            self.settled_epoch = 0;
        }
    }

    pub(super) fn run(
        &mut self,
        groups: &mut Groups,
        service: &Service,
        cx: &mut GroupContext<'_, '_>,
    ) {
        for group in groups.iter_mut() {
            group.review_keys(cx);
            group.review_goal(service.commit_by(), cx);
        }
        self.propose(groups, cx);
        let deadlines = groups.iter().filter_map(|group| group.succession.next_deadline());
        (self.is_due, self.due_at) = (false, deadlines.filter(|at| *at > cx.view.now()).min());
        let served = groups.iter().filter(|group| service.is_open() && group.is_executing());
        let mut status = cx.cores.shared.status();
        (status.is_serving, status.groups) = (service.is_open(), groups.iter().len());
        status.served_points = served.clone().map(|group| group.arcs().len()).sum();
        drop(status);
        if cx.grouping == Grouping::ByRing {
            self.serve(served, cx);
        }
        let epochs = groups.iter().map(|group| group.settled_epoch(self.settled_epoch, cx.ledger));
        let epoch = epochs.min().expect("the groups cover the ring");
        if std::mem::replace(&mut self.settled_epoch, epoch) != epoch {
            for core in 0..cx.cores.count() as u16 {
                let event = CoreMessage::Event(CoreEvent::Settled { core, epoch });
                cx.cores.mesh.send(cx.cores.mesh.control(), event);
            }
        }
    }

    /// Proposes all terms together, since each decision voids the other proposals.
    fn propose(&mut self, groups: &mut Groups, cx: &GroupContext<'_, '_>) {
        let mut terms = self.regrouper.review(groups, cx).to_vec();
        terms.extend(groups.iter_mut().filter_map(|group| group.propose(cx)));
        terms.extend_from_slice(groups.needed_terms());
        let Some(roster) = groups.roster() else { return };
        // The first terms have to cover the ring.
        if terms.len() >= if roster.groups().is_empty() { groups.iter().len() } else { 1 } {
            let change = RosterChange::Terms { parent: roster.digest(), groups: terms };
            cx.view.node().report_to_manager(ManagerReport::Proposal(change));
        }
    }

    /// Has the coordinators execute the requests of these `groups`.
    fn serve<'g>(
        &mut self,
        groups: impl Iterator<Item = &'g Group>,
        cx: &mut GroupContext<'_, '_>,
    ) {
        let served = Vec::from_iter(groups.filter_map(|group| {
            let Quorums { replication, storing, .. } = group.quorums()?;
            Some(ServedGroup { arcs: group.arcs().clone(), replication, storing })
        }));
        if self.served != served {
            cx.cores.order_all(&Order::Serve(ServedKeys::new(served.clone())));
            self.served = served;
        }
    }
}
