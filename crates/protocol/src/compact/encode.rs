//! Encodes responses as frames of the compact binary protocol.
//!
//! Everything before the value is written with one small copy, so a plain hit costs only a header
//! and the value.

use super::opcode::{HEADER_BYTES, Kind, request_flags, response_flags};
use super::{CompactForm, Entry, Opcode, Status, Topology};
use crate::gather::{Failure, Gathered};
use crate::{AdminReply, Output, ReplyContext};
use ringlane_types::backing::BackingError;
use ringlane_types::data::DataItem;
use ringlane_types::key::MEMCACHED_KEY_BYTES_MAX;
use ringlane_types::request::{Hit, ItemRef, Marks, Response, Value};
use ringlane_types::time::{Deadline, Instant};

/// Longest header with all its fields.
const HEAD_BYTES_MAX: usize = HEADER_BYTES + 24;

/// The fields of a reply other than its status. Absent fields are not sent.
#[derive(Clone, Copy, Default)]
struct Facts<'s> {
    client_flags: u32,
    ttl_millis: Option<u64>,
    version: Option<u64>,
    key: &'s [u8],
    value: Option<Value<'s>>,
    item: Option<ItemRef>,
    /// Response flags that announce no field.
    flags: u8,
}

/// Writes the reply to one request.
#[inline]
pub fn encode(
    form: CompactForm,
    _reply: &ReplyContext<'_>,
    response: &Response<'_>,
    now: Instant,
    out: &mut impl Output,
) {
    let details = form.flags & request_flags::DETAILS != 0;
    match response {
        Response::Hit(hit)
            if sends_value(form.opcode) && !details && !hit.marks.has(Marks::UNCONFIRMED) =>
        {
            write_hit(form, hit, out);
        }
        Response::Stored { .. }
            if form.entry == Entry::Only && !details && form.opcode != Opcode::LeaseGet =>
        {
            if form.flags & request_flags::QUIET == 0 {
                out.bytes(&header(form, 0, Status::Ok, 0, 0));
            }
        }
        _ => encode_any(form, response, now, out),
    }
}

/// Whether a hit of this command carries the value.
#[inline]
fn sends_value(opcode: Opcode) -> bool {
    matches!(opcode, Opcode::Get | Opcode::Mget | Opcode::Gat | Opcode::TrackedGet)
}

/// Writes a hit without details: header, client flags, position and value.
#[inline]
fn write_hit(form: CompactForm, hit: &Hit<'_>, out: &mut impl Output) {
    let value_bytes = hit.value_bytes as usize;
    if hit.flags == 0 && form.entry == Entry::Only {
        out.bytes(&header(form, 0, Status::Ok, 0, value_bytes));
    } else {
        let mut head = [0; HEADER_BYTES + 8];
        let (mut at, mut flags) = (HEADER_BYTES, 0);
        if hit.flags != 0 {
            flags |= response_flags::CLIENT_FLAGS;
            head[at..at + 4].copy_from_slice(&hit.flags.to_le_bytes());
            at += 4;
        }
        if form.entry != Entry::Only {
            flags |= entry_flags(form.entry);
            head[at..at + 4].copy_from_slice(&form.index.to_le_bytes());
            at += 4;
        }
        head[..HEADER_BYTES].copy_from_slice(&header(form, flags, Status::Ok, 0, value_bytes));
        out.bytes(&head[..at]);
    }
    out.value(&hit.value, hit.item);
}

/// The flags that give the entry's position in its request.
#[inline]
fn entry_flags(entry: Entry) -> u8 {
    match entry {
        Entry::Only => 0,
        Entry::Inner => response_flags::INDEX | response_flags::MORE,
        Entry::Last => response_flags::INDEX,
    }
}

/// Writes a reply of any kind.
#[inline(never)]
fn encode_any(form: CompactForm, response: &Response<'_>, now: Instant, out: &mut impl Output) {
    let details = form.flags & request_flags::DETAILS != 0;
    let number;
    let sentence;
    let (status, facts) = match response {
        Response::Hit(hit) if form.opcode == Opcode::LeaseGet => leased(hit, now),
        // The placeholder could not be stored.
        Response::Miss if form.opcode == Opcode::LeaseGet => {
            (Status::OutOfMemory, Facts::default())
        }
        Response::Hit(hit) => (Status::Ok, found(form, hit, now)),
        Response::Miss | Response::NotFound => (Status::NotFound, Facts::default()),
        Response::Stored { cas, .. } => {
            let has_version = details || form.opcode == Opcode::LeaseGet;
            (Status::Ok, Facts { version: has_version.then_some(*cas), ..Facts::default() })
        }
        Response::Number(arithmetic) => {
            number = arithmetic.value.to_le_bytes();
            let facts = Facts {
                ttl_millis: if details { millis_left(arithmetic.deadline, now) } else { None },
                version: details.then_some(arithmetic.cas),
                value: Some(Value::Whole(&number)),
                ..Facts::default()
            };
            (Status::Ok, facts)
        }
        Response::Deleted => (Status::Ok, Facts::default()),
        Response::Data(data) => {
            let (status, bytes) = match { *data }.next() {
                Some(DataItem::Null) => (Status::NotFound, None),
                Some(DataItem::Bytes(bytes)) => (Status::Ok, Some(bytes)),
                Some(DataItem::Error(sentence)) => (Status::Invalid, Some(sentence)),
                _ => (Status::Ok, Some(data.0)),
            };
            (status, Facts { value: bytes.map(Value::Whole), ..Facts::default() })
        }
        Response::NotStored | Response::NotCreated => (Status::NotStored, Facts::default()),
        Response::Exists => (Status::Exists, Facts::default()),
        Response::NonNumeric => (Status::NonNumeric, Facts::default()),
        Response::WrongType => (Status::Invalid, explained(b"the value is of another type")),
        Response::TooLarge => (Status::TooLarge, Facts::default()),
        Response::OutOfMemory => (Status::OutOfMemory, Facts::default()),
        Response::QuorumNotReached { needed, reached, is_unapplied } => {
            sentence = format!("needed {needed}, reached {reached}");
            (no_quorum(form, !is_unapplied), explained(sentence.as_bytes()))
        }
        Response::ReplyTooLarge { .. } => unreachable!("the pipeline asks again"),
        Response::Uncertain => {
            (unavailable(form, true), explained(b"the node that keeps the key went away"))
        }
        Response::Forbidden => (Status::NotAllowed, explained(b"permission denied")),
        Response::Loading => (unavailable(form, false), explained(b"loading")),
        Response::Backing(backing) => {
            sentence = backing.text().into_owned();
            (backing_status(form, backing.error, false), explained(sentence.as_bytes()))
        }
        Response::Unlogged => (unavailable(form, false), explained(crate::UNLOGGED.as_bytes())),
        Response::Busy => {
            (unavailable(form, false), explained(b"too much waits for other nodes, not performed"))
        }
    };
    if !is_silent(form, status) {
        let replicas = form.agreement.replicas().filter(|_| details && status == Status::Ok);
        let is_stale = facts.flags & response_flags::STALE != 0;
        let replicas = replicas.map(|quorum| if is_stale { 1 } else { quorum });
        write(form, status, &Facts { key: replicas.as_slice(), ..facts }, out);
    }
}

/// The reply to a command that has found its item.
#[inline]
fn found<'s>(form: CompactForm, hit: &Hit<'s>, now: Instant) -> Facts<'s> {
    let details = form.flags & request_flags::DETAILS != 0;
    let with_value = matches!(form.opcode.spec().kind, Kind::Call(_)) || sends_value(form.opcode);
    let with_ttl = details || form.opcode == Opcode::Ttl;
    // An empty item may be a marker, whose client flags are its whole meaning.
    let with_flags = with_value || hit.value_bytes == 0 && form.agreement.has_outcomes();
    Facts {
        client_flags: if with_flags { hit.flags } else { 0 },
        ttl_millis: if with_ttl { millis_left(hit.deadline, now) } else { None },
        version: details.then_some(hit.cas),
        value: with_value.then_some(hit.value),
        item: hit.item,
        flags: if hit.marks.has(Marks::UNCONFIRMED) { response_flags::STALE } else { 0 },
        key: b"",
    }
}

/// The reply to a LEASE_GET, which always finds a value or a placeholder.
fn leased<'s>(hit: &Hit<'s>, now: Instant) -> (Status, Facts<'s>) {
    let flag = |mark, flag| if hit.marks.has(mark) { flag } else { 0 };
    let lease = Facts {
        ttl_millis: millis_left(hit.deadline, now),
        version: Some(hit.cas),
        flags: flag(Marks::WON, response_flags::WON),
        ..Facts::default()
    };
    if hit.is_placeholder() {
        return (Status::NotFound, lease);
    }
    let flags = lease.flags | flag(Marks::STALE, response_flags::MARKED);
    let value = Some(hit.value);
    (Status::Ok, Facts { client_flags: hit.flags, value, item: hit.item, flags, ..lease })
}

/// The status of a request that its key's node could not serve.
fn unavailable(form: CompactForm, may_have_applied: bool) -> Status {
    match (form.agreement.has_outcomes(), may_have_applied) {
        (false, _) => Status::Unavailable,
        (true, false) => Status::NotExecuted,
        (true, true) => Status::OutcomeUnknown,
    }
}

/// The status of a request that has failed because of the database.
fn backing_status(form: CompactForm, error: BackingError, may_have_applied: bool) -> Status {
    match error.is_temporary() {
        true => unavailable(form, may_have_applied || error == BackingError::CommitUnknown),
        false => Status::Invalid,
    }
}

/// The status of a request in which too few replicas took part.
fn no_quorum(form: CompactForm, may_have_applied: bool) -> Status {
    match form.agreement.has_outcomes() && may_have_applied {
        true => Status::OutcomeUnknown,
        false => Status::QuorumNotReached,
    }
}

/// A reply with a human-readable error message.
fn explained(text: &[u8]) -> Facts<'_> {
    Facts { value: Some(Value::Whole(text)), ..Facts::default() }
}

/// Writes the single reply to a request with several entries: the number of keys, and the first
/// failure, if any.
pub(crate) fn encode_gathered(form: CompactForm, gathered: &Gathered, out: &mut impl Output) {
    let form = CompactForm { entry: Entry::Only, ..form };
    // The one status speaks for all entries.
    let may_have_applied = gathered.may_have_applied || gathered.count > 0;
    let status = match gathered.failure {
        None => Status::Ok,
        Some(Failure::NotStored | Failure::NotCreated) => Status::NotStored,
        Some(Failure::Exists) => Status::Exists,
        Some(Failure::NonNumeric) => Status::NonNumeric,
        Some(Failure::TooLarge) => Status::TooLarge,
        Some(Failure::OutOfMemory) => Status::OutOfMemory,
        Some(Failure::QuorumNotReached { .. }) => no_quorum(form, may_have_applied),
        Some(Failure::Forbidden) => Status::NotAllowed,
        Some(Failure::Backing(error)) => backing_status(form, error, may_have_applied),
        Some(Failure::Uncertain | Failure::Busy | Failure::Loading | Failure::Unlogged) => {
            unavailable(form, may_have_applied)
        }
    };
    let count = gathered.count.to_le_bytes();
    if !is_silent(form, status) {
        let value = Some(Value::Whole(&count));
        write(form, status, &Facts { value, ..Facts::default() }, out);
    }
}

/// Writes the outcome of a command for the node.
pub fn encode_admin(form: CompactForm, reply: AdminReply, out: &mut impl Output) {
    let (status, sentence) = match reply {
        AdminReply::Done | AdminReply::StatsReset => (Status::Ok, ""),
        AdminReply::FlushNotAllowed => (Status::NotAllowed, "flush is switched off"),
        AdminReply::DetailNotAllowed | AdminReply::CacheDumpNotAllowed => {
            (Status::NotAllowed, "listing keys is switched off")
        }
        AdminReply::Forbidden(_) => (Status::NotAllowed, "permission denied"),
        AdminReply::Loading => (unavailable(form, false), "loading"),
        AdminReply::Backing(error) => (backing_status(form, error, false), error.message()),
        AdminReply::Unlogged => (unavailable(form, false), crate::UNLOGGED),
        AdminReply::LoginRefused => (Status::Unauthenticated, "wrong user or password"),
        AdminReply::CannotMove => (Status::NotAllowed, "a connection that tracks keys cannot move"),
        AdminReply::Unknown if form.opcode == Opcode::Core => (Status::Invalid, "no such core"),
        AdminReply::Unknown => (Status::Invalid, "no such statistics"),
        // Only text commands have other outcomes.
        _ => (Status::Invalid, "not possible"),
    };
    if !is_silent(form, status) {
        let value = (!sentence.is_empty()).then_some(Value::Whole(sentence.as_bytes()));
        write(form, status, &Facts { value, ..Facts::default() }, out);
    }
}

/// Writes one statistic, its name as the key. After the last comes [`encode_stats_end`].
pub fn encode_stat(form: CompactForm, name: &[u8], value: &[u8], out: &mut impl Output) {
    // Names are the server's own, but some end with text chosen by an operator.
    let key = &name[..name.len().min(MEMCACHED_KEY_BYTES_MAX)];
    let value = Some(Value::Whole(value));
    write(
        form,
        Status::Ok,
        &Facts { key, value, flags: response_flags::MORE, ..Facts::default() },
        out,
    );
}

/// Writes the reply that follows the last statistic.
pub fn encode_stats_end(form: CompactForm, out: &mut impl Output) {
    write(form, Status::Ok, &Facts::default(), out);
}

/// Writes the reply to HELLO.
pub fn encode_topology(form: CompactForm, topology: &Topology<'_>, out: &mut impl Output) {
    let list = topology.to_bytes();
    let value = Some(Value::Whole(&list));
    write(form, Status::Ok, &Facts { value, ..Facts::default() }, out);
}

/// Writes the reply to WORK_TAKE, whose value is a list of [entries](super::work).
pub fn encode_work(form: CompactForm, entries: &[u8], out: &mut impl Output) {
    let value = Some(Value::Whole(entries));
    write(form, Status::Ok, &Facts { value, ..Facts::default() }, out);
}

/// Whether a quiet request suppresses this reply.
#[inline]
fn is_silent(form: CompactForm, status: Status) -> bool {
    if form.flags & request_flags::QUIET == 0 || form.entry == Entry::Last {
        return false;
    }
    match form.opcode.spec().kind {
        Kind::Read | Kind::ReadMany => status == Status::NotFound,
        _ => status == Status::Ok,
    }
}

/// Milliseconds until `deadline`; `None` for never.
fn millis_left(deadline: Deadline, now: Instant) -> Option<u64> {
    (!deadline.is_never()).then(|| deadline.as_millis().saturating_sub(now.as_millis()))
}

/// The fixed part of a response.
#[inline]
fn header(
    form: CompactForm,
    flags: u8,
    status: Status,
    key_bytes: usize,
    value_bytes: usize,
) -> [u8; HEADER_BYTES] {
    let [v0, v1, v2, v3] = (value_bytes as u32).to_le_bytes();
    let [o0, o1, o2, o3] = form.opaque.to_le_bytes();
    let (code, status, key_bytes) = (form.opcode as u8, status as u8, key_bytes as u8);
    [code, flags, status, key_bytes, v0, v1, v2, v3, o0, o1, o2, o3]
}

fn write(form: CompactForm, status: Status, facts: &Facts<'_>, out: &mut impl Output) {
    let mut head = [0; HEAD_BYTES_MAX];
    let mut flags = facts.flags;
    let mut at = HEADER_BYTES;
    let mut field = |flag: u8, bytes: &[u8]| {
        flags |= flag;
        head[at..at + bytes.len()].copy_from_slice(bytes);
        at += bytes.len();
    };
    if facts.client_flags != 0 {
        field(response_flags::CLIENT_FLAGS, &facts.client_flags.to_le_bytes());
    }
    if let Some(millis) = facts.ttl_millis {
        field(response_flags::TTL, &millis.to_le_bytes());
    }
    if let Some(version) = facts.version {
        field(response_flags::VERSION, &version.to_le_bytes());
    }
    if form.entry != Entry::Only {
        field(entry_flags(form.entry), &form.index.to_le_bytes());
    }
    let value_bytes = facts.value.map_or(0, |value| value.len());
    head[..HEADER_BYTES].copy_from_slice(&header(
        form,
        flags,
        status,
        facts.key.len(),
        value_bytes,
    ));
    out.bytes(&head[..at]);
    if !facts.key.is_empty() {
        out.bytes(facts.key);
    }
    if let Some(value) = &facts.value
        && value_bytes > 0
    {
        out.value(value, facts.item);
    }
}
