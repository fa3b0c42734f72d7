//! The data structures in a shard's memory: slab pages, the layout of items, the hash index, the
//! timing wheel and the eviction policies. `ringlane-shard` keeps them consistent with each other.
//!
//! This crate is internal to Ringlane and has no stable API.

#![deny(missing_docs, unreachable_pub)]

pub mod classes;
pub mod config;
pub mod deadline;
pub mod eviction;
pub mod flush;
pub mod index;
pub mod item;
pub mod keys_in_use;
pub mod pins;
pub mod pool;
pub mod prefetch;
pub mod region;
pub mod restart_metadata;
pub mod slab;
pub mod ttl_wheel;
