//! The RDB format of Redis and Valkey: reads files and DUMP payloads, and writes files.
//!
//! Every encoding becomes a [`Value`] in the form of Ringlane's own DUMP, so that RESTORE, imports
//! and exports handle one form. No length in the input is trusted: memory is taken as bytes arrive,
//! and a value that expands beyond the caller's limit is refused.
//!
//! An encoding keeps its number in all later versions, so input of a newer version is read until it
//! has an unknown one. Redis and Valkey assign the numbers from 22 on differently.
//!
//! This crate is internal to Ringlane and has no stable API.

#![deny(missing_docs, unreachable_pub)]

mod checksum;
mod fault;
mod file;
mod input;
mod modules;
mod packed;
mod payload;
mod reading;
mod stream;
#[cfg(test)]
mod tests;
mod value;
mod writing;

pub use fault::RdbFault;
pub use file::{FileReader, Record};
pub use modules::{BINARY_JSON, FOREIGN_FILTER};
pub use payload::{PayloadReader, read_libraries, read_payload};
pub use stream::stream_of;
pub use value::{Field, Value};
pub use writing::{FileWriter, RdbVersion, needs_exact_version};
