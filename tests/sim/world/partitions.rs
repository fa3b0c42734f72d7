//! Scenarios with network partitions that outlast `--forget-after`, the time after which a dead
//! member is removed, while any subset of the nodes restarts. The minority must acknowledge no
//! write, and no acknowledged write may be lost.

use std::ops::Range;
use std::time::Duration;

use rand::RngExt;
use rand::seq::SliceRandom;
use ringlane_cluster::manager::ManagerEvent;
use ringlane_cluster_types::quorum::Replication;

use super::World;
use crate::node::Reply;
use crate::options::Options;
use crate::workload::Kind;

impl World {
    /// The minority acknowledges no write and decides nothing, and no acknowledged write is lost.
    /// Clients of all nodes transfer amounts and audit the totals meanwhile.
    pub fn outlast_a_partition(seed: u64) -> Result<(), String> {
        let nodes = [3, 5, 5][seed as usize % 3];
        let options = Options {
            replication: Replication::new(3, 2, 2).expect("valid"),
            nodes,
            keeps_data: true,
            transfers: true,
            limited_reads: false,
            trace: crate::setting("RINGLANE_SIM_TRACE") == Some(seed),
            ..Options::without_faults(seed)
        };
        let mut world = Self::new(seed, options);
        let is_patient = seed % 8 == 4;
        let forget_after = Duration::from_secs(if is_patient { 600 } else { 15 });
        world.deployment.forget_after = Some(forget_after);
        (0..nodes).for_each(|at| world.start_node(at));
        world.wait_for("the members", |world| world.is_healthy())?;
        let mut stored = world.store_keys(0, 0..20)?;
        world.pass(Duration::from_secs(8))?;

        let mut order = Vec::from_iter(0..nodes);
        order.shuffle(&mut world.random);
        let (minority, majority) = order.split_at(nodes / 2);
        let roster = world.nodes[0].manager.roster().cloned();
        world.trace(|| format!("{minority:?} are cut off"));
        world.network.partition(minority, nodes, false);
        if is_patient {
            // The minority has not noticed the partition yet, and holds the only copies of this.
            let number = world.key_held_by(minority);
            stored.extend(world.store_keys(minority[0], number..number + 1)?);
        }
        world.pass(forget_after + Duration::from_secs(20))?;
        for first in [20, 30, 40] {
            stored.extend(world.store_keys(majority[0], first..first + 6)?);
            let subset = match world.random.random_range(0..4) {
                0 => minority.to_vec(),
                1 => majority.to_vec(),
                _ => (0..nodes).filter(|_| world.random.random()).collect(),
            };
            world.restart_subset(&subset)?;
            let number = world.key_held_by(minority);
            if !world.store_keys(minority[0], number..number + 1)?.is_empty() {
                return Err("the minority has acknowledged a write".into());
            }
            let mut rosters = minority.iter().filter_map(|at| world.nodes[*at].manager.roster());
            if let Some(decided) = rosters.find(|it| Some(*it) != roster.as_ref()) {
                return Err(format!("the minority has decided {decided}"));
            }
        }
        world.trace(|| "the network is whole".into());
        world.network.heal();
        world.pass(Duration::from_secs(30))?;
        world.wait_for("one cluster", |world| world.is_healthy())?;
        assert!(world.workload.transactions > 0, "the totals were audited");
        (0..nodes).try_for_each(|at| world.expect_keys(at, &stored, true))
    }

    /// Restarts these nodes together, by a crash or by a graceful stop.
    fn restart_subset(&mut self, subset: &[usize]) -> Result<(), String> {
        self.pass(Duration::from_secs(3))?;
        if self.random.random() {
            for &at in subset {
                self.nodes[at].returns = true;
                self.report(at, ManagerEvent::Leave);
            }
            self.pass(Duration::from_secs(3))?;
        }
        subset.iter().for_each(|at| self.restart(*at, 2000));
        self.pass(Duration::from_secs(40))
    }

    /// The number of a key that all of `nodes` replicate, if they know of one.
    fn key_held_by(&self, nodes: &[usize]) -> u32 {
        let holds = |at: &usize, number: &u32| {
            let (node, key) = (&self.nodes[*at], format!("key-{number}"));
            node.view.as_ref().is_some_and(|view| {
                view.holds(node.key(), node.boot, view.ring().point_of(key.as_bytes()))
            })
        };
        (100..200).find(|number| nodes.iter().all(|at| holds(at, number))).unwrap_or(100)
    }

    /// Writes each key once through node `at`, and returns the acknowledged ones.
    pub(super) fn store_keys(&mut self, at: usize, keys: Range<u32>) -> Result<Vec<u32>, String> {
        let mut stored = Vec::new();
        for number in keys {
            if self.seek_up_to(1, at, number, Kind::Set)? == Reply::Stored {
                stored.push(number);
            }
        }
        Ok(stored)
    }

    /// Checks that node `at` finds all of these keys, or none.
    pub(super) fn expect_keys(
        &mut self,
        at: usize,
        keys: &[u32],
        exist: bool,
    ) -> Result<(), String> {
        assert!(!keys.is_empty(), "the scenario has stored keys");
        for &number in keys {
            match self.seek(at, number, Kind::Get)? {
                Reply::Hit(..) if exist => {}
                Reply::Miss if !exist => {}
                reply => return Err(format!("n{at} replies {reply:?} for key {number}")),
            }
        }
        Ok(())
    }
}
