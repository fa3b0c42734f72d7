//! Single-key requests and the shard's responses, shared by all layers.
//!
//! A [`Request`] borrows the bytes it was parsed from and a [`Response`] borrows the shard, so the
//! local path copies nothing and the compiler forbids touching the shard before the response is
//! encoded. All protocols (text, meta, classic binary, compact binary) map to these few operations,
//! and differ only in how they encode the reply.

use std::time::Duration;

use crate::Memory;
use crate::backing_errors::BackingResponse;
use crate::call::{Call, KeyCommand};
use crate::command::Access;
use crate::data::EncodedResp;
use crate::hash::KeyHash;
use crate::key::{Database, Key};
use crate::time::{Deadline, Instant};

pub use crate::limits::reply_limit::{NEEDS_SLICES, ReplyLimit};
pub use crate::values::marks::Marks;
pub use consistency::Consistency;

pub(crate) mod consistency;
pub mod placeholder;

/// One operation on one key.
#[derive(Clone, Copy, Debug)]
pub struct Request<'b> {
    /// The key, up to [`KEY_BYTES_MAX`](crate::key::KEY_BYTES_MAX) bytes, any byte values.
    pub key: &'b [u8],
    /// The key's hash under the process's secret, which also names its database.
    pub hash: KeyHash,
    /// What to do with it.
    pub operation: Operation<'b>,
}

impl<'b> Request<'b> {
    /// The key's database.
    #[inline]
    pub fn database(&self) -> Database {
        self.hash.database()
    }

    /// The key with its database.
    #[inline]
    pub fn full_key(&self) -> Key<'b> {
        Key { database: self.database(), bytes: self.key }
    }

    /// Returns the request with this reply limit, if its response may contain a value.
    #[must_use]
    pub fn with_reply_limit(mut self, reply_limit: ReplyLimit) -> Self {
        if let Some(own) = self.operation.reply_limit() {
            *own = reply_limit;
        }
        self
    }
}

/// The operation on a key. The enum tag is a separate byte: a tag hidden in a variant's field (a
/// niche) takes five instructions to read, several times per request.
#[derive(Clone, Copy, Debug)]
#[repr(u8)]
pub enum Operation<'b> {
    /// Read, and possibly touch, vivify or win a lease.
    Get(Get),
    /// Write a value under a condition.
    Store(Store<'b>),
    /// Remove, invalidate or empty.
    Delete(Delete),
    /// Add to or subtract from a decimal number.
    Arithmetic(Arithmetic),
    /// Run a key command on the shard.
    Call(Call<'b>),
}

impl Operation<'_> {
    /// Gives `ttl` to a value that the operation stores or creates without a TTL. A key command
    /// finds out whether it creates its key only in the shard, which applies the TTL then.
    #[inline]
    pub fn apply_default_ttl(&mut self, ttl: Option<Duration>, now: Instant) {
        let Some(ttl) = ttl else { return };
        let apply = |deadline: &mut Deadline| {
            if deadline.is_never() {
                *deadline = Deadline::at(now.after(ttl));
            }
        };
        match self {
            Operation::Store(store) => {
                apply(&mut store.deadline);
                store.vivify.iter_mut().for_each(apply);
            }
            Operation::Get(get) => get.vivify.iter_mut().for_each(|it| apply(&mut it.deadline)),
            Operation::Arithmetic(sum) => sum.create.iter_mut().for_each(|it| apply(&mut it.1)),
            Operation::Delete(_) | Operation::Call(_) => {}
        }
    }

    /// Whether it can change the item, beyond the side effects of reading.
    pub fn may_change(&self) -> bool {
        match self {
            Operation::Get(get) => {
                get.lease
                    || get.touch.is_some()
                    || get.vivify.is_some()
                    || get.refresh_below_seconds.is_some()
            }
            Operation::Store(_) | Operation::Delete(_) | Operation::Arithmetic(_) => true,
            Operation::Call(call) => call.function.access() != Access::Read,
        }
    }

    /// Whether it changes nothing, apart from handing out the right to refresh a stale item.
    pub fn is_read(&self) -> bool {
        match self {
            Operation::Get(get) => !Operation::Get(get.without_lease()).may_change(),
            _ => !self.may_change(),
        }
    }

    /// Whether it may take more memory than it frees.
    pub fn may_grow(&self) -> bool {
        match self {
            Operation::Get(get) => get.vivify.is_some(),
            Operation::Delete(_) => false,
            Operation::Store(_) | Operation::Arithmetic(_) => true,
            Operation::Call(call) => call.function.may_grow(),
        }
    }

    /// How the operation accesses the item, beyond the side effects of reading. A read that would
    /// take a lease counts as a read, although it [may change](Self::may_change) the item: whether
    /// it does is known only when the newest record is found.
    pub fn access(&self) -> Access {
        match self {
            Operation::Store(store) if store.mode == StoreMode::Set && store.compare.is_none() => {
                Access::Overwrite
            }
            Operation::Get(get) if !Operation::Get(get.without_lease()).may_change() => {
                Access::Read
            }
            operation if operation.may_change() => Access::Write,
            _ => Access::Read,
        }
    }

    /// Whether the reply may be long and cannot be sent from an item, because it is computed or is
    /// a copy of a replaced value.
    #[inline]
    pub fn returns_copy(&self) -> bool {
        matches!(self, Operation::Call(call) if call.function != KeyCommand::GetDel && !call.function.is_brief() && !call.is_short_write())
    }

    /// See [`Call::is_short_write`].
    #[inline]
    pub fn is_short_write(&self) -> bool {
        matches!(self, Operation::Call(call) if call.is_short_write())
    }

    /// Whether this is a command on a collection, or may turn out to be one.
    #[inline]
    pub fn is_on_collection(&self) -> bool {
        matches!(self, Operation::Call(call) if call.function.value_type() != crate::ValueType::String
            || matches!(call.function, KeyCommand::Dump | KeyCommand::ContinueReply))
    }

    /// Returns the limit on the value in the response; `None` if the response is always short.
    #[inline]
    pub fn reply_limit(&mut self) -> Option<&mut ReplyLimit> {
        match self {
            Operation::Get(get) if !get.omits_value => Some(&mut get.reply_limit),
            Operation::Call(call) => Some(&mut call.reply_limit),
            _ => None,
        }
    }
}

/// Options of a read. `Get::default()` is memcached's plain `get`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Get {
    /// Which counters the read increments.
    pub purpose: Purpose,
    /// New deadline on a hit: touch, gat, meta T.
    pub touch: Option<Deadline>,
    /// Does not count as a use: no recency, no fetched mark, no access time (meta u, me, stats).
    pub no_use: bool,
    /// Handles stale marks and win tokens, as every meta get does.
    pub lease: bool,
    /// On a miss, create an empty item and let this reader win (meta N).
    pub vivify: Option<Vivify>,
    /// Let this reader win when fewer than this many seconds of TTL are left (meta R). See also
    /// [`Get::refresh_below_millis`].
    pub refresh_below_seconds: Option<u32>,
    /// The remaining seconds are those before `touch` (R precedes T).
    pub refresh_first: bool,
    /// The response needs only the value's length: touch, meta get without `v`, existence checks.
    /// The value stays in its shard, so such a read needs no reply limit.
    pub omits_value: bool,
    /// A replica serves the read without its leader, so a hit is marked [`Marks::UNCONFIRMED`].
    pub is_unconfirmed: bool,
    /// The longest value that the requester can accept now. For a longer value nothing is executed
    /// or counted, and the response is [`Response::ReplyTooLarge`].
    pub reply_limit: ReplyLimit,
}

impl Get {
    /// A read that returns only metadata, and does not count as a use of the item.
    pub const INSPECT: Get = Get {
        purpose: Purpose::Inspect,
        touch: None,
        no_use: true,
        lease: false,
        vivify: None,
        refresh_below_seconds: None,
        refresh_first: false,
        omits_value: true,
        is_unconfirmed: false,
        reply_limit: ReplyLimit::FULL,
    };

    /// In `refresh_below_seconds`, where meta R has only 31 bits: the number counts milliseconds.
    const IN_MILLIS: u32 = 1 << 31;

    /// Returns the same read, which also wins when fewer than `millis` milliseconds are left.
    #[must_use]
    pub fn refresh_below_millis(self, millis: u64) -> Self {
        let most = u64::from(Self::IN_MILLIS - 1);
        let below = match millis <= most {
            true => millis as u32 | Self::IN_MILLIS,
            false => (millis / 1000).min(most) as u32,
        };
        Self { refresh_below_seconds: (millis > 0).then_some(below), ..self }
    }

    /// Whether this reader would refresh an item that expires at `deadline`.
    pub fn wants_refresh(&self, deadline: Deadline, now: Instant) -> bool {
        let Some((below, seconds)) = self.refresh_below_seconds.zip(deadline.seconds_left(now))
        else {
            return false;
        };
        let millis = deadline.as_millis().saturating_sub(now.as_millis());
        let left = if below & Self::IN_MILLIS == 0 { seconds } else { millis };
        left < u64::from(below & !Self::IN_MILLIS)
    }

    /// Returns the same read without taking a lease.
    #[must_use]
    pub fn without_lease(self) -> Self {
        Self { lease: false, ..self }
    }

    /// Whether this is memcached's plain `get`, regardless of its reply limit.
    #[inline]
    pub fn is_plain(&self) -> bool {
        Self { reply_limit: ReplyLimit::FULL, ..*self } == Self::default()
    }
}

/// How meta N creates the missing item.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Vivify {
    /// The empty item's deadline.
    pub deadline: Deadline,
    /// Its CAS token (meta E); `None` lets the shard choose.
    pub cas: Option<u64>,
    /// Whether its key came base64-encoded, for meta's `k` and `b` return flags.
    pub binary_key: bool,
}

/// Which of memcached's counters a read belongs to.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Purpose {
    /// cmd_get, get_hits, get_misses (and get_expired, get_flushed).
    #[default]
    Get,
    /// cmd_touch, touch_hits, touch_misses: touch, gat, and meta gets that hit with T.
    Touch,
    /// No counter: existence probes.
    Inspect,
    /// cmd_meta, whether it hits or not: `me`.
    Describe,
}

/// Options of a write.
#[derive(Clone, Copy, Debug)]
pub struct Store<'b> {
    /// The condition and what happens to an existing value.
    pub mode: StoreMode,
    /// The value, whole.
    pub value: Body<'b>,
    /// Opaque client flags, stored with the value. Append and prepend keep the old ones.
    pub flags: u32,
    /// When the item expires. Append and prepend keep the old deadline.
    pub deadline: Deadline,
    /// Store only if the item's CAS token equals this. A missing item is `NotFound` for Set and
    /// Replace and `NotStored` for Append and Prepend; ignored for Add.
    pub compare: Option<u64>,
    /// With `compare`: a token lower than the item's is accepted and the new value is marked
    /// stale, keeping deadline and win mark (meta I).
    pub accept_older: bool,
    /// The new CAS token (meta E, and replication); `None` lets the shard choose.
    pub cas: Option<u64>,
    /// Append or Prepend to a missing key creates it with this deadline (meta N).
    pub vivify: Option<Deadline>,
    /// Whether a value refused as too large, or for lack of memory, also removes the old item so
    /// that no stale value survives: `set` and every `ms`.
    pub refusal_removes: bool,
    /// Whether the key came base64-encoded, remembered for meta's `k` and `b` return flags.
    pub binary_key: bool,
}

impl<'b> Store<'b> {
    /// A plain `set` of `value`, without flags or deadline.
    pub const fn set(value: &'b [u8]) -> Self {
        Self {
            mode: StoreMode::Set,
            value: Body::Bytes(value),
            flags: 0,
            deadline: Deadline::NEVER,
            compare: None,
            accept_older: false,
            cas: None,
            vivify: None,
            refusal_removes: true,
            binary_key: false,
        }
    }
}

/// The condition of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StoreMode {
    /// Always.
    Set,
    /// Only if the key is missing. Finding it counts as a use of it.
    Add,
    /// Only if the key is present.
    Replace,
    /// Append to the existing value.
    Append,
    /// Prepend to the existing value.
    Prepend,
}

/// Where the value of a [`Store`] is.
#[derive(Clone, Copy, Debug)]
pub enum Body<'b> {
    /// In the read buffer, to be copied into the item.
    Bytes(&'b [u8]),
    /// Already received into a chunk that the owning shard reserved.
    Staged(Staged),
    /// Only a length: the body was rejected and discarded before it was received. The store fails
    /// as too large if [`item_fits`](crate::item_fits) rejects the length, and as out of memory
    /// otherwise.
    Refused(u64),
}

/// Memory for one item's value, reserved in a shard while its bytes arrive. Created by the shard
/// and returned to it exactly once: in a [`Store`], or to be discarded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Staged {
    /// The item under construction.
    pub item: ItemRef,
    /// Its value's length in bytes.
    pub value_bytes: u32,
}

/// Options of a delete. `Delete::default()` is the plain `delete`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Delete {
    /// Only if the item's CAS token equals this; 0 never matches.
    pub compare: Option<u64>,
    /// Mark stale, give a new CAS token and allow a new win instead of removing (meta I).
    pub invalidate: bool,
    /// With `invalidate` or `empty`: the new deadline (meta T).
    pub deadline: Option<Deadline>,
    /// Keep the item but empty its value; its client flags become these (meta x, F). The deadline
    /// becomes `deadline` or never; the CAS token stays unless `cas` or `invalidate` is given.
    pub empty: Option<u32>,
    /// The CAS token to give with `invalidate` or `empty` (meta E).
    pub cas: Option<u64>,
}

/// Options of an increment or decrement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Arithmetic {
    /// Subtract, stopping at 0, instead of adding, wrapping at 2^64.
    pub decrement: bool,
    /// The amount.
    pub delta: u64,
    /// Only if the item's CAS token equals this.
    pub compare: Option<u64>,
    /// On a miss, create the item with this value and deadline; the amount is not applied.
    pub create: Option<(u64, Deadline)>,
    /// New deadline of an existing item (meta T).
    pub touch: Option<Deadline>,
    /// The CAS token afterwards (meta E).
    pub cas: Option<u64>,
    /// Whether a created item's key came base64-encoded.
    pub binary_key: bool,
}

impl Arithmetic {
    /// `incr` (or, with `decrement`, `decr`) by `delta`.
    pub const fn by(delta: u64, decrement: bool) -> Self {
        Self {
            decrement,
            delta,
            compare: None,
            create: None,
            touch: None,
            cas: None,
            binary_key: false,
        }
    }
}

/// Compact position of an item in its shard's slab memory, in units of 8 bytes. Only that shard can
/// interpret it; it is valid while the item lives or is pinned.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct ItemRef(pub u32);

/// The shard's response. The enum tag is a separate byte, as in [`Operation`].
#[derive(Clone, Copy, Debug)]
#[repr(u8)]
pub enum Response<'s> {
    /// Get: the item, even if it was just vivified.
    Hit(Hit<'s>),
    /// Get: no such item.
    Miss,
    /// Get: the value exceeds the reply limit. The request was not executed; repeat it once the
    /// requester can take the value.
    ReplyTooLarge {
        /// Current length of the value in bytes.
        value_bytes: u32,
        /// The request as encoded by the codec, so that the requester need not store it. Empty if
        /// the requester still has it.
        request: &'s [u8],
    },
    /// Store: done. The CAS token given and the whole value's length afterwards.
    Stored {
        /// CAS token of the item as stored.
        cas: u64,
        /// Length of the whole value afterwards, in bytes.
        value_bytes: u32,
    },
    /// Store: the mode's condition failed, or an append would pass the item size limit.
    NotStored,
    /// Any operation with `compare`: the token differs.
    Exists,
    /// Store with `compare`, delete or arithmetic: no such item.
    NotFound,
    /// Delete: removed, invalidated or emptied.
    Deleted,
    /// Arithmetic: the result.
    Number(Number<'s>),
    /// Arithmetic: the stored value is not an unsigned 64-bit decimal.
    NonNumeric,
    /// Any operation that needs the value: it is of another type.
    WrongType,
    /// Store: larger than the item size limit. For `refusal_removes` the old value is gone.
    TooLarge,
    /// Store or arithmetic: no free memory, and nothing can be evicted.
    OutOfMemory,
    /// Arithmetic with `create`: the item could not be created.
    NotCreated,
    /// Call: a reply of any type.
    Data(EncodedResp<'s>),
    /// Any operation on a replicated key: too few replicas participated. Its changes on those that
    /// did may persist.
    QuorumNotReached {
        /// Number of replicas needed.
        needed: u8,
        /// Number of replicas reached.
        reached: u8,
        /// Whether it is certain that no replica has applied a change.
        is_unapplied: bool,
    },
    /// Any operation on a key of another node: that node went away before responding, so the
    /// operation may or may not have been executed.
    Uncertain,
    /// Any operation on a remote key: too much is queued for its nodes. It has not been executed.
    Busy,
    /// Any operation: the client's user lacks the permission. It has not been executed.
    Forbidden,
    /// Any operation: the node is loading its items. It has not been executed.
    Loading,
    /// Any write: the node cannot write its log. It has not been executed.
    Unlogged,
    /// Any operation on a backed key: it has to wait for the database, or has failed because of it.
    Backing(BackingResponse<'s>),
}

impl Response<'_> {
    /// Whether the request was executed. A request that exceeded its reply limit was not, and is
    /// repeated.
    #[inline]
    pub fn is_executed(&self) -> bool {
        !matches!(self, Response::ReplyTooLarge { .. })
    }

    /// Sets every CAS token to 0, for nodes with CAS disabled.
    pub fn hide_cas(&mut self) {
        match self {
            Response::Hit(hit) => hit.cas = 0,
            Response::Stored { cas, .. } => *cas = 0,
            Response::Number(number) => number.cas = 0,
            _ => {}
        }
    }
}

/// An item as a read found it.
#[derive(Clone, Copy, Debug)]
pub struct Hit<'s> {
    /// The item's position, for pinning while its value is being sent. `None` if the response came
    /// from another core.
    pub item: Option<ItemRef>,
    /// The key as stored.
    pub key: &'s [u8],
    /// The value; empty if the read [omits](Get::omits_value) it.
    pub value: Value<'s>,
    /// Length of the value in bytes, even if the value is omitted.
    pub value_bytes: u32,
    /// Client flags.
    pub flags: u32,
    /// CAS token.
    pub cas: u64,
    /// Deadline after this request.
    pub deadline: Deadline,
    /// Deadline before it; differs when the request touched the item.
    pub deadline_before: Deadline,
    /// Whole seconds since the last use before this request.
    pub idle_seconds: u32,
    /// Marks, see [`Marks`].
    pub marks: Marks,
    /// Slab class number, from 1.
    pub class: u8,
    /// Bytes of the whole item: header, key and value.
    pub item_bytes: u32,
}

impl Hit<'_> {
    /// Whether the value is left out.
    #[inline]
    pub(crate) fn lacks_value(&self) -> bool {
        self.value_bytes > 0 && self.value.is_empty()
    }
}

/// The result of an arithmetic operation.
#[derive(Clone, Copy, Debug)]
pub struct Number<'s> {
    /// The number.
    pub value: u64,
    /// The key as stored.
    pub key: &'s [u8],
    /// CAS token afterwards.
    pub cas: u64,
    /// Deadline afterwards.
    pub deadline: Deadline,
    /// Deadline before this request.
    pub deadline_before: Deadline,
    /// The item did not exist and was created.
    pub created: bool,
    /// The item's key came base64-encoded when it was stored.
    pub binary_key: bool,
}

/// A value in memory: contiguous, or in chunks of one memory region.
#[derive(Clone, Copy, Debug)]
pub enum Value<'s> {
    /// One piece.
    Whole(&'s [u8]),
    /// Several pieces, in order.
    Chained(Chained<'s>),
}

/// The chunks of one memory region that make up a value.
#[derive(Clone, Copy, Debug)]
pub struct Chained<'s> {
    /// The memory the spans point into.
    pub memory: &'s Memory,
    /// The pieces, in order.
    pub spans: &'s [Span],
}

/// A byte range of a memory region.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Span {
    /// Where it starts, in bytes.
    pub offset: u64,
    /// How long it is, in bytes.
    pub bytes: u32,
}

impl Span {
    /// The offsets of its bytes.
    #[inline]
    pub fn range(&self) -> std::ops::Range<usize> {
        self.offset as usize..self.offset as usize + self.bytes as usize
    }
}

impl<'s> Value<'s> {
    /// Length in bytes.
    pub fn len(&self) -> usize {
        match self {
            Value::Whole(bytes) => bytes.len(),
            Value::Chained(chained) => chained.spans.iter().map(|s| s.bytes as usize).sum(),
        }
    }

    /// True when it has no bytes.
    pub fn is_empty(&self) -> bool {
        match self {
            Value::Whole(bytes) => bytes.is_empty(),
            Value::Chained(chained) => chained.spans.iter().all(|span| span.bytes == 0),
        }
    }

    /// The pieces, in order.
    pub fn parts(&self) -> impl Iterator<Item = &'s [u8]> + use<'s> {
        let (whole, chained) = match *self {
            Value::Whole(bytes) => (Some(bytes), None),
            Value::Chained(chained) => (None, Some(chained)),
        };
        let spans = chained.into_iter().flat_map(|chained| {
            chained.spans.iter().map(move |span| &chained.memory[span.range()])
        });
        whole.into_iter().chain(spans)
    }

    /// The value in one owned piece.
    pub fn to_vec(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(self.len());
        self.parts().for_each(|part| bytes.extend_from_slice(part));
        bytes
    }
}
