//! System calls and files for the server and the command-line tools: io_uring, memory mappings,
//! host detection and the data directories.
//!
//! This crate is internal to Ringlane and has no stable API.

#![deny(missing_docs, unreachable_pub)]

pub mod direct_file;
mod direct_io;
pub mod directory_lock;
pub mod doorbell;
pub mod host;
pub mod log_directory;
pub mod mapping;
pub mod net;
pub mod net_poll;
pub mod net_ring;
pub mod prefault;
pub mod process;
pub mod random;
pub mod restoration;
pub mod secret_file;
pub mod set_aside;
pub mod snapshot_builder;
pub mod snapshot_directory;
pub mod users_file;
