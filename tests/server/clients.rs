//! Tests real client libraries: each script in `tests/clients` starts the real server and checks
//! the results.
//!
//! A script whose client is not installed exits with code 77, which counts as a missing
//! requirement. `RINGLANE_CLIENTS=required` makes that a failure for these tests alone.

use std::process::Command;

use ringlane_harness::requirements::run_script;
use ringlane_harness::{binary, repository, require, skip_unless};

fn script(name: &str) -> Result<(), String> {
    let mut script = Command::new("python3");
    run_script(script.arg(repository().join("tests/clients").join(name)).arg(binary()))
}

fn run(name: &str) {
    let outcome = script(name);
    if std::env::var("RINGLANE_CLIENTS").as_deref() == Ok("required") {
        assert_eq!(outcome, Ok(()), "{name}");
    }
    require!(outcome, "the client of {name}");
}

#[test]
#[ignore = "takes long: .ci/run slow"]
fn a_source_tree_survives_pymemcache_and_libmemcached() {
    run("tree.py");
}

#[test]
fn clients_of_the_classic_binary_protocol_get_right_answers() {
    run("binary.py");
}

#[test]
fn memjs_gets_right_answers() {
    run("memjs.py");
}

#[test]
fn the_client_memcached_of_node_gets_right_answers() {
    run("memcached_js.py");
}

#[test]
fn libmemcacheds_tools_pass_their_own_tests() {
    run("tools.py");
}

#[test]
fn redis_py_gets_right_answers_beside_a_memcached_client() {
    run("redis_py.py");
}

#[test]
fn redis_py_publishes_and_subscribes() {
    run("redis_channels.py");
}

#[test]
fn javascript_clients_of_redis_get_right_answers() {
    run("redis_js.py");
}

#[test]
#[ignore = "takes long: .ci/run slow"]
fn redis_py_chooses_nodes_by_slots() {
    run("redis_cluster_py.py");
}

#[test]
#[ignore = "full tier: the cluster tests check the same slot map"]
fn cluster_clients_read_from_replica_ports() {
    run("redis_cluster_replicas.py");
}

#[test]
fn sentinel_clients_leave_a_master_that_hangs_or_is_killed() {
    run("sentinel.py");
}

#[test]
fn redis_py_follows_announcements_of_a_drain() {
    run("redis_maintenance.py");
}

#[test]
#[ignore = "takes long: .ci/run slow"]
fn javascript_clients_and_redis_cli_choose_nodes_by_slots() {
    run("redis_cluster_js.py");
}

#[test]
fn go_redis_does_its_everyday_work_and_outlives_a_kill() {
    run("everyday_go.py");
}

#[test]
#[ignore = "full tier: compiles the client"]
fn redis_rs_does_its_everyday_work_and_outlives_a_kill() {
    run("everyday_rust.py");
}

#[test]
fn hiredis_does_its_everyday_work_and_outlives_a_kill() {
    run("everyday_c.py");
}

#[test]
#[ignore = "takes long: .ci/run slow"]
fn ioredis_and_node_redis_do_their_everyday_work_and_outlive_a_kill() {
    run("everyday_js.py");
}

#[test]
fn redis_py_does_its_everyday_work_and_outlives_a_kill() {
    run("everyday_python.py");
}

#[test]
#[ignore = "takes long: .ci/run slow"]
fn the_command_line_tools_of_redis_and_valkey_work() {
    run("redis_tools.py");
}

#[test]
fn memtier_loads_without_errors_if_it_is_installed() {
    // No package registry has memtier_benchmark.
    skip_unless!(script("memtier.py"), "memtier_benchmark");
}

#[test]
fn web_frameworks_keep_their_caches_here() {
    run("frameworks.py");
}

#[test]
#[ignore = "full tier: job queue framework"]
fn celery_does_each_task_once_although_a_worker_is_killed() {
    run("jobs_celery.py");
}

#[test]
#[ignore = "full tier: job queue framework"]
fn rq_does_each_job_once() {
    run("jobs_rq.py");
}

#[test]
#[ignore = "full tier: job queue framework"]
fn sidekiq_does_each_job_once() {
    run("jobs_sidekiq.py");
}

#[test]
#[ignore = "full tier: job queue framework"]
fn bullmq_does_each_job_once_and_tells_of_it() {
    run("jobs_bullmq.py");
}

#[test]
fn locks_exclude_and_rate_limits_hold() {
    run("locks_and_limits.py");
}

#[test]
#[ignore = "full tier: a million members"]
fn a_million_players_have_their_ranks() {
    run("leaderboard.py");
}

#[test]
#[ignore = "full tier: Django's own test suite"]
fn djangos_own_tests_of_its_caches_pass() {
    run("django_suite.py");
}

#[test]
fn clients_of_every_protocol_log_in() {
    run("logins.py");
}

#[test]
fn the_examples_of_the_readme_and_the_manual_work() {
    run("readme.py");
}

#[test]
fn clients_that_verify_certificates_are_served_over_tls() {
    run("tls.py");
}

#[test]
fn pylibmc_is_served_through_a_tunnel_that_verifies_certificates() {
    run("tunnel.py");
}

#[test]
#[ignore = "full tier: starts a browser"]
fn the_console_works_in_a_browser() {
    run("console.py");
}

#[test]
fn applications_meet_no_limit_on_a_node_without_flags() {
    run("redis_limits.py");
}

#[test]
fn a_cluster_looks_like_one_redis_server() {
    run("redis_one_server.py");
}

#[test]
fn random_commands_get_the_replies_of_valkey() {
    run("differential_test.py");
}

#[test]
#[ignore = "takes long: .ci/run slow"]
fn a_follower_has_every_random_write_to_redis_and_valkey() {
    run("following_test.py");
}

#[test]
#[ignore = "full tier: seventeen libraries on one node and on three"]
fn applications_on_real_libraries_run_unmodified() {
    run("applications.py");
}
