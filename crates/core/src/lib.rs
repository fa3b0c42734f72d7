//! One core of a node, without I/O: its connections, blocked clients, subscriptions and quotas, its
//! queues to other cores and its links to other nodes.
//!
//! An I/O back end drives the [`CoreGroup`] of its thread, one event-loop iteration (*turn*) at a
//! time: the back end reports completions with [`CoreGroup::handle`], takes new operations from
//! [`CoreGroup::poll_output`], and sleeps no longer than [`CoreGroup::next_deadline`].
//! `ringlane-io` defines those types. The server's back end uses io_uring; the simulation's uses
//! memory, and so runs whole nodes deterministically.
//!
//! This crate is internal to Ringlane and has no stable API.

#![deny(missing_docs, unreachable_pub)]

pub mod audit;
mod backing;
pub mod balancer;
mod blocking;
mod checkpoint;
mod clients;
pub mod clock;
mod cluster_io;
mod commits;
pub mod condition;
mod connection;
mod connection_moves;
mod context;
mod core_conditions;
pub mod core_message;
mod core_state;
pub mod full_disk;
mod group;
mod held_sends;
mod hot_key_reports;
mod limits;
mod links;
mod maintenance_notifications;
pub mod manager_reports;
pub mod members;
pub mod mesh;
mod monitors;
mod node;
mod node_commands;
mod node_view;
mod outbound;
mod published_stats;
mod pubsub;
pub mod quota;
mod replicated_log;
mod scheduler;
mod script_sharing;
mod sending;
pub mod setup;
pub mod shared_backups;
pub mod shared_journal;
pub mod shared_replication;
pub mod shared_snapshots;
pub mod shared_users_file;
mod stats;
mod topology;
mod tracking;
mod transactions;
mod turn;
mod wait_queue;
mod watchers;

pub use checkpoint::{Checkpoint, Definitions};
pub use group::{CoreGroup, IdlePlan};
pub use links::NewLink;
pub use node::{NodeParts, SharedNode};
pub use turn::{Core, DRAIN_MAX, TurnOutcome};
