//! The key owner's side of blocking commands: queues the clients blocked on this core's keys, and
//! wakes them.
//!
//! [`BlockedClients`] makes the decisions.

use std::ops::Bound;

use super::{KEYS_PER_TURN, WRONG_TYPE};
use crate::core_message::{CoreMessage, WaitMessage};
use crate::mesh::Mesh;
use ringlane_cluster::message::{WaitNote, Waiter};
use ringlane_cluster_types::link::Peer;
use ringlane_config::Config;
use ringlane_engine::{BlockedClients, Engine, Stock};
use ringlane_protocol::resp::{self, popped};
use ringlane_types::call::KeyCommand;
use ringlane_types::key::KeyBuf;
use ringlane_types::request::{ReplyLimit, Response};
use ringlane_types::time::Instant;
use ringlane_types::{DatabaseMap, ValueType};

/// The clients blocked on this core's keys.
#[derive(Default)]
pub(super) struct KeyQueues {
    /// The wait queues, by key as clients name it.
    pub(super) lists: BlockedClients,
    /// The database mapping at the time these keys were registered with the shard.
    databases: DatabaseMap,
    /// The first key not yet checked since the last `SWAPDB`.
    unseen: Option<KeyBuf>,
    /// Clients of other nodes to wake, each with its key.
    called: Vec<(Peer, Waiter, KeyBuf)>,
}

impl KeyQueues {
    /// Only a core that `has_coordinator` renews its clients' places, so only there may they expire.
    pub(super) fn new(config: &Config, has_coordinator: bool) -> Self {
        let lists = has_coordinator.then(|| BlockedClients::in_cluster(config.wait_bytes_max()));
        Self { lists: lists.unwrap_or_default(), ..Self::default() }
    }

    /// Adds a client to a key's queue, or renews its place. The client can pop values of
    /// `value_type`, for the consumer group with the hash `group` if it has one.
    pub(super) fn add(
        &mut self,
        key: &KeyBuf,
        waiter: Waiter,
        value_type: ValueType,
        group: Option<u64>,
        now: Instant,
    ) {
        self.lists.list(key, waiter, (value_type, group), now);
    }

    /// Removes a client from a key's queue.
    pub(super) fn forget(&mut self, key: &KeyBuf, waiter: Waiter) {
        self.lists.forget(key, waiter);
    }

    /// The earliest time at which a queue needs attention.
    #[inline]
    pub(super) fn next_due(&self) -> Option<Instant> {
        self.lists.next_due()
    }

    /// Takes a client of another node that has to be woken for a key.
    #[inline]
    pub(super) fn next_called(&mut self) -> Option<(Peer, Waiter, KeyBuf)> {
        self.called.pop()
    }

    /// Pops an element for a client if one exists that fits its reply limit and is not reserved for
    /// another client. Returns the message for the client's home core.
    pub(super) fn pop(
        &mut self,
        engine: &mut Engine,
        now: Instant,
        waiter: Waiter,
        key: &KeyBuf,
        function: KeyCommand,
        reply_limit: ReplyLimit,
    ) -> WaitMessage {
        let (id, mut element, mut refusal) = (waiter.id, None, None);
        let stock =
            stock(engine, now, key).filter(|(value_type, _)| *value_type == function.value_type());
        if !self.lists.leaves_some_for(key, waiter, stock) {
            return WaitMessage::Popped { id, element };
        }
        engine.run_function(key.get(), function, reply_limit, now, |response| {
            if let Response::ReplyTooLarge { value_bytes: bytes, .. } = *response {
                refusal = Some(WaitMessage::OverAllowance { id, bytes });
            }
            let Response::Data(data) = response else {
                element = match response {
                    Response::WrongType => Some(WRONG_TYPE.to_vec()),
                    Response::Unlogged => Some(format!("-{}\r\n", resp::UNLOGGED).into_bytes()),
                    Response::Backing(it) => {
                        Some(format!("-{}\r\n", it.error.coded()).into_bytes())
                    }
                    _ => None,
                };
                return;
            };
            element = popped(&key.bytes, *data);
        });
        if element.as_ref().is_some_and(|reply| !reply.starts_with(b"-")) {
            // Dequeue now, so that the next client need not wait for this one's home core.
            self.lists.forget(key, waiter);
        }
        refusal.unwrap_or(WaitMessage::Popped { id, element })
    }

    /// Wakes the next clients in a key's queue, and records in the shard whether any client still
    /// waits.
    pub(super) fn call_next(
        &mut self,
        engine: &mut Engine,
        now: Instant,
        key: &KeyBuf,
        mesh: &mut Mesh,
    ) {
        self.apply_database_swaps(engine);
        let stock = stock(engine, now, key);
        let Self { lists, called, .. } = self;
        let is_awaited = lists.call(key, stock, now, |waiter| match waiter.node {
            Some(node) => called.push((Peer { node, core: waiter.core }, waiter, key.clone())),
            None => {
                let ready = WaitMessage::Note(WaitNote::Ready(waiter.id));
                mesh.send(waiter.core.into(), CoreMessage::Wait(ready));
            }
        });
        let hash = engine.stored_hash(key.get());
        let is_promised = lists.has_woken(key) && engine.coordinator().is_none();
        engine.shard_mut().await_elements(hash, is_awaited);
        engine.shard_mut().promise_elements(hash, is_promised);
    }

    /// Wakes clients of keys that received elements or whose timer has expired. Returns whether
    /// keys are left for the next turn.
    #[inline]
    pub(super) fn notify_ready_keys(
        &mut self,
        engine: &mut Engine,
        now: Instant,
        mesh: &mut Mesh,
    ) -> bool {
        self.apply_database_swaps(engine);
        while let Some(mut key) = engine.shard_mut().take_filled() {
            key.database = engine.databases().shown(key.database);
            self.lists.record_change(&key, now);
            self.call_next(engine, now, &key, mesh);
        }
        for _ in 0..KEYS_PER_TURN {
            let Some(key) = self.lists.take_due(now) else { break };
            self.call_next(engine, now, &key, mesh);
        }
        let Self { lists, unseen, .. } = self;
        let Some(first) = unseen.take() else { return false };
        let mut some: Vec<KeyBuf> =
            lists.keys(Bound::Included(&first)).take(KEYS_PER_TURN + 1).cloned().collect();
        *unseen = if some.len() > KEYS_PER_TURN { some.pop() } else { None };
        for key in some {
            self.lists.record_change(&key, now);
            self.call_next(engine, now, &key, mesh);
        }
        true
    }

    /// Schedules a check of all keys after SWAPDB, since their names now refer to other items.
    #[inline]
    fn apply_database_swaps(&mut self, engine: &mut Engine) {
        if self.databases != *engine.databases() {
            self.databases = *engine.databases();
            self.unseen = self.lists.keys(Bound::Unbounded).next().cloned();
            engine.shard_mut().await_no_elements();
        }
    }
}

fn stock(engine: &Engine, now: Instant, key: &KeyBuf) -> Stock {
    engine.shard().stock(&key.bytes, engine.stored_hash(key.get()), now)
}
