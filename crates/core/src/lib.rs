//! One core of a node, without I/O: its connections, blocked clients, subscriptions and quotas, its
//! queues to other cores and its links to other nodes.
//!
//! A back end drives a [`Core`] turn by turn: it reports completions with [`Core::handle`], takes
//! new operations from [`Core::poll_output`], and sleeps no longer than [`Core::next_deadline`].
//! `ringlane-io` defines those types. The server's back end uses io_uring; the simulation's uses
//! memory, and so runs whole nodes deterministically.
//!
//! This crate is internal to Ringlane and has no stable API.

#![deny(missing_docs, unreachable_pub)]

pub mod audit;
pub mod clock;
mod cluster_io;
mod connection;
mod connection_memory;
mod connection_table;
pub mod core_message;
mod core_state;
mod eof_probe;
pub mod full_disk;
mod held_sends;
mod links;
pub mod members;
pub mod mesh;
mod node;
mod outbound;
mod pending;
mod poll_policy;
pub mod quota;
mod ready_lists;
mod sampler;
mod sending;
pub mod setup;
pub mod shared_journal;
pub mod shared_snapshots;
mod topology;
mod transport;
mod turn;
mod watchers;

pub use links::NewLink;
pub use node::{NodeParts, SharedNode};
pub use turn::{Core, IdlePlan, TurnOutcome};
