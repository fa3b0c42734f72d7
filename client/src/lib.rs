//! Client-side routing for Ringlane: maps each key to its node and core, and follows topology
//! changes.
//!
//! One seed address is enough: a node describes its cluster in its HELLO reply (`hello`), from
//! which a `routes::Layout` and its ring are built, and `discovery` keeps both up to date as nodes
//! join and leave. A client that looks up a key's endpoint in `routes::Routes` saves the hop
//! between nodes and, if nodes have a port per core, the hop between cores. Redis Cluster
//! topologies are followed in the same way, by their hash slots (`slots`).

#![deny(missing_docs, unreachable_pub)]

pub mod address;
pub mod discovery;
pub mod hello;
pub mod login;
pub mod resp;
pub mod routes;
pub mod slots;
