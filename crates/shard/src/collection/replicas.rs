//! Applies another replica's changes to collections in a replicated shard.
//!
//! A packed (small) collection is sent whole. For a large collection, the commands that changed it
//! are sent in their write-ahead log form, which depends neither on random choices nor on this
//! process's hash order.

use std::collections::HashMap;

use super::Collections;
use super::moving::Import;
use crate::Shard;
use crate::keyspace::{keyspace, naming};
use crate::observers::journal::repeatable;
use crate::record::PutRecordError;
use crate::versions::records::LiveRecord;
use ringlane_collections::Collection;
use ringlane_memory::item::Head;
use ringlane_types::ValueType;
use ringlane_types::call::Call;
use ringlane_types::command::Access;
use ringlane_types::hash::KeyHash;
use ringlane_types::request::{Request, Value};
use ringlane_types::time::Instant;

/// A shard's state for replicating collections.
#[derive(Default)]
pub(crate) struct Replication {
    pub(super) imports: Vec<Import>,
    /// The number of the latest import or export.
    pub(super) last_number: u64,

    /// Expired fields are not swept before this time.
    pub(super) spares_fields_until: Instant,
    /// Whether the last command has changed its collection.
    has_changed: bool,
    /// Whether it found no collection.
    has_started_over: bool,
    /// The versions that journal replay has assigned to collections.
    pub(super) replayed: HashMap<KeyHash, u64>,
}

impl Replication {
    /// Records the last command's effect.
    #[inline]
    pub(super) fn record_call(&mut self, has_changed: bool, has_started_over: bool) {
        (self.has_changed, self.has_started_over) = (has_changed, has_started_over);
    }
}

/// What a command has done to its collection.
#[derive(Clone, Copy, Debug)]
pub enum CollectionEffect<'e> {
    /// Nothing.
    Unchanged,
    /// The same change as this call makes on any replica.
    Repeatable(Call<'e>),
    /// A partial change: the command failed midway.
    Unrepeatable,
}

/// Why commands were not replayed on a collection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AmendError {
    /// The commands cannot be executed on this replica. The record is unchanged.
    Refused,
    /// The commands failed midway. Nothing is stored under the key.
    Lost,
}

impl Collections {
    /// The versions that the log's replay has given to collections.
    pub(crate) fn replayed_versions(&mut self) -> &mut HashMap<KeyHash, u64> {
        &mut self.replication.replayed
    }
}

impl Shard {
    /// Returns the effect of `call`, a collection command that has just returned a data response.
    pub fn effect_of<'e>(&'e self, call: &Call<'e>) -> CollectionEffect<'e> {
        if !self.collections.replication.has_changed {
            return CollectionEffect::Unchanged;
        }
        let call = repeatable(call, &self.scratch.reply, &self.expiry.timed_call);
        call.map_or(CollectionEffect::Unrepeatable, CollectionEffect::Repeatable)
    }

    /// Whether the last command found no collection. One may have existed just before: it may have
    /// been evicted to free memory for the command, or been a hash whose fields had all expired.
    pub fn has_started_over(&self) -> bool {
        self.collections.replication.has_started_over
    }

    /// Like [`Shard::put_record`] for a collection whose packed form is the value of `live`. A
    /// malformed one counts as too large.
    pub fn put_packed(
        &mut self,
        key: (&[u8], KeyHash),
        (version, value_type): (u64, ValueType),
        live: &LiveRecord<'_>,
        now: Instant,
    ) -> Result<(), PutRecordError> {
        let request = naming(key);
        self.items.run_deferred_free(&mut self.observers);
        self.observers.record_replica(key.0, key.1, now, &mut self.items, &self.versions);
        self.versions.set_next_version(version);
        self.changing(|shard| {
            let outcome = match live.value {
                Value::Whole(packed)
                    if shard.fits_a_chunk(key.0, packed)
                        && Collection::is_sound(value_type, packed) =>
                {
                    let mut collection =
                        shard.collections.take_collection(None, value_type, &mut shard.items);
                    collection.load(value_type, packed);
                    let is_stored = shard.replace_with_packed(&request, collection, now)
                        && shard
                            .allocator
                            .stamp_record(&request, version, live, now, &mut keyspace!(shard))
                            .is_some();
                    is_stored.then_some(()).ok_or(PutRecordError::OutOfMemory)
                }
                _ => Err(PutRecordError::TooLarge),
            };
            shard.allocator.drain_inline(now, &mut keyspace!(shard));
            outcome.inspect_err(|_| keyspace!(shard).drop_record(key.0, key.1))
        })
    }

    fn fits_a_chunk(&self, key: &[u8], packed: &[u8]) -> bool {
        self.items.has_chunk_for(key.len() + packed.len())
    }

    /// Stores a packed collection, replacing the key's value. False without memory.
    pub(super) fn replace_with_packed(
        &mut self,
        request: &Request<'_>,
        collection: Box<Collection>,
        now: Instant,
    ) -> bool {
        if !self.allocator.make_index_space(request.hash, now, &mut keyspace!(self)) {
            return false;
        }
        let is_alike = |shard: &Self, head: &Head| {
            shard.items.type_of(head) == collection.value_type()
                && head.chain(shard.items.memory()).is_none()
        };
        let found = self.find_collection(request, now).filter(|(_, head)| is_alike(self, head));
        if found.is_none() {
            keyspace!(self).drop_record(request.key, request.hash);
        }
        self.return_collection(request, found, collection, true, now)
    }

    /// Replays `calls` on a key's collection, or on none if `is_fresh`, and gives the result
    /// `version` and the deadline and marks of `live`. The caller has checked that the base version
    /// matches.
    pub fn amend_record<'c>(
        &mut self,
        key: (&[u8], KeyHash),
        (version, is_fresh): (u64, bool),
        calls: impl Iterator<Item = Call<'c>>,
        live: &LiveRecord<'_>,
        now: Instant,
    ) -> Result<(), AmendError> {
        let request = naming(key);
        self.items.run_deferred_free(&mut self.observers);
        if !is_fresh && self.collection_of(&request, now).is_none() {
            return Err(AmendError::Refused);
        }
        self.observers.record_replica(key.0, key.1, now, &mut self.items, &self.versions);
        // The journal gets the commands instead of the record.
        self.observers.journal_later();
        self.versions.set_next_version(version);
        if is_fresh {
            self.changing(|shard| keyspace!(shard).drop_record(key.0, key.1));
        }
        let mut is_touched = is_fresh;
        let mut are_done = true;
        for call in calls {
            self.items.begin_change();
            self.collections.replication.has_changed = false;
            are_done = call.function.value_type() != ValueType::String
                && call.function.access() == Access::Write
                && self.repeat(&request, &call, now);
            self.items.end_change();
            is_touched |= self.collections.replication.has_changed;
            if !are_done {
                break;
            }
        }
        if are_done && self.changing(|shard| shard.stamp_amended(&request, version, live, now)) {
            return Ok(());
        }
        if !is_touched && !are_done && self.collection_of(&request, now).is_some() {
            return Err(AmendError::Refused);
        }
        keyspace!(self).remove_record(key.0, key.1);
        Err(AmendError::Lost)
    }

    /// Stamps a collection whose elements are journaled. False if it is missing or memory runs out.
    fn stamp_amended(
        &mut self,
        request: &Request<'_>,
        version: u64,
        live: &LiveRecord<'_>,
        now: Instant,
    ) -> bool {
        let Some(before) = self.collection_of(request, now) else { return false };
        let facts =
            |shard: &Self, head: &Head| (head.version, shard.items.deadline_of(head), head.marks);
        let facts_before = facts(self, &before);
        let Some(after) =
            self.allocator.stamp_record(request, version, live, now, &mut keyspace!(self))
        else {
            return false;
        };
        if facts(self, &after) != facts_before {
            self.observers.journal_delta(request, None, Some(before.version), &self.items);
        }
        true
    }
}
