//! Tracks the keys on which clients are blocked (BLPOP, XREADGROUP), reports those keys that have
//! received elements, and counts a key's elements.

use super::Collections;
use crate::items::Items;
use ringlane_collections::Collection;
use ringlane_types::ValueType;
use ringlane_types::call::KeyCommand;
use ringlane_types::hash::KeyHash;
use ringlane_types::key::KeyBuf;
use ringlane_types::request::{Operation, Request};
use ringlane_types::time::Instant;

/// Commands yield to blocked clients until their key has been filled this often. They would starve
/// otherwise, as on a semaphore with more clients than tokens.
const YIELDED_FILLS_MAX: u8 = 8;
/// Maximum keys with commands that yield. A command whose client has left keeps its entry.
const CONTESTED_MAX: usize = 1024;
/// A push does not wait for a promise that has lasted for more fills than this.
const FILLS_MAX: u8 = 64;

/// A key's elements are meant for a blocked client.
pub(super) struct Promise {
    /// The shard's [count of fills](Collections::fill_count) when the promise began.
    since: u64,
    /// How often the key has been filled since.
    fills: u8,
}

/// Commands have yielded to each of a key's latest promises.
#[derive(Default)]
pub(super) struct Contest {
    /// How often the key has been filled since the first of them did.
    fills: u8,
    /// Whether one has yielded to the current promise.
    has_yielded: bool,
}

impl Collections {
    pub(crate) fn await_elements(&mut self, hash: KeyHash, is_awaited: bool) {
        let awaited = &mut self.awaited;
        if is_awaited {
            awaited.insert(hash);
        } else {
            awaited.remove(&hash);
        }
    }

    pub(crate) fn await_no_elements(&mut self) {
        self.awaited.clear();
        self.promised.clear();
    }

    pub(crate) fn promise_elements(&mut self, hash: KeyHash, is_promised: bool) {
        if is_promised {
            self.promise(hash);
        } else if self.promised.remove(&hash).is_some()
            && let Some(contest) = self.contested.get_mut(&hash)
            && (contest.fills >= YIELDED_FILLS_MAX || !std::mem::take(&mut contest.has_yielded))
        {
            self.contested.remove(&hash);
        }
    }

    fn promise(&mut self, hash: KeyHash) -> &mut Promise {
        self.promised.entry(hash).or_insert(Promise { since: self.fill_count, fills: 0 })
    }

    /// The number of changes to keys that had blocked clients.
    #[inline]
    pub(crate) fn fill_count(&self) -> u64 {
        self.fill_count
    }

    pub(crate) fn oldest_promise(&self) -> Option<u64> {
        self.promised.values().filter(|it| it.fills <= FILLS_MAX).map(|it| it.since).min()
    }

    #[inline]
    pub(crate) fn has_promises(&self) -> bool {
        !self.promised.is_empty()
    }

    #[cold]
    pub(crate) fn holds_back(&mut self, hash: KeyHash) -> bool {
        if !self.promised.contains_key(&hash) {
            return false;
        }
        if self.contested.len() >= CONTESTED_MAX {
            self.contested.clear();
        }
        let contest = self.contested.entry(hash).or_default();
        contest.has_yielded = true;
        contest.fills < YIELDED_FILLS_MAX
    }

    /// Takes an awaited key that has received elements or lost its stream.
    #[inline]
    pub(crate) fn take_filled(&mut self, items: &mut Items) -> Option<KeyBuf> {
        while let Some(key) = items.removed_streams.as_mut().and_then(Vec::pop) {
            if self.awaited.remove(&KeyHash::of_key(key.get(), items.hash_secret())) {
                return Some(key);
            }
        }
        if self.awaited.is_empty() {
            items.removed_streams = None;
        }
        self.filled.pop()
    }

    /// Records that a key has received elements, if clients are blocked on it.
    #[inline]
    pub(crate) fn record_filled(&mut self, request: &Request<'_>) {
        if !(self.awaited.is_empty() && self.promised.is_empty()) {
            self.record_filled_if_awaited(request);
        }
    }

    fn record_filled_if_awaited(&mut self, request: &Request<'_>) {
        use KeyCommand::*;
        let only_delivers = matches!(request.operation, Operation::Call(call)
            if matches!(call.function, XReadGroup | XAck | XClaim | XAutoClaim));
        if only_delivers {
            return;
        }
        // One entry is enough until the blocked clients are notified, which visits all readers of a
        // stream.
        let is_first = self.awaited.remove(&request.hash);
        if is_first || self.promised.contains_key(&request.hash) {
            self.fill_count += 1;
        }
        if is_first {
            self.filled.push(request.full_key().into());
            let promise = self.promise(request.hash);
            promise.fills = promise.fills.saturating_add(1);
            self.contested
                .entry(request.hash)
                .and_modify(|it| it.fills = it.fills.saturating_add(1));
        }
    }
}

pub(crate) fn stock(
    key: &[u8],
    hash: KeyHash,
    now: Instant,
    items: &Items,
) -> Option<(ValueType, usize)> {
    let (_, head) = items.find_any(key, hash)?;
    let value_type = items.type_of(&head);
    if value_type == ValueType::String
        || !items.flush().is_present(&head)
        || items.deadline_of(&head).is_past(now)
    {
        return None;
    }
    let memory = items.memory();
    let count = match head.chain(memory) {
        Some(chain) => items.chain(chain).collection.as_ref()?.count(),
        None => Collection::packed_count(head.unchained_value(memory)),
    };
    Some((value_type, count))
}

#[cfg(test)]
mod tests {
    use std::rc::Rc;

    use super::*;
    use crate::{Shard, ShardConfig};
    use ringlane_types::hash::HashSecret;
    use ringlane_types::request::Get;

    fn shard() -> Shard {
        Shard::new(&ShardConfig::tiny(), Rc::new(HashSecret::of_seed(7)), 0, 1)
    }

    #[test]
    fn a_push_does_not_wait_for_a_promise_that_never_ends() {
        let (mut shard, hash) = (shard(), KeyHash::from_bits(1));
        let request = Request { key: b"key", hash, operation: Operation::Get(Get::INSPECT) };
        for fills in 1..=FILLS_MAX + 1 {
            shard.collections.await_elements(hash, true);
            shard.collections.record_filled(&request);
            assert_eq!(shard.oldest_promise().is_some(), fills <= FILLS_MAX);
        }
    }

    #[test]
    fn contested_keys_are_bounded() {
        let mut shard = shard();
        for hash in (0..=CONTESTED_MAX as u64).map(KeyHash::from_bits) {
            shard.collections.promise_elements(hash, true);
            assert!(shard.collections.holds_back(hash));
        }
        assert_eq!(shard.collections.contested.len(), 1);
    }
}
