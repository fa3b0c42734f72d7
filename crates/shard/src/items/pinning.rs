//! Tracks chunks that must not move: staged items, which are being received, and pinned items,
//! which are being sent.
//!
//! A *staged* item is a chunk (or a chain of chunks) allocated before its value has arrived, so
//! that the value can be received directly into it. A staged item is not indexed and not evictable
//! until it is stored or discarded. A *pinned* item may be deleted or replaced while its bytes are
//! being sent, but its memory stays allocated until the last unpin. Both kinds are rare, so pins
//! are in a side table that is consulted only if a page's `held` count is not zero.

use std::ops::Range;

use super::Items;
use crate::piece_at;
use ringlane_memory::item::{
    self, EXTENDED, HAS_FLAGS, HAS_TTL, Head, NO_CHAIN, PIECE_HEADER_BYTES, Shape,
};
use ringlane_memory::region::PinToken;
use ringlane_types::request::{ItemRef, Span, Staged};

impl Items {
    pub(crate) fn staged_spans(&self, staged: &Staged) -> impl Iterator<Item = Span> + '_ {
        let (shape, chain) = self.staged_shape(staged);
        let whole = (chain == NO_CHAIN).then(|| Span {
            offset: (item::offset(staged.item) + shape.key_offset() + shape.key_bytes) as u64,
            bytes: staged.value_bytes,
        });
        let spans = self.chains.get(chain as usize).map_or(&[][..], |chain| &chain.spans);
        whole.into_iter().chain(spans.iter().copied())
    }

    /// Maximum staged bytes, and likewise pinned bytes, before more has to wait.
    pub(crate) fn held_bytes_max(&self) -> u64 {
        self.slab.limit_bytes() as u64 / 2
    }

    #[inline]
    pub(crate) fn may_pin(&self) -> bool {
        // This core could not close the readers of other cores' pins, so it never waits for those alone.
        let pinned = self.pins.value_bytes();
        pinned == 0 || pinned < self.held_bytes_max() || pinned <= self.loans.foreign_bytes
    }

    pub(crate) fn pin_shortage(&self) -> usize {
        if self.may_pin() {
            0
        } else {
            (self.pins.value_bytes() - self.held_bytes_max() / 2) as usize
        }
    }

    pub(crate) fn pin(&mut self, item: ItemRef) {
        if self.pins.repeat(item) {
            return;
        }
        let head = Head::read(self.slab.memory(), item);
        debug_assert!(head.is_item());
        let chain = head.chain(self.slab.memory()).unwrap_or(NO_CHAIN);
        self.hold(item, chain);
        // A removed item awaiting its deferred free is kept by the pin instead.
        let dead = self.deferred_free.take_if(|deferred| *deferred == item).is_some();
        self.pins.insert(item, head.value_bytes(self.slab.memory()) as u32, dead);
    }

    pub(crate) fn pin_value(&mut self, item: ItemRef, addresses: Range<usize>) -> PinToken {
        let start = addresses.start.wrapping_sub(self.slab.memory().as_ptr().addr());
        let range = start..start.wrapping_add(addresses.len());
        let is_own = range.is_empty() || self.owner_of(&range) == Some(item);
        assert!(is_own, "a pin protects only the bytes of its own item");
        self.pin(item);
        *self.pins.tokens_mut(item) += 1;
        self.loans.issued_bytes += range.len() as u64;
        self.slab.region().token(item, range)
    }

    pub(crate) fn staged_mut(&mut self, range: Range<usize>) -> &mut [u8] {
        let is_staged = |owner| {
            item::kind(self.slab.memory(), owner) == item::Kind::Staged
                && !self.is_pinned(owner)
                && !self.loans.staged.contains(&owner)
        };
        let is_writable = range.is_empty() || self.owner_of(&range).is_some_and(is_staged);
        assert!(is_writable, "bytes {range:?} are not a part of a staged value");
        &mut self.slab.memory_mut()[range]
    }

    /// The stored or staged item that has `range` in one of its chunks, after the chunk's header.
    fn owner_of(&self, range: &Range<usize>) -> Option<ItemRef> {
        let (memory, chunk) = (self.slab.memory(), self.slab.chunk_around(range)?);
        let (owner, content) = match item::kind(memory, chunk) {
            item::Kind::Free => return None,
            item::Kind::Piece => {
                (item::piece_head(memory, chunk), item::offset(chunk) + PIECE_HEADER_BYTES)
            }
            item::Kind::Item | item::Kind::Staged => {
                (chunk, Head::read(memory, chunk).key_offset())
            }
        };
        (content <= range.start).then_some(owner)
    }

    /// The value of a pinned item, which may be deleted by now.
    #[cfg(test)]
    pub(crate) fn pinned_value(&self, item: ItemRef) -> ringlane_types::request::Value<'_> {
        debug_assert!(self.pins.is_pinned(item));
        self.value_of(&Head::read(self.slab.memory(), item))
    }

    /// Releases the holds of a staged item and returns its layout and chain record.
    pub(crate) fn unstage(&mut self, staged: &Staged) -> (Shape, u32) {
        let (shape, chain) = self.staged_shape(staged);
        assert!(!self.loans.staged.contains(&staged.item), "a lent value is redeemed first");
        self.unhold(staged.item, chain);
        self.staged_bytes -= staged.value_bytes as u64;
        (shape, chain)
    }

    pub(crate) fn staged_shape(&self, staged: &Staged) -> (Shape, u32) {
        let memory = self.slab.memory();
        let head = Head::read(memory, staged.item);
        let kind = item::kind(memory, staged.item);
        assert_eq!(kind, item::Kind::Staged, "staged items are stored or discarded once");
        let chain = head.chain(memory).unwrap_or(NO_CHAIN);
        let shape = Shape {
            key_bytes: head.version as usize,
            value_bytes: staged.value_bytes as usize,
            extensions: head.marks & (HAS_TTL | HAS_FLAGS | EXTENDED),
            chained: chain != NO_CHAIN,
        };
        (shape, chain)
    }

    /// Protects an item that an operation in progress still needs from eviction, and its pages
    /// from being emptied, until [`Items::unguard`].
    pub(crate) fn guard(&mut self, head: &Head) {
        self.guard = head.item;
        let chain = head.chain(self.slab.memory()).unwrap_or(NO_CHAIN);
        self.hold(head.item, chain);
    }

    pub(crate) fn unguard(&mut self, head: &Head) {
        self.guard = ItemRef(0);
        let chain = head.chain(self.slab.memory()).unwrap_or(NO_CHAIN);
        self.unhold(head.item, chain);
    }

    fn hold(&mut self, item: ItemRef, chain: u32) {
        self.slab.hold(item);
        if let Some(chain) = self.chains.get(chain as usize) {
            chain.spans.iter().for_each(|span| self.slab.hold(piece_at(span)));
        }
    }

    fn unhold(&mut self, item: ItemRef, chain: u32) {
        self.slab.unhold(item);
        if let Some(chain) = self.chains.get(chain as usize) {
            chain.spans.iter().for_each(|span| self.slab.unhold(piece_at(span)));
        }
    }

    #[inline]
    pub(crate) fn is_pinned(&self, item: ItemRef) -> bool {
        self.slab.page(self.slab.page_of(item)).held > 0 && self.pins.is_pinned(item)
    }

    /// Whether a page has chunks of a key in use, or blocks of a collection that is in use by a
    /// command, staged or pinned. These are too many to hold individually.
    pub(crate) fn has_chunks_at_work(&self, page: u32) -> bool {
        let (memory, view) = (self.slab.memory(), self.view(self.present));
        let is_in_use = |item| !self.keys_in_use.is_empty() && view.is_in_use(item);
        let is_at_work = |chunk| match item::kind(memory, chunk) {
            item::Kind::Piece => {
                let owner = item::piece_head(memory, chunk);
                [ItemRef(0), self.guard].contains(&owner)
                    || self.pins.stays(memory, owner)
                    || is_in_use(owner)
            }
            item::Kind::Item => is_in_use(chunk),
            item::Kind::Free | item::Kind::Staged => false,
        };
        (self.is_working || !self.chains.is_empty() || !self.keys_in_use.is_empty())
            && (0..self.slab.page(page).fresh).any(|chunk| is_at_work(self.slab.chunk(page, chunk)))
    }

    /// Turns the pin of a token into an ordinary pin, and returns its item.
    pub(crate) fn redeem(&mut self, token: PinToken) -> ItemRef {
        assert!(self.slab.region().has_issued(&token), "a token returns to its shard");
        *self.pins.tokens_mut(token.item()) -= 1;
        token.item()
    }

    /// Ends one pin. Returns the item's chain record if the caller must now free the item.
    pub(crate) fn end_pin(&mut self, item: ItemRef) -> Option<u32> {
        let is_dead = self.pins.release(item)?;
        let chain = self.chain_number(item);
        self.unhold(item, chain);
        is_dead.then_some(chain)
    }

    /// Pins an item for a rollback or an export, outside the share of values being sent.
    pub(crate) fn pin_exempt(&mut self, item: ItemRef) {
        self.pin(item);
        self.pins.exempt(item);
    }

    /// Frees the capacity that the pins of a long transaction have needed.
    pub(crate) fn shrink_pins(&mut self) {
        self.pins.shrink();
    }

    /// Leaves a removed item to its last unpin. Returns false if the item is not pinned.
    #[inline]
    pub(crate) fn leave_to_pin(&mut self, item: ItemRef) -> bool {
        self.is_pinned(item) && self.pins.mark_dead(item)
    }

    /// Keeps a removed item for the response. Returns true if the next request must free it.
    pub(crate) fn defer_free(&mut self, item: ItemRef) -> bool {
        let is_deferred = !self.leave_to_pin(item);
        if is_deferred {
            debug_assert!(self.deferred_free.is_none());
            self.deferred_free = Some(item);
        }
        is_deferred
    }

    /// Takes the item that the last response has referred to, with its chain record.
    #[inline]
    pub(crate) fn take_deferred_free(&mut self) -> Option<(ItemRef, u32)> {
        self.deferred_free.take().map(|item| (item, self.chain_number(item)))
    }

    /// Whether an item has been removed, but is kept for a response or a pin.
    pub(crate) fn lingers(&self, item: ItemRef) -> bool {
        self.deferred_free == Some(item) || self.pins.is_dead(item)
    }

    /// Holds the chunks of a newly staged item.
    pub(crate) fn hold_staged(&mut self, item: ItemRef, chain: u32, value_bytes: u32) {
        self.hold(item, chain);
        self.staged_bytes += u64::from(value_bytes);
    }

    /// Holds a new piece of `owner`, and returns its span for up to `bytes` of the value.
    pub(crate) fn hold_piece(&mut self, piece: ItemRef, owner: ItemRef, bytes: usize) -> Span {
        item::write_piece(self.slab.memory_mut(), piece, owner);
        self.slab.hold(piece);
        let bytes = bytes.min(self.slab.chunk_bytes_of(piece) - PIECE_HEADER_BYTES);
        Span { offset: (item::offset(piece) + PIECE_HEADER_BYTES) as u64, bytes: bytes as u32 }
    }

    /// Sets whether a command is working on the blocks of a collection.
    #[inline(always)]
    pub(crate) fn set_working(&mut self, is_working: bool) {
        self.is_working = is_working;
    }
}

#[cfg(test)]
mod tests {
    use std::panic::{AssertUnwindSafe, catch_unwind};

    use super::*;
    use crate::{Shard, ShardConfig, Staging};
    use ringlane_types::hash::HashSecret;
    use ringlane_types::request::{Get, Operation, Request, Response, Store};
    use ringlane_types::time::{Deadline, Instant};

    const NOW: Instant = Instant::from_millis(1_700_000_000_000);
    /// The lengths of a value in one chunk, and of a chained one.
    const VALUE_BYTES: [u32; 2] = [100, 100_000];

    fn shard() -> Shard {
        let config = ShardConfig { item_bytes_max: 1 << 18, ..ShardConfig::tiny() };
        Shard::new(&config, HashSecret::of_seed(7), 0, 1)
    }

    fn panics(attempt: impl FnOnce()) -> bool {
        catch_unwind(AssertUnwindSafe(attempt)).is_err()
    }

    /// Stores a value. Returns its item, and the addresses of its first part.
    fn store(shard: &mut Shard, key: &[u8], value_bytes: u32) -> (ItemRef, Range<usize>) {
        let (hash, value) = (shard.hash_key(key), vec![b'v'; value_bytes as usize]);
        shard.execute(&Request { key, hash, operation: Operation::Store(Store::set(&value)) }, NOW);
        let get = Request { key, hash, operation: Operation::Get(Get::default()) };
        let Response::Hit(hit) = shard.execute(&get, NOW) else { panic!("the value is stored") };
        assert_eq!(hit.value.parts().count() > 1, value_bytes == VALUE_BYTES[1]);
        let part = hit.value.parts().next().expect("a part").as_ptr_range();
        (hit.item.expect("an item"), part.start.addr()..part.end.addr())
    }

    #[test]
    fn a_value_that_is_being_sent_cannot_be_written() {
        for value_bytes in VALUE_BYTES {
            let mut shard = shard();
            let (item, addresses) = store(&mut shard, b"sent", value_bytes);
            let start = addresses.start - shard.memory().as_ptr().addr();
            let token = shard.pin_value(item, addresses);
            assert!(panics(|| shard.staged_mut(start..start + 1).fill(0)));
            shard.release_pin(token);
        }
    }

    #[test]
    fn only_the_content_of_a_staged_item_can_be_written() {
        for value_bytes in VALUE_BYTES {
            let mut shard = shard();
            let mut staging = Staging::new(1, 0, Deadline::NEVER, value_bytes);
            let staged = shard.make_space(&mut staging, 1 << 20, NOW).unwrap().expect("one slice");
            let spans = Vec::from_iter(shard.staged_spans(&staged).map(|span| span.range()));
            spans.iter().for_each(|span| shard.staged_mut(span.clone()).fill(b's'));
            let (Range { start, end }, length) = (spans[0].clone(), shard.memory().len());
            // The header, the next chunk, the index, an unused page, and beyond the memory.
            for range in [
                start - 8..end,
                start..2 * end - start,
                64..65,
                length - 99..length - 98,
                length..length + 1,
            ] {
                assert!(panics(|| shard.staged_mut(range.clone()).fill(0)), "{range:?}");
            }
            shard.discard(staged);
            assert!(panics(|| shard.staged_mut(start..end).fill(0)));
        }
    }

    #[test]
    fn the_pin_of_one_item_gives_no_token_for_the_bytes_of_another() {
        for value_bytes in VALUE_BYTES {
            let mut shard = shard();
            let (item, _) = store(&mut shard, b"pinned", value_bytes);
            let (_, addresses) = store(&mut shard, b"other", value_bytes);
            assert!(panics(|| drop(shard.pin_value(item, addresses))));
        }
    }
}
