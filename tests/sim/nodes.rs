//! Simulates whole nodes of several cores, fed with RESP bytes over sockets in memory.
//!
//! The nodes are those of `ringlane-simulation`. Odd seeds run a standalone node, and
//! even seeds a strict cluster with coordinators; further tests run the replicated log. Threads stall, clients disconnect, and with three seeds in five
//! the cores keep moving between threads. In a cluster, nodes also pause, crash and are cut off, and
//! links break. `workload.rs` lists the checks.
//!
//! ```text
//! RINGLANE_SIM_FIRST=4711 RINGLANE_SIM_SEEDS=1 RINGLANE_SIM_TRACE=1 cargo test --test sim nodes::blocking
//! ```

mod applications;
mod backing;
mod client;
mod driver;
mod failover;
mod full_memory;
mod library;
mod members;
mod protocol;
mod restarts;
mod workload;
mod world;

use crate::{for_seeds, setting};
use protocol::Protocol;
use workload::{Coverage, Sabotage};
use world::World;

fn run_seeds(first: u64, count: u64) -> Coverage {
    let mut total = Coverage::default();
    for_seeds(first, count, |seed| World::run(seed, None), |coverage| total.add(&coverage));
    total
}

#[test]
fn blocking_tracking_and_transactions_survive_faults() {
    let count =
        setting("RINGLANE_SIM_SEEDS").unwrap_or(if cfg!(debug_assertions) { 10 } else { 200 });
    let total = run_seeds(setting("RINGLANE_SIM_FIRST").unwrap_or(1), count);
    println!("{count} seeds: {total:?}");
    if count >= 10 {
        assert_eq!(total.missing(), [""; 0], "these were never exercised");
    }
}

fn survive_faults_on_the_log(protocol: Protocol) {
    let count =
        setting("RINGLANE_SIM_SEEDS").unwrap_or(if cfg!(debug_assertions) { 7 } else { 500 });
    let first = setting("RINGLANE_SIM_FIRST").unwrap_or(1);
    let mut total = Coverage::default();
    for_seeds(first, count, |seed| World::run_cluster(seed, protocol), |seen| total.add(&seen));
    println!("{count} seeds: {total:?}");
    if count >= 7 {
        // Some features occur only with a few seeds, and any change of the timing moves them to others.
        for seed in first + count..first + count + 30 {
            if total.missing() == ["batch"] {
                break;
            }
            for_seeds(seed, 1, |seed| World::run_cluster(seed, protocol), |seen| total.add(&seen));
        }
        assert_eq!(total.missing(), ["batch"], "only coordinators batch their writes");
    }
}

#[test]
fn blocking_tracking_and_transactions_survive_faults_with_a_leader() {
    survive_faults_on_the_log(Protocol::Leader);
}

#[test]
fn blocking_tracking_and_transactions_survive_faults_with_groups() {
    survive_faults_on_the_log(Protocol::Groups);
}

#[test]
fn a_seed_repeats_exactly() {
    for seed in [1, 2] {
        assert_eq!(World::run(seed, None), World::run(seed, None));
    }
    for protocol in [Protocol::Leader, Protocol::Groups] {
        assert_eq!(World::run_cluster(1, protocol), World::run_cluster(1, protocol));
    }
}

#[test]
fn each_check_can_fail() {
    for (sabotage, complaint) in [
        (Sabotage::SplitTransactions, "Audit"),
        (Sabotage::PushTwice, "twice"),
        (Sabotage::DropJobs, "jobs are lost"),
        (Sabotage::IgnoreInvalidations, "stale"),
        (Sabotage::OverstateReplicas, "WAIT"),
        (Sabotage::CountTwice, "counts twice"),
    ] {
        let mut failures = (1..40).filter_map(|seed| World::run(seed, Some(sabotage)).err());
        assert!(failures.any(|why| why.contains(complaint)), "{sabotage:?} goes unnoticed");
    }
}
