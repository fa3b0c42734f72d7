//! The nodes, the roster and the clients of one group, with the steps that a test can take.

use ringlane_cluster_types::position::Position;
use ringlane_cluster_types::term::{Members, NodeId, Term};
use ringlane_replication::protocol::{
    Barrier, Event, Limits, Message, Outcome, Progress, Replica, Start,
};

use crate::history::History;
use crate::host::{Host, Surroundings};
use crate::network::{Network, Packet};
use crate::store::Write;

/// The members, and the nodes that can replace them.
pub const NODES: usize = 5;

pub struct Node {
    /// `None` while the node is down.
    pub replica: Option<Replica>,
    pub host: Host,
    requests: Vec<Request>,
}

/// A request that waits for its reply.
struct Request {
    barrier: Barrier,
    seen: Position,
    expected: Position,
}

pub struct World {
    pub nodes: Vec<Node>,
    pub network: Network,
    pub history: History,
    /// All decisions of the roster. The last one is in effect.
    pub terms: Vec<Term>,
    /// The events that the roster or the node has yet to act on.
    pub events: Vec<(usize, Event)>,
    /// Whether acknowledgements wait for a sync.
    pub syncs: bool,
    /// [`World::step`] does not sync this node.
    pub slow_disk: Option<usize>,
    steps: usize,
    limits: Limits,
    seed: u64,
    starts: u64,
}

pub fn members(nodes: impl IntoIterator<Item = usize>, write: usize, read: usize) -> Members {
    let nodes = nodes.into_iter().map(|node| NodeId(node as u64)).collect();
    Members::new(nodes, write, read).expect("the quorums are strict")
}

impl World {
    /// A group that node 0 leads.
    pub fn new(seed: u64, members: Members, limits: Limits, syncs: bool) -> Self {
        let node = |_| Node { replica: None, host: Host::new(0, Progress::NEW), requests: vec![] };
        let (nodes, history) = ((0..NODES).map(node).collect(), History::new());
        let (network, terms, events, slow_disk, steps) = Default::default();
        let mut world = Self {
            nodes,
            network,
            history,
            terms,
            events,
            syncs,
            slow_disk,
            steps,
            limits,
            seed,
            starts: 0,
        };
        (0..NODES).for_each(|node| world.start(node));
        let leader = NodeId(0);
        world.terms.push(Term {
            number: 1,
            leader,
            members,
            former: None,
            forgotten: vec![],
            learner: None,
        });
        world.run();
        world
    }

    pub fn term(&self) -> &Term {
        self.terms.last().expect("the group has a first term")
    }

    pub fn leader(&self) -> usize {
        self.term().leader.0 as usize
    }

    pub fn member_nodes(&self) -> Vec<usize> {
        self.term().members.nodes().iter().map(|node| node.0 as usize).collect()
    }

    /// Calls a node's replica if it runs, and sends the replies that this allows.
    pub fn call<R>(
        &mut self,
        node: usize,
        call: impl FnOnce(&mut Replica, &mut Surroundings<'_>) -> R,
    ) -> Option<R> {
        let Self { nodes, network, history, events, .. } = self;
        let Node { replica, host, requests } = &mut nodes[node];
        let replica = replica.as_mut()?;
        let effects = &mut Surroundings { node, host, network, history, events, is_lossy: false };
        let written = effects.host.unsynced();
        let result = call(replica, effects);
        if !self.syncs && effects.host.unsynced() > written {
            replica.on_stored(effects.host.written_progress(), effects);
        }
        replica.check_invariants();
        requests.retain(|request| {
            let outcome = replica.outcome(request.barrier);
            if outcome == Outcome::Confirmed {
                history.check_reply(request.seen, request.expected);
                history.count("reply");
                if replica.progress().data.is_some_and(|it| it.term > request.seen.term) {
                    history.count("reply in a later term");
                }
            } else if outcome == Outcome::Unknown {
                history.count("unknown outcome");
            }
            outcome == Outcome::Pending
        });
        Some(result)
    }

    /// Executes a transaction, or a read if it has no writes. False if the node does not execute.
    pub fn request(&mut self, node: usize, writes: &[Write]) -> bool {
        let expected = self.history.revealed;
        let request = self.call(node, |replica, effects| {
            if replica.overrun_bytes() > 0 {
                replica.end_overrun(effects);
            }
            replica.may_execute().then_some(())?;
            let barrier = match writes {
                [] => replica.confirm_reads(effects),
                _ => {
                    let records = effects.host.store.execute(writes);
                    replica.append(records, effects)
                }
            };
            Some(Request { barrier, seen: replica.progress().data?, expected })
        });
        let Some(request) = request.flatten() else { return false };
        self.nodes[node].requests.push(request);
        self.call(node, |_, _| ());
        true
    }

    pub fn waiting_requests(&self) -> usize {
        self.nodes.iter().map(|node| node.requests.len()).sum()
    }

    pub fn start(&mut self, node: usize) {
        self.starts += 1;
        let Node { replica, host, .. } = &mut self.nodes[node];
        assert!(replica.is_none(), "the node is down");
        host.recover(self.seed.wrapping_add(self.starts));
        let (term, progress) =
            (self.terms.last().map_or(0, |it| it.number), host.synced_progress());
        let start =
            Start { node: NodeId(node as u64), term, progress, first_session: self.starts << 32 };
        *replica = Some(Replica::new(start, self.limits));
    }

    /// Ends a node's process. What it has not synced is lost.
    pub fn crash(&mut self, node: usize) {
        let Node { replica, host, requests } = &mut self.nodes[node];
        (*replica, *requests) = (None, Vec::new());
        if !self.syncs {
            host.forget_bounds();
        }
        (0..NODES).for_each(|other| self.unlink(node, other));
    }

    /// Ends a node's process after a last sync.
    pub fn stop(&mut self, node: usize) {
        let syncs = std::mem::replace(&mut self.syncs, true);
        self.nodes[node].host.sync(usize::MAX);
        self.crash(node);
        self.syncs = syncs;
    }

    pub fn wipe(&mut self, node: usize) {
        self.crash(node);
        self.nodes[node].host = Host::new(0, Progress::LOST);
    }

    pub fn sync(&mut self, node: usize, changes: usize) {
        self.nodes[node].host.sync(changes);
        if self.syncs {
            self.call(node, |replica, it| replica.on_stored(it.host.synced_progress(), it));
        }
    }

    pub fn unlink(&mut self, one: usize, other: usize) {
        if self.network.is_linked(one, other) {
            self.set_linked(one, other, false);
        }
    }

    /// Links two nodes if they can reach each other. False if nothing has changed.
    pub fn link(&mut self, one: usize, other: usize) -> bool {
        let can_link = one != other
            && [one, other].iter().all(|node| self.nodes[*node].replica.is_some())
            && !self.network.cuts.contains(&(one.min(other), one.max(other)))
            && !self.network.is_linked(one, other);
        if can_link {
            self.set_linked(one, other, true);
        }
        can_link
    }

    fn set_linked(&mut self, one: usize, other: usize, is_linked: bool) {
        self.network.set_linked(one, other, is_linked);
        for (node, peer) in [(one, other), (other, one)] {
            self.call(node, |replica, effects| replica.on_link(NodeId(peer as u64), effects));
        }
    }

    pub fn cut(&mut self, one: usize, other: usize) {
        self.network.cuts.insert((one.min(other), one.max(other)));
        self.unlink(one, other);
    }

    pub fn isolate(&mut self, node: usize) {
        (0..NODES).for_each(|other| self.cut(node, other));
    }

    pub fn deliver(&mut self, packet: &Packet) {
        let message = Message::read(&packet.bytes).expect("a replica has written it");
        let from = NodeId(packet.from as u64);
        self.call(packet.to, |replica, effects| replica.on_message(from, &message, effects));
        self.call(packet.from, |replica, effects| replica.on_capacity(effects));
    }

    /// Delivers all that is in flight in one direction.
    pub fn drain(&mut self, from: usize, to: usize) {
        while let Some(packet) = self.network.receive(from, to) {
            self.deliver(&packet);
        }
    }

    pub fn announce(&mut self, node: usize, term: &Term) {
        // The roster is on the other nodes.
        if !(0..NODES).all(|other| self.network.cuts.contains(&(node.min(other), node.max(other))))
        {
            self.call(node, |replica, effects| replica.on_term(term, effects));
        }
    }

    /// Has the roster begin a term. New members or quorums begin a change, or redirect an unsettled one.
    pub fn decide(&mut self, leader: usize, members: Members) {
        let last = self.term().clone();
        let former = last.former.or((members != last.members).then_some(last.members));
        let (number, leader) = (last.number + 1, NodeId(leader as u64));
        self.terms.push(Term {
            number,
            leader,
            members,
            former,
            forgotten: last.forgotten,
            learner: None,
        });
    }

    pub fn elect(&mut self, leader: usize) {
        self.decide(leader, self.term().members.clone());
    }

    /// Has the roster begin a term in which `node` learns, unless it is a member or a change is unsettled.
    pub fn add_learner(&mut self, node: usize) {
        let (last, node) = (self.term().clone(), NodeId(node as u64));
        if last.former.is_none() && !last.nodes().contains(&node) {
            self.terms.push(Term { number: last.number + 1, learner: Some(node), ..last });
        }
    }

    pub fn handle_event(&mut self, at: usize) {
        let last = self.term().clone();
        match self.events.remove(at) {
            (_, Event::NeedsTerm { term, leader }) if term == last.number => {
                let is_member = last.members.nodes().contains(&leader);
                // A term that has settled meanwhile has found its leader after all.
                if let Some(members) = if is_member { Some(last.members) } else { last.former } {
                    self.decide(leader.0 as usize, members);
                }
            }
            (_, Event::CanSettle { term }) if term == last.number => {
                self.terms.push(Term { former: None, ..last });
            }
            (node, Event::StoreFailed) if !self.nodes[node].host.is_full => self.retry(node),
            _ => {}
        }
    }

    pub fn retry(&mut self, node: usize) {
        self.call(node, |replica, effects| replica.catch_up(effects));
    }

    /// Takes each step that is possible without a client or a fault once. False if there was none.
    pub fn step(&mut self) -> bool {
        self.steps += 1;
        assert!(self.steps < 1_000_000, "the case does not end");
        let (term, mut has_worked) = (self.term().clone(), false);
        for node in 0..NODES {
            (0..node).for_each(|other| has_worked |= self.link(node, other));
            self.announce(node, &term);
            let Node { replica, host, .. } = &self.nodes[node];
            if replica.is_some() && host.unsynced() > 0 && self.slow_disk != Some(node) {
                self.sync(node, usize::MAX);
                has_worked = true;
            }
        }
        for (from, to) in self.network.busy() {
            self.network.receive(from, to).iter().for_each(|packet| self.deliver(packet));
            has_worked = true;
        }
        while !self.events.is_empty() {
            self.handle_event(0);
            has_worked = true;
        }
        has_worked
    }

    /// Runs until nothing is left to do.
    pub fn run(&mut self) {
        assert!((0..10_000).any(|_| !self.step()), "the group never comes to rest");
    }

    /// Checks that the group serves, and that all members have the leader's log.
    #[track_caller]
    pub fn assert_whole(&mut self) {
        self.run();
        for writes in [&[][..], &[Write::Add("n0", 1)]] {
            assert!(self.request(self.leader(), writes), "the leader does not execute");
            self.run();
            assert_eq!(self.waiting_requests(), 0, "a request gets no reply");
        }
        let end = Some(self.history.revealed);
        for node in self.member_nodes() {
            let progress = self.nodes[node].replica.as_ref().map(Replica::progress);
            assert_eq!(
                progress,
                Some(Progress { data: end, bound: end, fallback: None }),
                "node {node}"
            );
        }
    }
}
