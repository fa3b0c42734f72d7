//! Clusters with routers, and clusters with stand-ins.

use std::time::Duration;

use ringlane_cluster_types::quorum::Replication;

use super::World;
use crate::node::Reply;
use crate::options::{Options, Stats};
use crate::workload::Kind;

const ROUTERS: usize = 2;

/// The usual run of clients and faults, which also hit two routers.
fn run_with_routers(seed: u64) -> Result<Stats, String> {
    let options = Options {
        lies: false,
        cluster_time: seed.is_multiple_of(2),
        transactions: seed % 4 == 1,
        ..Options::of_seed(seed)
    };
    let hosts = ROUTERS + options.nodes;
    let mut world = World::new(seed, options);
    world.deployment.routers = ROUTERS;
    let seeds = Vec::from_iter(ROUTERS as u8 + 1..=hosts as u8);
    world.deployment.joins = (0..hosts + 2).map(|at| (at, seeds.clone())).collect();
    (0..ROUTERS).for_each(|at| world.start_node(at));
    world.play()?;
    world.wait_for("the routers to have the roster", |world| {
        let running = || world.nodes.iter().filter(|node| node.running);
        let mut stamps = running().map(|node| node.view.as_ref().map(|view| view.stamp()));
        let first = stamps.next().flatten();
        first.is_some() && stamps.all(|stamp| stamp == first)
    })?;
    let now = world.now;
    let mut cores = world.nodes[..ROUTERS].iter_mut().flat_map(|node| &mut node.cores);
    match cores.all(|core| core.store.keys(now).is_empty()) {
        true => Ok(world.stats),
        false => Err("a router holds keys".into()),
    }
}

#[test]
#[ignore = "takes long: .ci/run sim"]
fn the_guarantees_hold_for_the_clients_of_routers() {
    let count = crate::setting("RINGLANE_SIM_SEEDS").unwrap_or(16);
    let mut totals = Stats::default();
    crate::for_seeds(1, count, run_with_routers, |stats| totals.add(&stats));
    assert!(totals.acknowledged > count * 50 && totals.leased_reads > 0, "{totals:?}");
}

/// Kills a node of 2-2-1, and returns how many of 30 writes fail until it returns.
fn fail_over(seed: u64, has_stand_ins: bool) -> Result<usize, String> {
    let strict = Replication::new(2, 2, 1).expect("valid");
    let replication = if has_stand_ins { strict.with_stand_ins() } else { strict };
    let options =
        Options { replication, nodes: 4, replace_after: None, ..Options::without_faults(seed) };
    let mut world = World::with_copies(seed, options)?;
    let (key, boot) = (world.nodes[3].key(), world.nodes[3].boot);
    world.end(3);
    world.wait_for("the death", |world| world.is_dead(key, boot))?;
    world.all_are_found("with a dead node")?;
    let mut failed = 0;
    for number in 0..30 {
        failed += usize::from(world.seek_up_to(1, 0, number, Kind::Set) != Ok(Reply::Stored));
    }
    world.pass(Duration::from_secs(1))?;
    world.start_node(3);
    world.all_are_found_until_healthy("after the return")?;
    Ok(failed)
}

#[test]
fn stand_ins_take_the_writes_of_a_dead_node() {
    crate::for_seeds(1, 4, |seed| fail_over(seed, true), |failed| assert_eq!(failed, 0));
    crate::for_seeds(1, 1, |seed| fail_over(seed, false), |failed| assert!(failed > 0));
}
