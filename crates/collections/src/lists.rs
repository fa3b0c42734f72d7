//! Commands on lists.

use crate::layout::{push_listed, text};
use crate::limits::Search;
use crate::memory::Memory;
use crate::options::{position, positions};
use crate::run::{NOT_AN_INTEGER, Outcome, Run, SYNTAX, answer_text};
use ringlane_types::call::integer;

impl<M: Memory> Run<'_, '_, M> {
    fn prepare_listed(&mut self, value: &[u8]) -> Outcome {
        self.check(value)?;
        self.element.clear();
        push_listed(&mut self.element, value);
        Ok(())
    }

    /// LPUSH, RPUSH, LPUSHX, RPUSHX.
    pub(crate) fn push(&mut self, to_front: bool, only_if_there: bool) -> Outcome {
        self.check_arguments()?;
        while let Some(value) = self.arguments.next() {
            if only_if_there && self.is_empty() {
                break;
            }
            self.prepare_listed(value)?;
            let list = &mut self.collection.elements;
            let cursor = if to_front { list.start() } else { list.end() };
            list.insert(cursor, &self.element, self.memory)?;
            self.has_changed = true;
        }
        self.count()
    }

    /// LPOP, RPOP.
    pub(crate) fn pop(&mut self, from_front: bool) -> Outcome {
        let wanted = self.wanted()?;
        if self.arguments.next().is_some() {
            return Err(match from_front {
                true => "ERR wrong number of arguments for 'lpop' command",
                false => "ERR wrong number of arguments for 'rpop' command",
            });
        }
        let length = self.collection.count();
        if length == 0 {
            self.answer.null();
            return Ok(());
        }
        let count = wanted.unwrap_or(1).min(length);
        if wanted.is_some() {
            self.answer.list(count);
        }
        let (list, answer, mut left) = (&mut self.collection.elements, &mut self.answer, count);
        let mut show = |element: &[u8]| {
            answer_text(answer, element);
            left -= 1;
            left > 0 && self.context.fits(answer)
        };
        match (count, from_front) {
            (0, _) => return Ok(()),
            (_, true) => list.visit(0, self.memory, &mut show),
            (_, false) => list.visit_back(length - 1, self.memory, &mut show),
        }
        if !self.may_remove_answered() {
            return Ok(());
        }
        let first = if from_front { 0 } else { length - count };
        self.collection.elements.remove_range(first, count, self.memory);
        self.has_changed = true;
        Ok(())
    }

    /// LINDEX.
    pub(crate) fn element_at(&mut self) -> Outcome {
        let index = self.integer()?;
        let Some(index) = position(index, self.collection.count()) else {
            self.answer.null();
            return Ok(());
        };
        let answer = &mut self.answer;
        self.collection.elements.visit(index, self.memory, |element| {
            answer_text(answer, element);
            false
        });
        Ok(())
    }

    /// LRANGE.
    pub(crate) fn list_range(&mut self) -> Outcome {
        let (first, last) = (self.integer()?, self.integer()?);
        let range = positions(first, last, self.collection.count());
        self.answer.list(range.len());
        let (answer, mut left) = (&mut self.answer, range.len());
        if left > 0 {
            self.collection.elements.visit(range.start, self.memory, |element| {
                answer_text(answer, element);
                left -= 1;
                left > 0 && self.context.fits(answer)
            });
        }
        Ok(())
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
        self.answer.word("OK");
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
        let list = &mut self.collection.elements;
        let mut search = Search::new(self.context);
        let (mut index, mut is_found) = (0, false);
        list.visit(0, self.memory, |element| {
            is_found = text(element) == pivot;
            index += usize::from(!is_found);
            !is_found && search.passes(element.len())
        });
        search.end()?;
        if !is_found {
            self.answer.integer(if list.count() == 0 { 0 } else { -1 });
            return Ok(());
        }
        self.prepare_listed(value)?;
        let list = &mut self.collection.elements;
        list.insert(list.seek(index + behind, self.memory), &self.element, self.memory)?;
        self.has_changed = true;
        self.count()
    }

    /// LREM.
    pub(crate) fn remove_equal(&mut self) -> Outcome {
        let (count, value) = (self.integer()?, self.argument()?);
        let list = &mut self.collection.elements;
        let most = if count == 0 { usize::MAX } else { count.unsigned_abs() as usize };
        let mut search = Search::new(self.context);
        let (mut found, mut index) = (Vec::new(), 0);
        let mut look = |element: &[u8]| {
            if text(element) == value {
                found.push(index);
            }
            index += 1;
            found.len() < most && search.passes(element.len())
        };
        if count >= 0 {
            list.visit(0, self.memory, &mut look);
        } else if list.count() > 0 {
            list.visit_back(list.count() - 1, self.memory, &mut look);
            let last = list.count() - 1;
            found.iter_mut().for_each(|index| *index = last - *index);
            found.reverse();
        }
        search.end()?;
        self.context.check_count(found.len())?;
        for index in found.iter().rev() {
            list.remove_range(*index, 1, self.memory);
        }
        self.has_changed = !found.is_empty();
        self.answer.integer(found.len() as i64);
        Ok(())
    }

    /// LTRIM.
    pub(crate) fn trim(&mut self) -> Outcome {
        let (first, last) = (self.integer()?, self.integer()?);
        let count = self.collection.count();
        let range = positions(first, last, count);
        // Blocks are removed as a whole.
        self.context
            .check_count((count - range.len()) * self.collection.block_count() / count.max(1))?;
        let list = &mut self.collection.elements;
        list.remove_range(range.end, count - range.end, self.memory);
        list.remove_range(0, range.start, self.memory);
        self.has_changed = range.len() < count;
        self.answer.word("OK");
        Ok(())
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
        if rank == 0 {
            return Err(
                "ERR RANK can't be zero: use 1 to start from the first match, 2 from the second \
                        ... or use negative to start from the end of the list",
            );
        }
        let list = &self.collection.elements;
        let mut search = Search::new(self.context);
        let (mut found, mut seen, mut to_skip) = (Vec::new(), 0, rank.unsigned_abs() - 1);
        let mut look = |element: &[u8]| {
            if text(element) == value {
                if to_skip == 0 {
                    found.push(seen);
                } else {
                    to_skip -= 1;
                }
            }
            seen += 1;
            seen < most && found.len() < wanted.unwrap_or(1) && search.passes(element.len())
        };
        let last = list.count().saturating_sub(1);
        if rank > 0 {
            list.visit(0, self.memory, &mut look);
        } else {
            list.visit_back(last, self.memory, &mut look);
            found.iter_mut().for_each(|index| *index = last - *index);
        }
        search.end()?;
        match (wanted, found.first()) {
            (None, None) => self.answer.null(),
            (None, Some(index)) => self.answer.integer(*index as i64),
            (Some(_), _) => {
                self.answer.list(found.len());
                found.iter().for_each(|index| self.answer.integer(*index as i64));
            }
        }
        Ok(())
    }
}
