//! The client library of Ringlane.
//!
#![cfg_attr(all(feature = "tokio", feature = "json"), doc = include_str!("../README.md"))]
#![deny(missing_docs, unreachable_pub)]

pub mod address;
pub mod blocking;
mod commands;
mod compression;
mod config;
pub mod discovery;
pub mod driver;
mod error;
pub mod hello;
pub mod login;
pub mod machine;
#[cfg(feature = "tokio")]
mod multiplexed;
pub mod resp;
pub mod routes;
pub mod slots;
pub mod transport;
mod value;

pub use ringlane_types::request::Consistency;

pub use commands::{Batch, Cache, Command, Item, Key, Pipeline, Replies, Slot, Ttl};
pub use compression::{Compression, flags};
pub use config::{Breaker, Config, IntoConfig, NearCache};
pub use error::{BoxError, Error, ErrorKind, Result};
pub use machine::{Counters, LoadOptions, NodeInfo, Outcome};
#[cfg(feature = "tokio")]
pub use multiplexed::{BatchFuture, Client, CommandFuture, Multiplexer};
pub use transport::Tls;
#[cfg(feature = "json")]
pub use value::Json;
#[cfg(feature = "msgpack")]
pub use value::MessagePack;
pub use value::{FromValue, Reply, ToValue};
