//! Warm restart of the slab: records each page's owner in the restart metadata, and rebuilds the
//! slab from that metadata.

use super::{CLASS_FREE, CLASS_INDEX, LINE_BYTES, Page, Slab, UNUSED_PAGE, page_bytes_for};
use crate::region::{LendableRegion, Region};
use crate::restart_metadata::{PageRole, RestartMetadata, Word};
use ringlane_types::Memory;
use ringlane_types::request::ItemRef;

/// The chunk usage of a page.
#[derive(Clone, Copy, Debug, Default)]
pub struct PageUse {
    /// The chunks in use.
    pub used: u32,
    /// The first chunk that was never used.
    pub fresh: u32,
    /// The start of the list of free chunks.
    pub free_head: u32,
}

impl Slab {
    /// The pages and the bytes of the memory of [`Slab::with_capacity`].
    pub fn extent(memory_bytes: u64, capacity_bytes: u64) -> (usize, usize) {
        let page_bytes = u64::from(page_bytes_for(memory_bytes));
        let pages = memory_bytes.max(capacity_bytes) / page_bytes;
        (pages as usize, (pages * page_bytes) as usize + LINE_BYTES)
    }

    /// Starts again without pages, with the same limit, over memory that is not yet examined.
    pub fn make_persistent(&mut self, memory: Region, metadata: Box<RestartMetadata>) {
        *self = Self {
            memory: LendableRegion::new(memory),
            base: 0,
            restart_metadata: Some(metadata),
            pages_max: self.pages_max,
            loan: self.loan.take(),
            ..Self::new(u64::from(self.share_pages) << self.page_shift)
        };
    }

    /// Takes back the memory passed to [`Slab::make_persistent`].
    pub fn take_memory(&mut self) -> (Region, Box<RestartMetadata>) {
        let memory = std::mem::replace(&mut self.memory, LendableRegion::new(Vec::new().into()));
        (memory.into_region(), self.restart_metadata.take().expect("its memory lasts"))
    }

    /// Returns the slab's memory and, for writing, its restart metadata.
    pub fn memory_and_metadata(&mut self) -> (&Memory, Option<&mut RestartMetadata>) {
        (&self.memory, self.restart_metadata.as_deref_mut())
    }

    /// The class with chunks of exactly this size.
    pub fn class_with(&self, chunk_bytes: u32) -> Option<u8> {
        let found = self.classes.binary_search_by_key(&chunk_bytes, |class| class.chunk_bytes);
        found.ok().map(|class| class as u8)
    }

    /// Returns a page's chunk usage.
    pub fn use_of(&self, number: u32) -> PageUse {
        let &Page { used, fresh, free_head, .. } = self.page(number);
        PageUse { used, fresh, free_head }
    }

    /// Takes over the pages listed in the restart metadata, with one entry of `uses` per page. They
    /// may exceed the limit. Returns `None` if any page is invalid.
    pub fn resume(&mut self, uses: &[PageUse]) -> Option<()> {
        self.track_pages(uses.len() as u32);
        self.untouched = uses.len() as u32;
        for (number, &PageUse { used, fresh, free_head }) in (0..).zip(uses) {
            let class = match self.restart_metadata.as_ref()?.page(number) {
                PageRole::Segment(_) | PageRole::Overflow => CLASS_INDEX,
                PageRole::Chunks { bytes, piece_bound } if used > 0 => {
                    let role = PageRole::Chunks { bytes, piece_bound: piece_bound.min(fresh) };
                    self.restart_metadata.as_mut()?.set_page(number, role);
                    self.class_with(bytes)?
                }
                PageRole::Chunks { .. } | PageRole::Free => {
                    self.restart_metadata.as_mut()?.set_page(number, PageRole::Free);
                    self.free.insert(number);
                    continue;
                }
            };
            self.page_class[number as usize] = class;
            self.pages_in_use += 1;
            let Some(owner) = self.classes.get_mut(class as usize) else { continue };
            (used <= fresh && fresh <= owner.chunks_per_page).then_some(())?;
            owner.used += u64::from(used);
            self.gross_bytes += u64::from(used) * u64::from(owner.gross_bytes);
            self.pages[number as usize] = Page { used, fresh, free_head, ..UNUSED_PAGE };
            // Like a draining page, this one is in none of its class's lists.
            self.stop_drain(number);
        }
        Some(())
    }

    /// Records in the restart metadata that a chunk is a piece.
    pub fn record_piece(&mut self, piece: ItemRef) {
        let number = self.page_of(piece);
        let bytes = self.chunk_bytes_of(piece) as u32;
        let role = PageRole::Chunks { bytes, piece_bound: self.page(number).fresh };
        self.restart_metadata
            .iter_mut()
            .for_each(|restart_metadata| restart_metadata.set_page(number, role));
    }

    /// Records a page's new owner in the restart metadata. An index page's position within the
    /// index is recorded when the change ends.
    #[cold]
    pub(super) fn record_owner(&mut self, number: u32) {
        let Some(restart_metadata) = &mut self.restart_metadata else { return };
        let role = match self.page_class[number as usize] {
            CLASS_FREE => PageRole::Free,
            CLASS_INDEX => PageRole::Overflow,
            class => {
                PageRole::Chunks { bytes: self.classes[class as usize].chunk_bytes, piece_bound: 0 }
            }
        };
        restart_metadata.is_rearranged |= role == PageRole::Overflow;
        restart_metadata.set_page(number, role);
        restart_metadata.set(Word::Touched, self.untouched.into());
    }
}
