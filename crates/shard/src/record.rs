//! The shard's replication interface: reads and writes *records*, the versioned state of a key on
//! one replica, including deletions.
//!
//! Client operations go through `execute` instead. In a replicated shard the caller chooses all
//! versions: each change has its own version, higher than that of the item that it changes. Clients
//! see the version as the CAS token, unless they have chosen a token themselves (`tokens`).

use std::borrow::Cow;

use crate::Shard;
use crate::items::linking::{Content, Put};
use crate::keyspace::{keyspace, naming};
use crate::observers::dirty::Audience;
use crate::versions::records::{LiveRecord, RECORD_MARKS};
use crate::versions::tokens::{asked_for, compare_versions, item_of};
use crate::versions::tombstone::TombstonePolicy;
use ringlane_memory::config::{Eviction, ShardConfig};
use ringlane_memory::restart_metadata::tokens::Owner;
use ringlane_types::backing::{CONDITION, RowCondition};
use ringlane_types::hash::KeyHash;
use ringlane_types::request::{Body, Operation, Request, Response, Value};
use ringlane_types::time::Instant;

/// Why a record was not stored. Then nothing is stored under the key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PutRecordError {
    /// The record exceeds the item size limit.
    TooLarge,
    /// No free memory, and nothing can be evicted.
    OutOfMemory,
}

/// The memory limit of a scratch shard.
const SCRATCH_BYTES: u64 = 16 << 20;

impl Shard {
    /// Makes the shard retain tombstones, and use the version passed with every change: see
    /// [`Shard::execute_as`]. For shards whose items have replicas.
    ///
    /// # Panics
    /// If the shard already has items.
    pub fn enable_tombstones(&mut self, policy: TombstonePolicy) {
        self.items.flush_by_versions();
        self.versions.retain_tombstones(policy);
        self.collections.execute_long_calls();
        self.versions.set_change_count(0, &self.counters);
    }

    /// A small shard with the same settings, for requests that must not change this one. `prepare` runs before its first use.
    pub fn scratch_shard(&mut self, prepare: impl FnOnce(&mut Self)) -> &mut Self {
        let scratch = self.scratch_shard.get_or_insert_with(|| {
            let config = ShardConfig {
                memory_bytes: SCRATCH_BYTES,
                item_bytes_max: self.items.item_bytes_max(),
                eviction: Eviction::Lru,
            };
            let mut scratch = Box::new(Self::new(&config, self.items.hash_secret(), 0, 1));
            prepare(&mut scratch);
            scratch
        });
        (scratch.default_ttl, scratch.items.memcached_bytes_max) =
            (self.default_ttl, self.items.memcached_bytes_max);
        scratch
    }

    /// Executes a client's operation in a replicated shard. A changed record gets `version`, which
    /// must be newer than the record's and than every flush.
    #[inline]
    pub fn execute_as(
        &mut self,
        request: &Request<'_>,
        version: u64,
        now: Instant,
    ) -> Response<'_> {
        debug_assert!(self.versions.has_tombstones());
        self.versions.set_next_version(version);
        if self.versions.concerns_tokens(&request.operation) {
            return self.execute_with_tokens(request, version, now);
        }
        self.execute(request, now)
    }

    /// Stores a record under a key unconditionally: the value, or a deletion for `None` and for a
    /// value whose deadline has passed.
    pub fn put_record(
        &mut self,
        key: &[u8],
        hash: KeyHash,
        version: u64,
        item: Option<&LiveRecord<'_>>,
        now: Instant,
    ) -> Result<(), PutRecordError> {
        if self.observers.dirty.is_some() {
            return self.put_backed_record((key, hash), version, item, now);
        }
        self.changing(|shard| shard.replace_record((key, hash), version, item, now))
    }

    #[cold]
    #[inline(never)]
    fn put_backed_record(
        &mut self,
        key: (&[u8], KeyHash),
        version: u64,
        item: Option<&LiveRecord<'_>>,
        now: Instant,
    ) -> Result<(), PutRecordError> {
        let (bytes, hash) = key;
        let condition = item
            .filter(|item| item.marks & CONDITION != 0)
            .map(|_| self.queue().take_expected(hash, version).unwrap_or(RowCondition::UNKNOWN));
        let outcome = self.changing(|shard| {
            shard.replace_record(key, version, item, now)?;
            if shard.set_condition(key, condition.as_ref(), now) {
                return Ok(());
            }
            keyspace!(shard).drop_record(bytes, hash);
            Err(PutRecordError::OutOfMemory)
        });
        keyspace!(self).track_backed(bytes, hash, false, now);
        if condition == Some(RowCondition::UNKNOWN) {
            self.queue().notify(hash, Audience::All);
        }
        outcome
    }

    #[inline(always)]
    fn replace_record(
        &mut self,
        (key, hash): (&[u8], KeyHash),
        version: u64,
        item: Option<&LiveRecord<'_>>,
        now: Instant,
    ) -> Result<(), PutRecordError> {
        self.items.run_deferred_free(&mut self.observers);
        self.observers.record_replica(key, hash, now, &mut self.items, &self.versions);
        let Some(item) = item.filter(|item| !item.deadline.is_past(now)) else {
            keyspace!(self).put_tombstone(key, hash, version, now);
            return Ok(());
        };
        if !self.items.fits(key.len(), item.value.len() as u64) {
            keyspace!(self).drop_record(key, hash);
            return Err(PutRecordError::TooLarge);
        }
        if !self.set_token((key, hash), version, item.token, now)
            || !self.allocator.make_index_space(hash, now, &mut keyspace!(self))
        {
            keyspace!(self).drop_record(key, hash);
            return Err(PutRecordError::OutOfMemory);
        }
        let value = match item.value {
            Value::Whole(value) => Cow::Borrowed(value),
            Value::Chained(_) => Cow::Owned(item.value.to_vec()),
        };
        let put = Put {
            database: hash.database(),
            flags: item.flags,
            deadline: item.deadline,
            marks: item.marks & RECORD_MARKS,
            version,
            content: Content::Bytes(&value),
        };
        let request = naming((key, hash));
        let placed = self.put_over(&request, None, &put, true, now);
        self.allocator.drain_inline(now, &mut keyspace!(self));
        if placed.is_none() {
            keyspace!(self).drop_record(key, hash);
            return Err(PutRecordError::OutOfMemory);
        }
        Ok(())
    }

    /// [`Shard::execute_as`] for a request that may involve tokens.
    #[inline(never)]
    fn execute_with_tokens(
        &mut self,
        request: &Request<'_>,
        version: u64,
        now: Instant,
    ) -> Response<'_> {
        let mut request = *request;
        let record = self.versions.record(request.key, request.hash, now, &self.items);
        let live = record.and_then(|record| Some((record.version, record.item?.token)));
        let former = live.and_then(|(version, token)| Some((version, token?)));
        let next = match (&request.operation, live) {
            // Touching an item, or winning its lease, keeps its token.
            (Operation::Get(_), Some((_, token))) => token,
            (operation, _) => asked_for(operation),
        };
        if request.operation.may_change()
            && !self.set_token((request.key, request.hash), version, next, now)
        {
            if let Operation::Store(store) = request.operation
                && let Body::Staged(staged) = store.value
            {
                self.items.discard(staged, &mut self.observers);
            }
            self.counters.store_no_memory += 1;
            return Response::OutOfMemory;
        }
        if let Some((version, token)) = former {
            compare_versions(&mut request.operation, token, version);
        }
        let mut response = self.execute(&request, now);
        let cas = match &mut response {
            Response::Hit(hit) => &mut hit.cas,
            Response::Stored { cas, .. } => cas,
            Response::Number(number) => &mut number.cas,
            _ => return response,
        };
        let mut tokens = [next.map(|token| (version, token)), former].into_iter().flatten();
        *cas = tokens.find(|(version, _)| *version == *cas).map_or(*cas, |(_, token)| token);
        response
    }

    /// Sets or clears the token of the item with `version`, before the item is stored. Returns
    /// false if there is no space for the token.
    pub(super) fn set_token(
        &mut self,
        (key, hash): (&[u8], KeyHash),
        version: u64,
        token: Option<u64>,
        now: Instant,
    ) -> bool {
        let owner = (hash.to_bits(), version);
        let Some(token) = token else {
            self.versions.clear_token(owner, &mut self.items);
            return true;
        };
        if !self.versions.make_way_for_token(key, hash, &mut self.items)
            && !self.evict_for_token(hash, now)
        {
            return false;
        }
        self.versions.insert_token(owner, token, &mut self.items);
        true
    }

    /// Evicts a token and its item, if possible of a key other than `hash`. Returns false if the
    /// policy spares all candidates.
    fn evict_for_token(&mut self, hash: KeyHash, now: Instant) -> bool {
        const CANDIDATES: usize = 32;
        let owners = self.versions.token_owners();
        let others = owners.filter(|owner| owner.0 != hash.to_bits()).take(CANDIDATES);
        let may_go = |owner: &Owner| {
            item_of(*owner, &self.items)
                .is_none_or(|head| self.allocator.may_evict(&head, &self.items))
        };
        let Some(owner) = { others }.find(may_go) else { return self.allocator.evicts_any_key() };
        if let Some(head) = item_of(owner, &self.items) {
            self.items.run_deferred_free(&mut self.observers);
            self.observers.resolve_changes(&self.items, &self.versions);
            self.changing(|shard| shard.allocator.evict(&head, now, &mut keyspace!(shard)));
        }
        self.versions.forget_token(owner, &mut self.items);
        true
    }
}
