//! Keys that are *backed* by a database (`--backed`): their settings, marks, errors, and the work
//! that a sidecar does for them.
//!
//! A write leaves a *dirty* record, which becomes clean when the sidecar reports its commit. Links,
//! snapshots, logs and persistent memory carry that state in fields that they already have:
//!
//! | State | Record |
//! | --- | --- |
//! | Dirty value | A string with all marks of [`DIRTY`], and a deadline that is later by [`DIRTY_SHIFT`] |
//! | Dirty deletion | A [placeholder](crate::request::placeholder) with all marks of [`DIRTY`] |
//! | Row being loaded | A placeholder with only the won mark |
//! | Missing row | A placeholder with only the stale mark |
//! | Followed row | A string with only the stale mark, and the client flags [`FOLLOWED_FLAGS`] |
//!
//! Clients cannot set these marks, because backed keys have no leases. No code needs to know that a
//! dirty record must not expire, because its deadline is decades away. A followed row is a miss on
//! a node that does not know its prefix yet, and so hears of no changes.
//!
//! A dirty record that was computed from its row has a [condition](RowCondition). Release 0.2.0 can
//! read each form of it, and ignores it:
//!
//! | Place | Condition |
//! | --- | --- |
//! | Memory | In the item's chunk, behind the item |
//! | Snapshot, log | A string with only the mark [`CONDITION`], which the next record of its key replaces |
//! | Link of coordinators | A [report](WorkOutcome::Condition). The record has the mark [`CONDITION`] too |

use std::borrow::Cow;
use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use crate::ValueType;
pub use crate::backing_errors::{BackingError, BackingResponse};
use crate::request::{Marks, Response, Value};
use crate::time::{Deadline, Instant};
use crate::wire::{Reader, Writer};
pub use condition::{ConditionBuffer, RowCondition, RowState, row_digest, value_digest};
pub use following::{BackingMode, FOLLOWED_FLAGS, FollowedPrefix, LeaseRequest, is_followed_row};

mod condition;
mod following;

/// The stored marks that together make a record dirty.
pub const DIRTY: u8 = Marks::STALE_BIT | Marks::WON_BIT | Marks::BINARY_KEY_BIT;
/// The mark of a record that has a condition, or is one. No item stores it.
pub const CONDITION: u8 = 1;
/// How much later than its real deadline a dirty record expires, and the longest TTL of one.
pub const DIRTY_SHIFT: Duration = Duration::from_secs(30 * 365 * 86_400);
/// The first link version whose nodes know of backed keys.
pub const LINK_VERSION: u16 = 18;
/// The longest prefix in bytes.
pub const PREFIX_BYTES_MAX: usize = 128;
/// The most prefixes of a node.
pub const PREFIXES_MAX: usize = 64;
/// The longest message of a database that reaches a client.
pub const REASON_BYTES_MAX: usize = 256;
const _: () = assert!(size_of::<ConditionBuffer>() <= REASON_BYTES_MAX);

/// Whether a record with these stored marks awaits its commit to the database.
#[inline]
pub const fn is_dirty(marks: u8) -> bool {
    marks & DIRTY == DIRTY
}

/// When a dirty item that is stored with the deadline `stored` expires: after `now`, because it
/// is served until its commit.
pub fn real_deadline(stored: Deadline, now: Instant) -> Deadline {
    if stored.is_never() {
        return stored;
    }
    let real = stored.as_millis().saturating_sub(DIRTY_SHIFT.as_millis() as u64);
    Deadline::from_millis(real.max(now.as_millis() + 1))
}

/// Whether a record of a snapshot or a log is the condition of the next one.
#[inline]
pub fn is_condition(value_type: ValueType, marks: u8) -> bool {
    marks == CONDITION && value_type == ValueType::String
}

/// When a write is acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub enum WriteMode {
    /// After the database has committed it.
    Through = 1,
    /// Once it is in the cache.
    Behind = 2,
}

/// The keys that begin with a prefix, and their mode.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct BackedPrefix {
    /// The prefix, which is not empty.
    pub prefix: String,
    /// When writes are acknowledged.
    pub mode: WriteMode,
}

impl FromStr for BackedPrefix {
    type Err = String;

    /// Parses `PREFIX=through` or `PREFIX=behind`.
    fn from_str(text: &str) -> Result<Self, String> {
        let (prefix, mode) = match text.rsplit_once('=') {
            Some((prefix, "through")) => (prefix, WriteMode::Through),
            Some((prefix, "behind")) => (prefix, WriteMode::Behind),
            _ => return Err("has no mode: use PREFIX=through or PREFIX=behind".into()),
        };
        if !(1..=PREFIX_BYTES_MAX).contains(&prefix.len()) {
            return Err(format!("needs a prefix of 1 to {PREFIX_BYTES_MAX} bytes"));
        }
        Ok(Self { prefix: prefix.into(), mode })
    }
}

impl fmt::Display for BackedPrefix {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mode = if self.mode == WriteMode::Through { "through" } else { "behind" };
        write!(f, "{}={mode}", self.prefix)
    }
}

/// What the database must do for a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum WorkKind {
    /// Store the row, unless it has a newer version.
    Store = 1,
    /// Delete the row, unless it has a newer version.
    Delete = 2,
    /// Read the row.
    Load = 3,
}

/// A dirty record or a load, as it is handed to a sidecar.
#[derive(Clone, Copy, Debug)]
pub struct WorkEntry<'b> {
    /// What to do.
    pub kind: WorkKind,
    /// The key.
    pub key: &'b [u8],
    /// The client flags of a store.
    pub flags: u32,
    /// The version, which the sidecar's report repeats.
    pub version: u64,
    /// The value of a store.
    pub value: Value<'b>,
    /// What the row must hold for a store or a deletion that was computed from it.
    pub condition: Option<RowCondition>,
    /// Whether this write, or one that was merged into it, may have been handed out before.
    pub is_repeated: bool,
}

/// How the work for one version of a key has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum WorkOutcome {
    /// The row has this version or a newer one.
    Committed = 1,
    /// The database has refused the write or the load.
    Rejected = 2,
    /// The load has ended.
    Loaded = 3,
    /// The row does not meet the write's [condition](RowCondition).
    Conflict = 4,
    /// The work has not ended. A replica sends the write's condition as the reason, or asks for it
    /// with an empty one.
    Condition = 5,
}

/// A sidecar's report: the arguments of [`KeyCommand::Report`](crate::call::KeyCommand::Report),
/// and what a node passes on to the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WorkReport<'b> {
    /// The outcome.
    pub outcome: WorkOutcome,
    /// The version of the entry.
    pub version: u64,
    /// The database's message for a rejection, a [`Commit`], or the row's version for a conflict.
    pub reason: &'b [u8],
}

impl<'b> WorkReport<'b> {
    /// Appends the report, with at most [`REASON_BYTES_MAX`] of its reason.
    pub fn write(&self, out: &mut Vec<u8>) {
        out.put_u8(self.outcome as u8);
        out.put_u64(self.version);
        out.put(&self.reason[..self.reason.len().min(REASON_BYTES_MAX)]);
    }

    /// Decodes a report that fills `bytes`.
    pub fn read(bytes: &'b [u8]) -> Option<Self> {
        use WorkOutcome::*;
        let mut reader = Reader::new(bytes);
        let (code, version) = (reader.u8().ok()?, reader.u64().ok()?);
        let outcomes = [Committed, Rejected, Loaded, Conflict, Condition];
        let outcome = outcomes.into_iter().find(|it| *it as u8 == code)?;
        Some(Self { outcome, version, reason: reader.rest() })
    }

    /// The details of a commit.
    pub fn commit(&self) -> Commit {
        let mut reader = Reader::new(self.reason);
        let deadline = reader.u64().map_or(Deadline::NEVER, Deadline::from_millis);
        Commit::read(deadline, reader)
    }

    /// The version of the row in a conflict; `None` if the write may be committed nevertheless.
    pub fn row_version(&self) -> Option<u64> {
        Reader::new(self.reason).u64().ok().filter(|version| *version != u64::MAX)
    }
}

/// What a sidecar adds to the report of a commit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Commit {
    /// When the clean item expires at the latest.
    pub deadline: Deadline,
    /// The [digest](row_digest) of the row, which the database may have normalized.
    pub digest: Option<u64>,
    /// The [oldest write](RowCondition::first_write) that the row includes or has overwritten.
    pub first_write: u64,
}

impl Commit {
    /// Decodes the optional fields.
    pub fn read(deadline: Deadline, mut reader: Reader<'_>) -> Self {
        let digest = reader.u64().ok().filter(|digest| *digest != RowState::ANY);
        Self { deadline, digest, first_write: reader.u64().unwrap_or(0) }
    }

    /// Encodes it as the reason of a [`WorkReport`].
    pub fn to_bytes(self) -> Vec<u8> {
        if self.deadline.is_never() && self.digest.is_none() && self.first_write == 0 {
            return Vec::new();
        }
        let digest = self.digest.unwrap_or(RowState::ANY);
        [self.deadline.as_millis(), digest, self.first_write].map(u64::to_le_bytes).concat()
    }
}

/// The result of a load: the arguments of [`KeyCommand::Fill`](crate::call::KeyCommand::Fill).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LoadedRow<'b> {
    /// The version of the load.
    pub version: u64,
    /// The client flags.
    pub flags: u32,
    /// Milliseconds for which the result is cached, 0 for no limit; `None` for the default.
    pub ttl_millis: Option<u64>,
    /// The value; `None` if there is no such row.
    pub value: Option<&'b [u8]>,
}

impl<'b> LoadedRow<'b> {
    /// Appends the row.
    pub fn write(&self, out: &mut Vec<u8>) {
        out.put_u64(self.version);
        out.put_u32(self.flags);
        out.put(&[self.ttl_millis.is_some().into(), self.value.is_some().into()]);
        out.put_u64(self.ttl_millis.unwrap_or(0));
        out.put(self.value.unwrap_or_default());
    }

    /// Decodes a row that fills `bytes`.
    pub fn read(bytes: &'b [u8]) -> Option<Self> {
        let mut reader = Reader::new(bytes);
        let (version, flags) = (reader.u64().ok()?, reader.u32().ok()?);
        let ([has_ttl, is_found], millis) = (reader.array().ok()?, reader.u64().ok()?);
        let (ttl_millis, value) = ((has_ttl != 0).then_some(millis), reader.rest());
        Some(Self { version, flags, ttl_millis, value: (is_found != 0).then_some(value) })
    }
}

impl BackingError {
    /// The code with which Redis' protocol begins the message.
    pub const CODE: &str = "BACKED";

    /// Whether the same command may succeed later.
    pub const fn is_temporary(self) -> bool {
        use BackingError::*;
        matches!(self, BacklogFull | Overloaded | LoadTimeout | CommitUnknown | CommitTimeout)
            || matches!(self, NotFinalized | Loading | DirtyFlush)
    }

    /// The message with its code, for Redis' protocol.
    pub fn coded(self) -> String {
        format!("{} {}", Self::CODE, self.message())
    }

    /// The response that reports only this error.
    pub const fn response(self) -> Response<'static> {
        Response::Backing(BackingResponse { error: self, version: 0, detail: &[] })
    }
}

impl<'s> BackingResponse<'s> {
    /// The response that holds once the version is committed.
    pub fn uncommitted(&self) -> Option<Response<'s>> {
        use BackingError::*;
        let is_held = matches!(self.error, UncommittedRead | UncommittedWrite);
        let inner = crate::codec::decode_response(self.detail).ok().filter(|_| is_held)?;
        (!matches!(inner, Response::Backing(_) | Response::ReplyTooLarge { .. })).then_some(inner)
    }

    /// The message for clients, as one line of printable ASCII.
    pub fn text(&self) -> Cow<'static, str> {
        let has_reason = matches!(self.error, BackingError::Rejected | BackingError::LoadFailed);
        if !has_reason || self.detail.is_empty() {
            return self.error.message().into();
        }
        let printable = |byte: &u8| if byte.is_ascii_graphic() { char::from(*byte) } else { ' ' };
        let reason: String = self.detail.iter().take(REASON_BYTES_MAX).map(printable).collect();
        format!("{}: {reason}", self.error.message()).into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_mode_follows_the_last_equals_sign() {
        let prefixes = ["a=b=through", "a=behind"].map(|it| it.parse::<BackedPrefix>().unwrap());
        assert_eq!(prefixes[0].to_string(), "a=b=through");
        assert_eq!(prefixes.map(|it| it.mode), [WriteMode::Through, WriteMode::Behind]);
        assert!(["a", "=behind", "a=aside"].iter().all(|it| it.parse::<BackedPrefix>().is_err()));
    }

    #[test]
    fn the_message_of_a_database_stays_on_one_line() {
        let response =
            BackingResponse { error: BackingError::Rejected, version: 0, detail: b"a\r\n+OK\xff" };
        assert_eq!(response.text(), "the database rejected the write: a  +OK ");
    }
}
