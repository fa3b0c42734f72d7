//! Runs the replicated log on a node: the leader executes as a standalone node does, and the followers
//! apply its write-ahead log records. All keys form one group.
//!
//! ```text
//! leader     LogCore --changes--> Batch --entry--> Replica --> Stream
//!               ^--------commit-- Service <--------'              |
//! follower   LogCore <--records-- Store <--------- Replica <-- Stream
//! ```
//!
//! Each core has a [`LogCore`], and a [`Forwarder`] for the commands of followers' clients. The first core
//! also runs the [`Replicator`], which owns the other parts.
//! `docs/internals/replicated-log.md` states the protocol.

mod batch;
mod checkpoints;
mod copies;
mod cores;
mod demands;
mod event_setting;
mod forwarder;
mod full_members;
mod group_state;
mod lag;
mod lease;
mod loaded_scripts;
mod log_core;
mod pacing;
mod part_reader;
mod remote_clients;
mod replica_reads;
mod replicator;
mod service;
mod store;
mod stream;
mod streams;
mod surroundings;

pub(crate) use cores::Cores;
pub(crate) use forwarder::{Forwarder, wake_stranded};
pub(crate) use log_core::LogCore;
pub(crate) use replicator::Replicator;
