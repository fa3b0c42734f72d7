//! Strict serializability: the replies and messages that clients get equal those of some serial
//! order of whole commands, which respects real time and the order of each connection.
//!
//! Small groups of clients send every kind of request to the same three keys, while faults overlap
//! and the cluster changes size. A search then looks for a serial order of each group's history. A
//! request without a reply, or with a cluster error, may take effect once at any later time or
//! never. Nothing else is excused: a job that vanishes needs a pop that could have taken it.
//!
//! Elle infers dependencies between transactions instead of searching, which scales to long
//! histories but cannot order overwrites, deletions and increments of one key. Here the histories
//! are short, so the search is exact.

mod anomalies;
mod cases;
mod model;
mod plan;
mod player;
#[cfg(feature = "server")]
mod processes;
mod requests;
mod simulated;

use ringlane_harness::cpu;

use crate::explore::{Check, explore};
use simulated::Simulated;

/// What every run must exercise: commands that succeeded, and the forms of request.
const EXERCISED: &str = "GET SET SETNX GETDEL DEL INCR APPEND MGET MSET EXISTS RPUSH LPOP LRANGE \
    LMOVE RENAME BLPOP PUBLISH EXEC WATCH EVAL pipeline message";

/// Runs a check, which must exercise `expected`, and decide nineteen of twenty histories.
fn run<'e>(check: &impl Check, expected: impl IntoIterator<Item = &'e str>) {
    let report = explore(check);
    report.assert_covers(expected);
    println!("{:?}", report.counts);
    let undecided = report.counts.get("undecided history").copied().unwrap_or(0);
    println!("{undecided} of {} histories are undecided", report.counts["history"]);
    assert!(20 * undecided <= report.counts["history"]);
    let recalls = report.counts.get("recall").copied().unwrap_or(0);
    assert!(recalls <= 1 + report.counts["case"] / 100, "{recalls} departures had to be undone");
}

#[test]
fn one_node() {
    cpu::take_slot();
    let faults = ["Stall", "Crash", "Disconnect"];
    run(&Simulated::Node, EXERCISED.split(' ').chain(faults));
}

#[test]
#[ignore = "takes long: .ci/run slow"]
fn strict_cluster() {
    cpu::take_slot();
    let faults = "Stall Pause Reset Partition Cut Crash Disconnect Join Leave".split(' ');
    run(&Simulated::Cluster, EXERCISED.split(' ').chain(faults));
}

#[test]
fn replicated_log() {
    cpu::take_slot();
    let faults = "Stall Pause Reset Partition Cut Crash Disconnect Join Leave".split(' ');
    let more = ["Restart", "ClockStep", "Promote", "full copy", "partial copy"];
    run(&Simulated::Log, EXERCISED.split(' ').chain(faults).chain(more));
}

#[test]
fn faults_of_the_replicated_log() {
    cpu::take_slot();
    run(&Simulated::LogFaults, ["SET", "EXEC", "Crash", "Restart", "Partition"]);
}

#[test]
fn several_groups() {
    cpu::take_slot();
    let more = ["Crash", "Partition", "Join", "full copy", "split", "merge"];
    run(&Simulated::Groups, EXERCISED.split(' ').chain(more));
}

#[test]
fn faults_of_several_groups() {
    cpu::take_slot();
    run(
        &Simulated::GroupFaults,
        ["SET", "EXEC", "Crash", "Restart", "Partition", "split", "merge"],
    );
}

#[test]
fn rare_quorums_of_several_groups() {
    cpu::take_slot();
    run(&Simulated::RareQuorums, ["SET", "EXEC", "Crash", "Partition"]);
}

#[cfg(feature = "server")]
#[test]
fn one_real_node() {
    run(&processes::Real::Node, ["SET", "EXEC", "Crash"]);
}

#[cfg(feature = "server")]
#[test]
fn real_cluster() {
    run(&processes::Real::Cluster, ["SET", "EXEC", "Crash"]);
}

#[cfg(feature = "server")]
#[test]
fn real_replicated_log() {
    processes::Hosts::with(|hosts| run(&processes::Real::Log(hosts), ["SET", "EXEC", "Crash"]));
}

#[cfg(feature = "server")]
#[test]
fn several_real_groups() {
    processes::Hosts::with(|hosts| run(&processes::Real::Groups(hosts), ["SET", "EXEC", "Crash"]));
}
