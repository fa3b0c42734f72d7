//! Appends or prepends to a chained value (a long value stored in several chunks) without copying
//! the existing bytes.
//!
//! The item stays in place and its chain grows at one end. A short addition is merged with the
//! piece at that end, so two neighbours together are always longer than the longest piece, and a
//! chain has at most twice as many pieces as it needs. A long addition gets its own pieces, and a
//! value that was received straight into slab memory (*staged*) contributes its existing pieces. An
//! item that is being sent must not change, so its value is copied instead.

use super::Allocator;
use crate::items::Items;
use crate::items::linking::Content;
use crate::items::value::SpanList;
use crate::keyspace::Keyspace;
use crate::observers::Observers;
use crate::{Chain, piece_at};
use ringlane_memory::item::{self, Head, PIECE_HEADER_BYTES};
use ringlane_types::request::{ItemRef, Span, Staged};
use ringlane_types::time::Instant;

/// A shorter chain gets a further piece instead of a merged one that rounds badly (see `shaping`).
const TIGHT_PIECES: usize = 32;

impl Allocator {
    /// Prepends or appends `content` to the chained value of `old`. Returns false, with nothing
    /// changed, if that would require a copy.
    pub(crate) fn concat_chained(
        &mut self,
        old: &Head,
        content: Content<'_>,
        front: bool,
        now: Instant,
        keys: &mut Keyspace<'_>,
    ) -> bool {
        let Some(chain) = old.chain(keys.items.memory()) else { return false };
        if keys.items.is_pinned(old.item) {
            return false;
        }
        keys.items.guard(old);
        let joined = self.pieces_joined(chain, content, front, now, keys);
        keys.items.unguard(old);
        let Some(JoinedPieces { pieces, instead_of_edge }) = joined else { return false };
        for span in &pieces {
            item::write_piece(keys.items.memory_mut(), piece_at(span), old.item);
        }
        let spans = &mut keys.items.chain_mut(chain).spans;
        let edge = match (instead_of_edge, front) {
            (false, _) => None,
            (true, true) => Some(spans.remove(0)),
            (true, false) => spans.pop(),
        };
        match front {
            true => drop(spans.splice(0..0, pieces.iter().copied())),
            false => spans.extend_from_slice(&pieces),
        }
        if let Some(edge) = edge.filter(|edge| !pieces.iter().any(|new| new.offset == edge.offset))
        {
            keys.items.slab_mut().free(piece_at(&edge));
        }
        keys.items.label_pieces(chain);
        true
    }

    /// Creates a chain of a short value and the long staged one joined to it. `None` without
    /// memory; then nothing has changed. The chain belongs to `head` from then on.
    pub(crate) fn chain_of_both(
        &mut self,
        old: &Head,
        staged: Staged,
        (front, head): (bool, ItemRef),
        now: Instant,
        keys: &mut Keyspace<'_>,
    ) -> Option<u32> {
        let from = keys.items.value_list(old);
        let bytes = old.value_bytes(keys.items.memory());
        let mut pieces =
            if bytes == 0 { Vec::new() } else { self.allocate_pieces(bytes, now, keys)? };
        keys.items.copy_spans(from.as_slice(), &pieces);
        let staged = keys.items.take_pieces(staged);
        match front {
            true => pieces.splice(0..0, staged).for_each(drop),
            false => pieces.extend(staged),
        }
        let chain = keys.items.add_chain(Chain { spans: pieces, collection: None });
        keys.items.adopt_pieces(chain, head);
        Some(chain)
    }

    /// The filled pieces to add. `None` without memory.
    fn pieces_joined(
        &mut self,
        chain: u32,
        content: Content<'_>,
        front: bool,
        now: Instant,
        keys: &mut Keyspace<'_>,
    ) -> Option<JoinedPieces> {
        if let Content::Staged(staged) = content
            && keys.items.staged_shape(&staged).0.chained
        {
            return Some(JoinedPieces {
                pieces: keys.items.take_pieces(staged),
                instead_of_edge: false,
            });
        }
        let spans = &keys.items.chain(chain).spans;
        let edge = *if front { spans.first() } else { spans.last() }.expect("a chain has pieces");
        let both = edge.bytes as usize + content.len();
        let fits_edge =
            both + PIECE_HEADER_BYTES <= keys.items.slab().chunk_bytes_of(piece_at(&edge));
        let instead_of_edge = fits_edge
            || both <= keys.items.piece_bytes_max()
                && (spans.len() >= TIGHT_PIECES
                    || !self.rounds_badly(both + PIECE_HEADER_BYTES, keys.items));
        let pieces = if !instead_of_edge {
            self.allocate_pieces(content.len(), now, keys)?
        } else if fits_edge {
            vec![Span { bytes: both as u32, ..edge }]
        } else {
            let piece = self.allocate_chunk(
                keys.items.slab().class_for(both + PIECE_HEADER_BYTES),
                now,
                keys,
            )?;
            let offset = (item::offset(piece) + PIECE_HEADER_BYTES) as u64;
            vec![Span { offset, bytes: both as u32 }]
        };
        if instead_of_edge {
            let (at, start) = (pieces[0].offset as usize, edge.offset as usize);
            let edge_at = if front { at + content.len() } else { at };
            if edge_at != start {
                keys.items.memory_mut().copy_within(start..start + edge.bytes as usize, edge_at);
                keys.items.count_copied(edge.bytes as usize);
            }
            let content_at = if front { at } else { at + edge.bytes as usize };
            let place = Span { offset: content_at as u64, bytes: content.len() as u32 };
            copy_content(content, &[place], keys.items, keys.observers);
        } else {
            copy_content(content, &pieces, keys.items, keys.observers);
        }
        Some(JoinedPieces { pieces, instead_of_edge })
    }

    /// Allocates pieces for `bytes` bytes that belong to no item yet. `None` without memory.
    fn allocate_pieces(
        &mut self,
        bytes: usize,
        now: Instant,
        keys: &mut Keyspace<'_>,
    ) -> Option<Vec<Span>> {
        let mut pieces = Vec::new();
        let complete = self.fill_up(&mut pieces, bytes, now, keys);
        pieces.iter().for_each(|span| keys.items.slab_mut().unhold(piece_at(span)));
        if !complete {
            pieces.iter().for_each(|span| {
                keys.items.slab_mut().free(piece_at(span));
            });
            return None;
        }
        Some(pieces)
    }
}

/// Copies a value to its destination; a staged one is freed.
fn copy_content(content: Content<'_>, to: &[Span], items: &mut Items, observers: &mut Observers) {
    match content {
        Content::Bytes(bytes) => {
            let mut rest = bytes;
            for span in to {
                let (part, more) = rest.split_at(span.bytes as usize);
                let start = span.offset as usize;
                items.memory_mut()[start..start + part.len()].copy_from_slice(part);
                rest = more;
            }
        }
        Content::Staged(staged) => {
            let from: SpanList = items.staged_list(&staged);
            items.copy_spans(from.as_slice(), to);
            items.discard(staged, observers);
        }
    }
}

/// The addition to a chain.
struct JoinedPieces {
    pieces: Vec<Span>,
    /// A single piece that replaces the one at the end and includes its bytes.
    instead_of_edge: bool,
}

#[cfg(test)]
mod tests {
    use std::rc::Rc;

    use super::*;
    use crate::{Eviction, Shard, ShardConfig};
    use ringlane_types::hash::HashSecret;
    use ringlane_types::key::Databases;
    use ringlane_types::request::{Body, Get, Operation, Request, Response, Store, StoreMode};
    use ringlane_types::time::Deadline;

    const NOW: Instant = Instant::from_millis(1_700_000_000_000);

    struct Bench {
        shard: Shard,
        /// What the value should be.
        value: Vec<u8>,
    }

    impl Bench {
        /// A shard with one item of `value_bytes` bytes.
        fn new(value_bytes: usize) -> Self {
            let config = ShardConfig {
                memory_bytes: 64 << 20,
                item_bytes_max: 32 << 20,
                eviction: Eviction::Lru,
            };
            let shard = Shard::new(&config, Rc::new(HashSecret::of_seed(7)), 0, 1);
            let mut bench = Bench { shard, value: Vec::new() };
            let value: Vec<u8> = (0..value_bytes).map(|at| (at % 251) as u8).collect();
            bench.execute(Store::set(&value));
            bench.value = value;
            bench
        }

        fn execute(&mut self, store: Store<'_>) {
            let hash = self.shard.hash_key(b"k");
            let request = Request { key: b"k", hash, operation: Operation::Store(store) };
            let response = self.shard.execute(&request, NOW);
            assert!(matches!(response, Response::Stored { .. }), "{response:?}");
        }

        /// Joins `part`, staged or not.
        fn join(&mut self, mode: StoreMode, part: &[u8], staged: bool) {
            let mut store = Store { mode, ..Store::set(part) };
            if staged {
                let bytes = part.len() as u32;
                let staged = self.shard.stage(1, 9, Deadline::NEVER, bytes, NOW).expect("room");
                let mut rest = part;
                for span in self.shard.staged_spans(&staged).collect::<Vec<_>>() {
                    let (part, more) = rest.split_at(span.bytes as usize);
                    let start = span.offset as usize;
                    self.shard.staged_mut(start..start + part.len()).copy_from_slice(part);
                    rest = more;
                }
                store.value = Body::Staged(staged);
            }
            self.execute(store);
            match mode {
                StoreMode::Append => self.value.extend_from_slice(part),
                _ => drop(self.value.splice(0..0, part.iter().copied())),
            }
        }

        fn check(&mut self) -> ItemRef {
            self.shard.check_invariants();
            let hash = self.shard.hash_key(b"k");
            let operation = Operation::Get(Get::default());
            let request = Request { key: b"k", hash, operation };
            let Response::Hit(hit) = self.shard.execute(&request, NOW) else {
                panic!("it is there")
            };
            assert!(hit.value.to_vec() == self.value, "{} bytes", self.value.len());
            hit.item.expect("in this shard")
        }

        fn pieces(&self, item: ItemRef) -> usize {
            let head = Head::read(self.shard.memory(), item);
            self.shard.items.chain(head.chain(self.shard.memory()).expect("chained")).spans.len()
        }
    }

    #[test]
    fn values_of_all_lengths_join_at_both_ends_and_chains_stay_short() {
        for before in [10, 5000, 60_000, 200_000, 300_000] {
            let mut bench = Bench::new(before);
            let piece_bytes = bench.shard.items.piece_bytes_max();
            for (round, bytes) in
                [1, 0, 30_000, 5 << 20, 1, 3, 200_000, 90_000, 1 << 20, 7].into_iter().enumerate()
            {
                let part = vec![b'a' + round as u8; bytes];
                for (mode, staged) in [
                    (StoreMode::Append, false),
                    (StoreMode::Prepend, false),
                    (StoreMode::Append, true),
                    (StoreMode::Prepend, true),
                ] {
                    // More than this would not fit into the limit any more.
                    if bench.value.len() + bytes < 31 << 20 {
                        bench.join(mode, &part, staged);
                    }
                }
                let item = bench.check();
                if bench.value.len() > 2 * piece_bytes {
                    let fewest = bench.value.len() / piece_bytes;
                    assert!(bench.pieces(item) <= 2 * fewest + 3, "{}", bench.pieces(item));
                }
            }
        }
    }

    #[test]
    fn many_short_parts_do_not_make_many_pieces() {
        let mut bench = Bench::new(1 << 20);
        let fewest = bench.value.len() / bench.shard.items.piece_bytes_max();
        for round in 0..3000 {
            let mode = if round % 2 == 0 { StoreMode::Append } else { StoreMode::Prepend };
            bench.join(mode, &[round as u8; 50], round % 7 == 0);
        }
        let item = bench.check();
        assert!(bench.pieces(item) <= 2 * fewest + 3, "{}", bench.pieces(item));
    }

    #[test]
    fn what_is_being_sent_stays_as_it_was_while_its_item_grows() {
        let mut bench = Bench::new(1 << 20);
        let item = bench.check();
        bench.shard.pin(item);
        let sent: Vec<_> = match bench.shard.items.pinned_value(item) {
            ringlane_types::request::Value::Chained(chained) => chained.spans.to_vec(),
            ringlane_types::request::Value::Whole(_) => unreachable!("it is long"),
        };
        let before = bench.value.clone();
        for round in 0..30 {
            let mode = if round % 3 == 0 { StoreMode::Append } else { StoreMode::Prepend };
            bench.join(mode, &[round as u8; 50], round % 7 == 0);
        }
        bench.join(StoreMode::Append, &vec![7; 1 << 20], true);
        bench.check();
        let memory = bench.shard.memory();
        let still: Vec<u8> = sent.iter().flat_map(|span| &memory[span.range()]).copied().collect();
        assert!(still == before, "the client reads what it asked for");
        bench.shard.unpin(item);
        bench.check();
        bench.shard.flush(Databases::ALL);
        while bench.shard.maintain(NOW, 1000) {}
        bench.shard.check_invariants();
        assert_eq!(bench.shard.gauges().chunk_bytes, 0);
    }
}
