//! A blocked client's attempts to pop elements: when its command arrives, and each time the client
//! is woken.

use super::{SHORT, Taking, WRONG_TYPE};
use crate::core_message::{CoreMessage, ReplyTo, WaitMessage};
use crate::core_state::CoreState;
use crate::mesh::Mesh;
use ringlane_engine::{Transaction, WaitAttempt};
use ringlane_protocol::resp::popped;
use ringlane_types::call::Arguments;
use ringlane_types::data::{DataItem, EncodedResp};
use ringlane_types::program::{ProgramCall, ProgramKind};
use ringlane_types::request::{ReplyLimit, Response};

const TOO_LONG: &[u8] = b"-OOM the answer would be too long: nothing was performed\r\n";

impl CoreState {
    /// Asks for an element of key number `at`, or of all keys if a program does. Behind the last one it waits.
    pub(super) fn attempt(&mut self, id: u64, at: usize, mesh: &mut Mesh) {
        let capacity_max = self.attempt_capacity_max();
        let client = self.waits.clients.get_mut(&id).expect("it waits");
        if client.has_left(&mut self.connections) {
            return self.end_wait(id, None, mesh);
        }
        // A program without keys still runs, to return its error.
        if at >= client.keys.len().max(1) {
            return self.end_round(id, mesh);
        }
        self.waits.for_capacity.remove(&id);
        let (waiter, reply_limit) = (client.waiter, client.reply_limit);
        client.asked = Some(at);
        let attempt = match &client.taking {
            Taking::Function(function) if self.engine.coordinator().is_none() => {
                let (function, key) = (*function, client.keys[at].clone());
                let owner = self.engine.core_of(key.get());
                let pop = WaitMessage::Pop { waiter, function, key, allowance: reply_limit };
                return mesh.send(owner, CoreMessage::Wait(pop));
            }
            Taking::Function(function) => WaitAttempt::Function(*function, client.keys[at].get()),
            Taking::Program(kind, database, arguments) => {
                client.asked = Some(client.keys.len());
                let call = ProgramCall { kind: *kind, arguments: Arguments(arguments) };
                WaitAttempt::Program(call, *database)
            }
        };
        let to = ReplyTo { token: client.token, sequence: client.sequence };
        let requester = to.requester(self.engine.config().core);
        let (core, transaction) =
            self.engine.attempt((requester, id), attempt, (reply_limit.0 as usize, capacity_max));
        mesh.send(core, CoreMessage::Transaction(transaction));
    }

    /// The largest reply limit that an attempt can get.
    fn attempt_capacity_max(&self) -> usize {
        let config = &self.node.config;
        config.wait_bytes_max().max(2 * config.item_bytes_max as usize)
    }

    /// Takes an attempt that has come home as a transaction.
    pub(super) fn end_attempt(&mut self, mut transaction: Box<Transaction>, mesh: &mut Mesh) {
        let (id, capacity_max) =
            (transaction.wait().expect("it is one"), self.attempt_capacity_max());
        let Some(client) = self.waits.clients.get_mut(&id) else { return };
        let response = match transaction.reply_to_attempt() {
            Ok(response) => response,
            Err(bytes) if bytes > capacity_max => return self.end_wait(id, Some(TOO_LONG), mesh),
            Err(bytes) => return self.await_capacity(id, bytes as u32),
        };
        match (response, &mut client.taking) {
            (Response::Data(data), Taking::Function(_)) => {
                let key = &client.keys[client.asked.expect("it has asked")];
                let element = popped(&key.bytes, data);
                self.take_element(id, element.as_deref(), mesh);
            }
            (Response::WrongType, Taking::Function(_)) => {
                self.take_element(id, Some(WRONG_TYPE), mesh);
            }
            (Response::Data(data), Taking::Program(kind, _, arguments)) => match { data }.next() {
                Some(DataItem::Null) => self.take_element(id, None, mesh),
                Some(DataItem::Bytes(settled)) if *kind == ProgramKind::XAwait => {
                    *arguments = settled.to_vec();
                    self.take_element(id, None, mesh);
                }
                _ => self.end_wait(id, Some(data.0), mesh),
            },
            // Nothing was done, and it is called again.
            (Response::Busy, _) if client.is_listed => self.take_element(id, None, mesh),
            (response, _) => self.end_wait_with(id, Some(&response), mesh),
        }
    }

    /// Replies to a client with the popped element, or moves on to its next key.
    pub(super) fn take_element(&mut self, id: u64, element: Option<&[u8]>, mesh: &mut Mesh) {
        let Some(client) = self.waits.clients.get(&id) else { return };
        // A key that gets another type meanwhile ends no wait, as in Redis.
        match element.filter(|element| !client.is_listed || *element != WRONG_TYPE) {
            None => self.attempt(id, client.asked.map_or(0, |asked| asked + 1), mesh),
            Some(element) => {
                self.end_wait_with(id, Some(&Response::Data(EncodedResp(element))), mesh)
            }
        }
    }

    /// Has a client wait for this many bytes of connection memory, and then try again.
    pub(super) fn await_capacity(&mut self, id: u64, bytes: u32) {
        let Some(client) = self.waits.clients.get_mut(&id) else { return };
        client.asked = None;
        self.allow(id, SHORT);
        self.waits.for_capacity.insert(id, bytes);
    }

    /// Charges a client for a reply of up to this length, replacing its previous reply limit.
    pub(super) fn allow(&mut self, id: u64, reply_limit: ReplyLimit) {
        let client = self.waits.clients.get_mut(&id).expect("it waits");
        if std::mem::replace(&mut client.reply_limit, reply_limit) != reply_limit
            && let Some(connection) = self.connections.named(client.token)
        {
            connection.set_collected(if reply_limit == SHORT { 0 } else { reply_limit.0 as usize });
            let holding = connection.holding();
            self.memory.reconcile(client.token.index, &mut connection.charge, holding);
        }
    }
}
