//! Transfers a large collection to another node, one piece at a time.
//!
//! The sender *exports* the collection as of one version, [frozen](crate::snapshot::frozen) as for
//! a snapshot, while clients continue to change it. The receiver *imports* the pieces into a staged
//! item beside its existing record. A quorum may still need that record, so it is replaced only
//! when the import is complete.
//!
//! ```text
//! piece    type u8 | strings as in a snapshot
//! ```

use super::{Chunks, Collection, Pace, run};
use crate::item::{self, HAS_TTL, Shape};
use crate::loading::adding_call;
use crate::record::naming;
use crate::snapshot::frozen::Frozen;
use crate::{Chain, LiveRecord, PutRecordError, Shard};
use ringlane_collections::{BlockId, SliceProgress};
use ringlane_snapshot::put_element;
use ringlane_types::ValueType;
use ringlane_types::call::{Arguments, Call};
use ringlane_types::hash::KeyHash;
use ringlane_types::request::{ItemRef, Request};
use ringlane_types::time::Instant;

/// A piece ends with the block in which it gets this many strings: adding them takes a part of a turn.
const PIECE_STRINGS: usize = 256;
/// So many more of a list, which are not looked up.
const LIST_TIMES: usize = 4;

/// A hash that has arrived is sent the commands of all the time that its copy took, and they need the fields that
/// have expired since. Without those it would be copied again and again.
const FIELDS_SPARED_FOR: std::time::Duration = std::time::Duration::from_secs(10);

/// A collection that is being sent.
pub(super) struct Export {
    number: u64,
    value_type: ValueType,
    frozen: Frozen,
    /// The item, if the export must outlive its removal.
    pinned: Option<ItemRef>,
}

/// One that is arriving, in the chain of a staged item.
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
        let (_, head) = self.find_any(key.0, key.1).filter(|_| !self.is_busy(key.0, key.1))?;
        let value_type = Some(self.type_of(&head)).filter(|it| *it != ValueType::String)?;
        let frozen = self.freeze(&head, head.chain(self.slab.memory())?, now);
        let replication = &mut self.collections.replication;
        replication.last_number += 1;
        replication.exports.push(Export {
            number: replication.last_number,
            value_type,
            frozen,
            pinned: None,
        });
        Some(replication.last_number)
    }

    /// Like [`Shard::begin_export`], but the export survives the removal of the collection.
    pub fn begin_pinned_export(&mut self, key: (&[u8], KeyHash), now: Instant) -> Option<u64> {
        self.finish_backlog(key.0, key.1, now);
        let number = self.begin_export(key, now)?;
        let (_, head) = self.find_any(key.0, key.1).expect("it is being exported");
        self.pin(head.item);
        self.pins.exempt(head.item);
        self.collections.replication.exports.last_mut().expect("just added").pinned =
            Some(head.item);
        Some(number)
    }

    fn end_export(&mut self, export: Export) {
        if let Some(item) = export.pinned {
            self.changing(|shard| shard.unpin(item));
        }
    }

    /// Appends the next piece of an export: blocks until it has `bytes`, and at least one. Returns whether another
    /// follows; `None` if the collection has gone.
    pub fn export(&mut self, number: u64, bytes: usize, piece: &mut Vec<u8>) -> Option<bool> {
        let exports = &mut self.collections.replication.exports;
        let mut export = exports.swap_remove(exports.iter().position(|it| it.number == number)?);
        let times = if export.value_type == ValueType::List { LIST_TIMES } else { 1 };
        let (full, mut strings) = (piece.len() + bytes, 0);
        piece.push(export.value_type as u8);
        loop {
            let has_more = self.visit_frozen_block(&mut export.frozen, |string| {
                put_element(string, piece);
                strings += 1;
            });
            if !has_more {
                self.end_export(export);
                return Some(false);
            }
            if piece.len() >= full || strings >= times * PIECE_STRINGS {
                self.collections.replication.exports.push(export);
                return Some(true);
            }
        }
    }

    /// Lets the exports copy a block that is about to change or go.
    pub(crate) fn preserve_for_exports(&mut self, owner: ItemRef, block: BlockId, is_new: bool) {
        let mut exports = std::mem::take(&mut self.collections.replication.exports);
        for export in exports.iter_mut().filter(|it| it.pinned.is_none_or(|item| item == owner)) {
            self.preserve_frozen(&mut export.frozen, owner, block, is_new);
        }
        self.collections.replication.exports = exports;
    }

    /// Ends the exports of a collection whose blocks are being freed.
    pub(crate) fn end_exports_of(&mut self, chain: u32) {
        self.collections.replication.exports.retain(|export| export.frozen.chain != Some(chain));
    }

    /// Adds a piece to an import for a key; without a `number`, to a new one. Returns its number. Without memory, or
    /// if it is no piece, the import ends, and nothing is stored under the key.
    pub fn import(
        &mut self,
        key: (&[u8], KeyHash),
        number: Option<u64>,
        piece: &[u8],
        now: Instant,
    ) -> Option<u64> {
        self.run_deferred_free();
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
        self.remove_record(key.0, key.1);
        None
    }

    fn import_with(&self, number: u64) -> Option<Import> {
        self.collections.replication.imports.iter().find(|it| it.number == number).copied()
    }

    fn begin_import(&mut self, key: &[u8], value_type: ValueType, now: Instant) -> Option<Import> {
        self.has_chunk_for(key.len()).then_some(())?;
        let shape = large_shape(key.len(), 0);
        let item = self.allocate_chunk(self.slab.class_for(shape.chunk_bytes()), now)?;
        let collection = Some(Box::new(Collection::new(value_type)));
        let chain = self.chains.insert(Chain { spans: Vec::new(), collection }) as u32;
        let memory = self.slab.memory_mut();
        shape.write(memory, item, key.len() as u64, 0, item::KEY_STAGED, 0, 0, 0, 0, chain);
        self.slab.hold(item);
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
        let mut collection = self.chains[chain as usize].collection.take().expect("it arrives");
        let (function, arguments) = adding_call(collection.value_type(), content);
        let (call, mut reply) = (Call::new(function, Arguments(&arguments)), Vec::new());
        let context = self.collection_context(Pace::Whole, now);
        let chunks = &mut Chunks { shard: self, owner: item, now };
        if !arguments.is_empty() {
            let progress = &mut SliceProgress::default();
            run(&call, &mut collection, chunks, &context, &mut reply, progress);
        }
        self.collections.read_bytes.take();
        self.chains[chain as usize].collection = Some(collection);
        self.drain_inline(now);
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
        self.run_deferred_free();
        self.record_replica(key.0, key.1, now);
        self.next_cas = version;
        self.changing(|shard| {
            shard.drop_record(key.0, key.1);
            let is_stored = shard.link_imported(&request, import, now)
                && shard.stamp(&request, version, live, now).is_some();
            shard.abandon_move(number);
            if !is_stored {
                shard.drop_record(key.0, key.1);
            }
            is_stored.then_some(()).ok_or(PutRecordError::OutOfMemory)
        })
    }

    /// Makes the staged item that of its key, which has none: its blocks know it already.
    fn link_imported(&mut self, request: &Request<'_>, import: Import, now: Instant) -> bool {
        if !self.make_index_space(request.hash, now) {
            return false;
        }
        let held = &mut self.chains[import.chain as usize].collection;
        if let Some(packed) = held.take_if(|collection| collection.is_packed()) {
            return packed.count() > 0 && self.replace_with_packed(request, packed, now);
        }
        let collection = held.as_ref().expect("it has arrived");
        let shape = large_shape(request.key.len(), collection.bytes());
        let stored = (collection.value_type(), &shape, import.chain);
        if collection.is_timed() {
            self.collections.expiry.record(request.hash, now);
            self.collections.replication.spares_fields_until = now.after(FIELDS_SPARED_FOR);
        }
        let deadline = self.write_collection(request, import.item, stored, None, now);
        self.link(request, import.item, &shape, deadline);
        self.slab.unhold(import.item);
        self.collections.replication.imports.retain(|it| it.number != import.number);
        self.record_filled(request);
        true
    }

    /// Ends an export or an import, if it has not ended.
    pub fn abandon_move(&mut self, number: u64) {
        let exports = &mut self.collections.replication.exports;
        if let Some(at) = exports.iter().position(|it| it.number == number) {
            let export = exports.swap_remove(at);
            self.end_export(export);
        }
        let replication = &mut self.collections.replication;
        if let Some(at) = replication.imports.iter().position(|it| it.number == number) {
            let Import { item, chain, .. } = replication.imports.swap_remove(at);
            self.slab.unhold(item);
            self.changing(|shard| shard.free_item(item, chain));
        }
    }

    /// Ends all of them.
    pub(crate) fn abandon_moves(&mut self) {
        while let Some(export) = self.collections.replication.exports.pop() {
            self.end_export(export);
        }
        self.collections.backlogs.forget_all();
        while let Some(import) = self.collections.replication.imports.last() {
            self.abandon_move(import.number);
        }
    }
}
