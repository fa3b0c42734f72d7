//! The types that Ringlane's crates share: requests, responses, time and key hashes.
//!
//! Nearly all other crates use this crate, and it depends on none of them.
//!
//! This crate is internal to Ringlane and has no stable API.

#![deny(missing_docs, unreachable_pub)]

pub mod backing;
mod backing_errors;
pub mod call;
pub mod channel;
pub mod codec;
pub mod command;
mod counters;
pub mod data;
mod database_map;
pub mod dump;
pub mod glob;
pub mod hash;
pub mod key;
pub mod key_event;
pub mod limit_errors;
mod limits;
pub mod process;
pub mod program;
pub mod request;
pub mod scan_cursor;
pub mod time;
pub mod transaction;
pub mod users;
pub mod values;
pub mod wire;

pub use database_map::DatabaseMap;
pub use limits::budget::Budget;
pub use limits::item_size::item_fits;
pub use limits::log_limiter;
pub use limits::memory_pressure::{GrowthLimit, MemoryPressure};
pub use values::memory::Memory;
pub use values::packed_form::PackedForm;
pub use values::value_type::ValueType;

/// Maximum number of cores of one node.
pub const CORES_MAX: usize = 256;
