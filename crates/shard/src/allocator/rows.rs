//! Evicts [rows](crate::items::row_pages) under the policies that must keep other keys.
//!
//! Rows go in the order of their chunks, which frees whole pages. A new row takes a chunk behind
//! the walk, and so stays for about one round.

use super::Allocator;
use crate::items::row_pages::RowStep;
use crate::keyspace::Keyspace;
use ringlane_memory::eviction::ChunkState;
use ringlane_types::time::Instant;

impl Allocator {
    /// Evicts up to `count` rows of one page, or finds that a page has no more. Returns false if
    /// no row is left but those that are in use.
    pub(super) fn evict_rows(&mut self, count: u32, now: Instant, keys: &mut Keyspace<'_>) -> bool {
        let pages = keys.items.row_pages.count();
        (0..pages).any(|_| keys.items.row_pages.enter() && self.clear_of_rows(count, now, keys))
    }

    /// Evicts one row, however long the search takes. Returns false if there is none.
    pub(super) fn evict_one_row(&mut self, now: Instant, keys: &mut Keyspace<'_>) -> bool {
        let before = keys.items.index().len();
        while self.evict_rows(1, now, keys) {
            if keys.items.index().len() < before {
                return true;
            }
        }
        false
    }

    /// Continues on the page of the walk. Returns false if it meets only rows that are in use.
    fn clear_of_rows(&mut self, count: u32, now: Instant, keys: &mut Keyspace<'_>) -> bool {
        let mut evicted = 0;
        let mut is_blocked = false;
        while evicted < count.max(1) {
            let head = match keys.items.row_step() {
                RowStep::Row(head) => head,
                RowStep::Other => continue,
                RowStep::End => break,
            };
            if matches!(keys.items.view(now).classify(head), ChunkState::Unevictable) {
                keys.items.list_row(head.item);
                is_blocked = true;
            } else {
                keys.bury_row(&head, now);
                self.evict(&head, now, keys);
                evicted += 1;
            }
        }
        evicted > 0 || !is_blocked
    }
}
