//! Blocking commands: BLPOP and the other commands that wait for elements.
//!
//! The client's core, its *home*, tries to pop from each key in a *round*. If no key has an
//! element, the client is registered with the cores that own the keys; in a cluster, with the nodes
//! that coordinate their writes. When a key gets elements, its owner wakes the longest-waiting
//! client, whose home runs another round. So elements are popped only for a client that is still
//! connected, and by an ordinary request: no wait queue holds an element, and no element is lost
//! with a node.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use super::CoreState;
use crate::connection::{Life, List};
use crate::connection_memory::UNCOUNTED_BYTES;
use crate::connection_table::ConnectionTable;
use crate::core_message::{CoreMessage, WaitMessage};
use crate::links::LinkTable;
use crate::mesh::Mesh;
use ringlane_cluster::link::Peer;
use ringlane_cluster::message::{WaitNote, Waiter};
use ringlane_config::Config;
use ringlane_engine::{BlockedClients, PLACE_BYTES, RENEW_EVERY, Transaction};
use ringlane_io::Token;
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

/// Keys whose times a turn attends to.
const KEYS_PER_TURN: usize = 64;
/// An element up to this length is taken without asking for connection memory.
const SHORT: ReplyLimit = ReplyLimit(UNCOUNTED_BYTES as u32);
/// In a cluster each so many renewals are a round: the copy of the node that lists a client may have missed a write.
const RENEWALS_PER_ROUND: u32 = 5;

const NO_MEMORY: &[u8] = b"-OOM clients wait for too many keys: raise --connection-memory\r\n";
pub(super) const UNBLOCKED: &[u8] = b"-UNBLOCKED client unblocked via CLIENT UNBLOCK\r\n";
const WRONG_TYPE: &[u8] = b"-WRONGTYPE Operation against a key holding the wrong kind of value\r\n";

/// This core's blocked clients, and the clients blocked on this core's keys.
#[derive(Default)]
pub(super) struct Waits {
    clients: BTreeMap<u64, Waiting>,
    /// The number of the last one.
    last: u64,
    /// What all of them count.
    bytes: usize,
    /// When they are looked at next: for their end, or to renew their places.
    due: BTreeSet<(Instant, u64)>,
    /// Those that wait for this many bytes of connection memory, to take a long element.
    for_capacity: BTreeMap<u64, u32>,
    queues: queues::Queues,
    /// Questions about keys that a transaction has for a moment. They are asked again once in each turn: as
    /// messages to this core they would keep it from the one that ends the transaction.
    postponed: Vec<WaitMessage>,
    /// Attempts that have come home in this turn.
    attempts: VecDeque<Box<Transaction>>,
    /// Notes to send to other nodes at the end of the turn.
    notes: Vec<(Peer, WaitNote)>,
}

impl Waits {
    /// Moves all timeouts back with a clock that was set back by `step`.
    pub(super) fn rewind(&mut self, step: Duration) {
        self.due = self.due.iter().map(|(at, id)| (at.before(step), *id)).collect();
        for client in self.clients.values_mut() {
            client.until = client.until.map(|at| at.before(step));
            client.due_at = client.due_at.map(|at| at.before(step));
        }
    }

    /// None yet.
    pub(super) fn new(config: &Config) -> Self {
        let mut waits = Self::default();
        if config.cluster.is_some() {
            waits.queues.lists = BlockedClients::in_cluster(config.wait_bytes_max());
        }
        waits
    }

    /// How many clients of this core wait.
    pub(super) fn len(&self) -> usize {
        self.clients.len()
    }

    /// Keeps an attempt that has come home until the end of the turn.
    pub(super) fn take_attempt(&mut self, transaction: Box<Transaction>) {
        self.attempts.push_back(transaction);
    }

    /// Has a client be looked at then, and not when it was due before.
    fn schedule(&mut self, id: u64, at: Option<Instant>) {
        let client = self.clients.get_mut(&id).expect("it waits");
        if let Some(before) = std::mem::replace(&mut client.due_at, at) {
            self.due.remove(&(before, id));
        }
        self.due.extend(at.map(|at| (at, id)));
    }
}

/// What takes elements for a client.
pub(super) enum Taking {
    /// A function, on one key after the other.
    Function(KeyCommand),
    /// A program with its arguments, on all keys as one.
    Program(ProgramKind, Database, Vec<u8>),
}

/// What a client waits for, and for how many milliseconds; 0 is forever.
pub(super) struct WaitQuery(Taking, Vec<KeyBuf>, u64);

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

    /// The hash of the consumer group for which it reads.
    fn group(&self) -> Option<u64> {
        let Self::Program(ProgramKind::XReadGroup, _, arguments) = self else { return None };
        StreamReading::of(Arguments(arguments)).ok()?.group_hash()
    }

    /// Bytes that waiting for these keys takes, here and at their owners, beyond what any connection may hold.
    fn counted_bytes(&self, keys: &[KeyBuf]) -> usize {
        let own = if let Self::Program(.., arguments) = self { 2 * arguments.len() } else { 0 };
        let bytes: usize = keys.iter().map(|key| 3 * key.bytes.len() + PLACE_BYTES).sum();
        (own + bytes).saturating_sub(UNCOUNTED_BYTES)
    }
}

/// A client of this core that waits.
struct Waiting {
    token: Token,
    sequence: u32,
    waiter: Waiter,
    taking: Taking,
    keys: Vec<KeyBuf>,
    /// What it counts in [`Waits::bytes`].
    bytes: usize,
    until: Option<Instant>,
    /// Its entry in [`Waits::due`].
    due_at: Option<Instant>,
    renewals: u32,
    /// The last key of the attempt that is under way.
    asked: Option<usize>,
    /// The largest reply that the client can take now.
    reply_limit: ReplyLimit,
    /// Some key has got elements since the first one was asked.
    has_news: bool,
    /// Another client has ended its wait, with an error or not.
    is_unblocked: Option<bool>,
    is_listed: bool,
    /// It wants to hear when what it has read changes.
    is_tracked: bool,
}

impl Waiting {
    /// Whether nothing may be taken for it any more. One that has only finished sending gets what is there at once.
    fn has_left(&self, connections: &mut ConnectionTable) -> bool {
        let ended = if self.is_listed { Life::HalfClosed } else { Life::Aborted };
        connections.named(self.token).is_none_or(|connection| connection.life >= ended)
    }

    fn is_over(&self, now: Instant) -> bool {
        self.until.is_some_and(|until| until <= now)
    }
}

impl CoreState {
    /// Takes elements for a client, or has it wait.
    pub(super) fn begin_wait(
        &mut self,
        (token, sequence): (Token, u32),
        WaitQuery(taking, keys, millis): WaitQuery,
        form: ReplyForm,
        mesh: &mut Mesh,
    ) {
        let bytes = taking.counted_bytes(&keys);
        if self.waits.bytes + bytes > self.node.config.wait_bytes_max() {
            return self.reply_data(token, sequence, NO_MEMORY);
        }
        self.waits.bytes += bytes;
        self.memory.record_peak(self.waits.bytes);
        let connection = self.connection_at(token.index);
        connection.input.await_node();
        assert!(connection.lists.enter(List::Blocked), "a client has one wait at a time");
        self.waits.last += 1;
        let (id, since) = (self.waits.last, self.node.clock.unix_micros());
        // Rounded up, so that no wait ends early.
        let begun = Instant::from_millis(since.div_ceil(1000));
        let until = (millis > 0).then(|| begun.after(Duration::from_millis(millis)));
        let client = Waiting {
            token,
            sequence,
            waiter: Waiter { since, node: None, core: self.engine.config().core as u16, id },
            taking,
            keys,
            bytes,
            until,
            due_at: None,
            renewals: 0,
            asked: None,
            reply_limit: SHORT,
            has_news: false,
            is_unblocked: None,
            is_listed: false,
            is_tracked: matches!(form, ReplyForm::Resp(form) if form.is_tracked()),
        };
        self.waits.clients.insert(id, client);
        self.attempt(id, 0, mesh);
    }

    /// No key has had anything for a client: it is listed, or renews its places.
    fn end_round(&mut self, id: u64, mesh: &mut Mesh) {
        let client = self.waits.clients.get_mut(&id).expect("it waits");
        client.asked = None;
        if client.is_over(self.now) {
            return self.end_wait(id, None, mesh);
        }
        if std::mem::take(&mut client.has_news) {
            return self.attempt(id, 0, mesh);
        }
        client.is_listed = true;
        let (waiter, awaited) =
            (client.waiter, (client.taking.value_type(), client.taking.group()));
        let renewal = self.engine.coordinator().map(|_| self.now.after(RENEW_EVERY));
        let due_at = client.until.into_iter().chain(renewal).min();
        for key in client.keys.clone() {
            self.notify_key_owner(key, |key| WaitNote::List(waiter, key, awaited), mesh);
        }
        self.waits.schedule(id, due_at);
        self.allow(id, SHORT);
    }

    /// Handles a message about clients that wait.
    pub(crate) fn on_wait(&mut self, message: WaitMessage, mesh: &mut Mesh) {
        match message {
            WaitMessage::Pop { waiter, function, key, allowance: reply_limit } => {
                let Some(outcome) = self.pop(waiter, &key, function, reply_limit) else {
                    let again = WaitMessage::Pop { waiter, function, key, allowance: reply_limit };
                    return self.waits.postponed.push(again);
                };
                mesh.send(waiter.core.into(), CoreMessage::Wait(outcome));
                self.call_next(&key, mesh);
            }
            WaitMessage::OverAllowance { id, bytes } => self.await_capacity(id, bytes),
            WaitMessage::Popped { id, element } => self.take_element(id, element.as_deref(), mesh),
            WaitMessage::Note(note) => self.on_wait_note(note, mesh),
        }
    }

    /// Does what has become due in this turn for clients that wait. Returns whether work is left for the next one.
    #[inline]
    pub(crate) fn notify_blocked_clients(
        &mut self,
        mesh: &mut Mesh,
        links: Option<&mut LinkTable>,
    ) -> bool {
        if !self.waits.postponed.is_empty() {
            for message in std::mem::take(&mut self.waits.postponed) {
                self.on_wait(message, mesh);
            }
        }
        while let Some(transaction) = self.waits.attempts.pop_front() {
            self.end_attempt(transaction, mesh);
        }
        if !self.waits.due.is_empty() {
            self.attend_to_due(mesh);
        }
        while let Some((&id, &bytes)) = self.waits.for_capacity.first_key_value()
            && self.memory.admits_collected(bytes as usize)
        {
            self.allow(id, ReplyLimit(bytes));
            self.attempt(id, 0, mesh);
        }
        let has_more = self.notify_ready_keys(mesh);
        if let Some(links) = links {
            self.exchange_wait_notes(mesh, links);
        }
        has_more || !self.waits.postponed.is_empty()
    }

    /// Whether memory has become available for a blocked client that waits to pop a long element.
    #[inline]
    pub(super) fn has_capacity_for_element(&self) -> bool {
        self.waits
            .for_capacity
            .first_key_value()
            .is_some_and(|(_, bytes)| self.memory.has_capacity(*bytes as usize))
    }

    /// Ends waits that are over and renews places, as many as a turn has time for.
    fn attend_to_due(&mut self, mesh: &mut Mesh) {
        let mut keys = 0;
        while keys < KEYS_PER_TURN
            && let Some(&(at, id)) = self.waits.due.first()
            && at <= self.now
        {
            self.waits.schedule(id, None);
            let client = self.waits.clients.get_mut(&id).expect("it waits");
            keys += client.keys.len();
            client.renewals += 1;
            if client.asked.is_some() {
                // What is being asked for comes first.
            } else if client.is_over(self.now) || client.has_left(&mut self.connections) {
                self.end_wait(id, None, mesh);
            } else if client.renewals.is_multiple_of(RENEWALS_PER_ROUND) {
                self.attempt(id, 0, mesh);
            } else {
                self.end_round(id, mesh);
            }
        }
    }

    /// Ends a wait with this reply, or with a null reply.
    fn end_wait(&mut self, id: u64, reply: Option<&[u8]>, mesh: &mut Mesh) {
        let is_error = self.waits.clients[&id].is_unblocked == Some(true);
        let reply = reply.or(is_error.then_some(UNBLOCKED));
        self.end_wait_with(id, reply.map(|data| Response::Data(EncodedResp(data))).as_ref(), mesh);
    }

    fn end_wait_with(&mut self, id: u64, response: Option<&Response<'_>>, mesh: &mut Mesh) {
        self.waits.schedule(id, None);
        let client = self.waits.clients.remove(&id).expect("it waits");
        self.memory.record_peak(self.waits.bytes);
        self.waits.bytes -= client.bytes;
        self.waits.for_capacity.remove(&id);
        if let Some(connection) = self.connection(client.token) {
            connection.lists.leave(List::Blocked);
            connection.set_collected(0);
        }
        self.record_keys_of_wait(&client, response.is_some());
        if client.is_listed {
            for key in client.keys {
                self.notify_key_owner(key, |key| WaitNote::Forget(client.waiter, key), mesh);
            }
        }
        let (token, sequence, now) = (client.token, client.sequence, self.now);
        match response {
            Some(Response::Data(data)) => self.reply_data(token, sequence, data.0),
            Some(other) => {
                self.finish(token, sequence, &|reply_context, mut out| {
                    encode(reply_context, other, now, &mut out)
                });
            }
            None => self.finish(token, sequence, &|reply_context, mut out| {
                if let ReplyForm::Resp(form) = reply_context.form {
                    encode_no_list(form, &mut out);
                }
            }),
        }
    }

    /// Notes what a wait that ends has read, and what it may have changed if it `has_reply`.
    fn record_keys_of_wait(&mut self, client: &Waiting, has_reply: bool) {
        let Some(connection) = self.connections.named(client.token) else { return };
        let session = &mut connection.session;
        // Pushes overtake the reply, so an invalidation of these keys could have arrived too early.
        if client.is_tracked {
            client.keys.iter().for_each(|key| self.engine.decline_read(session, &key.bytes));
        }
        match &client.taking {
            _ if !has_reply => {}
            Taking::Function(_) => {
                let key = client.asked.and_then(|at| client.keys.get(at));
                self.engine.record_written(session, key.map(KeyBuf::get));
            }
            Taking::Program(kind, database, arguments) => {
                let call = ProgramCall { kind: *kind, arguments: Arguments(arguments) };
                self.engine.record_changed_by(session, call, *database);
            }
        }
    }

    /// Ends the wait of a connection, if it has one that goes on.
    pub(super) fn unblock(&mut self, token: Token, is_error: bool) -> bool {
        let mut clients = self.waits.clients.iter_mut();
        let found = clients.find(|(_, it)| it.token == token && it.is_unblocked.is_none());
        let Some((&id, client)) = found else { return self.unblock_replica_wait(token, is_error) };
        (client.until, client.is_unblocked) = (Some(self.now), Some(is_error));
        self.waits.schedule(id, Some(self.now));
        true
    }

    /// Finds the waits of clients that have left, and of those whose time has run out while they wait for memory.
    pub(crate) fn find_ended_waits(&mut self) {
        let (connections, now) = (&mut self.connections, self.now);
        let clients = self.waits.clients.iter();
        let ended = clients.filter(|(_, it)| it.has_left(connections) || it.is_over(now));
        let ended: Vec<u64> = ended.map(|(id, _)| *id).collect();
        ended.into_iter().for_each(|id| self.waits.schedule(id, Some(now)));
    }

    /// How long it is until something is due for a client that waits.
    #[inline]
    pub(crate) fn waits_due_in(&self) -> Option<Duration> {
        let own = self.waits.due.first().map(|(at, _)| *at);
        let at = own.into_iter().chain(self.waits.queues.lists.next_due()).min()?;
        let micros = at.as_millis().saturating_mul(1000);
        Some(Duration::from_micros(micros.saturating_sub(self.node.clock.unix_micros())))
    }
}
