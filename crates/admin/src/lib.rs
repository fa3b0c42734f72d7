//! The protocol of the admin port, without I/O: HTTP messages, and the signed commands that
//! administer a cluster. The server and the command-line tools share it.

#![deny(missing_docs, unreachable_pub)]

pub mod http;
pub mod steering;
