//! The histories from which the generated checks draw their clusters. Each ends with a whole cluster of the
//! given shape that has no keys.

use std::time::Duration;

use ringlane_config::ClusterConfig;
use ringlane_simulation::{Fault, Shape, Simulation};

use crate::explore::tracer;

const SECOND: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Past {
    New,
    /// It has had coordinators, and has got its groups by `cluster finalize`.
    Finalized,
    /// The same, from one copy of each key.
    Grown,
    /// A member has been lost with its disk, forgotten, and started again.
    Recovered,
    /// A further node has joined, which is a spare in a store. It has led for a while, and has left.
    GivenASpare,
    /// Each member has been stopped and started in turn.
    RollingRestart,
    PowerCut,
    /// All nodes have gone back to a backup, from before a rolling restart.
    Restored,
}

/// Forms a cluster with a past that the `seed` chooses.
#[track_caller]
pub fn form(seed: u64, shape: Shape) -> Simulation {
    use Past::{Finalized, GivenASpare, Grown, New, PowerCut, Recovered, Restored, RollingRestart};
    let can_migrate = shape.has_groups && shape.has_disk();
    let pasts = [New, Finalized, Grown, Recovered, GivenASpare, RollingRestart, PowerCut, Restored];
    // The checks derive other choices from the low bits.
    let past = match pasts[(seed >> 32) as usize % pasts.len()] {
        _ if shape.replicated_log.is_none() => New,
        Finalized | Grown if !can_migrate => New,
        Restored if !shape.has_disk() => New,
        past => past,
    };
    past.live(seed, shape).unwrap_or_else(|error| panic!("after the past {past:?}: {error}"))
}

impl Past {
    fn live(self, seed: u64, shape: Shape) -> Result<Simulation, String> {
        let mut first = shape.clone();
        if matches!(self, Self::Finalized | Self::Grown) {
            first.replicated_log = None;
            first.has_groups = false;
        }
        if self == Self::Grown {
            first.config.cluster.as_mut().unwrap().replication =
                ClusterConfig::replication(1, 1, 1).unwrap();
        }
        let mut simulation = Simulation::form(seed, first, tracer())?;
        let members = shape.nodes;
        simulation.shape = shape;
        match self {
            Self::New => return Ok(simulation),
            Self::Finalized | Self::Grown => {
                cut_power(&mut simulation)?;
                // An operator may repeat it, at any node.
                (0..2).for_each(|turn| simulation.finalize((seed as usize + turn) % members));
                let has_groups =
                    |it: &Simulation| it.nodes.iter().flatten().all(|it| it.log_status().is_some());
                simulation.wait_for("the cluster has groups", has_groups)?;
            }
            Self::Recovered => {
                let lost = seed as usize % members;
                simulation.crash(lost);
                simulation.wipe(lost);
                simulation.pass(3 * SECOND);
                simulation.forget(lost);
                simulation.pass(SECOND);
                simulation.start(lost);
            }
            Self::GivenASpare => {
                let spare = simulation.grow();
                settle(&mut simulation)?;
                simulation.promote(spare);
                simulation.pass(3 * SECOND);
                settle(&mut simulation)?;
                simulation.shrink()?;
            }
            Self::RollingRestart => restart_each(&mut simulation)?,
            Self::Restored => {
                simulation.pass(2 * SECOND);
                let backup = simulation.back_up();
                restart_each(&mut simulation)?;
                simulation.restore(backup);
            }
            Self::PowerCut => cut_power(&mut simulation)?,
        }
        settle(&mut simulation).map(|()| simulation)
    }
}

fn restart_each(simulation: &mut Simulation) -> Result<(), String> {
    (0..simulation.shape.nodes).try_for_each(|node| {
        simulation.inject(Fault::Restart, node, SECOND);
        settle(simulation)
    })
}

fn cut_power(simulation: &mut Simulation) -> Result<(), String> {
    simulation.pass(2 * SECOND);
    (0..simulation.nodes.len()).for_each(|node| _ = simulation.inject(Fault::Crash, node, SECOND));
    settle(simulation)
}

fn settle(simulation: &mut Simulation) -> Result<(), String> {
    simulation.pass(SECOND);
    simulation.wait_for("the cluster is whole", Simulation::is_healthy)
}
