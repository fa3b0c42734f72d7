//! Hash field expiration (HEXPIRE, HTTL, HPERSIST and related commands).
//!
//! A field with a deadline (expiry time) stores the deadline before its value, and a large hash
//! also indexes such fields in deadline order. A hash without deadlines therefore has no overhead.
//!
//! Commands only *hide* the fields that have expired at their execution time;
//! [`KeyCommand::HSweep`] removes those fields later. A command's effect thus depends only on its
//! execution time, and [`KeyCommand::HAt`] can replay the command at any later time and on any
//! node.

use ringlane_types::ValueType;
use ringlane_types::call::{Arguments, Call, KeyCommand, integer};
use ringlane_types::key_event::KeyEvent;
use ringlane_types::program::EventOverride;
use ringlane_types::time::Instant;

use crate::Collection;
use crate::command_context::{CommandContext, NOT_AN_INTEGER, Outcome, Refusal, SYNTAX};
use crate::layout::{
    DEADLINE_BYTES, deadline, is_live, member, push_ranked, read_deadline, score, text, value,
};
use crate::memory::{Memory, NoMemory};
use crate::progress::SLICE_ELEMENTS;
use crate::sorted_sets::ranges::Bound;

/// The latest deadline, in milliseconds since 1970.
pub(crate) const DEADLINE_MAX: i64 = (1 << (8 * DEADLINE_BYTES)) - 1;
/// The reply codes for a missing field and for a field without a deadline.
const MISSING: i64 = -2;
const PERSISTENT: i64 = -1;

/// Returns the call to execute when `call` is issued at `now` (unwrapping `HAt`), and its execution
/// time.
#[inline]
pub fn timed_call<'b>(call: &Call<'b>, now: Instant) -> (Call<'b>, Instant) {
    let unwrapped = || {
        let mut arguments = call.arguments;
        let time = Instant::from_millis(integer(arguments.next()?)?.try_into().ok()?);
        let function = KeyCommand::from_code(integer(arguments.next()?)?.try_into().ok()?)?;
        (function.value_type() == ValueType::Hash)
            .then_some((Call { function, arguments, ..*call }, time))
    };
    match call.function {
        KeyCommand::HAt => unwrapped().unwrap_or((*call, now)),
        // Keep expired fields, so that an expired part does not delete a half-loaded hash.
        KeyCommand::HLoad => (*call, Instant::default()),
        _ => (*call, now),
    }
}

/// Appends the [`KeyCommand::HAt`] arguments that execute `call` at `time`.
pub fn push_timed_call(call: &Call<'_>, time: Instant, arguments: &mut Vec<u8>) {
    for number in [time.as_millis(), call.function as u64] {
        Arguments::push(arguments, itoa::Buffer::new().format(number).as_bytes());
    }
    arguments.extend_from_slice(call.arguments.0);
}

impl Collection {
    /// Whether this is a hash that may have expiring fields.
    #[inline]
    pub fn is_timed(&self) -> bool {
        self.value_type == ValueType::Hash
            && if self.is_packed() { self.elements.is_timed } else { self.scores.count() > 0 }
    }

    /// Number of the elements that have not expired.
    #[inline]
    pub fn live_count(&self, now: Instant, memory: &impl Memory) -> usize {
        self.count() - if self.is_timed() { self.expired_count(now, memory) } else { 0 }
    }

    fn expired_count(&self, now: Instant, memory: &impl Memory) -> usize {
        if !self.is_packed() {
            return Bound::Score(now.as_millis() as f64, true).rank(&self.scores, memory).0;
        }
        self.elements.packed_elements().filter(|element| !is_live(element, now)).count()
    }

    /// Returns the earliest field deadline, which may be in the past.
    pub fn next_deadline(&self, memory: &impl Memory) -> Option<Instant> {
        let millis = match self.is_timed() {
            false => None,
            true if self.is_packed() => self.elements.packed_elements().filter_map(deadline).min(),
            true => Some(score(self.scores.at_index(0, memory)) as u64),
        };
        millis.map(Instant::from_millis)
    }

    /// Adds a field of a large hash to the deadline index.
    pub(crate) fn list_deadline(
        &mut self,
        field: &[u8],
        deadline: u64,
        memory: &mut impl Memory,
    ) -> Result<(), NoMemory> {
        if self.scores.is_packed() {
            // A packed index would live on the heap, where it is neither accounted nor labelled.
            self.scores.spread(memory)?;
        }
        let mut element = Vec::new();
        push_ranked(&mut element, deadline as f64, field);
        let cursor = Bound::Member(deadline as f64, field).locate(&self.scores, memory);
        self.scores.insert(cursor, &element, memory)
    }

    /// Removes a field from the deadline index.
    pub(crate) fn unlist_deadline(
        &mut self,
        field: &[u8],
        deadline: u64,
        memory: &mut impl Memory,
    ) {
        let cursor = Bound::Member(deadline as f64, field).locate(&self.scores, memory);
        self.scores.remove_at(cursor, memory);
    }
}

impl<M: Memory> CommandContext<'_, '_, M> {
    /// HEXPIRE, HPEXPIRE, HEXPIREAT, HPEXPIREAT.
    pub(crate) fn expire_fields(&mut self, function: KeyCommand) -> Outcome {
        let now = self.now.as_millis();
        let (unit, base, refusal) = match function {
            KeyCommand::HExpire => (1000, now, "ERR invalid expire time in 'hexpire' command"),
            KeyCommand::HPExpire => (1, now, "ERR invalid expire time in 'hpexpire' command"),
            KeyCommand::HExpireAt => (1000, 0, "ERR invalid expire time in 'hexpireat' command"),
            _ => (1, 0, "ERR invalid expire time in 'hpexpireat' command"),
        };
        let time = self.integer()?;
        if time < 0 {
            return Err("ERR invalid expire time, must be >= 0");
        }
        let new = time.saturating_mul(unit).saturating_add(base as i64);
        let new = (new <= DEADLINE_MAX).then_some(new as u64).ok_or(refusal)?;
        let rest = self.arguments;
        let option = self.option();
        let allows: fn(Option<u64>, u64) -> bool = match option.as_deref() {
            Some(b"NX") => |old, _| old.is_none(),
            Some(b"XX") => |old, _| old.is_some(),
            Some(b"GT") => |old, new| old.is_some_and(|old| new > old),
            Some(b"LT") => |old, new| old.is_none_or(|old| new < old),
            _ => {
                self.arguments = rest;
                |_, _| true
            }
        };
        self.for_fields(|run, field, old| match allows(old, new) {
            false => Ok(0),
            true if new <= now => {
                run.remove_field(field);
                run.progress.reported = EventOverride::As(KeyEvent::HExpired);
                Ok(2)
            }
            true => run.change_deadline(field, Some(new)),
        })
    }

    /// HPERSIST.
    pub(crate) fn persist_fields(&mut self) -> Outcome {
        self.for_fields(|run, field, old| match old {
            Some(_) => run.change_deadline(field, None),
            None => Ok(PERSISTENT),
        })
    }

    /// HTTL, HPTTL, HEXPIRETIME, HPEXPIRETIME.
    pub(crate) fn field_deadlines(&mut self, function: KeyCommand) -> Outcome {
        use KeyCommand::*;
        let unit = if matches!(function, HTtl | HExpireTime) { 1000 } else { 1 };
        let base = if matches!(function, HTtl | HPTtl) { self.now.as_millis() } else { 0 };
        self.for_fields(
            |_, _, at| Ok(at.map_or(PERSISTENT, |at| (at - base).div_ceil(unit) as i64)),
        )
    }

    pub(crate) fn change_deadline(
        &mut self,
        field: &[u8],
        new: Option<u64>,
    ) -> Result<i64, Refusal> {
        let kept = value(self.live_field(field).expect("it was found")).to_vec();
        self.put_field(field, &kept, new).map(|_| 1)
    }

    /// Parses `FIELDS COUNT FIELD...`, and replies with `one(field, deadline)` per existing field.
    fn for_fields(
        &mut self,
        one: impl Fn(&mut Self, &[u8], Option<u64>) -> Result<i64, Refusal>,
    ) -> Outcome {
        if self.option().as_deref() != Some(b"FIELDS") {
            return Err("ERR Mandatory argument FIELDS is missing or not at the right position");
        }
        let count = self.integer().ok().filter(|count| *count > 0);
        let count = count.ok_or("ERR Parameter `numFields` should be greater than 0")? as usize;
        if !self.is_resumed() && count != self.arguments.count() {
            return Err("ERR The `numfields` parameter must match the number of arguments");
        }
        self.list_each(|run| {
            let field = run.argument()?;
            let found = run.live_head(field).map(deadline);
            let outcome = found.map_or(Ok(MISSING), |deadline| one(run, field, deadline))?;
            run.reply.integer(outcome);
            Ok(())
        })
    }

    /// Removes a slice of the fields that have expired.
    pub(crate) fn sweep(&mut self) -> Outcome {
        let hash = &*self.collection;
        let mut names = Vec::new();
        let expired = hash.count() - hash.live_count(self.now, self.memory);
        if hash.is_packed() {
            let all = hash.elements.packed_elements().filter(|element| !is_live(element, self.now));
            names.extend(all.map(|element| text(element).to_vec()));
        } else if expired > 0 {
            hash.scores.visit(0, self.memory, |element| {
                names.push(member(element).to_vec());
                names.len() < expired.min(SLICE_ELEMENTS / 2)
            });
            self.collection.swept = self.collection.swept.max(self.now);
        }
        names.iter().for_each(|name| _ = self.remove_field(name));
        self.reply.integer(names.len() as i64);
        Ok(())
    }

    /// Stores fields in [dump form](Collection::visit_packed): a repeated name carries a deadline.
    pub(crate) fn load_fields(&mut self) -> Outcome {
        let added = self.for_arguments(|run| {
            let field = run.argument()?;
            let value = run.argument()?;
            let mut rest = run.arguments;
            let mut deadline = None;
            if rest.next() == Some(field) {
                let bytes = rest.next().ok_or(SYNTAX)?.try_into().map_err(|_| NOT_AN_INTEGER)?;
                run.arguments = rest;
                deadline = Some(read_deadline(bytes));
            }
            run.put_field(field, value, deadline)
        })?;
        self.reply.integer(added);
        Ok(())
    }
}
