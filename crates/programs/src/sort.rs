//! SORT and SORT_RO.
//!
//! The keys that BY and GET patterns produce are known only once the elements are read, so all keys
//! that the patterns could produce are locked in advance: see [`ProgramCall::reach`].
//!
//! Rejected alternative: locking the keys as they are discovered, which can deadlock.

use std::collections::VecDeque;
use std::mem;
use std::ops::Range;

use crate::lookups::{Lookups, Pattern};
use crate::name::Name;
use crate::options::{SYNTAX, is, number, word};
use crate::reader::{Element, Measuring, Reader};
use crate::requester::{BATCH, Requester, Step, Stop, Work};
use crate::selection::{Selection, Weight};
use crate::target::Target;
use ringlane_collections::{read_score, score_order};
use ringlane_types::ValueType::{self, List, Set, SortedSet};
use ringlane_types::data::DataWriter;
use ringlane_types::key_event::KeyEvent;
use ringlane_types::program::{ProgramCall, ProgramKind};

const NO_NUMBER: Stop = Stop::refused("ERR One or more scores can't be converted into double");
/// The minimum size of a value in a reply.
const REPLIED_BYTES: usize = 3;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Due {
    #[default]
    Measure,
    /// A pass over all elements.
    Weigh,
    /// Looks up the output values of the next elements in order.
    Fetch,
    /// Adds those values to the target.
    Deliver,
    Finish,
}

/// SORT, SORT_RO.
#[derive(Debug, Default)]
pub(crate) struct Sort {
    key: Vec<u8>,
    by: Option<Pattern>,
    gets: Vec<Pattern>,
    is_alphabetic: bool,
    /// The elements stay in the order that they have.
    keeps_order: bool,
    limit: Option<(i64, i64)>,
    target: Option<Target>,
    due: Due,
    measuring: Measuring,
    /// The type of the key and the number of its elements.
    measure: Option<(ValueType, usize)>,
    reader: Reader,
    /// Elements that were read. The weights of the first ones may be among the lookups.
    read: VecDeque<Name>,
    lookups: Lookups,
    selection: Selection,
    /// The range of sorted positions to return, and the next position.
    places: Range<usize>,
    place: usize,
    /// The element whose values are being looked up, and how many of its lookups are queued.
    row: Option<(Name, usize)>,
    values: Vec<Element>,
    reply: Vec<u8>,
}

impl Sort {
    pub(crate) fn new(call: ProgramCall<'_>) -> Step<Self> {
        let mut arguments = call.arguments;
        let mut sort = Self { key: word(&mut arguments)?.to_vec(), ..Self::default() };
        sort.target = Target::of(call, List, KeyEvent::SortStore);
        while let Some(option) = arguments.next() {
            if is(option, "ASC") || is(option, "DESC") {
                sort.selection.is_descending = is(option, "DESC");
            } else if is(option, "ALPHA") {
                sort.is_alphabetic = true;
            } else if is(option, "LIMIT") {
                sort.limit = Some((number(&mut arguments)?, number(&mut arguments)?));
            } else if is(option, "BY") {
                let by = Pattern::new(word(&mut arguments)?);
                sort.keeps_order |= !matches!(by, Pattern::Key { .. });
                sort.by = Some(by);
            } else if is(option, "GET") {
                sort.gets.push(Pattern::new(word(&mut arguments)?));
            } else if is(option, "STORE") && call.kind == ProgramKind::Sort {
                word(&mut arguments)?;
            } else {
                return Err(SYNTAX);
            }
        }
        if sort.gets.is_empty() {
            sort.gets.push(Pattern::Itself);
        }
        Ok(sort)
    }

    fn measure(&mut self, requester: &mut Requester) -> Step<Due> {
        let (value_type, count) =
            self.measuring.measure(requester, &self.key, &[List, Set, SortedSet])?;
        self.measure = Some((value_type, count));
        let (offset, most) = self.limit.unwrap_or((0, -1));
        let start = (offset.max(0) as usize).min(count);
        let wanted = usize::try_from(most).unwrap_or(usize::MAX).min(count - start);
        self.places = start..start + wanted;
        if self.target.is_none() {
            let values = wanted.saturating_mul(self.gets.len());
            requester.hold_reply(values.saturating_mul(REPLIED_BYTES), 0)?;
            DataWriter(&mut self.reply).list(values);
        }
        if self.keeps_order && value_type == Set {
            // A set has no order, and the stored result must not depend on a hash seed.
            (self.keeps_order, self.is_alphabetic, self.by) = (false, true, None);
        }
        if !self.keeps_order {
            return Ok(self.begin_pass());
        }
        let is_reversed = self.selection.is_descending;
        let range =
            if is_reversed { count - start - wanted..count - start } else { self.places.clone() };
        self.reader = Reader::new(&self.key, value_type, range).reversed(is_reversed);
        self.place = start;
        Ok(Due::Fetch)
    }

    fn begin_pass(&mut self) -> Due {
        let (value_type, count) = self.measure.expect("that comes first");
        self.reader = Reader::new(&self.key, value_type, 0..count);
        self.selection.begin_pass(self.places.end - self.place);
        Due::Weigh
    }

    fn read_on(&mut self, requester: &mut Requester) -> Step {
        self.read = self.reader.read(requester)?.into_iter().map(|element| element.name).collect();
        Ok(())
    }

    fn weigh(&mut self, requester: &mut Requester) -> Step<Due> {
        if self.read.is_empty() {
            if !self.reader.is_done() {
                return self.read_on(requester).map(|()| Due::Weigh);
            }
            let is_whole = self.measure.is_some_and(|(_, count)| count == self.selection.offered);
            return if is_whole { Ok(Due::Fetch) } else { Err(Stop::StartOver) };
        }
        let Some(by) = &self.by else { return self.weigh_by_names(requester) };
        if self.lookups.is_empty() {
            for element in &self.read {
                if self.lookups.is_full() {
                    break;
                }
                self.lookups.push(requester, by, element);
            }
        }
        for value in self.lookups.take(requester)? {
            let weight = match value {
                value if self.is_alphabetic => value.map_or(Weight::None, Weight::Text),
                value => Weight::Number(score_order(value.map_or(Ok(0.0), |it| numeric(&it))?)),
            };
            let element = self.read.pop_front().expect("one for each value");
            self.selection.offer(requester, weight, element)?;
        }
        Ok(Due::Weigh)
    }

    /// Offers the elements that were read, each of which is its own weight.
    fn weigh_by_names(&mut self, requester: &mut Requester) -> Step<Due> {
        while let Some(element) = self.read.pop_front() {
            let weight = match self.is_alphabetic {
                true => Weight::None,
                false => Weight::Number(score_order(numeric(&element)?)),
            };
            self.selection.offer(requester, weight, element)?;
        }
        Ok(Due::Weigh)
    }

    /// Queues the lookups for the output values of the next available elements.
    fn want_values(&mut self, requester: &mut Requester) {
        let mut skipped = 0;
        while !self.lookups.is_full() && skipped < BATCH {
            if let Some((element, done)) = &mut self.row {
                self.lookups.push(requester, &self.gets[*done], element);
                *done += 1;
                self.row.take_if(|(_, done)| *done == self.gets.len());
                continue;
            }
            let Some(element) = self.read.pop_front().or_else(|| self.selection.take()) else {
                break;
            };
            match self.places.contains(&self.place) {
                true => self.row = Some((element, 0)),
                false => skipped += 1,
            }
            self.place += 1;
            requester.work += 1;
        }
    }

    fn fetch(&mut self, requester: &mut Requester) -> Step<Due> {
        if self.lookups.is_empty() {
            if self.row.is_some() || !self.read.is_empty() || self.selection.count() > 0 {
                self.want_values(requester);
            } else if self.place >= self.places.end {
                return Ok(Due::Finish);
            } else if self.keeps_order {
                self.read_on(requester)?;
            } else if self.selection.has_left_any() {
                return Ok(self.begin_pass());
            } else {
                return Err(Stop::StartOver);
            }
            return Ok(Due::Fetch);
        }
        let values = self.lookups.take(requester)?.into_iter();
        if self.target.is_some() {
            self.values = values
                .map(|it| Element { name: it.unwrap_or_default().into(), score: 0.0 })
                .collect();
            return Ok(Due::Deliver);
        }
        let mut reply = DataWriter(&mut self.reply);
        for value in values {
            match value {
                Some(value) => reply.bytes(&value),
                None => reply.null(),
            }
        }
        requester.hold_reply(self.reply.len(), self.selection.bytes()).map(|()| Due::Fetch)
    }

    fn deliver(&mut self, requester: &mut Requester) -> Step<Due> {
        let at_hand = self.place + self.read.len() + self.selection.count();
        let is_wanted = !self.lookups.is_empty() || self.row.is_some() || self.place < at_hand;
        let looks_up = is_wanted && self.gets.iter().any(|it| matches!(it, Pattern::Key { .. }));
        let target = self.target.as_mut().expect("only these are delivered");
        target.add(requester, &self.values, at_hand >= self.places.end && !looks_up)?;
        self.values.clear();
        Ok(Due::Fetch)
    }
}

/// Parses a value as a number for SORT, which allows leading whitespace.
fn numeric(text: &[u8]) -> Step<f64> {
    read_score(text.trim_ascii_start()).ok_or(NO_NUMBER)
}

impl Work for Sort {
    fn step(&mut self, requester: &mut Requester) -> Step {
        self.due = match (self.due, &mut self.target) {
            (Due::Measure, _) => self.measure(requester)?,
            (Due::Weigh, _) => self.weigh(requester)?,
            (Due::Fetch, _) => self.fetch(requester)?,
            (Due::Deliver, _) => self.deliver(requester)?,
            (Due::Finish, Some(target)) => target.finish(requester).map(|()| Due::Finish)?,
            (Due::Finish, None) => return Err(Stop::Reply(mem::take(&mut self.reply))),
        };
        Ok(())
    }

    fn shed(&mut self) -> bool {
        (0..BATCH).filter_map(|_| self.selection.take()).count() > 0
    }
}
