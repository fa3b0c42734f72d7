//! The pages that may hold *rows*, and a walk through their chunks.
//!
//! A row is a clean item of a backed prefix, in any mode. It can be loaded again, so every policy
//! may evict it. With these pages, finding one costs nothing for the pages of other items. The walk
//! takes a page off the list when it enters it, so its caller lists the page again for each row that
//! stays.

use std::collections::BTreeSet;

use super::Items;
use ringlane_memory::item::{self, Head, Kind};
use ringlane_memory::slab::CLASS_INDEX;
use ringlane_types::ValueType;
use ringlane_types::backing::{BackedPrefix, is_dirty};
use ringlane_types::key::Database;
use ringlane_types::request::ItemRef;

/// Each set has at most all pages of the shard.
#[derive(Default)]
pub(crate) struct RowPages {
    /// The prefixes of the modes `through` and `behind`, whose clean items have no mark.
    pub(crate) written: Vec<BackedPrefix>,
    /// Their database; `None` while a rollback could make their keys ordinary ones.
    pub(crate) database: Option<Database>,
    listed: BTreeSet<u32>,
    /// The pages that may hold rows of a dropped prefix. The walk enters them first.
    unswept: BTreeSet<u32>,
    /// The page that the walk has entered last.
    page: u32,
    /// Its next chunk; `None` once the walk has left it.
    chunk: Option<u32>,
    /// Whether that page was unswept.
    is_in_unswept: bool,
}

impl RowPages {
    /// The number of pages that may hold rows, or a higher one.
    pub(crate) fn count(&self) -> usize {
        self.listed.len() + self.unswept.len() + usize::from(self.chunk.is_some())
    }

    /// Whether rows of a dropped prefix may be left.
    #[inline]
    pub(crate) fn is_sweeping(&self) -> bool {
        self.is_in_unswept || !self.unswept.is_empty()
    }

    /// Makes all pages with rows unswept.
    pub(crate) fn begin_sweep(&mut self) {
        self.unswept.append(&mut self.listed);
        if self.chunk.take().is_some() {
            self.unswept.insert(self.page);
        }
        self.is_in_unswept = false;
    }

    /// Enters the next page, unless the walk is within one. Returns false if there is none.
    pub(crate) fn enter(&mut self) -> bool {
        if self.chunk.is_some() {
            return true;
        }
        self.is_in_unswept = !self.unswept.is_empty();
        let pages = if self.is_in_unswept { &mut self.unswept } else { &mut self.listed };
        let Some(&page) = pages.range(self.page + 1..).next().or(pages.first()) else {
            return false;
        };
        pages.remove(&page);
        self.page = page;
        self.chunk = Some(0);
        true
    }
}

/// What the walk has found in a chunk.
pub(crate) enum RowStep {
    Row(Head),
    Other,
    /// The page has no further chunk, and the walk has left it.
    End,
}

impl Items {
    /// Whether an item is a row.
    #[inline]
    pub(crate) fn is_row(&self, head: &Head) -> bool {
        head.is_followed_row(self.memory())
            || !self.row_pages.written.is_empty() && self.is_written_row(head)
    }

    #[inline(never)]
    fn is_written_row(&self, head: &Head) -> bool {
        let memory = self.memory();
        let key = head.full_key(memory);
        Some(key.database) == self.row_pages.database
            && self.row_pages.written.iter().any(|it| key.bytes.starts_with(it.prefix.as_bytes()))
            && self.type_of(head) == ValueType::String
            && !is_dirty(head.marks)
            && !head.is_lease(memory)
    }

    /// Lists the page of a row that is new, or that the walk has passed.
    pub(crate) fn list_row(&mut self, row: ItemRef) {
        self.row_pages.listed.insert(self.slab.page_of(row));
    }

    /// Lists the page to which a row has moved. A sweep must not miss that row.
    pub(super) fn list_moved_row(&mut self, row: ItemRef) {
        match self.row_pages.is_sweeping() {
            true => _ = self.row_pages.unswept.insert(self.slab.page_of(row)),
            false => self.list_row(row),
        }
    }

    /// Sweeps all pages, for the rows that were stored before their prefix was known.
    pub(crate) fn sweep_all_pages(&mut self) {
        self.row_pages.unswept.extend(0..self.slab.page_count());
    }

    /// Examines the next chunk of the page that the walk has entered.
    pub(crate) fn row_step(&mut self) -> RowStep {
        let page = self.row_pages.page;
        let has_items = page < self.slab.page_count() && self.slab.page_class(page) < CLASS_INDEX;
        let exists = |number: &u32| has_items && *number < self.slab.page(page).fresh;
        let Some(number) = self.row_pages.chunk.take().filter(exists) else {
            self.row_pages.is_in_unswept = false;
            return RowStep::End;
        };
        self.row_pages.chunk = Some(number + 1);
        let chunk = self.slab.chunk(page, number);
        let memory = self.slab.memory();
        if item::kind(memory, chunk) != Kind::Item {
            return RowStep::Other;
        }
        let head = Head::read(memory, chunk);
        if self.is_row(&head) { RowStep::Row(head) } else { RowStep::Other }
    }
}
