//! Limits on clients: quotas, timeouts, and the memory and CPU time of a connection.

pub(crate) mod idle;
pub(crate) mod layer_steps;
pub(crate) mod rate_limiting;
pub(crate) mod stalled;
pub(crate) mod unauthenticated;
pub(crate) mod uploads;
