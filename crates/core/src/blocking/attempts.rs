//! Tries to pop elements for a blocking command such as BLPOP: when the command arrives, and each
//! time the client is woken.

use super::{BlockedPops, SHORT, Taking, WRONG_TYPE};
use crate::clients::Clients;
use crate::context::CoreContext;
use crate::core_message::{CoreMessage, WaitMessage};
use crate::mesh::Mesh;
use crate::node::SharedNode;
use ringlane_cluster::message::Waiter;
use ringlane_coordinator::ClientRef;
use ringlane_engine::{Transaction, WaitAttempt};
use ringlane_protocol::resp::popped;
use ringlane_types::call::{Arguments, KeyCommand};
use ringlane_types::data::{DataItem, EncodedResp};
use ringlane_types::key::KeyBuf;
use ringlane_types::program::{ProgramCall, ProgramKind};
use ringlane_types::request::{ReplyLimit, Response};

const TOO_LONG: &[u8] = b"-OOM the answer would be too long: nothing was performed\r\n";

impl BlockedPops {
    /// Pops from key number `at`, or from all keys for a program. After the last key, the client
    /// waits.
    pub(super) fn attempt(
        &mut self,
        cx: &mut CoreContext<'_>,
        id: u64,
        at: usize,
        mesh: &mut Mesh,
    ) {
        let capacity_max = attempt_capacity_max(cx.node);
        let client = self.waiters.at(id);
        if client.has_left(cx.clients) {
            return self.end_wait(cx, id, None, mesh);
        }
        // A program without keys still runs, to return its error.
        if at >= client.keys.len().max(1) {
            return self.end_round(cx, id, mesh);
        }
        self.for_capacity.remove(&id);
        let (waiter, reply_limit) = (client.waiter, client.reply_limit);
        client.asked = Some(at);
        let mut keys = Vec::new();
        let attempt = match &client.taking {
            // The first key could be filled while a later one is asked. A client that has waited
            // needs no transaction: it is woken after the element has arrived.
            Taking::Function(function)
                if at > 0 && !client.is_listed && cx.engine.coordinator().is_none() =>
            {
                client.asked = Some(client.keys.len());
                client.keys.iter().for_each(|key| Arguments::push(&mut keys, &key.bytes));
                let kind = ProgramKind::of_first_pop(*function);
                let call = ProgramCall { kind, arguments: Arguments(&keys) };
                WaitAttempt::Program(call, client.keys[0].database)
            }
            Taking::Function(function) if cx.engine.coordinator().is_none() => {
                let (function, key) = (*function, client.keys[at].clone());
                let owner = cx.engine.core_of(key.get());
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
        let requester = client.to.requester(cx.engine.config().core);
        let (core, mut transaction) =
            cx.engine.attempt((requester, id), attempt, (reply_limit.0 as usize, capacity_max));
        transaction.set_woken(client.is_listed);
        mesh.send(core, CoreMessage::Transaction(transaction));
    }

    /// Turns a pop from a key of this core, which is not free, into a transaction that waits its turn.
    pub(super) fn queue_pop(
        &self,
        cx: &mut CoreContext<'_>,
        waiter: Waiter,
        function: KeyCommand,
        key: &KeyBuf,
        reply_limit: ReplyLimit,
        mesh: &mut Mesh,
    ) {
        // The result finds its client by the wait id, so the owner of the lock is no connection.
        let (generation, sequence) = ((waiter.id >> 32) as u32, waiter.id as u32);
        let owner =
            ClientRef { core: waiter.core.into(), connection: u32::MAX, generation, sequence };
        let capacity = (reply_limit.0 as usize, attempt_capacity_max(cx.node));
        let attempt = WaitAttempt::Function(function, key.get());
        let (core, mut transaction) = cx.engine.attempt((owner, waiter.id), attempt, capacity);
        transaction.set_woken(self.queues.lists.contains(key, waiter, function.value_type()));
        mesh.send(core, CoreMessage::Transaction(transaction));
    }

    /// Handles the result of an attempt that ran as a transaction.
    pub(super) fn end_attempt(
        &mut self,
        cx: &mut CoreContext<'_>,
        mut transaction: Box<Transaction>,
        mesh: &mut Mesh,
    ) {
        let id = transaction.wait().expect("the transaction is an attempt");
        let capacity_max = attempt_capacity_max(cx.node);
        let Some(client) = self.waiters.get_mut(id) else { return };
        let response = match transaction.reply_to_attempt() {
            Ok(response) => response,
            Err(bytes) if bytes > capacity_max => {
                return self.end_wait(cx, id, Some(TOO_LONG), mesh);
            }
            Err(bytes) => return self.await_capacity(cx.clients, id, bytes as u32),
        };
        match (response, &mut client.taking) {
            (Response::Data(data), Taking::Function(_)) => {
                let element = match client.keys.get(client.asked.expect("an attempt is under way"))
                {
                    Some(key) => popped(&key.bytes, data),
                    None => ({ data }.next() != Some(DataItem::Null)).then(|| data.0.to_vec()),
                };
                self.take_element(cx, id, element.as_deref(), mesh);
            }
            (Response::WrongType, Taking::Function(_)) => {
                self.take_element(cx, id, Some(WRONG_TYPE), mesh);
            }
            (Response::WrongType, Taking::Program(..)) => {
                self.end_wait(cx, id, Some(WRONG_TYPE), mesh)
            }
            (Response::Data(data), Taking::Program(kind, _, arguments)) => match { data }.next() {
                Some(DataItem::Null) => self.take_element(cx, id, None, mesh),
                Some(DataItem::Bytes(settled)) if *kind == ProgramKind::XAwait => {
                    *arguments = settled.to_vec();
                    self.take_element(cx, id, None, mesh);
                }
                _ => self.end_wait(cx, id, Some(data.0), mesh),
            },
            // Nothing was executed; the client will be woken again.
            (Response::Busy, _) if client.is_listed => self.take_element(cx, id, None, mesh),
            (response, _) => self.end_wait_with(cx, id, Some(&response), mesh),
        }
    }

    /// Replies to a client with the popped element, or moves on to its next key.
    pub(super) fn take_element(
        &mut self,
        cx: &mut CoreContext<'_>,
        id: u64,
        element: Option<&[u8]>,
        mesh: &mut Mesh,
    ) {
        let Some(client) = self.waiters.get_mut(id) else { return };
        let next_key = client.asked.map_or(0, |asked| asked + 1);
        // As in Redis, a key that changes type does not unblock the client.
        match element.filter(|element| !client.is_listed || *element != WRONG_TYPE) {
            None => self.attempt(cx, id, next_key, mesh),
            Some(element) => {
                self.end_wait_with(cx, id, Some(&Response::Data(EncodedResp(element))), mesh)
            }
        }
    }

    /// Makes a client wait for `bytes` of connection memory before it retries.
    pub(super) fn await_capacity(&mut self, clients: &mut Clients, id: u64, bytes: u32) {
        let Some(client) = self.waiters.get_mut(id) else { return };
        client.asked = None;
        self.allow(clients, id, SHORT);
        self.for_capacity.insert(id, bytes);
    }

    /// Charges a client for a reply of up to this length, replacing its previous reply limit.
    pub(super) fn allow(&mut self, clients: &mut Clients, id: u64, reply_limit: ReplyLimit) {
        let client = self.waiters.at(id);
        if std::mem::replace(&mut client.reply_limit, reply_limit) != reply_limit
            && let Some(connection) = clients.named(client.to.token)
        {
            connection.set_collected(if reply_limit == SHORT { 0 } else { reply_limit.0 as usize });
            clients.reconcile(client.to.token.index);
        }
    }
}

/// The largest reply limit that an attempt can get.
fn attempt_capacity_max(node: &SharedNode) -> usize {
    let config = &node.config;
    config.wait_bytes_max().max(2 * config.value_bytes_max() as usize)
}
