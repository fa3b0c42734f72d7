//! Transfers a large collection to another node, one piece at a time.
//!
//! The sender *exports* the collection as of one version,
//! [frozen](crate::observers::snapshot::frozen) as for a snapshot, while clients continue to change
//! it. The receiver *imports* the pieces into a staged item beside its existing record. A quorum
//! may still need that record, so it is replaced only when the import is complete.
//!
//! ```text
//! piece    type u8 | strings as in a snapshot
//! ```

use super::chunks::chunks;
use crate::keyspace::{keyspace, naming};
use crate::loading::adding_call;
use crate::record::PutRecordError;
use crate::versions::records::LiveRecord;
use crate::{Chain, Shard};
use ringlane_collections::{Collection, Pace, SliceProgress, run};
use ringlane_memory::item::{self, HAS_TTL, Shape};
use ringlane_types::ValueType;
use ringlane_types::call::{Arguments, Call};
use ringlane_types::hash::KeyHash;
use ringlane_types::request::{ItemRef, Request};
use ringlane_types::time::Instant;

/// How long sweeps pause after a hash is imported. Commands sent during the copy are replayed and
/// need the fields that have expired since; otherwise the hash would be copied again and again.
const FIELDS_SPARED_FOR: std::time::Duration = std::time::Duration::from_secs(10);

/// A collection being imported into a staged item's chain.
#[derive(Clone, Copy)]
pub(super) struct Import {
    number: u64,
    item: ItemRef,
    chain: u32,
}

/// The layout of the item of a large collection.
fn large_shape(key_bytes: usize, value_bytes: usize) -> Shape {
    let value_bytes = value_bytes.min(u32::MAX as usize);
    Shape { key_bytes, value_bytes, extensions: item::EXTENDED | HAS_TTL, chained: true }
}

impl Shard {
    /// Begins to export the large collection of a key as it is now. Returns the number of the export.
    pub fn begin_export(&mut self, key: (&[u8], KeyHash), now: Instant) -> Option<u64> {
        self.start_export(key, false, now)
    }

    /// Like [`Shard::begin_export`], but the export survives the removal of the collection.
    pub fn begin_pinned_export(&mut self, key: (&[u8], KeyHash), now: Instant) -> Option<u64> {
        self.finish_backlog(key.0, key.1, now);
        self.start_export(key, true, now)
    }

    fn start_export(&mut self, key: (&[u8], KeyHash), pins: bool, now: Instant) -> Option<u64> {
        let (_, head) =
            self.items.find_any(key.0, key.1).filter(|_| !self.items.is_busy(key.0, key.1))?;
        let number = self.collections.replication.last_number + 1;
        self.observers.add_export(&head, number, pins, now, &mut self.items)?;
        self.collections.replication.last_number = number;
        Some(number)
    }

    /// Adds a piece to import `number`, or to a new import, and returns its number. If memory runs
    /// out or the piece is invalid, the import ends and nothing is stored under the key.
    pub fn import(
        &mut self,
        key: (&[u8], KeyHash),
        number: Option<u64>,
        piece: &[u8],
        now: Instant,
    ) -> Option<u64> {
        self.items.run_deferred_free(&mut self.observers);
        let (&bits, content) = piece.split_first()?;
        let value_type = Some(ValueType::from_bits(bits)).filter(|it| *it != ValueType::String)?;
        let import = match number {
            Some(number) => Some(self.import_with(number)?),
            None => self.changing(|shard| shard.begin_import(key.0, value_type, now)),
        };
        if let Some(import) = import {
            if self.changing(|shard| shard.add_piece(import, content, now)) {
                return Some(import.number);
            }
            self.abandon_move(import.number);
        }
        keyspace!(self).remove_record(key.0, key.1);
        None
    }

    fn import_with(&self, number: u64) -> Option<Import> {
        self.collections.replication.imports.iter().find(|it| it.number == number).copied()
    }

    fn begin_import(&mut self, key: &[u8], value_type: ValueType, now: Instant) -> Option<Import> {
        self.items.has_chunk_for(key.len()).then_some(())?;
        let shape = large_shape(key.len(), 0);
        let item = self.allocator.allocate_chunk(
            self.items.slab().class_for(shape.chunk_bytes()),
            now,
            &mut keyspace!(self),
        )?;
        let collection = Some(Box::new(Collection::new(value_type)));
        let chain = self.items.add_chain(Chain { spans: Vec::new(), collection });
        let memory = self.items.memory_mut();
        shape.write(memory, item, key.len() as u64, 0, item::KEY_STAGED, 0, 0, 0, 0, chain);
        self.items.slab_mut().hold(item);
        let replication = &mut self.collections.replication;
        replication.last_number += 1;
        replication.imports.push(Import { number: replication.last_number, item, chain });
        replication.imports.last().copied()
    }

    fn add_piece(
        &mut self,
        Import { item, chain, .. }: Import,
        content: &[u8],
        now: Instant,
    ) -> bool {
        let mut collection = self.items.chain_mut(chain).collection.take().expect("it arrives");
        let (function, arguments) = adding_call(collection.value_type(), content);
        let (call, mut reply) = (Call::new(function, Arguments(&arguments)), Vec::new());
        let context =
            self.collections.collection_context(Pace::Whole, now, &self.items, &self.versions);
        let mut chunks = chunks!(self, item, now);
        if !arguments.is_empty() {
            let progress = &mut SliceProgress::default();
            run(&call, &mut collection, &mut chunks, &context, &mut reply, progress);
        }
        chunks.finish();
        self.collections.read_bytes.take();
        self.items.chain_mut(chain).collection = Some(collection);
        self.allocator.drain_inline(now, &mut keyspace!(self));
        !reply.starts_with(b"-")
    }

    /// Like [`Shard::put_record`] for the collection of an import that has all its pieces.
    pub fn put_imported(
        &mut self,
        key: (&[u8], KeyHash),
        (number, version): (u64, u64),
        live: &LiveRecord<'_>,
        now: Instant,
    ) -> Result<(), PutRecordError> {
        let import = self.import_with(number).ok_or(PutRecordError::OutOfMemory)?;
        let request = naming(key);
        self.items.run_deferred_free(&mut self.observers);
        self.observers.record_replica(key.0, key.1, now, &mut self.items, &self.versions);
        self.versions.set_next_version(version);
        self.changing(|shard| {
            keyspace!(shard).drop_record(key.0, key.1);
            let is_stored = shard.link_imported(&request, import, now)
                && shard
                    .allocator
                    .stamp_record(&request, version, live, now, &mut keyspace!(shard))
                    .is_some();
            shard.abandon_move(number);
            if !is_stored {
                keyspace!(shard).drop_record(key.0, key.1);
            }
            is_stored.then_some(()).ok_or(PutRecordError::OutOfMemory)
        })
    }

    /// Links the staged item to its key, which has no item. The blocks already point to it.
    fn link_imported(&mut self, request: &Request<'_>, import: Import, now: Instant) -> bool {
        if !self.allocator.make_index_space(request.hash, now, &mut keyspace!(self)) {
            return false;
        }
        let held = &mut self.items.chain_mut(import.chain).collection;
        if let Some(packed) = held.take_if(|collection| collection.is_packed()) {
            return packed.count() > 0 && self.replace_with_packed(request, packed, now);
        }
        let collection = held.as_ref().expect("it has arrived");
        let shape = large_shape(request.key.len(), collection.bytes());
        let stored = (collection.value_type(), &shape, import.chain);
        if collection.is_timed() {
            self.expiry.record(request.hash, now);
            self.collections.replication.spares_fields_until = now.after(FIELDS_SPARED_FOR);
        }
        let deadline = self.write_collection(request, import.item, stored, None, now);
        self.items.link(request, import.item, &shape, deadline, &mut self.counters);
        self.items.slab_mut().unhold(import.item);
        self.collections.replication.imports.retain(|it| it.number != import.number);
        self.collections.record_filled(request);
        true
    }

    /// Ends an export or an import, if it has not ended.
    pub fn abandon_move(&mut self, number: u64) {
        self.observers.abandon_export(number, &mut self.items);
        let replication = &mut self.collections.replication;
        if let Some(at) = replication.imports.iter().position(|it| it.number == number) {
            let Import { item, chain, .. } = replication.imports.swap_remove(at);
            self.items.slab_mut().unhold(item);
            self.changing(|shard| shard.items.free_item(item, chain, &mut shard.observers));
        }
    }

    /// Ends all exports and imports.
    pub(crate) fn abandon_moves(&mut self) {
        self.observers.abandon_exports(&mut self.items);
        self.items.backlogs_mut().forget_all();
        while let Some(import) = self.collections.replication.imports.last() {
            self.abandon_move(import.number);
        }
    }
}
