//! Collects the edits of a command, and turns them into changes of rows.
//!
//! All edits refer to the document as it was. A path can match a value and also a part of it, so an edit inside a value
//! that is replaced or removed is dropped.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::ops::Range;

use ringlane_types::call::Arguments;

use crate::canonical::Canonical;
use crate::document::{Document, Node, Row};
use crate::rows::{self, Rows, Split, Splitter, begin_row, sort_key, split_number};
use crate::text::Entries;
use crate::{DEPTH_MAX, Refusal, TOO_DEEP};

/// What a command does to the rows of its document. All indexes are those before the command, and ascend.
#[derive(Debug, Default)]
pub struct Changes {
    /// New rows as [arguments](Arguments), each with the index of the row that they precede.
    pub inserted: Vec<(usize, Vec<u8>)>,
    /// Rows that take the place of one that is at least as long, which needs no memory.
    pub overwritten: Vec<(usize, Vec<u8>)>,
    /// The rows to remove. No insertion is in the midst of them.
    pub removed: Vec<Range<usize>>,
}

impl Changes {
    /// Whether the document stays as it is.
    pub fn is_empty(&self) -> bool {
        self.inserted.is_empty() && self.overwritten.is_empty() && self.removed.is_empty()
    }

    /// Replaces a document of `count` rows by the one with this `text`.
    pub(crate) fn of_root(count: usize, text: &[u8]) -> Self {
        Self { inserted: vec![(count, rows::of_document(text))], ..Self::of_removal(count) }
    }

    /// Removes a document of `count` rows.
    pub(crate) fn of_removal(count: usize) -> Self {
        Self { removed: Vec::from_iter((count > 0).then_some(0..count)), ..Self::default() }
    }

    fn replace(&mut self, old: Row<'_>, new: Vec<u8>) {
        if new.len() <= old.bytes.len() {
            return self.overwritten.push((old.index, new));
        }
        self.inserted.push((old.index, argument(&new)));
        self.removed.push(old.index..old.index + 1);
    }
}

/// Replaces a `range` of the value in a row. Commas are added and removed as needed.
#[derive(Debug)]
struct TextEdit<'d> {
    row: Row<'d>,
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
    edits: Vec<TextEdit<'d>>,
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

    /// Checks that a path has not multiplied a text beyond all limits.
    fn admit_text(&mut self, text: &[u8]) -> Result<(), Refusal> {
        let left = self.bytes_left.checked_sub(text.len());
        self.bytes_left = left.ok_or(ringlane_types::limit_errors::LONG_VALUE)?;
        Ok(())
    }

    fn edit(&mut self, node: &Node<'d>, range: Range<usize>, text: Vec<u8>) {
        self.edits.push(TextEdit { row: node.row, range, text });
    }

    pub(crate) fn replace(&mut self, node: &Node<'d>, value: &Canonical) -> Result<(), Refusal> {
        check_depth(node.depth, value)?;
        self.replace_text(node, value.text.clone())
    }

    /// Replaces a value by canonical `text` that is nested no deeper than the value.
    pub(crate) fn replace_text(&mut self, node: &Node<'d>, text: Vec<u8>) -> Result<(), Refusal> {
        self.admit_text(&text)?;
        self.edit(node, node.at..node.at + node.value.len(), text);
        self.drop_rows(node)
    }

    /// Removes an entry from its array or object.
    pub(crate) fn remove(&mut self, node: &Node<'d>) -> Result<(), Refusal> {
        if node.at == 0 {
            let id = split_number(node.row.bytes).0;
            self.removals.push((id, node.row.index..node.row.index + 1));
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
        for value in values {
            check_depth(array.depth + 1, value)?;
            self.admit_text(&value.text)?;
        }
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
        check_depth(object.depth + 1, value)?;
        self.admit_text(&value.text)?;
        self.document.spend_on(name.len())?;
        if !self.added.insert((object.row.index, object.at, name.into())) {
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
        let inserted = self.new_rows(&mut splitter);
        let mut changes = Changes { inserted, removed: self.dropped_rows, overwritten: Vec::new() };
        changes.removed.extend(self.removals.into_iter().map(|(_, rows)| rows));
        let mut root = None;
        let mut value = Vec::new();
        for edits in self.edits.chunk_by(|one, next| one.row.index == next.row.index) {
            let old = edits[0].row;
            let (head, old_value) = old.bytes.split_at(old.value_at);
            apply_edits(old_value, edits, &mut value);
            if old.index == 0 {
                root = Some(std::mem::take(&mut value));
                continue;
            }
            let mut row = Vec::with_capacity(head.len() + value.len());
            row.extend_from_slice(head);
            splitter.store(&value, &mut row);
            changes.replace(old, row);
        }
        if root.is_some() || splitter.next != self.document.next {
            let mut row = Vec::new();
            splitter.store_root(root.as_deref().unwrap_or(self.document.root.value), &mut row);
            changes.replace(self.document.root.row, row);
        }
        if !splitter.rows.is_empty() {
            changes.inserted.push((self.document.rows.count(), splitter.rows));
        }
        // At one index, new entries precede the replacement of the row, and the rows with new ids.
        changes.inserted.sort_by_key(|(index, _)| *index);
        changes.overwritten.sort_by_key(|(index, _)| *index);
        changes.removed = disjoint(changes.removed);
        (changes, count)
    }

    /// Drops the edits inside values that are replaced or removed, and sorts the others.
    fn drop_covered(&mut self) {
        self.entries.retain(|entry| !self.dropped.contains(&entry.id));
        self.removals.retain(|(id, _)| !self.dropped.contains(id));
        let removals = self.removals.iter().map(|(_, rows)| rows);
        let removed = disjoint(removals.chain(&self.dropped_rows).cloned().collect());
        self.edits.sort_by_key(|edit| (edit.row.index, edit.range.start, Reverse(edit.range.end)));
        let mut passed = (0, 0);
        self.edits.retain(|edit| {
            let next = removed.get(removed.partition_point(|rows| rows.end <= edit.row.index));
            let stays = (edit.row.index, edit.range.start) >= passed
                && next.is_none_or(|rows| !rows.contains(&edit.row.index));
            if stays {
                passed = (edit.row.index, edit.range.end);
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

/// Checks that a value fits at this `depth`.
fn check_depth(depth: usize, value: &Canonical) -> Result<(), Refusal> {
    if depth + value.depth > DEPTH_MAX { Err(TOO_DEEP) } else { Ok(()) }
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

/// Replaces `new` by the `old` value of a row after sorted `edits` that do not overlap.
fn apply_edits(old: &[u8], edits: &[TextEdit<'_>], new: &mut Vec<u8>) {
    new.clear();
    new.reserve(old.len() + edits[0].text.len() + 1);
    let mut at = 0;
    for TextEdit { range, text, .. } in edits {
        join(&old[at..range.start], new);
        join(text, new);
        at = range.end;
    }
    join(&old[at..], new);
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
