//! Simulates lists, sets, hashes and sorted sets, packed and large, under all faults. See
//! `workload/collections.rs`.
//!
//! ```text
//! RINGLANE_SIM_SEED=4711 RINGLANE_SIM_COLLECTIONS=1 cargo test --test sim one_seed -- --nocapture
//! ```
//!
//! With `=2` the elements are long. With `RINGLANE_SIM_DATA=1` nodes keep their data; see
//! `disk.rs`.

use crate::options::{Options, Sabotage};
use crate::workload::Shape;
use crate::world::World;
use crate::{run_seeds, setting};

pub fn with_collections(seed: u64) -> Options {
    Options { collections: true, shards: true, ..Options::of_seed(seed) }
}

pub fn with_long_elements(seed: u64) -> Options {
    let slice_work = (seed % 3 == 2).then_some(9);
    Options { long_elements: true, slice_work, ..with_collections(seed) }
}

fn with_data(seed: u64) -> Options {
    Options { keeps_data: true, long_elements: seed % 5 == 3, ..with_collections(seed) }
}

/// Runs `counts.0` seeds in a debug build and `counts.1` otherwise. Returns the number of seeds and
/// their statistics.
fn run(counts: (u64, u64), options: fn(u64) -> Options) -> (u64, crate::options::Stats) {
    let count = if cfg!(debug_assertions) { counts.0 } else { counts.1 };
    let count = setting("RINGLANE_SIM_SEEDS").unwrap_or(count);
    let totals = run_seeds(setting("RINGLANE_SIM_FIRST").unwrap_or(1), count, options).0;
    println!("{count} seeds: {totals:?}");
    (count, totals)
}

#[test]
fn long_answers_searches_and_removals_are_of_one_version_whatever_fails() {
    let (count, totals) = run((6, 60), with_long_elements);
    assert!(totals.replied_in_parts > count && totals.replied_later > count);
    assert!(totals.crashes > 0 && totals.collections_copied > 0);
}

#[test]
#[ignore = "takes long: .ci/run sim"]
fn collections_come_back_from_snapshots_logs_and_memory_of_any_age() {
    let (count, totals) = run((8, 100), with_data);
    assert!(totals.restored > count && totals.warm_starts > 0 && totals.power_cuts > 0);
}

#[test]
fn collections_lose_and_double_nothing_acknowledged_whatever_fails() {
    let (count, totals) = run((10, 300), with_collections);
    assert!(totals.acknowledged > count * 50 && totals.crashes > 0 && totals.joins > 0);
    assert!(totals.transactions > count && totals.undone > 0 && totals.collections_copied > count);
}

#[test]
#[ignore = "takes long: .ci/run sim"]
fn without_faults_hardly_a_collection_is_copied() {
    let calm = |seed| Options { collections: true, shards: true, ..Options::without_faults(seed) };
    let totals =
        run_seeds(1, if cfg!(debug_assertions) { ringlane_seeded::cases(2, 4) } else { 40 }, calm)
            .0;
    println!("{totals:?}");
    assert!(totals.acknowledged > 1000 && totals.unclear * 500 < totals.acknowledged);
    assert!(totals.collections_copied * 100 < totals.acknowledged, "{totals:?}");
}

fn is_caught_in(sabotage: Sabotage, options: impl Fn(u64) -> Options) {
    let run = |seed| World::run(seed, Options { sabotage: Some(sabotage), ..options(seed) });
    println!("{}", (1..100).find_map(|seed| run(seed).err()).expect("it is found out"));
}

fn is_caught(sabotage: Sabotage) {
    is_caught_in(sabotage, |seed| Options { shapes: &Shape::ALL[..2], ..with_collections(seed) });
}

#[test]
fn a_field_that_is_counted_twice_or_not_removed_is_caught() {
    for sabotage in [Sabotage::AmendTwice, Sabotage::SkipRemovals] {
        is_caught_in(sabotage, |seed| Options { shapes: &[Shape::Hash], ..with_collections(seed) });
    }
}

#[test]
fn a_sorted_set_that_is_popped_twice_or_keeps_a_range_is_caught() {
    for sabotage in [Sabotage::AmendTwice, Sabotage::SkipRemovals] {
        let shapes = &[Shape::Ranking];
        is_caught_in(sabotage, |seed| Options { shapes, ..with_collections(seed) });
    }
}

#[test]
fn a_long_answer_of_several_versions_is_caught() {
    is_caught_in(Sabotage::RereadParts, with_long_elements);
}

#[test]
fn snapshots_without_their_logs_are_caught() {
    let options = |seed| Options { keeps_memory: false, long_elements: false, ..with_data(seed) };
    is_caught_in(Sabotage::SkipLog, options);
}

#[test]
fn an_delta_of_another_version_is_caught() {
    is_caught(Sabotage::IgnoreBases);
}

#[test]
fn an_delta_that_is_made_twice_is_caught() {
    is_caught(Sabotage::AmendTwice);
}

#[test]
fn replicas_that_draw_for_themselves_are_caught() {
    is_caught(Sabotage::LeaveChanceToReplicas);
}

#[test]
#[ignore = "takes long: .ci/run sim"]
fn a_copy_that_lacks_pieces_is_caught() {
    is_caught(Sabotage::SkipPieces);
}
