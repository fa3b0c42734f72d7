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
    SLOW_LOG_ENTRIES_MAX, SaveQuery, Scan, SentinelQuery, SlowLogQuery, StallQuery, Tracking,
    TrackingMode, UsersFileQuery,
};
pub use channels::{ChannelCommand, encode_confirmation, encode_push, encode_receivers};
pub use clients::{ClientFilter, ClientKind};
pub use command::{RESP_COMMANDS, RespCommand, RespCommandSpec};
pub use decode::{
    About, Collected, DISCARDED_BECAUSE, MovingEndpoint, PortRole, RawCommand, RawCommandWord,
    RespDecoder, ValueOptions, Watched, dry_run, ends_pause, with_timeout,
};
pub use encode::{
    OUT_OF_MEMORY, UNLOGGED, WRONG_PASSWORD, encode, encode_admin, encode_data, encode_list_of,
    encode_no_list,
};
pub(super) use encode::{encode_further_part, encode_gathered};
pub use reply::{RedisReply, RespValue, Unread};
pub use ringlane_types::data::popped;
pub use ringlane_types::dump::{dumped, restored};
pub use written_keys::{WRITTEN_BYTES_KEPT, WrittenKeys};

use ringlane_types::call::{Arguments, is_legacy_path};
use ringlane_types::command::Gather;
use ringlane_types::program::ProgramCall;

/// A command that executes atomically, whichever cores own its keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TransactionCommand<'b> {
    /// EXEC: what [`RespDecoder::take_collected`] returns.
    Execute,
    /// WATCH: record the state of these keys.
    Watch(Arguments<'b>),
    /// MSETNX: store the values of these keys, unless any of the keys exists.
    StoreIfNone(Arguments<'b>),
    /// MSET on one hash tag: store the values of these keys.
    StoreAll(Arguments<'b>),
    /// DEL or UNLINK on one hash tag: delete these keys.
    DeleteAll(Arguments<'b>),
    /// MGET, MSET, DEL or a similar command on a standalone node, with its number of arguments.
    /// See [`RespDecoder::split_next`].
    MultiKey(RespCommand, Arguments<'b>, u32),
    /// A command that runs as a program, such as RENAME, LMOVE or SINTER.
    Program(ProgramCall<'b>),
    /// A scripting command, such as EVAL or SCRIPT LOAD, and its arguments.
    Script(RespCommand, Arguments<'b>),
}

/// The fixed part of a reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RespForm {
    /// The command.
    pub command: RespCommand,
    /// Whether the client uses RESP3.
    pub version3: bool,
    /// [`TRACKED`], [`RELAXED`], [`LISTED`], [`SINGLE`], [`NOT_FIRST`], [`NOT_LAST`]; keeps a form at 8 bytes.
    marks: u8,
    /// The length of the array that begins with this reply; 0 if no array begins, [`NO_REPLY`] if
    /// nothing is written.
    list: u32,
}

/// Client tracking is enabled for the keys that this request reads.
const TRACKED: u8 = 1;
/// Any single replica may serve the read.
const RELAXED: u8 = 2;
/// The client expects an array, for which RESP2 has a different null.
const LISTED: u8 = 16;
/// RESP2 gets only the last item of the reply.
const SINGLE: u8 = 32;
/// This reply is not for the command's first key.
const NOT_FIRST: u8 = 4;
/// This reply is not for the command's last key.
const NOT_LAST: u8 = 8;

/// The `list` value of a suppressed reply: longer than any real list.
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

    /// The same form with client tracking enabled.
    #[must_use]
    pub(crate) fn tracked(self) -> Self {
        Self { marks: self.marks | TRACKED, ..self }
    }

    /// The form of the reply to a key command with these arguments.
    #[must_use]
    pub(crate) fn of_call(self, arguments: Arguments<'_>) -> Self {
        let mark = match self.command {
            RespCommand::LPop | RespCommand::RPop if !arguments.0.is_empty() => LISTED,
            RespCommand::ZRank | RespCommand::ZRevRank if { arguments }.nth(1).is_some() => LISTED,
            RespCommand::GeoPos => LISTED,
            RespCommand::BloomInfo if !arguments.0.is_empty() => SINGLE,
            RespCommand::JsonNumIncrBy | RespCommand::JsonNumMultBy
                if { arguments }.next().is_some_and(is_legacy_path) =>
            {
                SINGLE
            }
            _ => 0,
        };
        Self { marks: self.marks | mark, ..self }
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

    /// Whether client tracking is enabled for the keys that this request reads.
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

    /// Whether this form is for one of several keys.
    #[inline]
    pub(crate) fn is_among_keys(self) -> bool {
        self.place() != 0
    }

    /// Whether this form is for a key after the first.
    #[inline]
    pub(crate) fn is_further_key(self) -> bool {
        self.marks & NOT_FIRST != 0
    }

    /// Whether this form is for the first of several keys.
    pub(super) fn is_first_part(self) -> bool {
        self.place() == NOT_LAST
    }

    /// Whether this form is for the last of several keys.
    pub(super) fn is_last_part(self) -> bool {
        self.place() == NOT_FIRST
    }
}
