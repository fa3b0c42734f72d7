//! The process harness of Ringlane's tests.
//!
//! [`Server`] starts one node and [`cluster::Cluster`] starts several. A node that does not start
//! fails the test. Every process is killed when its value is dropped, and its log is printed if the
//! test has failed. [`require!`] is the only way to skip a test.
//!
//! Ports, addresses and the slots of [`cpu`] are shared through files, so the harness works both
//! when each test is a process (nextest) and when tests are threads (`cargo test`).
//!
//! | variable | effect |
//! |---|---|
//! | `RINGLANE_BINARY` | The server to test, instead of the one that Cargo built. |
//! | `RINGLANE_PREVIOUS` | The server of the previous release, for the upgrade tests. |
//! | `RINGLANE_REQUIRE=all` | A missing requirement fails the test. |
//! | `RINGLANE_TEST_POSTGRESQL` | The version of PostgreSQL, instead of the newest. |
//! | `RINGLANE_TEST_THREADS=consolidated` | Servers may run several cores on one thread, as by default. |
//! | `RINGLANE_FIGURES=shown` | Limits on time and memory are not checked (sanitizer builds). |
//!
//! This crate is internal to Ringlane and has no stable API.

pub mod authority;
pub mod backup;
mod client;
pub mod cluster;
pub mod cpu;
pub mod etcd;
pub mod http;
pub mod network;
mod noise;
mod paths;
mod ports;
pub mod postgresql;
mod process;
mod receive;
pub mod reference;
pub mod requirements;
pub mod resp;
mod server;
mod shifted_clock;
mod speed;
pub mod steered_disk;
pub mod strace;
pub mod transcript;
pub mod users;
mod wait;

pub use client::Client;
pub use noise::{Noise, repeated};
pub use paths::{binary, private_file, profile_dir, repository, scratch_dir};
pub use ports::{free_port, free_ports, loopback};
pub use process::{Process, full_pipe, ringlane, ringlane_by, signal};
pub use receive::Receive;
pub use requirements::has_tool;
pub use server::Server;
pub use shifted_clock::ShiftedClock;
pub use speed::slowdown;
pub use wait::{PATIENCE, wait_for};

/// Whether tests check their limits on time and memory. `RINGLANE_FIGURES=shown` turns the checks
/// off for instrumented builds, which need more of both.
pub fn judges() -> bool {
    std::env::var("RINGLANE_FIGURES").as_deref() != Ok("shown")
}

/// Flags with which no core executes requests on another's shard, since each counts its own by prefix.
pub const THROUGH_THE_MESH: [&str; 2] = ["--prefix-delimiter", ":"];
