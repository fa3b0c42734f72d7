//! The groups of a node, which cover the ring. They begin as its checkpoint has them, and then follow the
//! roster's splits and merges.
//!
//! A turn visits only the groups that are *awake*. Any mutable access wakes a group, and it sleeps again when it has no work.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::group::{Group, GroupContext};
use super::lease::GrantedLease;
use crate::checkpoint::{Checkpoint, GroupCheckpoint};
use crate::protocol::{Change, Progress};
use crate::shared::GroupKey;
use crate::succession::{Grouping, Succession, inherit, renumbered, split_group};
use ringlane_cluster::manager_notice::ManagerNotice;
use ringlane_cluster::roster::{GroupTerm, Roster};
use ringlane_cluster_types::term::NodeId;
use ringlane_ring::{ArcIndex, Arcs, Point};
use ringlane_types::time::Instant;

/// All groups, as one node knows them.
pub(crate) struct Groups {
    /// In the order of their arcs.
    all: Vec<Group>,
    by_digest: BTreeMap<u64, usize>,
    by_point: ArcIndex,
    /// The positions of those that are awake, in ascending order.
    awake: Vec<usize>,
    /// The nodes of whose frames all groups know, since the last heartbeat or notice.
    heard: BTreeSet<NodeId>,
    admission: Admission,
    /// How many groups that the latest roster has replaced have yet to end; `None` until they have been counted.
    ending: Option<usize>,
    /// The terms without which this node cannot take part in some groups.
    needed_terms: Vec<GroupTerm>,
}

/// How far this boot has come. It stays there if the node leaves the roster again.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Admission {
    /// The rosters so far may be older than the node's data.
    #[default]
    Pending,
    /// A roster has listed this boot.
    Listed,
    /// The groups have begun it.
    Joined,
}

impl Groups {
    pub(crate) fn new(all: Vec<Group>) -> Self {
        let mut groups = Self {
            all,
            by_digest: BTreeMap::new(),
            by_point: ArcIndex::default(),
            awake: Vec::new(),
            heard: BTreeSet::new(),
            admission: Admission::Pending,
            ending: Some(0),
            needed_terms: Vec::new(),
        };
        groups.arrange();
        groups
    }

    /// Replaces the only group, which has never run, with those of the first `checkpoint`.
    pub(crate) fn divide_as(&mut self, checkpoint: &Checkpoint, uptime: std::time::Duration) {
        assert!(
            !self.has_joined() && self.all.len() == 1,
            "EndBeforeRegrouping: the log has yet to start"
        );
        self.all = checkpoint
            .groups
            .iter()
            .map(|it| Group::succeeding(it.arcs.clone(), &[self.first()], uptime))
            .collect();
        self.arrange();
    }

    fn arrange(&mut self) {
        self.all.sort_by_key(Group::key);
        assert!(
            Arcs::whole().is_divided_into(self.all.iter().map(Group::arcs)),
            "GroupsCoverRing: each key has one group"
        );
        self.by_digest = self.iter().map(|group| group.around.digest).zip(0..).collect();
        self.by_point = ArcIndex::new(self.iter().map(Group::arcs));
        self.wake_all();
    }

    fn wake_all(&mut self) {
        self.awake.clear();
        self.awake.extend(0..self.all.len());
        self.heard.clear();
    }

    fn wake(&mut self, at: usize) -> &mut Group {
        if let Err(place) = self.awake.binary_search(&at) {
            self.awake.insert(place, at);
        }
        &mut self.all[at]
    }

    pub(crate) fn awake(&self) -> impl Iterator<Item = &Group> {
        self.awake.iter().map(|at| &self.all[*at])
    }

    pub(crate) fn awake_mut(&mut self) -> impl Iterator<Item = &mut Group> {
        let mut rest = self.all.iter_mut();
        let mut next = 0;
        self.awake.iter().filter_map(move |at| rest.nth(at - std::mem::replace(&mut next, at + 1)))
    }

    pub(crate) fn are_all_awake(&self) -> bool {
        self.awake.len() == self.all.len()
    }

    /// Counts a heartbeat for each group whose time stands still while that of another has passed. A node that is
    /// cut off thus keeps its time, and can catch up without a copy. So does one that copies a group.
    pub(crate) fn count_left_behind(&mut self, me: NodeId) {
        let has_passed = |group: &Group| group.store().time() != group.last_time;
        let has_any_passed = self.iter().any(|group| group.is_followed_on(me) && has_passed(group));
        for group in self.iter_mut() {
            group.left_behind_for = match has_passed(group) || group.store().lacks_keys() {
                true => 0,
                false => group.left_behind_for.saturating_add(has_any_passed.into()),
            };
            group.last_time = group.store().time();
        }
    }

    /// Whether any group may still get entries from before `time`.
    pub(crate) fn is_any_late(&self, me: NodeId, time: Instant) -> bool {
        let mut followed = self.iter().filter(|group| group.is_followed_on(me));
        followed.any(|group| group.store().time() < time || !group.was_readable)
    }

    /// Lets the groups without work sleep. An only group never does.
    pub(crate) fn end_turn(&mut self) {
        self.awake.retain(|at| self.all.len() == 1 || self.all[*at].has_work());
    }

    /// Records a frame from `node`. True if that leads a group, and had been silent.
    pub(crate) fn on_frame(&mut self, node: NodeId) -> bool {
        let has_returned = self.heard.insert(node)
            && self.all.iter_mut().fold(false, |any, it| it.succession.on_frame(node) | any);
        if has_returned {
            self.wake_all();
        }
        has_returned
    }

    pub(crate) fn iter(&self) -> std::slice::Iter<'_, Group> {
        self.all.iter()
    }

    pub(crate) fn iter_mut(&mut self) -> std::slice::IterMut<'_, Group> {
        self.wake_all();
        self.all.iter_mut()
    }

    /// The group of the ring's first point, which is the only one in a store.
    pub(crate) fn first(&self) -> &Group {
        &self.all[0]
    }

    pub(crate) fn first_mut(&mut self) -> &mut Group {
        self.wake(0)
    }

    pub(crate) fn at(&self, point: Point) -> &Group {
        &self.all[self.by_point.find(point).expect("the groups cover the ring")]
    }

    pub(crate) fn get(&self, key: GroupKey) -> &Group {
        &self.all[self.all.binary_search_by_key(&key, Group::key).expect("the group exists")]
    }

    pub(crate) fn get_mut(&mut self, key: GroupKey) -> &mut Group {
        self.find(key).expect("the group exists")
    }

    pub(crate) fn find(&mut self, key: GroupKey) -> Option<&mut Group> {
        let at = self.all.binary_search_by_key(&key, Group::key).ok()?;
        Some(self.wake(at))
    }

    /// The group that a message names.
    pub(crate) fn named(&mut self, digest: u64) -> Option<&mut Group> {
        Some(self.wake(*self.by_digest.get(&digest)?))
    }

    /// What every group knows of the nodes.
    pub(crate) fn nodes(&self) -> &Succession {
        &self.first().succession
    }

    pub(crate) fn roster(&self) -> Option<&Arc<Roster>> {
        self.nodes().roster()
    }

    pub(crate) fn has_joined(&self) -> bool {
        self.admission == Admission::Joined
    }

    pub(crate) fn needed_terms(&self) -> &[GroupTerm] {
        &self.needed_terms
    }

    pub(crate) fn on_notice(&mut self, notice: &ManagerNotice) {
        match notice {
            ManagerNotice::ViewChanged(view)
                if self.roster().is_some_and(|it| it.differs_only_in_groups(view.roster())) =>
            {
                self.heard.clear();
                for at in 0..self.all.len() {
                    if !self.all[at].succession.take_if_unaffected(view) {
                        self.wake(at).on_notice(notice);
                    }
                }
            }
            _ => self.iter_mut().for_each(|group| group.on_notice(notice)),
        }
        match notice {
            ManagerNotice::ViewChanged(_) => {
                if self.admission == Admission::Pending && self.nodes().is_admitted() {
                    self.admission = Admission::Listed;
                }
                self.ending = None;
                self.needed_terms = Vec::new();
            }
            ManagerNotice::Restarted { .. } => self.admission = Admission::Pending,
            _ => {}
        }
    }

    /// Brings the groups and their replicas up to the roster, as far as that is possible now. True if
    /// anything has changed.
    pub(crate) fn take_roster(&mut self, cx: &mut GroupContext<'_, '_>) -> bool {
        let mut has_changed = false;
        if !self.has_joined() {
            if self.admission == Admission::Pending || !self.iter().all(Group::has_ended) {
                return false;
            }
            self.join(cx);
            has_changed = true;
        }
        if self.ending != Some(0) {
            let regrouped = self.awake().filter(|it| it.succession.is_regrouped());
            let (ended, ending): (Vec<_>, Vec<_>) = regrouped.partition(|it| it.has_ended());
            let (has_sources, ending) = (!ended.is_empty(), ending.len());
            if self.ending.replace(ending) != Some(ending) {
                if has_sources {
                    self.regroup(cx);
                }
                if ending == 0 {
                    self.record_write_quorum(cx);
                }
                has_changed = true;
            }
        }
        self.awake_mut().for_each(|group| has_changed |= group.take_roster(cx));
        cx.ledger.persist_holders();
        has_changed
    }

    /// Stores the configured write quorum, once that many members of each group have its log.
    fn record_write_quorum(&self, cx: &mut GroupContext<'_, '_>) {
        let configured = Some(cx.config().replication.configured().write_quorum());
        let groups = self.roster().expect("it has admitted this node").groups();
        if cx.ledger.checkpoint().write_quorum != configured
            && !groups.is_empty()
            && groups.iter().all(|it| it.term.former.is_none())
        {
            cx.ledger.change(|it| it.write_quorum = configured);
        }
    }

    /// Begins a boot. Keys of another cluster are worth nothing.
    fn join(&mut self, cx: &mut GroupContext<'_, '_>) {
        assert_eq!(self.admission, Admission::Listed, "RestartLearnsTerm: a roster lists the boot");
        let lineage = self.roster().expect("it has admitted this node").lineage;
        if cx.ledger.checkpoint().former.is_some() {
            cx.ledger.change(|checkpoint| checkpoint.former = None);
        }
        if cx.ledger.checkpoint().lineage != lineage {
            let groups = vec![GroupCheckpoint::whole(Progress::LOST)];
            cx.ledger.change(|checkpoint| {
                checkpoint.lineage = lineage;
                checkpoint.groups = groups;
            });
            if cx.grouping == Grouping::ByRing {
                // One flush spares each group its search of the shards.
                let mut whole =
                    Group::succeeding(Arcs::whole(), &Vec::from_iter(&self.all), cx.uptime);
                whole.around.store.add(Change::Discard, Progress::LOST).expect("nothing is added");
                self.all = vec![whole];
                self.arrange();
            }
        }
        let lease = GrantedLease::new(cx.cores.shared.limits.lease, cx.uptime);
        self.iter_mut().for_each(|group| group.begin_boot(lease));
        cx.post.lineage = lineage;
        self.admission = Admission::Joined;
    }

    /// The groups that have to wait for one that has yet to end, because they share a successor in the `roster` with it,
    /// or with another that waits. No others do: while nodes join, some group is always about to end.
    fn waiting_sources(&self, roster: &Roster) -> BTreeSet<GroupKey> {
        let successors = ArcIndex::new(roster.groups().iter().map(|it| &it.arcs));
        let mut pending = Vec::from_iter(self.iter().filter(|it| !it.has_ended()));
        let mut waiting = BTreeSet::new();
        while let Some(group) = pending.pop() {
            if group.succession.is_regrouped() && waiting.insert(group.key()) {
                let arcs = successors.overlapping(group.arcs()).map(|at| &roster.groups()[at].arcs);
                let sources = arcs.flat_map(|arcs| self.by_point.overlapping(arcs));
                pending.extend(sources.map(|at| &self.all[at]));
            }
        }
        waiting
    }

    /// Replaces the ended groups that the roster no longer has, and stores the result as one checkpoint.
    fn regroup(&mut self, cx: &mut GroupContext<'_, '_>) {
        let roster = self.roster().expect("it has admitted this node").clone();
        self.needed_terms.clear();
        // A group's messages can overtake the roster that has formed it again. Regrouping by an earlier
        // roster would drop what this node has acknowledged since.
        for successor in
            roster.groups().iter().filter(|it| !self.by_digest.contains_key(&it.arcs.digest()))
        {
            let sources = self.by_point.overlapping(&successor.arcs).map(|at| &self.all[at]);
            let known = sources.map(|it| it.known_term(cx.ledger)).fold(0, u64::max);
            if known > successor.term.number {
                self.needed_terms.push(renumbered(successor, known, cx.now));
            }
        }
        let waiting = self.waiting_sources(&roster);
        let is_source = |it: &Group| it.succession.is_regrouped() && !waiting.contains(&it.key());
        if !self.needed_terms.is_empty() || !self.iter().any(is_source) {
            return;
        }
        let sources = Vec::from_iter(self.all.extract_if(.., |it| is_source(it)));

        let mut rows = Vec::from_iter(self.iter().map(|it| cx.ledger.group(it.key()).clone()));
        let index = ArcIndex::new(sources.iter().map(Group::arcs));
        for successor in roster.groups().iter().filter(|it| index.find(it.arcs.first()).is_some()) {
            let sources = Vec::from_iter(index.overlapping(&successor.arcs).map(|at| &sources[at]));
            self.succeed(successor, &sources, &mut rows, cx);
        }
        self.arrange();
        rows.sort_by_key(|row| row.arcs.first());
        assert!(
            rows.iter().map(|row| &row.arcs).eq(self.iter().map(Group::arcs)),
            "GroupsCoverRing: the checkpoint has a row for each group"
        );
        cx.ledger.change(|it| it.groups = rows);
    }

    /// Forms the group `successor` from its pieces of the `sources`, and adds its row. If those cannot
    /// be one group, each stays apart, without a replica.
    fn succeed(
        &mut self,
        successor: &GroupTerm,
        sources: &[&Group],
        rows: &mut Vec<GroupCheckpoint>,
        cx: &GroupContext<'_, '_>,
    ) {
        let row_of = |source: &Group| cx.ledger.group(source.key());
        let pieces = Vec::from_iter(
            sources.iter().map(|it| (it.arcs().intersection(&successor.arcs), row_of(it).progress)),
        );
        let mut add = |arcs: &Arcs, progress, sources: &[&Group]| {
            let holders = BTreeSet::from_iter(sources.iter().flat_map(|it| &row_of(it).holders));
            let holders = holders.into_iter().copied().collect();
            rows.push(GroupCheckpoint { arcs: arcs.clone(), progress, holders });
            self.all.push(Group::succeeding(arcs.clone(), sources, cx.uptime));
        };
        if let Some(progress) = inherit(successor, &pieces) {
            add(&successor.arcs, progress, sources);
            let status = &mut *cx.cores.shared.status();
            *(if sources.len() == 1 { &mut status.splits } else { &mut status.merges }) += 1;
        } else {
            pieces
                .iter()
                .zip(sources)
                .for_each(|((arcs, progress), it)| add(arcs, *progress, &[it]));
            let parts = pieces.into_iter().map(|(arcs, _)| arcs);
            self.needed_terms.extend(split_group(&renumbered(successor, 0, cx.now), parts));
        }
    }
}
