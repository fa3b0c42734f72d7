//! Read-only queries: the elements that a key holds for blocked clients (such as BLPOP), and the
//! maximum element size.

use crate::Shard;
use ringlane_collections::{Collection, Pace};
use ringlane_types::ValueType;
use ringlane_types::data::{DataWriter, EncodedResp};
use ringlane_types::hash::KeyHash;
use ringlane_types::request::Response;
use ringlane_types::time::Instant;

impl Shard {
    /// Replies with the maximum length of an element.
    #[cold]
    pub(crate) fn reply_element_bytes_max(&mut self, now: Instant) -> Response<'_> {
        let bytes = self.collection_context(Pace::Whole, now).element_bytes_max;
        self.scratch.reply.clear();
        DataWriter(&mut self.scratch.reply).integer(bytes as i64);
        Response::Data(EncodedResp(&self.scratch.reply))
    }

    /// The type of a key's collection and the number of its elements. It changes nothing, and counts as no use.
    pub fn stock(&self, key: &[u8], hash: KeyHash, now: Instant) -> Option<(ValueType, usize)> {
        let (_, head) = self.find_any(key, hash)?;
        let value_type = self.type_of(&head);
        if value_type == ValueType::String
            || !self.flush.is_present(&head)
            || self.deadline_of(&head).is_past(now)
        {
            return None;
        }
        let memory = self.slab.memory();
        let count = match head.chain(memory) {
            Some(chain) => self.chains[chain as usize].collection.as_ref()?.count(),
            None => Collection::packed_count(&memory[head.value_offset(memory)..]),
        };
        Some((value_type, count))
    }
}
