//! The stored form of a document.
//!
//! A value is kept as [canonical](crate::canonical) text. Only an array or object whose text is long is *split*: it gets
//! an id, and each of its entries a row.
//!
//! ```text
//! first row   text | 3 next reference
//! element     id value
//! member      id order name ":" value
//! value       text | reference
//! reference   1 id, for an array | 2 id, for an object
//! ```
//!
//! `id`, `order` and `next` are numbers: one byte below 248, or else 247 plus a length, and that many bytes, the highest
//! first. `next` is above every id and order.
//!
//! After the first row, rows are sorted by id. An array's are in its own order, so an index needs no search. An object's
//! are sorted by name for a binary search, and their `order` gives the order of insertion.

use std::collections::VecDeque;

use ringlane_types::call::Arguments;

use crate::text::{Entries, Entry};

/// An array or object with a longer text is split. Any other is scanned and rewritten as a whole.
pub(crate) const TEXT_BYTES_MAX: usize = if cfg!(test) { 24 } else { 1000 };
/// Members are sorted by this many bytes of their names, which are within the beginning of a row.
const SORTED_NAME_BYTES: usize = if cfg!(test) { 4 } else { 1024 };

pub(crate) const ARRAY: u8 = 1;
pub(crate) const OBJECT: u8 = 2;
const SPLIT_ROOT: u8 = 3;
const SHORT_NUMBER_MAX: u8 = 247;

/// The rows of a document.
pub trait Rows {
    /// The number of rows.
    fn count(&self) -> usize;

    /// About the size of all rows. Replicas must agree on it.
    fn bytes(&self) -> usize;

    /// The rows from the one with this `index` on.
    fn iter_from(&self, index: usize) -> impl Iterator<Item = &[u8]>;

    /// The first 4 KiB of a row, or more.
    fn beginning(&self, index: usize) -> &[u8];

    /// The index of the first row for whose beginning `is_before` is false, and at least 1.
    fn partition_point(&self, is_before: impl Fn(&[u8]) -> bool) -> usize;

    /// Records the work of a command that has ended, in visited values.
    fn record_steps(&self, _steps: usize) {}
}

impl<T: AsRef<[u8]>> Rows for [T] {
    fn count(&self) -> usize {
        self.len()
    }

    fn bytes(&self) -> usize {
        self.iter().map(|row| row.as_ref().len()).sum()
    }

    fn iter_from(&self, index: usize) -> impl Iterator<Item = &[u8]> {
        self[index..].iter().map(T::as_ref)
    }

    fn beginning(&self, index: usize) -> &[u8] {
        self[index].as_ref()
    }

    fn partition_point(&self, is_before: impl Fn(&[u8]) -> bool) -> usize {
        1 + self[1..].partition_point(|row| is_before(row.as_ref()))
    }
}

pub(crate) fn push_number(number: u64, row: &mut Vec<u8>) {
    if number <= SHORT_NUMBER_MAX.into() {
        return row.push(number as u8);
    }
    let bytes = &number.to_be_bytes()[number.leading_zeros() as usize / 8..];
    row.push(SHORT_NUMBER_MAX + bytes.len() as u8);
    row.extend_from_slice(bytes);
}

/// Returns the number with which `bytes` begin, and the rest.
#[inline]
pub(crate) fn split_number(bytes: &[u8]) -> (u64, &[u8]) {
    match bytes {
        [] => (0, bytes),
        [short @ ..=SHORT_NUMBER_MAX, rest @ ..] => ((*short).into(), rest),
        [length, rest @ ..] => {
            let (digits, rest) = rest.split_at(rest.len().min((length - SHORT_NUMBER_MAX).into()));
            (digits.iter().fold(0, |number, digit| number << 8 | u64::from(*digit)), rest)
        }
    }
}

/// The part of a name by which members are sorted.
#[inline]
pub(crate) fn sort_key(name: &[u8]) -> &[u8] {
    &name[..name.len().min(SORTED_NAME_BYTES)]
}

/// An array or object whose entries are rows.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Split {
    pub(crate) id: u64,
    pub(crate) is_object: bool,
}

impl Split {
    /// `None` if the stored `value` is text.
    #[inline]
    pub(crate) fn of(value: &[u8]) -> Option<Self> {
        let [kind @ (ARRAY | OBJECT), id @ ..] = value else { return None };
        Some(Self { id: split_number(id).0, is_object: *kind == OBJECT })
    }
}

/// Returns the next free number of the document with this `first` row, and its root.
#[inline]
pub(crate) fn split_first(first: &[u8]) -> (u64, &[u8]) {
    match first {
        [SPLIT_ROOT, rest @ ..] => split_number(rest),
        text => (0, text),
    }
}

/// Returns all rows of a document, as arguments.
pub(crate) fn of_document(text: &[u8]) -> Vec<u8> {
    let mut splitter = Splitter::new(0);
    let mut root = Vec::new();
    let root = if is_split(text) {
        splitter.store_root(text, &mut root);
        &root
    } else {
        text
    };
    let mut rows = Vec::with_capacity(text.len() + splitter.rows.len() / 2 + 16);
    Arguments::push(&mut rows, root);
    rows.extend_from_slice(&splitter.rows);
    rows
}

fn is_split(text: &[u8]) -> bool {
    text.len() > TEXT_BYTES_MAX && matches!(text[0], b'[' | b'{')
}

/// Turns text into stored values, and collects the rows of those that it splits.
#[derive(Debug)]
pub(crate) struct Splitter {
    pub(crate) next: u64,
    /// As arguments. They belong behind all others.
    pub(crate) rows: Vec<u8>,
}

impl Splitter {
    pub(crate) fn new(next: u64) -> Self {
        Self { next, rows: Vec::new() }
    }

    pub(crate) fn take_number(&mut self) -> u64 {
        let number = self.next;
        self.next = number.wrapping_add(1);
        number
    }

    /// Appends the stored form of a value to `row`. A reference stays as it is.
    pub(crate) fn store(&mut self, text: &[u8], row: &mut Vec<u8>) {
        let mut queue = VecDeque::new();
        self.store_later(text, row, &mut queue);
        let mut row = Vec::new();
        while let Some((id, text)) = queue.pop_front() {
            let mut push = |splitter: &mut Self, order: u64, entry: Entry<'_>| {
                begin_row(id, entry.name, order, &mut row);
                let value = &text[entry.value_at..][..entry.value.len()];
                splitter.store_later(value, &mut row, &mut queue);
                Arguments::push(&mut splitter.rows, &row);
            };
            if text[0] == b'[' {
                Entries::of(text).for_each(|entry| push(self, 0, entry));
                continue;
            }
            let mut members = Vec::from_iter((0..).zip(Entries::of(text)));
            members.sort_by_key(|(_, entry)| sort_key(entry.name));
            self.next = self.next.max(members.len() as u64);
            members.into_iter().for_each(|(order, entry)| push(self, order, entry));
        }
    }

    /// Like `store`, but leaves the rows of a split value in the `queue`, so that they come in the order of their ids.
    fn store_later<'t>(
        &mut self,
        text: &'t [u8],
        row: &mut Vec<u8>,
        queue: &mut VecDeque<(u64, &'t [u8])>,
    ) {
        if !is_split(text) {
            return row.extend_from_slice(text);
        }
        let id = self.take_number();
        row.push(if text[0] == b'[' { ARRAY } else { OBJECT });
        push_number(id, row);
        queue.push_back((id, text));
    }

    /// Writes the first row for a root with this text or reference. No number may be taken afterwards.
    pub(crate) fn store_root(&mut self, value: &[u8], row: &mut Vec<u8>) {
        self.store(value, row);
        if Split::of(row).is_some() {
            let mut head = vec![SPLIT_ROOT];
            push_number(self.next, &mut head);
            row.splice(..0, head);
        }
    }
}

/// Replaces `row` by all that precedes the value of an entry. An element has an empty `name`, and no `order`.
pub(crate) fn begin_row(id: u64, name: &[u8], order: u64, row: &mut Vec<u8>) {
    row.clear();
    push_number(id, row);
    if !name.is_empty() {
        push_number(order, row);
        row.extend_from_slice(name);
        row.push(b':');
    }
}
