//! The owner's part: who waits for the keys of this core, and whose turn it is.

use std::collections::{BTreeMap, BTreeSet};

use super::WRONG_TYPE;
use crate::server::core_message::{CoreMessage, WaitMessage, WaitingClient};
use crate::server::core_state::CoreState;
use crate::server::mesh::Mesh;
use ringlane_types::DatabaseMap;
use ringlane_types::ValueType;
use ringlane_types::call::Function;
use ringlane_types::data::{DataItem, DataWriter};
use ringlane_types::key::KeyBuf;
use ringlane_types::request::Response;

/// What counts the elements that clients wait for: those of a list, and those of a sorted set.
const COUNTS: [Function; 2] = [Function::LLen, Function::ZCard];

/// Who waits for keys of this core.
#[derive(Default)]
pub(super) struct Queues {
    /// By the key as clients know it, and by the place of its type in [`COUNTS`].
    by_key: BTreeMap<KeyBuf, [BTreeSet<WaitingClient>; 2]>,
    /// Where databases were stored when the shard was told of these keys.
    databases: DatabaseMap,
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
        self.follow_swaps(mesh);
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

    /// The element that a function takes, as the client is told, or nothing. `None` while a transaction has the
    /// key.
    pub(super) fn pop(&mut self, key: &KeyBuf, function: Function) -> Option<Option<Vec<u8>>> {
        let mut element = None;
        self.engine.run_function(key.get(), function, self.now, |response| {
            let Response::Data(data) = response else {
                let is_other = matches!(response, Response::WrongType);
                element = is_other.then(|| WRONG_TYPE.to_vec());
                return;
            };
            let mut answer = Vec::new();
            let mut writer = DataWriter(&mut answer);
            let rest = match { *data }.next() {
                Some(DataItem::Null | DataItem::List(0)) | None => return,
                Some(DataItem::Error(_)) => return element = Some(data.0.to_vec()),
                // A member and its score.
                Some(DataItem::List(_)) => {
                    let mut rest = *data;
                    rest.next();
                    writer.list(3);
                    rest
                }
                Some(_) => {
                    writer.list(2);
                    *data
                }
            };
            writer.bytes(&key.bytes);
            answer.extend_from_slice(rest.0);
            element = Some(answer);
        })?;
        Some(element)
    }

    /// Tells the one who has waited longest for a key that it has elements, if it has any of the awaited type.
    /// Tells the shard whether others still wait.
    pub(super) fn tell_next(&mut self, key: &KeyBuf, mesh: &mut Mesh) {
        let Some(queues) = self.waits.queues.by_key.get_mut(key) else { return };
        for (queue, count) in queues.iter_mut().zip(COUNTS).filter(|(queue, _)| !queue.is_empty()) {
            // While a transaction has it, it may get some.
            let mut has_elements = true;
            self.engine.run_function(key.get(), count, self.now, |response| {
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

    /// Tells clients of keys that have got elements.
    #[inline]
    pub(super) fn tell_of_filled(&mut self, mesh: &mut Mesh) {
        self.follow_swaps(mesh);
        while let Some(mut key) = self.engine.shard.take_filled() {
            key.database = self.engine.databases().shown(key.database);
            self.tell_next(&key, mesh);
        }
    }

    /// Looks at all keys again if databases have changed places: their names stand for other items then.
    #[inline]
    fn follow_swaps(&mut self, mesh: &mut Mesh) {
        if self.waits.queues.databases != *self.engine.databases() {
            self.waits.queues.databases = *self.engine.databases();
            self.engine.shard.await_no_elements();
            let keys: Vec<KeyBuf> = self.waits.queues.by_key.keys().cloned().collect();
            keys.iter().for_each(|key| self.tell_next(key, mesh));
        }
    }
}
