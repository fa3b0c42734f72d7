//! With several groups, keeps the uncommitted writes of all leaders within the memory of their followers.
//!
//! A follower holds other keys than its leader, and follows several leaders. It would have to drop a group's keys for an
//! entry that does not fit. So each node reports how much it can still store, in two parts:
//!
//! - The *shared* part is divided among the cores of all nodes. A core's writes stay within its share until all
//!   followers have stored them.
//! - A write that needs more waits for the *permit*, which lets one core in the cluster use the other part. The write
//!   runs out of memory if that is too little.
//!
//! Each node grants the permit to one node at a time. A node collects these grants in the order of the ids, which rules
//! out a deadlock. It keeps them until its followers have stored the writes, so that the next reports include those.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use crate::replicator::groups::Groups;
use crate::shared::{GroupKey, Order};
use ringlane_cluster_types::position::Position;
use ringlane_cluster_types::term::NodeId;
use ringlane_coordinator::PermitReport;
use ringlane_shard::Shard;
use ringlane_types::time::Instant;

/// The shared part is at most the memory divided by this. That is less than the overdraft, so the permit allows
/// every write that fits below the limit.
const SHARED_DIVISOR: u64 = 5;
/// How long the permit waits for a follower that no quorum needs.
const STORE_TIME_MAX: Duration = Duration::from_secs(1);
/// How long a share waits for such a follower. One that has not even replied by then is about to lose its link.
const SHARE_TIME_MAX: Duration = Duration::from_secs(3);

/// The bytes that a node can still store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Space {
    shared: u64,
    exclusive: u64,
}

impl Space {
    pub(crate) fn new(bytes: u64, memory_bytes: u64) -> Self {
        let shared = (bytes / 2).min(memory_bytes / SHARED_DIVISOR);
        Self { shared, exclusive: bytes - shared }
    }
}

/// All that one node has to say to another. Each notice replaces the last.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Notice {
    /// `None` if the sender can evict any key.
    space: Option<Space>,
    /// The number of the sender's request for the permit, or 0.
    wanted: u64,
    /// The number of the receiver's request that the sender grants, or 0.
    granted: u64,
}

impl Notice {
    fn to_bytes(self) -> Vec<u8> {
        let space = self.space.into_iter().flat_map(|space| [space.shared, space.exclusive]);
        [self.wanted, self.granted].into_iter().chain(space).flat_map(u64::to_le_bytes).collect()
    }

    fn read(body: &[u8]) -> Option<Self> {
        let mut words = body.as_chunks().0.iter().copied().map(u64::from_le_bytes);
        let wanted = words.next()?;
        let granted = words.next()?;
        let space = words.next().zip(words.next());
        let space = space.map(|(shared, exclusive)| Space { shared, exclusive });
        Some(Self { space, wanted, granted })
    }
}

/// How far this node is with the permit, for the first of its cores that want it.
#[derive(Debug, PartialEq, Eq)]
enum Claim {
    None,
    Collecting,
    Lent,
    Storing(Unstored),
}

/// The ends of this node's logs that some followers have yet to store.
#[derive(Debug, PartialEq, Eq)]
struct Unstored {
    ends: Vec<(GroupKey, Position)>,
    until: Option<Instant>,
}

impl Unstored {
    fn of(groups: &Groups) -> Self {
        let ends = groups.iter().filter_map(|group| {
            let leader = group.replica().filter(|replica| replica.is_serving())?;
            Some((group.arcs().first(), leader.progress().data?))
        });
        Self { ends: ends.collect(), until: None }
    }

    /// Whether the followers have stored them, or have had `time_max` since the first call.
    fn is_over(&mut self, groups: &Groups, time_max: Duration, now: Instant) -> bool {
        self.ends.retain(|(group, end)| {
            let mut members =
                groups.at(*group).replica().into_iter().flat_map(|it| it.acknowledged());
            members.any(|member| member.stored < end.index)
        });
        self.ends.is_empty() || now >= *self.until.get_or_insert(now.after(time_max))
    }
}

/// The notices that a node has received and sent.
#[derive(Debug)]
pub(crate) struct SpaceReports {
    me: NodeId,
    core_count: u64,
    own: Option<Space>,
    evictable_share: f64,
    /// Includes this node's notice to itself.
    received: BTreeMap<NodeId, Notice>,
    /// The last notice to each linked node.
    sent: BTreeMap<NodeId, Notice>,
    /// The nodes that want this node's grant. The first has it.
    requesters: VecDeque<NodeId>,
    /// The cores that want the permit.
    cores: VecDeque<u32>,
    claim: Claim,
    /// The cores whose shares wait for the followers.
    awaiting: Vec<(u32, Unstored)>,
    request_number: u64,
    /// What the cores know.
    share: Option<u64>,
    has_changed: bool,
}

impl SpaceReports {
    pub(crate) fn new(me: NodeId, core_count: usize) -> Self {
        Self {
            me,
            core_count: core_count as u64,
            own: None,
            evictable_share: 0.0,
            received: BTreeMap::new(),
            sent: BTreeMap::new(),
            requesters: VecDeque::new(),
            cores: VecDeque::new(),
            claim: Claim::None,
            awaiting: Vec::new(),
            request_number: 1,
            share: None,
            has_changed: false,
        }
    }

    /// Forgets what has passed over a link that is new or lost.
    pub(crate) fn on_link(&mut self, node: NodeId, is_up: bool) {
        self.on_notice(node, Notice::default());
        self.received.remove(&node);
        self.sent.remove(&node);
        self.sent.extend(is_up.then(|| (node, Notice::default())));
    }

    pub(crate) fn on_message(&mut self, from: NodeId, body: &[u8]) {
        if let Some(notice) = Notice::read(body) {
            self.on_notice(from, notice);
        }
    }

    fn on_notice(&mut self, from: NodeId, notice: Notice) {
        let before = self.received.insert(from, notice).unwrap_or_default();
        if notice.wanted != before.wanted {
            self.requesters.retain(|node| *node != from);
            self.requesters.extend((notice.wanted != 0).then_some(from));
        }
        // With other nodes to ask, the order of the ids holds only for a new request.
        if notice.space.is_some() != before.space.is_some() && self.claim == Claim::Collecting {
            self.request_number += 1;
        }
        self.has_changed = true;
    }

    /// Queues a `core` for the permit, or takes the permit back from it.
    pub(crate) fn on_report(&mut self, core: u32, report: PermitReport, groups: &Groups) {
        match report {
            PermitReport::Wanted => self.cores.push_back(core),
            PermitReport::Returned => {
                assert!(
                    self.claim == Claim::Lent && self.cores[0] == core,
                    "OnePermit: the core had the permit"
                );
                self.claim = Claim::Storing(Unstored::of(groups));
            }
            PermitReport::AwaitsFollowers => {
                return self.awaiting.push((core, Unstored::of(groups)));
            }
        }
        self.has_changed = true;
    }

    /// Gives up the permit once the followers have the writes that were made with it. Calls `on_stored` for each
    /// core whose share no longer waits for them.
    pub(crate) fn review(&mut self, groups: &Groups, now: Instant, mut on_stored: impl FnMut(u32)) {
        let is_over = |(_, ends): &mut (u32, Unstored)| ends.is_over(groups, SHARE_TIME_MAX, now);
        self.awaiting.extract_if(.., is_over).for_each(|(core, _)| on_stored(core));
        if let Claim::Storing(ends) = &mut self.claim
            && ends.is_over(groups, STORE_TIME_MAX, now)
        {
            self.release();
        }
    }

    fn release(&mut self) {
        self.cores.pop_front();
        self.claim = Claim::None;
        self.request_number += 1;
        self.has_changed = true;
    }

    /// The estimate of the `shard`. It is renewed before each grant, for which alone it matters.
    pub(crate) fn evictable_share(&mut self, shard: &Shard) -> f64 {
        if self.has_changed {
            self.evictable_share = shard.evictable_share();
        }
        self.evictable_share
    }

    /// Offers the other nodes the notices that have changed. Returns the orders that follow, each for one core or all.
    pub(crate) fn exchange(
        &mut self,
        own: Option<Space>,
        mut offer: impl FnMut(NodeId, &[u8]) -> bool,
    ) -> Vec<(Option<u32>, Order)> {
        let mut orders = Vec::new();
        if !self.has_changed && own == self.own {
            return orders;
        }
        self.own = own;
        if self.claim == Claim::None && !self.cores.is_empty() {
            self.claim = Claim::Collecting;
        }
        while self.received.get(&self.me) != Some(&self.notice_for(self.me)) {
            self.on_notice(self.me, self.notice_for(self.me));
        }
        if self.claim == Claim::Collecting && self.first_without_grant().is_none() {
            self.claim = Claim::Lent;
            let limits = self.spaces().map(|(node, space)| (node.into(), space.exclusive));
            orders.push((Some(self.cores[0]), Order::Permit(limits.collect())));
        }
        let writers = self.spaces().count() as u64 * self.core_count;
        let share = self.spaces().map(|(_, space)| space.shared / writers).min();
        if std::mem::replace(&mut self.share, share) != share {
            orders.push((None, Order::GrowthShare(share)));
        }
        self.has_changed = false;
        for node in Vec::from_iter(self.sent.keys().copied()) {
            let notice = self.notice_for(node);
            if self.sent[&node] == notice || offer(node, &notice.to_bytes()) {
                self.sent.insert(node, notice);
            } else {
                self.has_changed = true;
            }
        }
        orders
    }

    fn spaces(&self) -> impl Iterator<Item = (NodeId, Space)> {
        self.received.iter().filter_map(|(node, notice)| Some((*node, notice.space?)))
    }

    fn first_without_grant(&self) -> Option<NodeId> {
        let mut nodes = self.spaces().map(|(node, _)| node);
        nodes.find(|node| self.received[node].granted != self.request_number)
    }

    fn notice_for(&self, node: NodeId) -> Notice {
        let theirs = self.received.get(&node).copied().unwrap_or_default();
        let is_asked = match self.claim {
            Claim::None => false,
            Claim::Collecting => self.first_without_grant().is_none_or(|next| node <= next),
            Claim::Lent | Claim::Storing(_) => true,
        };
        Notice {
            space: self.own,
            wanted: if is_asked && theirs.space.is_some() { self.request_number } else { 0 },
            granted: if self.requesters.front() == Some(&node) { theirs.wanted } else { 0 },
        }
    }
}

#[cfg(test)]
mod tests {
    use ringlane_seeded::prelude::*;

    use super::*;

    const NODES: usize = 3;

    /// Nodes with two cores, and the notices that are on their way.
    struct Network {
        nodes: Vec<SpaceReports>,
        links: BTreeMap<(usize, usize), VecDeque<Vec<u8>>>,
        lent: usize,
    }

    impl Network {
        fn new() -> Self {
            let nodes = (0..NODES).map(|node| SpaceReports::new(NodeId(node as u64), 2)).collect();
            let mut network = Self { nodes, links: BTreeMap::new(), lent: 0 };
            for (from, to) in Self::pairs() {
                network.nodes[from].on_link(NodeId(to as u64), true);
            }
            network.settle();
            network
        }

        fn pairs() -> impl Iterator<Item = (usize, usize)> {
            (0..NODES).flat_map(|from| (1..NODES).map(move |step| (from, (from + step) % NODES)))
        }

        fn exchange(&mut self, node: usize) {
            let orders = self.nodes[node].exchange(Some(Space::new(1200, 3000)), |to, body| {
                self.links.entry((node, to.0 as usize)).or_default().push_back(body.to_vec());
                true
            });
            self.lent +=
                orders.iter().filter(|(_, order)| matches!(order, Order::Permit(_))).count();
            assert!(self.nodes.iter().filter(|node| node.claim == Claim::Lent).count() <= 1);
        }

        fn deliver(&mut self, from: usize, to: usize) {
            if let Some(body) = self.links.entry((from, to)).or_default().pop_front() {
                self.nodes[to].on_message(NodeId(from as u64), &body);
            }
            self.exchange(to);
        }

        fn release(&mut self, node: usize) {
            if self.nodes[node].claim == Claim::Lent {
                self.nodes[node].release();
            }
            self.exchange(node);
        }

        fn settle(&mut self) {
            for _ in 0..200 {
                for (from, to) in Self::pairs() {
                    self.deliver(from, to);
                    self.release(to);
                }
            }
        }
    }

    #[test]
    fn the_shares_of_all_cores_add_up_to_the_shared_part() {
        assert!(Network::new().nodes.iter().all(|node| node.share == Some(100)));
    }

    #[test]
    fn a_lost_link_ends_a_grant() {
        let mut network = Network::new();
        network.nodes[0].on_notice(NodeId(1), Notice { wanted: 7, ..Notice::default() });
        network.nodes[0].on_notice(NodeId(2), Notice { wanted: 9, ..Notice::default() });
        assert_eq!(network.nodes[0].notice_for(NodeId(2)).granted, 0);
        network.nodes[0].on_link(NodeId(1), false);
        assert_eq!(network.nodes[0].notice_for(NodeId(2)).granted, 9);
    }

    proptest! {
        #[test]
        fn one_core_has_the_permit_at_a_time_and_each_gets_it(
            steps in prop::collection::vec((0..8, 0..NODES, 1..NODES), 0..120),
        ) {
            let mut network = Network::new();
            let mut wanted = 0;
            for (kind, node, step) in steps {
                match kind {
                    0 => {
                        wanted += 1;
                        network.nodes[node].cores.push_back(0);
                        network.nodes[node].has_changed = true;
                        network.exchange(node);
                    }
                    1 => network.release(node),
                    _ => network.deliver(node, (node + step) % NODES),
                }
            }
            network.settle();
            prop_assert_eq!(network.lent, wanted);
        }
    }
}
