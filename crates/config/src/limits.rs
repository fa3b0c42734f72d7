//! The limits on memory, on clients and on their addresses.

pub(crate) mod address_limits;
pub(crate) mod client_limits;
pub(crate) mod memory;
pub(crate) mod redis_limits;
