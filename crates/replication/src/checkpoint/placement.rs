//! What becomes of a sharded store's keys when a node starts with settings that give them other points on the ring.

use std::sync::Arc;

use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::{Checkpoint, GroupCheckpoint, key_points};
use crate::protocol::Progress;
use ringlane_cluster_types::position::Position;
use ringlane_cluster_types::version::Version;
use ringlane_config::Config;
use ringlane_types::key::Databases;

impl Checkpoint {
    /// Checks that a cluster node with this `config` leaves the keys of the `used` databases in their groups.
    ///
    /// # Errors
    /// A sentence that says why the node does not start. It would drop the keys that now belong to other nodes' groups.
    pub fn check_placement(&self, config: &Config, used: Databases) -> Result<(), String> {
        let Some(stored) = self.points else { return Ok(()) };
        let wanted = key_points(config);
        let is_repinned =
            |database: &_| stored.pinned.contains(*database) != wanted.pinned.contains(*database);
        let setting = if stored.hash != wanted.hash && used != Databases::NONE {
            format!("--ring-hash {}", stored.hash.name())
        } else if let Some(database) = used.iter().find(is_repinned) {
            let place = if stored.pinned.contains(database) { "in" } else { "not in" };
            format!("database {} {place} --pinned-databases", database.number())
        } else {
            return Ok(());
        };
        Err(format!(
            "the stored keys were placed on their nodes with {setting}: start the node with its \
             former settings, and copy the keys to a new cluster with `ringlane warm --peer`"
        ))
    }

    /// Makes the keys the beginning of a new cluster that places them by `config`, if every member has had all of
    /// them. The log's highest version is `next_version`. False if the keys cannot stay.
    ///
    /// That version names the position. A node that has all writes up to it claims exactly that position, so equal
    /// nodes copy nothing. Any other has a fallback, with which an election reports that writes may be lost.
    pub fn place_again(&mut self, config: &Config, next_version: u64) -> bool {
        let replicas = config.cluster.as_ref().map_or(0, |it| it.replication.replicas());
        let former = Arc::new(self.clone());
        let has_all = self.groups.iter().all(|group| group.progress.keys().is_some());
        let was_everywhere = |members: usize| has_all && members <= replicas.into();
        let Some(metadata) = self.metadata.as_mut().filter(|it| was_everywhere(it.members.len()))
        else {
            return false;
        };
        // The positions cannot be compared with those of a node that has kept the former settings.
        let mut points = Vec::new();
        key_points(config).write(&mut points);
        self.lineage = xxh3_64_with_seed(&points, self.lineage);
        metadata.lineage = self.lineage;

        let newest = Version(self.definitions.map_or(next_version, |it| it.next_version));
        let end = Some(Position { term: 1, index: newest.0 });
        let all = || self.groups.iter().map(|group| group.progress);
        let is_exact = all().all(|it| it.data.is_some()) && newest.instant() < self.time;
        let progress = Progress {
            data: end.filter(|_| is_exact),
            bound: end.filter(|_| all().all(|it| it.bound.is_some())),
            fallback: end.filter(|_| !is_exact),
        };
        let members = metadata.members.clone();
        self.groups = vec![GroupCheckpoint::whole(progress)];
        self.points = Some(key_points(config));
        self.add_holders(&members);
        self.former = Some(former);
        true
    }
}
