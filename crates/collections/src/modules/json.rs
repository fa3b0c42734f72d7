//! Stores the [rows of JSON documents](ringlane_json) as list elements, and applies their changes.

use ringlane_json::{Changes, Limits, Rows};
use ringlane_types::call::{Arguments, KeyCommand};

use crate::command_context::{CommandContext, Outcome};
use crate::layout::{Layout, string, text};
use crate::memory::Memory;
use crate::sequence::Sequence;

struct StoredRows<'r, M> {
    list: &'r Sequence,
    memory: &'r M,
}

/// The part of an element's string that is in its `beginning`.
fn row_in(beginning: &[u8]) -> &[u8] {
    let (start, end) = string(beginning);
    &beginning[start..end.min(beginning.len())]
}

impl<M: Memory> Rows for StoredRows<'_, M> {
    fn count(&self) -> usize {
        self.list.count()
    }

    fn bytes(&self) -> usize {
        self.list.bytes()
    }

    fn iter_from(&self, index: usize) -> impl Iterator<Item = &[u8]> {
        let mut block = &[][..];
        (index..self.list.count()).map(move |index| {
            if block.is_empty() {
                block = self.list.at_index(index, self.memory);
            }
            let row = text(block);
            block = &block[Layout::Listed.element_bytes(block)..];
            row
        })
    }

    fn beginning(&self, index: usize) -> &[u8] {
        row_in(self.list.beginning_of(index, self.memory))
    }

    fn partition_point(&self, is_before: impl Fn(&[u8]) -> bool) -> usize {
        self.list.partition_point(false, self.memory, |element| is_before(row_in(element))).0
    }
}

impl<M: Memory> CommandContext<'_, '_, M> {
    pub(crate) fn execute_on_json(&mut self, function: KeyCommand) -> Outcome {
        let rows = StoredRows { list: &self.collection.elements, memory: &*self.memory };
        let reply_bytes_max = self.context.reply_bytes_max;
        let limits = Limits { added_bytes_max: reply_bytes_max, reply_bytes_max };
        let changes = ringlane_json::run(function, self.arguments, &rows, limits, self.reply.0)?;
        if changes.is_empty() || !self.may_remove_replied() {
            return Ok(());
        }
        if !self.overwrite_row(&changes) {
            self.insert_rows(&changes.inserted)?;
            self.remove_old_rows(&changes);
        }
        self.has_changed = true;
        Ok(())
    }

    /// Applies the `changes` if they only replace a row by one of the same length.
    fn overwrite_row(&mut self, Changes { inserted, removed }: &Changes) -> bool {
        let ([(index, rows)], [old]) = (&inserted[..], &removed[..]) else { return false };
        let mut rows = Arguments(rows);
        let row = rows.next().unwrap_or_default();
        let list = &mut self.collection.elements;
        let (start, end) = string(list.beginning_of(old.start, self.memory));
        let is_in_place = old.len() == 1 && (old.start..=old.end).contains(index);
        let fits = is_in_place && rows.0.is_empty() && row.len() == end - start;
        if fits {
            list.edit(old.start, self.memory, |old| old.copy_from_slice(row));
        }
        fits
    }

    /// Inserts all rows, or none.
    fn insert_rows(&mut self, inserted: &[(usize, Vec<u8>)]) -> Outcome {
        let mut count = 0;
        let outcome = inserted.iter().try_for_each(|(index, rows)| {
            let mut rows = Arguments(rows);
            while let Some(row) = rows.next() {
                self.prepare_listed(row)?;
                let list = &mut self.collection.elements;
                let cursor = list.seek(index + count, self.memory);
                list.insert_first_of(cursor, &self.element, rows, self.memory)?;
                count += 1;
            }
            Ok(())
        });
        for (index, rows) in inserted.iter().filter(|_| outcome.is_err()) {
            let own = Arguments(rows).count().min(count);
            self.collection.elements.remove_range(*index, own, self.memory);
            count -= own;
        }
        outcome
    }

    /// Removes the old rows once the new ones are inserted.
    fn remove_old_rows(&mut self, Changes { inserted, removed }: &Changes) {
        let mut inserted = inserted.iter().peekable();
        let mut added = 0;
        let mut gone = 0;
        for old in removed {
            while let Some((_, rows)) = inserted.next_if(|(index, _)| *index <= old.start) {
                added += Arguments(rows).count();
            }
            self.collection.elements.remove_range(old.start + added - gone, old.len(), self.memory);
            gone += old.len();
        }
    }
}
