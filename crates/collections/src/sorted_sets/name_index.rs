//! The index with which a large sorted set finds the score of a member.
//!
//! ```text
//! full entry         member | score
//! abbreviated entry  hash of the member | score
//! ```
//!
//! A long member is abbreviated while no other has its score, so that its name is stored only in the score order.
//! The score leads to that name, with which a lookup compares. So equal hashes do no harm.
//!
//! Rejected alternative: abbreviating all long members. ZSCAN would have to search those of one score for each name.

use std::ops::RangeInclusive;

use super::ranges::Bound;
use crate::Collection;
use crate::command_context::{CommandContext, Outcome};
use crate::layout::{
    Layout, SCORE_BYTES, has_text, member, push_abbreviation, push_string, score, score_order,
    stored_hash, string, text,
};
use crate::memory::Memory;
use crate::sequence::{Found, Reading, ScanStep, hash, position_of};

/// The lengths of the members that are abbreviated. Shorter ones would save too little for a second search.
const ABBREVIATED_BYTES: RangeInclusive<usize> = 25..=2000;

/// An entry that was found.
pub(super) struct Entry {
    pub(super) score: f64,
    found: Found,
    is_abbreviated: bool,
}

/// What the entries need for a member that is about to get a score.
struct Arrival {
    is_abbreviated: bool,
    /// The abbreviated member that has this score already.
    tied: Option<(Vec<u8>, f64)>,
}

fn score_in(entry: &[u8]) -> f64 {
    score(&entry[string(entry).1..])
}

impl Collection {
    /// Whether a sorted set lists its members by name.
    pub(crate) fn has_name_index(&self) -> bool {
        self.scores.count() > 0
    }

    /// Whether any entry is abbreviated. A full one is as long as the member's element.
    pub(crate) fn has_abbreviations(&self) -> bool {
        self.has_name_index() && self.scores.bytes() != self.elements.bytes()
    }

    /// The first element with this score, or the beginning of a long one.
    fn first_with<'m>(&'m self, value: f64, memory: &'m impl Memory) -> Option<&'m [u8]> {
        let cursor = Bound::Score(value, false).locate(&self.elements, memory);
        let element = self.elements.beginning_after(cursor, memory)?;
        (score_order(score(element)) == score_order(value)).then_some(element)
    }

    /// The entry of a member.
    #[inline]
    pub(super) fn find_entry(&self, name: &[u8], seed: u64, memory: &impl Memory) -> Option<Entry> {
        if ABBREVIATED_BYTES.contains(&name.len()) && self.has_abbreviations() {
            return self.find_long_entry(name, seed, memory);
        }
        let found = self.scores.find(name, seed, memory)?;
        let score = score_in(self.scores.get(&found, memory));
        Some(Entry { score, found, is_abbreviated: false })
    }

    #[inline(never)]
    fn find_long_entry(&self, name: &[u8], seed: u64, memory: &impl Memory) -> Option<Entry> {
        let own = hash(name, seed);
        let is_named = |element: &[u8]| has_text(&element[SCORE_BYTES..], name);
        let found = self.scores.find_where(own, memory, |entry| match stored_hash(entry) {
            Some(hash) => {
                hash == own && self.first_with(score_in(entry), memory).is_some_and(is_named)
            }
            None => has_text(entry, name),
        })?;
        let entry = self.scores.get(&found, memory);
        Some(Entry { score: score_in(entry), is_abbreviated: stored_hash(entry).is_some(), found })
    }

    /// The abbreviated entry of a member with this score, whether or not that is in the score order.
    fn find_abbreviated(
        &self,
        name: &[u8],
        value: f64,
        seed: u64,
        memory: &impl Memory,
    ) -> Option<Found> {
        ABBREVIATED_BYTES.contains(&name.len()).then_some(())?;
        let own = hash(name, seed);
        self.scores.find_where(own, memory, |entry| {
            stored_hash(entry) == Some(own) && score_in(entry).to_bits() == value.to_bits()
        })
    }

    /// Visits members and scores as [`Sequence::scan`](crate::sequence::Sequence::scan) visits elements. The members
    /// of one block can exceed `bytes_max` many times, so this may end within a block.
    pub(crate) fn scan_abbreviated(
        &self,
        from: u32,
        step: ScanStep,
        memory: &impl Memory,
        mut visit: impl FnMut(&[u8], f64),
    ) -> u32 {
        let mut bytes = Vec::new();
        let next =
            self.scores.scan(Reading::Whole, from, step, memory, |it| bytes.extend_from_slice(it));
        let placed = Layout::Scored.elements(&bytes).map(|it| (position_of(it, step.seed), it));
        // A packed index is visited whole.
        let mut placed = Vec::from_iter(placed.filter(|(position, _)| *position >= from));
        placed.sort_unstable_by_key(|(position, _)| *position);
        let mut shown = 0;
        let mut shown_bytes = 0;
        for run in placed.chunk_by(|one, other| one.0 == other.0) {
            if shown >= step.count || shown_bytes > step.bytes_max {
                return run[0].0;
            }
            for (_, entry) in run {
                let value = score_in(entry);
                let name = match stored_hash(entry) {
                    Some(_) => member(self.first_with(value, memory).expect("it has a member")),
                    None => text(entry),
                };
                shown += 1;
                shown_bytes += SCORE_BYTES + name.len();
                visit(name, value);
            }
        }
        next
    }
}

impl<M: Memory> CommandContext<'_, '_, M> {
    /// Whether a member with a score of its own is abbreviated. Warm-restart memory has no format for that.
    fn abbreviates(&self, name: &[u8]) -> bool {
        ABBREVIATED_BYTES.contains(&name.len()) && !self.memory.wants_labels()
    }

    fn arrival(&self, name: &[u8], value: f64) -> Arrival {
        let set = &*self.collection;
        let is_abbreviated = self.abbreviates(name);
        let other =
            (is_abbreviated || set.has_abbreviations()).then(|| set.first_with(value, self.memory));
        let Some(other) = other.flatten() else {
            return Arrival { is_abbreviated, tied: None };
        };
        let (start, end) = string(&other[SCORE_BYTES..]);
        let other =
            ABBREVIATED_BYTES.contains(&(end - start)).then(|| (member(other), score(other)));
        let tied = other.filter(|(name, value)| {
            set.find_abbreviated(name, *value, self.context.seed, self.memory).is_some()
        });
        let tied = tied.map(|(name, value)| (name.to_vec(), value));
        Arrival { is_abbreviated: false, tied }
    }

    /// Encodes an entry in the scratch buffer.
    fn prepare_entry(&mut self, name: &[u8], value: f64, is_abbreviated: bool) {
        self.element.clear();
        if is_abbreviated {
            push_abbreviation(&mut self.element, hash(name, self.context.seed));
        } else {
            push_string(&mut self.element, name);
        }
        self.element.extend_from_slice(&value.to_le_bytes());
    }

    fn add_entry_of(&mut self, name: &[u8], value: f64, is_abbreviated: bool) -> Outcome {
        self.prepare_entry(name, value, is_abbreviated);
        Ok(self.collection.scores.insert_hashed(&self.element, self.context.seed, self.memory)?)
    }

    /// The entry of this form. A member can have both while they are exchanged.
    fn entry_of(&self, name: &[u8], value: f64, is_abbreviated: bool) -> Found {
        let seed = self.context.seed;
        let found = match is_abbreviated {
            true => self.collection.find_abbreviated(name, value, seed, self.memory),
            false => self.collection.scores.find(name, seed, self.memory),
        };
        found.expect("each member is listed by name")
    }

    fn remove_entry_of(&mut self, name: &[u8], value: f64, is_abbreviated: bool) {
        let found = self.entry_of(name, value, is_abbreviated);
        self.collection.scores.remove(&found, self.memory);
    }

    /// Removes an entry that was found.
    pub(super) fn remove_entry(&mut self, entry: &Entry) {
        self.collection.scores.remove(&entry.found, self.memory);
    }

    /// Removes the entries of the members that make up these `elements` of the score order.
    pub(super) fn remove_entries(&mut self, elements: &[u8]) {
        let seed = self.context.seed;
        let has_abbreviations = self.collection.has_abbreviations();
        for element in Layout::Ranked.elements(elements) {
            let name = member(element);
            let value = score(element);
            let abbreviated = has_abbreviations
                .then(|| self.collection.find_abbreviated(name, value, seed, self.memory));
            let found = abbreviated.flatten().unwrap_or_else(|| self.entry_of(name, value, false));
            self.collection.scores.remove(&found, self.memory);
        }
    }

    /// Makes a `change` that gives a member its score. If that succeeds, a tied member gets a full entry.
    fn arrive(&mut self, arrival: &Arrival, change: impl FnOnce(&mut Self) -> Outcome) -> Outcome {
        let Some((name, value)) = &arrival.tied else { return change(self) };
        self.add_entry_of(name, *value, false)?;
        let outcome = change(self);
        self.remove_entry_of(name, *value, outcome.is_ok());
        outcome
    }

    /// Adds a member to the index and to the score order, or to neither.
    fn insert_both(
        &mut self,
        name: &[u8],
        value: f64,
        is_abbreviated: bool,
        is_last: bool,
    ) -> Outcome {
        self.add_entry_of(name, value, is_abbreviated)?;
        self.insert_ranked(name, value, is_last)
            .inspect_err(|_| self.remove_entry_of(name, value, is_abbreviated))
    }

    /// Adds a member to a set that has an index.
    pub(super) fn insert_indexed(&mut self, name: &[u8], value: f64, is_last: bool) -> Outcome {
        let arrival = self.arrival(name, value);
        self.arrive(&arrival, |run| run.insert_both(name, value, arrival.is_abbreviated, is_last))
    }

    /// Gives the member of an `entry` another score.
    pub(super) fn move_indexed(&mut self, name: &[u8], entry: Entry, new: f64) -> Outcome {
        let Entry { score: old, mut found, is_abbreviated } = entry;
        let arrival = self.arrival(name, new);
        self.arrive(&arrival, |run| {
            if arrival.is_abbreviated != is_abbreviated {
                run.insert_both(name, new, arrival.is_abbreviated, false)?;
                run.remove_ranked_member(name, old);
                run.remove_entry_of(name, old, is_abbreviated);
                return Ok(());
            }
            run.insert_ranked(name, new, false)?;
            run.remove_ranked_member(name, old);
            if arrival.tied.is_some() {
                found = run.entry_of(name, old, is_abbreviated);
            }
            run.prepare_entry(name, new, is_abbreviated);
            Ok(run.collection.scores.replace(&found, &run.element, run.context.seed, run.memory)?)
        })
    }

    /// Lists all members by name. Only a set with blocks has such an index.
    pub(super) fn build_name_index(&mut self) -> Outcome {
        let set = &mut self.collection.elements;
        if set.is_packed() {
            set.spread(self.memory)?;
        }
        let mut all = Vec::with_capacity(set.bytes());
        set.visit(0, self.memory, |element| {
            all.extend_from_slice(element);
            true
        });
        // A packed index would live on the heap, where it has no label for a warm restart.
        if self.memory.wants_labels() {
            self.collection.scores.spread(self.memory)?;
        }
        let mut previous = None;
        let mut rest = &all[..];
        for element in Layout::Ranked.elements(&all) {
            rest = &rest[element.len()..];
            let name = member(element);
            let value = score(element);
            let is_tied = || previous == Some(value) || !rest.is_empty() && score(rest) == value;
            self.add_entry_of(name, value, self.abbreviates(name) && !is_tied())?;
            previous = Some(value);
        }
        Ok(())
    }
}
