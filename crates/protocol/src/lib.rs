//! The wire protocols (Redis, memcached, compact and HTTP): decodes bytes into requests, and
//! encodes responses as bytes.
//!
//! A decoder reads a connection's received bytes one [`Step`] at a time; the caller advances its
//! input by `consumed` and calls the decoder again. Decoders never block, never copy bytes that
//! they can borrow, and accept any input. A [`ReplyContext`] accompanies each request and describes
//! the format of its reply. The context is small, can be stored while another core executes the
//! request, and is all that an encoder needs besides the [`Response`].
//!
//! A connection's first bytes select the protocol; see [`Decoder`].
//!
//! This crate is internal to Ringlane and has no stable API.

#![deny(missing_docs, unreachable_pub)]

use std::sync::Arc;

use bumpalo::Bump;

use ringlane_types::command::CommandSpec;
use ringlane_types::hash::{HashSecret, KeyHash};
use ringlane_types::key::Database;
use ringlane_types::request::{Consistency, ItemRef, Operation, Request, Response, Value};
use ringlane_types::time::Instant;
use ringlane_types::users::User;

pub mod admin_command;
mod categories;
pub mod command_stats;
pub mod compact;
mod decoding;
mod forwarding;
mod gather;
pub mod hosts;
pub mod http;
mod limits;
mod line_buffer;
pub mod listener;
mod login;
mod login_step;
pub mod memcached_binary;
mod memcached_command;
mod node_query;
mod numbers;
pub mod pipeline;
pub mod prefixes;
pub mod resp;
pub mod text;
pub mod timed_calls;
pub mod watch;

#[cfg(test)]
mod access_tests;
#[cfg(test)]
mod pieces;

use gather::Gathered;
use resp::{ChannelCommand, TransactionCommand};
use text::meta;

pub use admin_command::{AdminCommand, AdminReply};
pub use decoding::command_names::is_command;
pub use decoding::key_peek::probable_key;
pub use limits::Limits;
pub use login::LoginDecoder;
pub use memcached_command::{MEMCACHED_COMMANDS, MemcachedCommand};

/// The version reported by memcached's protocols and statistics: that of the memcached release that
/// Ringlane follows, as three numbers and nothing else, because clients parse it in different ways:
///
/// | client | parses |
/// | --- | --- |
/// | libmemcached (pylibmc, php-memcached) | three numbers from the start; below 1.6 its test suite expects the rules of 1.4, and 0 is no version |
/// | memcache-plus | digits and points from the start |
/// | `memcached` of Node.js | three numbers at the end; throws where there are none |
/// | emcache | the second of exactly two words; throws where there are more |
/// | Dalli | the last word |
/// | pymemcache, aiomcache, memcache-client, memjs | the rest of the line |
///
/// HELLO and `/metrics` report Ringlane's own version.
pub const VERSION: &str = "1.6.45";

/// What a decoder may use besides its input.
#[derive(Clone, Copy)]
pub struct Context<'b> {
    /// Limits from the configuration.
    pub limits: &'b Limits,
    /// The turn's time, against which exptimes are resolved.
    pub now: Instant,
    /// The secret that keys the key hash.
    pub hash_secret: &'b HashSecret,
    /// Scratch memory for data that cannot be borrowed, such as decoded base64 keys. Reset once per
    /// turn, after all requests of the turn are done.
    pub scratch: &'b Bump,
}

impl<'b> Context<'b> {
    /// Creates the request for `operation` on `key`, which is hashed here.
    #[inline(always)]
    pub(crate) fn request(&self, key: &'b [u8], operation: Operation<'b>) -> Request<'b> {
        Request { key, hash: KeyHash::of(key, self.hash_secret), operation }
    }
}

/// The next step of a connection's input. It uses up `consumed` bytes of the input.
#[derive(Debug)]
pub enum Step<'b> {
    /// No complete request yet. Call again with more input; nothing was consumed.
    Incomplete,
    /// One operation on one key. A multiget yields one per key.
    Request {
        /// Bytes used up.
        consumed: usize,
        /// The operation.
        request: Request<'b>,
        /// How to encode the reply.
        reply_context: ReplyContext<'b>,
        /// Bytes of the connection, received or not, to drop after `consumed`: the data block of a
        /// store that is refused for its length ([`Body::Refused`](ringlane_types::request::Body)).
        /// The request is still executed, so that the shard counts it and removes the old value.
        /// Zero for everything else.
        skip: u64,
    },
    /// A store whose long data block has not wholly arrived. `consumed` ends right before the
    /// block; `store.value` is empty. After the block come `trailer` bytes that must be checked
    /// with [`Decoder::trailer_is_valid`] before the store is executed.
    StoreHeader {
        /// Bytes used up: the line or header, and the key.
        consumed: usize,
        /// The store, with an empty value.
        request: Request<'b>,
        /// How to encode the reply.
        reply_context: ReplyContext<'b>,
        /// Length of the data block in bytes.
        value_bytes: u32,
        /// Bytes that follow the block: 2 for text (`\r\n`), 0 for binary.
        trailer_bytes: u8,
    },
    /// A reply that needs no shard, including errors. The following `skip` bytes of the connection,
    /// received or not, are dropped.
    Reply {
        /// Bytes used up.
        consumed: usize,
        /// The bytes to send; may be empty.
        reply: ImmediateReply<'b>,
        /// Bytes to drop after `consumed`.
        skip: u64,
    },
    /// A pub/sub command.
    Channel {
        /// Bytes used up.
        consumed: usize,
        /// The command.
        command: ChannelCommand<'b>,
        /// How to encode the reply.
        reply_context: ReplyContext<'b>,
    },
    /// Several operations that must execute atomically.
    Transaction {
        /// Bytes used up.
        consumed: usize,
        /// What to do.
        command: TransactionCommand<'b>,
        /// How to encode the reply.
        reply_context: ReplyContext<'b>,
    },
    /// A command for the node rather than for a key.
    Admin {
        /// Bytes used up.
        consumed: usize,
        /// The command.
        command: AdminCommand<'b>,
        /// How to encode the reply.
        reply_context: ReplyContext<'b>,
    },
    /// Send queued replies, then close; the rest of the input is not read.
    Close,
}

/// A callback that receives a request, the number of bytes consumed, and the reply context.
pub trait TakeRequest<'b, T>: FnOnce(usize, Request<'b>, ReplyContext<'b>) -> T {}

impl<'b, T, F: FnOnce(usize, Request<'b>, ReplyContext<'b>) -> T> TakeRequest<'b, T> for F {}

impl<'b> Step<'b> {
    /// Creates a request step that skips no input.
    #[inline(always)]
    pub(crate) fn request(
        consumed: usize,
        request: Request<'b>,
        reply_context: ReplyContext<'b>,
    ) -> Self {
        Step::Request { consumed, request, reply_context, skip: 0 }
    }

    /// The same step with its reply suppressed.
    #[must_use]
    pub fn without_reply(mut self) -> Self {
        match &mut self {
            Step::Reply { reply, .. } => *reply = ImmediateReply::Silence,
            Step::Request { reply_context, .. }
            | Step::StoreHeader { reply_context, .. }
            | Step::Admin { reply_context, .. }
            | Step::Transaction { reply_context, .. }
            | Step::Channel { reply_context, .. } => {
                if let ReplyForm::Resp(form) = &mut reply_context.form {
                    *form = form.without_reply();
                }
            }
            Step::Incomplete | Step::Close => {}
        }
        self
    }

    /// Marks the step for client tracking, so that changes to the keys that it reads are reported.
    pub(crate) fn mark_tracked(&mut self) {
        if let Step::Request { reply_context, .. }
        | Step::Transaction { reply_context, .. }
        | Step::Admin { reply_context, .. } = self
            && let ReplyForm::Resp(form) = &mut reply_context.form
        {
            *form = form.tracked();
        }
    }

    /// Moves the step's request to `database`, which is not the first.
    #[cold]
    fn in_database(mut self, database: Database) -> Self {
        if let Step::Request { request, .. } | Step::StoreHeader { request, .. } = &mut self {
            request.hash = request.hash.in_database(database);
        }
        self
    }
}

/// A reply that the decoder produces immediately.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ImmediateReply<'b> {
    /// Nothing: a suppressed error.
    Silence,
    /// These bytes.
    Bytes(&'b [u8]),
}

/// How to encode the reply to one request: the protocol's reply form, and the parts of the request
/// to echo. The borrowed parts are copied if the response comes from another core.
#[derive(Clone, Copy, Debug)]
pub struct ReplyContext<'b> {
    /// The protocol and its fixed fields.
    pub form: ReplyForm,
    /// The key of the request (decoded if it came as base64), if a reply without an item may echo
    /// the key. Empty otherwise.
    pub key: &'b [u8],
    /// Other parts to repeat: the flags of a meta command, as sent. Empty otherwise.
    pub tail: &'b [u8],
}

impl ReplyContext<'_> {
    /// The context of a reply that echoes nothing from the request.
    #[inline]
    pub fn plain(form: ReplyForm) -> Self {
        Self { form, key: b"", tail: b"" }
    }
}

/// The fixed part of a [`ReplyContext`]. Each protocol module defines and reads its own variant.
///
/// The tag is a separate byte: a niche-encoded tag takes five instructions to read, several times
/// per request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum ReplyForm {
    /// memcached classic text commands.
    Text(text::TextForm),
    /// memcached meta commands.
    Meta(meta::MetaForm),
    /// The compact binary protocol.
    Compact(compact::CompactForm),
    /// memcached classic binary protocol.
    MemcachedBinary(memcached_binary::MemcachedBinaryForm),
    /// Redis' protocol.
    Resp(resp::RespForm),
    /// HTTP.
    Http(http::HttpForm),
}

impl ReplyForm {
    /// Whether the client accepts this reply before the replies to its earlier requests.
    #[inline]
    pub fn may_overtake(self) -> bool {
        match self {
            ReplyForm::Compact(form) => form.may_overtake(),
            _ => false,
        }
    }

    /// Whether the client wants a reply. Protocols with quiet modes suppress replies during
    /// encoding instead.
    pub fn has_reply(self) -> bool {
        !matches!(self, ReplyForm::Resp(form) if !form.has_reply())
    }

    /// Whether this request is for one key of a multi-key command that gets a single reply.
    #[inline]
    pub fn is_part(self) -> bool {
        match self {
            ReplyForm::Compact(form) => form.is_part(),
            ReplyForm::Resp(form) => form.is_part(),
            _ => false,
        }
    }

    /// Whether this request is for one of several keys of a Redis command.
    #[inline]
    pub fn is_among_keys(self) -> bool {
        matches!(self, ReplyForm::Resp(form) if form.is_among_keys())
    }

    /// Whether the reply re-encodes the value, which therefore cannot be sent directly from the
    /// item.
    #[inline]
    pub fn copies_value(self) -> bool {
        matches!(self, ReplyForm::Http(form) if form.copies_value())
    }

    /// Whether this request is the first part of its command.
    pub(crate) fn is_first_part(self) -> bool {
        match self {
            ReplyForm::Compact(form) => form.is_first_part(),
            ReplyForm::Resp(form) => form.is_first_part(),
            _ => false,
        }
    }

    /// Whether this request is the last part of its command.
    pub(crate) fn is_last_part(self) -> bool {
        match self {
            ReplyForm::Compact(form) => form.is_last_part(),
            ReplyForm::Resp(form) => form.is_last_part(),
            _ => false,
        }
    }

    /// The specification of the command that this reply belongs to.
    pub fn command(self) -> &'static CommandSpec {
        match self {
            ReplyForm::Text(form) => form.command.spec(),
            ReplyForm::Meta(form) => form.command().spec(),
            ReplyForm::Compact(form) => &form.opcode.spec().command,
            ReplyForm::Resp(form) => &form.command.spec().command,
            ReplyForm::Http(form) => form.command.spec(),
            ReplyForm::MemcachedBinary(form) => {
                form.command().expect("an unknown command is refused").spec()
            }
        }
    }

    /// The consistency of the request, on a connection that has chosen `usual`.
    #[inline]
    pub fn consistency(self, usual: Consistency) -> Consistency {
        match self {
            ReplyForm::Compact(form) => form.consistency(),
            ReplyForm::Http(form) => form.consistency,
            ReplyForm::Resp(form) if form.is_relaxed() => Consistency::One,
            _ => usual,
        }
    }

    /// False for the commands of Redis that never change data.
    pub fn may_write(self) -> bool {
        !matches!(self, ReplyForm::Resp(form) if !form.command.may_write())
    }
}

/// Output of the encoders. Short data is copied; a long value may be sent directly from its item,
/// which the implementation then pins.
pub trait Output {
    /// Appends bytes.
    fn bytes(&mut self, bytes: &[u8]);

    /// Appends a value. `item` identifies the item that holds it, if that is in this core's shard.
    fn value(&mut self, value: &Value<'_>, item: Option<ItemRef>);
}

impl Output for Vec<u8> {
    #[inline]
    fn bytes(&mut self, bytes: &[u8]) {
        self.extend_from_slice(bytes);
    }

    #[inline]
    fn value(&mut self, value: &Value<'_>, _item: Option<ItemRef>) {
        match value {
            Value::Whole(bytes) => self.extend_from_slice(bytes),
            chained => chained.parts().for_each(|part| self.extend_from_slice(part)),
        }
    }
}

impl<O: Output + ?Sized> Output for &mut O {
    #[inline]
    fn bytes(&mut self, bytes: &[u8]) {
        (**self).bytes(bytes);
    }

    #[inline]
    fn value(&mut self, value: &Value<'_>, item: Option<ItemRef>) {
        (**self).value(value, item);
    }
}

/// The decoder of one connection. The first byte selects the protocol for the life of the
/// connection. The tag is a separate byte, as in [`ReplyForm`].
#[derive(Debug, Default)]
#[repr(u8)]
pub enum Decoder {
    /// No byte has arrived yet.
    #[default]
    Undecided,
    /// memcached text and meta: any other first byte below 0x80.
    Text(text::TextDecoder),
    /// Classic binary: 0x80.
    MemcachedBinary(memcached_binary::MemcachedBinaryDecoder),
    /// Compact binary: 0x82 and above.
    Compact(compact::CompactDecoder),
    /// Redis: `*`, or an inline command. Neither begins like a command of memcached.
    Resp(resp::RespDecoder),
    /// HTTP, on a port of its own.
    Http(http::HttpDecoder),
    /// Any memcached or compact client that has not logged in yet.
    Login(login::LoginDecoder),
    /// No byte has arrived yet from a client that is already authenticated as this user.
    Known(Arc<User>),
}

/// The protocols that a connection may speak.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Protocols {
    /// Any protocol except HTTP, detected from the first bytes.
    #[default]
    All,
    /// Redis' protocol.
    Redis,
    /// HTTP.
    Http,
}

/// Writes the reply to one request.
#[inline]
pub fn encode(
    reply_context: &ReplyContext<'_>,
    response: &Response<'_>,
    now: Instant,
    out: &mut impl Output,
) {
    match reply_context.form {
        ReplyForm::Text(form) => text::encode(form, response, out),
        ReplyForm::Meta(form) => meta::encode(form, reply_context, response, now, out),
        ReplyForm::Compact(form) => compact::encode(form, reply_context, response, now, out),
        ReplyForm::MemcachedBinary(form) => {
            memcached_binary::encode(form, reply_context, response, out)
        }
        ReplyForm::Resp(form) => resp::encode(form, reply_context, response, now, out),
        ReplyForm::Http(form) => http::encode(form, reply_context, response, now, out),
    }
}

/// Writes the single reply to a multi-key command.
pub(crate) fn encode_gathered(form: ReplyForm, gathered: &Gathered, out: &mut impl Output) {
    match form {
        ReplyForm::Compact(form) => compact::encode_gathered(form, gathered, out),
        ReplyForm::Resp(form) => resp::encode_gathered(form, gathered, out),
        _ => unreachable!("answers each key by itself"),
    }
}

/// Writes the outcome of an [`AdminCommand`] that returns no data.
pub fn encode_admin(reply_context: &ReplyContext<'_>, reply: AdminReply, out: &mut impl Output) {
    match reply_context.form {
        ReplyForm::Compact(form) => compact::encode_admin(form, reply, out),
        ReplyForm::MemcachedBinary(form) => memcached_binary::encode_admin(form, reply, out),
        ReplyForm::Resp(form) => resp::encode_admin(form.command, reply, out),
        ReplyForm::Http(form) => http::encode_admin(form, reply, out),
        ReplyForm::Text(_) | ReplyForm::Meta(_) => text::encode_admin(reply_context, reply, out),
    }
}

/// Writes one statistic. After the last comes [`encode_stats_end`].
pub fn encode_stat(
    reply_context: &ReplyContext<'_>,
    name: &[u8],
    value: &[u8],
    out: &mut impl Output,
) {
    match reply_context.form {
        ReplyForm::Compact(form) => compact::encode_stat(form, name, value, out),
        ReplyForm::MemcachedBinary(form) => memcached_binary::encode_stat(form, name, value, out),
        ReplyForm::Resp(_) | ReplyForm::Http(_) => unreachable!("{NO_STATS}"),
        ReplyForm::Text(_) | ReplyForm::Meta(_) => {
            for part in [b"STAT ", name, b" ", value, b"\r\n"] {
                out.bytes(part);
            }
        }
    }
}

/// Writes the end of the statistics, even if there are none.
pub fn encode_stats_end(reply_context: &ReplyContext<'_>, out: &mut impl Output) {
    match reply_context.form {
        ReplyForm::Compact(form) => compact::encode_stats_end(form, out),
        ReplyForm::MemcachedBinary(form) => memcached_binary::encode_stats_end(form, out),
        ReplyForm::Resp(_) | ReplyForm::Http(_) => unreachable!("{NO_STATS}"),
        ReplyForm::Text(_) | ReplyForm::Meta(_) => out.bytes(b"END\r\n"),
    }
}

/// Writes a `stats` reply that does not consist of names and values, such as `stats detail dump`.
/// In a binary protocol the text is the value of one statistic, which memcached calls "detailed".
pub fn encode_stats_text(reply_context: &ReplyContext<'_>, text: &[u8], out: &mut impl Output) {
    match reply_context.form {
        ReplyForm::Compact(_) | ReplyForm::MemcachedBinary(_) => {
            encode_stat(reply_context, b"detailed", text, out);
            encode_stats_end(reply_context, out);
        }
        ReplyForm::Text(_) | ReplyForm::Meta(_) => out.bytes(text),
        ReplyForm::Resp(_) | ReplyForm::Http(_) => unreachable!("{NO_STATS}"),
    }
}

const NO_STATS: &str = "Redis' protocol and HTTP do not ask for memcached's statistics";
const UNLOGGED: &str = "the log cannot be written, not performed";
