//! Stores the [rows of JSON documents](ringlane_json) as list elements, and applies their changes.

use ringlane_json::{Changes, Limits, Rows};
use ringlane_types::call::{Arguments, KeyCommand};

use crate::command_context::{CommandContext, Outcome};
use crate::layout::{Layout, push_listed, string, text};
use crate::memory::Memory;
use crate::sequence::Sequence;

/// The bytes of blocks that take as long to read as a step through a document.
const BYTES_PER_STEP: usize = 64;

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

    fn record_steps(&self, steps: usize) {
        self.memory.count_as_read(steps * BYTES_PER_STEP);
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
        self.insert_rows(&changes.inserted)?;
        self.overwrite_rows(&changes);
        self.remove_old_rows(&changes);
        self.has_changed = true;
        Ok(())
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

    /// Overwrites rows once the new ones are inserted.
    fn overwrite_rows(&mut self, Changes { inserted, overwritten, .. }: &Changes) {
        let mut shifted = index_shifter(inserted);
        for (index, row) in overwritten {
            self.element.clear();
            push_listed(&mut self.element, row);
            self.collection.elements.overwrite(shifted(*index), &self.element, self.memory);
        }
    }

    /// Removes the old rows once the new ones are inserted.
    fn remove_old_rows(&mut self, Changes { inserted, removed, .. }: &Changes) {
        let mut shifted = index_shifter(inserted);
        let mut gone = 0;
        for old in removed {
            self.collection.elements.remove_range(
                shifted(old.start) - gone,
                old.len(),
                self.memory,
            );
            gone += old.len();
        }
    }
}

/// Maps the ascending indexes of old rows to those that they have after the rows are `inserted`.
fn index_shifter(inserted: &[(usize, Vec<u8>)]) -> impl FnMut(usize) -> usize {
    let mut inserted = inserted.iter().peekable();
    let mut added = 0;
    move |old| {
        while let Some((_, rows)) = inserted.next_if(|(index, _)| *index <= old) {
            added += Arguments(rows).count();
        }
        old + added
    }
}
