//! The state of a cluster node's control executor: its cluster manager and its dialler.

use std::cell::OnceCell;
use std::collections::HashMap;
use std::net::SocketAddr;
use std::time::Duration;

use ringlane_cluster::dialler::Dialler;
use ringlane_cluster::handshake::Party;
use ringlane_cluster::manager::ClusterManager;
use ringlane_cluster_types::identity::NodeKey;
use ringlane_cluster_types::link::{ClientEndpoint, PeerFacts};
use ringlane_cluster_types::recovery_metadata::RecoveryMetadata;
use ringlane_cluster_types::status::Health;
use ringlane_core::node::condition::ConditionWatch;
use ringlane_core::{SharedNode, setup};
use ringlane_types::time::Instant;

pub(crate) struct Control {
    pub(crate) manager: ClusterManager,
    pub(crate) dialler: Dialler,
    pub(crate) party: Party,
    pub(crate) facts: HashMap<NodeKey, (PeerFacts, ClientEndpoint)>,
    /// For a node that leaves, the time until which it waits for other nodes to copy its items.
    pub(crate) leaves_at: Option<Duration>,
    pub(crate) watch: ConditionWatch,
    /// When the node's condition is reviewed next.
    pub(crate) review_at: Duration,
    /// The next deadline, until the state is changed. Every step of the simulation asks for it.
    pub(crate) deadline: OnceCell<Option<Instant>>,
}

impl Control {
    pub(crate) fn new(
        node: &SharedNode,
        address: SocketAddr,
        hash_seed: u64,
        recovered: Option<RecoveryMetadata>,
    ) -> Self {
        let party = setup::party(node, address, hash_seed);
        let dialler = Dialler::new(NodeKey::of(&party.id), party.core_count, node.host.random());
        let mut manager = setup::manager(node, address);
        recovered.into_iter().for_each(|metadata| manager.restore(metadata));
        Self {
            manager,
            dialler,
            party,
            facts: HashMap::new(),
            leaves_at: None,
            watch: ConditionWatch::default(),
            review_at: Duration::ZERO,
            deadline: OnceCell::new(),
        }
    }

    /// The time until the manager or the dialler has work.
    pub(crate) fn wait(&self, now: Instant) -> Option<Duration> {
        let earliest =
            || self.manager.next_deadline().into_iter().chain(self.dialler.next_deadline()).min();
        self.deadline.get_or_init(earliest).map(|at| at.since(now))
    }

    /// Whether the roster lists `count` members, and all of them are alive, linked and have their data.
    pub(crate) fn sees_complete(&self, count: usize) -> bool {
        let Some(roster) = self.manager.roster() else { return false };
        let members = self.manager.members();
        let complete = members.iter().filter(|it| {
            it.health == Health::Alive && it.settled >= roster.epoch && roster.has(it.key, it.boot)
        });
        roster.members().len() == count
            && complete.count() == count
            && self.dialler.next_deadline().is_none()
    }

    /// Whether most members of the roster are alive.
    pub(crate) fn sees_majority(&self) -> bool {
        let Some(roster) = self.manager.roster() else { return false };
        let members = self.manager.members().into_iter();
        let alive = members.filter(|it| it.health == Health::Alive && roster.has(it.key, it.boot));
        2 * alive.count() > roster.members().len()
    }

    pub(crate) fn party(&self) -> Party {
        Party { affiliation: self.manager.affiliation(), ..self.party.clone() }
    }
}
