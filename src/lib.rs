//! Ringlane: a distributed in-memory cache server for Linux.
//!
//! Each core runs one pinned executor that owns one shard. This crate is the I/O shell: sockets,
//! clocks, threads and tasks. The logic is in the `ringlane-*` crates, which are internal; only the
//! paths exported here are stable. `ARCHITECTURE.md` gives an overview.

#![deny(missing_docs, unreachable_pub)]

#[doc(inline)]
pub use ringlane_admin::steering;
#[doc(inline)]
pub use ringlane_config as config;
#[doc(inline)]
pub use ringlane_metrics::{latency, stats};

#[cfg(feature = "server")]
pub mod server;
