//! Measures the traffic between the nodes of a large cluster, and the time that they take to agree.

use std::time::Duration;

use ringlane_cluster_types::quorum::Replication;
use ringlane_types::time::Instant;

use super::World;
use crate::options::Options;

/// What one phase has cost.
#[derive(Debug)]
pub struct Phase {
    pub name: &'static str,
    /// Until all agreed and had their data; of restarts, the longest one.
    pub took: Duration,
    /// The whole phase.
    pub lasted: Duration,
    /// Changes of the roster.
    pub decisions: u64,
    /// Gossip and messages between cluster managers, sent by an average node.
    pub bytes_per_second: u64,
}

impl World {
    /// A cluster of `nodes` rests, gets another one, loses a tenth at once, has them back, and is restarted node by
    /// node.
    pub fn grow_large(seed: u64, nodes: usize) -> Result<Vec<Phase>, String> {
        let options = Options {
            replication: Replication::new(3, 2, 2).expect("valid"),
            nodes,
            cores: 1,
            // The dead are in one zone, so that no key loses its quorum.
            zones: 10,
            shards: false,
            replace_after: None,
            compare_every: Duration::from_secs(60),
            ..Options::without_faults(seed)
        };
        let mut world = Self::with_copies(seed, options)?;
        let dead: Vec<usize> = (0..nodes).step_by(10).collect();
        let agree = |world: &mut Self| world.wait_for("all to agree", Self::is_healthy);
        let mut phases = vec![
            world.phase("at rest", |world| world.pass(Duration::from_secs(5)))?,
            world.phase("a join", |world| {
                world.start_node(nodes);
                agree(world)
            })?,
            world.phase("a tenth dies", |world| {
                dead.iter().for_each(|at| world.end(*at));
                let is_known = |world: &Self, at: usize| {
                    world.is_dead(world.nodes[at].key(), world.nodes[at].boot)
                };
                world.wait_for("the deaths", |world| dead.iter().all(|at| is_known(world, *at)))
            })?,
            world.phase("it returns", |world| {
                dead.iter().for_each(|at| world.start_node(*at));
                agree(world)
            })?,
        ];
        let mut longest = Duration::ZERO;
        let restarts = world.phase("a rolling restart", |world| {
            (0..nodes).try_for_each(|at| {
                let began = world.now;
                world.end(at);
                world.pass(Duration::from_millis(1))?;
                world.start_node(at);
                agree(world)?;
                longest = longest.max(world.now.since(began));
                Ok(())
            })
        })?;
        phases.push(Phase { took: longest, ..restarts });
        world.all_are_found("after the restarts")?;
        Ok(phases)
    }

    fn phase(
        &mut self,
        name: &'static str,
        play: impl FnOnce(&mut Self) -> Result<(), String>,
    ) -> Result<Phase, String> {
        let (began, epoch, bytes) = self.standing();
        play(self).map_err(|why| format!("{name}: {why}"))?;
        let (ended, last_epoch, all_bytes) = self.standing();
        let took = ended.since(began);
        let node_millis = took.as_millis() as u64 * self.nodes.len() as u64;
        let bytes_per_second = (all_bytes - bytes) * 1000 / node_millis;
        Ok(Phase { name, took, lasted: took, decisions: last_epoch - epoch, bytes_per_second })
    }

    fn standing(&self) -> (Instant, u64, u64) {
        let epochs = self.nodes.iter().filter_map(|node| Some(node.manager.roster()?.epoch));
        (self.now, epochs.max().unwrap_or(0), self.stats.manager_bytes)
    }
}
