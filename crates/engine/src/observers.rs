//! What watches requests and their responses: statistics, MONITOR and client-side caching.

pub(crate) mod big_keys;
pub(crate) mod hot_key_sampler;
pub(crate) mod response_hooks;
pub(crate) mod timing;
pub(crate) mod tracking;
pub(crate) mod traffic;
pub(crate) mod written_keys;
