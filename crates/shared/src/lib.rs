//! What the cores of a node share with each other and with its other threads: the clock, quotas, and
//! the queues and records of rare work. Each part stands alone, and `ringlane-core` combines them.
//!
//! This crate is internal to Ringlane and has no stable API.

#![deny(missing_docs, unreachable_pub)]

pub mod audit;
pub mod clock;
pub mod published_stats;
pub mod quota;
pub mod register;
pub mod sampler;
pub mod shared_backups;
pub mod shared_journal;
pub mod shared_snapshots;
pub mod shared_users_file;
pub mod watchers;
