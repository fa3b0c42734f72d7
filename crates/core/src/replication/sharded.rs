//! What a core does only in a sharded store, which has several groups.

pub(crate) mod spread_core;
