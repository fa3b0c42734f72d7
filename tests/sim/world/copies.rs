//! Scenarios with a read quorum of one: every node must find a key as long as some replica holds
//! the key.
//!
//! The copies of a dead node must also be re-replicated before the next node dies.

use std::time::Duration;

use rand::RngExt;
use ringlane_cluster::manager::ManagerEvent;
use ringlane_cluster_types::identity::{Boot, NodeKey};
use ringlane_cluster_types::quorum::Replication;
use ringlane_cluster_types::status::Health;
use ringlane_coordinator::ClientRef;

use super::World;
use crate::node::Reply;
use crate::options::{Options, Sabotage};
use crate::workload::{Kind, Owned};

pub(super) const KEYS: u32 = 40;
/// What the requests of this file come from, in place of a core.
pub(super) const SEEKER: u32 = u32::MAX;
/// Longest wait for members to agree.
const AGREED_WITHIN: Duration = Duration::from_secs(60);
/// Copies of the last write are everywhere by then.
const SPREAD_AFTER: Duration = Duration::from_secs(8);
/// Nearly all reads complete within this time although a node has stopped. Both a forwarded read
/// and its quorum may have to be hedged.
const HEDGED_WITHIN: Duration = Duration::from_millis(25);
/// The others, some of whose frames are slow.
const LATE_FRAMES_WITHIN: Duration = Duration::from_millis(250);
/// Maximum attempts of a client while a node returns errors because it cannot determine the result
/// yet.
const TRIES: u32 = 100;

impl World {
    /// Keys are stored in a cluster that loses a node, has it back, gets another one, and lets one go.
    /// Returns how many reads found their keys, which are all.
    pub fn seek_copies(seed: u64, sabotage: Option<Sabotage>) -> Result<u32, String> {
        let quorums = [(2, 1, 1), (3, 1, 1), (3, 1, 2), (3, 2, 1)][seed as usize % 4];
        let replication = Replication::new(quorums.0, quorums.1, quorums.2).expect("valid");
        let options = Options {
            replication,
            nodes: quorums.0 as usize + 2,
            sabotage,
            ..Options::without_faults(seed)
        };
        let mut world = Self::with_copies(seed, options)?;

        let lost = world.random.random_range(0..world.nodes.len());
        world.end(lost);
        let (key, boot) = (world.nodes[lost].key(), world.nodes[lost].boot);
        world.wait_for("the death", |world| world.is_dead(key, boot))?;
        world.pass(Duration::from_secs(1))?;
        world.all_are_found("without one")?;

        world.start_node(lost);
        world.all_are_found_until_healthy("while one returns")?;
        world.start_node(world.nodes.len());
        world.all_are_found_until_healthy("while one joins")?;
        let leaver = world.random.random_range(0..world.nodes.len());
        world.report(leaver, ManagerEvent::Leave);
        world.all_are_found_until_healthy("while one leaves")?;
        Ok(world.found)
    }

    /// Keys are stored in a cluster that loses two nodes, one after the other, and has them back: no key
    /// is lost, and in the end there are as many copies as at first.
    pub fn lose_one_after_the_other(seed: u64, sabotage: Option<Sabotage>) -> Result<(), String> {
        let quorums = [(2, 1, 1), (2, 2, 2), (3, 2, 2)][seed as usize % 3];
        let replication = Replication::new(quorums.0, quorums.1, quorums.2).expect("valid");
        let options = Options {
            replication,
            // More than half of them stay.
            nodes: quorums.0 as usize + 3,
            replace_after: Some(Duration::from_secs(5)),
            sabotage,
            ..Options::without_faults(seed)
        };
        let mut world = Self::with_copies(seed, options)?;
        let first = world.random.random_range(0..world.nodes.len());
        let second = (first + world.random.random_range(1..world.nodes.len())) % world.nodes.len();
        // No key is read in between: that would copy it.
        for lost in [first, second] {
            world.end(lost);
            world.wait_for("copies in place of the lost ones", |world| world.has_all_copies())?;
        }
        world.all_are_found("without two")?;
        world.start_node(first);
        world.start_node(second);
        world.all_are_found_until_healthy("while both return")?;
        let copies = usize::from(replication.replicas()) * KEYS as usize;
        let until = world.now.after(AGREED_WITHIN);
        while world.record_count() != copies {
            if world.now >= until {
                return Err(format!("{} records instead of {copies}", world.record_count()));
            }
            world.pass(Duration::from_secs(1))?;
        }
        Ok(())
    }

    pub(super) fn record_count(&mut self) -> usize {
        let now = self.now;
        let cores = self.nodes.iter_mut().flat_map(|node| &mut node.cores);
        cores.map(|core| core.store.keys(now).len()).sum()
    }

    /// Stops a node. Reads through all other nodes must find every key as soon as a hedged request
    /// returns, both before and after gossip declares the node dead. Few reads may need a hedge,
    /// because a stalled node is asked last.
    pub fn read_past_a_stopped_node(seed: u64) -> Result<(), String> {
        let quorums = [(3, 2, 2), (2, 1, 1)][seed as usize % 2];
        let replication = Replication::new(quorums.0, quorums.1, quorums.2).expect("valid");
        let options =
            Options { replication, nodes: quorums.0 as usize + 1, ..Options::without_faults(seed) };
        let mut world = Self::with_copies(seed, options)?;
        let stopped = world.random.random_range(0..world.nodes.len());
        let begin = world.now;
        world.nodes[stopped].stopped_until = begin.after(Duration::from_secs(60));
        let (mut reads, mut late) = (0, 0);
        while world.now.since(begin) < Duration::from_secs(7) {
            let at =
                (stopped + world.random.random_range(1..world.nodes.len())) % world.nodes.len();
            let (number, asked) = (world.random.random_range(0..KEYS), world.now);
            let reply = world.seek(at, number, Kind::Get)?;
            let waited = world.now.since(asked);
            if !matches!(reply, Reply::Hit(..)) || waited > LATE_FRAMES_WITHIN {
                return Err(format!("n{at} answers {reply:?} to {number} after {waited:?}"));
            }
            world.pass(Duration::from_millis(5))?;
            reads += 1;
            late += u32::from(waited > HEDGED_WITHIN);
        }
        if late * 20 >= reads {
            return Err(format!("{late} of {reads} reads took longer than {HEDGED_WITHIN:?}"));
        }
        world.gather();
        match world.stats.hedged {
            hedged if hedged * 5 < u64::from(reads) => Ok(()),
            hedged => Err(format!("{hedged} of {reads} reads were hedged")),
        }
    }

    /// A cluster in which every key is stored and has all of its copies.
    pub(super) fn with_copies(seed: u64, options: Options) -> Result<Self, String> {
        let mut world = World::new(seed, options);
        world.workload.active = false;
        (0..world.options.nodes).for_each(|at| world.start_node(at));
        world.wait_for("the members", |world| world.is_healthy())?;
        for number in 0..KEYS {
            let at = world.random.random_range(0..world.nodes.len());
            if world.seek(at, number, Kind::Set)? != Reply::Stored {
                return Err(format!("key {number} is not stored"));
            }
        }
        world.pass(SPREAD_AFTER)?;
        world.all_are_found("with all nodes")?;
        Ok(world)
    }

    /// Time passes.
    pub(super) fn pass(&mut self, time: Duration) -> Result<(), String> {
        let until = self.now.after(time);
        while self.now < until {
            self.step(until)?;
        }
        Ok(())
    }

    pub(super) fn wait_for(
        &mut self,
        what: &str,
        holds: impl Fn(&Self) -> bool,
    ) -> Result<(), String> {
        let until = self.now.after(AGREED_WITHIN);
        while !holds(self) {
            if self.now >= until {
                return Err(format!("waited in vain for {what}"));
            }
            self.pass(Duration::from_millis(100))?;
        }
        Ok(())
    }

    /// Whether all others know that this boot of a node is gone.
    pub(super) fn is_dead(&self, key: NodeKey, boot: Boot) -> bool {
        self.nodes.iter().filter(|node| node.running).all(|node| {
            let members = node.manager.members();
            let lost = members.iter().find(|member| member.key == key && member.boot == boot);
            lost.is_none_or(|member| member.health == Health::Dead)
        })
    }

    /// Every node reads every key, until the members agree and have what is theirs.
    pub(super) fn all_are_found_until_healthy(&mut self, when: &str) -> Result<(), String> {
        for _ in 0..AGREED_WITHIN.as_secs() {
            self.all_are_found(when)?;
            if self.is_healthy() {
                self.pass(SPREAD_AFTER)?;
                return self.all_are_found(when);
            }
            self.pass(Duration::from_millis(200))?;
        }
        Err(format!("the members never agree {when}"))
    }

    pub(super) fn all_are_found(&mut self, when: &str) -> Result<(), String> {
        // Of a large cluster, a few.
        for at in (0..self.nodes.len()).step_by(self.nodes.len() / 8 + 1) {
            for number in 0..KEYS {
                if !self.nodes[at].running {
                    break;
                }
                match self.seek(at, number, Kind::Get)? {
                    Reply::Hit(value, _) if value == number.to_string().into_bytes() => {
                        self.found += 1;
                    }
                    // It has left.
                    Reply::Unclear if !self.nodes[at].running => {}
                    reply => return Err(format!("n{at} answers {reply:?} to {number} {when}")),
                }
            }
        }
        Ok(())
    }

    /// Retries a request at node `at` and returns the first reply that is not an error.
    pub(super) fn seek(&mut self, at: usize, number: u32, kind: Kind) -> Result<Reply, String> {
        self.seek_up_to(TRIES, at, number, kind)
    }

    /// The same with at most so many tries.
    pub(super) fn seek_up_to(
        &mut self,
        tries: u32,
        at: usize,
        number: u32,
        kind: Kind,
    ) -> Result<Reply, String> {
        for _ in 0..tries {
            if !self.nodes[at].running {
                break;
            }
            self.requests += 1;
            let generation = self.requests;
            let requester = ClientRef { core: SEEKER, generation, ..ClientRef::default() };
            let value = number.to_string().into_bytes();
            let owned = Owned { key: format!("key-{number}"), value, kind };
            let secret = self.nodes[at].hash_secret.clone();
            let key = owned.place(self.options.databases);
            self.sought = None;
            self.hand(at, requester, &owned.request(&key, &secret));
            while self.sought.as_ref().is_none_or(|(replied, _)| *replied != generation) {
                if !self.nodes[at].running {
                    return Ok(Reply::Unclear);
                }
                self.pass(Duration::from_millis(1))?;
            }
            let (_, reply) = self.sought.take().expect("just seen");
            if reply != Reply::Unclear {
                return Ok(reply);
            }
            self.pass(Duration::from_millis(50))?;
        }
        Ok(Reply::Unclear)
    }
}
