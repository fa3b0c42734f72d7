//! The protocol of the admin port, without I/O: HTTP messages, and the signed commands that
//! administer a cluster. The server and the command-line tools share it.
//!
//! This crate is internal to Ringlane and has no stable API.

#![deny(missing_docs, unreachable_pub)]

pub mod http;
pub mod steering;
