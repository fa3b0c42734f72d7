//! Requests and responses, independent of their encoding.

use std::time::Duration;

use ringlane_types::request::Consistency;
use smallvec::SmallVec;

use crate::compression::{self, flags};
use crate::config::Config;
use crate::error::{Error, ErrorKind, Result};
use crate::value::Reply;

/// A command. `docs/reference/protocol.md` specifies each one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Operation {
    /// Reads a value. The near cache may serve it.
    Get,
    /// Reads a value and sets its TTL.
    GetAndTouch,
    /// Reads a value and deletes it.
    GetAndDelete,
    /// Checks for an item.
    Exists,
    /// Reads an item's TTL.
    Ttl,
    /// Reads a value, or takes the lease to load it. The request's TTL is the lease's duration.
    /// With a version, it renews the lease instead.
    LeaseGet {
        /// The caller also wins the lease if the item expires sooner than this.
        refresh_below: Duration,
    },
    /// Stores a value; with a version, only if the item has it.
    Set,
    /// Stores a value if the key is missing.
    Add,
    /// Stores a value if the key exists.
    Replace,
    /// Appends to a value.
    Append,
    /// Prepends to a value.
    Prepend,
    /// Deletes an item.
    Delete,
    /// Marks an item as stale.
    MarkStale,
    /// Adds to a counter.
    Increment(Delta),
    /// Subtracts from a counter, down to 0.
    Decrement(Delta),
    /// Sets a TTL, and counts as a use of the item.
    Touch,
    /// Sets a TTL; zero removes it.
    Expire,
    /// Removes a TTL.
    Persist,
    /// Deletes all items of the database.
    Flush,
    /// Reads one node's statistics on the topic in the key.
    Stats,
    /// Does nothing.
    Noop,
    /// A command in Redis' protocol, made by [`Request::command`].
    #[non_exhaustive]
    Command {
        /// Whether it changes nothing.
        is_read: bool,
        /// Whether it may wait for other clients, and so needs a connection of its own.
        may_block: bool,
    },
}

/// The change of a counter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Delta {
    /// The amount.
    pub amount: u64,
    /// The number that a missing counter is created with, without applying the amount.
    pub initial: Option<u64>,
}

/// One command with its arguments.
#[derive(Clone, Debug)]
pub struct Request {
    /// The command.
    pub operation: Operation,
    pub(super) key: SmallVec<[u8; 64]>,
    /// The value to store.
    pub value: Vec<u8>,
    /// The client flags to store, without the [reserved](crate::flags) ones.
    pub flags: u32,
    /// The time to live, rounded up to milliseconds. Zero means no expiry.
    pub ttl: Option<Duration>,
    /// The version that the item must have.
    pub version: Option<u64>,
    /// The consistency, in place of the client's. A read that names one bypasses the near cache.
    pub consistency: Option<Consistency>,
    /// Whether the response must have the item's version and TTL.
    pub wants_details: bool,
    /// Whether a stale entry of the near cache is returned when no node responds.
    pub accepts_stale: bool,
    /// The limit for the whole call, in place of the client's. The longest of a pipeline applies.
    pub timeout: Option<Duration>,
    /// The reserved flags, once the value has been considered for compression.
    pub(super) reserved_flags: Option<u32>,
}

impl Request {
    /// A request without value and options. Commands without a key take an empty one.
    #[inline]
    pub fn new(operation: Operation, key: &[u8]) -> Self {
        Self {
            operation,
            key: SmallVec::from_slice(key),
            value: Vec::new(),
            flags: 0,
            ttl: None,
            version: None,
            consistency: None,
            wants_details: false,
            accepts_stale: false,
            timeout: None,
            reserved_flags: None,
        }
    }

    /// Sets the value.
    pub fn with_value(self, value: Vec<u8>) -> Self {
        Self { value, ..self }
    }

    /// Sets the time to live.
    pub fn with_ttl(self, ttl: Duration) -> Self {
        Self { ttl: Some(ttl), ..self }
    }

    /// The key.
    #[inline]
    pub fn key(&self) -> &[u8] {
        &self.key
    }

    /// Compresses the value if `config` asks for it. The machine does so too, but a driver can do
    /// it before taking its lock.
    #[inline]
    pub fn compress(&mut self, config: &Config) {
        let stores = matches!(self.operation, Operation::Set | Operation::Add | Operation::Replace);
        if stores && self.reserved_flags.is_none() {
            let range = config.compression_bytes_min..=config.value_bytes_max;
            let codec = config.compression.filter(|_| range.contains(&self.value.len()));
            self.reserved_flags = Some(0);
            if let Some((value, flag)) = codec.and_then(|codec| codec.compress(&self.value)) {
                (self.value, self.reserved_flags) = (value, Some(flag));
            }
        }
    }

    /// Whether the request leaves all values and TTLs as they are.
    #[inline]
    pub fn is_read(&self) -> bool {
        use Operation::*;
        matches!(
            self.operation,
            Get | Exists | Ttl | LeaseGet { .. } | Stats | Noop | Command { is_read: true, .. }
        )
    }

    /// Whether executing the request twice does no harm.
    #[inline]
    pub fn is_repeatable(&self) -> bool {
        self.is_read() || self.version.is_some()
    }

    pub(super) fn is_command(&self) -> bool {
        matches!(self.operation, Operation::Command { .. })
    }

    pub(super) fn may_block(&self) -> bool {
        matches!(self.operation, Operation::Command { may_block: true, .. })
    }

    /// Rejects what cannot be encoded, or would be ignored silently.
    #[inline]
    pub(super) fn check(&self) -> Result<()> {
        use Operation::*;
        let is_keyless = matches!(self.operation, Flush | Stats | Noop | Command { .. });
        let has_options =
            || self.ttl.is_some() || self.version.is_some() || self.consistency.is_some();
        let problem = if self.is_command() && (has_options() || self.flags != 0) {
            "a Redis command takes its options as arguments"
        } else if !self.is_command() && self.key.len() > 65_535
            || self.key.is_empty() && !is_keyless
        {
            "a key has 1 to 65,535 bytes"
        } else if self.flags & flags::RESERVED != 0 {
            "the client flags 2^25 to 2^27 are reserved"
        } else if self.value.len() > 1 << 30 {
            return Err(Error::new(ErrorKind::TooLarge, "a value has at most 1 GiB"));
        } else {
            return Ok(());
        };
        Err(Error::new(ErrorKind::Invalid, problem))
    }
}

/// The outcome of a request that the server has executed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Outcome {
    /// Done, or found.
    #[default]
    Ok,
    /// The item is missing, or records an absence.
    NotFound,
    /// The item has another version.
    Exists,
    /// The condition of a store does not hold.
    NotStored,
}

/// The response to a [`Request`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Response {
    /// The outcome.
    pub outcome: Outcome,
    /// The value.
    pub value: Vec<u8>,
    /// The item's client flags.
    pub flags: u32,
    /// The time left, if details were requested and the item expires.
    pub ttl: Option<Duration>,
    /// The version, if details were requested.
    pub version: Option<u64>,
    /// Whether the value may be outdated: it was read without a quorum, comes from the near cache
    /// during an outage, or is the old value of a load.
    pub is_stale: bool,
    /// Whether the item is marked as stale.
    pub is_marked: bool,
    /// Whether the caller has won the lease.
    pub has_won: bool,
    /// The reply to a Redis command, or the names and values of statistics in turn.
    pub reply: Option<Box<Reply>>,
}

impl Response {
    /// Whether the outcome is [`Outcome::Ok`].
    #[inline]
    pub fn is_ok(&self) -> bool {
        self.outcome == Outcome::Ok
    }

    /// The new number of a counter.
    pub fn number(&self) -> Option<u64> {
        self.value[..].try_into().ok().map(u64::from_le_bytes)
    }

    /// Whether the item records that a loader found nothing. Redis' APPEND makes it a value.
    #[inline]
    pub(super) fn is_absence(&self) -> bool {
        self.flags & flags::ABSENT != 0 && self.value.is_empty()
    }

    /// Applies and removes the reserved flags.
    #[cold]
    pub(super) fn expand(mut self, bytes_max: usize) -> Result<Self> {
        if self.is_absence() {
            self.outcome = Outcome::NotFound;
        } else if self.flags & (flags::LZ4 | flags::ZSTD) != 0 && !self.value.is_empty() {
            self.value = compression::expand(&self.value, self.flags, bytes_max)?;
        }
        self.flags &= !flags::RESERVED;
        Ok(self)
    }
}
