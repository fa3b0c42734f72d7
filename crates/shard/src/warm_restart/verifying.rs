//! Verifies persistent memory after a warm restart, incrementally while the shard serves requests.
//!
//! Each index entry must refer to an item. Each item must be found under its key and be linked in
//! both directions in the TTL wheel. Each free chunk must link to another free chunk. Values have
//! no checksums, so their bytes are not checked.

use crate::items::Items;
use crate::items::inventory::sound_head;
use ringlane_memory::item::{self, HAS_TTL, Kind};
use ringlane_memory::restart_metadata::Word;
use ringlane_memory::slab::CLASS_INDEX;
use ringlane_types::request::ItemRef;

/// Chunks checked per turn, and a bucket's cost in chunks.
const CHUNKS_PER_TURN: u32 = 128;
const CHUNKS_PER_BUCKET: u32 = 8;

/// The position of the check: buckets first, then pages.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Verifying {
    bucket: u32,
    page: u32,
    chunk: u32,
}

/// Checks a slice. True if more is left.
///
/// # Panics
/// If it finds a fault. The next process then drops this shard.
pub(crate) fn verify(walk: &mut Verifying, items: &mut Items) -> bool {
    let mut steps = 0;
    while steps < CHUNKS_PER_TURN {
        let checked = if walk.bucket < items.index().bucket_count() {
            (walk.bucket, steps) = (walk.bucket + 1, steps + CHUNKS_PER_BUCKET);
            verify_bucket(walk.bucket - 1, items)
        } else if walk.page >= items.slab().page_count() {
            items.restart_metadata().set(Word::Doubts, 0);
            items.restart_metadata().is_verified = true;
            return false;
        } else if walk.chunk < items.slab().page(walk.page).fresh {
            (walk.chunk, steps) = (walk.chunk + 1, steps + 1);
            verify_chunk(items.slab().chunk(walk.page, walk.chunk - 1), items)
        } else {
            (walk.page, walk.chunk, steps) = (walk.page + 1, 0, steps + 1);
            continue;
        };
        if checked.is_none() {
            items.hold_changes(true);
            panic!("the memory of the last process is damaged ({walk:?}): the next start drops it");
        }
    }

    true
}

fn verify_bucket(number: u32, items: &Items) -> Option<()> {
    let is_line = |line| (class_at(item::item_at(line), items)? == CLASS_INDEX).then_some(());
    let is_item = |item| (kind_at(item, items)? == Kind::Item).then_some(());
    items.index().walk_chain(items.memory(), number, is_line, is_item).map(drop)
}

fn verify_chunk(chunk: ItemRef, items: &Items) -> Option<()> {
    let memory = items.memory();
    let is_sound = match item::kind(memory, chunk) {
        Kind::Free => {
            let next = ItemRef(item::next_free(memory, chunk));
            next.0 == 0
                || kind_at(next, items)? == Kind::Free
                    && items.slab().page_of(next) == items.slab().page_of(chunk)
        }
        Kind::Item if !items.lingers(chunk) => {
            let head = sound_head(memory, chunk, items.slab().chunk_bytes_of(chunk))?;
            items.index().entry_of(memory, items.hash_of(&head), chunk)?;
            let is_item = |link| kind_at(link, items) == Some(Kind::Item);
            let waits = head.has(HAS_TTL) && !items.deadline_of(&head).is_never();
            head.chain(memory).is_none_or(|chain| items.has_chain(chain))
                && (!waits || items.wheel().is_linked(memory, chunk, is_item))
        }
        // Pieces were checked when their chains were rebuilt; the rest belong to this process.
        Kind::Item | Kind::Piece | Kind::Staged => true,
    };
    is_sound.then_some(())
}

/// The class of the page at any position.
fn class_at(position: ItemRef, items: &Items) -> Option<u8> {
    let page = items.slab().page_of(position);
    (page < items.slab().page_count()).then(|| items.slab().page_class(page))
}

/// What is at any position, if a chunk begins there.
fn kind_at(position: ItemRef, items: &Items) -> Option<Kind> {
    let class = class_at(position, items).filter(|class| *class < CLASS_INDEX)?;
    items.slab().is_chunk_of(class, position).then(|| item::kind(items.memory(), position))
}
