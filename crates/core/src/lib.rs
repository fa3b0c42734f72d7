//! One core of a node, without I/O: its connections, blocked clients, subscriptions and quotas, its
//! queues to other cores and its links to other nodes.
//!
//! An I/O back end drives the [`ThreadCores`] of its thread, one event-loop iteration (*turn*) at a
//! time: the back end reports completions with [`ThreadCores::handle`], takes new operations from
//! [`ThreadCores::poll_output`], and sleeps no longer than [`ThreadCores::next_deadline`].
//! `ringlane-io` defines those types. The server's back end uses io_uring; the simulation's uses
//! memory, and so runs whole nodes deterministically.
//!
//! This crate is internal to Ringlane and has no stable API.

#![deny(missing_docs, unreachable_pub)]

mod blocking;
mod clients;
mod cluster_io;
mod connection;
mod context;
pub mod core_message;
mod core_state;
mod lendable;
mod limits;
mod links;
pub mod mesh;
mod monitors;
pub mod node;
mod node_commands;
mod outbound;
mod pubsub;
mod replication;
mod scheduler;
mod sending;
pub mod setup;
mod stats;
pub mod thread_cores;
mod tracking;
mod transactions;
mod turn;

pub use links::NewLink;
pub use node::{NodeParts, SharedNode};
pub use thread_cores::{IdlePlan, ThreadCores};
pub use turn::{Core, DRAIN_MAX, TurnOutcome};
