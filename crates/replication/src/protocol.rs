//! The protocol of one group, as state machines.
//!
//! ```text
//! roster --Term--> Election --> Leader        commits what W members have stored
//!                     |           |
//!                  Intake <---- Feed          entries from the Backlog, or a copy of the store
//! ```
//!
//! A node has one [`Replica`] for each of its groups. The leader's caller executes requests on its
//! store, appends their journal records as one *entry*, and holds the replies until their
//! [`Barrier`] is confirmed. The protocol does not interpret records.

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
mod testimony;

pub use effects::{Change, Effects, Event, NotStored, PartOutcome, PartQuery};
pub use leader::Acknowledged;
pub use message::{Body, CopyScope, Message, put_length, read_with_length};
pub use progress::Progress;
pub use replica::{Barrier, Limits, Outcome, Replica, Start};
pub use testimony::Testimony;
