//! What the replicator does only in a sharded store, which has several groups.

pub(crate) mod counts;
pub(crate) mod regrouper;
pub(crate) mod replica_space;
pub(crate) mod syncs;
pub(crate) mod verdicts;
