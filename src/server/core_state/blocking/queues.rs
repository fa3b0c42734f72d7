//! The owner's part: who waits for the keys of this core, and whose turn it is.

use std::collections::{BTreeMap, BTreeSet};

use super::{KEYS_PER_TURN, WRONG_TYPE};
use crate::server::core_message::{CoreMessage, WaitMessage, WaitingClient};
use crate::server::core_state::CoreState;
use crate::server::mesh::Mesh;
use ringlane_protocol::resp::{self, popped};
use ringlane_types::DatabaseMap;
use ringlane_types::ValueType;
use ringlane_types::call::Function;
use ringlane_types::data::DataItem;
use ringlane_types::key::KeyBuf;
use ringlane_types::request::{Allowance, Response};

/// What counts the elements that clients wait for: those of a list, and those of a sorted set.
const COUNTS: [Function; 2] = [Function::LLen, Function::ZCard];

/// Who waits for keys of this core.
#[derive(Default)]
pub(super) struct Queues {
    /// By the key as clients know it, and by the place of its type in [`COUNTS`].
    by_key: BTreeMap<KeyBuf, [BTreeSet<WaitingClient>; 2]>,
    /// Where databases were stored when the shard was told of these keys.
    databases: DatabaseMap,
    /// The first key that has not been looked at since they changed places.
    unseen: Option<KeyBuf>,
}

impl CoreState {
    /// Lists a client that will take an element by `function`.
    pub(super) fn enqueue(
        &mut self,
        client: WaitingClient,
        function: Function,
        key: &KeyBuf,
        mesh: &mut Mesh,
    ) {
        self.follow_swaps();
        let queues = self.waits.queues.by_key.entry(key.clone()).or_default();
        queues[usize::from(function.value_type() != ValueType::List)].insert(client);
        // Some may have come since it asked.
        self.tell_next(key, mesh);
    }

    /// Forgets a client. It may have had its turn and not used it.
    pub(super) fn dequeue(&mut self, client: WaitingClient, key: &KeyBuf, mesh: &mut Mesh) {
        for queue in self.waits.queues.by_key.get_mut(key).into_iter().flatten() {
            queue.remove(&client);
        }
        self.tell_next(key, mesh);
    }

    /// Takes an element for client `id` if there is one that it has room for, and returns what its home is told.
    /// `None` while a transaction has the key.
    pub(super) fn pop(
        &mut self,
        id: u64,
        key: &KeyBuf,
        function: Function,
        allowance: Allowance,
    ) -> Option<WaitMessage> {
        let (mut element, mut refusal) = (None, None);
        self.engine.run_function(key.get(), function, allowance, self.now, |response| {
            if let Response::OverAllowance { value_bytes: bytes, .. } = *response {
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
        Some(refusal.unwrap_or(WaitMessage::Popped { id, element }))
    }

    /// Tells the one who has waited longest for a key that it has elements, if it has any of the awaited type.
    /// Tells the shard whether others still wait.
    pub(super) fn tell_next(&mut self, key: &KeyBuf, mesh: &mut Mesh) {
        let Some(queues) = self.waits.queues.by_key.get_mut(key) else { return };
        for (queue, count) in queues.iter_mut().zip(COUNTS).filter(|(queue, _)| !queue.is_empty()) {
            // While a transaction has it, it may get some.
            let mut has_elements = true;
            self.engine.run_function(key.get(), count, Allowance::FULL, self.now, |response| {
                let first =
                    if let Response::Data(data) = response { { *data }.next() } else { None };
                has_elements = matches!(first, Some(DataItem::Integer(1..)));
            });
            if has_elements && let Some(WaitingClient { home, id, .. }) = queue.pop_first() {
                mesh.send(home, CoreMessage::Wait(WaitMessage::Ready { id }));
            }
        }
        let is_awaited = queues.iter().any(|queue| !queue.is_empty());
        self.engine.shard.await_elements(self.engine.stored_hash(key.get()), is_awaited);
        if !is_awaited {
            self.waits.queues.by_key.remove(key);
        }
    }

    /// Tells clients of keys that have got elements. Returns whether some are left for the next turn.
    #[inline]
    pub(super) fn tell_of_filled(&mut self, mesh: &mut Mesh) -> bool {
        self.follow_swaps();
        while let Some(mut key) = self.engine.shard.take_filled() {
            key.database = self.engine.databases().shown(key.database);
            self.tell_next(&key, mesh);
        }
        let Queues { by_key, unseen, .. } = &mut self.waits.queues;
        let Some(first) = unseen.take() else { return false };
        let mut keys = by_key.range(first..).map(|(key, _)| key.clone());
        let some: Vec<KeyBuf> = keys.by_ref().take(KEYS_PER_TURN).collect();
        *unseen = keys.next();
        some.iter().for_each(|key| self.tell_next(key, mesh));
        true
    }

    /// Has all keys looked at again if databases have changed places: their names stand for other items then.
    #[inline]
    fn follow_swaps(&mut self) {
        let queues = &mut self.waits.queues;
        if queues.databases != *self.engine.databases() {
            queues.databases = *self.engine.databases();
            queues.unseen = queues.by_key.keys().next().cloned();
            self.engine.shard.await_no_elements();
        }
    }
}
