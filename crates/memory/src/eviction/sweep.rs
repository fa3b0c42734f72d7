//! A clock hand that sweeps the pages of a slab class and selects the items that rank lowest in an
//! eviction policy's order.
//!
//! The hand visits the chunks of a class in address order and evicts items that precede a *cutoff*
//! in the policy's [`Order`]. The cutoff is a quantile of randomly sampled items, updated as
//! evictions proceed. A sweep that finds no item before the cutoff within [`SCAN_MAX`] items takes
//! the lowest-ranked item that it saw. A victim therefore comes from about the lowest sixteenth of
//! its class, and every item has time to move in the order between two visits of the hand.
//!
//! Rejected alternatives: linked lists (8 bytes per item and three cache lines written per hit),
//! and sampling a few random items per eviction (one cache miss per sample, and a wider spread of
//! victims). The cutoff is not derived from the sweep itself: after a bulk load, neighbours in
//! memory are alike, so a local sample would be misleading.

use arrayvec::ArrayVec;

use super::{ChunkState, EvictionView};
use crate::item::Head;
use crate::slab::{self, Slab};
use ringlane_types::Memory;
use ringlane_types::request::ItemRef;

/// Maximum items examined for one victim.
pub(super) const SCAN_MAX: u32 = 32;
/// Maximum additional pieces skipped, of items already examined.
const SKIPS_MAX: u32 = 2048;
/// Items remembered per class.
const SAMPLES: usize = 128;
/// The cutoff's position among the sorted [`SAMPLES`].
const CUTOFF_RANK: usize = 8;
/// One in this many evictions also samples a random item, at the cost of a cache miss.
const SAMPLE_EVERY: u32 = 2;
/// Evictions between two updates of the cutoff.
const RENEW_EVERY: u32 = 64;

/// The rank of items evicted last.
pub(super) const LAST: u64 = u64::MAX;

/// The order of eviction.
pub trait Order: Default {
    /// The item's rank: the lowest is evicted first. It must not depend on the current time, so
    /// that ranks of different times can be compared. [`LAST`] is evicted only if nothing else is
    /// found.
    fn place(&self, view: &EvictionView<'_>, head: &Head) -> u64;
}

/// Evicts from the lower end of an order, per slab class.
pub struct Sweep<O> {
    classes: Vec<Class>,
    random: Random,
    order: O,
}

#[derive(Default)]
struct Class {
    hand: Hand,
    /// Ranks of sampled items; empty until the first eviction.
    samples: Vec<u64>,
    next_sample: usize,
    evictions: u32,
    /// Items at or before this rank are evicted.
    cutoff: u64,
}

impl<O: Order> Sweep<O> {
    pub(super) fn new(class_count: usize, seed: u64) -> Self {
        Self {
            classes: (0..class_count).map(|_| Class::default()).collect(),
            random: Random::new(seed),
            order: O::default(),
        }
    }

    /// Evicts in another order from now on.
    pub(super) fn reorder(&mut self, order: O) {
        self.order = order;
        self.classes.iter_mut().for_each(|class| class.samples.clear());
    }

    pub(super) fn order(&self) -> &O {
        &self.order
    }

    pub(super) fn victim(&mut self, view: &EvictionView<'_>, class: u8) -> Option<Head> {
        if view.slab.classes[class as usize].pages.is_empty() {
            return None;
        }
        self.sample(view, class);
        let state = &mut self.classes[class as usize];
        let mut first: Option<(u64, Head)> = None;
        // Free chunks and held items count too, so that a victim is found in bounded time unless
        // there is none: then the whole class is visited once.
        let mut seen = 0;
        let mut round = state.hand.round(view, class);
        let mut owners = Owners::default();
        while let Some(chunk) = round.next() {
            match view.chunk_state(chunk) {
                ChunkState::Unevictable => continue,
                ChunkState::Dead(head) => return Some(head),
                ChunkState::Live(head) if owners.skips(chunk, &head, &mut round) => continue,
                ChunkState::Live(head) => {
                    let place = self.order.place(view, &head);
                    if place <= state.cutoff && place != LAST {
                        return Some(head);
                    }
                    if first.is_none_or(|(lowest, _)| place < lowest) {
                        first = Some((place, head));
                    }
                }
            }
            seen += 1;
            if seen >= SCAN_MAX {
                break;
            }
        }
        let mut first = first?;
        // Neighbours are alike, and a victim of several chunks is worth the cache misses of a wider search.
        if first.1.chain(view.slab.memory()).is_some() {
            for _ in 0..SCAN_MAX {
                if let Some(ChunkState::Live(head)) = self.random.item(view, class) {
                    let other = (self.order.place(view, &head), head);
                    first = std::cmp::min_by_key(first, other, |(place, _)| *place);
                }
            }
        }
        Some(first.1)
    }

    /// The current cutoff of `class`.
    pub(super) fn cutoff(&mut self, view: &EvictionView<'_>, class: u8) -> u64 {
        self.sample(view, class);
        self.classes[class as usize].cutoff
    }

    /// Occasionally samples a random item of `class` (many the first time) and updates the cutoff.
    fn sample(&mut self, view: &EvictionView<'_>, class: u8) {
        let state = &mut self.classes[class as usize];
        let first = state.samples.is_empty();
        state.evictions = state.evictions.wrapping_add(1);
        if !first && !state.evictions.is_multiple_of(SAMPLE_EVERY) {
            return;
        }
        if first {
            state.samples = vec![LAST; SAMPLES];
        }
        for _ in 0..if first { SAMPLES } else { 1 } {
            match self.random.item(view, class) {
                None => return,
                Some(ChunkState::Live(head)) => {
                    state.samples[state.next_sample] = self.order.place(view, &head);
                    state.next_sample = (state.next_sample + 1) % SAMPLES;
                }
                Some(_) => {}
            }
        }
        if first || state.evictions.is_multiple_of(RENEW_EVERY) {
            let mut places = [0; SAMPLES];
            places.copy_from_slice(&state.samples);
            let (_, place, _) = places.select_nth_unstable(CUTOFF_RANK);
            state.cutoff = *place;
        }
    }
}

/// The position of a sweep over a class.
#[derive(Clone, Copy, Default)]
pub(super) struct Hand {
    /// Position in the class's page list, and the next chunk number there.
    page: usize,
    chunk: u32,
}

impl Hand {
    /// Iterates once over the chunks of `class`, advancing the hand.
    #[inline]
    pub(super) fn round<'a>(&'a mut self, view: &EvictionView<'a>, class: u8) -> Round<'a> {
        let class = &view.slab.classes[class as usize];
        let mut round = Round {
            hand: self,
            slab: view.slab,
            class,
            next: 0,
            left: 0,
            end: 0,
            pages_left: class.pages.len(),
        };
        round.enter_page();
        round
    }

    /// The next evictable item; `None` if a whole round finds none.
    pub(super) fn next_item(&mut self, view: &EvictionView<'_>, class: u8) -> Option<Head> {
        self.round(view, class).find_map(|chunk| match view.chunk_state(chunk) {
            ChunkState::Unevictable => None,
            ChunkState::Dead(head) | ChunkState::Live(head) => Some(head),
        })
    }
}

/// One revolution of a hand.
pub(super) struct Round<'a> {
    hand: &'a mut Hand,
    slab: &'a Slab,
    class: &'a slab::Class,
    /// The next chunk, the chunks left in its page, and the page's total. Until the round ends,
    /// `hand.chunk` stays at the first chunk visited in the page.
    next: u32,
    left: u32,
    end: u32,
    /// Pages to enter until each has been visited to its end.
    pages_left: usize,
}

impl Round<'_> {
    /// Continues where the hand is, in a page that may have been replaced since.
    fn enter_page(&mut self) {
        if let Some(&page) = self.class.pages.get(self.hand.page) {
            self.next = self.slab.chunk(page, self.hand.chunk).0;
            self.end = self.slab.page(page).fresh;
            self.left = self.end.saturating_sub(self.hand.chunk);
        }
    }
}

/// The items whose pieces a victim search has seen. Each is ranked once: a collection's blocks are
/// adjacent, and a search that saw nothing else would evict it however hot it is.
#[derive(Default)]
pub(super) struct Owners {
    met: ArrayVec<ItemRef, { SCAN_MAX as usize }>,
    skips: u32,
}

impl Owners {
    /// Whether `chunk` is a piece of an item already ranked. If so, the hand skips ahead, further
    /// each time.
    #[inline]
    pub(super) fn skips(&mut self, chunk: ItemRef, owner: &Head, round: &mut Round<'_>) -> bool {
        if chunk == owner.item || self.skips == SKIPS_MAX {
            return false;
        }
        if !self.met.contains(&owner.item) {
            self.met.push(owner.item);
            return false;
        }
        round.advance(round.left.min(self.skips / 8));
        self.skips += 1;
        true
    }
}

/// Chunks that follow each other in memory.
pub(super) struct Chunks<'a> {
    pub(super) memory: &'a Memory,
    pub(super) first: ItemRef,
    pub(super) chunk_bytes: usize,
    pub(super) count: u32,
}

impl<'a> Round<'a> {
    /// The chunks from here to the end of a page, at least one; `None` at the end of the round.
    #[inline]
    pub(super) fn rest_of_page(&mut self) -> Option<Chunks<'a>> {
        self.find_chunk()?;
        let first = ItemRef(self.next);
        let chunk_bytes = self.class.chunk_bytes as usize;
        Some(Chunks { memory: self.slab.memory(), first, chunk_bytes, count: self.left })
    }

    /// Skips `count` chunks of this page.
    #[inline]
    pub(super) fn advance(&mut self, count: u32) {
        self.left -= count;
        self.next += count * (self.class.chunk_bytes >> 3);
    }

    /// Enters the next page if there is nothing left in this one. `None` at the end of the round.
    #[inline]
    fn find_chunk(&mut self) -> Option<()> {
        while self.left == 0 {
            self.pages_left = self.pages_left.checked_sub(1)?;
            let next = self.hand.page + 1;
            self.hand.page = if next < self.class.pages.len() { next } else { 0 };
            self.hand.chunk = 0;
            self.enter_page();
        }
        Some(())
    }
}

impl Drop for Round<'_> {
    #[inline]
    fn drop(&mut self) {
        self.hand.chunk = self.end - self.left;
    }
}

impl Iterator for Round<'_> {
    type Item = ItemRef;

    #[inline]
    fn next(&mut self) -> Option<ItemRef> {
        self.find_chunk()?;
        let chunk = ItemRef(self.next);
        self.advance(1);
        Some(chunk)
    }
}

/// Chunks of `class`, handed out or not.
pub(super) fn chunks_of(view: &EvictionView<'_>, class: u8) -> u64 {
    let class = &view.slab.classes[class as usize];
    class.pages.len() as u64 * class.chunks_per_page as u64
}

/// Random chunks (xorshift).
pub(super) struct Random(u64);

impl Random {
    pub(super) fn new(seed: u64) -> Self {
        Self(seed | 1)
    }

    fn step(&mut self) {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
    }

    /// 32 random bits.
    pub(super) fn next(&mut self) -> u32 {
        self.step();
        (self.0 >> 32) as u32
    }

    /// The content of a random chunk of `class`; `None` if the class has no page.
    pub(super) fn item(&mut self, view: &EvictionView<'_>, class: u8) -> Option<ChunkState> {
        self.step();
        let pages = &view.slab.classes[class as usize].pages;
        if pages.is_empty() {
            return None;
        }
        let page = pages[(self.0 >> 32) as usize % pages.len()];
        let fresh = view.slab.page(page).fresh;
        let chunk = ((self.0 as u32 as u64 * fresh as u64) >> 32) as u32;
        Some(view.chunk_state(view.slab.chunk(page, chunk)))
    }

    /// Returns a random chunk that holds an item or a piece, with the item and the chunk count of
    /// its page; often `None`. Weighting by that count makes all items equally likely, whatever
    /// their sizes.
    pub(super) fn any_chunk(&mut self, view: &EvictionView<'_>) -> Option<(ItemRef, Head, u32)> {
        self.step();
        let number = (((self.0 >> 32) * u64::from(view.slab.page_count())) >> 32) as u32;
        let fresh = view.slab.page(number).fresh;
        if fresh == 0 {
            return None;
        }
        let chunk = ((self.0 as u32 as u64 * fresh as u64) >> 32) as u32;
        let chunk = view.slab.chunk(number, chunk);
        match view.chunk_state(chunk) {
            ChunkState::Live(head) => Some((chunk, head, fresh)),
            _ => None,
        }
    }

    /// The highest idle time, in units of 8 ms, among a few sampled items of `class`. Policies not
    /// based on age use it to compare classes.
    pub(super) fn old_age(&mut self, view: &EvictionView<'_>, class: u8) -> u32 {
        const FEW: u32 = 16;
        let mut age = 0;
        for _ in 0..FEW {
            if let Some(ChunkState::Live(head)) = self.item(view, class) {
                age = age.max(view.age(&head));
            }
        }
        age
    }
}
