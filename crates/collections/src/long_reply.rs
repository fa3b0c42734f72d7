//! Streams a reply that is too long to build in one piece, such as that of LRANGE or HGETALL on a
//! large collection.
//!
//! The command writes only the element count and records which elements follow. The shard keeps the
//! blocks of those elements unchanged, and has the blocks encoded one at a time as the client can
//! take more output.

use std::ops::Range;

use ringlane_types::data::DataWriter;
use ringlane_types::time::Instant;

use crate::layout::{Layout, is_live, member, score, text, value};
use crate::scores::reply_score;
use crate::{BlockList, Collection};

/// The parts of an element that the reply includes.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Shown {
    /// A list element or set member.
    Text,
    /// A hash field's name, value or both; nothing if the field has expired at `now`.
    Field { name: bool, value: bool, now: Instant },
    /// A sorted-set member.
    Member { with_score: bool },
}

impl Shown {
    #[inline(always)]
    pub(crate) fn write(self, reply: &mut DataWriter<'_>, element: &[u8]) {
        match self {
            Self::Text => reply.bytes(text(element)),
            Self::Field { now, .. } if !is_live(element, now) => {}
            Self::Field { name, value: with_value, .. } => {
                if name {
                    reply.bytes(text(element));
                }
                if with_value {
                    reply.bytes(value(element));
                }
            }
            Self::Member { with_score } => reply_member(reply, element, with_score),
        }
    }
}

/// The elements of a reply that remain to be written.
#[derive(Clone, Debug)]
pub struct LongReply {
    /// The elements' indexes. Once the blocks are listed: their positions in reply order, counted
    /// from the next block.
    range: Range<usize>,
    is_reversed: bool,
    shown: Shown,
    layout: Layout,
}

impl LongReply {
    pub(crate) fn new(
        range: Range<usize>,
        is_reversed: bool,
        shown: Shown,
        layout: Layout,
    ) -> Self {
        Self { range, is_reversed, shown, layout }
    }

    /// Lists the blocks that the reply needs, in reply order. Call once, right after the command.
    pub fn blocks(&mut self, collection: &Collection) -> BlockList {
        let blocks = collection.elements.blocks();
        let (first, before) = blocks.at_index(self.range.start);
        let (last, within) = blocks.at_index(self.range.end - 1);
        let behind = blocks.get(last).count as usize - 1 - within;
        let skipped = if self.is_reversed { behind } else { before };
        self.range = skipped..skipped + self.range.len();
        blocks.list((first, last), self.is_reversed)
    }

    /// Writes the part of the reply that comes from the next block's `elements`.
    pub fn write_block(&mut self, elements: &[u8], reply: &mut DataWriter<'_>) {
        let mut all: Vec<_> = self.layout.elements(elements).collect();
        if self.is_reversed {
            all.reverse();
        }
        let Range { start, end } = self.range;
        all.iter().take(end).skip(start).for_each(|element| self.shown.write(reply, element));
        self.range = start.saturating_sub(all.len())..end.saturating_sub(all.len());
    }
}

/// Writes a member, with its score if that is wanted.
pub(crate) fn reply_member(reply: &mut DataWriter<'_>, element: &[u8], with_score: bool) {
    if with_score {
        reply.list(2);
    }
    reply.bytes(member(element));
    if with_score {
        reply_score(reply, score(element));
    }
}
