//! The values that describe a cluster: identities, versions, quorums, settings and status.
//!
//! Settings, statistics and tools need these without the logic that acts on them.
//!
//! This crate is internal to Ringlane and has no stable API.

#![deny(missing_docs, unreachable_pub)]

pub mod breaker;
pub mod counters;
pub mod fingerprint;
pub mod flushed;
pub mod identity;
pub mod keys;
pub mod link;
pub mod mode;
pub mod node_condition;
pub mod node_usage;
pub mod position;
pub mod quorum;
pub mod record;
pub mod recovery_metadata;
pub mod settings;
pub mod status;
pub mod term;
pub mod version;
