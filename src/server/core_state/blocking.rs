//! Clients that wait for an element: BLPOP and its like.
//!
//! The client's core, its *home*, asks the owners of the keys one after the other. If none has an element, the
//! client is listed at all of them. An owner whose key has got elements tells the one who has waited longest,
//! and that home asks again: so an element is only taken for a client that is still there, and nobody but the
//! owner of a key decides who gets it.

use std::collections::BTreeMap;

use super::CoreState;
use crate::server::connection::{Life, List};
use crate::server::connection_memory::UNCOUNTED_BYTES;
use crate::server::connection_table::ConnectionTable;
use crate::server::core_message::{CoreMessage, WaitMessage, WaitingClient};
use crate::server::mesh::Mesh;
use crate::server::net_ring::Token;
use ringlane_protocol::ReplyForm;
use ringlane_protocol::resp::{PopQuery, encode_no_list};
use ringlane_types::call::Function;
use ringlane_types::key::KeyBuf;
use ringlane_types::request::Allowance;
use ringlane_types::time::Instant;

mod queues;

/// Keys of ended waits that a turn has forgotten.
const KEYS_PER_TURN: usize = 64;
/// An element up to this length is taken without asking for connection memory.
const SHORT: Allowance = Allowance(UNCOUNTED_BYTES as u32);

const NO_MEMORY: &[u8] = b"-OOM clients wait for too many keys: raise --connection-memory\r\n";
pub(super) const UNBLOCKED: &[u8] = b"-UNBLOCKED client unblocked via CLIENT UNBLOCK\r\n";
const WRONG_TYPE: &[u8] = b"-WRONGTYPE Operation against a key holding the wrong kind of value\r\n";

/// Clients that wait, and who waits for keys of this core.
#[derive(Default)]
pub(super) struct Waits {
    clients: BTreeMap<u64, Waiting>,
    /// The number of the last one.
    last: u64,
    /// What all of them count.
    bytes: usize,
    /// Those whose wait is to be ended.
    over: Vec<u64>,
    /// Those that wait for this many bytes of connection memory, to take a long element.
    for_room: BTreeMap<u64, u32>,
    queues: queues::Queues,
    /// Questions about keys that a transaction has for a moment. They are asked again once in each turn: as
    /// messages to this core they would keep it from the one that ends the transaction.
    postponed: Vec<WaitMessage>,
}

impl Waits {
    /// How many clients of this core wait.
    pub(super) fn len(&self) -> usize {
        self.clients.len()
    }
}

/// A client of this core that waits.
struct Waiting {
    token: Token,
    sequence: u32,
    function: Function,
    keys: Vec<KeyBuf>,
    since: Instant,
    until: Option<Instant>,
    /// The key whose owner is being asked.
    asked: Option<usize>,
    /// The longest answer that it has room for.
    allowance: Allowance,
    /// Some key has got elements since the first one was asked.
    has_news: bool,
    /// Another client has ended its wait, with an error or not.
    is_unblocked: Option<bool>,
    is_listed: bool,
}

impl Waiting {
    /// Whether nothing may be taken for it any more. One that has only finished sending gets what is there at once.
    fn has_left(&self, connections: &mut ConnectionTable) -> bool {
        let ended = if self.is_listed { Life::HalfClosed } else { Life::Aborted };
        connections.named(self.token).is_none_or(|connection| connection.life >= ended)
    }
}

/// Bytes that waiting for these keys takes, here and at their owners, beyond what any connection may hold.
fn counted_bytes(keys: &[KeyBuf]) -> usize {
    /// Entries of tables, and a queue.
    const KEY_BYTES: usize = 512;
    let bytes: usize = keys.iter().map(|key| 2 * key.bytes.len() + KEY_BYTES).sum();
    bytes.saturating_sub(UNCOUNTED_BYTES)
}

impl CoreState {
    /// Takes an element for a client, or has it wait.
    pub(super) fn begin_wait(
        &mut self,
        (token, sequence): (Token, u32),
        (function, keys, until): (Function, Vec<KeyBuf>, Option<Instant>),
        mesh: &mut Mesh,
    ) {
        let bytes = self.waits.bytes + counted_bytes(&keys);
        if bytes > self.node.config.wait_bytes_max() {
            return self.answer_data(token, sequence, NO_MEMORY);
        }
        self.waits.bytes = bytes;
        self.memory.note_peak(bytes);
        let connection = self.connection_at(token.index);
        connection.input.await_node();
        assert!(connection.lists.enter(List::Blocked), "a client has one wait at a time");
        self.waits.last += 1;
        let id = self.waits.last;
        let client = Waiting {
            token,
            sequence,
            function,
            keys,
            until,
            since: self.now,
            asked: None,
            allowance: SHORT,
            has_news: false,
            is_unblocked: None,
            is_listed: false,
        };
        self.waits.clients.insert(id, client);
        self.ask_owner(id, 0, mesh);
    }

    /// Asks for an element of a key, or after the last one waits.
    fn ask_owner(&mut self, id: u64, at: usize, mesh: &mut Mesh) {
        let home = self.engine.config().core;
        let client = self.waits.clients.get_mut(&id).expect("it waits");
        if client.has_left(&mut self.connections) {
            return self.end_wait(id, None, mesh);
        }
        if let Some(key) = client.keys.get(at) {
            client.asked = Some(at);
            self.waits.for_room.remove(&id);
            let (function, key, allowance) = (client.function, key.clone(), client.allowance);
            let owner = self.engine.core_of(key.get());
            return mesh.send(
                owner,
                CoreMessage::Wait(WaitMessage::Pop { home, id, function, key, allowance }),
            );
        }
        client.asked = None;
        if std::mem::take(&mut client.has_news) {
            return self.ask_owner(id, 0, mesh);
        }
        client.is_listed = true;
        let (function, keys) = (client.function, client.keys.clone());
        let client = WaitingClient { since: client.since, home, id };
        self.allow(id, SHORT);
        for key in keys {
            let owner = self.engine.core_of(key.get());
            mesh.send(owner, CoreMessage::Wait(WaitMessage::List { client, function, key }));
        }
    }

    /// Charges a client for an answer of up to this length, in place of what it was allowed before.
    fn allow(&mut self, id: u64, allowance: Allowance) {
        let client = self.waits.clients.get_mut(&id).expect("it waits");
        if std::mem::replace(&mut client.allowance, allowance) != allowance
            && let Some(connection) = self.connections.named(client.token)
        {
            connection.set_collected(if allowance == SHORT { 0 } else { allowance.0 as usize });
            let holding = connection.holding();
            self.memory.settle(client.token.index, &mut connection.charge, holding);
        }
    }

    /// Handles a message about clients that wait.
    pub(in crate::server) fn on_wait(&mut self, message: WaitMessage, mesh: &mut Mesh) {
        match message {
            WaitMessage::Pop { home, id, function, key, allowance } => {
                let Some(outcome) = self.pop(id, &key, function, allowance) else {
                    let again = WaitMessage::Pop { home, id, function, key, allowance };
                    return self.waits.postponed.push(again);
                };
                let has_taken = matches!(outcome, WaitMessage::Popped { element: Some(_), .. });
                mesh.send(home, CoreMessage::Wait(outcome));
                if has_taken {
                    self.tell_next(&key, mesh);
                }
            }
            WaitMessage::OverAllowance { id, bytes } => {
                let Some(client) = self.waits.clients.get_mut(&id) else { return };
                client.asked = None;
                self.allow(id, SHORT);
                self.waits.for_room.insert(id, bytes);
            }
            WaitMessage::Popped { id, element } => {
                let Some(client) = self.waits.clients.get(&id) else { return };
                // A key that gets another type meanwhile ends no wait, as in Redis.
                match element.filter(|element| !client.is_listed || element != WRONG_TYPE) {
                    None => {
                        let next = client.asked.map_or(0, |asked| asked + 1);
                        self.ask_owner(id, next, mesh);
                    }
                    Some(element) => self.end_wait(id, Some(&element), mesh),
                }
            }
            WaitMessage::List { client, function, key } => {
                self.enqueue(client, function, &key, mesh)
            }
            WaitMessage::Ready { id } => match self.waits.clients.get_mut(&id) {
                // The owner is about to hear that it has left, and tells the next one then.
                None => {}
                Some(client) if client.asked.is_some() => client.has_news = true,
                Some(_) => self.ask_owner(id, 0, mesh),
            },
            WaitMessage::Forget { client, key } => self.dequeue(client, &key, mesh),
        }
    }

    /// Tells clients of keys that have got elements in this turn. Returns whether work is left for the next one.
    #[inline]
    pub(in crate::server) fn tell_waiting(&mut self, mesh: &mut Mesh) -> bool {
        if !self.waits.postponed.is_empty() {
            for message in std::mem::take(&mut self.waits.postponed) {
                self.on_wait(message, mesh);
            }
        }
        if !self.waits.over.is_empty() {
            self.end_some_waits(mesh);
        }
        while let Some((&id, &bytes)) = self.waits.for_room.first_key_value()
            && self.memory.admits_collected(bytes as usize)
        {
            self.allow(id, Allowance(bytes));
            self.ask_owner(id, 0, mesh);
        }
        self.tell_of_filled(mesh) || !self.waits.postponed.is_empty() || !self.waits.over.is_empty()
    }

    /// Whether there is room by now for a client that waits to take a long element.
    #[inline]
    pub(super) fn has_room_for_element(&self) -> bool {
        self.waits
            .for_room
            .first_key_value()
            .is_some_and(|(_, bytes)| self.memory.has_room(*bytes as usize))
    }

    /// Ends waits that are over, as many as a turn has time for.
    fn end_some_waits(&mut self, mesh: &mut Mesh) {
        let mut keys = 0;
        while keys < KEYS_PER_TURN
            && let Some(id) = self.waits.over.pop()
        {
            // What is being asked for comes first.
            if let Some(client) = self.waits.clients.get(&id).filter(|it| it.asked.is_none()) {
                keys += client.keys.len();
                self.end_wait(id, None, mesh);
            }
        }
    }

    /// Ends a wait with an element, or with nothing.
    fn end_wait(&mut self, id: u64, element: Option<&[u8]>, mesh: &mut Mesh) {
        let client = self.waits.clients.remove(&id).expect("it waits");
        let home = self.engine.config().core;
        self.memory.note_peak(self.waits.bytes);
        self.waits.bytes -= counted_bytes(&client.keys);
        self.waits.for_room.remove(&id);
        if let Some(connection) = self.connection(client.token) {
            connection.lists.leave(List::Blocked);
            connection.set_collected(0);
        }
        if client.is_listed {
            for key in client.keys {
                let client = WaitingClient { since: client.since, home, id };
                let owner = self.engine.core_of(key.get());
                mesh.send(owner, CoreMessage::Wait(WaitMessage::Forget { client, key }));
            }
        }
        match element.or((client.is_unblocked == Some(true)).then_some(UNBLOCKED)) {
            Some(element) => self.answer_data(client.token, client.sequence, element),
            None => self.finish(client.token, client.sequence, &|reply, mut out| {
                if let ReplyForm::Resp(form) = reply.form {
                    encode_no_list(form, &mut out);
                }
            }),
        }
    }

    /// Ends the wait of a connection, if it has one that goes on.
    pub(super) fn unblock(&mut self, token: Token, is_error: bool) -> bool {
        let mut clients = self.waits.clients.iter_mut();
        let found = clients.find(|(_, it)| it.token == token && it.is_unblocked.is_none());
        let Some((&id, client)) = found else { return self.unblock_replica_wait(token, is_error) };
        (client.until, client.is_unblocked) = (Some(self.now), Some(is_error));
        self.waits.over.push(id);
        true
    }

    /// Finds the waits that have lasted long enough, and those of clients that have left.
    pub(in crate::server) fn find_ended_waits(&mut self) {
        self.waits.over.clear();
        for (&id, client) in &self.waits.clients {
            if client.has_left(&mut self.connections)
                || client.until.is_some_and(|until| until <= self.now)
            {
                self.waits.over.push(id);
            }
        }
    }

    /// When the next wait is over.
    pub(in crate::server) fn next_wait_end(&self) -> Option<Instant> {
        self.waits.clients.values().filter_map(|client| client.until).min()
    }

    /// What a client asks for, to be kept.
    pub(super) fn kept_query(
        &self,
        query: &PopQuery<'_>,
    ) -> (Function, Vec<KeyBuf>, Option<Instant>) {
        let key = |bytes: &[u8]| KeyBuf { database: query.database, bytes: bytes.to_vec() };
        let until = (query.millis > 0)
            .then(|| self.now.after(std::time::Duration::from_millis(query.millis)));
        (query.function, query.keys.map(key).collect(), until)
    }
}
