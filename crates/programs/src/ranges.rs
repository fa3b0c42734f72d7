//! ZRANGESTORE: converts the requested range into ranks, and then copies those ranks.

use std::ops::Range;

use crate::options::{NOT_AN_INTEGER, SYNTAX, is, number, word};
use crate::reader::{Reader, elements};
use crate::requester::{Requester, Step, Stop, Work};
use crate::target::{Copying, Target};
use ringlane_collections::positions;
use ringlane_types::ValueType::SortedSet;
use ringlane_types::call::{KeyCommand, integer};
use ringlane_types::data::{DataItem, EncodedResp};
use ringlane_types::key_event::KeyEvent;
use ringlane_types::program::ProgramCall;

const LIMIT_OF_RANKS: Stop = Stop::refused(
    "ERR syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX",
);

/// ZRANGESTORE.
#[derive(Debug)]
pub(crate) struct RangeStore {
    source: Vec<u8>,
    /// The bounds of the range: scores and names with the lower first, ranks as given.
    ends: [Vec<u8>; 2],
    /// The functions that count and return members between scores or names.
    by: Option<(KeyCommand, KeyCommand)>,
    is_reversed: bool,
    limit: (i64, i64),
    due: Due,
    copying: Copying,
}

#[derive(Debug)]
enum Due {
    Count,
    /// Reads the first member of the range, which has this many members.
    First(usize),
    /// Reads the rank of that first member.
    Rank(usize, Vec<u8>),
    Copy,
}

impl RangeStore {
    pub(crate) fn new(call: ProgramCall<'_>) -> Step<Self> {
        let target = Target::of(call, SortedSet, KeyEvent::ZRangeStore).ok_or(SYNTAX)?;
        let mut arguments = call.arguments;
        let mut next = || word(&mut arguments).map(<[u8]>::to_vec);
        let (_, source, mut ends) = (next()?, next()?, [next()?, next()?]);
        let (mut by, mut is_reversed, mut limit) = (None, false, None);
        while let Some(option) = arguments.next() {
            if is(option, "LIMIT") {
                limit = Some((number(&mut arguments)?, number(&mut arguments)?));
            } else if is(option, "REV") && !is_reversed {
                is_reversed = true;
            } else if is(option, "BYSCORE") && by.is_none() {
                by = Some((KeyCommand::ZCount, KeyCommand::ZRangeByScore));
            } else if is(option, "BYLEX") && by.is_none() {
                by = Some((KeyCommand::ZLexCount, KeyCommand::ZRangeByLex));
            } else {
                return Err(SYNTAX);
            }
        }
        if by.is_none() && limit.is_some_and(|(_, count)| count != -1) {
            return Err(LIMIT_OF_RANKS);
        }
        if by.is_some() && is_reversed {
            ends.reverse();
        }
        let (limit, copying) = (limit.unwrap_or((0, -1)), Copying::new(Reader::default(), target));
        Ok(Self { source, ends, by, is_reversed, limit, due: Due::Count, copying })
    }

    /// Starts to copy `part` of the ranks `all`. With REV, `part` counts from the end.
    fn choose(&mut self, all: Range<usize>, part: Range<usize>) {
        let ranks = match self.is_reversed {
            true => all.end - part.end..all.end - part.start,
            false => all.start + part.start..all.start + part.end,
        };
        self.copying.reader = Reader::new(&self.source, SortedSet, ranks);
        self.due = Due::Copy;
    }
}

impl Work for RangeStore {
    fn step(&mut self, requester: &mut Requester) -> Step {
        let [from, to] = &self.ends;
        match (&self.due, self.by) {
            (Due::Copy, _) => {
                if !self.copying.copy(requester)? {
                    self.copying.target.finish(requester)?;
                }
            }
            (_, None) => {
                let (from, to) = integer(from).zip(integer(to)).ok_or(NOT_AN_INTEGER)?;
                let count = requester.call(&self.source, KeyCommand::ZCard, &[])?.count()?;
                self.choose(0..count, positions(from, to, count));
            }
            (Due::Count, Some((count, _))) => {
                self.due = match requester.call(&self.source, count, &[from, to])?.count()? {
                    0 => Due::Copy,
                    count => Due::First(count),
                };
            }
            (&Due::First(count), Some((_, range))) => {
                let words: [&[u8]; 5] = [from, to, b"LIMIT", b"0", b"1"];
                let data = requester.call(&self.source, range, &words)?.data()?;
                let first = elements(&mut EncodedResp(&data), 1)?.pop().ok_or(Stop::StartOver)?;
                self.due = Due::Rank(count, first.name.into());
            }
            (&Due::Rank(count, ref name), _) => {
                let data = requester.call(&self.source, KeyCommand::ZRank, &[name])?.data()?;
                let Some(DataItem::Integer(rank @ 0..)) = EncodedResp(&data).next() else {
                    return Err(Stop::StartOver);
                };
                let unlimited = |number| usize::try_from(number).unwrap_or(usize::MAX);
                let start = unlimited(self.limit.0).min(count);
                let end = start + unlimited(self.limit.1).min(count - start);
                self.choose(rank as usize..rank as usize + count, start..end);
            }
        }
        Ok(())
    }
}
