//! The sharded store: each group of keys has a leader, whose replicated log copies them.
//!
//! `leaders` routes a request, and `committing` holds its reply back until the log has committed it. The other modules keep requests
//! in order, bound their memory, or serve them without the leader. `docs/internals/groups.md` describes the protocol.

pub(crate) mod chains;
pub(crate) mod committing;
pub(crate) mod growth;
pub(crate) mod leaderless;
pub(crate) mod leaders;
pub(crate) mod nearby;
pub(crate) mod provisional;
pub(crate) mod provisional_records;
pub(crate) mod publishing;
pub(crate) mod recency;
