//! Argument checks and table helpers for the Lua libraries that are written in Rust.

use std::borrow::Cow;

use crate::lua::{Fallible, Lua, Raised, Slot, Type};
use crate::numbers;

/// The error for an argument.
pub(super) fn bad(slot: Slot, why: &str) -> Raised {
    Raised::Argument(slot, why.into())
}

impl Lua<'_> {
    /// Whether an argument is absent or nil.
    pub(super) fn lacks(&self, slot: Slot) -> bool {
        slot > self.arguments() || self.type_of(slot) == Type::Nil
    }

    pub(super) fn float(&self, slot: Slot) -> Fallible<f64> {
        let number = if slot > self.arguments() { None } else { self.number(slot) };
        number.ok_or_else(|| self.mismatch(slot, Type::Number))
    }

    /// Returns an argument truncated to an integer, saturating if it is out of range.
    pub(super) fn integer(&self, slot: Slot) -> Fallible<i32> {
        Ok((self.float(slot)? as i32).max(-i32::MAX))
    }

    pub(super) fn integer_or(&self, slot: Slot, default: i32) -> Fallible<i32> {
        if self.lacks(slot) { Ok(default) } else { self.integer(slot) }
    }

    pub(super) fn table(&self, slot: Slot) -> Fallible<Slot> {
        let is_table = !self.lacks(slot) && self.type_of(slot) == Type::Table;
        if is_table { Ok(slot) } else { Err(self.mismatch(slot, Type::Table)) }
    }

    /// Returns a string, or a number converted to a string.
    pub(crate) fn printed(&self, slot: Slot) -> Option<Cow<'_, [u8]>> {
        let number = || self.number(slot).map(|number| numbers::as_lua(number).into_bytes().into());
        self.bytes(slot).map(Cow::Borrowed).or_else(number)
    }

    pub(crate) fn count_pairs(&mut self, table: Slot) -> Fallible<usize> {
        let mut count = 0;
        self.for_each(table, |_, _, _| {
            count += 1;
            Ok(())
        })?;
        Ok(count)
    }

    /// Returns a table's number of keys, and the largest key if all are positive integers.
    pub(super) fn shape(&mut self, table: Slot) -> Fallible<(usize, Option<usize>)> {
        let (mut count, mut last) = (0, Some(0));
        self.for_each(table, |lua, key, _| {
            let number = if lua.type_of(key) == Type::Number { lua.number(key) } else { None };
            let index =
                number.and_then(numbers::whole).filter(|it| (1..=i32::MAX.into()).contains(it));
            last = last.zip(index).map(|(last, index)| last.max(index as usize));
            count += 1;
            Ok(())
        })?;
        Ok((count, last))
    }

    /// Returns a string as the only result.
    pub(super) fn give_bytes(&mut self, bytes: &[u8]) -> Fallible<Slot> {
        self.push_bytes(bytes).map(|_| 1)
    }

    /// Returns a number as the only result.
    pub(super) fn give_number(&mut self, number: impl Into<f64>) -> Fallible<Slot> {
        self.push_number(number.into()).map(|_| 1)
    }
}
