//! Statistics and latency of a node, and their output as `stats`, `INFO`, JSON and Prometheus text.
//!
//! This crate is internal to Ringlane and has no stable API.

#![deny(missing_docs, unreachable_pub)]

pub mod faults;
pub mod latency;
pub mod stats;
