//! The way of the log's messages to and from other nodes.

pub(crate) mod pacing;
pub(crate) mod post;
pub(crate) mod stream;
pub(crate) mod streams;
