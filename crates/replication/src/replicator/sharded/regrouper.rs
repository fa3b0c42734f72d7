//! Prepares the splits and merges of the groups that a node leads: stops their requests, waits until their
//! members have all entries, and only then proposes their successors.
//!
//! A merge needs that to be safe. A split needs it only to spare the members a copy, because its
//! successors begin without a backlog.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::protocol::Replica;
use crate::replicator::group::{Group, GroupContext, grace_of};
use crate::replicator::groups::Groups;
use crate::shared::GroupKey;
use crate::succession::merge_groups;
use ringlane_cluster::roster::{GroupTerm, RosterMember};

/// A leader's regroupings in progress.
#[derive(Default)]
pub(crate) struct Regrouper {
    /// The nodes of the ring, and the uptime since which they have been the same.
    members: Vec<RosterMember>,
    steady_since: Duration,
    /// The groups that execute no requests, in ascending order.
    sources: Vec<GroupKey>,
    draining_since: Option<Duration>,
    /// The roster can adopt it at any time until its sources have changed.
    proposal: Option<Proposal>,
}

struct Proposal {
    parent: u64,
    successors: Vec<GroupTerm>,
    draining_since: Duration,
}

impl Regrouper {
    /// Whether any acknowledgement may complete a regrouping.
    pub(crate) fn is_draining(&self) -> bool {
        self.draining_since.is_some()
    }

    /// Stops the groups that are to be split or merged. Returns their successors, once they can be proposed.
    pub(crate) fn review(
        &mut self,
        groups: &mut Groups,
        cx: &GroupContext<'_, '_>,
    ) -> &[GroupTerm] {
        let Some(roster) = groups.roster() else { return &[] };
        if self.members != roster.members() {
            self.members = roster.members().to_vec();
            self.steady_since = cx.uptime;
        }
        let parent = roster.digest();
        if self.proposal.as_ref().is_none_or(|it| it.parent != parent) {
            // Sources that are still there do not wait for a slow member once more.
            let is_pending = |it: &Proposal| roster.group(&it.successors[0].arcs).is_none();
            let pending = self.proposal.take().filter(is_pending).map(|it| it.draining_since);
            let draining_since = self.draining_since.take().or(pending).unwrap_or(cx.uptime);
            let successors = self.prepare(groups, draining_since, cx);
            self.proposal =
                successors.map(|successors| Proposal { parent, successors, draining_since });
        }
        groups.awake_mut().for_each(|group| group.set_regrouping(false));
        self.sources.iter().for_each(|key| {
            groups.find(*key).into_iter().for_each(|group| group.set_regrouping(true))
        });
        let successors = self.proposal.as_ref().map_or(&[][..], |proposal| &proposal.successors);
        for GroupTerm { term, ends, .. } in successors {
            ends.iter().for_each(|end| groups.get_mut(end.first).on_merging(term.number));
        }
        successors
    }

    fn prepare(
        &mut self,
        groups: &Groups,
        since: Duration,
        cx: &GroupContext<'_, '_>,
    ) -> Option<Vec<GroupTerm>> {
        let is_late = cx.uptime > since + grace_of(cx.config().operation_timeout);
        if is_late {
            // Only the splits that replicas need go on without a slow member.
            self.steady_since = cx.uptime;
        }
        let is_steady = cx.uptime > self.steady_since + cx.cores.shared.limits.regroup_after;
        let (mut successors, mut merges) = (Vec::new(), BTreeMap::<_, Vec<_>>::new());
        self.sources.clear();
        let leads = |group: &&Group| {
            group.replica().is_some_and(Replica::is_serving) && group.succession.is_admitted()
        };
        for group in groups.iter().filter(leads) {
            let Some((term, replica)) = group.succession.group().zip(group.current_replica())
            else {
                continue;
            };
            if let Some(parts) = group.succession.split(replica, is_steady) {
                // With too few members that have every entry, the parts would wait for a copy.
                if is_late && !replica.is_drained() {
                    continue;
                }
                self.sources.push(group.key());
                successors.extend(parts);
            } else if is_steady
                && term.term.former.is_none()
                && let Some(nodes) = group.succession.merges_with(replica)
            {
                merges.entry(nodes).or_default().push((term, replica));
            }
        }
        merges.retain(|_, sources| sources.len() > 1);
        self.sources.extend(merges.values().flatten().map(|(source, _)| source.arcs.first()));
        self.sources.sort_unstable();
        let is_drained =
            |group: &Group| group.replica().is_some_and(|own| group.succession.is_drained(own));
        let mut sources = self.sources.iter().map(|key| groups.get(*key));
        if sources.any(|it| it.is_executing() || !is_late && !is_drained(it)) {
            self.draining_since = Some(since);
            return None;
        }
        successors.extend(merges.values().map(|sources| merge_groups(sources)));
        (!successors.is_empty()).then_some(successors)
    }
}
