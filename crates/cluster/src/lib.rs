//! Cluster logic: membership, replication and quorums.
//!
//! Everything here is a state machine over events, bytes and a given time. Sockets, clocks and
//! randomness live outside, so a simulated cluster runs the same code as a real one.
//!
//! This crate is internal to Ringlane and has no stable API.

#![deny(missing_docs, unreachable_pub)]

pub mod affiliation;
pub mod breaker;
pub mod coordinator;
pub mod delta;
mod delta_log;
pub mod dialler;
pub mod flow;
pub mod flushed;
pub mod frame;
pub mod handshake;
mod hedge_delay;
pub mod hints;
pub mod hot_keys;
pub mod identity;
mod key_map;
pub mod keys;
pub mod link;
pub mod manager;
pub mod manager_notice;
#[cfg(any(test, feature = "map-store"))]
pub mod map_store;
pub mod membership;
pub mod message;
pub mod node_condition;
pub mod node_usage;
pub mod peers;
pub mod promises;
pub mod quorum;
pub mod record;
pub mod recovery_metadata;
pub mod roster;
pub mod roster_consensus;
pub mod silences;
pub mod store;
pub mod succession;
mod timers;
pub mod timescale;
pub mod version;
pub mod view;
