//! A small blocking client of etcd's JSON gateway (version 3.4 and later), with leases, watches and
//! elections.
//!
//! Calls block for up to [`REQUEST_TIMEOUT`] per endpoint, so they belong on a thread that nothing
//! else waits for. An [`Election`] brings its own thread. Rejected alternative: a gRPC client, which
//! needs Tokio, HTTP/2 and a protobuf compiler for a few requests per second.
//!
//! At the level `trace`, the module `ureq_proto` logs every byte that it sends, including
//! passwords. A program's logger must leave that module out.
//!
//! This crate is internal to Ringlane and has no stable API.

use std::time::Duration;

mod client;
mod election;
mod error;
mod gateway;
mod lease;
mod options;
mod watch;

pub use client::{Client, Entries, Entry, LeaseId};
pub use election::{Election, Standing};
pub use error::Error;
pub use lease::Lease;
pub use options::{DEFAULT_PREFIX, Options};
pub use watch::Watch;

/// A lease expires this long after its last renewal.
pub const LEASE_TTL: Duration = Duration::from_secs(10);
/// Interval between renewals of a lease.
pub const RENEW_PERIOD: Duration = Duration::from_secs(3);
/// An endpoint that has not replied within this time is passed over.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
