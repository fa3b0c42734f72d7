//! What the replicator does only in a store, whose keys all form one group.

pub(crate) mod event_setting;
pub(crate) mod loaded_scripts;
pub(crate) mod replica_reads;
pub(crate) mod single_group;
