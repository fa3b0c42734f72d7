//! Scans the items for their sizes, as `redis-cli --bigkeys` does.

use super::Items;
use ringlane_collections::Collection;
use ringlane_memory::item::Head;
use ringlane_types::ValueType;
use ringlane_types::key::Key;
use ringlane_types::time::Instant;

/// A live item with its size.
#[derive(Clone, Copy, Debug)]
pub struct SizedItem<'s> {
    /// The key.
    pub key: Key<'s>,
    /// The value's type.
    pub value_type: ValueType,
    /// Bytes of header, key and value.
    pub bytes: u64,
    /// The number of elements; 1 for a string.
    pub elements: u64,
}

impl Items {
    pub(crate) fn scan_sizes(
        &self,
        cursor: u64,
        count: usize,
        now: Instant,
        mut visit: impl FnMut(SizedItem<'_>),
    ) -> Option<u64> {
        let (memory, view) = (self.slab.memory(), self.view(now));
        self.scan_buckets(cursor, count, |place| {
            let mut seen = 0;
            self.visit_place(place, |head| {
                seen += 1;
                if !view.is_dead(&head) {
                    visit(SizedItem {
                        key: head.full_key(memory),
                        value_type: self.type_of(&head),
                        bytes: head.shape(memory).item_bytes() as u64,
                        elements: self.element_count(&head) as u64,
                    });
                }
            });
            seen
        })
    }

    fn element_count(&self, head: &Head) -> usize {
        let memory = self.slab.memory();
        match head.chain(memory) {
            _ if self.type_of(head) == ValueType::String => 1,
            None => Collection::packed_count(head.unchained_value(memory)),
            Some(chain) => {
                self.chains[chain as usize].collection.as_ref().map_or(0, |large| large.count())
            }
        }
    }
}
