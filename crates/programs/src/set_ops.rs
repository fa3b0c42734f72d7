//! Intersections, unions and differences of sets and sorted sets (SINTER, ZUNION, SDIFF and so on),
//! whose result is returned, counted or stored.
//!
//! An intersection reads its smallest source and looks each batch up in the other sources; a
//! difference does the same with its first source. A union reads all sources. The result is
//! accumulated in memory or, once it is large, in the target key. Members without scores go straight
//! to the reply if they cannot repeat, and to a large target through a [`Merge`].

use std::borrow::Cow;
use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::mem;

use crate::options::{NO_KEYS, SYNTAX, at_least, choice, is, keys, number, word};
use crate::reader::{Element, Measuring, Reader, counter, scores};
use crate::requester::{BATCH, Requester, Step, Stop, Work};
use crate::target::Target;
use members::{Aggregate, Members, Shown, or_zero};
use merging::Merge;
use ringlane_collections::read_score;
use ringlane_types::ValueType::{self, Set, SortedSet};
use ringlane_types::call::Arguments;
use ringlane_types::key_event::KeyEvent;
use ringlane_types::program::{ProgramCall, ProgramKind};

mod members;
mod merging;

/// The size of the members, in bytes, above which they are accumulated in the target key.
const GATHERED_BYTES_MAX: usize = 256 << 10;
/// A set with more members keeps no order of its own by default, even if they are integers.
const ORDERED_MAX: usize = 512;
const AGGREGATES: [(&str, Aggregate); 4] = [
    ("SUM", Aggregate::Sum),
    ("MIN", Aggregate::Min),
    ("MAX", Aggregate::Max),
    ("COUNT", Aggregate::Count),
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Operator {
    Intersection,
    Union,
    Difference,
}

/// What is done with the resulting members.
#[derive(Debug)]
enum Use {
    Replied(Shown),
    /// The count so far, and the limit at which to stop.
    Counted(usize, usize),
    Stored(Target),
}

#[derive(Debug)]
struct Source {
    key: Vec<u8>,
    weight: f64,
    value_type: ValueType,
    count: usize,
    /// From the first read until the last.
    reader: Option<Box<Reader>>,
}

/// The next step. The numbers are indexes of sources.
#[derive(Clone, Copy, Debug)]
enum Due {
    Measure(usize),
    Read,
    LookUp(usize),
    /// Writes the accumulated members to the target, and then continues reading.
    Spill,
    /// Checks that the source still exists: if not, only a part of it may have been read.
    Verify(usize),
    Deliver,
}

/// The state of a set operation such as SINTER or ZUNIONSTORE.
#[derive(Debug)]
pub(crate) struct Algebra {
    operator: Operator,
    sources: Vec<Source>,
    purpose: Use,
    due: Due,
    measuring: Measuring,
    /// The sources that have more to read, each after the hash up to which a merge has its members.
    unread: BinaryHeap<Reverse<(u64, usize)>>,
    /// Takes the place of `members` for a large set.
    merge: Option<Merge>,
    /// Some source has taken more than one batch.
    is_long: bool,
    batch: Vec<Element>,
    members: Members,
    has_spilled: bool,
    /// Whether the batch includes the scores that the target had for its members.
    has_target_scores: bool,
}

impl Algebra {
    pub(crate) fn new(call: ProgramCall<'_>) -> Step<Self> {
        use {Operator::*, ProgramKind::*};
        let (operator, has_scores, event) = match call.kind {
            SInter | SInterStore | SInterCard => (Intersection, false, KeyEvent::SInterStore),
            SUnion | SUnionStore => (Union, false, KeyEvent::SUnionStore),
            SDiff | SDiffStore => (Difference, false, KeyEvent::SDiffStore),
            ZInter | ZInterStore | ZInterCard => (Intersection, true, KeyEvent::ZInterStore),
            ZUnion | ZUnionStore => (Union, true, KeyEvent::ZUnionStore),
            _ => (Difference, true, KeyEvent::ZDiffStore),
        };
        let purpose = match Target::of(call, if has_scores { SortedSet } else { Set }, event) {
            Some(target) => Use::Stored(target),
            None if matches!(call.kind, SInterCard | ZInterCard) => Use::Counted(0, usize::MAX),
            None => Use::Replied(if has_scores { Shown::Ranked } else { Shown::Set }),
        };
        let mut arguments = call.arguments;
        call.target().inspect(|_| _ = arguments.next());
        let source = |key| Source { key, weight: 1.0, value_type: Set, count: 0, reader: None };
        let mut algebra = Self {
            operator,
            sources: source_keys(call.kind, has_scores, &mut arguments)?
                .into_iter()
                .map(source)
                .collect(),
            purpose,
            due: Due::Measure(0),
            measuring: Measuring::default(),
            unread: BinaryHeap::new(),
            merge: None,
            is_long: false,
            batch: Vec::new(),
            members: Members::default(),
            has_spilled: false,
            has_target_scores: false,
        };
        algebra.read_options(arguments)?;
        algebra.members.may_repeat = operator == Union;
        algebra.members.has_scores = has_scores;
        algebra.members.are_stored = matches!(algebra.purpose, Use::Stored(_));
        Ok(algebra)
    }

    fn read_options(&mut self, mut arguments: Arguments<'_>) -> Step {
        let is_weighed = self.operator != Operator::Difference;
        while let Some(option) = arguments.next() {
            match &mut self.purpose {
                Use::Counted(_, most) if is(option, "LIMIT") => {
                    let negative = Stop::refused("ERR LIMIT can't be negative");
                    let limit = at_least(&mut arguments, 0, negative)?;
                    *most = if limit == 0 { usize::MAX } else { limit };
                }
                Use::Counted(..) => return Err(SYNTAX),
                Use::Replied(shown) if is(option, "WITHSCORES") => *shown = Shown::RankedWithScores,
                _ if is_weighed && is(option, "AGGREGATE") => {
                    self.members.aggregate = choice(&mut arguments, &AGGREGATES)?;
                }
                _ if is_weighed && is(option, "WEIGHTS") => {
                    { arguments }.nth(self.sources.len() - 1).ok_or(SYNTAX)?;
                    for source in &mut self.sources {
                        let weight = read_score(word(&mut arguments)?);
                        source.weight =
                            weight.ok_or(Stop::refused("ERR weight value is not a float"))?;
                    }
                }
                _ => return Err(SYNTAX),
            }
        }
        Ok(())
    }

    fn measure(&mut self, requester: &mut Requester, at: usize) -> Step<Due> {
        let types: &[ValueType] = if self.members.has_scores { &[SortedSet, Set] } else { &[Set] };
        let source = &mut self.sources[at];
        (source.value_type, source.count) =
            self.measuring.measure(requester, &source.key, types)?;
        if at + 1 < self.sources.len() {
            return Ok(Due::Measure(at + 1));
        }
        // Redis also adds up scores in this order, which affects their last digits.
        if self.operator != Operator::Difference {
            self.sources.sort_by_key(|source| source.count);
        }
        if self.operator != Operator::Union && self.sources[0].count == 0 {
            return Ok(Due::Deliver);
        }
        self.sources.retain(|source| source.count > 0);
        self.begin_reading(requester).map(|()| Due::Read)
    }

    fn begin_reading(&mut self, requester: &Requester) -> Step {
        let is_union = self.operator == Operator::Union;
        let read = if is_union { &self.sources[..] } else { &self.sources[..1] };
        let count = read.iter().fold(0, |sum: usize, it| sum.saturating_add(it.count));
        self.unread.extend((0..read.len()).map(|at| Reverse((0, at))));
        self.members.seed = requester.context.member_seed;
        let Use::Stored(target) = &self.purpose else { return Ok(()) };
        let is_large = count > if is_union { BATCH } else { ORDERED_MAX };
        if is_large && !self.members.has_scores && !target.is_staged() {
            self.merge = Some(Merge::default());
        } else if is_union {
            // More capacity means a restart, which wastes the least before anything is read.
            let largest = read.last().map_or(0, |it| it.count);
            let expected = largest.saturating_mul(2).min(count);
            requester
                .fits(expected.saturating_mul(size_of::<Element>()).min(GATHERED_BYTES_MAX))?;
        }
        Ok(())
    }

    fn read(&mut self, requester: &mut Requester) -> Step<Due> {
        let Some(&Reverse((_, at))) = self.unread.peek() else {
            if let Some(merge) = &mut self.merge {
                requester.work += merge.sort() / 4;
                merge.release(u64::MAX);
            }
            return Ok(if self.is_long { Due::Verify(0) } else { Due::Deliver });
        };
        let Source { key, weight, value_type, count, reader } = &mut self.sources[at];
        let open = reader.get_or_insert_with(|| Reader::new(key, *value_type, 0..*count).into());
        self.batch = open.read(requester)?;
        reader.take_if(|it| it.is_done());
        self.is_long |= reader.is_some();
        let aggregate = self.members.aggregate;
        self.batch
            .iter_mut()
            .for_each(|it| it.score = or_zero(aggregate.weighted(it.score, *weight)));
        if self.operator == Operator::Union { self.gather(requester) } else { Ok(Due::LookUp(1)) }
    }

    fn look_up(&mut self, requester: &mut Requester, at: usize) -> Step<Due> {
        let Some(source) = self.sources.get(at).filter(|_| !self.batch.is_empty()) else {
            return self.gather(requester);
        };
        let mut found =
            scores(requester, (&source.key, source.value_type), &self.batch)?.into_iter();
        self.batch.retain_mut(|element| {
            let other = found.next().flatten();
            if let Some(score) = other {
                let weighted = self.members.aggregate.weighted(score, source.weight);
                element.score = self.members.aggregate.of(element.score, weighted);
            }
            other.is_some() == (self.operator == Operator::Intersection)
        });
        Ok(Due::LookUp(at + 1))
    }

    /// Puts the source of the last batch back among the unread ones if it has more. The batch had hashes up to `highest`.
    fn end_batch(&mut self, highest: u64) {
        let Reverse((front, at)) = self.unread.pop().expect("a batch has a source");
        if self.sources[at].reader.is_some() {
            self.unread.push(Reverse((front.max(highest), at)));
        }
    }

    /// Adds the batch to the result.
    fn gather(&mut self, requester: &mut Requester) -> Step<Due> {
        let batch = mem::take(&mut self.batch);
        if let Some(merge) = &mut self.merge {
            requester.work += batch.len().div_ceil(2);
            let highest = merge.add(batch, self.members.seed);
            self.end_batch(highest);
            return self.release_merged(requester);
        }
        self.end_batch(0);
        if let Use::Counted(count, most) = &mut self.purpose {
            *count = (*count + batch.len()).min(*most);
            return Ok(if count == most { Due::Deliver } else { Due::Read });
        }
        requester.work += batch.len().div_ceil(2);
        if matches!(self.purpose, Use::Replied(Shown::Set)) && !self.members.may_repeat {
            return self.members.add_to_reply(requester, &batch).map(|()| Due::Read);
        }
        self.members.add(batch);
        if let Use::Replied(_) = self.purpose {
            return self.members.check_capacity(requester).map(|()| Due::Read);
        }
        // After the first spill every batch spills, so that scores are added in the same order.
        let bytes = self.members.bytes();
        if !self.has_spilled && bytes > GATHERED_BYTES_MAX.min(requester.context.capacity) {
            requester.work += self.members.count() / 4;
            self.members.combine_listed();
            self.has_spilled = self.members.bytes() > bytes / 2 && !can_hold(requester, bytes)?;
        }
        Ok(if self.has_spilled { Due::Spill } else { Due::Read })
    }

    /// If enough members have arrived, releases those that no source can precede, or all if they cannot wait.
    fn release_merged(&mut self, requester: &mut Requester) -> Step<Due> {
        let Some(merge) = self.merge.as_mut().filter(|it| it.is_due()) else {
            return Ok(Due::Read);
        };
        requester.work += merge.sort() / 4;
        let waits = self.operator == Operator::Union && can_hold(requester, merge.bytes_max())?;
        let front = self.unread.peek().filter(|_| waits);
        merge.release(front.map_or(u64::MAX, |Reverse((hash, _))| *hash));
        Ok(Due::Spill)
    }

    /// Stores a batch of the accumulated members. Returns false if there are none.
    fn store(&mut self, requester: &mut Requester, all_is_read: bool) -> Step<bool> {
        let Use::Stored(target) = &mut self.purpose else { unreachable!("it has a target") };
        if self.batch.is_empty() {
            self.batch = self.merge.as_mut().map_or_else(|| self.members.take(), Merge::take);
            self.has_target_scores =
                all_is_read || !self.members.has_scores || self.operator != Operator::Union;
            return Ok(!self.batch.is_empty());
        }
        if !self.has_target_scores {
            let known = target.scores(requester, &self.batch)?;
            for (element, known) in self.batch.iter_mut().zip(known) {
                element.score =
                    known.map_or(element.score, |it| self.members.aggregate.of(it, element.score));
            }
            self.has_target_scores = true;
        }
        target.add(requester, &self.batch, all_is_read)?;
        self.batch.clear();
        Ok(true)
    }

    fn deliver(&mut self, requester: &mut Requester) -> Step {
        let is_left = !self.batch.is_empty()
            || !self.members.is_empty()
            || self.merge.as_ref().is_some_and(Merge::has_released);
        match &mut self.purpose {
            Use::Replied(shown) => self.members.reply(requester, *shown),
            Use::Counted(count, _) => Err(Stop::count(*count)),
            Use::Stored(_) if is_left => self.store(requester, true).map(drop),
            Use::Stored(target) => target.finish(requester),
        }
    }
}

/// Whether this many bytes of members may stay in memory.
fn can_hold(requester: &Requester, bytes: usize) -> Step<bool> {
    Ok(bytes <= GATHERED_BYTES_MAX && requester.fits(bytes)?)
}

/// Parses the source keys, which follow the target in the arguments.
fn source_keys(
    kind: ProgramKind,
    has_scores: bool,
    arguments: &mut Arguments<'_>,
) -> Step<Vec<Vec<u8>>> {
    if kind == ProgramKind::SInterCard {
        let count = at_least(arguments, 1, NO_KEYS)?;
        let too_many = Stop::refused("ERR Number of keys can't be greater than number of args");
        return keys(arguments, count).ok_or(too_many);
    }
    let count = if has_scores { number(arguments)? } else { { *arguments }.count() as i64 };
    if count < 1 {
        let error = format!("ERR at least 1 input key is needed for '{}' command", kind.name());
        return Err(Stop::Refused(Cow::Owned(error)));
    }
    keys(arguments, count as usize).ok_or(SYNTAX)
}

impl Work for Algebra {
    fn step(&mut self, requester: &mut Requester) -> Step {
        self.due = match self.due {
            Due::Measure(at) => self.measure(requester, at)?,
            Due::Read => self.read(requester)?,
            Due::LookUp(at) => self.look_up(requester, at)?,
            Due::Spill => match self.store(requester, false)? {
                true => Due::Spill,
                false => Due::Read,
            },
            Due::Verify(at) => match self.sources.get(at) {
                None => Due::Deliver,
                Some(it) => match requester.call(&it.key, counter(it.value_type), &[])?.count()? {
                    0 => return Err(Stop::StartOver),
                    _ => Due::Verify(at + 1),
                },
            },
            Due::Deliver => self.deliver(requester).map(|()| Due::Deliver)?,
        };
        Ok(())
    }

    fn shed(&mut self) -> bool {
        !self.members.take().is_empty()
    }
}
