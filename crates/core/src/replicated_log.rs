//! Runs the replicated log on a node: the leader of a group executes its requests, and the followers apply
//! the write-ahead log records.
//!
//! ```text
//! leader     LogCore --changes--> Batch --entry--> Replica --> Stream
//!               ^--------commit-- Service <--------'              |
//! follower   LogCore <--records-- Applier <--------- Replica <-- Stream
//! ```
//!
//! Each core has a [`LogCore`]. The first core also runs the [`Replicator`], which owns the other parts, with
//! a `Replica`, a `Applier` and a `Service` for each group. If all keys form one group, a [`TunnelDriver`] carries the commands
//! of followers' clients. With several groups, the coordinators route each request.
//! `docs/internals/replicated-log.md` states the protocol.

mod batch;
mod checkpoints;
mod copies;
mod cores;
mod counts;
mod demands;
mod divider;
mod event_setting;
mod forwarder;
mod full_members;
mod group;
mod group_state;
mod groups;
mod lag;
mod lease;
mod ledger;
mod loaded_scripts;
mod log_core;
mod origin;
mod pacing;
mod part_reader;
mod post;
mod regrouper;
mod remote_clients;
mod replica_reads;
mod replica_space;
mod replicator;
mod review;
mod single_core;
mod single_group;
mod spread_core;
mod store;
mod stream;
mod streams;
mod surroundings;
mod verdicts;

pub(crate) use cores::Cores;
pub(crate) use forwarder::{TunnelDriver, wake_stranded};
pub(crate) use log_core::LogCore;
pub(crate) use replicator::Replicator;
