//! Navigates a stored document, and limits the work of doing so.

use std::cell::Cell;
use std::ops::Range;

use ringlane_types::limit_errors::{COMPLEX_PATH, LONG_REPLY};

use crate::number::Number;
use crate::rows::{ARRAY, OBJECT, Rows, Split, sort_key, split_first, split_number};
use crate::text::{Entries, Entry, split_member};
use crate::{DEPTH_MAX, Refusal, TOO_DEEP};

/// A command may take this many steps, and some more for each byte of its document. A step visits one value.
const STEPS_MIN: usize = 100_000;
const STEPS_PER_BYTE: usize = 4;
/// Scanning this much text takes as long as a step.
const BYTES_PER_STEP: usize = 32;
/// Copying text is this much faster than scanning it.
const COPIES_PER_SCAN: usize = 8;
/// The steps that a byte of an argument can cause: a member of a patch has a few, and is looked up in a whole row.
const ARGUMENT_STEPS: usize = 8;
/// The steps of a binary search in the rows.
const SEARCH_STEPS: usize = 8;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Null,
    Boolean,
    Number,
    String,
    Array,
    Object,
}

/// The row that holds a value.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Row<'d> {
    pub(crate) index: usize,
    pub(crate) bytes: &'d [u8],
    /// Where the row's own value begins.
    pub(crate) value_at: usize,
}

impl<'d> Row<'d> {
    /// The row whose `bytes` end with this `value`.
    fn new(index: usize, bytes: &'d [u8], value: &[u8]) -> Self {
        Self { index, bytes, value_at: bytes.len() - value.len() }
    }
}

/// A value of a document, and its place.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Node<'d> {
    /// Its text, or the reference to its rows.
    pub(crate) value: &'d [u8],
    /// Its name with the quotation marks, if it is a member of an object.
    pub(crate) name: &'d [u8],
    pub(crate) row: Row<'d>,
    /// Its offset in the value of the row.
    pub(crate) at: usize,
    /// The arrays and objects that enclose it.
    pub(crate) depth: usize,
}

impl<'d> Node<'d> {
    /// A value that is in no document.
    pub(crate) fn of_text(value: &'d [u8]) -> Self {
        Self { value, name: b"", row: Row::default(), at: 0, depth: 0 }
    }

    #[inline]
    pub(crate) fn kind(&self) -> Kind {
        match self.value {
            [b'{' | OBJECT, ..] => Kind::Object,
            [b'[' | ARRAY, ..] => Kind::Array,
            [b'"', ..] => Kind::String,
            [b't' | b'f', ..] => Kind::Boolean,
            [b'-' | b'0'..=b'9', ..] => Kind::Number,
            _ => Kind::Null,
        }
    }

    #[inline]
    pub(crate) fn is_container(&self) -> bool {
        matches!(self.kind(), Kind::Array | Kind::Object)
    }

    #[inline]
    pub(crate) fn split(&self) -> Option<Split> {
        Split::of(self.value)
    }

    pub(crate) fn number(&self) -> Option<Number> {
        (self.kind() == Kind::Number).then(|| Number::of(self.value))?
    }

    #[inline]
    fn entry(&self, Entry { name, value, value_at }: Entry<'d>) -> Self {
        Self { value, name, at: self.at + value_at, depth: self.depth + 1, ..*self }
    }

    /// The entry in a `row` of this split value, and its order.
    #[inline]
    fn entry_in(&self, split: Split, index: usize, row: &'d [u8]) -> (u64, Self) {
        let rest = split_number(row).1;
        let (order, rest) = if split.is_object { split_number(rest) } else { (0, rest) };
        let (name, value) = if split.is_object { split_member(rest) } else { (&b""[..], rest) };
        (
            order,
            Self { value, name, row: Row::new(index, row, value), at: 0, depth: self.depth + 1 },
        )
    }
}

/// A document during one command.
pub(crate) struct Document<'d, R: ?Sized> {
    pub(crate) rows: &'d R,
    pub(crate) root: Node<'d>,
    /// The next free id or order.
    pub(crate) next: u64,
    steps: Cell<usize>,
    steps_max: Cell<usize>,
}

impl<'d, R: Rows + ?Sized> Document<'d, R> {
    /// `None` if there are no rows.
    pub(crate) fn open(rows: &'d R) -> Option<Self> {
        let first = rows.iter_from(0).next()?;
        let (next, value) = split_first(first);
        let root = Node { row: Row::new(0, first, value), ..Node::of_text(value) };
        let steps_max = Cell::new(STEPS_MIN + STEPS_PER_BYTE * rows.bytes());
        Some(Self { rows, root, next, steps: Cell::new(0), steps_max })
    }

    /// The steps that have been spent.
    pub(crate) fn steps(&self) -> usize {
        self.steps.get().min(self.steps_max.get())
    }

    #[inline]
    pub(crate) fn spend(&self, steps: usize) -> Result<(), Refusal> {
        self.steps.update(|spent| spent.saturating_add(steps));
        if self.steps.get() > self.steps_max.get() { Err(COMPLEX_PATH) } else { Ok(()) }
    }

    /// Spends the steps for visiting a value, and scanning these `bytes` of it.
    #[inline]
    pub(crate) fn spend_on(&self, bytes: usize) -> Result<(), Refusal> {
        self.spend(1 + bytes / BYTES_PER_STEP)
    }

    /// Allows the work that a command's arguments of this size can need.
    pub(crate) fn allow_for(&self, bytes: usize) {
        self.steps_max.update(|steps| steps + ARGUMENT_STEPS * bytes);
    }

    /// The index of the first row of the split value `id`, or else of a later one.
    fn start_of(&self, id: u64) -> Result<usize, Refusal> {
        self.spend(SEARCH_STEPS)?;
        Ok(self.rows.partition_point(|row| split_number(row).0 < id))
    }

    /// The indexes of the rows of a split value.
    pub(crate) fn rows_of(&self, Split { id, .. }: Split) -> Result<Range<usize>, Refusal> {
        let start = self.start_of(id)?;
        Ok(start..self.start_of(id.saturating_add(1))?.max(start))
    }

    /// The index of the first row of a split object whose name is not sorted before `name`.
    pub(crate) fn place_of(&self, Split { id, .. }: Split, name: &[u8]) -> Result<usize, Refusal> {
        self.spend(SEARCH_STEPS)?;
        let key = sort_key(name);
        Ok(self.rows.partition_point(|row| match split_number(row) {
            // No name with its quotation marks begins with another, so the text behind it never decides.
            (other, rest) if other == id => split_number(rest).1 < key,
            (other, _) => other < id,
        }))
    }

    /// The number of the entries of an array or object.
    pub(crate) fn count(&self, node: &Node<'_>) -> Result<usize, Refusal> {
        self.spend_on(node.value.len())?;
        match node.split() {
            Some(split) => Ok(self.rows_of(split)?.len()),
            None => Ok(Entries::of(node.value).count()),
        }
    }

    /// The member with this `name`, which has quotation marks, if `node` is an object.
    pub(crate) fn member(&self, node: &Node<'d>, name: &[u8]) -> Result<Option<Node<'d>>, Refusal> {
        let Some(split) = node.split().filter(|it| it.is_object) else {
            let text = if node.kind() == Kind::Object { node.value } else { b"" };
            self.spend_on(text.len())?;
            return Ok(Entries::of(text).find(|it| it.name == name).map(|it| node.entry(it)));
        };
        for index in self.place_of(split, name)?..self.rows.count() {
            let (id, rest) = split_number(self.rows.beginning(index));
            if id != split.id || !split_number(rest).1.starts_with(sort_key(name)) {
                break;
            }
            self.spend_on(name.len())?;
            let (_, member) = node.entry_in(split, index, self.row(index));
            if member.name == name {
                return Ok(Some(member));
            }
        }
        Ok(None)
    }

    fn row(&self, index: usize) -> &'d [u8] {
        self.rows.iter_from(index).next().expect("the row exists")
    }

    /// The element with this `index`, if `node` is an array. A negative one counts from the end.
    pub(crate) fn element(&self, node: &Node<'d>, index: i64) -> Result<Option<Node<'d>>, Refusal> {
        if node.kind() != Kind::Array {
            return self.spend(1).map(|()| None);
        }
        let index = if index < 0 { index + self.count(node)? as i64 } else { index };
        let Ok(index) = usize::try_from(index) else { return Ok(None) };
        let mut found = None;
        self.visit_elements(node, index..index + 1, |element| {
            found = Some(element);
            Ok(true)
        })?;
        Ok(found)
    }

    /// Visits the elements of an array that are in a `range`, while `visit` returns true.
    pub(crate) fn visit_elements(
        &self,
        node: &Node<'d>,
        range: Range<usize>,
        mut visit: impl FnMut(Node<'d>) -> Result<bool, Refusal>,
    ) -> Result<(), Refusal> {
        if node.depth >= DEPTH_MAX {
            return Err(TOO_DEEP);
        }
        let Some(split) = node.split() else {
            self.spend_on(node.value.len())?;
            for entry in Entries::of(node.value).take(range.end).skip(range.start) {
                self.spend(1)?;
                if !visit(node.entry(entry))? {
                    break;
                }
            }
            return Ok(());
        };
        let start = self.start_of(split.id)?.saturating_add(range.start).min(self.rows.count());
        for (index, row) in (start..).zip(self.rows.iter_from(start).take(range.len())) {
            self.spend(1)?;
            if split_number(row).0 != split.id || !visit(node.entry_in(split, index, row).1)? {
                break;
            }
        }
        Ok(())
    }

    /// Visits the entries of an array or object in their order. Other values have none.
    pub(crate) fn visit(
        &self,
        node: &Node<'d>,
        mut visit: impl FnMut(Node<'d>) -> Result<(), Refusal>,
    ) -> Result<(), Refusal> {
        if !node.is_container() {
            return Ok(());
        }
        let Some(split) = node.split().filter(|it| it.is_object && node.depth < DEPTH_MAX) else {
            return self.visit_elements(node, 0..usize::MAX, |entry| visit(entry).map(|()| true));
        };
        let start = self.start_of(split.id)?;
        let rows = self.rows.iter_from(start).take_while(|row| split_number(row).0 == split.id);
        let members = (start..).zip(rows).map(|(index, row)| node.entry_in(split, index, row));
        let mut members = Vec::from_iter(members);
        self.spend(members.len())?;
        members.sort_unstable_by_key(|(order, member)| (*order, member.row.index));
        members.into_iter().try_for_each(|(_, member)| visit(member))
    }

    /// The entries of an array or object in their order.
    pub(crate) fn entries(&self, node: &Node<'d>) -> Result<Vec<Node<'d>>, Refusal> {
        let mut entries = Vec::new();
        self.visit(node, |entry| {
            entries.push(entry);
            Ok(())
        })?;
        Ok(entries)
    }

    /// Appends the text of a value, unless `out` would exceed `bytes_max`.
    pub(crate) fn write(
        &self,
        node: &Node<'d>,
        bytes_max: usize,
        out: &mut Vec<u8>,
    ) -> Result<(), Refusal> {
        if out.len() + node.value.len() > bytes_max {
            return Err(LONG_REPLY);
        }
        let Some(Split { is_object, .. }) = node.split() else {
            out.extend_from_slice(node.value);
            return self.spend_on(node.value.len() / COPIES_PER_SCAN);
        };
        let [open, close] = if is_object { *b"{}" } else { *b"[]" };
        out.push(open);
        let empty = out.len();
        self.visit(node, |entry| {
            if out.len() > empty {
                out.push(b',');
            }
            if is_object {
                out.extend_from_slice(entry.name);
                out.push(b':');
            }
            self.write(&entry, bytes_max, out)
        })?;
        out.push(close);
        Ok(())
    }

    /// Whether two values are equal, whatever the order of their members. `are_same` compares numbers.
    pub(crate) fn are_equal(
        &self,
        one: &Node<'d>,
        other: &Node<'d>,
        are_same: fn(Number, Number) -> bool,
    ) -> Result<bool, Refusal> {
        self.spend_on(one.value.len().min(other.value.len()))?;
        if let Some((one, other)) = one.number().zip(other.number()) {
            return Ok(are_same(one, other));
        }
        if !one.is_container() || one.kind() != other.kind() {
            return Ok(one.value == other.value);
        }
        let mut ours = self.entries(one)?;
        let mut theirs = self.entries(other)?;
        ours.sort_by_key(|entry| entry.name);
        theirs.sort_by_key(|entry| entry.name);
        if ours.len() != theirs.len() {
            return Ok(false);
        }
        for (one, other) in ours.iter().zip(&theirs) {
            if one.name != other.name || !self.are_equal(one, other, are_same)? {
                return Ok(false);
            }
        }
        Ok(true)
    }
}
