//! The interface between a core and its I/O back end. This crate itself does no I/O.
//!
//! A core issues [`IoRequest`]s, and the back end reports their completions as [`IoEvent`]s. The
//! few calls that return at once, such as reading a clock, are in [`Platform`]. The server
//! implements both with io_uring and Linux, and the simulation implements them in memory.
//!
//! This crate is internal to Ringlane and has no stable API.

#![deny(missing_docs, unreachable_pub)]

pub mod balancer;
pub mod connection_memory;
mod core_set;
pub mod ebb;
mod event;
pub mod layer;
pub mod loans;
mod placement;
mod platform;
mod request;
mod send_buffer;
mod shelf;

/// The primitives that the model check replaces.
mod sync {
    pub(crate) use std::sync::Mutex;
    pub(crate) use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering, fence};
}

pub use core_set::{CoreSet, SharedCoreSet};
pub use event::{IoEvent, ReceiveEnd, SendOutcome};
pub use placement::{Inboxes, Placement, SleepFlag};
pub use platform::{HangUp, Host, Moved, Platform};
pub use request::{IoQueue, IoRequest, SEND_BYTES_MAX, SLOTS_MAX, Token};
pub use send_buffer::{Pinned, PinnedValues, SendBuffer};
pub use shelf::{Offer, Shelf};
