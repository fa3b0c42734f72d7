//! Iterates over a collection's elements for snapshots and DUMP, in a form independent of blocks
//! and hashing.

use ringlane_types::call::{Arguments, KeyCommand, integer};
use ringlane_types::dump::{self, Dumped};
use ringlane_types::limit_errors;
use ringlane_types::{PackedForm, ValueType};

use crate::command_context::{CommandContext, NOT_AN_INTEGER, Outcome};
use crate::layout::{
    COUNT_BYTES, DEADLINE_BYTES, Layout, SCORE_BYTES, deadline, score, text, value,
};
use crate::memory::Memory;
use crate::progress::SLICE_ELEMENTS;
use crate::scores::{read, written};
use crate::sequence::Reading;
use crate::sequence::visit_integers;
use crate::streams::PlainStream;
use crate::{BlockList, Collection, layout_of};

/// A piece of a partial dump ends with the element that reaches this size.
const PIECE_BYTES: usize = 16 << 10;

/// The function that adds the strings of a dump to a collection of this type.
pub fn adding_function(value_type: ValueType) -> KeyCommand {
    match value_type {
        ValueType::List => KeyCommand::RPush,
        ValueType::Stream => KeyCommand::XLoad,
        ValueType::Set => KeyCommand::SAdd,
        ValueType::Hash => KeyCommand::HLoad,
        ValueType::SortedSet => KeyCommand::ZAdd,
        ValueType::Json => KeyCommand::JsonLoad,
        ValueType::Bloom => KeyCommand::BloomLoad,
        ValueType::String => unreachable!("a string is no collection"),
    }
}

/// Returns the longest string's length in a dump; `None` if its [`adding_function`] rejects any.
pub fn longest_dumped(value_type: ValueType, mut strings: Arguments<'_>) -> Option<usize> {
    let mut longest = 0;
    while !strings.0.is_empty() {
        let first = strings.next()?;
        let second = match value_type {
            ValueType::SortedSet => read(first).and(strings.next())?,
            ValueType::Hash => strings.next()?,
            _ => b"",
        };
        if value_type == ValueType::Hash && { strings }.next() == Some(first) {
            strings.nth(1).filter(|deadline| deadline.len() == DEADLINE_BYTES)?;
        }
        longest = longest.max(first.len()).max(second.len());
    }
    Some(longest)
}

impl Collection {
    /// Visits the strings of a packed collection: each element of a list or set, field and value of
    /// a hash, score (a little-endian double) and member of a sorted set. An expiring field is
    /// followed by its name again and its deadline: six bytes of milliseconds, little-endian.
    pub fn visit_packed(value_type: ValueType, packed: &[u8], mut visit: impl FnMut(&[u8])) {
        match PackedForm::of(packed) {
            Some((PackedForm::Integers(width), _)) => {
                visit_integers(&packed[COUNT_BYTES..], width.into(), &mut |element| {
                    visit(text(element));
                    true
                });
            }
            Some((PackedForm::Even, _)) => {
                let mut plain = Self::new(value_type);
                plain.load(value_type, packed);
                let mut reader = BlockReader::new(value_type);
                plain.elements.packed_elements().for_each(|it| reader.visit(it, &mut visit));
            }
            _ => BlockReader::new(value_type).visit(&packed[COUNT_BYTES..], visit),
        }
    }

    /// Lists the element blocks of a large collection in order, with their used bytes.
    pub fn element_blocks(&self) -> BlockList {
        self.elements.blocks().list_all()
    }
}

/// Visits the strings of one collection as [`Collection::visit_packed`] does, given all its
/// [blocks](Collection::element_blocks) in order.
#[derive(Debug)]
pub struct BlockReader {
    value_type: ValueType,
    stream: Option<Box<PlainStream>>,
}

impl BlockReader {
    /// Begins before the first block.
    pub fn new(value_type: ValueType) -> Self {
        Self { value_type, stream: None }
    }

    /// Visits the strings of the next `elements`.
    pub fn visit(&mut self, elements: &[u8], mut visit: impl FnMut(&[u8])) {
        let layout = layout_of(self.value_type);
        for element in layout.elements(elements) {
            match self.value_type {
                ValueType::Stream => visit(self.stream.get_or_insert_default().convert(element)),
                _ => visit_element(layout, element, &mut visit),
            }
        }
    }
}

impl<M: Memory> CommandContext<'_, '_, M> {
    /// DUMP: replies with the arguments of the [`adding_function`] as one string. Given an element
    /// index, replies with one piece: its arguments, the next piece's index and the element count.
    pub(crate) fn dump(&mut self) -> Outcome {
        let (value_type, count) = (self.collection.value_type, self.collection.count());
        let first = self.arguments.next().map(|text| integer(text)?.try_into().ok());
        let first: Option<usize> = first.map(|it| it.ok_or(NOT_AN_INTEGER)).transpose()?;
        let range = first.map_or(0..count, |it| it.min(count)..count.min(it + SLICE_ELEMENTS));
        let mut stream = match value_type {
            ValueType::Stream if range.start + self.progress.position > 0 => {
                PlainStream::after(self.collection.elements.beginning_at(0, self.memory))
            }
            _ => PlainStream::default(),
        };
        self.for_range(range.clone(), false, Reading::Whole, |_, element, reply, _| {
            match layout_of(value_type) {
                _ if value_type == ValueType::Stream => reply.bytes(stream.convert(element)),
                Layout::Ranked => {
                    reply.bytes(written(score(element)).as_bytes());
                    reply.bytes(text(&element[SCORE_BYTES..]));
                }
                layout => visit_element(layout, element, &mut |string| reply.bytes(string)),
            }
            first.is_none() || reply.0.len() < PIECE_BYTES
        })?;
        if first.is_some() {
            self.reply.integer((range.start + self.progress.position) as i64);
            self.reply.integer(count as i64);
        } else if !self.reply_fits() {
            return Err(limit_errors::LONG_COLLECTION_DUMP);
        } else {
            let strings = std::mem::take(self.reply.0);
            dump::write(
                [&strings[..]].into_iter(),
                Dumped::Collection(value_type),
                &mut self.reply,
            );
        }
        Ok(())
    }
}

fn visit_element(layout: Layout, element: &[u8], visit: &mut impl FnMut(&[u8])) {
    match layout {
        Layout::Listed | Layout::Member => visit(text(element)),
        Layout::Field => {
            visit(text(element));
            visit(value(element));
            if let Some(deadline) = deadline(element) {
                visit(text(element));
                visit(&deadline.to_le_bytes()[..DEADLINE_BYTES]);
            }
        }
        Layout::Ranked => {
            visit(&element[..SCORE_BYTES]);
            visit(text(&element[SCORE_BYTES..]));
        }
        Layout::Scored | Layout::Integer(_) => unreachable!("no type has it at first"),
    }
}
