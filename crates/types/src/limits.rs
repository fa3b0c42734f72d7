//! Limits that several layers apply: on work, item size, memory and replies.

pub(crate) mod budget;
pub(crate) mod item_size;
pub(crate) mod memory_pressure;
pub(crate) mod reply_limit;
