//! Ringlane: a distributed in-memory cache server for Linux.
//!
//! Each core owns one shard. A thread runs one or more cores in Ringlane's own event loop, on
//! io_uring or epoll. With io_uring, glommio starts these threads; it carries no I/O and schedules
//! no other task.
//!
//! This crate is the I/O shell: sockets, clocks, threads and tasks. The logic is in the
//! `ringlane-*` crates, which are internal; only the paths exported here are stable.
//! `ARCHITECTURE.md` gives an overview.

#![deny(missing_docs, unreachable_pub)]

#[doc(inline)]
pub use ringlane_admin::steering;
#[doc(inline)]
pub use ringlane_config as config;
#[doc(inline)]
pub use ringlane_metrics::{latency, stats};

#[cfg(feature = "server")]
pub mod server;
