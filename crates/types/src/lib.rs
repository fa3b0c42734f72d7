//! The types that Ringlane's crates share: requests, responses, time and key hashes.
//!
//! Nearly all other crates use this crate, and it depends on none of them.
//!
//! This crate is internal to Ringlane and has no stable API.

#![deny(missing_docs, unreachable_pub)]

pub mod backing;
mod backing_errors;
mod budget;
pub mod call;
pub mod channel;
pub mod codec;
pub mod command;
mod consistency;
mod counters;
pub mod data;
mod database_map;
pub mod dump;
pub mod glob;
pub mod hash;
mod item_size;
pub mod key;
pub mod key_event;
pub mod limit_errors;
pub mod log_limiter;
mod marks;
mod memory;
mod memory_pressure;
mod packed_form;
pub mod placeholder;
pub mod process;
pub mod program;
mod reply_limit;
pub mod request;
pub mod scan_cursor;
pub mod stream_id;
pub mod time;
pub mod transaction;
pub mod users;
mod value_type;
pub mod wire;

pub use budget::Budget;
pub use database_map::DatabaseMap;
pub use item_size::item_fits;
pub use memory::Memory;
pub use memory_pressure::{GrowthLimit, MemoryPressure};
pub use packed_form::PackedForm;
pub use value_type::ValueType;

/// Maximum number of cores of one node.
pub const CORES_MAX: usize = 256;
