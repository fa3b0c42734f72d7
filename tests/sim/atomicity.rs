//! Checks that multi-key writes are all-or-nothing under every fault. See `workload/transfers.rs`.
//!
//! ```text
//! RINGLANE_SIM_FIRST=4711 RINGLANE_SIM_SEEDS=1 RINGLANE_SIM_TRACE=1 cargo test --test sim atomicity
//! ```

use crate::options::{Options, Sabotage};
use crate::world::World;
use crate::{run_seeds, setting};

fn with_counters(seed: u64) -> Options {
    Options {
        transfers: true,
        keeps_data: seed % 2 == 1,
        limited_reads: false,
        trace: setting("RINGLANE_SIM_TRACE").is_some(),
        ..Options::of_seed(seed)
    }
}

fn with_lists(seed: u64) -> Options {
    let (keeps_memory, slice_work) = (seed % 4 == 1, (seed % 5 == 2).then_some(9));
    Options { collections: true, shards: true, keeps_memory, slice_work, ..with_counters(seed) }
}

fn with_clock_steps(seed: u64) -> Options {
    Options { cluster_time: true, skew_max: 5000, ..with_counters(seed) }
}

fn with_graceful_stops(seed: u64) -> Options {
    let usual = with_counters(seed);
    let nodes = usize::from(usual.replication.replicas()) + 2;
    Options { stops_early: true, nodes, keeps_data: false, ..usual }
}

fn audit(count: u64, options: fn(u64) -> Options) {
    let count = if cfg!(debug_assertions) { count / 20 } else { count };
    let count = setting("RINGLANE_SIM_SEEDS").unwrap_or(count);
    let totals = run_seeds(setting("RINGLANE_SIM_FIRST").unwrap_or(1), count, options).0;
    println!("{count} seeds: {totals:?}");
    assert!(totals.transactions > count * 20 && totals.recovered > 0 && totals.rolled_back > 0);
}

#[test]
#[ignore = "takes long: .ci/run sim"]
fn debits_equal_credits_whatever_fails() {
    audit(400, with_counters);
}

#[test]
fn each_job_is_in_exactly_one_list_whatever_fails() {
    audit(200, with_lists);
}

#[test]
fn clock_steps_change_no_total() {
    audit(100, with_clock_steps);
}

#[test]
fn graceful_stops_change_no_total() {
    audit(120, with_graceful_stops);
}

#[test]
fn a_transaction_commits_if_a_lost_replica_has_passed_on_one_of_its_keys() {
    run_seeds(6197, 1, with_counters);
}

#[test]
fn a_node_rejoins_with_data_from_before_the_cluster_shrank_to_two() {
    run_seeds(9317, 1, with_counters);
}

#[test]
fn a_second_bootstrap_from_the_same_data_erases_nothing() {
    // 30025: two nodes bootstrapped as a partition healed. 4181: one did as it resumed from a pause.
    run_seeds(30025, 1, with_counters);
    run_seeds(4181, 1, with_lists);
}

#[test]
fn a_stopping_cluster_accepts_no_writes_for_the_ranges_of_a_restarted_node() {
    run_seeds(24441, 1, with_counters);
    run_seeds(27641, 1, with_counters);
}

#[test]
fn outdated_undo_data_does_not_supersede_a_newer_record() {
    run_seeds(113_085, 1, with_counters);
}

#[test]
fn an_intent_is_rolled_back_after_a_power_cut_without_the_other_holder() {
    run_seeds(117_891, 1, with_counters);
}

#[test]
fn a_write_that_has_not_seen_an_intent_does_not_replace_one_of_its_keys() {
    run_seeds(145_044, 1, with_counters);
}

#[test]
fn a_record_in_a_reply_does_not_replace_a_key_of_an_intent() {
    run_seeds(302_447, 1, with_counters);
}

#[test]
fn a_restarted_node_issues_versions_above_those_in_its_log() {
    run_seeds(214_675, 1, with_counters);
}

#[test]
fn a_member_that_returns_with_an_old_snapshot_is_readmitted() {
    run_seeds(135_167, 1, with_counters);
}

#[test]
fn a_node_that_rejoins_without_data_waits_for_no_former_source() {
    run_seeds(901, 1, with_graceful_stops);
}

#[test]
fn a_late_join_request_does_not_add_a_stopped_node() {
    run_seeds(23442, 1, with_counters);
}

#[test]
fn discarded_data_does_not_block_the_admission_of_its_node() {
    run_seeds(25691, 1, with_counters);
}

#[test]
fn a_restarted_node_takes_no_reply_of_its_former_process() {
    run_seeds(445_002, 1, with_counters);
    run_seeds(454_794, 1, with_counters);
}

#[test]
fn an_unconfirmed_write_of_the_former_view_overwrites_no_transaction() {
    run_seeds(414_964, 1, with_counters);
}

#[test]
fn a_newer_write_that_precedes_an_intent_is_a_conflict_after_a_restart() {
    run_seeds(430_035, 1, with_counters);
}

#[test]
fn two_coordinators_that_hold_intents_of_each_other_both_roll_back() {
    run_seeds(450_431, 1, with_counters);
}

#[test]
fn a_member_of_two_returns_with_data_that_names_a_node_which_has_left() {
    run_seeds(453_229, 1, with_counters);
}

#[test]
fn a_power_cut_right_after_a_graceful_stop_needs_only_a_forget() {
    run_seeds(475_931, 1, with_counters);
}

#[test]
fn a_former_replica_keeps_its_records_for_a_node_that_returns_unsettled() {
    run_seeds(531_946, 1, with_counters);
}

#[test]
fn a_rival_bootstrap_copies_no_records_and_so_accepts_no_write() {
    run_seeds(502_391, 1, with_lists);
}

#[test]
fn a_rollback_never_drops_the_last_copy_of_a_record() {
    // 29: a committed intent lay under an aborted one. 98, 160 and 320: two aborted intents had
    // replaced all copies. 112 and 161: the only other replica had restarted empty.
    // 1937: all nodes restarted during a chain of intents. 7665 and 8181: the only replica with the
    // former record crashed. 6552 and 11397: all replicas had intents on the key.
    for seed in [29, 98, 112, 320, 1937, 6552, 7665, 8181, 11397] {
        run_seeds(seed, 1, with_counters);
    }
    run_seeds(160, 2, with_lists);
    run_seeds(2579, 1, with_lists);
}

#[test]
fn a_half_applied_transaction_fails_the_audit() {
    let sabotage = Some(Sabotage::SendHalfTransactions);
    for options in [with_counters, with_lists] {
        let run = |seed| World::run(seed, Options { sabotage, ..options(seed) }).err();
        assert!((1..100).filter_map(run).any(|why| why.contains("Audit")));
    }
}
