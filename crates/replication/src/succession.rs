//! Chooses the terms of one replica group that a node proposes to the roster: the first one,
//! failovers, handovers and changes of the members.
//!
//! A proposal names the roster that it was derived from, and is void once the members or its group have
//! changed. Safety needs only that, and that `former` names the last settled members. All else here is about progress.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use crate::protocol::Replica;
use ringlane_cluster::manager_notice::ManagerNotice;
use ringlane_cluster::roster::{GroupTerm, MemberData, Roster, RosterMember};
use ringlane_cluster::view::View;
use ringlane_cluster_types::identity::{Boot, NodeKey};
use ringlane_cluster_types::position::Position;
use ringlane_cluster_types::quorum::Replication;
use ringlane_cluster_types::term::{Members, NodeId, Term};
use ringlane_ring::Arcs;
use ringlane_types::scan_cursor::KeyCursor;
use ringlane_types::time::Instant;

mod placement;
mod regrouping;

use regrouping::Part;
pub use regrouping::{Grouping, inherit, merge_groups, renumbered, split_group};

/// How long the first candidate waits for a lost leader, and each further one for those before it.
const FAILOVER_DELAY: Duration = Duration::from_millis(100);
/// How long a leader that has left the roster may go on, to pass its log to the other members.
const DEPARTURE_DELAY: Duration = Duration::from_secs(2);
/// The heartbeats for which a former leader's rank does not win it the lead again. It may be stopping,
/// which the roster shows only later.
const HEARTBEATS_BEFORE_RETURN: u32 = 8;
/// A leader with a broken link hands over after this many heartbeats. If the other end has hung instead, the
/// remaining members have reported that too by then.
const CUT_OFF_HEARTBEATS: u32 = 4;
/// A restarted node leaves the roster before it joins again. Gossip reports its new process within this many heartbeats.
const RETURN_HEARTBEATS: u32 = 3;
/// See [`busy_heartbeats_max`]. A stuck core then costs less than five seconds.
const BUSY_HEARTBEATS_MIN: u32 = 14;
/// The terms of new leaders are numbered from the time, so that they follow all earlier ones.
const TERMS_PER_MILLISECOND: u64 = 1 << 10;

/// The heartbeats for which a leader that passes its health checks may be silent. It is probably busy with
/// a long value. A failover would take that write back, and the client's next try would cause another.
pub(crate) fn busy_heartbeats_max(silent_max: u32) -> u32 {
    BUSY_HEARTBEATS_MIN.max(2 * silent_max)
}

/// The nodes that report a problem which makes them poor leaders.
#[derive(Clone, Debug, Default)]
pub struct Troubles {
    /// Their disks hang, or one of their cores is stuck.
    pub stalled: BTreeSet<NodeId>,
    /// They cannot reach some live node, whose clients they could not serve.
    pub broken_links: BTreeSet<NodeId>,
    /// The live nodes that this one cannot reach.
    pub silent: BTreeSet<NodeId>,
}

/// One node's knowledge of the other nodes, from which it chooses terms.
#[derive(Clone, Debug)]
pub struct Succession {
    grouping: Grouping,
    /// The keys of the group.
    arcs: Arcs,
    /// Its position among the roster's groups.
    row: Option<usize>,
    /// Where they belong, the largest part first.
    parts: Vec<Part>,
    /// In a store, the members and those for which they stand in, the longest-serving first.
    seniority: Vec<NodeId>,
    me: NodeId,
    boot: Boot,
    replication: Replication,
    view: Option<Arc<View>>,
    /// The boots that gossip reports alive, and those to which the log has a link.
    alive: BTreeMap<NodeId, Boot>,
    linked: BTreeMap<NodeId, Boot>,
    /// The last boot of each member that gossip has reported dead.
    dead: BTreeMap<NodeId, Boot>,
    /// The nodes that fail their health checks.
    excluded: BTreeSet<NodeId>,
    /// The nodes that have no memory for a further group.
    full: BTreeSet<NodeId>,
    troubles: Troubles,
    /// The heartbeats for which this node has reported a broken link.
    cut_off_heartbeats: u32,
    /// The nodes of the term that an operator has declared lost.
    forgotten: BTreeSet<NodeId>,
    /// The nodes of the term whose last known boot has stopped gracefully.
    stopped: BTreeMap<NodeId, Boot>,
    /// The stopped node that is expected back with its data.
    awaited: Option<NodeId>,
    /// The last leader to miss more than half of the allowed heartbeats, until its next frame.
    hung: Option<NodeId>,
    /// The heartbeats for which a member that has left the roster may yet turn out to be restarting.
    return_heartbeats: u32,
    is_leaving: bool,
    is_stalled: bool,
    has_history: bool,
    current: TermFacts,
}

/// What this node has observed in the roster's current term.
#[derive(Clone, Debug, Default)]
struct TermFacts {
    /// A node that has never reached the leader leaves the verdict to gossip. Otherwise two nodes
    /// without a link between them would depose each other for ever.
    has_reached_leader: bool,
    /// This node was on the roster when the term began. Other members then knew its leader, so they judge one
    /// that gossip has never reported to this node.
    has_seen_beginning: bool,
    /// The heartbeats of this node since the leader's last frame; `None` before its first. Unlike
    /// time, they do not pass while this node itself is paused.
    silent_heartbeats: Option<u32>,
    /// How many of those had passed when the leader last passed a health check.
    busy_heartbeats: u32,
    is_leader_silent: bool,
    /// The leader has not begun the term, and has reported that it is stalled.
    is_leader_stuck: bool,
    predecessor: Option<Predecessor>,
    /// When this node proposes to lead.
    takeover_at: Option<Instant>,
    /// The leader that this node's replica has asked for, or that a departed leader has.
    requested_leader: Option<NodeId>,
}

/// The leader of the term before, as the roster listed it then.
#[derive(Clone, Debug)]
struct Predecessor {
    member: RosterMember,
    heartbeats: u32,
}

/// What a node knows of its own replica.
#[derive(Clone, Copy, Debug)]
pub struct OwnState<'s> {
    /// The replica.
    pub replica: &'s Replica,
    /// The nodes that may hold entries of earlier processes, by this node's stored data.
    pub holders: &'s [NodeId],
    /// The fewest of them that may hold a committed entry, if the data says so.
    pub write_quorum: Option<u8>,
    /// Whether the cores may be executing requests.
    pub is_executing: bool,
}

impl Succession {
    /// The state of a node that has no roster yet, for a group of all keys.
    pub fn new(me: NodeKey, boot: Boot, replication: Replication, grouping: Grouping) -> Self {
        Self {
            grouping,
            arcs: Arcs::whole(),
            row: None,
            parts: Vec::new(),
            seniority: Vec::new(),
            me: me.into(),
            boot,
            replication,
            view: None,
            alive: BTreeMap::new(),
            linked: BTreeMap::new(),
            dead: BTreeMap::new(),
            excluded: BTreeSet::new(),
            forgotten: BTreeSet::new(),
            stopped: BTreeMap::new(),
            full: BTreeSet::new(),
            troubles: Troubles::default(),
            cut_off_heartbeats: 0,
            awaited: None,
            hung: None,
            return_heartbeats: 0,
            is_leaving: false,
            is_stalled: false,
            has_history: false,
            current: TermFacts::default(),
        }
    }

    /// The roster in effect.
    pub fn roster(&self) -> Option<&Arc<Roster>> {
        self.view.as_ref().map(|view| view.roster())
    }

    /// The roster's entry for this group; `None` before the first term, and after a regrouping.
    pub fn group(&self) -> Option<&GroupTerm> {
        self.roster()?.groups().get(self.row?)
    }

    /// The roster's term.
    pub fn term(&self) -> Option<&Term> {
        self.group().map(|it| &it.term)
    }

    /// The roster's term, if another node leads it and this one can reach that process.
    pub fn reachable_term(&self) -> Option<&Term> {
        let GroupTerm { term, leader_boot, .. } = self.group()?;
        let is_reachable = self.reachable_boot(term.leader) == Some(*leader_boot);
        (is_reachable && term.leader != self.me).then_some(term)
    }

    /// The quorums of the roster's term.
    pub fn replication(&self) -> Option<Replication> {
        let members = &self.term()?.members;
        let write = members.write_quorum() as u8;
        let read = members.read_quorum() as u8;
        Some(self.least_quorums().with_quorums(write, read))
    }

    /// The lowest quorums that a term can have.
    fn least_quorums(&self) -> Replication {
        self.replication
            .configured()
            .at_link_version(self.roster().map_or(0, |it| it.link_version()))
    }

    /// The members of the roster's term; none without a term.
    pub fn members(&self) -> &[NodeId] {
        self.term().map_or(&[], |term| term.members.nodes())
    }

    /// Those that this node can reach, including itself.
    pub fn reachable_members(&self) -> impl Iterator<Item = NodeId> {
        self.members().iter().copied().filter(|node| self.reachable_boot(*node).is_some())
    }

    /// The nodes to fence after a full restart, given those `before` the roster's term. A member that
    /// has gone without a replacement stays among them: it may return while this node is down.
    pub fn holders(&self, before: &[NodeId]) -> Vec<NodeId> {
        let Some(term) = self.term() else { return before.to_vec() };
        let nodes = term.nodes();
        let vacancies = usize::from(self.replication.replicas()).saturating_sub(nodes.len());
        let is_absent = |node: &NodeId| !nodes.contains(node) && !term.forgotten.contains(node);
        let absent = before.iter().copied().filter(is_absent).take(vacancies);
        Vec::from_iter(BTreeSet::from_iter(absent.chain(nodes.iter().copied())))
    }

    /// Whether the group may have had data: a term has been settled, or a node has brought some.
    pub fn has_history(&self) -> bool {
        self.has_history
    }

    /// Whether the roster lists this process.
    pub fn is_admitted(&self) -> bool {
        self.roster().is_some_and(|roster| roster.has(self.me.into(), self.boot))
    }

    /// When [`Self::propose`] may have a new proposal without any event.
    pub fn next_deadline(&self) -> Option<Instant> {
        self.current.takeover_at
    }

    /// Handles a notice of the cluster manager.
    pub fn on_notice(&mut self, notice: &ManagerNotice) {
        match *notice {
            ManagerNotice::ViewChanged(ref view) => {
                let before = self.term().map(|term| term.number);
                let leader =
                    self.term().and_then(|it| self.roster()?.member(it.leader.into()).cloned());
                let has_seen_beginning = self.is_admitted();
                self.dead.retain(|node, _| view.roster().member((*node).into()).is_some());
                let is_removed = |member: &RosterMember| {
                    view.roster().member(member.key).is_none()
                        && self.reachable_boot(node_of(member)) != Some(member.boot)
                };
                if self.roster().is_some_and(|roster| roster.members().iter().any(is_removed)) {
                    self.return_heartbeats = RETURN_HEARTBEATS;
                }
                let members = self.members().to_vec();
                self.view = Some(view.clone());
                if self.grouping == Grouping::Single {
                    self.record_seniority(&members);
                }
                self.locate();
                self.has_history |= self.term().is_some_and(|term| term.former.is_none())
                    || view.roster().members().iter().any(|it| has_data(&it));
                if self.term().map(|term| term.number) != before {
                    let predecessor = leader.map(|member| Predecessor { member, heartbeats: 0 });
                    self.current =
                        TermFacts { predecessor, has_seen_beginning, ..TermFacts::default() };
                }
            }
            ManagerNotice::Liveness { node, boot, alive: true } => {
                self.alive.insert(node.into(), boot);
                self.forgotten.remove(&node.into());
            }
            ManagerNotice::Liveness { node, boot, alive: false } => {
                self.dead.insert(node.into(), boot);
                self.alive.remove(&node.into());
            }
            ManagerNotice::Excluded { node, is_excluded: true } => {
                self.excluded.insert(node.into());
            }
            ManagerNotice::Excluded { node, .. } => {
                self.excluded.remove(&node.into());
                if self.is_leader(node.into()) && !self.current.is_leader_silent {
                    self.current.busy_heartbeats = self.current.silent_heartbeats.unwrap_or(0);
                }
            }
            ManagerNotice::Forgotten(it) if !self.alive.contains_key(&it.node.into()) => {
                self.forgotten.insert(it.node.into());
            }
            ManagerNotice::Stopped { node, boot } => _ = self.stopped.insert(node.into(), boot),
            ManagerNotice::Awaited(node) => self.awaited = node.map(NodeId::from),
            ManagerNotice::Leaving { .. } => self.is_leaving = true,
            ManagerNotice::Restarted { boot, .. } => {
                let new = Self::new(self.me.into(), boot, self.replication, self.grouping);
                *self = new.for_arcs(self.arcs.clone());
            }
            _ => {}
        }
        // Arcs that are about to be regrouped have no term, and pass these nodes on to their successors.
        if let Some(nodes) = self.term().map(Term::nodes) {
            self.forgotten.retain(|node| nodes.contains(node));
            self.stopped.retain(|node, _| nodes.contains(node));
        }
        // A later boot can serve reads once a roster has admitted it.
        if let Some(view) = &self.view {
            let admitted = |node: NodeId| view.roster().member(node.into()).map(|it| it.boot);
            self.stopped.retain(|node, boot| admitted(*node) <= Some(*boot));
        }
    }

    /// The nodes that serve no read before they have promised at least the roster's term.
    pub fn stopped(&self) -> impl Iterator<Item = NodeId> {
        self.stopped.keys().copied()
    }

    /// Records a new link to this `boot` of a node, or with `None` the loss of the link.
    pub fn on_link(&mut self, node: NodeId, boot: Option<Boot>) {
        match boot {
            Some(boot) => self.linked.insert(node, boot),
            None => self.linked.remove(&node),
        };
    }

    /// Records a frame from `node`. True if that is the leader, and it had been silent.
    pub fn on_frame(&mut self, node: NodeId) -> bool {
        self.hung.take_if(|hung| *hung == node);
        if !self.is_leader(node) {
            return false;
        }
        self.current.silent_heartbeats = Some(0);
        self.current.busy_heartbeats = 0;
        std::mem::take(&mut self.current.is_leader_silent)
    }

    /// Counts a heartbeat. A leader that has sent nothing for `silent_max` of them is unreachable, unless it
    /// is only busy. Returns the leader if a health check has to show that.
    pub fn on_heartbeat(&mut self, silent_max: u32) -> Option<NodeId> {
        self.return_heartbeats = self.return_heartbeats.saturating_sub(1);
        self.current.predecessor.take_if(|predecessor| {
            predecessor.heartbeats += 1;
            predecessor.heartbeats >= HEARTBEATS_BEFORE_RETURN
        });
        let leader = self.term()?.leader;
        let Some(count) = self.current.silent_heartbeats.map(|it| it.saturating_add(1)) else {
            // No leader misses a spare, so a spare that has never heard this one judges by its own health checks.
            let is_spare = self.grouping == Grouping::Single && !self.members().contains(&self.me);
            self.current.is_leader_silent = is_spare && self.troubles.silent.contains(&leader);
            return None;
        };
        let missed_while_busy = count.saturating_mul(silent_max) / busy_heartbeats_max(silent_max);
        let missed = (count - self.current.busy_heartbeats).max(missed_while_busy);
        self.current.silent_heartbeats = Some(count);
        self.current.is_leader_silent = missed >= silent_max;
        if missed > silent_max / 2 {
            self.hung = Some(leader);
        }
        (count > 1 && missed < silent_max).then_some(leader)
    }

    /// Records whether this node's disk or one of its cores has stalled, so that it takes no message of the log.
    pub fn set_stalled(&mut self, is_stalled: bool) {
        self.is_stalled = is_stalled;
    }

    /// Records the `nodes` that have no memory for a further group.
    pub fn set_full(&mut self, nodes: &BTreeSet<NodeId>) {
        self.full.clone_from(nodes);
    }

    /// Records what the nodes have reported, once per heartbeat.
    pub fn set_troubles(&mut self, troubles: &Troubles) {
        let is_cut_off = troubles.broken_links.contains(&self.me);
        self.cut_off_heartbeats =
            if is_cut_off { self.cut_off_heartbeats.saturating_add(1) } else { 0 };
        self.troubles.clone_from(troubles);
    }

    /// Whether `node` stopped sending while it led. Another node may have found that out first.
    pub fn seems_hung(&self, node: NodeId) -> bool {
        self.hung == Some(node)
    }

    /// Whether `node` leads the roster's term.
    pub fn is_leader(&self, node: NodeId) -> bool {
        self.term().is_some_and(|term| term.leader == node)
    }

    /// Records that the term with this `number` needs to be followed by one of `leader`.
    pub fn request_leader(&mut self, number: u64, leader: NodeId) {
        if self.term().is_some_and(|term| term.number == number) {
            self.current.requested_leader = Some(leader);
        }
    }

    /// The member to which this leader should hand over, because it is stopping, the ring has moved
    /// the keys away from it, it prefers that member, or only that member reaches all nodes.
    pub fn successor(&self, replica: &Replica) -> Option<NodeId> {
        let roster = self.roster()?;
        let wanted = self.wanted_members();
        let rank = |node: NodeId| roster.member(node.into()).map(|member| member.rank);
        let has_just_led = |node: NodeId| {
            self.current
                .predecessor
                .as_ref()
                .is_some_and(|it| roster.member(node.into()) == Some(&it.member))
        };
        let must_go = self.is_leaving || !wanted.contains(&self.me);
        let is_preferred = |node: NodeId| match self.grouping {
            Grouping::Single => rank(node) > rank(self.me),
            Grouping::ByRing => self.parts[0].nodes[0] == node,
        };
        let Troubles { stalled, broken_links, silent } = &self.troubles;
        let is_sound = |node: NodeId| !stalled.contains(&node) && !broken_links.contains(&node);
        // A follower that falls silent may only be paused. If it has lost this leader instead, it takes over.
        let lacks_member = self.members().iter().any(|node| replica.has_never_met(*node));
        // A node outside the group has clients for it too.
        let lacks_other = self.grouping == Grouping::ByRing
            && silent.iter().any(|node| !self.members().contains(node));
        let is_cut_off =
            self.cut_off_heartbeats >= CUT_OFF_HEARTBEATS && (lacks_member || lacks_other);
        let takes_over = |node: NodeId| match is_sound(node) {
            true => {
                must_go
                    || is_cut_off
                    || broken_links.is_empty() && is_preferred(node) && !has_just_led(node)
            }
            false => must_go && wanted.contains(&node) && (self.is_leaving || !is_sound(self.me)),
        };
        let unwanted = self.members().iter().filter(|_| is_cut_off);
        wanted.iter().chain(unwanted).copied().find(|&node| {
            node != self.me
                && self.members().contains(&node)
                && self.is_current(node, replica)
                && takes_over(node)
        })
    }

    /// The members that seem reachable, but have not come to this leader. A health check shows whether a link is broken.
    pub fn missing_followers(&self, replica: &Replica) -> impl Iterator<Item = NodeId> {
        self.reachable_members().filter(|node| replica.has_never_met(*node))
    }

    /// The members that have left the roster, if the others follow this leader and are enough to replace them.
    pub fn dispensable(&self, replica: &Replica) -> Vec<NodeId> {
        let Some((roster, term)) = self.roster().zip(self.term()) else { return Vec::new() };
        let stays = |node: &NodeId| roster.member((*node).into()).is_some();
        let current =
            self.members().iter().filter(|it| stays(it) && self.is_current(**it, replica)).count();
        let are_enough = stays(&self.me)
            && current >= term.members.write_quorum().max(term.members.read_quorum());
        self.members().iter().copied().filter(|node| are_enough && !stays(node)).collect()
    }

    /// Whether the group has its quorums only with members that have left the roster. Those cannot exit yet.
    pub fn detains_members(&self) -> bool {
        let Some((roster, quorums)) = self.roster().zip(self.replication()) else { return false };
        let staying = self.members().iter().filter(|it| roster.member((**it).into()).is_some());
        staying.count() < quorums.larger_quorum().into()
    }

    /// Whether the log is where the ring places it, as far as this node is concerned.
    pub fn is_settled(&self, replica: &Replica) -> bool {
        let Some((roster, term)) = self.roster().zip(self.term()) else {
            return !self.is_regrouped();
        };
        let members = term.members.nodes();
        let has_entered = replica.has_caught_up()
            && replica.progress().data.is_some_and(|it| it.term == term.number);
        term.former.is_none()
            && roster.member(term.leader.into()).is_some()
            && !self.needs_split()
            && match members.contains(&self.me) {
                true => has_entered,
                false => {
                    !self.wanted_members().contains(&self.me)
                        || has_entered && self.awaits_dead(term)
                }
            }
    }

    /// Whether the learner of one of several groups has to wait for a dead member to return or be replaced.
    fn awaits_dead(&self, term: &Term) -> bool {
        let is_dead =
            |node: &NodeId| term.members.nodes().contains(node) && !self.alive.contains_key(node);
        // A member that leaves would exit once all nodes have settled, although the group still needs it.
        let stays =
            |node: &NodeId| self.roster().is_some_and(|it| it.member((*node).into()).is_some());
        self.grouping == Grouping::ByRing
            && self.wanted_members().iter().any(is_dead)
            && term.members.nodes().iter().all(stays)
    }

    /// The roster's term, if the log has moved away from this node for good. A node that leaves, or
    /// has been replaced while it was dead, keeps its keys for its return.
    pub fn term_without_me(&self, replica: &Replica) -> Option<&Term> {
        let stays = self.is_admitted() && self.is_on_ring(self.me) && !self.is_leaving;
        let is_placed =
            |term: &&Term| self.wanted_members().iter().all(|it| term.members.nodes().contains(it));
        self.term()
            .filter(is_placed)
            .filter(|term| stays && !term.nodes().contains(&self.me) && self.is_settled(replica))
    }

    /// The term that this node wants now, if any. The caller repeats this until it returns none.
    pub fn propose(&mut self, own: OwnState<'_>, now: Instant) -> Option<GroupTerm> {
        let roster = self.roster().filter(|_| self.is_admitted() && !self.is_regrouped())?.clone();
        let current = self.row.map(|row| &roster.groups()[row]);
        let mut term = match current {
            None => self.first_term(&roster, own, now),
            // This node knows a later term: the roster has forgotten it, or a clock has been set back.
            Some(it) if own.replica.promised() > it.term.number => {
                let next = self.led_by(it.term.leader, &it.term);
                Some(Term { number: own.replica.promised() + 1, ..next })
            }
            Some(it) if it.term.leader == self.me => self.as_leader(&it.term, own),
            Some(it) => {
                let has_begun =
                    own.replica.progress().data.is_some_and(|data| data.term >= it.term.number);
                self.current.is_leader_stuck = !has_begun && self.can_replace_stalled(&it.term);
                self.as_follower(&roster, it, now)
            }
        }?;
        let leader_boot = self.reachable_boot(term.leader)?;
        let continues = |group: &GroupTerm| {
            (group.term.leader, group.leader_boot) == (term.leader, leader_boot)
                && term.number <= group.term.number + 1
        };
        if !current.is_some_and(continues) {
            term.number = unused_number(term.number, now);
        }
        let ends = current.map(|it| it.ends.clone()).unwrap_or_default();
        Some(GroupTerm { leader_boot, term, arcs: self.arcs.clone(), ends })
    }

    /// The term with which a roster begins. After a full restart, nobody knows the last members for
    /// certain, so it fences every node that may have been one.
    fn first_term(&mut self, roster: &Roster, own: OwnState<'_>, now: Instant) -> Option<Term> {
        let wanted = self.wanted_members();
        // The former members stay, so that a node which the ring prefers comes as a learner.
        let mut nodes = Vec::from_iter(roster.members().iter().map(node_of));
        nodes.retain(|it| own.holders.contains(it) || wanted.contains(it));
        nodes.sort_by_key(|it| (!own.holders.contains(it), !wanted.contains(it)));
        nodes.truncate(wanted.len());
        let mut restored = Vec::from_iter(roster.members().iter().filter(has_data).map(node_of));
        restored.sort_by_key(|it| !nodes.contains(it));
        let members = self.members_of(nodes.clone())?;
        // One node proposes the first terms of all groups, also of those that it has no part in.
        let leader = match self.grouping {
            Grouping::Single => self.me,
            Grouping::ByRing => {
                let mut preferred = wanted.iter().chain(&nodes).copied();
                preferred.find(|it| nodes.contains(it) && self.reachable_boot(*it).is_some())?
            }
        };
        let candidates = match self.grouping {
            _ if !restored.is_empty() => restored,
            Grouping::Single => wanted,
            Grouping::ByRing => roster.members().iter().map(node_of).collect(),
        };
        let place = candidates.iter().position(|node| *node == self.me)?;
        self.has_waited(FAILOVER_DELAY * place as u32, now).then_some(())?;

        let holders = roster.members().iter().map(node_of).chain(own.holders.iter().copied());
        let holders = Vec::from_iter(BTreeSet::from_iter(holders));
        let least = self.least_quorums();
        // A node that this one has never heard of may have filled each vacancy.
        let vacancies = usize::from(least.replicas()).saturating_sub(holders.len());
        let [write, read] = [own.write_quorum.unwrap_or(least.write_quorum()), least.read_quorum()]
            .map(|quorum| usize::from(quorum).saturating_sub(vacancies).max(1));
        // Stored holders can be outdated, so no node that is present may be passed over.
        let absent = holders.len() - roster.members().len();
        let read = if self.has_history { read.min(absent + 1) } else { read };
        let former = Members::superset(holders, write, read)?;
        let number = own.replica.promised().max(now.as_millis() * TERMS_PER_MILLISECOND);
        let former = Some(former);
        let forgotten = Vec::new();
        let previous = Term { number, leader, members, former, forgotten, learner: None };
        Some(self.led_by(leader, &previous))
    }

    fn as_leader(&self, term: &Term, own: OwnState<'_>) -> Option<Term> {
        let is_established = own.replica.is_established();
        if let Some(leader) = self.current.requested_leader {
            let leader = if self.reachable_boot(leader).is_some() { leader } else { self.me };
            Some(self.led_by(leader, term))
        } else if is_established && term.former.is_some() {
            Some(Term { former: None, ..term.clone() })
        } else if let Some(substitute) = self.substitute(term, own.replica) {
            Some(self.led_by(substitute, term))
        } else if let Some(successor) = self.successor(own.replica).filter(|_| is_established) {
            (!own.is_executing).then(|| self.led_by(successor, term))
        } else {
            let mut next = self.next_term(self.me, self.next_members(term, own.replica)?, term);
            // A new term restarts all copies, so a learner stays while it is only unreachable.
            let learner = term.learner.filter(|it| self.wanted_members().contains(it));
            next.learner = self.newcomer(term).or(learner).filter(|_| next.former.is_none());
            let has_forgotten = !is_established && next.forgotten != term.forgotten;
            (next.members != term.members || next.learner != term.learner || has_forgotten)
                .then_some(next)
        }
    }

    /// The member that replaces this leader without a handover, because it has stalled and the others have their quorums.
    fn substitute(&self, term: &Term, replica: &Replica) -> Option<NodeId> {
        // If all disks have stalled, each new leader keeps its term for a while.
        let is_due =
            self.is_stalled && (replica.is_established() || self.current.predecessor.is_none());
        let roster = self.roster().filter(|_| is_due)?;
        let mut others = Vec::from_iter(
            self.reachable_members().filter(|it| *it != self.me && !replica.has_dropped_out(*it)),
        );
        others.sort_by_key(|node| {
            (roster.member((*node).into()).is_none(), !replica.is_followed_by(*node))
        });
        others
            .first()
            .copied()
            .filter(|_| others.len() >= term.members.write_quorum().max(term.members.read_quorum()))
    }

    /// The next reachable node that the ring names, and that is no member yet.
    fn newcomer(&self, term: &Term) -> Option<NodeId> {
        if self.awaits_return() {
            return None;
        }
        let mut missing = self.wanted_members();
        missing
            .retain(|it| !term.members.nodes().contains(it) && self.reachable_boot(*it).is_some());
        term.learner.filter(|it| missing.contains(it)).or(missing.first().copied())
    }

    /// The members one step closer to those of the ring. A node comes only once it has the log, because
    /// no election can count it before. It comes at once only to complete a quorum, unless it is full.
    ///
    /// A member that is reachable goes only while all others have the log. One that has left the roster
    /// and exited goes even without a replacement, if the quorums allow that, so that no later election
    /// waits for it.
    fn next_members(&self, term: &Term, replica: &Replica) -> Option<Members> {
        let wanted = self.wanted_members();
        let mut nodes = term.members.nodes().to_vec();
        let is_reachable = |node: &NodeId| self.reachable_boot(*node).is_some();
        let is_redundant = |node: &NodeId| {
            term.former.is_none()
                && nodes.iter().all(|it| it == node || self.is_current(*it, replica))
        };
        let surplus = nodes.iter().position(|node| {
            *node != self.me
                && !wanted.contains(node)
                && (is_redundant(node) || !is_reachable(node))
        });
        let storing = self.reachable_members().filter(|it| !replica.has_dropped_out(*it)).count();
        let quorum = self.roster()?.replication(self.replication).larger_quorum();
        let can_wait = storing >= quorum.into();
        // A member that is only unreachable is back sooner than a newcomer has copied the keys.
        let is_lost = |node: NodeId| !self.is_on_ring(node) || replica.has_dropped_out(node);
        let is_vacant = nodes.len() < self.replication.replicas().into()
            || surplus.is_some_and(|place| is_lost(nodes[place]));
        let is_urgent = !can_wait && is_vacant;
        let newcomer = self
            .newcomer(term)
            .filter(|it| is_urgent && !self.full.contains(it) || self.is_current(*it, replica));
        match (newcomer, surplus) {
            (Some(node), _) if nodes.len() < self.replication.replicas().into() => nodes.push(node),
            (Some(node), Some(place)) => nodes[place] = node,
            (None, _) if term.former.is_none() && replica.is_established() => {
                let roster = self.roster()?;
                let stays = |node: &NodeId| {
                    is_reachable(node)
                        || roster.member((*node).into()).is_some()
                        || self.may_be_restarting(*node)
                };
                let rest = Vec::from_iter(nodes.iter().copied().filter(stays));
                let are_current = rest.iter().all(|node| self.is_current(*node, replica));
                if let Some(members) = self.members_of(rest).filter(|_| are_current) {
                    return Some(members);
                }
            }
            _ => {}
        }
        self.members_of(nodes)
    }

    /// Whether a `node` that is not on the roster keeps its place in one of several groups. As a learner, it might not get its memory back.
    fn may_be_restarting(&self, node: NodeId) -> bool {
        self.grouping == Grouping::ByRing
            && (self.return_heartbeats > 0
                || self.alive.contains_key(&node)
                || self.awaits_return())
    }

    /// Whether the group keeps the place of a stopped member, as it does that of a dead one. The others must
    /// be there, and have the quorums.
    fn awaits_return(&self) -> bool {
        let is_there =
            |node: &NodeId| Some(*node) == self.awaited || self.reachable_boot(*node).is_some();
        self.awaited.is_some_and(|it| self.members().contains(&it) && !self.forgotten.contains(&it))
            && self.has_full_ring()
            && self.members().iter().all(is_there)
            && !self.detains_members()
    }

    /// Whether the leader has stalled, and the other members have their quorums without it.
    fn can_replace_stalled(&self, term: &Term) -> bool {
        let stalled = &self.troubles.stalled;
        let sound = || self.reachable_members().filter(|it| !stalled.contains(it)).count();
        stalled.contains(&term.leader)
            && !stalled.contains(&self.me)
            && sound() >= term.members.write_quorum().max(term.members.read_quorum())
    }

    fn as_follower(&mut self, roster: &Roster, current: &GroupTerm, now: Instant) -> Option<Term> {
        let &GroupTerm { ref term, leader_boot, .. } = current;
        let is_reachable = self.reachable_boot(term.leader) == Some(leader_boot);
        self.current.has_reached_leader |= is_reachable;
        let has_left = !roster.has(term.leader.into(), leader_boot);
        let [alive, dead] = [&self.alive, &self.dead].map(|boots| boots.get(&term.leader).copied());
        let may_judge =
            alive.max(dead) >= Some(leader_boot) || has_left || !self.current.has_seen_beginning;
        let is_dead = may_judge && alive != Some(leader_boot);
        let is_lost = !is_reachable && (is_dead || self.current.has_reached_leader)
            || self.current.is_leader_stuck;

        // A node that is cut off would depose a healthy leader on its return.
        let is_present =
            |member: &&RosterMember| self.reachable_boot(node_of(member)) == Some(member.boot);
        let mut present = Vec::from_iter(roster.members().iter().filter(is_present).map(node_of));
        if !(is_lost || has_left) || self.is_stalled || 2 * present.len() <= roster.members().len()
        {
            self.current.takeover_at = None;
            return None;
        }
        let is_member = |node: &NodeId| term.members.nodes().contains(node);
        present.sort_by_key(|node| {
            (self.current.is_leader_stuck && *node == term.leader, !is_member(node))
        });
        let place = present.iter().position(|node| *node == self.me)?;
        let first = if is_lost { FAILOVER_DELAY } else { DEPARTURE_DELAY };
        let is_due = self.has_waited(first + FAILOVER_DELAY * place as u32, now);
        // Any other leader would have to copy the keys before it serves.
        let leader = if is_member(&self.me) {
            self.me
        } else if is_member(&present[0]) {
            present[0]
        } else if term.members.nodes().iter().any(|node| self.is_on_ring(*node)) {
            self.current.takeover_at = None;
            return None;
        } else {
            self.me
        };
        match self.current.requested_leader == Some(self.me) {
            true => Some(self.led_by(self.me, term)),
            false => is_due.then(|| self.led_by(leader, term)),
        }
    }

    fn has_waited(&mut self, delay: Duration, now: Instant) -> bool {
        let at = self.current.takeover_at.get_or_insert(now.after(delay));
        *at = now.after(delay).min(*at);
        *at <= now
    }

    /// The next term under `leader`. If that is no member, it replaces the least useful one.
    fn led_by(&self, leader: NodeId, term: &Term) -> Term {
        let wanted = self.wanted_members();
        let mut nodes = term.members.nodes().to_vec();
        if !nodes.contains(&leader) {
            nodes.sort_by_key(|node| (self.reachable_boot(*node).is_some(), wanted.contains(node)));
            nodes[0] = leader;
        }
        let members = Members::new(nodes, term.members.write_quorum(), term.members.read_quorum());
        self.next_term(leader, members.expect("their number is the same"), term)
    }

    fn next_term(&self, leader: NodeId, members: Members, term: &Term) -> Term {
        let replaced = (members != term.members).then(|| term.members.clone());
        let former = term.former.clone().or(replaced);
        let nodes = term.nodes();
        let is_forgotten = |node: &NodeId| {
            (self.forgotten.contains(node) || term.forgotten.contains(node))
                && self.roster().is_some_and(|roster| roster.member((*node).into()).is_none())
        };
        let forgotten = nodes.into_iter().filter(is_forgotten).collect();
        Term { number: term.number + 1, leader, members, former, forgotten, learner: None }
    }

    /// The nodes on which the group belongs, the preferred one first.
    fn wanted_members(&self) -> Vec<NodeId> {
        self.parts.first().map(|part| part.nodes.clone()).unwrap_or_default()
    }

    /// `nodes` with the agreed quorums; `None` if they are too few.
    ///
    /// One of several groups can begin and grow with fewer than W members. It then serves only reads, because its
    /// leader admits writes by at least the configured quorums.
    fn members_of(&self, nodes: Vec<NodeId>) -> Option<Members> {
        let agreed = self.roster()?.replication(self.replication);
        let may_be_short = self.grouping == Grouping::ByRing
            && agreed.write_quorum() == self.replication.configured().write_quorum()
            && nodes.len() >= self.members().len();
        let write = usize::from(agreed.write_quorum()).min(if may_be_short {
            nodes.len()
        } else {
            usize::MAX
        });
        Members::new(nodes, write, agreed.read_quorum().into())
    }

    fn reachable_boot(&self, node: NodeId) -> Option<Boot> {
        match self.linked.get(&node) {
            _ if node == self.me => Some(self.boot),
            _ if self.current.is_leader_silent && self.is_leader(node) => None,
            boot => boot.copied().filter(|_| !self.excluded.contains(&node)),
        }
    }

    /// Whether `node` is on the roster, and has not been replaced.
    fn is_on_ring(&self, node: NodeId) -> bool {
        self.roster().and_then(|it| it.member(node.into())).is_some_and(|it| !it.is_replaced())
    }

    fn is_current(&self, node: NodeId, replica: &Replica) -> bool {
        self.reachable_boot(node).is_some() && replica.is_followed_by(node)
    }
}

/// Stands for the keys at the end of the migration that `roster` has decided. Only a restart can make a cluster
/// migrate again, so the latest boot distinguishes two migrations.
pub fn migrated_position(roster: &Roster) -> Position {
    let boot = roster.members().iter().map(|member| member.boot.0).fold(1, u64::max);
    Position { term: boot.saturating_mul(TERMS_PER_MILLISECOND), index: 0 }
}

/// A number from `least` on that follows the clock. A majority that has restarted may have forgotten
/// terms, whose entries would pass for those of a new term with the same number.
fn unused_number(least: u64, now: Instant) -> u64 {
    let lag = (now.as_millis() * TERMS_PER_MILLISECOND).saturating_sub(least);
    // Successive terms keep successive tags in the cursors of scans.
    least + lag - lag % KeyCursor::TAG_PERIOD
}

fn has_data(member: &&RosterMember) -> bool {
    matches!(member.data, MemberData::Restored(_))
}

fn node_of(member: &RosterMember) -> NodeId {
    member.key.into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringlane_cluster::message::ForgottenNode;
    use ringlane_cluster::roster::RosterChange;
    use ringlane_ring::{RingHash, RingParameters};

    pub(super) fn member(id: &str, boot: u64) -> RosterMember {
        RosterMember::new(id, Boot(boot), ([127, 0, 0, 1], 7946).into())
    }

    #[test]
    fn a_learner_beside_a_dead_member_does_not_settle_while_another_member_leaves() {
        let added = ["b", "c"].map(|id| RosterChange::Add(member(id, 1)));
        let roster = Roster::initial(member("a", 1), 0).with(&added).unwrap();
        let ring = RingParameters { hash: RingHash::Md5, points_per_weight: 2, replicas: 2 };
        let view = Arc::new(View::new(Arc::new(roster), ring).unwrap());
        let mut succession = Succession::new(
            NodeKey::of("a"),
            Boot(1),
            Replication::new(2, 2, 1).unwrap(),
            Grouping::ByRing,
        );
        succession.on_notice(&ManagerNotice::ViewChanged(view.clone()));
        let wanted = succession.wanted_members();
        let surplus = view.roster().members().iter().map(node_of).find(|it| !wanted.contains(it));
        let awaits_dead_beside = |leader| {
            let members = Members::new(vec![leader, wanted[0]], 2, 1).unwrap();
            succession.awaits_dead(&Term {
                number: 1,
                leader,
                members,
                former: None,
                forgotten: Vec::new(),
                learner: Some(wanted[1]),
            })
        };
        assert!(awaits_dead_beside(surplus.unwrap()));
        assert!(!awaits_dead_beside(NodeKey::of("leaving").into()));
    }

    #[test]
    fn a_node_without_the_keys_leads_only_if_no_member_can_return() {
        let added = ["b", "c", "d", "e"].map(|id| RosterChange::Add(member(id, 1)));
        let roster = Roster::initial(member("a", 1), 0).with(&added).unwrap();
        let node = |id| NodeId::from(NodeKey::of(id));
        let term = Term {
            number: 1,
            leader: node("b"),
            members: Members::new(vec![node("b"), node("c")], 2, 1).unwrap(),
            former: None,
            forgotten: Vec::new(),
            learner: None,
        };
        let ends = Default::default();
        let current = GroupTerm { leader_boot: Boot(1), term, arcs: Arcs::whole(), ends };
        let next_leader = |roster: &Roster, linked: [&'static str; 2]| {
            let replication = Replication::new(2, 2, 1).unwrap();
            let mut succession =
                Succession::new(NodeKey::of("a"), Boot(1), replication, Grouping::ByRing);
            let ring = RingParameters { hash: RingHash::Md5, points_per_weight: 2, replicas: 2 };
            let view = View::new(Arc::new(roster.clone()), ring).unwrap();
            succession.on_notice(&ManagerNotice::ViewChanged(Arc::new(view)));
            linked.iter().for_each(|id| succession.on_link(node(id), Some(Boot(1))));
            assert!(succession.as_follower(roster, &current, Instant::from_millis(0)).is_none());
            succession.as_follower(roster, &current, Instant::from_millis(5000)).map(|it| it.leader)
        };
        assert_eq!(next_leader(&roster, ["c", "d"]), Some(node("c")));
        assert_eq!(next_leader(&roster, ["d", "e"]), None);
        let removed =
            ["b", "c"].map(|id| RosterChange::Remove { key: NodeKey::of(id), boot: Boot(1) });
        assert_eq!(next_leader(&roster.with(&removed).unwrap(), ["d", "e"]), Some(node("a")));
    }

    #[test]
    fn arcs_without_a_term_pass_a_forgotten_node_on() {
        let replication = Replication::new(3, 2, 2).unwrap();
        let mut succession =
            Succession::new(NodeKey::of("a"), Boot(1), replication, Grouping::ByRing);
        let forgotten = ForgottenNode { node: NodeKey::of("lost"), boot: Boot(1), epoch: 1 };
        succession.on_notice(&ManagerNotice::Forgotten(forgotten));
        assert!(succession.for_arcs(Arcs::whole()).forgotten.contains(&forgotten.node.into()));
    }
}
