//! Keeps the part of a distant expiry time that an item's four-byte code omits.
//!
//! Only a page that holds such an item has a table, with two bytes for each chunk. The tables are on
//! the heap, so a warm restart rounds these expiry times down to a second, and logs a warning.

use std::collections::BTreeMap;

use super::Slab;
use crate::item;
use crate::restart_metadata::Word;
use ringlane_types::request::ItemRef;
use ringlane_types::time::Deadline;

/// The remainder of a deadline that is listed in [`PageDeadlines::beyond`].
const BEYOND: u16 = u16::MAX;

/// The exact deadlines of one page's items, by chunk. Valid only for items with a coarse code.
#[derive(Clone, Debug, Default)]
pub(super) struct PageDeadlines {
    /// The milliseconds by which each deadline exceeds its code.
    remainders: Vec<u16>,
    /// The deadlines that are later than any code.
    beyond: BTreeMap<usize, Deadline>,
}

impl Slab {
    /// The page of `item`, and the number of its chunk in that page.
    fn chunk_number(&self, item: ItemRef) -> (usize, usize) {
        let page = self.page_of(item);
        (page as usize, (item::offset(item) - self.page_start(page)) / self.chunk_bytes_of(item))
    }

    /// The deadline of an item whose coarse code stands for `coded`.
    #[cold]
    pub(crate) fn distant_deadline(&self, item: ItemRef, coded: Deadline) -> Deadline {
        let page = self.deadlines.get(self.page_of(item) as usize);
        let Some(page) = page.filter(|page| !page.remainders.is_empty()) else { return coded };
        let (_, chunk) = self.chunk_number(item);
        match page.remainders[chunk] {
            BEYOND => page.beyond[&chunk],
            remainder => Deadline::from_millis(coded.as_millis() + u64::from(remainder)),
        }
    }

    /// Records the deadline of an item whose coarse code stands for `coded`.
    #[cold]
    pub fn set_distant_deadline(&mut self, item: ItemRef, coded: Deadline, exact: Deadline) {
        if let Some(restart_metadata) = self.restart_metadata.as_mut().filter(|_| exact != coded) {
            restart_metadata.set(Word::HasInexactExpiry, 1);
        }
        let (page, chunk) = self.chunk_number(item);
        let chunks = self.classes[usize::from(self.class_of(item))].chunks_per_page;
        if self.deadlines.len() <= page {
            self.deadlines.resize_with(page + 1, PageDeadlines::default);
        }
        let PageDeadlines { remainders, beyond } = &mut self.deadlines[page];
        remainders.resize(chunks as usize, 0);
        remainders[chunk] = u16::try_from(exact.as_millis() - coded.as_millis()).unwrap_or(BEYOND);
        if remainders[chunk] == BEYOND {
            beyond.insert(chunk, exact);
        }
    }
}
