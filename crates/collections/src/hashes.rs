//! Hash commands (HSET, HGET, HDEL, HGETALL and others).

use crate::command_context::{CommandContext, NOT_AN_INTEGER, Outcome, Refusal};
use crate::layout::{deadline, is_live, push_string, push_value, text, value, value_bytes};
use crate::long_reply::Shown;
use crate::memory::{Memory, NoMemory};
use crate::sequence::Growth;
use ringlane_functions::sum_of_decimals;
use ringlane_types::ValueType;
use ringlane_types::call::integer;

pub(crate) mod deadlines;
pub(crate) mod field_options;

impl<M: Memory> CommandContext<'_, '_, M> {
    /// The element of a field, unless that is missing or has expired.
    pub(crate) fn live_field(&self, field: &[u8]) -> Option<&[u8]> {
        let hash = &self.collection.elements;
        let found = hash.find(field, self.context.seed, self.memory)?;
        Some(hash.get(&found, self.memory)).filter(|element| is_live(element, self.now))
    }

    /// Like `live_field`, but it may return only the [head](crate::layout::has_head) of the element.
    pub(crate) fn live_head(&self, field: &[u8]) -> Option<&[u8]> {
        let hash = &self.collection.elements;
        let found = hash.find(field, self.context.seed, self.memory)?;
        Some(hash.head(&found, self.memory)).filter(|element| is_live(element, self.now))
    }

    /// Stores a field that expires at `until`, or never. Returns whether it is new.
    pub(crate) fn put_field(
        &mut self,
        field: &[u8],
        new: &[u8],
        until: Option<u64>,
    ) -> Result<bool, Refusal> {
        self.check(field).and(self.check(new))?;
        self.element.clear();
        push_string(&mut self.element, field);
        push_value(&mut self.element, new, until);
        let (hash, seed) = (&self.collection.elements, self.context.seed);
        let mut found = hash.find(field, seed, self.memory);
        let old = found.as_ref().map(|found| hash.get(found, self.memory));
        let is_new = !old.is_some_and(|old| is_live(old, self.now));
        let before = old.and_then(deadline);
        let mut limits = self.context.thresholds.order_limits(ValueType::Hash);
        if self.progress.is_bulk {
            limits.count_max = 0;
        }
        let growth = Growth {
            count: hash.count() + usize::from(old.is_none()),
            limits,
            bytes: self.element.len().saturating_sub(old.map_or(0, <[u8]>::len)),
        };
        let longest = field.len().max(new.len());
        let stays_packed = hash.stays_packed(growth.bytes)
            && self.context.thresholds.allow(ValueType::Hash, growth.count, longest);
        if !stays_packed {
            if hash.is_packed() {
                // Elements keep their positions.
                self.spread_hash()?;
            }
            let hash = &mut self.collection.elements;
            if hash.prepare_growth(growth, seed, self.memory)? {
                found = hash.find(field, seed, self.memory);
            }
        }
        let relists = until != before && !self.collection.is_packed();
        if relists && let Some(deadline) = until {
            self.collection.list_deadline(field, deadline, self.memory)?;
        }
        let hash = &mut self.collection.elements;
        let outcome = match &found {
            Some(found) => hash.replace(found, &self.element, seed, self.memory),
            None => hash.insert_hashed(&self.element, seed, self.memory),
        };
        hash.is_timed |= until.is_some();
        if relists && let Some(deadline) = if outcome.is_ok() { before } else { until } {
            self.collection.unlist_deadline(field, deadline, self.memory);
        }
        outcome?;
        self.has_changed = true;
        Ok(is_new)
    }

    /// Moves a packed hash into blocks, and builds its deadline index.
    fn spread_hash(&mut self) -> Result<(), NoMemory> {
        let (hash, memory) = (&mut *self.collection, &mut *self.memory);
        let timed = |element| Some((deadline(element)?, text(element).to_vec()));
        let timed: Vec<_> = hash.elements.packed_elements().filter_map(timed).collect();
        (timed.iter().try_for_each(|(at, field)| hash.list_deadline(field, *at, memory)))
            .and_then(|()| hash.elements.spread(memory))
            .inspect_err(|_| hash.scores.clear(memory))
    }

    /// Removes a field. Returns whether there was one that had not expired.
    pub(crate) fn remove_field(&mut self, field: &[u8]) -> bool {
        let hash = &self.collection.elements;
        let Some(found) = hash.find(field, self.context.seed, self.memory) else { return false };
        let element = hash.get(&found, self.memory);
        let was_live = is_live(element, self.now);
        if let Some(deadline) = deadline(element).filter(|_| !hash.is_packed()) {
            self.collection.unlist_deadline(field, deadline, self.memory);
        }
        self.collection.elements.remove(&found, self.memory);
        self.has_changed = true;
        was_live
    }

    /// HDEL.
    pub(crate) fn remove_fields(&mut self) -> Outcome {
        let removed = self.for_arguments(|run| {
            let field = run.argument()?;
            // The outcome must not depend on whether expired fields were swept yet.
            let is_hidden = run.collection.is_timed() && run.live_head(field).is_none();
            Ok(!is_hidden && run.remove_field(field))
        })?;
        self.reply.integer(removed);
        Ok(())
    }

    /// HSET, HMSET.
    pub(crate) fn set_fields(&mut self, says_only_ok: bool) -> Outcome {
        let words = if self.is_resumed() { 0 } else { self.arguments.count() };
        if !words.is_multiple_of(2) {
            return Err(match says_only_ok {
                true => "ERR wrong number of arguments for 'hmset' command",
                false => "ERR wrong number of arguments for 'hset' command",
            });
        }
        // A block that grew only to be divided would pass through many size classes. In a full
        // shard, each of them can take a page from keys that are in use.
        self.progress.is_bulk |= words / 2 > self.context.thresholds.hash_entries as usize;
        self.check_arguments()?;
        let added = self.for_arguments(|run| {
            let (field, value) = (run.argument()?, run.argument()?);
            run.put_field(field, value, None)
        })?;
        if says_only_ok {
            self.reply.word("OK");
        } else {
            self.reply.integer(added);
        }
        Ok(())
    }

    /// HSETNX.
    pub(crate) fn set_new_field(&mut self) -> Outcome {
        let (field, value) = (self.argument()?, self.argument()?);
        let is_new = self.live_head(field).is_none() && self.put_field(field, value, None)?;
        self.reply.integer(is_new.into());
        Ok(())
    }

    /// HGET.
    pub(crate) fn field(&mut self) -> Outcome {
        let field = self.argument()?;
        let hash = &self.collection.elements;
        let found = hash.find(field, self.context.seed, self.memory);
        match found.map(|found| hash.get(&found, self.memory)) {
            Some(element) if is_live(element, self.now) => self.reply.bytes(value(element)),
            _ => self.reply.null(),
        }
        Ok(())
    }

    /// HEXISTS.
    pub(crate) fn has_field(&mut self) -> Outcome {
        let field = self.argument()?;
        let is_there = self.live_head(field).is_some();
        self.reply.integer(is_there.into());
        Ok(())
    }

    /// HGETALL, HKEYS, HVALS.
    pub(crate) fn whole_hash(&mut self, name: bool, value: bool) -> Outcome {
        let count = self.collection.live_count(self.now, self.memory);
        if name && value {
            self.reply.map(count);
        } else {
            self.reply.list(count);
        }
        let shown = Shown::Field { name, value, now: self.now };
        self.list_elements(0..self.collection.count(), false, shown)
    }

    /// HSTRLEN.
    pub(crate) fn field_bytes(&mut self) -> Outcome {
        let field = self.argument()?;
        let bytes = self.live_head(field).map_or(0, value_bytes);
        self.reply.integer(bytes as i64);
        Ok(())
    }

    /// Returns the value of a field to increment (0 if missing), and the deadline to keep.
    fn summand(&self, field: &[u8]) -> (&[u8], Option<u64>) {
        self.live_field(field).map_or((b"0", None), |element| (value(element), deadline(element)))
    }

    /// HINCRBY.
    pub(crate) fn add_to_field(&mut self) -> Outcome {
        let (field, number) = (self.argument()?, self.argument()?);
        let number = integer(number).ok_or(NOT_AN_INTEGER)?;
        let (present, deadline) = self.summand(field);
        let present = integer(present).ok_or("ERR hash value is not an integer")?;
        let sum = present.checked_add(number).ok_or("ERR increment or decrement would overflow")?;
        self.put_field(field, itoa::Buffer::new().format(sum).as_bytes(), deadline)?;
        self.reply.integer(sum);
        Ok(())
    }

    /// HINCRBYFLOAT.
    pub(crate) fn add_decimal_to_field(&mut self) -> Outcome {
        let (field, number) = (self.argument()?, self.argument()?);
        (sum_of_decimals(b"0", number).ok_or("ERR value is not a valid float")?)
            .ok_or("ERR value is NaN or Infinity")?;
        let (present, deadline) = self.summand(field);
        let sum = sum_of_decimals(present, number).ok_or("ERR hash value is not a float")?;
        let sum = sum.ok_or("ERR increment would produce NaN or Infinity")?;
        self.put_field(field, sum.as_bytes(), deadline)?;
        self.reply.bytes(sum.as_bytes());
        Ok(())
    }
}
