//! Memory usage statistics: exact totals per value type, and a scan that reports the size of each
//! item.
//!
//! Only collections are counted as they are added and removed. The total for strings is the
//! remainder, so storing a string costs only a check of its type mark.

use super::Shard;
use super::item::Head;
use ringlane_collections::Collection;
use ringlane_types::ValueType;
use ringlane_types::counters;
use ringlane_types::key::Key;
use ringlane_types::request::ItemRef;
use ringlane_types::time::Instant;

counters! {
    /// Some items together.
    pub struct Usage {
        /// How many they are.
        items,
        /// Their headers, keys and values.
        bytes,
    }
}

/// A [`Usage`] for each of [`ValueType::ALL`].
pub type UsageByType = [Usage; ValueType::ALL.len()];

/// A live item with its size.
#[derive(Clone, Copy, Debug)]
pub struct SizedItem<'s> {
    /// Its key.
    pub key: Key<'s>,
    /// The kind of its value.
    pub value_type: ValueType,
    /// Its header, key and value.
    pub bytes: u64,
    /// The elements of its value; a string is one.
    pub elements: u64,
}

impl Shard {
    /// The items of each type, including those that are flushed or expired and not reclaimed yet.
    pub fn usage_by_type(&self) -> UsageByType {
        let mut all = self.collection_usage.clone();
        let (strings, collections) = all.split_first_mut().expect("strings come first");
        for class in &self.class_counters {
            strings.add(&Usage { items: class.items, bytes: class.item_bytes });
        }
        for usage in collections {
            strings.items -= usage.items;
            strings.bytes -= usage.bytes;
        }
        all
    }

    /// Notes that an item has come, gone or changed its length, if it is a collection.
    #[cold]
    pub(super) fn count_collection(&mut self, item: ItemRef, items: i64, bytes: i64) {
        let value_type = self.type_of(&Head::read(self.slab.memory(), item));
        if value_type != ValueType::String {
            let usage = &mut self.collection_usage[value_type as usize];
            usage.items = usage.items.wrapping_add_signed(items);
            usage.bytes = usage.bytes.wrapping_add_signed(bytes);
        }
    }

    /// Shows the live ones of about `count` items from `cursor` on, as [`Shard::scan_records`] does, and returns where to go
    /// on. It is no use of them.
    pub fn scan_sizes(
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
            None => Collection::packed_count(
                &memory[head.value_offset(memory)..][..head.value_bytes(memory)],
            ),
            Some(chain) => {
                self.chains[chain as usize].collection.as_ref().map_or(0, |large| large.count())
            }
        }
    }
}
