//! Verifies persistent memory after a warm restart, in slices while the shard serves requests.
//!
//! Each index entry must refer to an item. Each item must be found under its key and be linked in
//! both directions in the TTL wheel. Each free chunk must link to another free chunk. Values have
//! no checksums, so their bytes are not checked.

use super::inventory::sound_head;
use crate::Shard;
use crate::item::{self, HAS_TTL, Kind};
use crate::restart_metadata::Word;
use crate::slab::CLASS_INDEX;
use ringlane_types::request::ItemRef;

/// Chunks that a turn checks, and how many of them a bucket counts for.
const CHUNKS_PER_TURN: u32 = 128;
const CHUNKS_PER_BUCKET: u32 = 8;

/// Where the walk is: it takes the buckets first, then the pages.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Verifying {
    bucket: u32,
    page: u32,
    chunk: u32,
}

impl Shard {
    /// Whether a memory that was taken over has been found sound since the last call.
    pub fn take_verified(&mut self) -> bool {
        self.slab
            .restart_metadata
            .as_mut()
            .is_some_and(|restart_metadata| std::mem::take(&mut restart_metadata.is_verified))
    }

    /// Checks a slice. True if more is left.
    ///
    /// # Panics
    /// If it finds a fault. The next process then drops this shard.
    pub(crate) fn verify(&mut self) -> bool {
        let Some(mut walk) = self.verifying.take() else { return false };
        let mut steps = 0;
        while steps < CHUNKS_PER_TURN {
            let checked = if walk.bucket < self.index.bucket_count() {
                (walk.bucket, steps) = (walk.bucket + 1, steps + CHUNKS_PER_BUCKET);
                self.verify_bucket(walk.bucket - 1)
            } else if walk.page >= self.slab.page_count() {
                self.restart_metadata().set(Word::Doubts, 0);
                self.restart_metadata().is_verified = true;
                return false;
            } else if walk.chunk < self.slab.page(walk.page).fresh {
                (walk.chunk, steps) = (walk.chunk + 1, steps + 1);
                self.verify_chunk(self.slab.chunk(walk.page, walk.chunk - 1))
            } else {
                (walk.page, walk.chunk, steps) = (walk.page + 1, 0, steps + 1);
                continue;
            };
            if checked.is_none() {
                self.hold_change(true);
                panic!(
                    "the memory of the last process is damaged ({walk:?}): the next start drops it"
                );
            }
        }
        self.verifying = Some(walk);
        true
    }

    fn verify_bucket(&self, number: u32) -> Option<()> {
        let is_line = |line| (self.class_at(item::item_at(line))? == CLASS_INDEX).then_some(());
        let is_item = |item| (self.kind_at(item)? == Kind::Item).then_some(());
        self.index.walk_chain(self.slab.memory(), number, is_line, is_item).map(drop)
    }

    fn verify_chunk(&self, chunk: ItemRef) -> Option<()> {
        let memory = self.slab.memory();
        let is_sound = match item::kind(memory, chunk) {
            Kind::Free => {
                let next = ItemRef(item::next_free(memory, chunk));
                next.0 == 0
                    || self.kind_at(next)? == Kind::Free
                        && self.slab.page_of(next) == self.slab.page_of(chunk)
            }
            Kind::Item if self.deferred_free != Some(chunk) && !self.pins.is_dead(chunk) => {
                let head = sound_head(memory, chunk, self.slab.chunk_bytes_of(chunk))?;
                self.index.entry_of(memory, self.hash_of(&head), chunk)?;
                let is_item = |link| self.kind_at(link) == Some(Kind::Item);
                let waits = head.has(HAS_TTL) && !self.deadline_of(&head).is_never();
                head.chain(memory).is_none_or(|chain| self.chains.contains(chain as usize))
                    && (!waits || self.wheel.is_linked(memory, chunk, is_item))
            }
            // Pieces were checked when their chains were made, and the others are of this process.
            Kind::Item | Kind::Piece | Kind::Staged => true,
        };
        is_sound.then_some(())
    }

    /// The class of the page at any position.
    fn class_at(&self, position: ItemRef) -> Option<u8> {
        let page = self.slab.page_of(position);
        (page < self.slab.page_count()).then(|| self.slab.page_class(page))
    }

    /// What is at any position, if a chunk begins there.
    fn kind_at(&self, position: ItemRef) -> Option<Kind> {
        let class = self.class_at(position).filter(|class| *class < CLASS_INDEX)?;
        self.slab.is_chunk_of(class, position).then(|| item::kind(self.slab.memory(), position))
    }
}
