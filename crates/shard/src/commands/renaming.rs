//! Gives a long string or a large collection another key of the same shard, without copying it.
//!
//! The value of such an item is in other chunks than its key, so only the key is rewritten. The item
//! keeps its undo data. A transaction takes three steps, because
//! a request names one key: `PrepareRename` makes space for the new key, `RenameFrom` removes the item
//! from the old one, and `RenameTo` links it again. In between, the transaction's undo log holds it, or
//! in a sharded store its checkpoints.
//!
//! A shard declines if it has to record the value under its new key, and the caller then copies the
//! value in pieces. The journal needs no value if the node's [gate](ringlane_journal::RenameGate) admits the rename.

use crate::Shard;
use crate::allocator::compaction::Overdraft;
use crate::items::linking::RemovalReason;
use crate::keyspace::{Keyspace, keyspace};
use ringlane_journal::Rename;
use ringlane_memory::item::{self, BINARY_KEY, EXTENDED, EXTENSIONS, FETCHED, Head, Shape};
use ringlane_types::ValueType;
use ringlane_types::call::{Call, KeyCommand, integer};
use ringlane_types::data::{DataWriter, EncodedResp};
use ringlane_types::hash::KeyHash;
use ringlane_types::key::{KEY_BYTES_MAX, KeyBuf};
use ringlane_types::request::{ItemRef, Request, Response};
use ringlane_types::time::Instant;

/// A reader of the journal may exceed its memory by a quarter. One rename counts on this fraction of the memory.
const READER_OVERDRAFT_DIVISOR: i64 = 16;

impl Shard {
    /// Takes one of the three steps. The first two reply with null if the shard declines.
    #[cold]
    pub(crate) fn call_rename(
        &mut self,
        request: &Request<'_>,
        call: &Call<'_>,
        now: Instant,
    ) -> Response<'_> {
        let mut arguments = call.arguments;
        let number = arguments.next().and_then(integer).unwrap_or(-1);
        // A further argument says that the keys are on one shard only by chance.
        let may_part = !arguments.0.is_empty();
        let reply = match call.function {
            KeyCommand::PrepareRename if may_part && !self.fits_readers(request, now) => None,
            KeyCommand::PrepareRename => self.prepare_rename(request, number as usize, now),
            KeyCommand::RenameFrom => self.rename_from(request, number as usize, now),
            _ => return self.rename_to(request, KeyHash::from_bits(number as u64), now),
        };
        self.scratch.reply.clear();
        match reply {
            Some(number) => DataWriter(&mut self.scratch.reply).integer(number),
            None => DataWriter(&mut self.scratch.reply).null(),
        }
        Response::Data(EncodedResp(&self.scratch.reply))
    }

    /// Whether the readers of the journal have the memory to move the key's value to another core.
    fn fits_readers(&mut self, request: &Request<'_>, now: Instant) -> bool {
        if !self.observers.has_journal() {
            return true;
        }
        let Ok((_, head)) = self.find_settled(request, now) else { return true };
        let slab = self.items.slab();
        let pages = slab.pages_free_on_node().max(0) + slab.node_pages() / READER_OVERDRAFT_DIVISOR;
        head.value_bytes(self.items.memory()) <= pages as usize * slab.page_bytes()
    }

    /// The key's item if it may be renamed, and the size of its chunk with a key of `key_bytes`.
    fn find_renamable(
        &mut self,
        request: &Request<'_>,
        key_bytes: usize,
        now: Instant,
    ) -> Option<(Head, usize)> {
        self.finish_backlog(request.key, request.hash, now);
        let Self { observers, items, .. } = self;
        let records_values = observers.is_saving_rolling()
            || observers.dirty.is_some()
            || self.loading_filter.is_some();
        (!records_values && key_bytes <= KEY_BYTES_MAX && items.has_chunk_for(key_bytes))
            .then_some(())?;
        let (_, head) = self.find_settled(request, now).ok()?;
        let shape = head.shape(self.items.memory());
        let own_pins = u32::from(self.undo.pinned_by(request.hash, head.item).is_some())
            + u32::from(self.checkpoints.contains(head.item))
            + u32::from(self.observers.is_pinned_for_save(head.item));
        let is_shared = self.items.is_pinned(head.item)
            && (own_pins == 0 || self.items.pins().count(head.item) > own_pins);
        let widest = Shape { key_bytes, extensions: shape.extensions | EXTENDED, ..shape };
        let is_logged = self.observers.logs_renamed_value(head.value_bytes(self.items.memory()));
        let has_token = self.versions.token_of(&head, &self.items).is_some();
        (shape.chained && !is_shared && !is_logged && !has_token)
            .then_some((head, widest.chunk_bytes()))
    }

    fn prepare_rename(
        &mut self,
        request: &Request<'_>,
        key_bytes: usize,
        now: Instant,
    ) -> Option<i64> {
        let (head, bytes) = self.find_renamable(request, key_bytes, now)?;
        if bytes <= self.items.slab().chunk_bytes_of(head.item) {
            return Some(1);
        }
        let overdraft = self.allocator.allow_overdraft(Overdraft::Transaction);
        let moved = self.changing(|shard| shard.widen(request.hash, &head, bytes, now));
        self.allocator.allow_overdraft(overdraft);
        moved.map(|()| 1)
    }

    /// Moves an item to a chunk of at least `bytes`. `None` without memory.
    fn widen(&mut self, hash: KeyHash, head: &Head, bytes: usize, now: Instant) -> Option<()> {
        let keys = &mut keyspace!(self);
        let to = self.allocator.allocate_beside(head, bytes, now, keys)?;
        let head = Head::read(keys.items.memory(), head.item);
        let relocate = |keys: &mut Keyspace<'_>| {
            self.allocator.move_chunk(head.item, to, &head, keys.items, keys.observers);
        };
        let is_saved = keys.observers.is_pinned_for_save(head.item);
        if is_saved {
            keys.items.unpin(head.item, keys.observers);
        }
        match self.undo.pinned_by(hash, head.item) {
            Some(owner) => self.undo.relocate(owner, to, keys, relocate),
            None if self.checkpoints.contains(head.item) => {
                self.checkpoints.relocate(head.item, to, keys, relocate);
            }
            None => relocate(keys),
        }
        if is_saved {
            keys.items.pin_exempt(to);
            keys.observers.record_saved_move(head.item, to);
        }
        Some(())
    }

    fn rename_from(
        &mut self,
        request: &Request<'_>,
        key_bytes: usize,
        now: Instant,
    ) -> Option<i64> {
        let (head, bytes) = self.find_renamable(request, key_bytes, now)?;
        (bytes <= self.items.slab().chunk_bytes_of(head.item)).then_some(())?;
        self.observers.journal_later();
        if self.versions.has_tombstones() {
            self.checkpoints.hold_for_rename(request.hash, head, &mut keyspace!(self));
        } else {
            self.undo.hold_for_rename(request.hash, &head, &mut self.items)?;
        }
        self.allocator.use_item(&head, now, &mut self.items);
        let found = self.items.find_any(request.key, request.hash);
        keyspace!(self).remove_or_bury(request, found, now);
        Some(request.hash.to_bits() as i64)
    }

    /// Links the item that the key `source` had. After a failure the transaction must roll back.
    fn rename_to(
        &mut self,
        request: &Request<'_>,
        source: KeyHash,
        now: Instant,
    ) -> Response<'static> {
        let leaving = self.undo.take_renamed(source).or_else(|| self.checkpoints.take_renamed());
        let Some((item, deadline)) = leaving else {
            return Response::OutOfMemory;
        };
        let old = Head::read(self.items.memory(), item);
        let source = KeyBuf::from(old.full_key(self.items.memory()));
        let rename = Rename {
            source: source.get(),
            before: old.version,
            after: self.versions.take_cas(),
            deadline,
            value_bytes: old.value_bytes(self.items.memory()) as u32,
        };
        if !self.link_renamed(request, item, &rename, now) {
            return Response::OutOfMemory;
        }
        self.observers.journal_rename(request, rename, &mut self.items, &self.versions);
        Response::Stored { cas: rename.after, value_bytes: 0 }
    }

    /// Repeats a logged rename of the `source` to the key of `target`. False if the value has to be copied.
    pub(crate) fn repeat_rename(
        &mut self,
        source: &Request<'_>,
        target: &Request<'_>,
        rename: &Rename<'_>,
        now: Instant,
    ) -> bool {
        if self.prepare_rename(source, target.key.len(), now).is_none() {
            return false;
        }
        let Ok((_, head)) = self.find_settled(source, now) else { return false };
        self.items.pin_exempt(head.item);
        self.items.remove(&head, RemovalReason::Removed, &mut self.observers);
        self.link_renamed(target, head.item, rename, now)
    }

    /// Gives the request's key to a removed item, and ends its pin. False if the index is full.
    fn link_renamed(
        &mut self,
        request: &Request<'_>,
        item: ItemRef,
        &Rename { after, deadline, .. }: &Rename<'_>,
        now: Instant,
    ) -> bool {
        self.items.rewrite_key(item, request.full_key());
        let head = Head::read(self.items.memory(), item);
        let value_type = self.items.type_of(&head);
        let typed = if value_type == ValueType::String { 0 } else { BINARY_KEY };
        item::set_marks(self.items.memory_mut(), item, head.marks & (EXTENSIONS | FETCHED) | typed);
        item::set_version(self.items.memory_mut(), item, after);
        self.items.write_deadline(item, deadline, now);
        let is_linked = self.allocator.revive(request, item, now, &mut keyspace!(self));
        self.items.unpin(item, &mut self.observers);
        if !is_linked {
            return false;
        }
        self.observers.record_renamed(item);
        if value_type == ValueType::Hash {
            self.expiry.record(request.hash, now);
        }
        if value_type != ValueType::String {
            self.collections.record_filled(request);
        }
        true
    }
}
