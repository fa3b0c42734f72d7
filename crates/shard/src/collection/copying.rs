//! Copies a collection to another key, block by block. A request reads or stores all of it, or on a
//! standalone node one piece.

use super::chunks::chunks;
use crate::Shard;
use crate::keyspace::keyspace;
use ringlane_collections::Collection;
use ringlane_memory::index::Entry;
use ringlane_memory::item::Head;
use ringlane_types::call::{Call, integer};
use ringlane_types::data::{DataWriter, EncodedResp};
use ringlane_types::request::{ItemRef, Request, Response};
use ringlane_types::time::{Deadline, Instant};
use ringlane_types::{ValueType, limit_errors};

/// A collection up to this length can be copied at once, however low the item size limit is.
const COPIED_BYTES_MIN: usize = 8 << 20;
/// The longest collection that is copied at once if the caller can copy in pieces, and the size of
/// a piece.
const SHORT_COPY_BYTES_MAX: usize = 64 << 10;
/// Copied bytes that cost as much as moving an item.
const BYTES_PER_WORK: usize = 1 << 10;
const TOO_LARGE: &[u8] = limit_errors::LONG_COPY;

impl Shard {
    /// Replies with a copy of a collection and its deadline, or with null if the key holds no
    /// collection.
    ///
    /// An argument is the number of a block. The reply is then the piece that begins there, followed by
    /// the number for the next piece, if any. Replicas hash differently, so in a replicated shard a
    /// long collection yields only its size in bytes.
    pub(crate) fn copy_out(
        &mut self,
        request: &Request<'_>,
        call: &Call<'_>,
        now: Instant,
    ) -> Response<'_> {
        let first = { call.arguments }.next().map(|it| integer(it).unwrap_or(0) as usize);
        let most = if first.is_some() { SHORT_COPY_BYTES_MAX } else { usize::MAX };
        let is_whole = first.is_none() || self.versions.has_tombstones();
        let bytes_max = self.collections.reply_bytes_max(&self.items).max(COPIED_BYTES_MIN);
        let found = self.find_settled(request, now).ok();
        if !is_whole && found.is_some_and(|(_, head)| self.fills_half_the_pool(&head)) {
            return Response::OutOfMemory;
        }
        let mut reply = std::mem::take(&mut self.scratch.reply);
        reply.clear();
        match found.filter(|(_, head)| self.items.type_of(head) != ValueType::String) {
            None => DataWriter(&mut reply).null(),
            Some((_, head)) if is_whole && head.value_bytes(self.items.memory()) > most => {
                DataWriter(&mut reply).integer(head.value_bytes(self.items.memory()) as i64);
            }
            Some((_, head)) if is_whole && head.value_bytes(self.items.memory()) > bytes_max => {
                reply.extend_from_slice(TOO_LARGE);
            }
            Some((_, head)) => {
                let deadline = self.items.deadline_of(&head).as_millis();
                let mut copy = deadline.to_le_bytes().to_vec();
                let mut collection = self.collections.take_collection(
                    Some(head),
                    self.items.type_of(&head),
                    &mut self.items,
                );
                let (first, most) = (first.unwrap_or(0), if is_whole { usize::MAX } else { most });
                let next =
                    collection.copy_to(first, most, &chunks!(self, head.item, now), &mut copy);
                self.collections.read_bytes.take();
                self.items.add_work((copy.len() / BYTES_PER_WORK) as u32);
                DataWriter(&mut reply).bytes(&copy);
                next.into_iter().for_each(|next| DataWriter(&mut reply).integer(next as i64));
                self.return_collection(request, found, collection, false, now);
            }
        }
        self.scratch.reply = reply;
        Response::Data(EncodedResp(&self.scratch.reply))
    }

    /// Whether no copy of an item can fit, so that nothing should be evicted for one.
    fn fills_half_the_pool(&self, head: &Head) -> bool {
        let slab = self.items.slab();
        let pool_bytes = slab.loan().map(|loan| loan.pool.total() as usize * slab.page_bytes());
        pool_bytes.is_some_and(|bytes| 2 * head.value_bytes(self.items.memory()) > bytes)
    }

    /// Stores a copy, replacing any existing value. With a second argument, adds a further piece.
    pub(crate) fn copy_in(
        &mut self,
        request: &Request<'_>,
        call: &Call<'_>,
        now: Instant,
    ) -> Response<'_> {
        if !self.allocator.make_index_space(request.hash, now, &mut keyspace!(self)) {
            return Response::OutOfMemory;
        }
        let found = self.find_settled(request, now).ok();
        let copy = { call.arguments }.next().expect("a copy");
        let (deadline, copy) = copy.split_first_chunk().expect("it begins with its deadline");
        self.items.add_work((copy.len() / BYTES_PER_WORK) as u32);
        if { call.arguments }.nth(1).is_some() {
            return self.add_copied_piece(request, found, copy, now);
        }
        if let Some((_, head)) = &found {
            self.items.guard(head);
        }
        self.items.set_working(true);
        let mut chunks = chunks!(self, ItemRef(0), now);
        let collection = Collection::from_copy(copy, &mut chunks);
        chunks.finish();
        self.items.set_working(false);
        if let Some((_, head)) = &found {
            self.items.unguard(head);
        }
        let Some(collection) = collection else { return Response::OutOfMemory };
        if let Some((_, head)) = &found {
            // The allocations may have moved the entry.
            self.items.remove_found(
                request.hash,
                self.items.find_again(request.hash, head.item),
                head,
                &mut self.observers,
            );
        }
        if !self.return_collection(request, None, Box::new(collection), true, now) {
            return Response::OutOfMemory;
        }
        let deadline = Deadline::from_millis(u64::from_le_bytes(*deadline));
        let (_, head) = self.find_settled(request, now).expect("it was just stored");
        if deadline != self.items.deadline_of(&head) {
            self.allocator.set_deadline(request.hash, &head, deadline, now, &mut keyspace!(self));
        }
        Response::Stored { cas: head.version, value_bytes: 0 }
    }

    fn add_copied_piece(
        &mut self,
        request: &Request<'_>,
        found: Option<(Entry, Head)>,
        piece: &[u8],
        now: Instant,
    ) -> Response<'static> {
        let Some((_, head)) = found else { return Response::OutOfMemory };
        let value_type = self.items.type_of(&head);
        let mut collection =
            self.collections.take_collection(found.map(|it| it.1), value_type, &mut self.items);
        let blocks_before = collection.element_blocks().len();
        self.items.guard(&head);
        self.items.set_working(true);
        let mut chunks = chunks!(self, head.item, now);
        let fits = collection.append_copy(piece, &mut chunks);
        chunks.finish();
        self.items.set_working(false);
        self.items.unguard(&head);
        self.return_collection(request, found, collection, true, now);
        self.observers.journal_blocks(request, &head, blocks_before, &self.items);
        if fits { Response::Stored { cas: 0, value_bytes: 0 } } else { Response::OutOfMemory }
    }
}
