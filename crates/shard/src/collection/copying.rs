//! Copies a whole collection to another key, reading or storing it in a single request.

use super::chunks::chunks;
use crate::Shard;
use crate::keyspace::keyspace;
use ringlane_collections::Collection;
use ringlane_types::call::Call;
use ringlane_types::data::{DataWriter, EncodedResp};
use ringlane_types::request::{ItemRef, Request, Response};
use ringlane_types::time::{Deadline, Instant};
use ringlane_types::{ValueType, limit_errors};

/// A collection up to this length can be copied at once, however low the item size limit is.
const COPIED_BYTES_MIN: usize = 8 << 20;
/// The longest collection that is copied at once, if the caller can copy in pieces.
const SHORT_COPY_BYTES_MAX: usize = 64 << 10;
const TOO_LARGE: &[u8] = limit_errors::LONG_COPY;

impl Shard {
    /// Replies with a copy of a collection and its deadline, or with null if the key holds no
    /// collection. If the call has an argument, a long collection yields only its size in bytes.
    pub(crate) fn copy_out(
        &mut self,
        request: &Request<'_>,
        call: &Call<'_>,
        now: Instant,
    ) -> Response<'_> {
        let most = if call.arguments.0.is_empty() { usize::MAX } else { SHORT_COPY_BYTES_MAX };
        let bytes_max = self.collections.reply_bytes_max(&self.items).max(COPIED_BYTES_MIN);
        let found = self.find_settled(request, now).ok();
        let mut reply = std::mem::take(&mut self.scratch.reply);
        reply.clear();
        match found.filter(|(_, head)| self.items.type_of(head) != ValueType::String) {
            None => DataWriter(&mut reply).null(),
            Some((_, head)) if head.value_bytes(self.items.memory()) > most => {
                DataWriter(&mut reply).integer(head.value_bytes(self.items.memory()) as i64);
            }
            Some((_, head)) if head.value_bytes(self.items.memory()) > bytes_max => {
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
                collection.copy_to(&chunks!(self, head.item, now), &mut copy);
                DataWriter(&mut reply).bytes(&copy);
                self.return_collection(request, found, collection, false, now);
            }
        }
        self.scratch.reply = reply;
        Response::Data(EncodedResp(&self.scratch.reply))
    }

    /// Stores a copy, replacing any existing value.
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
}
