//! Commands on hashes.

use crate::layout::{string, text};
use crate::memory::Memory;
use crate::run::{NOT_AN_INTEGER, Outcome, Refusal, Run, answer_text};
use ringlane_functions::sum_of_decimals;
use ringlane_types::call::integer;

/// The value of a field.
pub(crate) fn value(element: &[u8]) -> &[u8] {
    text(&element[string(element).1..])
}

impl<M: Memory> Run<'_, '_, M> {
    /// The value of a field, if it has one.
    fn value_of(&self, field: &[u8]) -> Option<&[u8]> {
        let hash = &self.collection.elements;
        let found = hash.find(field, self.context.seed, self.memory)?;
        Some(value(hash.get(&found, self.memory)))
    }

    /// Stores a field. Returns whether it is new.
    fn put_field(&mut self, field: &[u8], new: &[u8]) -> Result<bool, Refusal> {
        self.prepare(&[field, new])?;
        let (hash, seed) = (&mut self.collection.elements, self.context.seed);
        let found = hash.find(field, seed, self.memory);
        match &found {
            Some(found) => hash.replace(found, &self.element, seed, self.memory)?,
            None => hash.insert_hashed(&self.element, seed, self.memory)?,
        }
        self.has_changed = true;
        Ok(found.is_none())
    }

    /// HSET, HMSET.
    pub(crate) fn set_fields(&mut self, says_only_ok: bool) -> Outcome {
        if !self.is_resumed() && !self.arguments.count().is_multiple_of(2) {
            return Err(match says_only_ok {
                true => "ERR wrong number of arguments for 'hmset' command",
                false => "ERR wrong number of arguments for 'hset' command",
            });
        }
        self.check_arguments()?;
        let added = self.for_arguments(|run| {
            let (field, value) = (run.argument()?, run.argument()?);
            run.put_field(field, value)
        })?;
        if says_only_ok {
            self.answer.word("OK");
        } else {
            self.answer.integer(added);
        }
        Ok(())
    }

    /// HSETNX.
    pub(crate) fn set_new_field(&mut self) -> Outcome {
        let (field, value) = (self.argument()?, self.argument()?);
        let is_new = self.value_of(field).is_none() && self.put_field(field, value)?;
        self.answer.integer(is_new.into());
        Ok(())
    }

    /// HGET.
    pub(crate) fn field(&mut self) -> Outcome {
        let field = self.argument()?;
        let hash = &self.collection.elements;
        match hash.find(field, self.context.seed, self.memory) {
            Some(found) => self.answer.bytes(value(hash.get(&found, self.memory))),
            None => self.answer.null(),
        }
        Ok(())
    }

    /// HGETALL, HKEYS, HVALS.
    pub(crate) fn whole_hash(&mut self, with_names: bool, with_values: bool) -> Outcome {
        let count = self.collection.count();
        if with_names && with_values {
            self.answer.map(count);
        } else {
            self.answer.list(count);
        }
        self.show_range(0..count, false, |answer, element| {
            if with_names {
                answer_text(answer, element);
            }
            if with_values {
                answer.bytes(value(element));
            }
        })
    }

    /// HSTRLEN.
    pub(crate) fn field_bytes(&mut self) -> Outcome {
        let field = self.argument()?;
        let bytes = self.value_of(field).map_or(0, <[u8]>::len);
        self.answer.integer(bytes as i64);
        Ok(())
    }

    /// HINCRBY.
    pub(crate) fn add_to_field(&mut self) -> Outcome {
        let (field, number) = (self.argument()?, self.argument()?);
        let number = integer(number).ok_or(NOT_AN_INTEGER)?;
        let present = match self.value_of(field) {
            Some(text) => integer(text).ok_or("ERR hash value is not an integer")?,
            None => 0,
        };
        let sum = present.checked_add(number).ok_or("ERR increment or decrement would overflow")?;
        self.put_field(field, itoa::Buffer::new().format(sum).as_bytes())?;
        self.answer.integer(sum);
        Ok(())
    }

    /// HINCRBYFLOAT.
    pub(crate) fn add_decimal_to_field(&mut self) -> Outcome {
        let (field, number) = (self.argument()?, self.argument()?);
        sum_of_decimals(b"0", number).ok_or("ERR value is not a valid float")?;
        let present = self.value_of(field).unwrap_or(b"0");
        let sum = sum_of_decimals(present, number).ok_or("ERR hash value is not a float")?;
        let sum = sum.ok_or("ERR increment would produce NaN or Infinity")?;
        self.put_field(field, sum.as_bytes())?;
        self.answer.bytes(sum.as_bytes());
        Ok(())
    }
}
