//! Runs the replicas of one group on real shards, over a network and disks in memory.
//!
//! `history.rs` has the checks, `faults.rs` the seeded runs, and `cases.rs` the scripted ones.
//! `garbage.rs` sends one replica messages that no other would.
//!
//! ```text
//! RINGLANE_SEED=random RINGLANE_SIM_SEEDS=100000 cargo test --release -p ringlane-replication faults
//! ```

mod cases;
mod faults;
mod garbage;
mod history;
mod host;
mod network;
mod store;
mod world;
