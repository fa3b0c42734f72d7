//! Accumulates the members of a set operation's result, and encodes them as a reply.
//!
//! Members are listed, and sorted at once. A reply can have too many for that, so it keeps more in B-trees, which
//! grow without pauses.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, VecDeque};
use std::mem;

use crate::name::Name;
use crate::reader::Element;
use crate::requester::{BATCH, BATCH_BYTES, Requester, Step, Stop};
use ringlane_collections::{member_hash, score_order, write_score};
use ringlane_types::data::DataWriter;

/// The overhead of a member in a tree, in bytes.
const MEMBER_BYTES: usize = 80;
/// Maximum members of a reply that are sorted at once, and the bytes of their names.
const LISTED_MAX: usize = 512;
const LISTED_BYTES_MAX: usize = 16 << 10;
/// Listed members need no work to be taken, so their batches can be larger.
const LISTED_BATCH: usize = 2 * BATCH;
/// The minimum overhead of a member in a reply.
const REPLIED_BYTES: usize = 6;

/// How the scores of one member in several sets are combined.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) enum Aggregate {
    #[default]
    Sum,
    Min,
    Max,
    /// The sum, with 1 in place of each score.
    Count,
}

impl Aggregate {
    /// What a member with this score contributes from a set with this weight.
    pub(crate) fn weighted(self, score: f64, weight: f64) -> f64 {
        if matches!(self, Self::Count) { weight } else { weight * score }
    }

    pub(crate) fn of(self, first: f64, second: f64) -> f64 {
        match self {
            Self::Sum | Self::Count => or_zero(first + second),
            Self::Min if second < first => second,
            Self::Max if second > first => second,
            Self::Min | Self::Max => first,
        }
    }
}

/// Maps `NaN` to 0, as Redis does for infinities that cancel out or have a weight of 0.
pub(crate) fn or_zero(score: f64) -> f64 {
    if score.is_nan() { 0.0 } else { score }
}

/// The form in which the reply lists the members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Shown {
    Set,
    Ranked,
    RankedWithScores,
}

/// Members with their scores.
#[derive(Debug, Default)]
pub(crate) struct Members {
    pub(crate) aggregate: Aggregate,
    /// Whether the result is a sorted set.
    pub(crate) has_scores: bool,
    /// Whether a member can be added more than once.
    pub(crate) may_repeat: bool,
    /// Whether the members are stored before they are too many to list.
    pub(crate) are_stored: bool,
    /// The secret seed of their hashes.
    pub(crate) seed: u64,
    /// The members while they are few. Once these `are_sorted`, none is repeated.
    listed: VecDeque<Element>,
    are_sorted: bool,
    by_name: BTreeMap<Name, f64>,
    /// The members that have been sorted by score for the reply.
    by_score: BTreeMap<(u64, Name), f64>,
    /// The total length of the members' names.
    name_bytes: usize,
    reply: Vec<u8>,
    /// The members that have gone [straight into](Members::add_to_reply) the reply.
    replied_count: usize,
}

impl Members {
    pub(crate) fn is_empty(&self) -> bool {
        self.count() == 0
    }

    pub(crate) fn count(&self) -> usize {
        self.listed.len() + self.by_name.len() + self.by_score.len()
    }

    /// The memory that the members use, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.name_bytes
            + size_of::<Element>() * self.listed.len()
            + MEMBER_BYTES * (self.count() - self.listed.len())
    }

    /// Stops the step if the members cannot fit in a reply.
    pub(crate) fn check_capacity(&self, requester: &Requester) -> Step {
        // Listed members may repeat, and are too few to matter before the reply is written.
        let replied = self.name_bytes + REPLIED_BYTES * self.count();
        if self.listed.is_empty() {
            requester.hold_reply(replied, self.bytes() - self.name_bytes)
        } else {
            Ok(())
        }
    }

    pub(crate) fn add(&mut self, batch: Vec<Element>) {
        self.name_bytes += batch.iter().map(|element| element.name.len()).sum::<usize>();
        self.are_sorted = false;
        if self.listed.is_empty() {
            self.listed = batch.into();
        } else {
            self.listed.extend(batch);
        }
        let are_few = self.listed.len() <= LISTED_MAX && self.name_bytes <= LISTED_BYTES_MAX;
        if self.are_stored || are_few && self.by_name.is_empty() {
            return;
        }
        for Element { name, score } in mem::take(&mut self.listed) {
            match self.by_name.entry(name) {
                Entry::Occupied(mut known) => {
                    self.name_bytes -= known.key().len();
                    *known.get_mut() = self.aggregate.of(*known.get(), score);
                }
                Entry::Vacant(new) => _ = new.insert(score),
            }
        }
    }

    /// Adds members of a set that cannot repeat, and so need not be kept.
    pub(crate) fn add_to_reply(&mut self, requester: &Requester, batch: &[Element]) -> Step {
        batch.iter().for_each(|element| DataWriter(&mut self.reply).bytes(&element.name));
        self.replied_count += batch.len();
        requester.hold_reply(self.reply.len(), 0)
    }

    /// Puts the listed members into the order of the result. A part of one set keeps that set's order, as in Redis.
    fn sort_listed(&mut self) {
        if mem::replace(&mut self.are_sorted, true) {
            return;
        }
        self.combine_listed();
        let listed = self.listed.make_contiguous();
        if self.has_scores {
            // The sources are in this order too, so the members come in runs, which a stable sort merges.
            let order = |element: &Element| score_order(element.score);
            listed.sort_by(|one, other| {
                order(one).cmp(&order(other)).then_with(|| one.name.cmp(&other.name))
            });
        } else if self.may_repeat {
            listed.sort_by(|one, other| one.name.cmp(&other.name));
        }
    }

    /// Combines the listed members of one name in the order of their arrival.
    pub(crate) fn combine_listed(&mut self) {
        if !self.may_repeat {
            return;
        }
        let listed = self.listed.make_contiguous();
        let mut places = vec![u32::MAX; (2 * listed.len()).next_power_of_two()];
        let mask = places.len() - 1;
        let mut kept = 0;
        for at in 0..listed.len() {
            let (earlier, rest) = listed.split_at_mut(at);
            let element = &mut rest[0];
            let mut slot = member_hash(&element.name, self.seed) as usize & mask;
            while earlier.get(places[slot] as usize).is_some_and(|it| it.name != element.name) {
                slot = (slot + 1) & mask;
            }
            if let Some(first) = earlier.get_mut(places[slot] as usize) {
                self.name_bytes -= element.name.len();
                first.score = self.aggregate.of(first.score, element.score);
            } else {
                places[slot] = kept as u32;
                if kept < at {
                    listed.swap(kept, at);
                }
                kept += 1;
            }
        }
        self.listed.truncate(kept);
    }

    /// Removes a batch of members: from the list, from `by_name`, or from `by_score` once that is empty.
    pub(crate) fn take(&mut self) -> Vec<Element> {
        if !self.listed.is_empty() {
            self.sort_listed();
            let mut count = 0;
            let mut bytes = 0;
            while count < self.listed.len().min(LISTED_BATCH) && bytes < BATCH_BYTES {
                bytes += self.listed[count].name.len();
                count += 1;
            }
            self.name_bytes -= bytes;
            return match count == self.listed.len() {
                true => mem::take(&mut self.listed).into(),
                false => self.listed.drain(..count).collect(),
            };
        }
        let (mut batch, before) = (Vec::with_capacity(self.count().min(BATCH)), self.name_bytes);
        let are_ranked = self.by_name.is_empty();
        while batch.len() < BATCH && before - self.name_bytes < BATCH_BYTES {
            let next = match are_ranked {
                true => self.by_score.pop_first().map(|((_, name), score)| (name, score)),
                false => self.by_name.pop_first(),
            };
            let Some((name, score)) = next else { break };
            self.name_bytes -= name.len();
            batch.push(Element { name, score });
        }
        batch
    }

    /// Processes one batch for the reply, and stops with the reply once it is complete.
    pub(crate) fn reply(&mut self, requester: &mut Requester, shown: Shown) -> Step {
        if self.replied_count > 0 {
            let member_bytes = self.reply.len();
            DataWriter(&mut self.reply).set(self.replied_count);
            self.reply.rotate_left(member_bytes);
        } else if self.reply.is_empty() {
            self.sort_listed();
            let count = self.count();
            match shown {
                Shown::Set => DataWriter(&mut self.reply).set(count),
                _ => DataWriter(&mut self.reply).list(count),
            }
        }
        let are_ranked = shown != Shown::Set && !self.by_name.is_empty();
        let batch = self.take();
        requester.work += batch.len().div_ceil(2);
        let mut reply = DataWriter(&mut self.reply);
        for Element { name, score } in batch {
            if are_ranked {
                self.name_bytes += name.len();
                self.by_score.insert((score_order(score), name), score);
            } else if shown == Shown::RankedWithScores {
                reply.list(2);
                reply.bytes(&name);
                write_score(score, |text| reply.double(text));
            } else {
                reply.bytes(&name);
            }
        }
        requester.hold_reply(self.reply.len(), self.bytes())?;
        if self.is_empty() { Err(Stop::Reply(mem::take(&mut self.reply))) } else { Ok(()) }
    }
}
