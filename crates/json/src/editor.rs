//! Collects the edits of a command, and turns them into changes of rows.
//!
//! All edits refer to the document as it was. A path can match a value and also a part of it, so an edit inside a value
//! that is replaced or removed is dropped.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::ops::Range;

use ringlane_types::call::Arguments;

use crate::canonical::Canonical;
use crate::document::{Document, Node};
use crate::rows::{self, Rows, Split, Splitter, begin_row, sort_key, split_number};
use crate::text::Entries;
use crate::{DEPTH_MAX, Refusal, TOO_DEEP};

/// What a command does to the rows of its document. All indexes are those before the command, and ascend.
#[derive(Debug, Default)]
pub struct Changes {
    /// New rows as [arguments](Arguments), each with the index of the row that they precede.
    pub inserted: Vec<(usize, Vec<u8>)>,
    /// The rows to remove. No insertion is in the midst of them.
    pub removed: Vec<Range<usize>>,
}

impl Changes {
    /// Whether the document stays as it is.
    pub fn is_empty(&self) -> bool {
        self.inserted.is_empty() && self.removed.is_empty()
    }

    /// Replaces a document of `count` rows by the one with this `text`.
    pub(crate) fn of_root(count: usize, text: &[u8]) -> Self {
        Self { inserted: vec![(count, rows::of_document(text))], ..Self::of_removal(count) }
    }

    /// Removes a document of `count` rows.
    pub(crate) fn of_removal(count: usize) -> Self {
        Self { inserted: Vec::new(), removed: Vec::from_iter((count > 0).then_some(0..count)) }
    }
}

/// Replaces a `range` of the value in a row. Commas are added and removed as needed.
#[derive(Debug)]
struct TextEdit {
    row: usize,
    row_value_at: usize,
    range: Range<usize>,
    text: Vec<u8>,
}

/// A new entry of the split value `id`, before the row `index`.
#[derive(Debug)]
struct NewEntry {
    id: u64,
    index: usize,
    name: Vec<u8>,
    text: Vec<u8>,
}

pub(crate) struct Editor<'e, 'd, R: ?Sized> {
    document: &'e Document<'d, R>,
    edits: Vec<TextEdit>,
    entries: Vec<NewEntry>,
    /// Rows to remove, with the id that they have.
    removals: Vec<(u64, Range<usize>)>,
    /// The split values that end, and their rows.
    dropped: BTreeSet<u64>,
    dropped_rows: Vec<Range<usize>>,
    /// The added members, by the row and offset of their object.
    added: BTreeSet<(usize, usize, Vec<u8>)>,
    /// The bytes that further edits may bring.
    bytes_left: usize,
}

impl<'e, 'd, R: Rows + ?Sized> Editor<'e, 'd, R> {
    pub(crate) fn new(document: &'e Document<'d, R>, bytes_max: usize) -> Self {
        Self {
            document,
            edits: Vec::new(),
            entries: Vec::new(),
            removals: Vec::new(),
            dropped: BTreeSet::new(),
            dropped_rows: Vec::new(),
            added: BTreeSet::new(),
            bytes_left: bytes_max,
        }
    }

    /// Checks that a value fits at this `depth`, and that a path has not multiplied it beyond all limits.
    fn admit(&mut self, depth: usize, value: &Canonical) -> Result<(), Refusal> {
        if depth + value.depth > DEPTH_MAX {
            return Err(TOO_DEEP);
        }
        let left = self.bytes_left.checked_sub(value.text.len());
        self.bytes_left = left.ok_or(ringlane_types::limit_errors::LONG_VALUE)?;
        Ok(())
    }

    fn edit(&mut self, node: &Node<'_>, range: Range<usize>, text: Vec<u8>) {
        self.edits.push(TextEdit { row: node.row, row_value_at: node.row_value_at, range, text });
    }

    pub(crate) fn replace(&mut self, node: &Node<'d>, value: &Canonical) -> Result<(), Refusal> {
        self.admit(node.depth, value)?;
        self.edit(node, node.at..node.at + node.value.len(), value.text.clone());
        self.drop_rows(node)
    }

    /// Removes an entry from its array or object.
    pub(crate) fn remove(&mut self, node: &Node<'d>) -> Result<(), Refusal> {
        if node.at == 0 {
            let id = split_number(self.document.rows.beginning(node.row)).0;
            self.removals.push((id, node.row..node.row + 1));
        } else {
            let name_bytes = if node.name.is_empty() { 0 } else { node.name.len() + 1 };
            let start = node.at.saturating_sub(name_bytes);
            self.edit(node, start..node.at + node.value.len(), Vec::new());
        }
        self.drop_rows(node)
    }

    /// Removes the rows of a split value, and of all in it.
    fn drop_rows(&mut self, node: &Node<'d>) -> Result<(), Refusal> {
        let document = self.document;
        let Some(split) = node.split().filter(|it| self.dropped.insert(it.id)) else {
            return Ok(());
        };
        self.dropped_rows.push(document.rows_of(split)?);
        document.visit(node, |entry| self.drop_rows(&entry))
    }

    /// Inserts `values` into an array, before the element with this `index` or else at its end.
    pub(crate) fn insert(
        &mut self,
        array: &Node<'d>,
        index: usize,
        values: &[Canonical],
    ) -> Result<(), Refusal> {
        values.iter().try_for_each(|value| self.admit(array.depth + 1, value))?;
        let texts = values.iter().map(|value| value.text.clone());
        if let Some(split @ Split { id, .. }) = array.split() {
            let rows = self.document.rows_of(split)?;
            let index = rows.end.min(rows.start + index);
            self.entries.extend(texts.map(|text| NewEntry { id, index, name: Vec::new(), text }));
        } else {
            let next = Entries::of(array.value).nth(index);
            let at = array.at + next.map_or(array.value.len() - 1, |it| it.value_at);
            self.edit(array, at..at, Vec::from_iter(texts).join(&b','));
        }
        Ok(())
    }

    /// Appends a member to an object that has none of this `name`.
    pub(crate) fn add(
        &mut self,
        object: &Node<'d>,
        name: &[u8],
        value: &Canonical,
    ) -> Result<(), Refusal> {
        self.admit(object.depth + 1, value)?;
        self.document.spend_on(name.len())?;
        if !self.added.insert((object.row, object.at, name.into())) {
            return Ok(());
        }
        if let Some(split @ Split { id, .. }) = object.split() {
            let index = self.document.place_of(split, name)?;
            self.entries.push(NewEntry { id, index, name: name.into(), text: value.text.clone() });
        } else {
            let at = object.at + object.value.len() - 1;
            self.edit(object, at..at, [name, b":", &value.text].concat());
        }
        Ok(())
    }

    /// Returns the changes, and the number of the edits that have not been dropped.
    pub(crate) fn finish(mut self) -> (Changes, usize) {
        self.drop_covered();
        let count = self.edits.len() + self.entries.len() + self.removals.len();
        let mut splitter = Splitter::new(self.document.next);
        let mut inserted = self.new_rows(&mut splitter);
        let mut removed = self.dropped_rows;
        removed.extend(self.removals.into_iter().map(|(_, rows)| rows));
        let mut root = None;
        for edits in self.edits.chunk_by(|one, next| one.row == next.row) {
            let TextEdit { row: index, row_value_at, .. } = edits[0];
            let (head, old) = self.document.row(index).split_at(row_value_at);
            let value = edited(old, edits);
            if index == 0 {
                root = Some(value);
                continue;
            }
            let mut row = head.to_vec();
            splitter.store(&value, &mut row);
            inserted.push((index, argument(&row)));
            removed.push(index..index + 1);
        }
        if root.is_some() || splitter.next != self.document.next {
            let root = root.as_deref().unwrap_or(self.document.root.value);
            inserted.push((0, argument(splitter.store_root(root, &mut Vec::new()))));
            removed.push(0..1);
        }
        if !splitter.rows.is_empty() {
            inserted.push((self.document.rows.count(), splitter.rows));
        }
        // At one index, new entries precede the replacement of the row, and the rows with new ids.
        inserted.sort_by_key(|(index, _)| *index);
        (Changes { inserted, removed: disjoint(removed) }, count)
    }

    /// Drops the edits inside values that are replaced or removed, and sorts the others.
    fn drop_covered(&mut self) {
        self.entries.retain(|entry| !self.dropped.contains(&entry.id));
        self.removals.retain(|(id, _)| !self.dropped.contains(id));
        let removals = self.removals.iter().map(|(_, rows)| rows);
        let removed = disjoint(removals.chain(&self.dropped_rows).cloned().collect());
        self.edits.sort_by_key(|edit| (edit.row, edit.range.start, Reverse(edit.range.end)));
        let mut passed = (0, 0);
        self.edits.retain(|edit| {
            let next = removed.get(removed.partition_point(|rows| rows.end <= edit.row));
            let stays = (edit.row, edit.range.start) >= passed
                && next.is_none_or(|rows| !rows.contains(&edit.row));
            if stays {
                passed = (edit.row, edit.range.end);
            }
            stays
        });
    }

    /// The rows of the new entries, in their order.
    fn new_rows(&mut self, splitter: &mut Splitter) -> Vec<(usize, Vec<u8>)> {
        let mut row = Vec::new();
        let mut rows = Vec::from_iter(self.entries.iter().map(|entry| {
            let order = if entry.name.is_empty() { 0 } else { splitter.take_number() };
            begin_row(entry.id, &entry.name, order, &mut row);
            splitter.store(&entry.text, &mut row);
            (entry, argument(&row))
        }));
        rows.sort_by_key(|(entry, _)| (entry.index, entry.id, sort_key(&entry.name)));
        rows.into_iter().map(|(entry, row)| (entry.index, row)).collect()
    }
}

fn argument(row: &[u8]) -> Vec<u8> {
    let mut list = Vec::with_capacity(row.len() + 16);
    Arguments::push(&mut list, row);
    list
}

/// Sorts ranges, and takes from each what an earlier one has.
fn disjoint(mut ranges: Vec<Range<usize>>) -> Vec<Range<usize>> {
    ranges.sort_unstable_by_key(|range| range.start);
    let mut end = 0;
    ranges.retain_mut(|range| {
        range.start = range.start.max(end);
        end = end.max(range.end);
        range.start < range.end
    });
    ranges
}

/// Applies sorted `edits` that do not overlap to the value of a row.
fn edited(old: &[u8], edits: &[TextEdit]) -> Vec<u8> {
    let mut new = Vec::with_capacity(old.len() + edits[0].text.len() + 1);
    let mut at = 0;
    for TextEdit { range, text, .. } in edits {
        join(&old[at..range.start], &mut new);
        join(text, &mut new);
        at = range.end;
    }
    join(&old[at..], &mut new);
    new
}

/// Appends whole tokens, with exactly one comma between two entries.
fn join(mut tokens: &[u8], text: &mut Vec<u8>) {
    if let (Some(b'[' | b'{' | b','), [b',', rest @ ..]) = (text.last(), tokens) {
        tokens = rest;
    }
    match (text.last(), tokens.first()) {
        (Some(b','), Some(b']' | b'}')) => _ = text.pop(),
        (None | Some(b'[' | b'{' | b',' | b':'), _) | (_, None | Some(b',' | b']' | b'}')) => {}
        _ => text.push(b','),
    }
    text.extend_from_slice(tokens);
}
