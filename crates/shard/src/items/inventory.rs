//! Warm restart: scans the memory that the previous process left in a consistent state, to find
//! which slab chunks hold items, and which item owns each piece of a long value.
//!
//! The scan relies only on the restart metadata. It hashes no key, uses no slab class and does not
//! write to the memory, so it also works for a release with a different layout. Each function
//! returns `None` if it finds inconsistent data.

use std::collections::BTreeSet;

use super::Items;
use crate::Chain;
use ringlane_collections::{BlockId, BlockLabel, Collection};
use ringlane_memory::index::Index;
use ringlane_memory::item::{self, HEAD_BYTES_MAX, HEADER_BYTES, Head, Kind, PIECE_HEADER_BYTES};
use ringlane_memory::prefetch::prefetch;
use ringlane_memory::restart_metadata::{PageRole, RestartMetadata, Word};
use ringlane_memory::slab::long_blocks::{
    self, ANCHOR_BYTES, ORDINARY_CHUNK_BYTES_MIN, PART_HEADER_BYTES, next_part,
};
use ringlane_types::request::{ItemRef, Span};
use ringlane_types::{Memory, ValueType};

/// How many chunks ahead a scan prefetches headers.
const CHUNKS_AHEAD: usize = 12;
/// Minimum length of a chained value. The memory size divided by this bounds chain numbers.
pub(crate) const CHAINED_BYTES_MIN: usize = 512;

/// A set of chunks: a bit for each.
#[derive(Clone)]
pub(crate) struct ChunkSet {
    page_shift: u32,
    /// For each page the size of its chunks, 0 if it has none, and its first bit.
    pages: Vec<(u32, usize)>,
    bits: Vec<u64>,
}

impl ChunkSet {
    /// Returns an empty set for the pages listed in the restart metadata.
    fn new(restart_metadata: &RestartMetadata) -> Option<Self> {
        let page_shift = restart_metadata.get(Word::PageShift) as u32;
        let mut pages = Vec::new();
        let mut count = 0;
        for (_, role) in restart_metadata.pages() {
            let PageRole::Chunks { bytes, .. } = role else {
                pages.push((0, count));
                continue;
            };
            (bytes as usize > HEADER_BYTES && bytes.is_multiple_of(8)).then_some(())?;
            pages.push((bytes, count));
            count += (1 << page_shift) / bytes as usize;
        }
        Some(Self { page_shift, pages, bits: vec![0; count.div_ceil(64)] })
    }

    /// The size and the bit of the chunk that begins at `chunk`.
    #[inline]
    fn find(&self, chunk: ItemRef) -> Option<(usize, usize)> {
        let at = item::offset(chunk);
        let (bytes, first) = *self.pages.get(at >> self.page_shift)?;
        let within = at as u32 & ((1 << self.page_shift) - 1);
        let number = within.checked_div(bytes)?;
        let is_chunk = number * bytes == within && bytes <= (1 << self.page_shift) - within;
        is_chunk.then_some((bytes as usize, first + number as usize))
    }

    /// The size of a chunk that the inventory has found.
    pub(super) fn bytes_of(&self, chunk: ItemRef) -> usize {
        self.find(chunk).expect("the chunk was checked").0
    }

    #[inline]
    fn has_bit(&self, bit: usize) -> bool {
        self.bits[bit / 64] >> (bit % 64) & 1 == 1
    }

    /// Adds a chunk; `None` if invalid or present.
    #[inline]
    fn insert(&mut self, chunk: ItemRef) -> Option<()> {
        let (_, bit) = self.find(chunk).filter(|(_, bit)| !self.has_bit(*bit))?;
        self.bits[bit / 64] |= 1 << (bit % 64);
        Some(())
    }

    /// The number of pages.
    pub(crate) fn page_count(&self) -> u32 {
        self.pages.len() as u32
    }

    /// The size of the chunks of a page; 0 if it has none.
    pub(crate) fn chunk_bytes(&self, page: u32) -> u32 {
        self.pages[page as usize].0
    }

    /// A page's byte range.
    pub(crate) fn bounds(&self, page: u32) -> std::ops::Range<usize> {
        (page as usize) << self.page_shift..(page as usize + 1) << self.page_shift
    }

    /// Iterates over a page's chunks up to its last member, with whether each is in the set.
    pub(crate) fn chunks(&self, page: u32) -> impl Iterator<Item = (ItemRef, bool)> {
        let (bytes, first) = self.pages[page as usize];
        let start = self.bounds(page).start;
        let all = (1u32 << self.page_shift).checked_div(bytes).unwrap_or(0) as usize;
        let count =
            (0..all).rfind(|number| self.has_bit(first + number)).map_or(0, |last| last + 1);
        let chunk = move |number| item::item_at(start + number * bytes as usize);
        (0..count).map(move |number| (chunk(number), self.has_bit(first + number)))
    }
}

/// Prefetches a chunk that a scan reaches soon after `chunk`.
#[inline]
pub(crate) fn look_ahead(memory: &Memory, chunk: ItemRef, chunk_bytes: u32) {
    prefetch(memory, item::offset(chunk) + CHUNKS_AHEAD * chunk_bytes as usize);
}

/// Returns the header at `item`, if it is a valid item that fits in `chunk_bytes`.
#[inline]
pub(crate) fn sound_head(memory: &Memory, item: ItemRef, chunk_bytes: usize) -> Option<Head> {
    (item::offset(item) + HEAD_BYTES_MAX < memory.len()).then_some(())?;
    let head = Head::read(memory, item);
    (head.is_possible() && head.shape(memory).chunk_bytes() <= chunk_bytes).then_some(head)
}

impl Items {
    /// Restores the index pages, the wheel's time and the flush state from the restart metadata.
    /// Returns an empty chunk set for the listed pages.
    pub(super) fn read_roots(&mut self) -> Option<ChunkSet> {
        let restart_metadata = self.slab.restart_metadata.as_ref()?;
        let chunks = ChunkSet::new(restart_metadata)?;
        let mut segments = Vec::new();
        let mut overflow = Vec::new();
        for (number, role) in restart_metadata.pages() {
            match role {
                PageRole::Segment(place) => segments.push((place, chunks.bounds(number).start)),
                PageRole::Overflow => overflow.push(chunks.bounds(number).start),
                PageRole::Free | PageRole::Chunks { .. } => {}
            }
        }
        segments.sort_unstable();
        let segments =
            (0..).zip(segments).map(|(due, (place, start))| (due == place).then_some(start));
        let segments = segments.collect::<Option<_>>()?;
        let buckets = restart_metadata.get(Word::Buckets);
        self.index =
            Index::found(segments, overflow, chunks.bounds(0).len(), buckets.try_into().ok()?)?;
        self.wheel.begin_at(restart_metadata.get(Word::Tick));
        self.flush.take_roots((0..).map(|number| restart_metadata.get_nth(Word::Flush, number)))?;
        Some(chunks)
    }

    /// Finds all item and piece chunks, and rebuilds the chains. Also returns the unused overflow
    /// lines.
    pub(crate) fn inventory(&mut self) -> Option<(ChunkSet, Vec<usize>)> {
        let mut live = self.read_roots()?;
        let lines = self.index.inventory(self.slab.memory(), |item| live.insert(item))?;
        let pieces = self.gather_chains(&live, |bit| live.has_bit(bit))?;
        pieces.into_iter().try_for_each(|(_, piece)| live.insert(piece))?;
        Some((live, lines))
    }

    /// Rebuilds the chains of the items whose bits pass `is_live`. Returns `(item, piece)` pairs.
    pub(super) fn gather_chains(
        &mut self,
        chunks: &ChunkSet,
        is_live: impl Fn(usize) -> bool,
    ) -> Option<Vec<(ItemRef, ItemRef)>> {
        let memory = self.slab.memory();
        let mut pieces = Vec::new();
        for (page, role) in self.slab.restart_metadata.as_ref()?.pages() {
            let PageRole::Chunks { bytes, piece_bound } = role else { continue };
            let starts = chunks.bounds(page).step_by(bytes as usize).take(piece_bound as usize);
            for chunk in starts.map(item::item_at) {
                look_ahead(memory, chunk, bytes);
                let owner = item::piece_head(memory, chunk);
                if item::kind(memory, chunk) == Kind::Piece
                    && chunks.find(owner).is_some_and(|(_, bit)| is_live(bit))
                {
                    pieces.push((owner, chunk));
                }
            }
        }
        pieces.sort_unstable_by_key(|(owner, _)| owner.0);
        let of_items = || pieces.chunk_by(|one, other| one.0 == other.0);
        let chains = of_items().map(|pieces| chain_of(memory, chunks, pieces));
        self.chains = chains.collect::<Option<_>>()?;
        (self.chains.len() == of_items().count()).then_some(pieces)
    }
}

/// The chain that the pieces of one item make up, with its number.
fn chain_of(
    memory: &Memory,
    chunks: &ChunkSet,
    pieces: &[(ItemRef, ItemRef)],
) -> Option<(usize, Chain)> {
    let head = sound_head(memory, pieces[0].0, chunks.find(pieces[0].0)?.0)?;
    let number = head.chain(memory)? as usize;
    let is_string = head.value_type(memory) == ValueType::String;
    let is_anchor =
        |piece| !is_string && chunks.find(piece).is_some_and(|it| it.0 < ORDINARY_CHUNK_BYTES_MIN);
    let mut blocks: BTreeSet<ItemRef> = pieces.iter().map(|(_, piece)| *piece).collect();
    for &(_, anchor) in pieces.iter().filter(|(_, piece)| is_anchor(*piece)) {
        remove_parts(memory, chunks, anchor, &mut blocks)?;
    }
    let labelled = |&piece: &ItemRef| {
        let mut label = item::label(memory, piece);
        let mut capacity = chunks.find(piece)?.0 - PIECE_HEADER_BYTES;
        if is_anchor(piece) {
            label.bytes = long_blocks::used_bytes(memory, piece);
            capacity = long_blocks::capacity(memory, piece);
        }
        (label.bytes as usize <= capacity).then_some((BlockId(piece.0), label))
    };
    let mut labelled = blocks.iter().map(labelled).collect::<Option<Vec<_>>>()?;
    let start = |BlockId(block)| {
        let first = is_anchor(ItemRef(block)).then(|| next_part(memory, ItemRef(block)));
        match first.flatten() {
            Some(part) => item::offset(part) + PART_HEADER_BYTES,
            None => item::offset(ItemRef(block)) + PIECE_HEADER_BYTES,
        }
    };
    let mut chain = Chain::default();
    let bytes = match head.value_type(memory) {
        ValueType::String => {
            let span = |(id, label): (_, BlockLabel)| Span {
                offset: start(id) as u64,
                bytes: label.bytes,
            };
            BlockLabel::follow(&mut labelled, |piece| chain.spans.push(span(piece)))?;
            chain.spans.iter().map(|span| span.bytes as usize).sum()
        }
        value_type => {
            let collection = Collection::from_labels(value_type, &mut labelled, |id| {
                &memory[start(id)..memory.len()]
            })?;
            chain.collection.insert(Box::new(collection)).bytes().min(u32::MAX as usize)
        }
    };
    let is_sound = bytes == head.value_bytes(memory) && number <= memory.len() / CHAINED_BYTES_MIN;
    is_sound.then_some((number, chain))
}

/// Removes the parts of a long block from `pieces`. `None` if any is missing.
fn remove_parts(
    memory: &Memory,
    chunks: &ChunkSet,
    anchor: ItemRef,
    pieces: &mut BTreeSet<ItemRef>,
) -> Option<()> {
    let mut last = anchor;
    let mut bytes = 0;
    (chunks.find(anchor)?.0 >= ANCHOR_BYTES).then_some(())?;
    while let Some(part) = next_part(memory, last) {
        pieces.remove(&part).then_some(())?;
        bytes = bytes + chunks.find(part)?.0 - PART_HEADER_BYTES;
        last = part;
    }
    (1..=bytes).contains(&long_blocks::capacity(memory, anchor)).then_some(())
}
