//! Lists and sets, packed and large, under all faults: see `workload/collections.rs`.
//!
//! ```text
//! RINGLANE_SIM_SEED=4711 RINGLANE_SIM_COLLECTIONS=1 cargo test --test sim one_seed -- --nocapture
//! ```

use crate::options::{Options, Sabotage};
use crate::world::World;
use crate::{run_seeds, setting};

pub fn with_collections(seed: u64) -> Options {
    Options { collections: true, shards: true, ..Options::of_seed(seed) }
}

#[test]
fn queues_and_sets_lose_and_double_nothing_acknowledged_whatever_fails() {
    let count =
        setting("RINGLANE_SIM_SEEDS").unwrap_or(if cfg!(debug_assertions) { 10 } else { 300 });
    let totals = run_seeds(setting("RINGLANE_SIM_FIRST").unwrap_or(1), count, with_collections).0;
    println!("{count} seeds: {totals:?}");
    assert!(totals.acknowledged > count * 50 && totals.crashes > 0 && totals.joins > 0);
    assert!(totals.transactions > count && totals.undone > 0 && totals.collections_copied > count);
}

#[test]
fn without_faults_hardly_a_collection_is_copied() {
    let calm = |seed| Options { collections: true, shards: true, ..Options::without_faults(seed) };
    let totals = run_seeds(1, if cfg!(debug_assertions) { 4 } else { 40 }, calm).0;
    println!("{totals:?}");
    assert!(totals.acknowledged > 1000 && totals.unclear * 500 < totals.acknowledged);
    assert!(totals.collections_copied * 100 < totals.acknowledged, "{totals:?}");
}

fn is_caught(sabotage: Sabotage) {
    let run =
        |seed| World::run(seed, Options { sabotage: Some(sabotage), ..with_collections(seed) });
    println!("{}", (1..100).find_map(|seed| run(seed).err()).expect("it is found out"));
}

#[test]
fn an_amendment_of_another_version_is_caught() {
    is_caught(Sabotage::IgnoreBases);
}

#[test]
fn an_amendment_that_is_made_twice_is_caught() {
    is_caught(Sabotage::AmendTwice);
}

#[test]
fn replicas_that_draw_for_themselves_are_caught() {
    is_caught(Sabotage::LeaveChanceToReplicas);
}

#[test]
fn a_copy_that_lacks_pieces_is_caught() {
    is_caught(Sabotage::SkipPieces);
}
