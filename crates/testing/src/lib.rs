//! Naive reference models and I/O-free parts of a node, for property tests and fuzzing.
//!
//! This crate is not part of the product. It is internal to Ringlane and has no stable API.

#![deny(missing_docs, unreachable_pub)]

pub mod back_end;
pub mod collection_model;
#[cfg(test)]
mod eviction;
pub mod linearizability;
pub mod network;
pub mod node;
pub mod power_cuts;
pub mod shard_model;
pub mod store_differential;
