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
mod model;
mod plan;
mod player;
#[cfg(feature = "server")]
mod processes;
mod requests;
mod simulated;

use ringlane_harness::cpu;

use crate::explore::explore;
use simulated::Simulated;

/// What every run must exercise: commands that succeeded, and the forms of request.
const EXERCISED: &str = "GET SET SETNX GETDEL DEL INCR APPEND MGET MSET EXISTS RPUSH LPOP LRANGE \
    LMOVE RENAME BLPOP PUBLISH EXEC WATCH EVAL pipeline message";

#[test]
fn one_node() {
    cpu::take_slot();
    let faults = ["Stall", "Crash", "Disconnect"];
    explore(&Simulated::Node).assert_covers(EXERCISED.split(' ').chain(faults));
}

#[test]
fn strict_cluster() {
    cpu::take_slot();
    let faults = "Stall Pause Reset Partition Cut Crash Disconnect Join Leave".split(' ');
    explore(&Simulated::Cluster).assert_covers(EXERCISED.split(' ').chain(faults));
}

#[cfg(feature = "server")]
#[test]
fn one_real_node() {
    explore(&processes::Real::Node).assert_covers(["SET", "EXEC", "Crash"]);
}

#[cfg(feature = "server")]
#[test]
fn real_cluster() {
    explore(&processes::Real::Cluster).assert_covers(["SET", "EXEC", "Crash"]);
}
