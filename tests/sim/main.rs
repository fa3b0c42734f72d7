//! Deterministic simulation of whole clusters on a virtual clock and a hostile network.
//!
//! Each seed creates a world of a few nodes with their real cluster managers, coordinators,
//! rosters, rings, hints and frames. Only sockets and clocks are simulated. Messages are lost,
//! delayed, reordered and duplicated. Nodes are cut off in one or both directions, pause, crash,
//! restart without data or with data of any age, join and leave. Clocks differ by seconds. Clients
//! record their requests and replies, and each reply is checked against everything that was
//! acknowledged before its request began. Then the faults end, and all replicas must converge
//! within a minute.
//!
//! ```text
//! RINGLANE_SIM_SEEDS=100000 cargo test --profile sim --test sim -- --nocapture
//! RINGLANE_SIM_SEED=4711 cargo test --test sim one_seed -- --nocapture
//! RINGLANE_SIM_SEED=4711 RINGLANE_SIM_TRANSACTIONS=1 cargo test --test sim one_seed -- --nocapture
//! RINGLANE_SIM_SEED=4711 RINGLANE_SIM_DATA=1 cargo test --test sim one_seed -- --nocapture
//! RINGLANE_SIM_OUTAGES=1000 cargo test --profile sim --test sim no_deleted_key
//! RINGLANE_SIM_NODES=100 cargo test --profile sim --test sim a_large_cluster -- --nocapture
//! ```

mod atomicity;
mod checks;
mod clocks;
mod collections;
mod disk;
mod engine;
mod journal;
mod network;
mod node;
mod nodes;
mod options;
mod shelf;
mod slices;
mod store;
mod timeline;
mod workload;
mod world;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicU64, Ordering};

use options::{Options, Sabotage, Stats};
use ringlane_seeded::{cases, setting};
use world::World;

/// Runs the worlds of coordinators that these seeds describe.
fn run_seeds(first: u64, count: u64, options: impl Fn(u64) -> Options + Sync) -> Totals {
    let mut totals = Totals::default();
    for_seeds(first, count, |seed| World::run(seed, options(seed)), |stats| totals.add(&stats));
    totals
}

/// Runs seeds on all CPUs; panics if one fails. `RINGLANE_SIM_KEEP_GOING=1` lists all that do.
fn for_seeds<T>(
    first: u64,
    count: u64,
    run: impl Fn(u64) -> Result<T, String> + Sync,
    add: impl FnMut(T) + Send,
) {
    let next = AtomicU64::new(first);
    let keeps_going = setting("RINGLANE_SIM_KEEP_GOING").is_some();
    let add = std::sync::Mutex::new(add);
    let failed = std::sync::Mutex::new(None);
    std::thread::scope(|scope| {
        for _ in 0..std::thread::available_parallelism().map_or(1, |n| n.get()) {
            scope.spawn(|| {
                while keeps_going || failed.lock().unwrap().is_none() {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if seed >= first + count {
                        return;
                    }
                    let run = AssertUnwindSafe(|| run(seed));
                    match catch_unwind(run).unwrap_or_else(|_| Err("a panic".into())) {
                        Ok(stats) => add.lock().unwrap()(stats),
                        Err(why) => {
                            println!("seed {seed}: {why}");
                            *failed.lock().unwrap() = Some((seed, why));
                        }
                    }
                }
            });
        }
    });
    if let Some((seed, why)) = failed.into_inner().unwrap() {
        panic!(
            "seed {seed}: {why}\nrepeat: RINGLANE_SIM_SEED={seed} cargo test --test sim one_seed"
        );
    }
}

/// What all runs together have exercised.
#[derive(Debug, Default)]
struct Totals(Stats);

impl Totals {
    fn add(&mut self, stats: &Stats) {
        self.0.add(stats);
    }
}

#[test]
fn acknowledged_writes_survive_and_replicas_converge() {
    let count =
        setting("RINGLANE_SIM_SEEDS").unwrap_or(if cfg!(debug_assertions) { 60 } else { 1000 });
    let first = setting("RINGLANE_SIM_FIRST").unwrap_or(1);
    let totals = run_seeds(first, count, Options::of_seed).0;
    println!("{count} seeds: {totals:?}");
    // A run that exercised nothing proves nothing.
    assert!(totals.acknowledged > count * 50, "too little was acknowledged");
    for (what, times) in [
        ("crashes", totals.crashes),
        ("partitions", totals.partitions),
        ("lost links", totals.resets),
        ("refused connections", totals.refused),
        ("joins", totals.joins),
        ("leaves", totals.leaves),
        ("reads hedged", totals.hedged),
        ("hints handed over", totals.hints),
        ("read repairs", totals.repairs),
        ("records filled", totals.filled),
        ("lost frames", totals.lost),
        ("duplicated frames", totals.duplicated),
        ("waits for room on a link", totals.congested),
        ("reads put off", totals.put_off),
        ("versions refused", totals.versions_refused),
        ("flushes of a database", totals.flushes),
        ("reads under a lease", totals.leased_reads),
        ("leases revoked", totals.leases_revoked),
        ("promotions", totals.promotions),
    ] {
        assert!(times > 0, "no {what} in {count} seeds");
    }
    assert!(totals.crashes_beyond > 0 || count < 1000, "no node died beside a replaced one");
    assert!(totals.redundant > 0 || count < 1000, "no node returned after it was forgotten");
}

#[test]
fn promises_hold_while_the_quorums_change() {
    let count = setting("RINGLANE_SIM_SEEDS").unwrap_or(100) / 10;
    let options = |seed| Options { changes_quorums: true, ..Options::of_seed(seed) };
    let totals = run_seeds(1, count, options).0;
    assert!(totals.quorum_changes > count && totals.acknowledged > count * 50, "{totals:?}");
}

#[test]
fn no_two_steps_of_a_contended_counter_lead_to_the_same_number() {
    let count = setting("RINGLANE_SIM_SEEDS").unwrap_or(if cfg!(debug_assertions) {
        cases(4, 20)
    } else {
        300
    });
    let contended = |seed| Options { contention: true, ..Options::without_faults(seed) };
    let totals = run_seeds(1, count, contended).0;
    assert!(totals.acknowledged > count * 50 && totals.retries > 0, "{totals:?}");
}

fn with_data(seed: u64) -> Options {
    Options { keeps_data: true, ..Options::of_seed(seed) }
}

#[test]
fn promises_hold_when_nodes_return_with_data_of_any_age_and_the_power_fails() {
    let count =
        setting("RINGLANE_SIM_SEEDS").unwrap_or(if cfg!(debug_assertions) { 20 } else { 500 });
    let totals = run_seeds(setting("RINGLANE_SIM_FIRST").unwrap_or(1), count, with_data).0;
    println!("{count} seeds: {totals:?}");
    assert!(totals.acknowledged > count * 50 && totals.restored > count);
    assert!(totals.power_cuts > 0 && totals.crashes > 0);
    // Regression seed: a node that was cut off must not bootstrap a second cluster based on
    // outdated reports of the other nodes.
    run_seeds(4464, 1, with_data);
}

#[test]
fn promises_hold_when_nodes_return_without_one_of_their_cores() {
    let count =
        setting("RINGLANE_SIM_SEEDS").unwrap_or(if cfg!(debug_assertions) { 10 } else { 200 });
    let options = |seed| Options { cores: 2, loses_cores: true, ..with_data(seed) };
    let totals = run_seeds(setting("RINGLANE_SIM_FIRST").unwrap_or(1), count, options).0;
    assert!(totals.restored > count && totals.crashes > 0, "{totals:?}");
}

#[test]
#[ignore = "takes long: .ci/run sim"]
fn logs_that_all_lose_acknowledged_writes_are_caught() {
    let sabotage = Some(Sabotage::SyncNothing);
    let run = |seed| World::run(seed, Options { sabotage, ..with_data(seed) });
    // Few seeds catch this, so the search starts with one that is known to.
    let mut seeds = std::iter::once(88).chain(1..100);
    println!("{}", seeds.find_map(|seed| run(seed).err()).expect("it is found out"));
}

fn with_transactions(seed: u64) -> Options {
    Options { transactions: true, ..Options::of_seed(seed) }
}

#[test]
fn transactions_keep_one_order_and_their_conditions_whatever_fails() {
    let count =
        setting("RINGLANE_SIM_SEEDS").unwrap_or(if cfg!(debug_assertions) { 20 } else { 300 });
    let first = setting("RINGLANE_SIM_FIRST").unwrap_or(1);
    let totals = run_seeds(first, count, with_transactions).0;
    println!("{count} seeds: {totals:?}");
    assert!(totals.transactions > count * 20 && totals.crashes > 0 && totals.joins > 0);
}

#[test]
#[ignore = "takes long: .ci/run sim"]
fn transactions_on_the_same_keys_take_place_whole_beside_other_writes() {
    let calm = |seed| Options { transactions: true, ..Options::without_faults(seed) };
    let totals = run_seeds(1, if cfg!(debug_assertions) { 10 } else { 100 }, calm).0;
    println!("{totals:?}");
    assert!(totals.transactions > 1000 && totals.unclear * 500 < totals.transactions);
}

#[test]
fn a_transaction_that_replicas_apply_in_part_is_caught() {
    let sabotage = Some(Sabotage::SendHalfTransactions);
    let run = |seed| World::run(seed, Options { sabotage, ..with_transactions(seed) });
    println!("{}", (1..100).find_map(|seed| run(seed).err()).expect("it is found out"));
}

#[test]
fn one_seed() {
    let seed = setting("RINGLANE_SIM_SEED").unwrap_or(1);
    let mut options = match setting("RINGLANE_SIM_COLLECTIONS") {
        Some(2) => collections::with_long_elements(seed),
        Some(_) => collections::with_collections(seed),
        None => Options::of_seed(seed),
    };
    options.transactions = setting("RINGLANE_SIM_TRANSACTIONS").is_some();
    options.keeps_data = setting("RINGLANE_SIM_DATA").is_some();
    options.trace = setting("RINGLANE_SIM_TRACE").is_some();
    match World::run(seed, options) {
        Ok(stats) => println!("seed {seed}: {stats:?}"),
        Err(why) => panic!("seed {seed}: {why}"),
    }
}

/// Rare faults that only one seed in thousands has shown, each mended since.
#[test]
fn seeds_that_failed_once_pass() {
    // 5422: a node that rejoined did not probe the last other member, which then ended: both never met again.
    // 42580: a restarted node took holders it had not heard of for long dead, and did not wait for them.
    // 92030: a write that a new view interrupted was repeated under an older version.
    // 22889, 23007: members that had seemed dead for a moment were forgotten all at once, for lost tombstones.
    for seed in [5422, 22889, 23007, 42580, 92030] {
        if let Err(why) = World::run(seed, Options::of_seed(seed)) {
            panic!("seed {seed}: {why}");
        }
    }
}

#[test]
fn equal_seeds_give_equal_runs() {
    for seed in 1..4 {
        let run = || World::run(seed, Options::of_seed(seed)).map(|stats| format!("{stats:?}"));
        assert_eq!(run(), run(), "seed {seed}");
    }
}

/// Whether the simulation finds a broken rule within a few hundred seeds.
fn is_caught(sabotage: Sabotage) -> bool {
    (1..400).any(|seed| {
        let options = Options { sabotage: Some(sabotage), ..Options::of_seed(seed) };
        match World::run(seed, options) {
            Ok(_) => false,
            Err(why) => {
                println!("{sabotage:?} is caught by seed {seed}: {why}");
                true
            }
        }
    })
}

#[test]
fn a_write_counted_before_it_is_applied_is_caught() {
    assert!(is_caught(Sabotage::AcknowledgeWithoutApplying));
}

#[test]
fn a_tombstone_dropped_early_is_caught() {
    assert!(is_caught(Sabotage::DropTombstones));
}

#[test]
fn repairs_and_hints_that_never_arrive_are_caught() {
    assert!(is_caught(Sabotage::SkipRepair));
}

#[test]
fn a_hedge_that_is_answered_without_a_quorum_is_caught() {
    assert!(is_caught(Sabotage::TrustHedges));
}

#[test]
fn a_write_that_does_not_wait_for_a_lease_is_caught() {
    assert!(is_caught(Sabotage::ShortenGrants));
}

#[test]
fn a_repeated_set_that_takes_place_twice_is_caught() {
    assert!(is_caught(Sabotage::UnfixVersions));
}

/// Plays an outage with many seeds, and with a broken rule that one of the first must find out.
fn withstands(
    outage: impl Fn(u64, Option<Sabotage>) -> Result<(), String>,
    sabotage: Option<Sabotage>,
) {
    let end =
        setting("RINGLANE_SIM_OUTAGES").unwrap_or(if cfg!(debug_assertions) { 5 } else { 100 });
    for seed in 1..end {
        outage(seed, None).unwrap_or_else(|why| panic!("seed {seed}: {why}"));
    }
    if sabotage.is_some() {
        println!(
            "{}",
            (1..10).find_map(|seed| outage(seed, sabotage).err()).expect("it is found out")
        );
    }
}

#[test]
fn no_key_loses_its_quorum_with_a_zone() {
    withstands(World::lose_a_zone, Some(Sabotage::HideZones));
}

#[test]
fn a_drain_loses_no_key() {
    withstands(World::drain, Some(Sabotage::SendNoCopies));
}

#[test]
fn a_minority_shows_stale_values_only_when_asked() {
    withstands(|seed, _| World::read_in_a_minority(seed), None);
}

#[test]
fn a_node_that_outlives_tombstones_restores_no_key() {
    withstands(World::outlive_tombstones, Some(Sabotage::HideLostTombstones));
}

#[test]
fn no_deleted_key_comes_back_with_a_node() {
    withstands(World::return_with_deleted_keys, Some(Sabotage::TrustOldData));
}

#[test]
#[ignore = "takes long: .ci/run sim"]
fn a_minority_decides_nothing_however_long_it_is_cut_off_and_whoever_restarts() {
    withstands(|seed, _| World::outlast_a_partition(seed), None);
}

#[test]
fn clusters_stay_apart_when_an_address_is_reused() {
    withstands(|seed, _| World::reuse_an_address(seed), None);
}

#[test]
fn a_rolling_restart_keeps_the_only_copies() {
    withstands(World::restart_in_turn, Some(Sabotage::SendNoCopies));
}

#[test]
fn a_cluster_that_is_stopped_and_started_has_all_acknowledged_writes() {
    withstands(World::stop_and_start_all, Some(Sabotage::ForgetMembers));
}

#[test]
fn a_node_that_has_lost_a_core_does_not_stand_for_its_writes() {
    withstands(World::found_without_a_core, Some(Sabotage::HideLostCores));
}

#[test]
fn no_deleted_key_comes_back_when_its_only_tombstone_is_lost_with_a_core() {
    withstands(World::lose_the_only_tombstones, Some(Sabotage::HideLostCores));
}

#[test]
fn no_set_waits_for_a_stopped_coordinator() {
    withstands(|seed, _| World::write_past_a_stopped_node(seed), None);
}

#[test]
fn no_delete_waits_for_a_stopped_coordinator_or_takes_place_twice() {
    withstands(World::delete_past_a_stopped_node, Some(Sabotage::UnfixVersions));
}

#[test]
fn tombstones_go_early_only_when_all_replicas_have_them() {
    for seed in 1..3 {
        World::release_tombstones(seed, None).unwrap_or_else(|why| panic!("seed {seed}: {why}"));
    }
    let hidden = World::release_tombstones(1, Some(Sabotage::HideMissedReplicas));
    println!("{}", hidden.expect_err("it is found out"));
}

#[test]
fn tombstones_that_have_gone_early_stay_away() {
    for seed in 1..4 {
        World::release_tombstones_for_good(seed).unwrap_or_else(|why| panic!("seed {seed}: {why}"));
    }
}

#[test]
fn a_large_cluster_gossips_little_and_agrees_soon() {
    let nodes =
        setting("RINGLANE_SIM_NODES").unwrap_or(if cfg!(debug_assertions) { 10 } else { 20 });
    let phases = World::grow_large(1, nodes as usize).unwrap_or_else(|why| panic!("{why}"));
    phases.iter().for_each(|phase| println!("{phase:?}"));
    for phase in phases {
        assert!(phase.took.as_secs() < 10 && phase.decisions <= 2 * nodes, "{}", phase.name);
        // A node sends its status to all other nodes every second, and receives the roster with
        // each decision.
        let bytes = phase.bytes_per_second * phase.lasted.as_millis() as u64 / 1000;
        let bytes_max = nodes * (200 * (phase.lasted.as_secs() + 1) + 500 * phase.decisions);
        assert!(bytes < bytes_max, "{}", phase.name);
    }
}

/// Runs clusters in which one replica serves a read. Returns the number of keys found, or the first
/// failure.
fn seek_copies(seeds: std::ops::Range<u64>, sabotage: Option<Sabotage>) -> Result<u32, String> {
    let found = seeds.map(|seed| {
        World::seek_copies(seed, sabotage).map_err(|why| format!("seed {seed}: {why}"))
    });
    found.sum()
}

#[test]
fn every_node_finds_each_key_that_has_a_copy() {
    let count = if cfg!(debug_assertions) { 8 } else { 100 };
    let found = seek_copies(1..1 + count, None).unwrap_or_else(|why| panic!("{why}"));
    println!("{found} reads of {count} seeds found their keys");
}

#[test]
fn copies_of_a_dead_node_are_made_again_before_the_next_one_dies() {
    let count = if cfg!(debug_assertions) { 9 } else { 300 };
    for seed in 1..1 + count {
        let lost = World::lose_one_after_the_other(seed, None);
        lost.unwrap_or_else(|why| panic!("seed {seed}: {why}"));
    }
}

#[test]
fn copies_that_are_reported_and_not_made_are_missed() {
    let lose = |seed| World::lose_one_after_the_other(seed, Some(Sabotage::SendNoCopies));
    println!("{}", (1..10).find_map(|seed| lose(seed).err()).expect("it is found out"));
}

#[test]
fn no_acknowledged_write_is_lost_while_system_clocks_step() {
    let count = setting("RINGLANE_SIM_SEEDS").map_or(8, |seeds| seeds.div_ceil(10));
    run_seeds(1, count, |seed| Options {
        cluster_time: true,
        skew_max: 5000,
        ..Options::of_seed(seed)
    });
}

#[test]
fn nobody_waits_for_a_stopped_replica() {
    let count = if cfg!(debug_assertions) { 10 } else { 300 };
    for seed in 1..1 + count {
        World::read_past_a_stopped_node(seed).unwrap_or_else(|why| panic!("seed {seed}: {why}"));
    }
}

#[test]
fn a_copy_that_is_denied_is_missed() {
    let why = seek_copies(1..9, Some(Sabotage::DenyCopies)).expect_err("it is found out");
    println!("{why}");
}
