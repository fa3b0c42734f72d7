//! The settings of snapshots, the write-ahead log and warm restarts.

pub(crate) mod journal;
pub(crate) mod snapshots;
pub(crate) mod warm;
