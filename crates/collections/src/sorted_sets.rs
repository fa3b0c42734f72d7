//! Sorted-set commands (ZADD, ZINCRBY, ZRANGE, ZPOPMIN and others).
//!
//! Members are stored in score order. A set with many members also has a [`name_index`].

use std::borrow::Cow;
use std::ops::Range;

use crate::command_context::{CommandContext, Outcome, Refusal, SYNTAX};
use crate::layout::{
    SCORE_BYTES, are_equal, compare, member, push_ranked, score, stored_bytes, string,
};
use crate::long_reply::{Shown, reply_member};
use crate::memory::Memory;
use crate::progress::{Pace, Removal};
use crate::scores::{read, reply_score};
use crate::sequence::{Reading, Sequence, hash};
use name_index::Entry;
use ranges::{Bound, By, Selection, between};
use ringlane_types::ValueType;
use ringlane_types::call::{Arguments, KeyCommand};

pub(crate) mod geo;
mod name_index;
pub(crate) mod ranges;

const NO_FLOAT: Refusal = "ERR value is not a valid float";
const NO_NUMBER: Refusal = "ERR resulting score is not a number (NaN)";

/// The size up to which a set may be searched for a name element by element.
const UNINDEXED_BYTES_MAX: usize = 16 << 10;
/// With shorter arguments, searching a small set for each member costs less than [`Filling`].
const FILL_BYTES_MIN: usize = 256;
/// More members would leave too few bits of its filter clear.
const FILLED_COUNT_MAX: usize = 512;

/// What a command that adds many members knows of a small set, so that most need no search.
struct Filling {
    /// A Bloom filter of the names.
    names: [u128; 32],
}

impl Filling {
    /// `None` unless reading all of `set` costs less than searching it for the members of these `pairs`.
    fn of(set: &Sequence, pairs: Arguments<'_>, seed: u64, memory: &impl Memory) -> Option<Self> {
        let is_small = set.count() <= FILLED_COUNT_MAX && set.bytes() <= UNINDEXED_BYTES_MAX;
        (pairs.0.len() > FILL_BYTES_MIN && is_small && { pairs }.nth(set.count() / 8).is_some())
            .then_some(())?;
        let mut filling = Self { names: [0; 32] };
        set.visit(0, memory, |element| {
            filling.is_surely_new(hash(member(element), seed));
            true
        });
        Some(filling)
    }

    /// Adds the name with this hash. False if it may have been added before.
    fn is_surely_new(&mut self, hash: u64) -> bool {
        let word = &mut self.names[(hash >> 7) as usize % 32];
        let bit = 1 << (hash % 128);
        std::mem::replace(word, *word | bit) & bit == 0
    }
}

/// A member that none in the set follows, so that a command that adds many in order needs no search for their places.
struct Last<'n> {
    score: f64,
    name: Cow<'n, [u8]>,
}

impl<'n> Last<'n> {
    /// `None` for few `pairs`, and if the last member of `set` is too long to read.
    fn of(set: &Sequence, pairs: Arguments<'_>, memory: &impl Memory) -> Option<Self> {
        (pairs.0.len() > FILL_BYTES_MIN).then_some(())?;
        let Some(index) = set.count().checked_sub(1) else {
            return Some(Self { score: f64::NEG_INFINITY, name: Cow::default() });
        };
        let element = set.beginning_after(set.seek(index, memory), memory)?;
        let (start, end) = string(&element[SCORE_BYTES..]);
        let name = element[SCORE_BYTES..].get(start..end)?;
        Some(Self { score: score(element), name: Cow::Owned(name.to_vec()) })
    }

    /// Takes a member that may get this score. True if it follows all earlier ones.
    fn advance(&mut self, score: f64, name: &'n [u8]) -> bool {
        let is_last =
            score > self.score || compare((score, name), (self.score, &self.name)).is_gt();
        if is_last {
            *self = Self { score, name: Cow::Borrowed(name) };
        }
        is_last
    }
}

/// The options of ZADD.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Conditions {
    only_new: bool,
    only_present: bool,
    only_greater: bool,
    only_less: bool,
    counts_changes: bool,
    adds: bool,
}

impl Conditions {
    /// Whether both `NX` and `XX` are set.
    pub(crate) fn contradict(self) -> bool {
        self.only_new && self.only_present
    }

    /// Whether a member counts towards the number in the reply.
    pub(crate) fn count(self, scored: Scored) -> bool {
        matches!((scored, self.counts_changes), (Scored::New(_), _) | (Scored::Changed(_), true))
    }
}

/// The result of adding one member.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Scored {
    New(f64),
    Changed(f64),
    Same(f64),
    Refused,
}

impl<M: Memory> CommandContext<'_, '_, M> {
    pub(crate) fn score_of(&self, name: &[u8]) -> Option<f64> {
        self.find_member(name).map(|(score, _)| score)
    }

    /// Returns a member's score and its entry in the name index, if there is one.
    fn find_member(&self, name: &[u8]) -> Option<(f64, Option<Entry>)> {
        let set = &self.collection.elements;
        if set.is_packed() {
            let found = set.find(name, self.context.seed, self.memory)?;
            return Some((score(set.get(&found, self.memory)), None));
        }
        if !self.collection.has_name_index() {
            let mut found = None;
            set.visit(0, self.memory, |element| {
                found = are_equal(member(element), name).then(|| (score(element), None));
                found.is_none()
            });
            return found;
        }
        let entry = self.collection.find_entry(name, self.context.seed, self.memory)?;
        Some((entry.score, Some(entry)))
    }

    /// Inserts a member into the score order. That needs no search if it is known that the member `is_last`.
    #[inline]
    fn insert_ranked(&mut self, name: &[u8], value: f64, is_last: bool) -> Outcome {
        let set = &self.collection.elements;
        let cursor =
            if is_last { set.end() } else { Bound::Member(value, name).locate(set, self.memory) };
        self.element.clear();
        push_ranked(&mut self.element, value, name);
        self.collection.elements.insert(cursor, &self.element, self.memory)?;
        self.has_changed = true;
        Ok(())
    }

    /// Removes a member from the score order.
    fn remove_ranked_member(&mut self, name: &[u8], value: f64) {
        let set = &mut self.collection.elements;
        set.remove_at(Bound::Member(value, name).locate(set, self.memory), self.memory);
        self.has_changed = true;
    }

    /// Adds a member that the set does not have.
    fn insert_member(&mut self, name: &[u8], value: f64, is_last: bool) -> Outcome {
        self.check(name)?;
        if self.collection.has_name_index() {
            return self.insert_indexed(name, value, is_last);
        }
        let set = &mut self.collection.elements;
        let thresholds = &self.context.thresholds;
        let count = set.count() + 1;
        let bytes = set.bytes() + SCORE_BYTES + stored_bytes(name.len());
        if set.is_packed() && !thresholds.allow(ValueType::SortedSet, count, name.len()) {
            set.spread(self.memory)?;
        }
        if count > thresholds.zset_entries as usize || bytes > UNINDEXED_BYTES_MAX {
            return (self
                .build_name_index()
                .and_then(|()| self.insert_indexed(name, value, is_last)))
            .inspect_err(|_| self.collection.scores.clear(self.memory));
        }
        self.insert_ranked(name, value, is_last)
    }

    /// Gives a member of a set without an index another score.
    fn move_ranked(&mut self, name: &[u8], old: f64, new: f64) -> Outcome {
        if self.collection.is_packed() {
            // Removing first frees space, so the set stays packed.
            self.remove_ranked_member(name, old);
            return self.insert_ranked(name, new, false);
        }
        self.insert_ranked(name, new, false)?;
        self.remove_ranked_member(name, old);
        Ok(())
    }

    /// Removes a member. False if the set lacks it.
    fn remove_member(&mut self, name: &[u8]) -> bool {
        let Some((score, listed)) = self.find_member(name) else { return false };
        self.remove_ranked_member(name, score);
        listed.iter().for_each(|entry| self.remove_entry(entry));
        true
    }

    pub(crate) fn remove_ranks(&mut self, range: Range<usize>) {
        if range.is_empty() {
            return;
        }
        if self.collection.has_name_index() {
            let mut removed = Vec::new();
            let mut left = range.len();
            self.collection.elements.visit(range.start, self.memory, |element| {
                removed.extend_from_slice(element);
                left -= 1;
                left > 0
            });
            self.remove_entries(&removed);
        }
        self.collection.elements.remove_range(range.start, range.len(), self.memory);
        self.has_changed = true;
    }

    pub(crate) fn put_score(
        &mut self,
        name: &[u8],
        given: f64,
        conditions: Conditions,
        is_last: bool,
    ) -> Result<Scored, Refusal> {
        let Some((old, listed)) = self.find_member(name) else {
            if conditions.only_present {
                return Ok(Scored::Refused);
            }
            self.insert_member(name, given, is_last)?;
            return Ok(Scored::New(given));
        };
        let new = if conditions.adds { old + given } else { given };
        if new.is_nan() {
            return Err(NO_NUMBER);
        }
        if conditions.only_new
            || (conditions.only_greater && new <= old)
            || (conditions.only_less && new >= old)
        {
            return Ok(Scored::Refused);
        }
        if new == old {
            return Ok(Scored::Same(new));
        }
        match listed {
            Some(entry) => self.move_indexed(name, entry, new)?,
            None => self.move_ranked(name, old, new)?,
        }
        Ok(Scored::Changed(new))
    }

    /// Parses the options of ZADD. `GT`, `LT` and `INCR` are accepted only with `compare`.
    pub(crate) fn conditions(&mut self, compare: bool) -> Conditions {
        let (mut conditions, mut rest) = (Conditions::default(), self.arguments);
        while let Some(option) = rest.next() {
            let is = |name: &[u8]| option.eq_ignore_ascii_case(name);
            *match option {
                _ if is(b"NX") => &mut conditions.only_new,
                _ if is(b"XX") => &mut conditions.only_present,
                _ if is(b"CH") => &mut conditions.counts_changes,
                _ if compare && is(b"GT") => &mut conditions.only_greater,
                _ if compare && is(b"LT") => &mut conditions.only_less,
                _ if compare && is(b"INCR") => &mut conditions.adds,
                _ => break,
            } = true;
            self.arguments = rest;
        }
        conditions
    }

    /// ZADD.
    pub(crate) fn add_scored(&mut self) -> Outcome {
        let conditions = self.conditions(true);
        if !self.is_resumed() {
            check_pairs(conditions, self.arguments)?;
        }
        self.check_arguments()?;
        let (adds, mut last) = (conditions.adds, Scored::Refused);
        let seed = self.context.seed;
        let mut filling = match conditions.only_present {
            true => None,
            false => Filling::of(&self.collection.elements, self.arguments, seed, self.memory),
        };
        let mut end = Last::of(&self.collection.elements, self.arguments, self.memory);
        let counted = self.for_arguments(|run| {
            let (score, name) = (run.argument()?, run.argument()?);
            let score = read(score).ok_or(NO_FLOAT)?;
            let is_last = end.as_mut().is_some_and(|it| it.advance(score, name));
            last = if filling.as_mut().is_some_and(|it| it.is_surely_new(hash(name, seed))) {
                run.insert_member(name, score, is_last).map(|()| Scored::New(score))?
            } else {
                run.put_score(name, score, conditions, is_last)?
            };
            Ok(conditions.count(last))
        })?;
        match last {
            Scored::Refused if adds => self.reply.null(),
            Scored::New(score) | Scored::Changed(score) | Scored::Same(score) if adds => {
                reply_score(&mut self.reply, score);
            }
            _ => self.reply.integer(counted),
        }
        Ok(())
    }

    /// ZINCRBY.
    pub(crate) fn add_to_score(&mut self) -> Outcome {
        let (given, name) = (self.argument()?, self.argument()?);
        let given = read(given).ok_or(NO_FLOAT)?;
        let conditions = Conditions { adds: true, ..Conditions::default() };
        let (Scored::New(score) | Scored::Changed(score) | Scored::Same(score)) =
            self.put_score(name, given, conditions, false)?
        else {
            unreachable!("it has no conditions");
        };
        reply_score(&mut self.reply, score);
        Ok(())
    }

    /// ZREM.
    pub(crate) fn remove_scored(&mut self) -> Outcome {
        let removed = self.for_arguments(|run| {
            let name = run.argument()?;
            Ok(run.remove_member(name))
        })?;
        self.reply.integer(removed);
        Ok(())
    }

    /// ZSCORE.
    pub(crate) fn score(&mut self) -> Outcome {
        let name = self.argument()?;
        match self.score_of(name) {
            Some(score) => reply_score(&mut self.reply, score),
            None => self.reply.null(),
        }
        Ok(())
    }

    /// ZRANK, ZREVRANK.
    pub(crate) fn rank(&mut self, from_end: bool) -> Outcome {
        let name = self.argument()?;
        let with_score = match self.option().as_deref() {
            None => false,
            Some(b"WITHSCORE") => true,
            Some(_) => return Err(SYNTAX),
        };
        if self.arguments.next().is_some() {
            return Err(match from_end {
                true => "ERR wrong number of arguments for 'zrevrank' command",
                false => "ERR wrong number of arguments for 'zrank' command",
            });
        }
        let Some(score) = self.score_of(name) else {
            self.reply.null();
            return Ok(());
        };
        let set = &self.collection.elements;
        let (rank, _) = Bound::Member(score, name).rank(set, self.memory);
        if with_score {
            self.reply.list(2);
        }
        self.reply.integer(if from_end { set.count() - 1 - rank } else { rank } as i64);
        if with_score {
            reply_score(&mut self.reply, score);
        }
        Ok(())
    }

    /// ZCOUNT, ZLEXCOUNT.
    pub(crate) fn count_range(&mut self, by_name: bool) -> Outcome {
        let from = self.argument()?;
        let to = self.argument()?;
        let by = if by_name { By::Name } else { By::Score };
        let range = between(from, to, by, &self.collection.elements, self.memory)?;
        self.reply.integer(range.len() as i64);
        Ok(())
    }

    /// ZRANGE and its variants.
    pub(crate) fn ranked_range(&mut self, function: KeyCommand) -> Outcome {
        let set = &self.collection.elements;
        let Selection { range, is_reversed, with_scores } =
            Selection::read(function, self.arguments, set, self.memory)?;
        self.reply.list(range.len());
        self.list_elements(range, is_reversed, Shown::Member { with_score: with_scores })
    }

    /// ZPOPMIN, ZPOPMAX.
    pub(crate) fn pop_ranked(&mut self, from_end: bool) -> Outcome {
        let (wanted, members) = (self.wanted()?, self.collection.count());
        let count = wanted.unwrap_or(1).min(members);
        if self.arguments.next().is_some() {
            return Err(SYNTAX);
        }
        self.context.check_removed(count)?;
        let range = if from_end { members - count..members } else { 0..count };
        // A single member is returned without an enclosing array.
        if wanted.is_some() || count == 0 {
            self.reply.list(count);
        }
        self.reply_range(range.clone(), from_end, |reply, element| {
            reply_member(reply, element, true)
        })?;
        if self.may_remove_replied() { self.remove(Removal::Ranks(range)) } else { Ok(()) }
    }

    /// ZREMRANGEBYRANK, ZREMRANGEBYSCORE, ZREMRANGEBYLEX.
    pub(crate) fn remove_ranked(&mut self, function: KeyCommand) -> Outcome {
        let from = self.argument()?;
        let to = self.argument()?;
        let by = match function {
            KeyCommand::ZRemRangeByScore => By::Score,
            KeyCommand::ZRemRangeByLex => By::Name,
            _ => By::Rank,
        };
        let range = between(from, to, by, &self.collection.elements, self.memory)?;
        self.context.check_removed(range.len())?;
        if self.context.pace == Pace::IfShort || self.context.is_bounded {
            // Their names are copied and hashed, so they count as searched.
            self.for_range(range.clone(), false, Reading::Whole, |_, _, _, _| true)?;
        }
        self.reply.integer(range.len() as i64);
        self.remove(Removal::Ranks(range))
    }
}

/// Refuses a ZADD that would fail halfway.
fn check_pairs(conditions: Conditions, mut pairs: Arguments<'_>) -> Outcome {
    let Conditions { only_new, only_greater, only_less, adds, .. } = conditions;
    let mut count = 0;
    let mut are_scores = true;
    while let Some(score) = pairs.next() {
        pairs.next().ok_or(SYNTAX)?;
        are_scores &= read(score).is_some();
        count += 1;
    }
    if count == 0 {
        return Err(SYNTAX);
    }
    if conditions.contradict() {
        return Err("ERR XX and NX options at the same time are not compatible");
    }
    if (only_new && (only_greater || only_less)) || (only_greater && only_less) {
        return Err("ERR GT, LT, and/or NX options at the same time are not compatible");
    }
    if adds && count > 1 {
        return Err("ERR INCR option supports a single increment-element pair");
    }
    if are_scores { Ok(()) } else { Err(NO_FLOAT) }
}
