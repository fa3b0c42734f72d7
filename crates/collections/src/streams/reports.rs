//! XPENDING and XINFO: report on a stream and its consumer groups.
//!
//! The replies omit the Redis fields that describe Redis' radix tree or count all entries ever
//! added.

use std::ops::Range;

use super::rows::{Kind, number_of};
use super::{parse_bound, reply_entry};
use crate::command_context::{CommandContext, NOT_AN_INTEGER, Outcome, Refusal, SYNTAX};
use crate::memory::Memory;
use ringlane_types::call::integer;
use ringlane_types::limit_errors;
use ringlane_types::stream_id::StreamId;

/// Maximum entries, groups, consumers and pending entries in XINFO STREAM FULL, which cannot pause.
const SHOWN_MAX: usize = 256;
const TOO_MUCH: Refusal = limit_errors::LONG_STREAM_INFO;

/// Returns the first `most` indexes of `range`, and charges them to the budget `left`.
fn some(range: Range<usize>, most: usize, left: &mut usize) -> Result<Range<usize>, Refusal> {
    let count = range.len().min(most);
    *left = left.checked_sub(count).ok_or(TOO_MUCH)?;
    Ok(range.start..range.start + count)
}

impl<M: Memory> CommandContext<'_, '_, M> {
    fn write_number(&mut self, field: &str, number: i64) {
        self.reply.bytes(field.as_bytes());
        self.reply.integer(number);
    }

    fn write_text(&mut self, field: &str, text: impl AsRef<[u8]>) {
        self.reply.bytes(field.as_bytes());
        self.reply.bytes(text.as_ref());
    }

    fn write_list(&mut self, field: &str, count: usize) {
        self.reply.bytes(field.as_bytes());
        self.reply.list(count);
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
                run.reply.list(4);
                run.write_text(&id.to_string(), &pending.consumer);
                [idle, pending.deliveries].into_iter().for_each(|it| run.reply.integer(it));
            }
            row + 1
        })?;
        self.reply_before(|reply| reply.list(count));
        Ok(())
    }

    fn sum_up_pending(&mut self, group: &[u8]) -> Outcome {
        let consumers = self.walk_rows(self.rows_of_kind(Kind::Owned, group), |run, row| {
            let consumer = run.row_at(row).0.name.to_vec();
            let owned = run.owned_rows(group, &consumer);
            run.progress.tally += 1;
            run.reply.list(2);
            run.reply.bytes(&consumer);
            run.reply.bytes(owned.len().to_string().as_bytes());
            owned.end
        })?;
        let rows = self.rows_of_kind(Kind::Pending, group);
        let ends =
            [rows.clone().next(), rows.clone().next_back()].map(|row| Some(self.row_at(row?).0.id));
        self.reply_before(|reply| {
            reply.list(4);
            reply.integer(rows.len() as i64);
            for id in ends {
                match id {
                    Some(id) => reply.bytes(id.to_string().as_bytes()),
                    None => reply.null(),
                }
            }
            if consumers == 0 { reply.null() } else { reply.list(consumers) }
        });
        Ok(())
    }

    /// Writes the fields `last-delivered-id`, `entries-read` and `lag`.
    fn write_position(&mut self, group: &[u8]) {
        let last = self.last_delivered(group).unwrap_or_default();
        self.write_text("last-delivered-id", last.to_string());
        self.reply.bytes(b"entries-read");
        self.reply.null();
        self.write_number(
            "lag",
            (self.collection.count() - self.first_entry_not(|id| id <= last)) as i64,
        );
    }

    /// XINFO GROUPS.
    pub(super) fn describe_groups(&mut self) -> Outcome {
        let count = self.walk_rows(1..self.entries().start, |run, row| {
            let group = &run.row_at(row).0.group.to_vec();
            run.progress.tally += 1;
            run.reply.map(6);
            run.write_text("name", group);
            run.write_number("consumers", run.rows_of_kind(Kind::Consumer, group).len() as i64);
            run.write_number("pending", run.rows_of_kind(Kind::Pending, group).len() as i64);
            run.write_position(group);
            run.rows_of_group(group).end
        })?;
        self.reply_before(|reply| reply.list(count));
        Ok(())
    }

    /// Returns a consumer row's name, seen time and active time.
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
            run.reply.map(4);
            run.write_text("name", &consumer);
            run.write_number("pending", run.owned_rows(group, &consumer).len() as i64);
            run.write_number("idle", since(seen));
            run.write_number("inactive", since(active));
            row + 1
        })?;
        self.reply_before(|reply| reply.list(count));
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
            self.write_number("groups", count as i64);
            for (field, index) in
                [("first-entry", self.entries().next()), ("last-entry", self.entries().next_back())]
            {
                self.reply.bytes(field.as_bytes());
                match index {
                    Some(index) => reply_entry(
                        &mut self.reply,
                        self.collection.elements.at_index(index, self.memory),
                    ),
                    None => self.reply.null(),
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

    /// Starts a map of `fields` fields, and writes the first three.
    fn begin_description(&mut self, fields: usize) {
        let first = self.entries().next().map_or(StreamId(0), |index| self.id_at(index));
        self.reply.map(fields);
        self.write_number("length", self.entries().len() as i64);
        self.write_text("last-generated-id", self.last_id().to_string());
        self.write_text("recorded-first-entry-id", first.to_string());
    }

    /// XINFO STREAM FULL, with at most this many entries in each list.
    fn describe_fully(&mut self, most: usize) -> Outcome {
        let (left, mut groups, mut row) = (&mut { SHOWN_MAX }, Vec::new(), 1);
        self.begin_description(5);
        let entries = some(self.entries(), most, left)?;
        self.write_list("entries", entries.len());
        for index in entries {
            if self.reply_fits() {
                reply_entry(&mut self.reply, self.collection.elements.at_index(index, self.memory));
            }
        }
        while row < self.entries().start {
            // A group costs as many searches as four other items.
            some(0..4, 4, left)?;
            let group = self.row_at(row).0.group.to_vec();
            row = self.rows_of_group(&group).end.max(row + 1);
            groups.push(group);
        }
        self.write_list("groups", groups.len());
        for group in &groups {
            self.reply.map(7);
            self.write_text("name", group);
            self.write_position(group);
            self.write_pending(group, None, (most, left))?;
            let consumers = some(self.rows_of_kind(Kind::Consumer, group), usize::MAX, left)?;
            self.write_list("consumers", consumers.len());
            for row in consumers {
                let (consumer, seen, active) = self.consumer_at(row);
                self.reply.map(5);
                self.write_text("name", &consumer);
                self.write_number("seen-time", seen);
                self.write_number("active-time", active);
                self.write_pending(group, Some(&consumer), (most, left))?;
            }
        }
        Ok(())
    }

    /// Writes `pel-count` and the first `pending` entries of a group or one of its consumers.
    fn write_pending(
        &mut self,
        group: &[u8],
        consumer: Option<&[u8]>,
        (most, left): (usize, &mut usize),
    ) -> Outcome {
        let all = consumer.map_or_else(
            || self.rows_of_kind(Kind::Pending, group),
            |it| self.owned_rows(group, it),
        );
        self.write_number("pel-count", all.len() as i64);
        let rows = some(all, most, left)?;
        self.write_list("pending", rows.len());
        for row in rows {
            let id = self.row_at(row).0.id;
            let pending = self.pending(group, id).unwrap_or_default();
            self.reply.list(3 + usize::from(consumer.is_none()));
            self.reply.bytes(id.to_string().as_bytes());
            if consumer.is_none() {
                self.reply.bytes(&pending.consumer);
            }
            [pending.delivered, pending.deliveries]
                .into_iter()
                .for_each(|it| self.reply.integer(it));
        }
        Ok(())
    }
}
