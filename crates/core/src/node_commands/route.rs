//! The route of a walk: the cores that a command such as SCAN or PUBSUB queries, on this node or on
//! all nodes of a cluster.
//!
//! The `node` field of a SCAN cursor holds the position on the route and a tag of the listers. A
//! scan whose listers have changed starts again, so it repeats keys but misses none.

use ringlane_cluster_types::status::Health;
use std::sync::Arc;

use crate::context::CoreContext;
use ringlane_cluster::view::View;
use ringlane_cluster_types::identity::NodeKey;
use ringlane_coordinator::{Listers, ReachableMember};
use ringlane_ring::Arcs;
use ringlane_types::scan_cursor::KeyCursor;

/// The values of the `node` field of a cursor.
const NODE_FIELD: u32 = 1 << 16;

/// What a walk covers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Scope {
    /// The cores of this node.
    Node,
    /// The cores of all reachable nodes.
    Members,
    /// Each key of the cluster, once.
    Keys,
    /// The same, but only the listers of the groups that have any of these points.
    KeysIn(Arcs),
}

/// The cores that a walk queries, and its progress among them.
pub(crate) struct Route {
    /// Each node with its number of cores. `None` is this node.
    pub(super) nodes: Vec<(Option<NodeKey>, u32)>,
    /// The current node and core.
    at: usize,
    core: u32,
    /// The `node` field of a cursor at the first node.
    first_number: u32,
    /// In a cluster, the members that list keys.
    pub(super) listers: Option<Arc<Listers>>,
    /// How often the nodes of the route hold each key, if that is the same for all keys.
    pub(super) copies: Option<u64>,
    /// Whether the route continues at the client's cursor instead of at its beginning.
    pub(super) is_resumed: bool,
}

impl Route {
    /// Plans a route that starts at `cursor`, if that is still valid. `None` if some keys have no
    /// reachable replica.
    pub(super) fn plan(cx: &CoreContext<'_>, scope: &Scope, cursor: KeyCursor) -> Option<Self> {
        let cores = cx.engine.config().core_count;
        let node = |member: &ReachableMember| match member.remote {
            Some((key, cores)) => (Some(key), cores.into()),
            None => (None, cores),
        };
        let tag = cx.engine.shard().scan_tag();
        let start = cursor.resumed(tag);
        let mut route = Self {
            nodes: vec![(None, cores)],
            at: 0,
            core: start.core,
            first_number: tag.into(),
            listers: None,
            copies: Some(1),
            is_resumed: start == cursor,
        };
        let Some(coordinator) = cx.engine.coordinator().filter(|_| *scope != Scope::Node) else {
            return Some(route);
        };
        // A cluster with members of link version 17 keeps that version's per-node replies.
        let Some((members, view)) = coordinator.reachable_members(cx.now).zip(coordinator.view())
        else {
            return (*scope == Scope::Members || coordinator.view().is_some()).then_some(route);
        };
        if *scope == Scope::Members {
            let others = members.iter().filter_map(|member| member.remote);
            let others = others.chain(coordinator.reachable_outsiders(cx.now));
            route.nodes.extend(others.map(|(key, cores)| (Some(key), cores.into())));
            return Some(route);
        }
        let has_groups = cx.node.mode().routes_by_group();
        let (mut members, holders, copies) = match has_groups {
            true => (
                group_listers(view, scope, members)?,
                view.roster().members().len(),
                copies_of_groups(view),
            ),
            false => listing_members(cx, view, members)?,
        };
        if !has_groups && holders == copies {
            // One node has all keys. This node has the client's own writes first.
            let by_cursor = members.iter().find(|it| u32::from(it.index.0) + 1 == cursor.node);
            let own = members.iter().find(|it| it.remote.is_none());
            members = vec![*by_cursor.or(own).or(members.first())?];
            route.first_number = u32::from(members[0].index.0) + 1;
        } else {
            route.copies = (members.len() == holders && copies > 0).then_some(copies as u64);
            route.first_number = first_number(view, &members);
        }
        let nodes = members.iter().map(|it| it.index).collect();
        route.listers = Some(Arc::new(Listers { stamp: view.stamp(), nodes }));
        route.nodes = members.iter().map(node).collect();
        route.at = cursor.node.wrapping_sub(route.first_number) as usize;
        if route.nodes.get(route.at).is_none_or(|(_, cores)| route.core >= *cores) {
            (route.at, route.core, route.is_resumed) = (0, 0, false);
        }
        Some(route)
    }

    /// The node and the core to query; `None` at the end.
    pub(super) fn place(&self) -> Option<(Option<NodeKey>, u32)> {
        let (node, cores) = *self.nodes.get(self.at)?;
        (self.core < cores).then_some((node, self.core))
    }

    /// The number of cores on the route.
    pub(super) fn core_count(&self) -> u32 {
        self.nodes.iter().map(|(_, cores)| cores).sum()
    }

    /// Moves on to the next core.
    pub(super) fn advance(&mut self) {
        self.core += 1;
        if self.place().is_none() {
            (self.at, self.core) = (self.at + 1, 0);
        }
    }

    /// The cursor at the beginning of the current core; `None` at the end.
    pub(super) fn cursor(&self) -> Option<KeyCursor> {
        let (_, core) = self.place()?;
        Some(KeyCursor { node: self.first_number + self.at as u32, core, position: 0 })
    }
}

/// The copies of each key on the members of the roster; 0 unless all groups have as many, and none is moving.
fn copies_of_groups(view: &View) -> usize {
    let (roster, groups) = (view.roster(), view.roster().groups());
    let copies = groups.first().map_or(0, |it| it.term.members.nodes().len());
    let are_steady = groups.iter().all(|group| {
        let nodes = group.term.nodes();
        group.term.learner.is_none()
            && nodes.len() == copies
            && nodes.into_iter().all(|it| roster.member(it.into()).is_some())
    });
    if are_steady { copies } else { 0 }
}

/// Selects the listers of the groups in `scope` among the reachable `members`; `None` unless each has one.
fn group_listers(
    view: &View,
    scope: &Scope,
    mut members: Vec<ReachableMember>,
) -> Option<Vec<ReachableMember>> {
    let all = Listers { stamp: view.stamp(), nodes: members.iter().map(|it| it.index).collect() };
    let arcs = if let Scope::KeysIn(arcs) = scope { arcs } else { &Arcs::whole() };
    let chosen = view.groups_in(arcs).map(|group| all.of_group(group, view));
    let chosen: std::collections::BTreeSet<_> = chosen.collect::<Option<_>>()?;
    members.retain(|it| chosen.contains(&it.index));
    (!members.is_empty()).then_some(members)
}

/// Selects the listers among the reachable `members`. Also returns the number of members that hold
/// keys, and the copies of each key.
fn listing_members(
    cx: &CoreContext<'_>,
    view: &View,
    mut members: Vec<ReachableMember>,
) -> Option<(Vec<ReachableMember>, usize, usize)> {
    let replication = cx.node.config.cluster.as_ref()?.replication;
    let holders = view.roster().members().iter().filter(|it| it.weight > 0).count();
    let copies = holders.min(replication.replicas().into());
    members.retain(|it| view.member(it.index).weight > 0);
    let statuses = cx.node.members().unwrap_or_default();
    // Without strict quorums, other nodes stand in for the dead ones.
    let dead = statuses.ring_nodes.iter().filter(|it| it.weight > 0 && it.health == Health::Dead);
    let replaced = if cx.node.mode().prefers_availability() { dead.count() } else { 0 };
    let absent = (holders - members.len()).saturating_sub(replaced);
    let is_bootstrapping = |member: &ReachableMember| {
        let key = view.member(member.index).key;
        statuses.members.iter().any(|status| status.key == key && status.settled == 0)
    };
    // A status may be a second old. A lister that does lack its data refuses the query.
    if absent + members.iter().filter(|it| is_bootstrapping(it)).count() < copies {
        members.retain(|it| !is_bootstrapping(it));
    }
    (absent < copies && !members.is_empty()).then_some((members, holders, copies))
}

/// A number that depends on the view and the listers, and is the same on every node.
fn first_number(view: &View, members: &[ReachableMember]) -> u32 {
    let mix = |tag: u64, it: &ReachableMember| tag.wrapping_mul(31).wrapping_add(it.index.0.into());
    let (tag, count) = (members.iter().fold(view.stamp(), mix), members.len() as u32);
    (1 + (tag % u64::from(NODE_FIELD / count - 1)) as u32) * count
}
