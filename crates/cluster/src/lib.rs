//! What every kind of cluster shares: gossip, the agreed roster, and the links between nodes.
//!
//! Everything here is a state machine over events, bytes and a given time. Sockets, clocks and
//! randomness live outside, so a simulated cluster runs the same code as a real one.
//!
//! This crate is internal to Ringlane and has no stable API.

#![deny(missing_docs, unreachable_pub)]

pub mod affiliation;
pub mod dialler;
pub mod flow;
pub mod frame;
pub mod handshake;
pub mod hedge_delay;
pub mod manager;
pub mod manager_notice;
pub mod membership;
pub mod message;
pub mod promises;
pub mod roster;
pub mod roster_consensus;
pub mod silences;
pub mod timescale;
pub mod view;
