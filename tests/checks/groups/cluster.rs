//! A simulated cluster with several groups, and its clients.

use std::collections::BTreeMap;
use std::time::Duration;

use ringlane_protocol::resp::RedisReply;
use ringlane_replication::shared::LogStatus;
use ringlane_simulation::{Shape, SimNode, Simulation};

use crate::commands::{error_of, words};
use crate::replicas::group::Group;

pub const SECOND: Duration = Duration::from_secs(1);

pub struct Cluster {
    pub simulation: Simulation,
}

impl Cluster {
    /// Nodes that evict nothing.
    pub fn shape(nodes: usize, cores: usize) -> Shape {
        Group::shape(nodes, cores).with_groups()
    }

    pub fn form(seed: u64, shape: Shape) -> Self {
        let mut cluster = Self { simulation: Group::form(seed, shape).simulation };
        cluster.settle();
        cluster
    }

    /// Waits until the cluster is whole, and the roster has decided nothing for a second.
    #[track_caller]
    pub fn settle(&mut self) {
        for _ in 0..20 {
            self.simulation.wait_for("the cluster is whole", Simulation::is_healthy).unwrap();
            let epoch = self.simulation.epoch();
            self.simulation.pass(SECOND);
            if self.simulation.epoch() == epoch && self.simulation.is_healthy() {
                return;
            }
        }
        panic!("the groups keep changing");
    }

    /// A statistic of each node that runs.
    pub fn each<T>(&self, statistic: impl Fn(LogStatus) -> T) -> Vec<T> {
        self.simulation
            .nodes
            .iter()
            .flatten()
            .filter_map(SimNode::log_status)
            .map(statistic)
            .collect()
    }

    /// The items in the shards of each node that runs.
    pub fn items(&self) -> Vec<u64> {
        let items =
            |node: &SimNode| node.cores().flat_map(|it| it.engine().shard().database_items()).sum();
        self.simulation.nodes.iter().flatten().map(items).collect()
    }

    /// Whether two nodes hold different versions of a key's value.
    pub fn has_different_replicas(&self) -> bool {
        let (mut versions, mut differs) = (BTreeMap::new(), false);
        for core in self.simulation.nodes.iter().flatten().flat_map(SimNode::cores) {
            let mut next = Some(0);
            while let Some(cursor) = next {
                next =
                    core.engine().shard().scan_records(cursor, 100, core.now(), |key, record| {
                        let version = record.item.map(|_| record.version);
                        differs |=
                            *versions.entry(key.bytes.to_vec()).or_insert(version) != version;
                    });
            }
        }
        differs
    }

    /// Sends a pipeline to the first node from `node` on that runs.
    pub fn try_all(
        &mut self,
        node: usize,
        commands: impl IntoIterator<Item = String>,
    ) -> Result<Vec<RedisReply>, String> {
        let (count, simulation) = (self.simulation.nodes.len(), &mut self.simulation);
        let open = |at| ringlane_simulation::Connection::open(simulation, at % count, 0);
        let mut connection = (node..node + count).find_map(open).ok_or("no node runs")?;
        let replies =
            connection.call(simulation, &Vec::from_iter(commands.into_iter().map(|it| words(&it))));
        connection.close(simulation);
        replies
    }

    /// Like [`Self::try_all`], but no reply may be an error.
    #[track_caller]
    pub fn call_all(
        &mut self,
        node: usize,
        commands: impl IntoIterator<Item = String>,
    ) -> Vec<RedisReply> {
        let replies = self.try_all(node, commands).unwrap();
        assert_eq!(replies.iter().find_map(error_of), None);
        replies
    }
}
