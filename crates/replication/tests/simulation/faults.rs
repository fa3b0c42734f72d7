//! Seeded runs, in which requests, messages, syncs, terms and faults come in any order.

use std::collections::BTreeMap;

use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt, SeedableRng};
use ringlane_cluster_types::term::Members;
use ringlane_replication::protocol::{Limits, Progress};

use crate::store::{KEYS, Write};
use crate::world::{NODES, World, members};

const STEPS: usize = 2500;
/// N, W and R.
const QUORUMS: [[usize; 3]; 5] = [[3, 2, 2], [3, 2, 2], [3, 3, 1], [2, 2, 1], [4, 3, 2]];

struct Run {
    world: World,
    random: Xoshiro256PlusPlus,
    /// Whether more replicas may lose their data than the quorums cover.
    is_reckless: bool,
    /// One step in this many is a fault or a new term.
    calm: u32,
    /// This node gets no messages and does not sync.
    paused: Option<usize>,
}

impl Run {
    fn new(seed: u64, is_reckless: bool) -> Self {
        let mut random = Xoshiro256PlusPlus::seed_from_u64(seed);
        let [count, write, read] = QUORUMS[random.random_range(0..QUORUMS.len())];
        let limits = Limits {
            backlog_bytes_max: 1 << random.random_range(8..18),
            uncommitted_bytes_max: 1 << random.random_range(8..16),
        };
        let world = World::new(seed, members(0..count, write, read), limits, random.random());
        Self { world, calm: 1 << random.random_range(4..8), random, is_reckless, paused: None }
    }

    fn pick<T: Clone>(&mut self, items: &[T]) -> Option<T> {
        (!items.is_empty()).then(|| items[self.random.random_range(0..items.len())].clone())
    }

    fn node(&mut self) -> usize {
        self.random.random_range(0..NODES)
    }

    fn step(&mut self) {
        if self.random.random_ratio(1, self.calm) {
            return self.disturb();
        }
        let node = self.node();
        match self.random.random_range(0..20) {
            0..=8 => {
                let mut busy = self.world.network.busy();
                busy.retain(|(_, to)| Some(*to) != self.paused);
                let packet = self.pick(&busy).and_then(|it| self.world.network.receive(it.0, it.1));
                packet.iter().for_each(|packet| self.world.deliver(packet));
            }
            9..=11 => self.request(),
            12..=15 if Some(node) != self.paused && self.world.nodes[node].replica.is_some() => {
                self.world.sync(node, self.random.random_range(1..20));
            }
            16 | 17 if Some(node) != self.paused => {
                let age = self.random.random_range(0..8_usize).saturating_sub(5);
                let term = self.world.terms.iter().rev().nth(age).cloned();
                term.iter().for_each(|term| self.world.announce(node, term));
            }
            18 => {
                if self.world.nodes[node].replica.is_none() {
                    self.world.start(node);
                }
                (0..NODES).for_each(|other| _ = self.world.link(node, other));
            }
            19 if !self.world.events.is_empty() => {
                self.world.handle_event(self.random.random_range(0..self.world.events.len()));
            }
            19 => {
                let bytes_max = 1 << self.random.random_range(4..18);
                self.world.nodes[node]
                    .replica
                    .iter_mut()
                    .for_each(|it| it.limit_backlog(bytes_max, u64::MAX));
            }
            _ => {}
        }
    }

    /// Sends a request to each node, so that a deposed leader gets some too.
    fn request(&mut self) {
        let count = self.random.random_range(0..4);
        let writes = Vec::from_iter((0..count).map(|_| {
            let key = KEYS[self.random.random_range(0..KEYS.len())];
            match self.random.random_range(0..200) {
                0 => Write::Flush,
                1..10 => Write::Delete(key),
                10..70 => Write::Remove(key, self.random.random_range(0..1000)),
                _ => Write::Add(key, self.random.random_range(0..1000)),
            }
        }));
        (0..NODES).for_each(|node| _ = self.world.request(node, &writes));
    }

    fn disturb(&mut self) {
        let (node, other) = (self.node(), self.node());
        match self.random.random_range(0..26) {
            0..=2 => {
                let leader = self.pick(&self.world.member_nodes()).expect("a group has members");
                self.world.elect(leader);
            }
            3 => self.world.elect(self.world.leader()),
            4 => {
                let members = self.other_members(node);
                let leader = self.pick(members.nodes()).expect("a group has members");
                self.world.decide(leader.0 as usize, members);
            }
            5 | 6 => self.world.unlink(node, other),
            7 => self.world.cut(node, other),
            8 => self.world.isolate(self.world.leader()),
            9..=12 => self.world.network.cuts.clear(),
            13 | 14 => self.paused = self.paused.xor(Some(node)),
            15 => self.world.stop(node),
            16 | 17 if self.world.syncs || self.may_lose(node) => self.world.crash(node),
            18 if self.may_lose(node) => self.world.wipe(node),
            19 if self.may_lose(node) => self.world.nodes[node].host.is_full = true,
            20 => self.free_memory(),
            21 | 22 => self.world.add_learner(node),
            23.. => {
                let strays = &self.world.network.strays;
                let recent = strays[strays.len().saturating_sub(8)..].to_vec();
                self.pick(&recent).iter().for_each(|packet| self.world.deliver(packet));
            }
            _ => {}
        }
    }

    fn free_memory(&mut self) {
        for node in 0..NODES {
            if std::mem::take(&mut self.world.nodes[node].host.is_full) {
                self.world.retry(node);
            }
        }
    }

    /// The settled members with `node` in place of one of them or, if it is a member, with other quorums.
    fn other_members(&mut self, node: usize) -> Members {
        let term = self.world.term();
        let settled = term.former.as_ref().unwrap_or(&term.members);
        let mut nodes = Vec::from_iter(settled.nodes().iter().map(|it| it.0 as usize));
        let (count, mut write) = (nodes.len(), settled.write_quorum());
        if nodes.contains(&node) {
            write = self.random.random_range(count / 2 + 1..=count);
        } else {
            nodes[self.random.random_range(0..count)] = node;
        }
        members(nodes, write, count - write + 1)
    }

    /// Whether fewer than W members would lack data if `node` lost its own, in a term that has served.
    fn may_lose(&self, node: usize) -> bool {
        let (world, term) = (&self.world, self.world.term());
        let is_whole = |it: Progress| it.data.is_some() && it.bound.is_some();
        let lacks = |member: &usize| {
            let (host, replica) = (&world.nodes[*member].host, &world.nodes[*member].replica);
            *member == node
                || host.is_full
                || !is_whole(host.synced_progress())
                || !is_whole(replica.as_ref().map_or(host.written_progress(), |it| it.progress()))
        };
        let members = world.member_nodes();
        self.is_reckless
            || world.history.revealed.term == term.number
                && members.contains(&node)
                && members.iter().filter(|it| lacks(it)).count() < term.members.write_quorum()
    }

    /// Ends all faults. The group must then recover without any further decision of the test.
    fn finish(mut self) -> BTreeMap<&'static str, u64> {
        self.world.network.cuts.clear();
        self.free_memory();
        for node in 0..NODES {
            if self.world.nodes[node].replica.is_none() {
                self.world.start(node);
            }
        }
        self.world.assert_whole();
        assert!(self.is_reckless || self.world.history.count_of("loss") == 0, "data was lost");
        self.world.history.counts
    }
}

fn explore(is_reckless: bool, exercised: &[&str]) {
    let first = ringlane_seeded::seed();
    let count = ringlane_seeded::setting("RINGLANE_SIM_SEEDS").unwrap_or(150);
    let mut total = BTreeMap::<_, u64>::new();
    for seed in (0..count).map(|number| first.wrapping_add(number)) {
        let counts = std::panic::catch_unwind(|| {
            let mut run = Run::new(seed, is_reckless);
            (0..STEPS).for_each(|_| run.step());
            run.finish()
        });
        let counts = counts.unwrap_or_else(|_| panic!("RINGLANE_SEED={seed} RINGLANE_SIM_SEEDS=1"));
        counts.into_iter().for_each(|(what, count)| *total.entry(what).or_default() += count);
    }
    let missing = Vec::from_iter(exercised.iter().filter(|what| !total.contains_key(*what)));
    assert!(missing.is_empty() || count < 100, "never exercised: {missing:?}, only {total:?}");
}

#[test]
fn no_reply_is_lost_or_stale_while_fewer_than_a_write_quorum_lose_their_data() {
    let exercised = [
        "adoption",
        "change of members",
        "copy of all keys",
        "copy of some keys",
        "full store",
        "later part",
        "leader gives way",
        "reply in a later term",
        "restarted leader",
        "unknown outcome",
    ];
    explore(false, &exercised);
}

#[test]
fn beyond_that_every_loss_is_reported_and_the_group_recovers() {
    explore(true, &["loss"]);
}
