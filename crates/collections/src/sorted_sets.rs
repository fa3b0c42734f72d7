//! Sorted-set commands (ZADD, ZINCRBY, ZRANGE, ZPOPMIN and others).
//!
//! Members are stored in score order. A set with many members stores them and their scores a second
//! time, for lookup by name.

use std::ops::Range;

use crate::Collection;
use crate::command_context::{CommandContext, Outcome, Refusal, SYNTAX};
use crate::layout::{
    Layout, SCORE_BYTES, are_equal, member, push_ranked, push_string, score, string,
};
use crate::long_reply::{Shown, reply_member};
use crate::memory::Memory;
use crate::progress::{Pace, Removal};
use crate::scores::{read, reply_score};
use crate::sequence::{Found, Reading, hash};
use ranges::{Bound, By, Selection, between};
use ringlane_types::ValueType;
use ringlane_types::call::{Arguments, KeyCommand};

pub(crate) mod geo;
pub(crate) mod ranges;

const NO_FLOAT: Refusal = "ERR value is not a valid float";
const NO_NUMBER: Refusal = "ERR resulting score is not a number (NaN)";

/// The size up to which a set may be searched for a name element by element.
const UNINDEXED_BYTES_MAX: usize = 16 << 10;
/// With shorter arguments, searching a new set for each member costs less than [`AddedNames`].
const FILL_BYTES_MIN: usize = 256;

impl Collection {
    /// Whether a sorted set lists its members by name.
    pub(crate) fn has_name_index(&self) -> bool {
        self.scores.count() > 0
    }
}

/// A Bloom filter of the members that a command has added to a new set, so that most need no search.
#[derive(Default)]
struct AddedNames([u128; 32]);

impl AddedNames {
    /// Adds the name with this hash. False if it may have been added before.
    fn is_surely_new(&mut self, hash: u64) -> bool {
        let word = &mut self.0[(hash >> 7) as usize % 32];
        let bit = 1 << (hash % 128);
        std::mem::replace(word, *word | bit) & bit == 0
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
    fn find_member(&self, name: &[u8]) -> Option<(f64, Option<Found>)> {
        let (set, scores) = (&self.collection.elements, &self.collection.scores);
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
        let found = scores.find(name, self.context.seed, self.memory)?;
        let element = scores.get(&found, self.memory);
        Some((score(&element[string(element).1..]), Some(found)))
    }

    /// Encodes a member's entry for the name index in the scratch buffer.
    fn prepare_named(&mut self, name: &[u8], value: f64) {
        self.element.clear();
        push_string(&mut self.element, name);
        self.element.extend_from_slice(&value.to_le_bytes());
    }

    /// Inserts a member into the score order.
    fn insert_ranked(&mut self, name: &[u8], value: f64) -> Outcome {
        self.element.clear();
        push_ranked(&mut self.element, value, name);
        let set = &mut self.collection.elements;
        let cursor = Bound::Member(value, name).locate(set, self.memory);
        set.insert(cursor, &self.element, self.memory)?;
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
    fn insert_member(&mut self, name: &[u8], value: f64) -> Outcome {
        self.check(name)?;
        self.prepare_named(name, value);
        if self.collection.has_name_index() {
            return self.insert_indexed(name, value);
        }
        let (set, thresholds) = (&mut self.collection.elements, &self.context.thresholds);
        let (count, bytes) = (set.count() + 1, set.bytes() + self.element.len());
        if set.is_packed() && !thresholds.allow(ValueType::SortedSet, count, name.len()) {
            set.spread(self.memory)?;
        }
        if count <= thresholds.zset_entries as usize && bytes <= UNINDEXED_BYTES_MAX {
            return self.insert_ranked(name, value);
        }
        (self.build_name_index().and_then(|()| self.insert_indexed(name, value)))
            .inspect_err(|_| self.collection.scores.clear(self.memory))
    }

    /// Adds a member, whose entry for the name index is in the scratch buffer.
    fn insert_indexed(&mut self, name: &[u8], value: f64) -> Outcome {
        let seed = self.context.seed;
        self.collection.scores.insert_hashed(&self.element, seed, self.memory)?;
        self.insert_ranked(name, value).inspect_err(|_| {
            let scores = &mut self.collection.scores;
            let found = scores.find(name, seed, self.memory).expect("it was just listed");
            scores.remove(&found, self.memory);
        })
    }

    /// Gives a member another score.
    fn move_member(
        &mut self,
        name: &[u8],
        (old, listed): (f64, Option<Found>),
        new: f64,
    ) -> Outcome {
        if self.collection.is_packed() {
            // Removing first frees space, so the set stays packed.
            self.remove_ranked_member(name, old);
            return self.insert_ranked(name, new);
        }
        self.insert_ranked(name, new)?;
        self.remove_ranked_member(name, old);
        let Some(listed) = listed else { return Ok(()) };
        self.prepare_named(name, new);
        Ok(self.collection.scores.replace(
            &listed,
            &self.element,
            self.context.seed,
            self.memory,
        )?)
    }

    /// Lists all members by name. Only a set with blocks has such an index.
    fn build_name_index(&mut self) -> Outcome {
        let (set, scores) = (&mut self.collection.elements, &mut self.collection.scores);
        if set.is_packed() {
            set.spread(self.memory)?;
        }
        let mut all = Vec::with_capacity(set.bytes());
        set.visit(0, self.memory, |element| {
            all.extend_from_slice(&element[SCORE_BYTES..]);
            all.extend_from_slice(&element[..SCORE_BYTES]);
            true
        });
        // A packed index would live on the heap, where it has no label for a warm restart.
        if self.memory.wants_labels() {
            scores.spread(self.memory)?;
        }
        let seed = self.context.seed;
        Ok(Layout::Scored
            .elements(&all)
            .try_for_each(|named| scores.insert_hashed(named, seed, self.memory))?)
    }

    /// Removes a member. False if the set lacks it.
    fn remove_member(&mut self, name: &[u8]) -> bool {
        let Some((score, listed)) = self.find_member(name) else { return false };
        self.remove_ranked_member(name, score);
        listed.iter().for_each(|found| self.collection.scores.remove(found, self.memory));
        true
    }

    pub(crate) fn remove_ranks(&mut self, range: Range<usize>) {
        if range.is_empty() {
            return;
        }
        let (set, scores) = (&mut self.collection.elements, &mut self.collection.scores);
        if scores.count() > 0 {
            let (mut names, mut left) = (Vec::new(), range.len());
            set.visit(range.start, self.memory, |element| {
                names.push(member(element).to_vec());
                left -= 1;
                left > 0
            });
            for name in names {
                let found = scores.find(&name, self.context.seed, self.memory);
                scores.remove(&found.expect("each member is listed by name"), self.memory);
            }
        }
        set.remove_range(range.start, range.len(), self.memory);
        self.has_changed = true;
    }

    pub(crate) fn put_score(
        &mut self,
        name: &[u8],
        given: f64,
        conditions: Conditions,
    ) -> Result<Scored, Refusal> {
        let Some((old, listed)) = self.find_member(name) else {
            if conditions.only_present {
                return Ok(Scored::Refused);
            }
            self.insert_member(name, given)?;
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
        self.move_member(name, (old, listed), new)?;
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
        let fills =
            self.is_empty() && !conditions.only_present && self.arguments.0.len() > FILL_BYTES_MIN;
        let mut added = fills.then(AddedNames::default);
        let counted = self.for_arguments(|run| {
            let (score, name) = (run.argument()?, run.argument()?);
            let score = read(score).ok_or(NO_FLOAT)?;
            last = if added
                .as_mut()
                .is_some_and(|it| it.is_surely_new(hash(name, run.context.seed)))
            {
                run.insert_member(name, score).map(|()| Scored::New(score))?
            } else {
                run.put_score(name, score, conditions)?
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
            self.put_score(name, given, conditions)?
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
fn check_pairs(conditions: Conditions, pairs: Arguments<'_>) -> Outcome {
    let Conditions { only_new, only_greater, only_less, adds, .. } = conditions;
    let count = pairs.count();
    if count == 0 || !count.is_multiple_of(2) {
        return Err(SYNTAX);
    }
    if conditions.contradict() {
        return Err("ERR XX and NX options at the same time are not compatible");
    }
    if (only_new && (only_greater || only_less)) || (only_greater && only_less) {
        return Err("ERR GT, LT, and/or NX options at the same time are not compatible");
    }
    if adds && count > 2 {
        return Err("ERR INCR option supports a single increment-element pair");
    }
    if { pairs }.step_by(2).any(|score| read(score).is_none()) {
        return Err(NO_FLOAT);
    }
    Ok(())
}
