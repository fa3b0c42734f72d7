//! Blocking commands: BLPOP and the other commands that wait for elements.
//!
//! The client's core (its *home*) tries to pop from each key; one such pass is a *round*. If no key
//! has an element, the client is registered with the cores that own the keys or, in a cluster, with
//! the nodes that coordinate their writes. When a key gets elements, its owner wakes the
//! longest-waiting client, whose home runs another round. So elements are popped only for a client
//! that is still connected, and by an ordinary request: no wait queue holds an element, and no
//! element is lost with a node. On a standalone node, the key is *promised* until that round has
//! ended: other commands that could see or take its elements start again afterwards.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use crate::clients::Clients;
use crate::clients::wait_queue::WaitQueue;
use crate::connection::{Life, List};
use crate::context::CoreContext;
use crate::core_message::{CoreMessage, ReplyTo, WaitMessage};
use crate::links::LinkTable;
use crate::mesh::Mesh;
use crate::node::SharedNode;
use queues::KeyQueues;
use ringlane_cluster::message::{WaitNote, Waiter};
use ringlane_cluster_types::link::Peer;
use ringlane_config::Config;
use ringlane_engine::{Engine, PLACE_BYTES, RENEW_EVERY, Transaction};
use ringlane_io::Token;
use ringlane_io::connection_memory::UNCOUNTED_BYTES;
use ringlane_protocol::resp::{PopQuery, ProgramQuery, encode_no_list};
use ringlane_protocol::{ReplyForm, encode};
use ringlane_types::ValueType;
use ringlane_types::call::{Arguments, KeyCommand};
use ringlane_types::data::EncodedResp;
use ringlane_types::key::{Database, KeyBuf};
use ringlane_types::program::{ProgramCall, ProgramKind, StreamReading};
use ringlane_types::request::{ReplyLimit, Response};
use ringlane_types::time::Instant;

mod attempts;
mod notes;
mod queues;
pub(crate) mod replica_waits;

/// Maximum keys whose timers are processed per turn.
const KEYS_PER_TURN: usize = 64;
/// An element up to this length is popped without reserving connection memory.
const SHORT: ReplyLimit = ReplyLimit(UNCOUNTED_BYTES as u32);
/// In a cluster, every fifth renewal retries the pop: the node that queues the client may have
/// missed a write.
const RENEWALS_PER_ROUND: u32 = 5;

/// How long after its timeout a client may wait for the memory to take an element.
const CAPACITY_GRACE: Duration = Duration::from_secs(5);
const NO_MEMORY: &[u8] = b"-OOM clients wait for too many keys: raise --connection-memory\r\n";
const UNBLOCKED: &[u8] = b"-UNBLOCKED client unblocked via CLIENT UNBLOCK\r\n";
const WRONG_TYPE: &[u8] = b"-WRONGTYPE Operation against a key holding the wrong kind of value\r\n";

/// This core's blocked clients, and the clients blocked on this core's keys.
#[derive(Default)]
pub(crate) struct BlockedPops {
    /// A client is due at its timeout, or when it must renew its wait queue entries.
    waiters: WaitQueue<u64, BlockedClient>,
    /// The last wait id issued.
    last: u64,
    /// Total bytes charged to the blocked clients.
    bytes: usize,
    /// Connection memory that each client waits for, to pop a long element; by wait id.
    for_capacity: BTreeMap<u64, u32>,
    queues: KeyQueues,
    /// Pop attempts that returned to this core in this turn.
    attempts: VecDeque<Box<Transaction>>,
    /// Notes to send to other nodes at the end of the turn.
    notes: Vec<(Peer, WaitNote)>,
}

impl BlockedPops {
    /// Moves all timeouts back with a clock that was set back by `step`.
    pub(crate) fn rewind(&mut self, step: Duration) {
        self.waiters.rewind(step);
        for (_, client) in self.waiters.iter_mut() {
            client.until = client.until.map(|at| at.before(step));
        }
    }

    pub(crate) fn new(config: &Config, has_coordinator: bool) -> Self {
        Self { queues: KeyQueues::new(config, has_coordinator), ..Self::default() }
    }

    /// See [`BlockedClients::key_counts`](ringlane_engine::BlockedClients::key_counts).
    pub(crate) fn key_counts(&self) -> [u64; 2] {
        self.queues.lists.key_counts()
    }

    /// The number of blocked clients on this core.
    pub(crate) fn len(&self) -> usize {
        self.waiters.len()
    }

    /// Queues a returned pop attempt until the end of the turn.
    pub(crate) fn take_attempt(&mut self, transaction: Box<Transaction>) {
        self.attempts.push_back(transaction);
    }

    /// Pops elements for a client, or blocks the client.
    pub(crate) fn begin_wait(
        &mut self,
        cx: &mut CoreContext<'_>,
        to: ReplyTo,
        WaitQuery(taking, keys, millis): WaitQuery,
        form: ReplyForm,
        mesh: &mut Mesh,
    ) {
        let bytes = taking.counted_bytes(&keys);
        if self.bytes + bytes > cx.node.config.wait_bytes_max() {
            return cx.reply_data(to, NO_MEMORY);
        }
        self.bytes += bytes;
        cx.clients.memory().record_peak(self.bytes);
        let connection = cx.clients.at(to.token.index);
        connection.input.await_node();
        assert!(connection.lists.enter(List::Blocked), "a client has one wait at a time");
        self.last += 1;
        let (id, since) = (self.last, cx.node.clock.unix_micros());
        // Rounded up, so that no wait ends early.
        let begun = Instant::from_millis(since.div_ceil(1000));
        let until = (millis > 0).then(|| begun.after(Duration::from_millis(millis)));
        let client = BlockedClient {
            to,
            waiter: Waiter { since, node: None, core: cx.engine.config().core as u16, id },
            taking,
            keys,
            bytes,
            until,
            renewals: 0,
            asked: None,
            reply_limit: SHORT,
            has_news: false,
            is_unblocked: None,
            is_listed: false,
            is_tracked: matches!(form, ReplyForm::Resp(form) if form.is_tracked()),
        };
        client.announce(cx.engine, true);
        self.waiters.insert(id, client);
        self.attempt(cx, id, 0, mesh);
    }

    /// Ends a round that found no element: registers the client, or renews its queue entries.
    fn end_round(&mut self, cx: &mut CoreContext<'_>, id: u64, mesh: &mut Mesh) {
        let client = self.waiters.at(id);
        client.asked = None;
        if client.is_over(cx.now) {
            return self.end_wait(cx, id, None, mesh);
        }
        if std::mem::take(&mut client.has_news) {
            return self.attempt(cx, id, 0, mesh);
        }
        client.is_listed = true;
        let (waiter, awaited) =
            (client.waiter, (client.taking.value_type(), client.taking.group()));
        let renewal = cx.engine.coordinator().map(|_| cx.now.after(RENEW_EVERY));
        let due_at = client.until.into_iter().chain(renewal).min();
        for key in client.keys.clone() {
            self.notify_key_owner(cx.engine, key, |key| WaitNote::List(waiter, key, awaited), mesh);
        }
        self.waiters.schedule(id, due_at);
        self.allow(cx.clients, id, SHORT);
    }

    /// Handles a message about blocked clients.
    pub(crate) fn on_wait(
        &mut self,
        cx: &mut CoreContext<'_>,
        message: WaitMessage,
        mesh: &mut Mesh,
    ) {
        match message {
            WaitMessage::Pop { waiter, function, key, allowance: reply_limit } => {
                if !cx.engine.is_free(key.get()) {
                    return self.queue_pop(cx, waiter, function, &key, reply_limit, mesh);
                }
                let outcome =
                    self.queues.pop(cx.engine, cx.now, waiter, &key, function, reply_limit);
                mesh.send(waiter.core.into(), CoreMessage::Wait(outcome));
                self.queues.call_next(cx.engine, cx.now, &key, mesh);
            }
            WaitMessage::OverAllowance { id, bytes } => self.await_capacity(cx.clients, id, bytes),
            WaitMessage::Popped { id, element } => {
                self.take_element(cx, id, element.as_deref(), mesh)
            }
            WaitMessage::Note(note) => self.on_wait_note(cx, note, mesh),
        }
    }

    /// Does the due work for blocked clients. True if work is left for the next turn.
    #[inline]
    pub(crate) fn notify_blocked_clients(
        &mut self,
        cx: &mut CoreContext<'_>,
        mesh: &mut Mesh,
        links: Option<&mut LinkTable>,
    ) -> bool {
        while let Some(transaction) = self.attempts.pop_front() {
            self.end_attempt(cx, transaction, mesh);
        }
        if self.waiters.next_due().is_some() {
            self.attend_to_due(cx, mesh);
        }
        while let Some((&id, &bytes)) = self.for_capacity.first_key_value()
            && cx.clients.memory().admits(self.waiters.at(id).to.token.index, bytes as usize)
        {
            self.allow(cx.clients, id, ReplyLimit(bytes));
            self.attempt(cx, id, 0, mesh);
        }
        let has_more = self.queues.notify_ready_keys(cx.engine, cx.now, mesh);
        if let Some(links) = links {
            self.exchange_wait_notes(cx, mesh, links);
        }
        has_more
    }

    /// Whether memory has become available for a blocked client that waits to pop a long element.
    #[inline]
    pub(crate) fn has_capacity_for_element(&self, clients: &Clients) -> bool {
        self.for_capacity
            .first_key_value()
            .is_some_and(|(_, bytes)| clients.memory().has_capacity(*bytes as usize))
    }

    /// Ends timed-out waits and renews queue entries, up to the turn's budget.
    fn attend_to_due(&mut self, cx: &mut CoreContext<'_>, mesh: &mut Mesh) {
        let mut keys = 0;
        while keys < KEYS_PER_TURN
            && let Some(id) = self.waiters.take_due(cx.now)
        {
            let client = self.waiters.at(id);
            keys += client.keys.len();
            client.renewals += 1;
            if client.asked.is_some() {
                // The attempt in flight must finish first.
            } else if self.for_capacity.contains_key(&id) && client.awaits_element(cx) {
                // The timeout does not apply to an element that is there.
            } else if client.is_over(cx.now) || client.has_left(cx.clients) {
                self.end_wait(cx, id, None, mesh);
            } else if client.renewals.is_multiple_of(RENEWALS_PER_ROUND) {
                self.attempt(cx, id, 0, mesh);
            } else {
                self.end_round(cx, id, mesh);
            }
        }
    }

    /// Ends a wait with this reply, or with a null reply.
    fn end_wait(
        &mut self,
        cx: &mut CoreContext<'_>,
        id: u64,
        reply: Option<&[u8]>,
        mesh: &mut Mesh,
    ) {
        let client = self.waiters.at(id);
        // As in Redis, a client that closes while it is blocked loses the rest of its pipeline. Those
        // commands would take elements that have arrived since.
        if let Some(connection) = cx.clients.named(client.to.token)
            && reply.is_none()
            && connection.life > Life::Open
        {
            connection.life.advance(Life::Draining);
        }
        let is_error = client.is_unblocked == Some(true);
        let reply = reply.or(is_error.then_some(UNBLOCKED));
        let response = reply.map(|data| Response::Data(EncodedResp(data)));
        self.end_wait_with(cx, id, response.as_ref(), mesh);
    }

    fn end_wait_with(
        &mut self,
        cx: &mut CoreContext<'_>,
        id: u64,
        response: Option<&Response<'_>>,
        mesh: &mut Mesh,
    ) {
        record_keys_of_wait(cx.engine, cx.clients, self.waiters.at(id), response.is_some());
        let (to, now) = (self.remove(cx, id, mesh), cx.now);
        match response {
            Some(Response::Data(data)) => cx.reply_data(to, data.0),
            Some(other) => cx.finish(to, &|context, mut out| encode(context, other, now, &mut out)),
            None => cx.finish(to, &|reply_context, mut out| {
                if let ReplyForm::Resp(form) = reply_context.form {
                    encode_no_list(form, &mut out);
                }
            }),
        }
    }

    /// Removes a client from all queues.
    fn remove(&mut self, cx: &mut CoreContext<'_>, id: u64, mesh: &mut Mesh) -> ReplyTo {
        let client = self.waiters.remove(id).expect("the client is waiting");
        cx.clients.memory().record_peak(self.bytes);
        self.bytes -= client.bytes;
        client.announce(cx.engine, false);
        self.for_capacity.remove(&id);
        if let Some(connection) = cx.clients.named(client.to.token) {
            connection.lists.leave(List::Blocked);
            connection.set_collected(0);
        }
        if client.is_listed {
            for key in client.keys {
                let note = |key| WaitNote::Forget(client.waiter, key);
                self.notify_key_owner(cx.engine, key, note, mesh);
            }
        }
        client.to
    }

    /// [Restarts](CoreContext::restart_wait) each wait that has no attempt under way.
    pub(crate) fn restart_waits(&mut self, cx: &mut CoreContext<'_>, mesh: &mut Mesh) {
        let resting = self.waiters.iter_mut().filter(|(_, client)| client.asked.is_none());
        for id in Vec::from_iter(resting.map(|(id, _)| id)) {
            let client = self.waiters.at(id);
            if client.is_unblocked.is_some() || client.has_left(cx.clients) {
                self.end_wait(cx, id, None, mesh);
                continue;
            }
            let (until, mut arguments) = (client.until, Vec::new());
            match &client.taking {
                Taking::Function(_) => {
                    client.keys.iter().for_each(|key| Arguments::push(&mut arguments, &key.bytes))
                }
                Taking::Program(.., of_program) => arguments.clone_from(of_program),
            }
            let to = self.remove(cx, id, mesh);
            cx.restart_wait(to, Arguments(&arguments), until);
        }
    }

    /// Unblocks a connection. Returns false if it has no active wait.
    pub(crate) fn unblock(&mut self, now: Instant, token: Token, is_error: bool) -> bool {
        let found = self
            .waiters
            .iter_mut()
            .find(|(_, it)| it.to.token == token && it.is_unblocked.is_none());
        let Some((id, client)) = found else { return false };
        (client.until, client.is_unblocked) = (Some(now), Some(is_error));
        self.waiters.schedule(id, Some(now));
        true
    }

    /// Schedules the end of waits whose client has left, or has timed out waiting for memory.
    pub(crate) fn find_ended_waits(&mut self, clients: &mut Clients, now: Instant) {
        let ended =
            self.waiters.iter_mut().filter(|(_, it)| it.has_left(clients) || it.is_over(now));
        let ended: Vec<u64> = ended.map(|(id, _)| id).collect();
        ended.into_iter().for_each(|id| self.waiters.schedule(id, Some(now)));
    }

    /// The time until the next timer of a blocked client.
    #[inline]
    pub(crate) fn due_in(&self, node: &SharedNode) -> Option<Duration> {
        let at = self.waiters.next_due().into_iter().chain(self.queues.next_due()).min()?;
        let micros = at.as_millis().saturating_mul(1000);
        Some(Duration::from_micros(micros.saturating_sub(node.clock.unix_micros())))
    }
}

/// The operation that pops elements for a blocked client.
pub(crate) enum Taking {
    /// A key command, tried on each key in order.
    Function(KeyCommand),
    /// A program with its arguments, run atomically on all keys.
    Program(ProgramKind, Database, Vec<u8>),
}

/// What a client waits for, and for how many milliseconds; 0 is forever.
pub(crate) struct WaitQuery(Taking, Vec<KeyBuf>, u64);

impl From<PopQuery<'_>> for WaitQuery {
    fn from(PopQuery { function, database, keys, millis }: PopQuery<'_>) -> Self {
        let keys = keys.map(|bytes| KeyBuf { database, bytes: bytes.to_vec() });
        Self(Taking::Function(function), keys.collect(), millis)
    }
}

impl From<ProgramQuery<'_>> for WaitQuery {
    fn from(ProgramQuery { call, database, millis }: ProgramQuery<'_>) -> Self {
        let keys = call.sources().map(|bytes| KeyBuf { database, bytes: bytes.to_vec() });
        let kind = if call.kind == ProgramKind::XRead { ProgramKind::XAwait } else { call.kind };
        Self(Taking::Program(kind, database, call.arguments.0.to_vec()), keys.collect(), millis)
    }
}

impl Taking {
    fn value_type(&self) -> ValueType {
        match self {
            Self::Function(function) => function.value_type(),
            Self::Program(ProgramKind::ZMPop, ..) => ValueType::SortedSet,
            Self::Program(ProgramKind::XAwait | ProgramKind::XReadGroup, ..) => ValueType::Stream,
            Self::Program(..) => ValueType::List,
        }
    }

    /// The hash of the consumer group, for `XREADGROUP`.
    fn group(&self) -> Option<u64> {
        let Self::Program(ProgramKind::XReadGroup, _, arguments) = self else { return None };
        StreamReading::of(Arguments(arguments)).ok()?.group_hash()
    }

    /// The memory of a wait, here and at the key owners, beyond the uncounted bytes.
    fn counted_bytes(&self, keys: &[KeyBuf]) -> usize {
        let own = if let Self::Program(.., arguments) = self { 2 * arguments.len() } else { 0 };
        let bytes: usize = keys.iter().map(|key| 3 * key.bytes.len() + PLACE_BYTES).sum();
        (own + bytes).saturating_sub(UNCOUNTED_BYTES)
    }
}

/// A blocked client of this core.
struct BlockedClient {
    to: ReplyTo,
    waiter: Waiter,
    taking: Taking,
    keys: Vec<KeyBuf>,
    /// This client's share of [`BlockedPops::bytes`].
    bytes: usize,
    until: Option<Instant>,
    renewals: u32,
    /// The last key of the attempt that is under way.
    asked: Option<usize>,
    /// The largest reply that the client can take now.
    reply_limit: ReplyLimit,
    /// A key has received elements since the current round began.
    has_news: bool,
    /// Set by `CLIENT UNBLOCK`; true if the reply is an error.
    is_unblocked: Option<bool>,
    is_listed: bool,
    /// Client tracking is on for the keys that this command reads.
    is_tracked: bool,
}

impl BlockedClient {
    /// See [`Engine::record_blocked`].
    fn announce(&self, engine: &Engine, is_blocked: bool) {
        self.keys.iter().for_each(|key| engine.record_blocked(key.get(), is_blocked));
    }

    /// Whether the client is gone. A half-closed client still gets an element that is there at
    /// once.
    fn has_left(&self, clients: &mut Clients) -> bool {
        let ended = if self.is_listed { Life::HalfClosing } else { Life::Aborted };
        clients.named(self.to.token).is_none_or(|it| it.life >= ended || it.life == Life::Gone)
    }

    /// Whether a client that has found a long element still waits for the memory to take it.
    fn awaits_element(&self, cx: &mut CoreContext<'_>) -> bool {
        let is_wanted = self.is_unblocked.is_none() && !self.has_left(cx.clients);
        is_wanted && !self.is_over(cx.now.before(CAPACITY_GRACE))
    }

    fn is_over(&self, now: Instant) -> bool {
        self.until.is_some_and(|until| until <= now)
    }
}

/// Records the keys that a finished wait has read and, if `has_reply`, may have written.
fn record_keys_of_wait(
    engine: &mut Engine,
    clients: &mut Clients,
    client: &BlockedClient,
    has_reply: bool,
) {
    let Some(connection) = clients.named(client.to.token) else { return };
    let session = &mut connection.session;
    // Pushes overtake the reply, so an invalidation of these keys could have arrived too early.
    if client.is_tracked {
        client.keys.iter().for_each(|key| engine.decline_read(session, &key.bytes));
    }
    match &client.taking {
        _ if !has_reply => {}
        Taking::Function(_) => {
            let key = client.asked.and_then(|at| client.keys.get(at));
            engine.record_written(session, key.map(KeyBuf::get));
        }
        Taking::Program(kind, database, arguments) => {
            let call = ProgramCall { kind: *kind, arguments: Arguments(arguments) };
            engine.record_changed_by(session, call, *database);
        }
    }
}
