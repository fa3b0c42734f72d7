//! Write operations: `set`, `add`, `replace`, `append`, `prepend` and `cas`.

use crate::allocator::staging::StageRefusal;
use crate::items::linking::{Content, Put, Rewrite};
use crate::keyspace::keyspace;
use crate::{Absent, Shard};
use ringlane_memory::index::Entry;
use ringlane_memory::item::{self, BINARY_KEY, EXTENDED, HAS_TTL, Head, STALE, Shape, WON};
use ringlane_types::key::Key;
use ringlane_types::request::{
    Body, ItemRef, Operation, Request, Response, Staged, Store, StoreMode,
};
use ringlane_types::time::{Deadline, Instant};
use ringlane_types::{ValueType, item_fits};

/// The verdict of a store's conditions.
enum Decision {
    Refuse(Response<'static>),
    Put { deadline: Deadline, marks: u8 },
    Join(Head),
}

impl Shard {
    pub(crate) fn store(
        &mut self,
        request: &Request<'_>,
        store: &Store<'_>,
        now: Instant,
    ) -> Response<'static> {
        match store.value {
            Body::Bytes(bytes) => self.store_content(request, store, Content::Bytes(bytes), now),
            Body::Staged(staged) => self.store_staged(request, store, staged, now),
            Body::Refused(bytes) => {
                let key_bytes = request.key.len();
                let bytes_max = self.items.item_bytes_max().min(self.items.memcached_bytes_max);
                let fits = self.items.fits(key_bytes, bytes)
                    && item_fits(key_bytes, store.flags, bytes, bytes_max);
                self.refuse(request, store, fits, now)
            }
        }
    }

    /// Stores a staged value. Out of line, so that ordinary stores need no tag to distinguish their
    /// values from staged ones.
    #[inline(never)]
    fn store_staged(
        &mut self,
        request: &Request<'_>,
        store: &Store<'_>,
        staged: Staged,
        now: Instant,
    ) -> Response<'static> {
        self.store_content(request, store, Content::Staged(staged), now)
    }

    #[inline(always)]
    fn store_content(
        &mut self,
        request: &Request<'_>,
        store: &Store<'_>,
        content: Content<'_>,
        now: Instant,
    ) -> Response<'static> {
        if !self.items.fits(request.key.len(), content.len() as u64) {
            self.items.drop_content(content, &mut self.observers);
            return self.refuse(request, store, false, now);
        }
        if !self.allocator.make_index_space(request.hash, now, &mut keyspace!(self)) {
            self.items.drop_content(content, &mut self.observers);
            return self.refuse(request, store, true, now);
        }
        match self.find(request, now) {
            Err(Absent::Unresolved) => self.store_resolved(request, store, content, now),
            found => self.store_over(request, store, content, found.ok(), now),
        }
    }

    /// Like [`Shard::store_over`] for an item that must be resolved.
    #[cold]
    #[inline(never)]
    fn store_resolved(
        &mut self,
        request: &Request<'_>,
        store: &Store<'_>,
        content: Content<'_>,
        now: Instant,
    ) -> Response<'static> {
        let found = self.find_settled(request, now).ok();
        let mut store = *store;
        if let Some((_, head)) = found
            && matches!(store.mode, StoreMode::Append | StoreMode::Prepend)
            && head.is_placeholder(self.items.memory())
            && !store.renews_lease()
        {
            // The bytes become the value, which must not inherit the placeholder's client flags.
            let deadline = self.items.deadline_of(&head);
            let compare = store.compare.filter(|&it| it != 0);
            store = Store {
                mode: StoreMode::Set,
                flags: 0,
                deadline,
                compare,
                accept_older: false,
                ..store
            };
        }
        self.store_over(request, &store, content, found, now)
    }

    /// Stores a value. The value must fit, the index must have capacity, and `found`, if present,
    /// must be a live item.
    #[inline(always)]
    fn store_over(
        &mut self,
        request: &Request<'_>,
        store: &Store<'_>,
        content: Content<'_>,
        found: Option<(Entry, Head)>,
        now: Instant,
    ) -> Response<'static> {
        let decision = if store.mode == StoreMode::Set && store.compare.is_none() {
            Decision::Put { deadline: store.deadline, marks: 0 }
        } else {
            self.decide(store, found.map(|(_, head)| head), now)
        };
        let reply = match decision {
            Decision::Refuse(reply) => {
                self.items.drop_content(content, &mut self.observers);
                Ok(reply)
            }
            Decision::Join(head) if store.renews_lease() => {
                Ok(self.renew_lease(request, store, &head, now))
            }
            Decision::Join(head) => {
                if store.mode == StoreMode::Append {
                    let end = head.value_bytes(self.items.memory());
                    self.observers.journal_range(end..end + content.len());
                }
                self.concat(request, store, &head, content, now)
            }
            Decision::Put { deadline, .. } if deadline.is_past(now) => {
                // Stored and expired at once.
                self.items.drop_content(content, &mut self.observers);
                keyspace!(self).remove_or_bury(request, found, now);
                let cas = self.versions.cas_or_next(store.cas);
                self.counters.total_items += 1;
                Ok(Response::Stored { cas, value_bytes: content.len() as u32 })
            }
            Decision::Put { deadline, marks } => {
                let version = self.versions.cas_or_next(store.cas);
                let marks = marks | if store.binary_key { BINARY_KEY } else { 0 };
                let database = request.database();
                let flags = store.flags;
                let put = Put { database, flags, deadline, marks, version, content };
                let value_bytes = content.len() as u32;
                let placed = self.put_over(request, found, &put, store.refusal_removes, now);
                if let Some(head) = placed {
                    // The most common outcome returns here, which avoids moving the response.
                    self.items.count_set(head.item);
                    self.allocator.drain_inline(now, &mut keyspace!(self));
                    self.counters.cmd_set += 1;
                    return Response::Stored { cas: version, value_bytes };
                }
                Err(())
            }
        };
        self.allocator.drain_inline(now, &mut keyspace!(self));
        match reply {
            Ok(reply) => {
                self.counters.cmd_set += 1;
                reply
            }
            Err(()) => self.refuse(request, store, true, now),
        }
    }

    /// Executes a [renewal](Store::renewal) whose version matches.
    #[cold]
    fn renew_lease(
        &mut self,
        request: &Request<'_>,
        store: &Store<'_>,
        head: &Head,
        now: Instant,
    ) -> Response<'static> {
        let mut item = head.item;
        let value_bytes = head.value_bytes(self.items.memory()) as u32;
        if head.is_placeholder(self.items.memory()) && !store.deadline.is_past(now) {
            let keys = &mut keyspace!(self);
            item = self.allocator.set_deadline(request.hash, head, store.deadline, now, keys).item;
        }
        let cas = self.versions.take_cas();
        item::set_version(self.items.memory_mut(), item, cas);
        Response::Stored { cas, value_bytes }
    }

    /// Returns the response to a store whose value could not be staged.
    pub fn refuse_stage(
        &mut self,
        request: &Request<'_>,
        refusal: StageRefusal,
        now: Instant,
    ) -> Response<'_> {
        self.conceals(request);
        self.observers.record_request(request, now, &mut self.items, &self.versions);
        self.items.begin_change();
        match request.operation {
            Operation::Store(store) => {
                self.refuse(request, &store, refusal == StageRefusal::OutOfMemory, now)
            }
            _ => Response::NotStored,
        }
    }

    /// Returns the response to a store that was too large or, if the value `fits`, ran out of
    /// memory.
    #[cold]
    fn refuse(
        &mut self,
        request: &Request<'_>,
        store: &Store<'_>,
        fits: bool,
        now: Instant,
    ) -> Response<'static> {
        let is_put_off = fits && self.allocator.is_write_put_off();
        if store.refusal_removes && !is_put_off {
            if let Ok(found) = self.find_settled(request, now) {
                keyspace!(self).remove_or_bury(request, Some(found), now);
            }
        } else if self.items.find_any(request.key, request.hash).is_some() {
            // The journal expects a SET to change its key, and would record the whole old value.
            self.observers.journal_later();
        }
        if is_put_off {
            return Response::OutOfMemory;
        }
        if fits {
            self.counters.store_no_memory += 1;
            Response::OutOfMemory
        } else {
            self.counters.store_too_large += 1;
            Response::TooLarge
        }
    }

    /// Applies the conditions of a store to the existing item, and counts comparisons.
    #[inline(never)]
    fn decide(&mut self, store: &Store<'_>, old: Option<Head>, now: Instant) -> Decision {
        let joins = matches!(store.mode, StoreMode::Append | StoreMode::Prepend);
        let put = Decision::Put { deadline: store.deadline, marks: 0 };
        // Token 0 is no condition for append and prepend.
        let compare = match store.mode {
            StoreMode::Add => None,
            _ if joins => store.compare.filter(|&cas| cas != 0),
            _ => store.compare,
        };
        let Some(old) = old else {
            if compare.is_some() {
                self.counters.cas_misses += 1;
            }
            return match store.mode {
                StoreMode::Add => put,
                StoreMode::Append | StoreMode::Prepend => match store.vivify {
                    Some(deadline) => Decision::Put { deadline, marks: 0 },
                    None => Decision::Refuse(Response::NotStored),
                },
                StoreMode::Set | StoreMode::Replace if compare.is_some() => {
                    Decision::Refuse(Response::NotFound)
                }
                StoreMode::Set => put,
                StoreMode::Replace => Decision::Refuse(Response::NotStored),
            };
        };
        if store.mode == StoreMode::Add {
            self.allocator.use_item(&old, now, &mut self.items);
            return Decision::Refuse(Response::NotStored);
        }
        let memory = self.items.memory();
        if self.items.type_of(&old) == ValueType::String
            && store.misses_absence(old.flags(memory), old.value_bytes(memory))
        {
            return Decision::Refuse(Response::NotStored);
        }
        let mut stale = false;
        if let Some(cas) = compare {
            let class = self.items.slab().class_of(old.item);
            stale = cas != old.version && store.accept_older && !joins && cas < old.version;
            if cas != old.version && !stale {
                self.counters.cas_badval += 1;
                self.items.class_mut(class).cas_badval += 1;
                return Decision::Refuse(Response::Exists);
            }
            self.counters.cas_hits += 1;
            self.items.class_mut(class).cas_hits += 1;
        }
        if joins && self.items.type_of(&old) != ValueType::String {
            Decision::Refuse(Response::WrongType)
        } else if joins {
            Decision::Join(old)
        } else if stale {
            Decision::Put { deadline: self.items.deadline_of(&old), marks: STALE | old.marks & WON }
        } else {
            put
        }
    }

    /// Stores over the existing item. `None` without memory: then `old` remains unless
    /// `may_remove`.
    pub(crate) fn put_over(
        &mut self,
        request: &Request<'_>,
        old: Option<(Entry, Head)>,
        put: &Put<'_>,
        may_remove: bool,
        now: Instant,
    ) -> Option<Head> {
        match &old {
            Some((entry, old)) => self.put_in_place(request, entry, old, put, may_remove, now),
            None if self.versions.has_tombstones() => {
                self.put_over_any(request, put, may_remove, now)
            }
            None => self.put(request, None, put, now),
        }
    }

    /// Stores over a tombstone or an expired item that is still indexed.
    #[inline(never)]
    fn put_over_any(
        &mut self,
        request: &Request<'_>,
        put: &Put<'_>,
        may_remove: bool,
        now: Instant,
    ) -> Option<Head> {
        let placed = match self.items.find_any(request.key, request.hash) {
            Some((entry, old)) => self.put_in_place(request, &entry, &old, put, may_remove, now),
            None => self.put(request, None, put, now),
        }?;
        self.versions.remove_tombstone(request.hash);
        Some(placed)
    }

    #[inline(always)]
    fn put_in_place(
        &mut self,
        request: &Request<'_>,
        entry: &Entry,
        old: &Head,
        put: &Put<'_>,
        may_remove: bool,
        now: Instant,
    ) -> Option<Head> {
        if let Content::Bytes(value) = put.content
            && self.overwrite(old, request.key, value, put, now)
        {
            return Some(*old);
        }
        let placed = if may_remove && self.allocator.may_put_write_off() {
            // The old item's memory can be used only by a write that is not going to be repeated.
            let placed = self.put(request, Some(old), put, now);
            if placed.is_none() {
                self.allocator.put_write_off();
            }
            placed
        } else if may_remove {
            // Remove the old item first: its memory may be needed.
            self.items.remove_found(request.hash, *entry, old, &mut self.observers);
            self.put(request, None, put, now)
        } else {
            self.put(request, Some(old), put, now).or_else(|| self.displace(request, old, put, now))
        };
        if let Some(placed) = &placed {
            self.allocator.inherit_frequency(placed.item, old, now, &mut self.items);
        }
        placed
    }

    /// Stores a value for which only the memory of the much longer `old` one is left, if the policy may
    /// evict that. Under such a policy a short store must not fail: it may be one of an MSET.
    #[cold]
    fn displace(
        &mut self,
        request: &Request<'_>,
        old: &Head,
        put: &Put<'_>,
        now: Instant,
    ) -> Option<Head> {
        let Content::Bytes(value) = put.content else { return None };
        let needed = 2 * (value.len() + self.items.slab().page_bytes());
        let is_freed = self.items.keys_in_use.is_empty() && !self.items.is_pinned(old.item);
        (self.allocator.evicts_any_key()
            && is_freed
            && old.value_bytes(self.items.memory()) > needed)
            .then_some(())?;
        let entry = self.items.find_again(request.hash, old.item);
        self.items.remove_found(request.hash, entry, old, &mut self.observers);
        self.put(request, None, put, now)
    }

    /// Writes a new value into the chunk of the old one if it fits there.
    fn overwrite(
        &mut self,
        old: &Head,
        key: &[u8],
        value: &[u8],
        put: &Put<'_>,
        now: Instant,
    ) -> bool {
        let extended = old.marks & EXTENDED;
        let shape = self.allocator.shape(
            key.len(),
            extended,
            value.len(),
            put.flags,
            put.deadline,
            &self.items,
        );
        let memory = self.items.memory();
        let old_shape = old.shape_of(key.len(), memory);
        let class = self.items.slab().class_of(old.item);
        if shape.chained
            || old_shape.chained
            || self.items.slab().class_for(shape.chunk_bytes()) != class
            || self.items.is_pinned(old.item)
        {
            return false;
        }
        let rewrite = Rewrite {
            old_shape,
            shape,
            accessed: self.allocator.access_time_used(old, now, &self.items),
        };
        self.items.rewrite(old, rewrite, key, value, put, now);
        self.counters.total_items += 1;
        true
    }

    /// Stores a new item, which replaces `old`, if present, in the index. The index must have
    /// capacity. Returns `None` if out of memory; then nothing has changed.
    pub(crate) fn put(
        &mut self,
        request: &Request<'_>,
        old: Option<&Head>,
        put: &Put<'_>,
        now: Instant,
    ) -> Option<Head> {
        if let Some(old) = old {
            self.items.guard(old);
        }
        let placed = self.place(request, put, now);
        if let Some(old) = old {
            self.items.unguard(old);
        }
        if placed.is_none() {
            self.items.drop_content(put.content, &mut self.observers);
        }
        let (item, shape) = placed?;
        if let Some(old) = old {
            let entry = self.items.find_again(request.hash, old.item);
            self.items.remove_found(request.hash, entry, old, &mut self.observers);
        }
        self.items.link(request, item, &shape, put.deadline, &mut self.counters);
        Some(Head::read(self.items.memory(), item))
    }

    /// Allocates chunks for a new item and writes it, not linked yet.
    fn place(
        &mut self,
        request: &Request<'_>,
        put: &Put<'_>,
        now: Instant,
    ) -> Option<(ItemRef, Shape)> {
        let key_bytes = request.key.len();
        let extended = item::extended_mark(put.database, key_bytes);
        let value_bytes = put.content.len();
        let mut shape = self.allocator.shape(
            key_bytes,
            extended,
            value_bytes,
            put.flags,
            put.deadline,
            &self.items,
        );
        let (item, chain) = match put.content {
            Content::Bytes(value) => {
                let (item, chain) =
                    self.allocator.allocate_item(&shape, now, &mut keyspace!(self))?;
                let at = self.write_item(item, &shape, request, put, chain, now);
                if shape.chained {
                    self.items.write_value(item, 0, value);
                } else {
                    self.items.memory_mut()[at..at + value.len()].copy_from_slice(value);
                }
                return Some((item, shape));
            }
            Content::Staged(staged) => {
                let (staged_shape, chain) = self.items.staged_shape(&staged);
                let fits = staged_shape.key_bytes == shape.key_bytes
                    && staged_shape.extensions | HAS_TTL == shape.extensions | HAS_TTL
                    && (staged_shape.has(HAS_TTL) || !shape.has(HAS_TTL));
                if fits {
                    self.items.unstage(&staged);
                    shape = staged_shape;
                    (staged.item, chain)
                } else if staged_shape.chained && shape.chained {
                    // Staged with a different layout than stored: the pieces get another head.
                    let class = self.items.slab().class_for(shape.chunk_bytes());
                    let head = self.allocator.allocate_chunk(class, now, &mut keyspace!(self))?;
                    self.items.unstage(&staged);
                    self.items.slab_mut().free(staged.item);
                    self.items.adopt_pieces(chain, head);
                    (head, chain)
                } else {
                    // The value is copied once more.
                    let (item, chain) =
                        self.allocator.allocate_item(&shape, now, &mut keyspace!(self))?;
                    self.write_item(item, &shape, request, put, chain, now);
                    let spans = self.items.staged_list(&staged);
                    self.items.copy_value(&spans, item, 0);
                    self.items.discard(staged, &mut self.observers);
                    return Some((item, shape));
                }
            }
        };
        self.write_item(item, &shape, request, put, chain, now);
        Some((item, shape))
    }

    /// Writes header, extensions and key of an item. Returns where the key ends, and the value begins
    /// unless it is chained.
    #[inline(always)]
    pub(crate) fn write_item(
        &mut self,
        item: ItemRef,
        shape: &Shape,
        request: &Request<'_>,
        put: &Put<'_>,
        chain: u32,
        now: Instant,
    ) -> usize {
        let key = request.key;
        let accessed = self.allocator.access_time_new(item, request.hash, now, &mut self.items);
        self.items.write_head(item, shape, put, chain, accessed, now);
        let at = item::offset(item) + shape.key_offset();
        let memory = self.items.memory_mut();
        memory[at..at + key.len()].copy_from_slice(key);
        if shape.has(EXTENDED) {
            item::write_extended(memory, at, Key { database: put.database, bytes: key });
        }
        at + key.len()
    }
}
