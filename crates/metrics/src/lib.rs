//! Statistics and latency of a node, and their output as `stats`, `INFO`, JSON and Prometheus text.

#![deny(missing_docs, unreachable_pub)]

pub mod latency;
pub mod stats;
