//! Replies that are collected from all cores, of this node or of the cluster: KEYS, SCAN, DBSIZE,
//! CLIENT LIST, CLIENT KILL and PUBSUB.
//!
//! The cores are queried one after another, each for a *slice* (a bounded part of the result) at a
//! time. Such a reply begins with its length, so it is collected first, counted as connection
//! memory, and then sent as the client reads. Neither phase holds a core for long.
//!
//! Many clients can start at once, each while there is still memory for one slice. So only a few
//! long slices are in transit to a core at a time, and the memory is checked again when a slice
//! arrives. A slice that does not fit is dropped, and a short slice is requested instead.
//!
//! If another node fails or lacks its keys, the walk starts again on a new route.

use super::route::{Route, Scope};
use crate::core_message::KeySlots;
use ringlane_cluster_types::link::Peer;
use ringlane_types::scan_cursor::KeyCursor;
use ringlane_types::time::Instant;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use super::{Gather, NodeCommands, PeerQuery, PendingCommand};
use crate::clients::Clients;
use crate::connection::Outgoing;
use crate::context::{CoreContext, encoded};
use crate::core_message::{CoreMessage, CoreQuery, ReplyTo, Slice};
use crate::mesh::Mesh;
use ringlane_protocol::{Decoder, Output};
use ringlane_types::call::Arguments;

/// Approximate size limits of a slice: normally, and when no connection memory is available.
const SLICE_BYTES: usize = 256 << 10;
const SHORT_SLICE_BYTES: usize = 8 << 10;
/// Bytes of a shared reply that are written before the client's buffer is checked again.
const SHARED_AT_ONCE: usize = 16 << 10;
/// Maximum long slices in transit to a core.
const LONG_SLICES_MAX: usize = 16;
/// How long a walk looks for a route after its first failure.
const RETRY_TIME: Duration = Duration::from_secs(3);
const NO_ROUTE: &str = "TRYAGAIN some keys have no reachable replica or are being moved: see `ringlane cluster status`";

/// A command that collects slices from all cores and builds a reply from them.
pub(crate) trait Walk {
    /// The cursor at which the client wants to continue; `None` if the command has no cursor.
    fn cursor(&self) -> Option<KeyCursor> {
        None
    }

    /// Starts on a route, and forgets the slices of any earlier route.
    fn begin(&mut self, _route: &Route) {}

    /// The query for the current core. `bytes_max` is the approximate size limit, for queries whose
    /// entries can be long.
    fn query(&self, bytes_max: usize) -> CoreQuery;

    /// Records a slice, and may remove entries from it.
    fn record(&mut self, slice: &mut Slice);

    /// Whether the client wants no more.
    fn has_enough(&self) -> bool {
        false
    }

    /// Builds the reply once everything is collected, memory has run out, or the client wants no
    /// more. In the last two cases `next` is the place at which to continue.
    fn reply(&self, collected: &Collected, next: Option<KeyCursor>) -> Frame;
}

/// How a reply is built from the collected slices.
pub(crate) enum Frame {
    /// A prefix and a suffix for the slices, valid in every protocol version.
    Around(Vec<u8>, &'static [u8]),
    /// This is the whole reply, as [`EncodedResp`](ringlane_types::data::EncodedResp).
    Instead(Vec<u8>),
    /// The slices list keys that are to be removed, before this cursor.
    Remove(u64),
}

/// The slices of a reply.
#[derive(Default)]
pub(crate) struct Collected {
    slices: VecDeque<Vec<u8>>,
    /// The total bytes of the slices.
    pub(super) bytes: usize,
    /// The number of entries in the slices.
    pub(super) count: usize,
}

/// A complete reply that is being delivered to a client.
pub(crate) enum Delivery {
    /// A reply collected for this client.
    Collected(Collected),
    /// A reply shared with other clients, and the number of bytes already written.
    Shared(Arc<[u8]>, usize),
}

impl Delivery {
    /// Writes a part. Returns the bytes still held for this client alone, or `None` at the end.
    fn write_some(&mut self, out: &mut Outgoing) -> Option<usize> {
        match self {
            Self::Collected(reply) => {
                if let Some(slice) = reply.slices.pop_front() {
                    out.bytes(&slice);
                    reply.bytes -= slice.len();
                }
                (!reply.slices.is_empty()).then_some(reply.bytes)
            }
            Self::Shared(text, written) => {
                let end = text.len().min(*written + SHARED_AT_ONCE);
                out.bytes(&text[*written..end]);
                *written = end;
                (end < text.len()).then_some(0)
            }
        }
    }
}

/// A walk in progress.
pub(crate) struct WalkInProgress {
    walk: Box<dyn Walk>,
    scope: Scope,
    /// `None` while the walk waits for a retry.
    route: Option<Route>,
    failed_at: Option<Instant>,
    /// The approximate slice size requested.
    slice_bytes: usize,
    collected: Collected,
}

impl NodeCommands {
    /// Starts a walk, for a connection whose pipeline holds only this request.
    pub(super) fn begin_walk(
        &mut self,
        cx: &mut CoreContext<'_>,
        to: ReplyTo,
        walk: Box<dyn Walk>,
        scope: Scope,
        mesh: &mut Mesh,
    ) {
        cx.clients.at(to.token.index).input.await_node();
        let collected = Collected::default();
        let walk =
            WalkInProgress { walk, scope, route: None, failed_at: None, slice_bytes: 0, collected };
        let number = self.pending.insert(PendingCommand::new(to, Gather::Walk(walk), 1)) as u32;
        self.route_walk(cx, number, mesh);
    }

    fn route_walk(&mut self, cx: &mut CoreContext<'_>, number: u32, mesh: &mut Mesh) {
        let WalkInProgress { walk, scope, route, collected, .. } = self.walk(number);
        *route = Route::plan(cx, scope, walk.cursor().unwrap_or_default());
        let Some(route) = route else { return self.fail_walk(cx, number) };
        *collected = Collected::default();
        walk.begin(route);
        match route.place() {
            Some(_) => self.continue_walk(cx.clients, number, mesh),
            None => self.end_walk(cx, number, None),
        }
    }

    /// Schedules a retry of a walk that cannot go on, or ends the walk if it has tried for long.
    fn fail_walk(&mut self, cx: &mut CoreContext<'_>, number: u32) {
        match cx.now.distance(*self.walk(number).failed_at.get_or_insert(cx.now)) < RETRY_TIME {
            true => self.awaiting_route.push(number),
            false => self.refuse_walk(cx, number, NO_ROUTE),
        }
    }

    /// Starts the failed walks again. Called at each heartbeat.
    pub(crate) fn retry_walks(&mut self, cx: &mut CoreContext<'_>, mesh: &mut Mesh) {
        for number in std::mem::take(&mut self.awaiting_route) {
            self.route_walk(cx, number, mesh);
        }
    }

    fn walk(&mut self, number: u32) -> &mut WalkInProgress {
        match &mut self.pending[number as usize].kind {
            Gather::Walk(walk) => walk,
            _ => unreachable!("only walks ask for slices"),
        }
    }

    fn continue_walk(&mut self, clients: &mut Clients, number: u32, mesh: &mut Mesh) {
        let long_slices = self.long_slices;
        let has_capacity =
            long_slices < LONG_SLICES_MAX && clients.memory().has_capacity(SLICE_BYTES);
        self.long_slices += usize::from(has_capacity);
        let WalkInProgress { walk, route, slice_bytes, .. } = self.walk(number);
        *slice_bytes = if has_capacity { SLICE_BYTES } else { SHORT_SLICE_BYTES };
        let (mut query, route) = (walk.query(*slice_bytes), route.as_ref().expect("it is routed"));
        if let (CoreQuery::Keys(query), Some(listers)) = (&mut query, &route.listers) {
            query.slots = KeySlots::Listed(listers.clone());
        }
        match route.place().expect("the walk has not ended") {
            (None, core) => mesh.send(core, CoreMessage::Query(number, query)),
            (Some(node), core) => {
                self.unsent.push((number, Peer { node, core: core as u16 }, PeerQuery::Core(query)))
            }
        }
    }

    /// Charges a client for its collected bytes at once, since slices for other clients may arrive
    /// in this turn. False if the client has left.
    fn charge_collected(&mut self, clients: &mut Clients, number: u32, bytes: usize) -> bool {
        let PendingCommand { to, .. } = self.pending[number as usize];
        let Some(connection) = clients.named(to.token) else { return false };
        connection.set_collected(bytes);
        clients.reconcile(to.token.index);
        true
    }

    /// Handles a slice, or the failure to get one: requests the next slice, or replies.
    pub(crate) fn on_slice(
        &mut self,
        cx: &mut CoreContext<'_>,
        number: u32,
        slice: Option<Slice>,
        mesh: &mut Mesh,
    ) {
        if let Gather::Relay(thread) = &self.pending[number as usize].kind {
            // A thread that has given up needs no reply.
            let _ = slice.map(|slice| thread.send(slice.bytes));
            return drop(self.pending.remove(number as usize));
        }
        let WalkInProgress { slice_bytes, collected, .. } = self.walk(number);
        let (is_long, before) = (*slice_bytes > SHORT_SLICE_BYTES, collected.bytes);
        self.long_slices -= usize::from(is_long);
        let Some(mut slice) = slice else { return self.fail_walk(cx, number) };
        if !self.charge_collected(cx.clients, number, before + slice.bytes.len()) {
            return self.forget_command(cx.clients, number);
        }
        if slice.bytes.len() > 2 * SHORT_SLICE_BYTES && !cx.clients.memory().admits_collected(0) {
            self.charge_collected(cx.clients, number, before);
            return match is_long {
                true => self.continue_walk(cx.clients, number, mesh),
                false => {
                    self.refuse_walk(cx, number, "ERR connection memory is used up: try again")
                }
            };
        }
        let WalkInProgress { walk, route, collected, .. } = self.walk(number);
        let route = route.as_mut().expect("it is routed");
        walk.record(&mut slice);
        if slice.next.is_none() {
            route.advance();
        }
        let bytes = slice.bytes.len();
        collected.bytes += bytes;
        collected.count += slice.count;
        if bytes > 0 {
            collected.slices.push_back(slice.bytes);
        }
        let (next, has_cursor) = (route.cursor(), walk.cursor().is_some());
        let (is_wanted, all_bytes) = (next.is_some() && !walk.has_enough(), collected.bytes);
        // A walk that has found nothing holds no memory, so it may continue.
        let is_too_long = has_cursor && all_bytes > cx.clients.memory().pipeline_bytes_max()
            || all_bytes > 0 && !cx.clients.memory().admits_collected(bytes);
        if is_wanted && !is_too_long {
            self.continue_walk(cx.clients, number, mesh);
        } else {
            self.end_walk(cx, number, next);
        }
    }

    fn refuse_walk(&mut self, cx: &mut CoreContext<'_>, number: u32, error: &str) {
        let PendingCommand { to, .. } = self.pending[number as usize];
        self.forget_command(cx.clients, number);
        cx.reply_data(to, &encoded(|data| data.error(error)));
    }

    /// Builds the reply, which is sent as the client reads.
    fn end_walk(&mut self, cx: &mut CoreContext<'_>, number: u32, next: Option<KeyCursor>) {
        let WalkInProgress { walk, collected, .. } = self.walk(number);
        match walk.reply(collected, next) {
            Frame::Around(head, tail) => {
                let around = head.len() + tail.len();
                collected.slices.push_front(head);
                collected.slices.push_back(tail.to_vec());
                collected.bytes += around;
                let reply = std::mem::take(collected);
                self.pending[number as usize].kind = Gather::Delivery(Delivery::Collected(reply));
                self.deliver_reply(cx, number);
            }
            Frame::Instead(reply) => {
                let PendingCommand { to, .. } = self.pending[number as usize];
                self.forget_command(cx.clients, number);
                cx.reply_data(to, &reply);
            }
            Frame::Remove(cursor) => {
                let found = std::mem::take(collected);
                let PendingCommand { to, .. } = self.pending[number as usize];
                self.forget_command(cx.clients, number);
                let decoder = cx.clients.named(to.token).map(|it| &it.session.decoder);
                let Some(Decoder::Resp(decoder)) = decoder else { return };
                let keys = found.slices.iter().flat_map(|slice| Arguments(slice));
                let removal = decoder.removal_of(cursor, keys);
                cx.clients.restart(to, cx.now, |_| removal);
            }
        }
    }

    /// Writes as much of the reply as fits. The rest waits until the client has read.
    pub(super) fn deliver_reply(&mut self, cx: &mut CoreContext<'_>, number: u32) {
        let PendingCommand { to, kind, .. } = &mut self.pending[number as usize];
        let Gather::Delivery(reply) = kind else {
            unreachable!("only complete replies are delivered")
        };
        let to = *to;
        if cx.clients.named(to.token).is_none() {
            return self.forget_command(cx.clients, number);
        }
        let connection = cx.clients.writable(to.token.index);
        loop {
            let Some(bytes_left) = reply.write_some(&mut connection.out) else {
                self.forget_command(cx.clients, number);
                return cx.finish(to, &|_, _| {});
            };
            connection.set_collected(bytes_left);
            if connection.is_output_full() {
                self.awaiting_reader.push(number);
                return cx.clients.mark_dirty(to.token.index);
            }
        }
    }

    /// Starts writing a reply that is shared with other clients, to a connection whose pipeline
    /// holds only this request.
    pub(super) fn deliver_shared(
        &mut self,
        cx: &mut CoreContext<'_>,
        to: ReplyTo,
        text: Arc<[u8]>,
    ) {
        cx.clients.at(to.token.index).input.await_node();
        let reply = Gather::Delivery(Delivery::Shared(text, 0));
        let command = PendingCommand::new(to, reply, 0);
        let number = self.pending.insert(command) as u32;
        self.deliver_reply(cx, number);
    }

    /// Starts writing a reply that another thread has encoded, to a connection whose pipeline holds
    /// only this request. The unwritten part counts as the connection's memory.
    pub(crate) fn deliver_bytes(&mut self, cx: &mut CoreContext<'_>, to: ReplyTo, bytes: &[u8]) {
        let slices = bytes.chunks(SHARED_AT_ONCE).map(<[u8]>::to_vec).collect();
        let reply = Delivery::Collected(Collected { slices, bytes: bytes.len(), count: 0 });
        let number = self.pending.insert(PendingCommand::new(to, Gather::Delivery(reply), 0));
        self.deliver_reply(cx, number as u32);
    }

    /// Ends a command whose reply is written, or whose client has disconnected.
    pub(super) fn forget_command(&mut self, clients: &mut Clients, number: u32) {
        let PendingCommand { to, .. } = self.pending.remove(number as usize);
        if let Some(connection) = clients.named(to.token) {
            connection.set_collected(0);
        }
    }
}
