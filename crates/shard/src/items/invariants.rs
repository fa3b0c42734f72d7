//! Checks the invariants that hold between any two calls to a shard.
//!
//! The check is slow, and is meant for tests, the model and the simulation.

use std::collections::{HashMap, HashSet};

use super::Items;
use super::accounting::{Usage, UsageByType};
use crate::{Chain, piece_at};
use ringlane_memory::item::{self, HAS_TTL, Head, Kind};
use ringlane_memory::slab::CLASS_INDEX;
use ringlane_types::hash::KeyHash;
use ringlane_types::request::ItemRef;

impl Items {
    pub(crate) fn check_items(
        &self,
        kept: impl Iterator<Item = ItemRef>,
        has_tombstone: impl Fn(KeyHash) -> bool,
    ) {
        self.slab.check_invariants();
        assert!(
            self.slab.pages_in_use() <= self.slab.page_count(),
            "pages in use are within the memory"
        );
        let memory = self.slab.memory();
        let hash_of = |item| Head::read(memory, item).hash(memory, &self.hash_secret);

        let mut indexed = HashSet::new();
        self.index.check_invariants(memory, hash_of, |item| {
            assert_eq!(item::kind(memory, item), Kind::Item, "the index names items");
            assert!(indexed.insert(item), "an item is in the index once");
        });
        let mut waiting = HashSet::new();
        self.wheel.check_invariants(memory, |item| {
            assert!(indexed.contains(&item), "only indexed items wait for their deadline");
            waiting.insert(item);
        });

        let mut by_epoch = [[0; 16]; 16];
        let mut by_class: HashMap<u8, (u64, u64)> = HashMap::new();
        let mut by_type = UsageByType::default();
        let mut pieces: HashSet<_> = kept.collect();
        for &item in &indexed {
            let head = Head::read(memory, item);
            let shape = head.shape(memory);
            assert!(shape.chunk_bytes() <= self.slab.chunk_bytes_of(item), "the item fits");
            let waits = head.has(HAS_TTL) && !self.deadline_of(&head).is_never();
            assert_eq!(waits, waiting.contains(&item), "in the wheel exactly with a deadline");
            assert!(!has_tombstone(hash_of(item)), "a key has an item or a tombstone");
            if let Some(groups) = self.groups_of(head.database(memory)) {
                let bucket = hash_of(item).bucket_bits() % (1 << 31);
                assert_eq!(groups.next_bucket(bucket, 1 << 31), bucket, "no scan skips an item");
            }
            by_epoch[head.database(memory).index()][head.epoch() as usize] += 1;
            let class = by_class.entry(self.slab.class_of(item)).or_default();
            class.0 += 1;
            class.1 += shape.item_bytes() as u64;
            let usage = Usage { items: 1, bytes: shape.item_bytes() as u64 };
            by_type[self.type_of(&head) as usize].add(&usage);
            self.check_chain(&head, &mut pieces);
        }
        assert_eq!(by_type, self.usage_by_type(), "items by type");
        assert_eq!(by_epoch, self.flush.items, "items by database and epoch");
        for (class, counted) in self.class_counters.iter().enumerate() {
            let (items, bytes) = by_class.get(&(class as u8)).copied().unwrap_or_default();
            assert_eq!((counted.items, counted.item_bytes), (items, bytes), "class {class}");
        }
        self.check_chunks(&indexed, &mut pieces);

        assert_eq!(self.guard, ItemRef(0), "no operation is in progress");
    }

    fn check_chain(&self, head: &Head, pieces: &mut HashSet<ItemRef>) {
        let memory = self.slab.memory();
        let Some(chain) = head.chain(memory) else { return };
        let Chain { spans, collection } = &self.chains[chain as usize];
        let mut bytes: usize = spans.iter().map(|span| span.bytes as usize).sum();
        bytes += collection.as_ref().map_or(0, |collection| collection.bytes());
        assert_eq!(bytes, head.value_bytes(memory), "pieces make up the value");
        let blocks = collection.iter().flat_map(|collection| collection.blocks());
        for piece in spans.iter().map(piece_at).chain(blocks.flat_map(|it| self.slab.chunks_of(it)))
        {
            assert_eq!(item::kind(memory, piece), Kind::Piece);
            assert_eq!(item::piece_head(memory, piece), head.item, "a piece knows its item");
            assert!(pieces.insert(piece), "a piece belongs to one item");
        }
    }

    /// Accounts for every chunk in use.
    fn check_chunks(&self, indexed: &HashSet<ItemRef>, pieces: &mut HashSet<ItemRef>) {
        let memory = self.slab.memory();
        for (item, collection) in &self.removed {
            pieces
                .extend(collection.blocks().flat_map(|it| self.slab.chunks_of(it)).chain([*item]));
        }
        let mut staged_bytes = 0;
        let mut chunks = Vec::new();
        for page in 0..self.slab.page_count() {
            if self.slab.page_class(page) < CLASS_INDEX {
                chunks.extend((0..self.slab.page(page).fresh).map(|c| self.slab.chunk(page, c)));
            }
        }
        for &chunk in &chunks {
            let head = Head::read(memory, chunk);
            match item::kind(memory, chunk) {
                Kind::Free | Kind::Piece => {}
                Kind::Item => {
                    let lingers = self.lingers(chunk);
                    assert!(indexed.contains(&chunk) != lingers, "an item is indexed or lingers");
                    if lingers {
                        self.check_chain(&head, pieces);
                    }
                }
                Kind::Staged => {
                    staged_bytes += head.value_bytes(memory) as u64;
                    if let Some(chain) = head.chain(memory) {
                        // Allocation of the rest may still be in progress.
                        let spans = &self.chains[chain as usize].spans;
                        let bytes: usize = spans.iter().map(|span| span.bytes as usize).sum();
                        assert!(bytes <= head.value_bytes(memory), "no more pieces than announced");
                        pieces.extend(spans.iter().map(piece_at));
                        let arriving = self.chains[chain as usize].collection.iter();
                        pieces.extend(
                            arriving
                                .flat_map(|it| it.blocks())
                                .flat_map(|it| self.slab.chunks_of(it)),
                        );
                    }
                }
            }
        }
        for &chunk in &chunks {
            if item::kind(memory, chunk) == Kind::Piece {
                assert!(pieces.contains(&chunk), "a piece belongs to an item");
            }
        }
        assert_eq!(staged_bytes, self.staged_bytes, "bytes set aside");
    }
}
