//! A core's side of the replicated log, whose protocol and replicator are in `ringlane-replication`.
//!
//! Each core has a [`LogCore`](log_core::LogCore), which reports its changes to the replicator and carries
//! out its orders. In a [`store`], tunnels carry the commands of followers' clients to the leader. In a
//! [`sharded`] store, the coordinators route each request.

mod host;
pub(crate) mod log_core;
mod part_reader;
mod sharded;
pub(crate) mod store;
