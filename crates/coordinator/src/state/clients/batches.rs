//! Tracks, for each key, the short write that is in progress and those that wait to follow it as a
//! batch. See [`batching`](crate::quorum::batching).

use std::collections::hash_map::Entry;
use std::collections::{HashMap, VecDeque};

use crate::ClientRef;
use ringlane_cluster::message::OperationId;

/// Replaces the core number in the requester of a batch.
const FOR_BATCH: u32 = u32::MAX - 2;

/// The requests of a batch, in order.
pub(crate) type Members = Vec<Member>;

/// One request of a batch.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Member {
    pub id: OperationId,
    /// Whether the request is the first of its connection's queue for the key.
    pub is_first: bool,
}

/// The short writes of one key. Keys of equal hash share an entry, but never a batch.
#[derive(Debug, Default)]
struct KeyWrites {
    /// The requester of the write or batch that the others wait for.
    leader: Option<ClientRef>,
    waiting: Vec<OperationId>,
}

/// The batches of one core. Each entry stands for at least one operation, which bounds them.
#[derive(Debug)]
pub(crate) struct Batches {
    /// Whether new requests run alone.
    pub is_disabled: bool,
    keys: HashMap<u64, KeyWrites, ahash::RandomState>,
    /// The keys whose writes wait for no leader.
    due: Vec<u64>,
    /// The batches in progress, by the number in their requester.
    running: HashMap<u32, Members, ahash::RandomState>,
    next_number: u32,
    /// The batches that have ended, each with its encoded response.
    ended: VecDeque<(Members, Vec<u8>)>,
}

impl Batches {
    pub(super) fn new(hasher: ahash::RandomState) -> Self {
        let running = HashMap::with_hasher(hasher.clone());
        Self {
            is_disabled: false,
            keys: HashMap::with_hasher(hasher),
            due: Vec::new(),
            running,
            next_number: 0,
            ended: VecDeque::new(),
        }
    }

    /// Whether any key has a short write.
    #[inline]
    pub(super) fn is_active(&self) -> bool {
        !self.keys.is_empty()
    }

    /// Makes a write the leader of its key, unless the key has other writes.
    pub(crate) fn try_lead(&mut self, key: u64, requester: ClientRef) -> bool {
        let Entry::Vacant(entry) = self.keys.entry(key) else { return false };
        entry.insert(KeyWrites { leader: Some(requester), waiting: Vec::new() });
        true
    }

    /// Makes a write or a batch the one that later writes of its key wait for.
    pub(crate) fn lead(&mut self, key: u64, requester: ClientRef) {
        self.keys.entry(key).or_default().leader = Some(requester);
    }

    /// Adds a write to the next batch of its key.
    pub(crate) fn enlist(&mut self, key: u64, id: OperationId) {
        let writes = self.keys.entry(key).or_default();
        if writes.leader.is_none() && writes.waiting.is_empty() {
            self.due.push(key);
        }
        writes.waiting.push(id);
    }

    /// Lets the writes of a key start, if they wait for `requester`.
    pub(super) fn release(&mut self, key: u64, requester: ClientRef) {
        let Entry::Occupied(mut writes) = self.keys.entry(key) else { return };
        if writes.get_mut().leader.take_if(|leader| *leader == requester).is_none() {
            return;
        }
        if writes.get().waiting.is_empty() {
            writes.remove();
        } else {
            self.due.push(key);
        }
    }

    /// Removes the writes of a key that wait for no leader, and returns them with the key's hash.
    #[inline]
    pub(crate) fn take_due(&mut self) -> Option<(u64, Vec<OperationId>)> {
        let key = self.due.pop()?;
        Some((key, self.keys.remove(&key).expect("a due key has writes").waiting))
    }

    /// Registers a batch, and returns its requester.
    pub(crate) fn begin(&mut self, members: Members) -> ClientRef {
        self.next_number = self.next_number.wrapping_add(1);
        let former = self.running.insert(self.next_number, members);
        assert!(former.is_none(), "a batch ends long before its number is used again");
        ClientRef { core: FOR_BATCH, connection: self.next_number, ..ClientRef::default() }
    }

    /// Whether `requester` stands for a batch.
    #[inline]
    pub(super) fn is_batch(requester: ClientRef) -> bool {
        requester.core == FOR_BATCH
    }

    /// Records the response to a batch.
    pub(super) fn end(&mut self, requester: ClientRef, response: Vec<u8>) {
        let members = self.running.remove(&requester.connection).expect("a batch ends once");
        self.ended.push_back((members, response));
    }

    /// Removes a batch that has ended, with its response.
    #[inline]
    pub(crate) fn take_ended(&mut self) -> Option<(Members, Vec<u8>)> {
        self.ended.pop_front()
    }
}
