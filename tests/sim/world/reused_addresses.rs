//! A scenario in which two clusters with the same name and settings must stay separate, although a
//! node of one restarts at the address of a dead node of the other.

use std::time::Duration;

use rand::RngExt;
use ringlane_cluster_types::quorum::Replication;

use super::World;
use crate::options::Options;

impl World {
    /// A node of the second cluster restarts at the address of a dead node of the first.
    pub fn reuse_an_address(seed: u64) -> Result<(), String> {
        let quorum = 1 + (seed % 2) as u8;
        let options = Options {
            replication: Replication::new(3, quorum, quorum).expect("valid"),
            nodes: 3,
            transfers: true,
            limited_reads: false,
            keeps_data: seed % 4 < 2,
            ..Options::without_faults(seed)
        };
        let mut world = Self::new(seed, options);
        // Each strict cluster keeps totals of its own.
        world.workload.active = quorum > 1;
        world.deployment.joins.extend((3..6).map(|at| (at, vec![4, 5, 6])));
        (0..6).for_each(|at| world.start_node(at));
        world.pass(Duration::from_secs(15))?;
        let stored = [world.store_keys(0, 0..10)?, world.store_keys(3, 10..20)?];
        world.pass(Duration::from_secs(5))?;

        let (dead, moved) = (world.random.random_range(0..3), world.random.random_range(3..6));
        world.end(dead);
        world.nodes[dead].address.set_port(0);
        world.deployment.hosts.insert(moved, dead as u8 + 1);
        world.restart(moved, 10_000);
        world.pass(Duration::from_secs(60))?;
        for at in (0..6).filter(|at| *at != dead) {
            world.expect_keys(at, &stored[at / 3], true)?;
            world.expect_keys(at, &stored[1 - at / 3], false)?;
        }
        Ok(())
    }
}
