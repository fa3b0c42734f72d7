//! XPENDING and XINFO. Of Redis' fields those are left out that describe its tree, or count all entries ever added.

use std::ops::Range;

use super::rows::{Kind, number_of};
use super::{answer_entry, parse_bound};
use crate::memory::Memory;
use crate::run::{NOT_AN_INTEGER, Outcome, Refusal, Run, SYNTAX};
use ringlane_types::call::integer;
use ringlane_types::limit_errors;
use ringlane_types::stream_id::StreamId;

/// Entries, groups, consumers and pending entries that XINFO STREAM FULL shows in all: it is not done in slices.
const SHOWN_MAX: usize = 256;
const TOO_MUCH: Refusal = limit_errors::LONG_STREAM_INFO;

/// The first `most` of a range, which are taken from what may still be shown.
fn some(range: Range<usize>, most: usize, left: &mut usize) -> Result<Range<usize>, Refusal> {
    let count = range.len().min(most);
    *left = left.checked_sub(count).ok_or(TOO_MUCH)?;
    Ok(range.start..range.start + count)
}

impl<M: Memory> Run<'_, '_, M> {
    fn tell_number(&mut self, field: &str, number: i64) {
        self.answer.bytes(field.as_bytes());
        self.answer.integer(number);
    }

    fn tell_text(&mut self, field: &str, text: impl AsRef<[u8]>) {
        self.answer.bytes(field.as_bytes());
        self.answer.bytes(text.as_ref());
    }

    fn tell_list(&mut self, field: &str, count: usize) {
        self.answer.bytes(field.as_bytes());
        self.answer.list(count);
    }

    fn owned_rows(&self, group: &[u8], consumer: &[u8]) -> Range<usize> {
        self.rows_until(Kind::Owned.of(group).named(consumer), StreamId::MAX)
    }

    /// XPENDING.
    pub(super) fn report_pending(&mut self, millis: i64) -> Outcome {
        let (group, _) = self.group()?;
        if self.arguments.0.is_empty() {
            return self.sum_up_pending(group);
        }
        let (mut word, mut idle_min) = (self.argument()?, 0);
        if word.eq_ignore_ascii_case(b"IDLE") {
            (idle_min, word) = (self.integer()?, self.argument()?);
        }
        let (first, last) = (parse_bound(word, false)?, parse_bound(self.argument()?, true)?);
        let most = integer(self.argument()?).ok_or(NOT_AN_INTEGER)?;
        let key = match (self.arguments.next(), self.arguments.next()) {
            (None, _) => Kind::Pending.of(group),
            (Some(consumer), None) => Kind::Owned.of(group).named(consumer),
            _ => return Err(SYNTAX),
        };
        let count = self.walk_rows(self.rows_until(key.at(first), last), |run, row| {
            if run.progress.tally as i64 >= most {
                return usize::MAX;
            }
            let id = run.row_at(row).0.id;
            if let Some(pending) = run.pending(group, id)
                && let idle = millis.saturating_sub(pending.delivered).max(0)
                && idle >= idle_min
            {
                run.progress.tally += 1;
                run.answer.list(4);
                run.tell_text(&id.to_string(), &pending.consumer);
                [idle, pending.deliveries].into_iter().for_each(|it| run.answer.integer(it));
            }
            row + 1
        })?;
        self.answer_before(|answer| answer.list(count));
        Ok(())
    }

    fn sum_up_pending(&mut self, group: &[u8]) -> Outcome {
        let consumers = self.walk_rows(self.rows_of_kind(Kind::Owned, group), |run, row| {
            let consumer = run.row_at(row).0.name.to_vec();
            let owned = run.owned_rows(group, &consumer);
            run.progress.tally += 1;
            run.answer.list(2);
            run.answer.bytes(&consumer);
            run.answer.bytes(owned.len().to_string().as_bytes());
            owned.end
        })?;
        let rows = self.rows_of_kind(Kind::Pending, group);
        let ends =
            [rows.clone().next(), rows.clone().next_back()].map(|row| Some(self.row_at(row?).0.id));
        self.answer_before(|answer| {
            answer.list(4);
            answer.integer(rows.len() as i64);
            for id in ends {
                match id {
                    Some(id) => answer.bytes(id.to_string().as_bytes()),
                    None => answer.null(),
                }
            }
            if consumers == 0 { answer.null() } else { answer.list(consumers) }
        });
        Ok(())
    }

    /// Three fields: how far a group has read.
    fn tell_position(&mut self, group: &[u8]) {
        let last = self.last_delivered(group).unwrap_or_default();
        self.tell_text("last-delivered-id", last.to_string());
        self.answer.bytes(b"entries-read");
        self.answer.null();
        self.tell_number(
            "lag",
            (self.collection.count() - self.first_entry_not(|id| id <= last)) as i64,
        );
    }

    /// XINFO GROUPS.
    pub(super) fn describe_groups(&mut self) -> Outcome {
        let count = self.walk_rows(1..self.entries().start, |run, row| {
            let group = &run.row_at(row).0.group.to_vec();
            run.progress.tally += 1;
            run.answer.map(6);
            run.tell_text("name", group);
            run.tell_number("consumers", run.rows_of_kind(Kind::Consumer, group).len() as i64);
            run.tell_number("pending", run.rows_of_kind(Kind::Pending, group).len() as i64);
            run.tell_position(group);
            run.rows_of_group(group).end
        })?;
        self.answer_before(|answer| answer.list(count));
        Ok(())
    }

    /// The name of the consumer of a row, when it was seen, and when it was active.
    fn consumer_at(&self, row: usize) -> (Vec<u8>, i64, i64) {
        let (key, mut values) = self.row_at(row);
        (key.name.to_vec(), number_of(values.next()), number_of(values.next()))
    }

    /// XINFO CONSUMERS.
    pub(super) fn describe_consumers(&mut self, millis: i64) -> Outcome {
        let (group, _) = self.group()?;
        let count = self.walk_rows(self.rows_of_kind(Kind::Consumer, group), |run, row| {
            let (consumer, seen, active) = run.consumer_at(row);
            let since = |time: i64| if time < 0 { -1 } else { millis.saturating_sub(time).max(0) };
            run.progress.tally += 1;
            run.answer.map(4);
            run.tell_text("name", &consumer);
            run.tell_number("pending", run.owned_rows(group, &consumer).len() as i64);
            run.tell_number("idle", since(seen));
            run.tell_number("inactive", since(active));
            row + 1
        })?;
        self.answer_before(|answer| answer.list(count));
        Ok(())
    }

    /// XINFO STREAM.
    pub(super) fn describe_stream(&mut self) -> Outcome {
        let Some(option) = self.option() else {
            let count = self.walk_rows(1..self.entries().start, |run, row| {
                run.progress.tally += 1;
                run.rows_of_group(run.row_at(row).0.group).end
            })?;
            self.begin_description(6);
            self.tell_number("groups", count as i64);
            for (field, index) in
                [("first-entry", self.entries().next()), ("last-entry", self.entries().next_back())]
            {
                self.answer.bytes(field.as_bytes());
                match index {
                    Some(index) => answer_entry(
                        &mut self.answer,
                        self.collection.elements.at_index(index, self.memory),
                    ),
                    None => self.answer.null(),
                }
            }
            return Ok(());
        };
        let most = match (&option[..], self.option().as_deref()) {
            (b"FULL", None) => 10,
            (b"FULL", Some(b"COUNT")) => usize::try_from(self.integer()?).unwrap_or(10),
            _ => return Err(SYNTAX),
        };
        self.describe_fully(if most == 0 { usize::MAX } else { most })
    }

    /// A map of this many fields, and the first three of them.
    fn begin_description(&mut self, fields: usize) {
        let first = self.entries().next().map_or(StreamId(0), |index| self.id_at(index));
        self.answer.map(fields);
        self.tell_number("length", self.entries().len() as i64);
        self.tell_text("last-generated-id", self.last_id().to_string());
        self.tell_text("recorded-first-entry-id", first.to_string());
    }

    /// XINFO STREAM FULL, with at most this many entries in each list.
    fn describe_fully(&mut self, most: usize) -> Outcome {
        let (left, mut groups, mut row) = (&mut { SHOWN_MAX }, Vec::new(), 1);
        self.begin_description(5);
        let entries = some(self.entries(), most, left)?;
        self.tell_list("entries", entries.len());
        for index in entries {
            if self.answer_fits() {
                answer_entry(
                    &mut self.answer,
                    self.collection.elements.at_index(index, self.memory),
                );
            }
        }
        while row < self.entries().start {
            // A group takes as many searches as four of anything else.
            some(0..4, 4, left)?;
            let group = self.row_at(row).0.group.to_vec();
            row = self.rows_of_group(&group).end.max(row + 1);
            groups.push(group);
        }
        self.tell_list("groups", groups.len());
        for group in &groups {
            self.answer.map(7);
            self.tell_text("name", group);
            self.tell_position(group);
            self.tell_pending(group, None, (most, left))?;
            let consumers = some(self.rows_of_kind(Kind::Consumer, group), usize::MAX, left)?;
            self.tell_list("consumers", consumers.len());
            for row in consumers {
                let (consumer, seen, active) = self.consumer_at(row);
                self.answer.map(5);
                self.tell_text("name", &consumer);
                self.tell_number("seen-time", seen);
                self.tell_number("active-time", active);
                self.tell_pending(group, Some(&consumer), (most, left))?;
            }
        }
        Ok(())
    }

    /// Two fields: how many entries are pending for a group or one of its consumers, and the first of them.
    fn tell_pending(
        &mut self,
        group: &[u8],
        consumer: Option<&[u8]>,
        (most, left): (usize, &mut usize),
    ) -> Outcome {
        let all = consumer.map_or_else(
            || self.rows_of_kind(Kind::Pending, group),
            |it| self.owned_rows(group, it),
        );
        self.tell_number("pel-count", all.len() as i64);
        let rows = some(all, most, left)?;
        self.tell_list("pending", rows.len());
        for row in rows {
            let id = self.row_at(row).0.id;
            let pending = self.pending(group, id).unwrap_or_default();
            self.answer.list(3 + usize::from(consumer.is_none()));
            self.answer.bytes(id.to_string().as_bytes());
            if consumer.is_none() {
                self.answer.bytes(&pending.consumer);
            }
            [pending.delivered, pending.deliveries]
                .into_iter()
                .for_each(|it| self.answer.integer(it));
        }
        Ok(())
    }
}
