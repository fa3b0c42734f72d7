//! The replicated log of stores and sharded stores, as state machines without I/O, clocks or timers. The
//! leader of a group executes its requests, and the followers apply the journal records.
//!
//! ```text
//! leader     core --changes--> Batch --entry--> Replica --> Stream
//!             ^--------commit-- Service <--------'            |
//! follower   core <--records-- Applier <------- Replica <-- Stream
//! ```
//!
//! | Module | Job |
//! | --- | --- |
//! | [`protocol`] | One group's replica: elections, commits and copies |
//! | [`succession`] | Which terms a node proposes: failovers, members, splits and merges |
//! | [`replicator`] | Runs all replicas of a node, on its first core |
//! | [`shared`], [`cores`], [`commits`] | The orders and reports between the replicator and the cores |
//! | [`checkpoint`] | What a replica stores beside its keys |
//! | [`host`] | What `ringlane-core` provides |
//! | `legacy` | Takes over the keys of the strict protocol of 0.2.0 |
//!
//! `crates/replication/README.md` states the protocol and why it is safe.
//!
//! This crate is internal to Ringlane and has no stable API.

#![deny(missing_docs, unreachable_pub)]

pub mod checkpoint;
pub mod commits;
pub mod cores;
pub mod divider;
pub mod host;
mod legacy;
pub mod protocol;
pub mod replicator;
pub mod shared;
pub mod succession;
