//! The key owner's side of blocking commands: queues the clients blocked on this core's keys, and
//! wakes them.
//!
//! [`BlockedClients`] makes the decisions.

use std::ops::Bound;

use super::{KEYS_PER_TURN, WRONG_TYPE};
use crate::core_message::{CoreMessage, WaitMessage};
use crate::core_state::CoreState;
use crate::mesh::Mesh;
use ringlane_cluster::link::Peer;
use ringlane_cluster::message::{WaitNote, Waiter};
use ringlane_engine::{BlockedClients, Stock};
use ringlane_protocol::resp::{self, popped};
use ringlane_types::DatabaseMap;
use ringlane_types::call::KeyCommand;
use ringlane_types::key::KeyBuf;
use ringlane_types::request::{ReplyLimit, Response};

/// The clients blocked on this core's keys.
#[derive(Default)]
pub(super) struct Queues {
    /// By the keys as clients know them.
    pub(super) lists: BlockedClients,
    /// The database mapping at the time these keys were registered with the shard.
    databases: DatabaseMap,
    /// The first key that has not been looked at since they changed places.
    unseen: Option<KeyBuf>,
    /// Clients of other nodes whose turn it is for a key.
    pub(super) called: Vec<(Peer, Waiter, KeyBuf)>,
}

impl CoreState {
    fn stock(&self, key: &KeyBuf) -> Stock {
        self.engine.shard.stock(&key.bytes, self.engine.stored_hash(key.get()), self.now)
    }

    /// Pops an element for a client if one exists that fits its reply limit and is not reserved for
    /// another client. Returns the message for the client's home core, or `None` while a
    /// transaction has locked the key.
    pub(super) fn pop(
        &mut self,
        waiter: Waiter,
        key: &KeyBuf,
        function: KeyCommand,
        reply_limit: ReplyLimit,
    ) -> Option<WaitMessage> {
        let (id, mut element, mut refusal) = (waiter.id, None, None);
        let stock = self.stock(key).filter(|(value_type, _)| *value_type == function.value_type());
        if !self.waits.queues.lists.leaves_some_for(key, waiter, stock) {
            return Some(WaitMessage::Popped { id, element });
        }
        self.engine.run_function(key.get(), function, reply_limit, self.now, |response| {
            if let Response::ReplyTooLarge { value_bytes: bytes, .. } = *response {
                refusal = Some(WaitMessage::OverAllowance { id, bytes });
            }
            let Response::Data(data) = response else {
                element = match response {
                    Response::WrongType => Some(WRONG_TYPE.to_vec()),
                    Response::Unlogged => Some(format!("-{}\r\n", resp::UNLOGGED).into_bytes()),
                    _ => None,
                };
                return;
            };
            element = popped(&key.bytes, *data);
        })?;
        if element.as_ref().is_some_and(|reply| !reply.starts_with(b"-")) {
            // The next one need not wait until its home has heard of it.
            self.waits.queues.lists.forget(key, waiter);
        }
        Some(refusal.unwrap_or(WaitMessage::Popped { id, element }))
    }

    /// Wakes the next clients in a key's queue, and records in the shard whether any client still
    /// waits.
    pub(super) fn call_next(&mut self, key: &KeyBuf, mesh: &mut Mesh) {
        self.apply_database_swaps();
        let stock = self.stock(key);
        let Queues { lists, called, .. } = &mut self.waits.queues;
        let is_awaited = lists.call(key, stock, self.now, |waiter| match waiter.node {
            Some(node) => called.push((Peer { node, core: waiter.core }, waiter, key.clone())),
            None => {
                let ready = WaitMessage::Note(WaitNote::Ready(waiter.id));
                mesh.send(waiter.core.into(), CoreMessage::Wait(ready));
            }
        });
        self.engine.shard.await_elements(self.engine.stored_hash(key.get()), is_awaited);
    }

    /// Calls clients of keys that have got elements, or whose turn is over. Returns whether some are left for
    /// the next turn.
    #[inline]
    pub(super) fn notify_ready_keys(&mut self, mesh: &mut Mesh) -> bool {
        self.apply_database_swaps();
        while let Some(mut key) = self.engine.shard.take_filled() {
            key.database = self.engine.databases().shown(key.database);
            self.waits.queues.lists.record_change(&key);
            self.call_next(&key, mesh);
        }
        for _ in 0..KEYS_PER_TURN {
            let Some(key) = self.waits.queues.lists.take_due(self.now) else { break };
            self.call_next(&key, mesh);
        }
        let Queues { lists, unseen, .. } = &mut self.waits.queues;
        let Some(first) = unseen.take() else { return false };
        let mut some: Vec<KeyBuf> =
            lists.keys(Bound::Included(&first)).take(KEYS_PER_TURN + 1).cloned().collect();
        *unseen = if some.len() > KEYS_PER_TURN { some.pop() } else { None };
        for key in some {
            self.waits.queues.lists.record_change(&key);
            self.call_next(&key, mesh);
        }
        true
    }

    /// Has all keys looked at again if databases have changed places: their names stand for other items then.
    #[inline]
    fn apply_database_swaps(&mut self) {
        let queues = &mut self.waits.queues;
        if queues.databases != *self.engine.databases() {
            queues.databases = *self.engine.databases();
            queues.unseen = queues.lists.keys(Bound::Unbounded).next().cloned();
            self.engine.shard.await_no_elements();
        }
    }
}
