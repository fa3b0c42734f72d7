//! Produces the events of memcached's `watch`: requests with their outcomes, evictions, and
//! connections.
//!
//! A response from another core or node does not repeat the request, so a summary of the request is
//! kept here until the response arrives.

use std::collections::BTreeMap;

use super::line::Line;
use super::{Monitor, client, has_key};
use crate::ResponseHooks;
use ringlane_protocol::watch::Stream;
use ringlane_shard::Shard;
use ringlane_types::DatabaseMap;
use ringlane_types::call::KeyCommand;
use ringlane_types::command::Access;
use ringlane_types::data::EncodedResp;
use ringlane_types::key::{Database, Key};
use ringlane_types::request::{Body, Operation, Request, Response, StoreMode};
use ringlane_types::time::{Deadline, Instant};

/// Maximum bytes of requests that are kept until their responses arrive; further requests are
/// skipped.
const AWAITED_BYTES_MAX: usize = 2 << 20;
/// Memory per kept request, excluding its key.
const AWAITED_BYTES: usize = 96;

/// The reported details of a request, other than its key.
#[derive(Clone, Copy, Debug)]
struct Asking {
    stream: Stream,
    name: Name,
    database: Database,
    deadline: Deadline,
    value_bytes: u64,
}

#[derive(Clone, Copy, Debug)]
enum Name {
    /// A plain read, for which memcached prints no command name.
    Get,
    Known(&'static str),
    Function(KeyCommand),
}

/// The key and summary of a request.
type Awaited = (Box<[u8]>, Asking);

/// Requests in flight to other cores and nodes, by slot and sequence number.
#[derive(Debug, Default)]
pub(super) struct AwaitedReplies {
    requests: BTreeMap<(u32, u32), Awaited>,
    bytes: usize,
}

impl AwaitedReplies {
    fn take(&mut self, number: (u32, u32)) -> Option<Awaited> {
        let (key, asking) = self.requests.remove(&number)?;
        self.bytes -= AWAITED_BYTES + key.len();
        Some((key, asking))
    }

    pub(super) fn forget(&mut self, slot: u32) {
        while let Some((&number, _)) = self.requests.range((slot, 0)..=(slot, u32::MAX)).next() {
            self.take(number);
        }
    }
}

impl Asking {
    fn of(operation: &Operation<'_>, database: Database) -> Self {
        let mut deadline = Deadline::NEVER;
        let mut value_bytes = 0;
        let (stream, name) = match operation {
            Operation::Get(_) => (Stream::Fetchers, Name::Get),
            Operation::Store(store) => {
                deadline = store.deadline;
                value_bytes = match store.value {
                    Body::Bytes(bytes) => bytes.len() as u64,
                    Body::Staged(staged) => staged.value_bytes.into(),
                    Body::Refused(bytes) => bytes,
                };
                let name = match store.mode {
                    StoreMode::Set if store.compare.is_some() => "cas",
                    StoreMode::Set => "set",
                    StoreMode::Add => "add",
                    StoreMode::Replace => "replace",
                    StoreMode::Append => "append",
                    StoreMode::Prepend => "prepend",
                };
                (Stream::Mutations, Name::Known(name))
            }
            Operation::Delete(_) => (Stream::Deletions, Name::Known("delete")),
            Operation::Arithmetic(sum) => {
                (Stream::Mutations, Name::Known(if sum.decrement { "decr" } else { "incr" }))
            }
            Operation::Call(call) => {
                let stream = match call.function.access() {
                    _ if call.function == KeyCommand::GetDel => Stream::Deletions,
                    Access::Read => Stream::Fetchers,
                    _ => Stream::Mutations,
                };
                (stream, Name::Function(call.function))
            }
        };
        Self { stream, name, database, deadline, value_bytes }
    }
}

impl Name {
    fn write(self, line: &mut Line) {
        match self {
            Name::Get => {}
            Name::Known(name) => _ = line.text("cmd", name),
            Name::Function(function) => {
                _ = line.text("cmd", &format!("{function:?}").to_lowercase())
            }
        }
    }
}

/// memcached's word for an outcome, where it has one.
fn status(response: &Response<'_>) -> &'static str {
    match response {
        Response::Hit(_) => "found",
        Response::Miss | Response::NotFound => "not_found",
        Response::Stored { .. } | Response::Number(_) => "stored",
        Response::NotStored | Response::NotCreated => "not_stored",
        Response::Exists => "exists",
        Response::TooLarge => "too_large",
        Response::OutOfMemory => "no_memory",
        Response::Data(EncodedResp([b'-', ..])) | Response::NonNumeric | Response::WrongType => {
            "error"
        }
        Response::Data(_) | Response::Deleted => "done",
        _ => "failed",
    }
}

impl Monitor {
    /// Reports a request that has executed on this core.
    #[cold]
    #[inline(never)]
    pub(crate) fn executed(&mut self, request: &Request<'_>, response: &Response<'_>) {
        if let Some(slot) = self.current {
            let asking = Asking::of(&request.operation, self.databases.shown(request.database()));
            self.monitor_outcome(slot, request.key, &asking, response);
        }
    }

    /// Reports a request of a transaction, which carries the client's database number.
    #[cold]
    pub(crate) fn transacted(&mut self, request: &Request<'_>, response: &Response<'_>) {
        if let Some(slot) = self.current {
            let asking = Asking::of(&request.operation, request.database());
            self.monitor_outcome(slot, request.key, &asking, response);
        }
    }

    #[cold]
    #[inline(never)]
    fn await_reply(&mut self, sequence: u32, request: &Request<'_>) {
        let Some(slot) = self.current else { return };
        let asking = Asking::of(&request.operation, self.databases.shown(request.database()));
        let client = Some(client(&self.clients, slot));
        let passes = has_key(request.key);
        let wants = |tap: &super::Tap| tap.wants(asking.stream, client) && passes(&tap.filter);
        // Only the response shows whether a deletion produces a line at all.
        let is_deletion = asking.stream == Stream::Deletions;
        if self.awaited.bytes < AWAITED_BYTES_MAX
            && self.taps.iter().any(|tap| (tap.has_capacity || is_deletion) && wants(tap))
        {
            self.awaited.take((slot, sequence));
            self.awaited.bytes += AWAITED_BYTES + request.key.len();
            self.awaited.requests.insert((slot, sequence), (request.key.into(), asking));
        } else {
            self.taps.iter_mut().filter(|tap| wants(tap)).for_each(|tap| tap.skip(1));
        }
    }

    /// Reports another core's or node's response to request `sequence` of the connection in `slot`.
    #[cold]
    #[inline(never)]
    pub fn replied(&mut self, slot: u32, sequence: u32, response: &Response<'_>) {
        if response.is_executed()
            && let Some((key, asking)) = self.awaited.take((slot, sequence))
        {
            self.monitor_outcome(slot, &key, &asking, response);
        }
    }

    fn monitor_outcome(&mut self, slot: u32, key: &[u8], asking: &Asking, response: &Response<'_>) {
        let has_found = matches!(response, Response::Deleted | Response::Hit(_));
        if !response.is_executed() || asking.stream == Stream::Deletions && !has_found {
            return;
        }
        let chosen = self.choose(asking.stream, Some(slot), has_key(key));
        if chosen == 0 {
            return;
        }
        let (class, bytes) = match response {
            Response::Hit(hit) => (hit.class, hit.value_bytes.into()),
            Response::Stored { value_bytes, .. } => (0, u64::from(*value_bytes)),
            _ => (0, asking.value_bytes),
        };
        let line = &mut self.line;
        let client = client(&self.clients, slot);
        match asking.stream {
            Stream::Fetchers => {
                line.event(self.micros, "item_get").encoded("key", key);
                line.text("status", status(response)).number("clsid", class);
                asking.name.write(line.number("cfd", client.descriptor).number("size", bytes));
            }
            Stream::Deletions => {
                asking.name.write(line.event(self.micros, "deleted").encoded("key", key));
                line.number("clsid", class).number("size", bytes).number("cfd", client.descriptor);
            }
            _ => {
                line.event(self.micros, "item_store").encoded("key", key);
                asking.name.write(line.text("status", status(response)));
                let now = Instant::from_millis(self.micros / 1000);
                line.number("ttl", asking.deadline.seconds_left(now).unwrap_or(0));
                line.number("clsid", class).number("cfd", client.descriptor).number("size", bytes);
            }
        }
        line.end_event(asking.database, client.user.as_deref());
        self.report(chosen);
    }

    /// Whether any watcher wants connection events.
    pub fn shows_connections(&self) -> bool {
        self.taps.iter().any(|tap| tap.filter.has(Stream::Connections))
    }

    /// Reports that the connection in `slot` has opened, or is closing for a `reason`. Only the
    /// first reason is reported.
    pub fn monitor_connection(&mut self, slot: u32, reason: Option<&str>) {
        let Some(Some(known)) = self.clients.get_mut(slot as usize) else { return };
        if known.is_closed {
            return;
        }
        known.is_closed = reason.is_some();
        let chosen = self.choose(Stream::Connections, Some(slot), |_| true);
        let line = &mut self.line;
        let client = client(&self.clients, slot);
        match reason {
            None => line.event(self.micros, "conn_new").place(client),
            Some(reason) => {
                line.event(self.micros, "conn_close").place(client).text("reason", reason)
            }
        };
        line.number("cfd", client.descriptor).end_event(Database::FIRST, client.user.as_deref());
        self.report(chosen);
    }
}

impl ResponseHooks {
    /// Records that another core or node will respond to request `sequence` of the connection being
    /// fed.
    #[inline]
    pub(crate) fn record_awaited(&mut self, sequence: u32, request: &Request<'_>) {
        if let Some(monitor) = self.monitor() {
            monitor.await_reply(sequence, request);
        }
    }

    /// Reports the items that were evicted since the last call.
    pub(crate) fn monitor_evictions(
        &mut self,
        shard: &mut Shard,
        databases: &DatabaseMap,
        now: Instant,
    ) {
        let Some(monitor) = &mut self.monitor else { return };
        let lost = shard.take_evicted(|Key { database, bytes: key }, item| {
            let chosen = monitor.choose(Stream::Evictions, None, has_key(key));
            if chosen != 0 {
                let line = monitor.line.event(monitor.micros, "eviction").encoded("key", key);
                line.text("fetch", if item.was_fetched { "yes" } else { "no" });
                line.number("ttl", item.deadline.seconds_left(now).map_or(-1, |left| left as i64));
                line.number("la", item.idle_seconds(now)).number("clsid", item.class);
                line.number("size", item.value_bytes).end_event(databases.shown(database), None);
                monitor.report(chosen);
            }
        });
        let taps = monitor.taps.iter_mut();
        taps.filter(|tap| tap.filter.has(Stream::Evictions)).for_each(|tap| tap.skip(lost));
    }
}
