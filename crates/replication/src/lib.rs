//! The replicated log of one replica group, as state machines without I/O, clocks or timers.
//!
//! `docs/internals/replicated-log.md` states the protocol and why it is safe. `ringlane-core`
//! connects it to a node.
//!
//! ```text
//! roster --Term--> Election --> Leader        commits what W members have stored
//!                     |           |
//!                  Intake <---- Feed          entries from the Backlog, or a copy of the store
//! ```
//!
//! A node has one [`Replica`] for each of its groups. The leader's caller executes requests on its
//! store, appends their write-ahead log records as one *entry*, and holds the replies until their
//! [`Barrier`] is confirmed. The log does not interpret records.
//!
//! This crate is internal to Ringlane and has no stable API.

#![deny(missing_docs, unreachable_pub)]

mod backlog;
mod effects;
mod election;
mod feed;
mod intake;
mod leader;
mod local_log;
mod message;
mod progress;
mod replica;
pub mod succession;
mod testimony;

pub use effects::{Change, Effects, Event, NotStored, PartOutcome, PartQuery};
pub use leader::Acknowledged;
pub use message::{Body, CopyScope, Message, put_length, read_with_length};
pub use progress::Progress;
pub use replica::{Barrier, Limits, Outcome, Replica, Start};
pub use testimony::Testimony;
