//! The Redis protocol, RESP2 and RESP3: requests are arrays of bulk strings, and replies are values
//! of any type.
//!
//! ```text
//! *3\r\n $3\r\nSET\r\n $3\r\nkey\r\n $5\r\nvalue\r\n     ->  +OK\r\n
//! ```
//!
//! Keys and items are shared with the memcached protocols. Reads, stores and deletions map to the
//! same operations, and so are equally fast. Every other operation is a key command, which the
//! shard executes by name with the arguments as received. A multi-key command becomes one request
//! per key, and the responses are gathered.
//!
//! Rejected alternative: translating every command to a key command, which would copy each value
//! once more.

mod channels;
mod clients;
mod command;
mod decode;
mod encode;
mod flags;
mod introspection;
mod options;
mod reply;
#[cfg(test)]
mod tests;
mod written_keys;

pub use crate::node_query::{
    AclQuery, ChannelQuery, ClientAction, ClusterQuery, PopQuery, ProgramQuery, RespQuery,
    SLOW_LOG_ENTRIES_MAX, SaveQuery, Scan, SlowLogQuery, StallQuery,
};
pub use channels::{
    ChannelCommand, Tracking, TrackingMode, encode_confirmation, encode_push, encode_receivers,
};
pub use clients::{ClientFilter, ClientKind};
pub use command::{RESP_COMMANDS, RespCommand, RespCommandSpec};
pub use decode::{
    About, Collected, MovingEndpoint, RawCommand, RawCommandWord, RespDecoder, ValueOptions,
    Watched, ends_pause,
};
pub use encode::{
    OUT_OF_MEMORY, UNLOGGED, encode, encode_admin, encode_data, encode_list_of, encode_no_list,
};
pub(super) use encode::{encode_further_part, encode_gathered};
pub use reply::{RedisReply, RespValue, Unread};
pub use ringlane_types::data::popped;
pub use ringlane_types::dump::{dumped, restored};
pub use written_keys::{WRITTEN_BYTES_KEPT, WrittenKeys};

use ringlane_types::call::Arguments;
use ringlane_types::command::Gather;
use ringlane_types::program::ProgramCall;

/// A command that executes atomically, whichever cores own its keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TransactionCommand<'b> {
    /// EXEC: what [`RespDecoder::take_collected`] returns.
    Execute,
    /// WATCH: note the state of these keys.
    Watch(Arguments<'b>),
    /// MSETNX: store the values of these keys, unless one of the keys has one.
    StoreIfNone(Arguments<'b>),
    /// MSET on one hash tag: store the values of these keys.
    StoreAll(Arguments<'b>),
    /// DEL or UNLINK on one hash tag: delete these keys.
    DeleteAll(Arguments<'b>),
    /// RENAME, LMOVE, SINTER and their like.
    Program(ProgramCall<'b>),
    /// EVAL, SCRIPT LOAD or one of their like, and what follows its name.
    Script(RespCommand, Arguments<'b>),
}

/// The fixed part of a reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RespForm {
    /// The command.
    pub command: RespCommand,
    /// Whether the client understands version 3.
    pub version3: bool,
    /// [`TRACKED`], [`RELAXED`], [`LISTED`], [`NOT_FIRST`] and [`NOT_LAST`], in one byte so that a form has eight.
    marks: u8,
    /// The length of the array that begins with this reply; 0 if no array begins, [`NO_REPLY`] if
    /// nothing is written.
    list: u32,
}

/// The client wants to hear when a key that this reads changes.
const TRACKED: u8 = 1;
/// The client is content with what one replica has.
const RELAXED: u8 = 2;
/// The client expects a list: version 2 has another null for that.
const LISTED: u8 = 16;
/// This reply is not for the command's first key.
const NOT_FIRST: u8 = 4;
/// Another one comes after it.
const NOT_LAST: u8 = 8;

/// Longer than any list.
const NO_REPLY: u32 = u32::MAX;

impl RespForm {
    /// The form of a complete reply to this command.
    pub const fn new(command: RespCommand, version3: bool) -> Self {
        Self { command, version3, marks: 0, list: 0 }
    }

    /// The same form with the reply suppressed.
    #[must_use]
    pub(crate) fn without_reply(self) -> Self {
        Self { list: NO_REPLY, ..self }
    }

    /// The form of a read whose client wants to hear when the key changes.
    #[must_use]
    pub(crate) fn tracked(self) -> Self {
        Self { marks: self.marks | TRACKED, ..self }
    }

    /// The form of the reply to a key command with these arguments.
    #[must_use]
    pub(crate) fn of_call(self, arguments: Arguments<'_>) -> Self {
        let is_listed = match self.command {
            RespCommand::LPop | RespCommand::RPop => !arguments.0.is_empty(),
            RespCommand::ZRank | RespCommand::ZRevRank => { arguments }.nth(1).is_some(),
            command => command == RespCommand::GeoPos,
        };
        Self { marks: self.marks | if is_listed { LISTED } else { 0 }, ..self }
    }

    /// The form of a read that any single replica may serve.
    #[must_use]
    pub(crate) fn relaxed(self) -> Self {
        Self { marks: self.marks | RELAXED, ..self }
    }

    #[inline]
    pub(crate) fn is_relaxed(self) -> bool {
        self.marks & RELAXED != 0
    }

    /// Whether the client wants to hear when a key that this reads changes.
    #[inline]
    pub fn is_tracked(self) -> bool {
        self.marks & TRACKED != 0
    }

    /// Whether the client wants a reply.
    #[inline]
    pub fn has_reply(self) -> bool {
        self.list != NO_REPLY
    }

    /// The form of one of `count` parts, from several cores, whose sum is the command's reply.
    #[must_use]
    pub fn part_of(self, number: usize, count: usize) -> Self {
        self.among_keys(number == 0, number + 1 == count)
    }

    /// The form for one of the keys of a command.
    #[inline]
    #[must_use]
    fn among_keys(self, is_first: bool, is_last: bool) -> Self {
        let place = if is_first { 0 } else { NOT_FIRST } | if is_last { 0 } else { NOT_LAST };
        Self { marks: self.marks & !(NOT_FIRST | NOT_LAST) | place, ..self }
    }

    #[inline]
    fn place(self) -> u8 {
        self.marks & (NOT_FIRST | NOT_LAST)
    }

    /// Whether this form is for one key of a multi-key command that gets a single reply.
    #[inline]
    pub(super) fn is_part(self) -> bool {
        self.place() != 0 && self.command.spec().command.gather != Gather::List
    }

    /// Whether it is for another key than the first.
    #[inline]
    pub(crate) fn is_further_key(self) -> bool {
        self.marks & NOT_FIRST != 0
    }

    /// Whether it is for the first of them.
    pub(super) fn is_first_part(self) -> bool {
        self.place() == NOT_LAST
    }

    /// Whether it is for the last of them.
    pub(super) fn is_last_part(self) -> bool {
        self.place() == NOT_FIRST
    }
}
