//! Elements by chance, and all of them in steps.

use std::collections::BTreeSet;

use crate::hashes::value;
use crate::layout::{score, string};
use crate::memory::Memory;
use crate::run::{NOT_AN_INTEGER, Outcome, Refusal, Run, SYNTAX, answer_text};
use crate::scores::written;
use crate::sorted_sets::member;
use ringlane_types::ValueType;
use ringlane_types::call::integer;
use ringlane_types::data::DataWriter;
use ringlane_types::glob::Pattern;

/// Most elements of one step of a scan, whatever its `COUNT` is.
const SCANNED_MAX: usize = 2048;

impl<M: Memory> Run<'_, '_, M> {
    /// SRANDMEMBER, HRANDFIELD, ZRANDMEMBER.
    pub(crate) fn sample(&mut self) -> Outcome {
        let members = self.collection.count();
        let Some(wanted) = self.arguments.next() else {
            if members == 0 {
                self.answer.null();
                return Ok(());
            }
            let index = self.random(members);
            self.show_at(index, false);
            return Ok(());
        };
        let wanted = integer(wanted).ok_or(NOT_AN_INTEGER)?;
        let with_more = match (self.option().as_deref(), self.collection.value_type) {
            (None, _) => false,
            (Some(b"WITHVALUES"), ValueType::Hash)
            | (Some(b"WITHSCORES"), ValueType::SortedSet) => true,
            _ => return Err(SYNTAX),
        };
        if wanted < -i64::MAX / 2 {
            return Err("ERR value is out of range");
        }
        if members == 0 {
            self.answer.list(0);
        } else if wanted < 0 {
            self.context.check_count(wanted.unsigned_abs() as usize)?;
            let drawn: Vec<usize> =
                (0..wanted.unsigned_abs()).map(|_| self.random(members)).collect();
            self.answer.list(drawn.len());
            self.show_each(&drawn, with_more);
        } else {
            let chosen = self.different(members, wanted as usize)?;
            self.answer.list(chosen.len());
            self.show_each(&chosen, with_more);
        }
        Ok(())
    }

    /// So many different numbers below `bound`, or all, in order (Floyd's algorithm).
    pub(crate) fn different(&mut self, bound: usize, count: usize) -> Result<Vec<usize>, Refusal> {
        self.context.check_count(count.min(bound))?;
        if count >= bound {
            return Ok((0..bound).collect());
        }
        let mut chosen = BTreeSet::new();
        for last in bound - count..bound {
            let drawn = self.random(last + 1);
            if !chosen.insert(drawn) {
                chosen.insert(last);
            }
        }
        Ok(chosen.into_iter().collect())
    }

    /// Answers with the elements of these numbers, in this order.
    pub(crate) fn show_each(&mut self, indexes: &[usize], with_more: bool) {
        /// Elements that are passed by in the time that it takes to look for one.
        const PASSED: usize = 64;
        let is_large = self.collection.bytes() > self.context.answer_bytes_max;
        if is_large || indexes.len() < 2 || indexes.len() * PASSED < self.collection.count() {
            return indexes.iter().for_each(|index| self.show_at(*index, with_more));
        }
        // All of them are met on one way through the collection.
        let mut order: Vec<usize> = (0..indexes.len()).collect();
        order.sort_unstable_by_key(|at| indexes[*at]);
        let (mut copies, mut found) = (Vec::new(), vec![0..0; indexes.len()]);
        let (mut next, mut passed) = (order.iter().copied().peekable(), 0);
        self.collection.elements.visit(0, self.memory, |element| {
            let start = copies.len();
            while let Some(at) = next.next_if(|at| indexes[*at] == passed) {
                if copies.len() == start {
                    copies.extend_from_slice(element);
                }
                found[at] = start..copies.len();
            }
            passed += 1;
            next.peek().is_some()
        });
        for range in found {
            if !self.answer_fits() {
                break;
            }
            show(&mut self.answer, self.collection.value_type, &copies[range], with_more);
        }
    }

    /// Answers with an element; `with_more` with its value or score, too.
    fn show_at(&mut self, index: usize, with_more: bool) {
        if !self.answer_fits() {
            return;
        }
        let (answer, value_type) = (&mut self.answer, self.collection.value_type);
        self.collection.elements.visit(index, self.memory, |element| {
            show(answer, value_type, element, with_more);
            false
        });
    }

    /// HSCAN, SSCAN, ZSCAN.
    pub(crate) fn scan(&mut self) -> Outcome {
        let cursor = std::str::from_utf8(self.argument()?).ok().and_then(|text| text.parse().ok());
        let cursor: u64 = cursor.ok_or("ERR invalid cursor")?;
        let value_type = self.collection.value_type;
        let (mut pattern, mut count, mut with_more) = (None, 10, value_type != ValueType::Set);
        while let Some(option) = self.option() {
            match &option[..] {
                b"MATCH" => {
                    let text = self.argument()?;
                    pattern = Some(Pattern::new(text).ok_or("ERR the pattern is too complex")?);
                }
                b"COUNT" => {
                    count =
                        usize::try_from(self.integer()?).ok().filter(|n| *n > 0).ok_or(SYNTAX)?;
                }
                b"NOVALUES" if value_type == ValueType::Hash => with_more = false,
                b"NOSCORES" if value_type == ValueType::SortedSet => with_more = false,
                _ => return Err(SYNTAX),
            }
        }
        let (mut found, mut shown) = (Vec::new(), 0);
        let mut answer = DataWriter(&mut found);
        let mut show = |name: &[u8], more: &mut dyn FnMut(&mut DataWriter<'_>)| {
            if pattern.as_ref().is_none_or(|pattern| pattern.matches(name)) {
                answer.bytes(name);
                shown += 1;
                if with_more {
                    more(&mut answer);
                    shown += 1;
                }
            }
        };
        let Self { collection, memory, context, .. } = self;
        // Short elements grow in an answer, and the last block may be a long one.
        let step = (count.min(SCANNED_MAX), context.answer_bytes_max / 16, context.seed);
        let is_ranking = value_type == ValueType::SortedSet;
        let next = if is_ranking && collection.elements.is_packed() {
            collection.elements.scan(cursor, step, *memory, |element| {
                show(member(element), &mut |answer| {
                    answer.bytes(written(score(element)).as_bytes())
                });
            })
        } else {
            let elements = if is_ranking { &collection.scores } else { &collection.elements };
            elements.scan(cursor, step, *memory, |element| {
                let (start, end) = string(element);
                show(&element[start..end], &mut |answer| {
                    if is_ranking {
                        answer.bytes(written(score(&element[end..])).as_bytes());
                    } else {
                        answer.bytes(value(element));
                    }
                });
            })
        };
        self.answer.list(2);
        self.answer.bytes(itoa::Buffer::new().format(next).as_bytes());
        self.answer.list(shown);
        self.answer.0.extend_from_slice(&found);
        Ok(())
    }
}

fn show(answer: &mut DataWriter<'_>, value_type: ValueType, element: &[u8], with_more: bool) {
    if with_more {
        answer.list(2);
    }
    if value_type == ValueType::SortedSet {
        answer.bytes(member(element));
        if with_more {
            answer.double(&written(score(element)));
        }
    } else {
        answer_text(answer, element);
        if with_more {
            answer.bytes(value(element));
        }
    }
}
