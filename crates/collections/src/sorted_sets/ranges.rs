//! Parses and resolves sorted-set ranges: by rank, by score (BYSCORE) or by member name (BYLEX).

use std::cmp::Ordering;
use std::ops::Range;

use crate::command_context::{NOT_AN_INTEGER, Refusal, SYNTAX};
use crate::layout::{SCORE_BYTES, compare, score, score_order, text};
use crate::memory::Memory;
use crate::options::positions;
use crate::scores;
use crate::sequence::{Cursor, Sequence};
use ringlane_types::call::{Arguments, KeyCommand, integer};

/// A point in a sorted set.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Bound<'b> {
    /// Before everything.
    Start,
    /// After everything.
    End,
    /// Before the members with this score, or after them if the flag is set.
    Score(f64, bool),
    /// Before the member with this name, or after it if the flag is set. Assumes equal scores.
    Name(&'b [u8], bool),
    /// Before this member.
    Member(f64, &'b [u8]),
}

impl Bound<'_> {
    /// Returns the number of members before the bound, and a cursor to it.
    pub(crate) fn rank(&self, set: &Sequence, memory: &impl Memory) -> (usize, Cursor) {
        let (within, cursor) = match self {
            Bound::Start => return (0, set.start()),
            Bound::End => return (set.count(), set.end()),
            Bound::Name(..) if has_several_scores(set, memory) => return self.bisect(set, memory),
            _ => self.search(set, memory),
        };
        (set.count_before(cursor) + within, cursor)
    }

    /// Returns a cursor to a member, or to its insertion point.
    pub(crate) fn locate(&self, set: &Sequence, memory: &impl Memory) -> Cursor {
        self.search(set, memory).1
    }

    fn search(&self, set: &Sequence, memory: &impl Memory) -> (usize, Cursor) {
        let (value, order) = match *self {
            Bound::Score(score, _) | Bound::Member(score, _) => (score, Some(score_order(score))),
            _ => (f64::NEG_INFINITY, None),
        };
        if let Some(end) = set.end_below(value) {
            return end;
        }
        let is_block_before = |block: u64| match block.cmp(&order?) {
            Ordering::Equal => None,
            other => Some(other == Ordering::Less),
        };
        set.locate(value, memory, is_block_before, |it| score(it) < value || self.is_behind(it))
    }

    /// Like `rank`, by binary search. With differing scores, names are unordered and the result is
    /// arbitrary, as in Redis. But it must not depend on block boundaries, which a replay moves.
    fn bisect(&self, set: &Sequence, memory: &impl Memory) -> (usize, Cursor) {
        let mut low = 0;
        let mut high = set.count();
        while low < high {
            let middle = low.midpoint(high);
            match self.is_behind(set.at_index(middle, memory)) {
                true => low = middle + 1,
                false => high = middle,
            }
        }
        (low, set.seek(low, memory))
    }

    fn is_behind(&self, element: &[u8]) -> bool {
        let name = || text(&element[SCORE_BYTES..]);
        let order = match self {
            Bound::Start => return false,
            Bound::End => return true,
            Bound::Score(bound, is_behind) => {
                let order = score_order(score(element)).cmp(&score_order(*bound));
                return order.is_lt() || (*is_behind && order.is_eq());
            }
            Bound::Name(bound, is_behind) => {
                let order = name().cmp(*bound);
                return order.is_lt() || (*is_behind && order.is_eq());
            }
            Bound::Member(value, member) => compare((score(element), name()), (*value, *member)),
        };
        order.is_lt()
    }
}

fn has_several_scores(set: &Sequence, memory: &impl Memory) -> bool {
    let score_at = |rank| score_order(score(set.at_index(rank, memory)));
    set.count() > 1 && score_at(0) != score_at(set.count() - 1)
}

/// What a range selects by.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum By {
    Rank,
    Score,
    Name,
}

/// A part of a sorted set.
#[derive(Clone, Debug)]
pub(crate) struct Selection {
    pub(crate) range: Range<usize>,
    pub(crate) is_reversed: bool,
    pub(crate) with_scores: bool,
}

/// Parses a range's two bounds and returns the ranks between them.
pub(crate) fn between(
    from: &[u8],
    to: &[u8],
    by: By,
    set: &Sequence,
    memory: &impl Memory,
) -> Result<Range<usize>, Refusal> {
    let (from, to) = match by {
        By::Rank => {
            let number = |text| integer(text).ok_or(NOT_AN_INTEGER);
            return Ok(positions(number(from)?, number(to)?, set.count()));
        }
        By::Score => (score_bound(from, false)?, score_bound(to, true)?),
        By::Name => (name_bound(from, false)?, name_bound(to, true)?),
    };
    let from = from.rank(set, memory).0;
    let to = to.rank(set, memory).0;
    Ok(from..to.max(from))
}

/// Parses `1.5` (inclusive) or `(1.5` (exclusive).
fn score_bound(text: &[u8], is_end: bool) -> Result<Bound<'_>, Refusal> {
    let (text, excludes) = match text {
        [b'(', rest @ ..] => (rest, true),
        _ => (text, false),
    };
    // Unlike a score, a bound may overflow, and an empty bound is 0.
    let rounded = || str::from_utf8(text).ok()?.parse().ok().filter(|it: &f64| !it.is_nan());
    let score = scores::read(text).or_else(rounded).or(text.is_empty().then_some(0.0));
    let score = score.ok_or("ERR min or max is not a float")?;
    Ok(Bound::Score(score, is_end != excludes))
}

/// Parses `[name` (inclusive), `(name` (exclusive), or `-` and `+` (unbounded).
fn name_bound(text: &[u8], is_end: bool) -> Result<Bound<'_>, Refusal> {
    match text {
        b"-" => Ok(Bound::Start),
        b"+" => Ok(Bound::End),
        [b'[', name @ ..] => Ok(Bound::Name(name, is_end)),
        [b'(', name @ ..] => Ok(Bound::Name(name, !is_end)),
        _ => Err("ERR min or max not valid string range item"),
    }
}

impl Selection {
    /// Parses the arguments of `function` and resolves them to ranks.
    pub(crate) fn read(
        function: KeyCommand,
        mut arguments: Arguments<'_>,
        set: &Sequence,
        memory: &impl Memory,
    ) -> Result<Self, Refusal> {
        use KeyCommand::*;
        let mut from = arguments.next().ok_or(SYNTAX)?;
        let mut to = arguments.next().ok_or(SYNTAX)?;
        let mut by = match function {
            ZRangeByScore | ZRevRangeByScore => By::Score,
            ZRangeByLex | ZRevRangeByLex => By::Name,
            _ => By::Rank,
        };
        let mut is_reversed = matches!(function, ZRevRange | ZRevRangeByScore | ZRevRangeByLex);
        let mut with_scores = false;
        let mut limit = None;
        while let Some(option) = arguments.next() {
            match &option.to_ascii_uppercase()[..] {
                b"WITHSCORES" => with_scores = true,
                b"LIMIT" => {
                    let mut number =
                        || arguments.next().ok_or(SYNTAX).map(integer)?.ok_or(NOT_AN_INTEGER);
                    limit = Some((number()?, number()?));
                }
                b"REV" if function == ZRange && !is_reversed => is_reversed = true,
                b"BYSCORE" if function == ZRange && by == By::Rank => by = By::Score,
                b"BYLEX" if function == ZRange && by == By::Rank => by = By::Name,
                _ => return Err(SYNTAX),
            }
        }
        if limit.is_some() && by == By::Rank {
            return Err(
                "ERR syntax error, LIMIT is only supported in combination with either BYSCORE \
                        or BYLEX",
            );
        }
        if with_scores && by == By::Name {
            return Err("ERR syntax error, WITHSCORES not supported in combination with BYLEX");
        }
        // The bounds are given in reply order, except for ranks, which count from the start of the
        // reply.
        if is_reversed && by != By::Rank {
            std::mem::swap(&mut from, &mut to);
        }
        let mut range = between(from, to, by, set, memory)?;
        if is_reversed && by == By::Rank {
            range = set.count() - range.end..set.count() - range.start;
        }
        if let Some((offset, count)) = limit {
            let offset = usize::try_from(offset).unwrap_or(usize::MAX).min(range.len());
            let count = usize::try_from(count).unwrap_or(usize::MAX).min(range.len() - offset);
            range = match is_reversed {
                true => range.end - offset - count..range.end - offset,
                false => range.start + offset..range.start + offset + count,
            };
        }
        Ok(Self { range, is_reversed, with_scores })
    }
}
