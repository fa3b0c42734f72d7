//! What a node announces to the others: its host name for clients, the rate at which it takes copies, and as
//! a leader the lags of its followers and the number of its keys.

use std::collections::BTreeMap;

use super::{COPY_RATE, FOLLOWER_LAGS, HOST, KEY_COUNTS};
use crate::node::SharedNode;
use crate::node::core_conditions::CoreCondition;
use ringlane_cluster::manager::ClusterManager;
use ringlane_cluster_types::identity::NodeKey;
use ringlane_config::cluster::REBALANCE_BYTES_PER_SECOND;
use ringlane_metrics::stats::CoreStats;
use ringlane_metrics::stats::slot_map::AnnouncedHosts;
use ringlane_shared::register::{Register, Subject};
use ringlane_types::key::Database;
use ringlane_types::wire::Reader;

impl SharedNode {
    /// Records a `value`, unless the other nodes have it. An absent one is empty.
    fn announce(&self, register: &mut Register, subject: Subject, value: &[u8]) {
        if register.get(&subject).map_or(&[][..], |it| &it.change.value) != value {
            register.record(subject, self.change_to(value.into()));
        }
    }

    /// Records `--announce-host` and a `--rebalance-rate` other than the default, also over those of an earlier process.
    pub(super) fn announce_self(&self, register: &mut Register, own: NodeKey) {
        let host = self.config.later.announce_host.as_deref().unwrap_or_default();
        let rate = self.settings().cluster.as_ref().map(|it| it.rebalance_bytes_per_second);
        let rate = rate.filter(|it| *it != REBALANCE_BYTES_PER_SECOND).map(u64::to_le_bytes);
        let name = own.0.to_le_bytes();
        self.announce(register, Subject::new(HOST, &name), host.as_bytes());
        self.announce(register, Subject::new(COPY_RATE, &name), rate.as_ref().map_or(&[], |it| it));
    }

    /// The host names that the nodes of a cluster have announced.
    pub(crate) fn announced_hosts(&self) -> AnnouncedHosts {
        let register = &self.live_changes().register;
        let hosts = register.of_kind(HOST).filter_map(|(node, entry)| {
            let host = std::str::from_utf8(&entry.change.value).ok().filter(|it| !it.is_empty())?;
            Some((NodeKey(Reader::new(&node.name).u64().ok()?), host.into()))
        });
        hosts.collect()
    }

    /// The rate that `node` has announced.
    pub(crate) fn copy_rate_of(&self, node: NodeKey) -> Option<u64> {
        let register = &self.live_changes().register;
        let entry = register.get(&Subject::new(COPY_RATE, &node.0.to_le_bytes()))?;
        Reader::new(&entry.change.value).u64().ok().filter(|rate| *rate > 0)
    }

    /// Announces the entries that each follower of this leader has yet to store.
    pub(crate) fn announce_lags(&self, lags: &[(NodeKey, u64)]) {
        let behind = lags.iter().filter(|(_, entries)| *entries > 0);
        let numbers = behind.flat_map(|(node, entries)| [node.0, *entries]);
        let value = Vec::from_iter(numbers.flat_map(u64::to_le_bytes));
        self.record_changes(|register| {
            self.announce(register, Subject::new(FOLLOWER_LAGS, b""), &value)
        });
    }

    /// Announces the keys of each database, if this node leads a store in which some nodes hold none.
    pub(crate) fn announce_key_counts(&self, cores: &[CoreCondition], manager: &ClusterManager) {
        let Some(group) = manager.roster().and_then(|roster| roster.term()) else { return };
        let is_replica = |node: NodeKey| group.term.members.nodes().contains(&node.into());
        if group.term.leader != manager.identity().key.into()
            || manager.peers().all(|peer| is_replica(peer.key))
        {
            return;
        }
        let total = |kind: usize, database: usize| -> u64 {
            cores.iter().map(|core| core.key_counts[kind][database]).sum()
        };
        let counts = (0..Database::COUNT_MAX).flat_map(|at| [total(0, at), total(1, at)]);
        let value = Vec::from_iter(counts.flat_map(u64::to_le_bytes));
        self.record_changes(|register| {
            self.announce(register, Subject::new(KEY_COUNTS, b""), &value)
        });
    }

    /// On a spare or router of a store, replaces the numbers of keys with those that the leader has announced.
    pub(crate) fn adopt_key_counts(&self, cores: &mut [CoreStats]) {
        let Some((view, cluster)) = self.members().zip(self.config.cluster.as_ref()) else {
            return;
        };
        let mut shares = view.members.iter().zip(&view.shares);
        if shares.any(|(member, share)| *member.id == *cluster.node_id && *share > 0.0) {
            return;
        }
        let register = &self.live_changes().register;
        let Some(entry) = register.get(&Subject::new(KEY_COUNTS, b"")) else { return };
        let mut reader = Reader::new(&entry.change.value);
        // The first core gets all of them.
        for core in cores {
            for at in 0..Database::COUNT_MAX {
                core.database_items[at] = reader.u64().unwrap_or(0);
                core.expiring_items[at] = reader.u64().unwrap_or(0);
            }
        }
    }

    /// The followers that were behind at the leader's last announcement.
    pub(crate) fn follower_lags(&self) -> BTreeMap<NodeKey, u64> {
        let register = &self.live_changes().register;
        let entry = register.get(&Subject::new(FOLLOWER_LAGS, b""));
        let mut reader = Reader::new(entry.map_or(&[], |it| &it.change.value));
        std::iter::from_fn(|| Some((NodeKey(reader.u64().ok()?), reader.u64().ok()?))).collect()
    }
}
