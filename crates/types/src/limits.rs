//! Limits that several layers apply: on work, item size, memory, replies and log lines.

pub(crate) mod budget;
pub(crate) mod item_size;
pub mod log_limiter;
pub(crate) mod memory_pressure;
pub(crate) mod reply_limit;
