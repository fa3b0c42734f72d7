//! Naive models of what the product does, and parts of a node without I/O, for property tests and
//! fuzzing. No part of the product.
//!
//! This crate is internal to Ringlane and has no stable API.

#![deny(missing_docs, unreachable_pub)]

pub mod collection_model;
#[cfg(test)]
mod eviction;
pub mod linearizability;
pub mod node;
pub mod power_cuts;
pub mod shard_model;
pub mod store_differential;
