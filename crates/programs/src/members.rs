//! Accumulates the members of a set operation's result, and encodes them as a reply.
//!
//! A few members are listed, and sorted at once. More are kept in B-trees, which grow without pauses and need no
//! hash secret.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::mem;

use crate::name::Name;
use crate::reader::Element;
use crate::requester::{BATCH, BATCH_BYTES, Requester, Step, Stop};
use ringlane_collections::{score_order, write_score};
use ringlane_types::data::DataWriter;

/// The overhead of a member in a tree, in bytes.
const MEMBER_BYTES: usize = 80;
/// Maximum members that are sorted at once, and the bytes of their names.
const LISTED_MAX: usize = 512;
const LISTED_BYTES_MAX: usize = 16 << 10;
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
    /// The members while they are few. Once these `are_sorted`, none is repeated.
    listed: Vec<Element>,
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
            + size_of_val(&self.listed[..])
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
            self.listed = batch;
        } else {
            self.listed.extend(batch);
        }
        if self.by_name.is_empty()
            && self.listed.len() <= LISTED_MAX
            && self.name_bytes <= LISTED_BYTES_MAX
        {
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
        if self.may_repeat {
            self.combine_listed();
        }
        if self.has_scores {
            // The sources are in this order too, so the members come in runs, which a stable sort merges.
            let order = |element: &Element| score_order(element.score);
            self.listed.sort_by(|one, other| {
                order(one).cmp(&order(other)).then_with(|| one.name.cmp(&other.name))
            });
        } else if self.may_repeat {
            self.listed.sort_by(|one, other| one.name.cmp(&other.name));
        }
    }

    /// Combines the listed members of one name in the order of their arrival. They are so few that the hash needs no secret.
    fn combine_listed(&mut self) {
        const SLOTS: usize = 2 * LISTED_MAX;
        let mut places = [u16::MAX; SLOTS];
        let mut kept = 0;
        for at in 0..self.listed.len() {
            let (earlier, rest) = self.listed.split_at_mut(at);
            let element = &mut rest[0];
            let mut slot = element.name.hash() as usize % SLOTS;
            while earlier.get(usize::from(places[slot])).is_some_and(|it| it.name != element.name) {
                slot = (slot + 1) % SLOTS;
            }
            if let Some(first) = earlier.get_mut(usize::from(places[slot])) {
                self.name_bytes -= element.name.len();
                first.score = self.aggregate.of(first.score, element.score);
            } else {
                places[slot] = kept as u16;
                self.listed.swap(kept, at);
                kept += 1;
            }
        }
        self.listed.truncate(kept);
    }

    /// Removes a batch of members: from the list, from `by_name`, or from `by_score` once that is empty.
    pub(crate) fn take(&mut self) -> Vec<Element> {
        if !self.listed.is_empty() {
            self.sort_listed();
            let rest = self.listed.split_off(self.listed.len().min(BATCH));
            self.name_bytes = rest.iter().map(|element| element.name.len()).sum();
            return mem::replace(&mut self.listed, rest);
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
