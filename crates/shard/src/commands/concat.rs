//! Appends or prepends bytes to a stored string: memcached's `append` and `prepend`.

use std::borrow::Cow;

use crate::Shard;
use crate::items::linking::{Content, Put};
use crate::items::value::gather;
use crate::keyspace::keyspace;
use ringlane_memory::item::{self, BINARY_KEY, EXTENDED, Head, SHORT_VALUE_MAX, Shape};
use ringlane_types::request::{ItemRef, Request, Response, Staged, Store, StoreMode};
use ringlane_types::time::Instant;

impl Shard {
    /// Whether a joined value is within the item size limit of the request's protocol.
    fn joined_fits(&self, request: &Request<'_>, store: &Store<'_>, value_bytes: usize) -> bool {
        // Only Redis' APPEND both creates a missing key and keeps the old value if it is refused.
        let is_redis = store.vivify.is_some() && !store.refusal_removes;
        self.items.fits(request.key.len(), value_bytes as u64)
            && (is_redis || value_bytes <= self.items.memcached_bytes_max as usize)
    }

    /// Appends or prepends `content` to the live item `old`. Returns `Err`, with the item
    /// unchanged, if out of memory.
    pub(crate) fn concat(
        &mut self,
        request: &Request<'_>,
        store: &Store<'_>,
        old: &Head,
        content: Content<'_>,
        now: Instant,
    ) -> Result<Response<'static>, ()> {
        let memory = self.items.memory();
        let flags = old.flags(memory);
        let old_bytes = old.value_bytes(memory);
        let value_bytes = old_bytes + content.len();
        if !self.joined_fits(request, store, value_bytes) {
            self.items.drop_content(content, &mut self.observers);
            return Ok(Response::NotStored);
        }
        let version = self.versions.cas_or_next(store.cas);
        let marks = if store.binary_key { BINARY_KEY } else { 0 };
        let front = store.mode == StoreMode::Prepend;
        let reply = Response::Stored { cas: version, value_bytes: value_bytes as u32 };
        if self.join_in_place(old, content, front, version, marks, now) {
            return Ok(reply);
        }
        let deadline = self.items.deadline_of(old);
        let database = request.database();
        let put = Put { database, flags, deadline, marks, version, content: Content::Bytes(b"") };
        let key_bytes = request.key.len();
        let extended = old.marks & EXTENDED;
        let shape =
            self.allocator.shape(key_bytes, extended, value_bytes, flags, deadline, &self.items);
        let (old_at, new_at) = if front { (content.len(), 0) } else { (0, old_bytes) };
        let item = if let Content::Staged(staged) = content
            && self.items.staged_shape(&staged).0.chained
            && shape.chained
            && let Some((item, chain)) = self.join_to_short(old, staged, &shape, front, now)
        {
            self.write_item(item, &shape, request, &put, chain, now);
            self.allocator.inherit_frequency(item, old, now, &mut self.items);
            let entry = self.items.find_again(request.hash, old.item);
            self.items.remove_found(request.hash, entry, old, &mut self.observers);
            item
        } else if let Some((item, chain)) = self.allocate_successor(old, &shape, now) {
            self.write_item(item, &shape, request, &put, chain, now);
            self.allocator.inherit_frequency(item, old, now, &mut self.items);
            let from = self.items.value_list(old);
            self.items.copy_value(&from, item, old_at);
            let entry = self.items.find_again(request.hash, old.item);
            self.items.remove_found(request.hash, entry, old, &mut self.observers);
            self.fill(item, new_at, content);
            item
        } else if self.allocator.evicts_any_key() {
            // The parts do not all fit in memory at once: copy them to the heap.
            let kept = self.items.value_of(old).to_vec();
            let entry = self.items.find_again(request.hash, old.item);
            self.items.remove_found(request.hash, entry, old, &mut self.observers);
            let part = match content {
                Content::Bytes(bytes) => Cow::Borrowed(bytes),
                Content::Staged(staged) => {
                    let part = gather(self.items.memory(), &self.items.staged_list(&staged));
                    self.items.discard(staged, &mut self.observers);
                    Cow::Owned(part)
                }
            };
            let (item, chain) =
                self.allocator.allocate_item(&shape, now, &mut keyspace!(self)).ok_or(())?;
            self.write_item(item, &shape, request, &put, chain, now);
            self.allocator.inherit_frequency(item, old, now, &mut self.items);
            self.items.write_value(item, old_at, &kept);
            self.items.write_value(item, new_at, &part);
            item
        } else {
            self.items.drop_content(content, &mut self.observers);
            return Err(());
        };
        self.items.link(request, item, &shape, deadline, &mut self.counters);
        self.items.count_set(item);
        Ok(reply)
    }

    /// Allocates the chunks of the item that is to replace `old`, without evicting `old`.
    pub(crate) fn allocate_successor(
        &mut self,
        old: &Head,
        shape: &Shape,
        now: Instant,
    ) -> Option<(ItemRef, u32)> {
        self.items.guard(old);
        let allocated = self.allocator.allocate_item(shape, now, &mut keyspace!(self));
        self.items.unguard(old);
        allocated
    }

    /// Concatenates a long staged value with an unchained one. Returns the chunk for the head, and
    /// the chain; or `None`, with nothing changed, if out of memory.
    fn join_to_short(
        &mut self,
        old: &Head,
        staged: Staged,
        shape: &Shape,
        front: bool,
        now: Instant,
    ) -> Option<(ItemRef, u32)> {
        self.items.guard(old);
        let class = self.items.slab().class_for(shape.chunk_bytes());
        let item = self.allocator.allocate_chunk(class, now, &mut keyspace!(self));
        let chain = item.and_then(|item| {
            self.items.slab_mut().hold(item);
            let chain =
                self.allocator.chain_of_both(old, staged, (front, item), now, &mut keyspace!(self));
            self.items.slab_mut().unhold(item);
            chain
        });
        self.items.unguard(old);
        if let Some(item) = item
            && chain.is_none()
        {
            self.items.slab_mut().free(item);
        }
        item.zip(chain)
    }

    /// Concatenates within the item's chunk, if the result fits and the item is not being read, or
    /// by extending a chain.
    pub(crate) fn join_in_place(
        &mut self,
        old: &Head,
        content: Content<'_>,
        front: bool,
        version: u64,
        marks: u8,
        now: Instant,
    ) -> bool {
        let shape = old.shape(self.items.memory());
        let value_bytes = shape.value_bytes + content.len();
        let joined = Shape { value_bytes, ..shape };
        if shape.chained {
            if !self.allocator.concat_chained(old, content, front, now, &mut keyspace!(self)) {
                return false;
            }
            self.items.account_out(old);
            item::set_value_bytes(self.items.memory_mut(), old.item, value_bytes);
        } else {
            if !self.fits_in_chunk(old, &shape, &joined) {
                return false;
            }
            self.items.account_out(old);
            let value_at = old.value_offset(self.items.memory());
            let memory = self.items.memory_mut();
            if front {
                let end = value_at + shape.value_bytes;
                memory.copy_within(value_at..end, value_at + content.len());
                self.items.count_copied(shape.value_bytes);
            }
            item::set_value_bytes(self.items.memory_mut(), old.item, value_bytes);
            self.fill(old.item, if front { 0 } else { shape.value_bytes }, content);
        }
        let accessed = self.allocator.access_time_used(old, now, &self.items);
        let memory = self.items.memory_mut();
        item::set_version(memory, old.item, version);
        item::set_accessed(memory, old.item, accessed);
        let extensions = old.marks & item::EXTENSIONS;
        item::set_marks(memory, old.item, extensions | marks);
        self.items.account_in(old.item, joined.item_bytes());
        self.counters.total_items += 1;
        self.items.count_set(old.item);
        true
    }

    /// Whether the concatenated value fits in the item's chunk, and the item is not being read.
    fn fits_in_chunk(&self, old: &Head, shape: &Shape, joined: &Shape) -> bool {
        let with_ttl = joined.with_ttl();
        with_ttl.chunk_bytes() <= self.items.slab().chunk_bytes_max()
            && joined.chunk_bytes() <= self.items.slab().chunk_bytes_of(old.item)
            && (shape.value_bytes > SHORT_VALUE_MAX) == (joined.value_bytes > SHORT_VALUE_MAX)
            && !self.items.is_pinned(old.item)
    }

    /// Writes `content` to position `at` of an item's value; a staged one is freed.
    pub(crate) fn fill(&mut self, item: ItemRef, at: usize, content: Content<'_>) {
        match content {
            Content::Bytes(bytes) => self.items.write_value(item, at, bytes),
            Content::Staged(staged) => {
                let from = self.items.staged_list(&staged);
                self.items.copy_value(&from, item, at);
                self.items.discard(staged, &mut self.observers);
            }
        }
    }
}
