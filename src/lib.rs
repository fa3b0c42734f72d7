//! Ringlane: a distributed in-memory cache server for Linux.
//!
//! One pinned executor per core owns one shard and nothing is shared. The crates below this one are
//! state machines over bytes, events and a given time; sockets, clocks, threads and tasks are in
//! `server` alone. `ARCHITECTURE.md` is the map. Modules are declared in dependency order.

#![deny(missing_docs, unreachable_pub)]

pub mod config;
pub mod latency;
pub mod stats;
pub mod steering;

#[cfg(feature = "server")]
pub mod server;
