//! Keeps the requests of one connection for one key in order.
//!
//! Clients pipeline requests and expect each request to see the effect of the previous one: a `get`
//! after a `delete` without a reply must miss. Operations take different amounts of time, so a
//! request starts only when the connection's previous request for the same key has its reply.
//! The writes of a [batch](crate::quorum::batching) start together, and leave in order.
//! Requests for other keys, or from other connections, do not wait.
//!
//! If each key has a single replica, the link to that replica keeps short requests in order. Only a
//! long request, which short requests would overtake, then starts a queue.

use std::collections::hash_map::Entry;
use std::collections::{HashMap, VecDeque};

use crate::ClientRef;
use ringlane_cluster::message::OperationId;

/// One connection and one key. Keys of equal hash share a queue, which only costs them a wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct QueueKey {
    core: u32,
    connection: u32,
    generation: u32,
    key: u64,
}

impl QueueKey {
    pub(crate) fn of(requester: ClientRef, key: u64) -> Self {
        let ClientRef { core, connection, generation, sequence: _ } = requester;
        Self { core, connection, generation, key }
    }
}

/// Requests by their sequence on the connection.
#[derive(Debug)]
struct Queue {
    started: u32,
    waiting: VecDeque<(u32, OperationId)>,
}

/// All queues with a started operation. At most as many as there are operations.
#[derive(Debug)]
pub(super) struct KeyQueues {
    queues: HashMap<QueueKey, Queue, ahash::RandomState>,
    /// Queued operations that may now start.
    ready: VecDeque<OperationId>,
}

impl KeyQueues {
    /// No queues.
    pub(super) fn new(hasher: ahash::RandomState) -> Self {
        Self { queues: HashMap::with_hasher(hasher), ready: VecDeque::new() }
    }

    /// Whether there are no queues.
    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.queues.is_empty()
    }

    /// Joins the queue of a key. True if the operation may start at once; otherwise
    /// [`KeyQueues::take_ready`] returns it later.
    pub(super) fn enter(&mut self, key: QueueKey, sequence: u32, id: OperationId) -> bool {
        match self.queues.entry(key) {
            Entry::Vacant(empty) => {
                empty.insert(Queue { started: sequence, waiting: VecDeque::new() });
                true
            }
            Entry::Occupied(mut queue) => {
                let waiting = &mut queue.get_mut().waiting;
                debug_assert!(
                    waiting.iter().all(|(_, other)| *other != id),
                    "a request waits in one place"
                );
                waiting.push_back((sequence, id));
                false
            }
        }
    }

    /// Whether a key has a queue.
    pub(super) fn has(&self, key: QueueKey) -> bool {
        self.queues.contains_key(&key)
    }

    /// The operations of a queue that wait for the one that has started.
    pub(super) fn waiting(&self, key: QueueKey) -> impl Iterator<Item = OperationId> {
        self.queues.get(&key).into_iter().flat_map(|queue| &queue.waiting).map(|(_, id)| *id)
    }

    /// Lets an operation start that is the first of its queue.
    pub(super) fn make_ready(&mut self, id: OperationId) {
        self.ready.push_back(id);
    }

    /// Records that a request has its reply. The request is either the head of the queue or older
    /// than the queue.
    pub(super) fn leave(&mut self, key: QueueKey, sequence: u32) {
        let Entry::Occupied(mut queue) = self.queues.entry(key) else { return };
        if queue.get().started != sequence {
            return;
        }
        match queue.get_mut().waiting.pop_front() {
            Some((next, id)) => {
                debug_assert!(!self.ready.contains(&id), "its turn comes once");
                queue.get_mut().started = next;
                self.ready.push_back(id);
            }
            None => {
                let rest = queue.remove();
                assert!(rest.waiting.is_empty(), "nobody waits in a queue that is gone");
            }
        }
    }

    /// Returns the next queued operation that may start.
    #[inline]
    pub(super) fn take_ready(&mut self) -> Option<OperationId> {
        self.ready.pop_front()
    }
}
