//! Reads that do without a quorum or a commit: cached and leased copies of hot keys, and stale reads.

pub mod hot_keys;
pub(crate) mod read_cache;
pub(crate) mod stale;
