//! List commands (LPUSH, LPOP, LRANGE, LINSERT, LTRIM and others).

use crate::command_context::{
    CommandContext, NOT_AN_INTEGER, OUT_OF_RANGE, Outcome, SYNTAX, reply_text,
};
use crate::layout::{has_text, push_listed, string};
use crate::long_reply::Shown;
use crate::memory::Memory;
use crate::options::{position, positions};
use crate::progress::{PAUSED, Pace, Removal, SLICE_ELEMENTS};
use crate::sequence::Reading;
use ringlane_types::ValueType;
use ringlane_types::call::integer;

/// Number of elements that LREM can scan in the time of one removal.
const PASSED_AT_ONCE: usize = 16;

impl<M: Memory> CommandContext<'_, '_, M> {
    pub(crate) fn prepare_listed(&mut self, value: &[u8]) -> Outcome {
        self.check(value)?;
        self.element.clear();
        push_listed(&mut self.element, value);
        Ok(())
    }

    /// Moves a packed list into blocks if `more` new elements would exceed its threshold.
    fn make_way(&mut self, more: usize) -> Outcome {
        let list = &mut self.collection.elements;
        if list.is_packed()
            && !self.context.thresholds.allow(ValueType::List, list.count() + more, 0)
        {
            list.spread(self.memory)?;
        }
        Ok(())
    }

    /// LPUSH, RPUSH, LPUSHX, RPUSHX.
    pub(crate) fn push(&mut self, to_front: bool, only_if_there: bool) -> Outcome {
        self.check_arguments()?;
        if only_if_there && self.is_empty() {
            return self.count();
        }
        if self.collection.is_packed() && self.context.thresholds.list_size >= 0 {
            self.make_way(self.arguments.count())?;
        }
        self.for_arguments(|run| {
            let value = run.argument()?;
            run.prepare_listed(value)?;
            let (list, pushed) = (&mut run.collection.elements, run.progress.tally);
            let cursor = if to_front { list.start() } else { list.end() };
            let outcome = list
                .insert_first_of(cursor, &run.element, run.arguments, run.memory)
                .inspect_err(|_| {
                    // All or none: a client that tries again must not push some of them twice.
                    list.remove_range(
                        if to_front { 0 } else { list.count() - pushed },
                        pushed,
                        run.memory,
                    );
                });
            run.has_changed |= outcome.is_ok() || pushed > 0;
            outcome?;
            Ok(true)
        })?;
        self.count()
    }

    /// LPOP, RPOP.
    pub(crate) fn pop(&mut self, from_front: bool) -> Outcome {
        let wanted = if self.arguments.0.is_empty() { None } else { self.wanted()? };
        if !self.arguments.0.is_empty() {
            return Err(match from_front {
                true => "ERR wrong number of arguments for 'lpop' command",
                false => "ERR wrong number of arguments for 'rpop' command",
            });
        }
        let length = self.collection.count();
        if length == 0 {
            self.reply.null();
            return Ok(());
        }
        if wanted.is_none() && self.collection.is_packed() {
            let list = &self.collection.elements;
            let found = list.find_packed_end(from_front);
            reply_text(&mut self.reply, list.get(&found, self.memory));
            if self.may_remove_replied() {
                self.collection.elements.remove(&found, self.memory);
                self.has_changed = true;
            }
            return Ok(());
        }
        let count = wanted.unwrap_or(1).min(length);
        if wanted.is_some() {
            self.reply.list(count);
        }
        let first = if from_front { 0 } else { length - count };
        self.reply_range(first..first + count, !from_front, reply_text)?;
        if count == 0 || !self.may_remove_replied() {
            return Ok(());
        }
        self.collection.elements.remove_range(first, count, self.memory);
        self.has_changed = true;
        Ok(())
    }

    /// LINDEX.
    pub(crate) fn element_at(&mut self) -> Outcome {
        let index = if self.is_empty() { 0 } else { self.integer()? };
        let Some(index) = position(index, self.collection.count()) else {
            self.reply.null();
            return Ok(());
        };
        let reply = &mut self.reply;
        self.collection.elements.visit(index, self.memory, |element| {
            reply_text(reply, element);
            false
        });
        Ok(())
    }

    /// LRANGE.
    pub(crate) fn list_range(&mut self) -> Outcome {
        let (first, last) = (self.integer()?, self.integer()?);
        let range = positions(first, last, self.collection.count());
        self.reply.list(range.len());
        self.list_elements(range, false, Shown::Text)
    }

    /// LSET.
    pub(crate) fn set_element(&mut self) -> Outcome {
        let (index, value) = (self.argument()?, self.argument()?);
        if self.is_empty() {
            return Err("ERR no such key");
        }
        let index = integer(index).ok_or(NOT_AN_INTEGER)?;
        let index = position(index, self.collection.count()).ok_or("ERR index out of range")?;
        self.prepare_listed(value)?;
        let list = &mut self.collection.elements;
        list.insert(list.seek(index, self.memory), &self.element, self.memory)?;
        list.remove_range(index + 1, 1, self.memory);
        self.has_changed = true;
        self.reply.word("OK");
        Ok(())
    }

    /// LINSERT.
    pub(crate) fn insert_beside(&mut self) -> Outcome {
        let side = self.option().unwrap_or_default();
        let (pivot, value) = (self.argument()?, self.argument()?);
        let behind = match &side[..] {
            b"BEFORE" => 0,
            b"AFTER" => 1,
            _ => return Err(SYNTAX),
        };
        self.check(value)?;
        let mut found = None;
        let reading = Reading::OfLength(pivot.len());
        self.for_range(0..self.collection.count(), false, reading, |index, element, _, _| {
            found = has_text(element, pivot).then_some(index);
            found.is_none()
        })?;
        let Some(index) = found else {
            self.reply.integer(if self.is_empty() { 0 } else { -1 });
            return Ok(());
        };
        self.prepare_listed(value).and_then(|()| self.make_way(1))?;
        let list = &mut self.collection.elements;
        list.insert(list.seek(index + behind, self.memory), &self.element, self.memory)?;
        self.has_changed = true;
        self.count()
    }

    /// LREM.
    pub(crate) fn remove_equal(&mut self) -> Outcome {
        let (count, value) = (self.integer()?, self.argument()?);
        if count == i64::MIN {
            return Err(OUT_OF_RANGE);
        }
        let most = if count == 0 { usize::MAX } else { count.unsigned_abs() as usize };
        if self.context.pace != Pace::IfShort && !self.context.is_bounded {
            return self.remove_while_searching(value, most, count < 0);
        }
        let reading = Reading::OfLength(value.len());
        self.for_range(
            0..self.collection.count(),
            count < 0,
            reading,
            |index, element, _, progress| {
                if has_text(element, value) {
                    progress.indexes.push(index);
                }
                progress.indexes.len() < most
            },
        )?;
        self.context.check_removed(self.progress.indexes.len())?;
        self.reply.integer(self.progress.indexes.len() as i64);
        if count < 0 {
            self.progress.indexes.reverse();
        }
        self.remove(Removal::Found)
    }

    /// LREM that removes matches as it finds them. `position` counts the elements scanned and kept.
    fn remove_while_searching(&mut self, value: &[u8], most: usize, from_end: bool) -> Outcome {
        while self.progress.tally < most && self.progress.position < self.collection.count() {
            let (list, left) = (&mut self.collection.elements, self.progress.position);
            let index = |left| if from_end { list.count() - 1 - left } else { left };
            let (mut passed, mut bytes, mut is_found) = (0, 0, false);
            let look = |element: &[u8]| {
                is_found = has_text(element, value);
                passed += usize::from(!is_found);
                let (start, end) = string(element);
                bytes += end.min(element.len()) - start;
                !is_found && passed < SLICE_ELEMENTS && bytes < 16 << 10
            };
            let reading = Reading::OfLength(value.len());
            match from_end {
                true => list.visit_back(reading, index(left), self.memory, look),
                false => list.visit_for(reading, index(left), self.memory, look),
            }
            self.progress.position += passed;
            if is_found {
                list.remove_range(index(left + passed), 1, self.memory);
                self.progress.tally += 1;
                self.has_changed = true;
            }
            if self.spend(1 + passed / PASSED_AT_ONCE, bytes) && !self.is_empty() {
                return Err(PAUSED);
            }
        }
        self.reply.integer(self.progress.tally as i64);
        Ok(())
    }

    /// LTRIM.
    pub(crate) fn trim(&mut self) -> Outcome {
        let (first, last) = (self.integer()?, self.integer()?);
        let count = self.collection.count();
        let range = positions(first, last, count);
        // Blocks are removed as a whole.
        let blocks = (count - range.len()) * self.collection.block_count() / count.max(1);
        self.context.check_removed(blocks).and(self.expect(blocks))?;
        self.reply.word("OK");
        self.remove(Removal::Ends { front: range.start, back: count - range.end })
    }

    /// LPOS.
    pub(crate) fn positions(&mut self) -> Outcome {
        let value = self.argument()?;
        let (mut rank, mut wanted, mut most) = (1, None, usize::MAX);
        while let Some(option) = self.option() {
            let number = self.arguments.next().ok_or(SYNTAX)?;
            let number = || integer(number).ok_or(NOT_AN_INTEGER);
            match &option[..] {
                b"RANK" => rank = number()?,
                b"COUNT" => {
                    let count =
                        usize::try_from(number()?).map_err(|_| "ERR COUNT can't be negative")?;
                    wanted = Some(if count == 0 { usize::MAX } else { count });
                }
                b"MAXLEN" => {
                    most =
                        usize::try_from(number()?).map_err(|_| "ERR MAXLEN can't be negative")?;
                    most = if most == 0 { usize::MAX } else { most };
                }
                _ => return Err(SYNTAX),
            }
        }
        if rank == i64::MIN {
            return Err(OUT_OF_RANGE);
        }
        if rank == 0 {
            return Err(
                "ERR RANK can't be zero: use 1 to start from the first match, 2 from the second \
                        ... or use negative to start from the end of the list",
            );
        }
        let (length, most) = (self.collection.count(), most.min(self.collection.count()));
        let range = if rank > 0 { 0..most } else { length - most..length };
        // More positions would not fit in a reply.
        let enough = wanted.unwrap_or(1).min(self.context.reply_bytes_max / 4 + 1);
        self.for_range(
            range,
            rank < 0,
            Reading::OfLength(value.len()),
            |index, element, _, progress| {
                if has_text(element, value) {
                    progress.tally += 1;
                    if progress.tally as u64 >= rank.unsigned_abs() {
                        progress.indexes.push(index);
                    }
                }
                progress.indexes.len() < enough
            },
        )?;
        let found = &self.progress.indexes;
        match (wanted, found.first()) {
            (None, None) => self.reply.null(),
            (None, Some(index)) => self.reply.integer(*index as i64),
            (Some(_), _) => {
                self.reply.list(found.len());
                found.iter().for_each(|index| self.reply.integer(*index as i64));
            }
        }
        Ok(())
    }
}
