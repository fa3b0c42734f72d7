//! The threads that run the cores: their start, their CPUs and their number.

pub(crate) mod consolidation;
pub(crate) mod executor;
pub(crate) mod pinning;
