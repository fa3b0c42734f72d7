//! The way of a group's changes between the log, the shards and the journal.

pub(crate) mod applier;
pub(crate) mod batch;
pub(crate) mod copies;
pub(crate) mod group_state;
pub(crate) mod ledger;
