//! XPENDING and XINFO: report on a stream and its consumer groups.
//!
//! The fields that describe Redis' radix tree count the stream's blocks instead.

use std::ops::Range;

use super::groups::Position;
use super::parse_bound;
use super::rows::{Kind, id_of, number_of, row};
use crate::command_context::{CommandContext, NOT_AN_INTEGER, Outcome, SYNTAX};
use crate::memory::Memory;
use crate::sequence::Reading;
use ringlane_types::call::integer;
use ringlane_types::values::stream_id::StreamId;

/// Returns the first `most` indexes of `range`.
fn some(range: Range<usize>, most: usize) -> Range<usize> {
    range.start..range.start + range.len().min(most)
}

/// Rows that are read in sequence for about the cost of a few searches.
const ROWS_AT_ONCE: usize = 64;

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
        let Position { last, read } = self.position(group).unwrap_or_default();
        self.write_text("last-delivered-id", last.to_string());
        for (field, number) in [("entries-read", read), ("lag", self.history().lag(read, last))] {
            self.reply.bytes(field.as_bytes());
            match number {
                Some(number) => self.reply.integer(number),
                None => self.reply.null(),
            }
        }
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

    /// XINFO GROUPS with a further argument, for the commands that remove entries with regard to groups. It has
    /// only what those need: which groups have pending entries, and some last ids, among them the lowest.
    pub(super) fn describe_references(&mut self) -> Outcome {
        let count = self.walk_rows(1..self.entries().start, |run, first| {
            let mut lowest: Option<StreamId> = None;
            let mut next = first;
            run.collection.elements.visit_for(Reading::OfLength(0), first, run.memory, |element| {
                match row(element) {
                    Some((key, mut values)) if key.is(Kind::Group) => {
                        let last = id_of(values.next());
                        lowest = Some(lowest.map_or(last, |lowest| lowest.min(last)));
                    }
                    Some((key, _)) if key.is(Kind::Consumer) => {}
                    _ => return false,
                }
                next += 1;
                next < first + ROWS_AT_ONCE
            });
            if let Some(lowest) = lowest {
                run.progress.tally += 1;
                run.reply.map(1);
                run.write_text("last-delivered-id", lowest.to_string());
            }
            if next == run.collection.count() {
                return next;
            }
            let key = run.row_at(next).0;
            let group = &key.group.to_vec();
            if key.is(Kind::Owned) || key.is(Kind::Pending) {
                run.progress.tally += 1;
                run.reply.map(2);
                run.write_text("name", group);
                run.write_number("pending", 1);
                return run.rows_of_group(group).end;
            }
            // One group may have many consumers.
            if lowest.is_none() {
                next.max(run.rows_of_kind(Kind::Consumer, group).end)
            } else {
                next
            }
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
            let count = match self.collection.group_count {
                Some(count) => count,
                None => self.walk_rows(1..self.entries().start, |run, row| {
                    run.progress.tally += 1;
                    run.rows_of_group(run.row_at(row).0.group).end
                })? as u32,
            };
            self.collection.group_count = Some(count);
            self.begin_description(3);
            self.write_number("groups", count.into());
            for (field, index) in
                [("first-entry", self.entries().next()), ("last-entry", self.entries().next_back())]
            {
                self.reply.bytes(field.as_bytes());
                match index {
                    Some(index) => self.reply_entry(index),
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
        if !self.arguments.0.is_empty() {
            return Err(SYNTAX);
        }
        self.describe_fully(if most == 0 { usize::MAX } else { most })
    }

    /// Starts a map with the common fields, and `further` ones that the caller writes.
    fn begin_description(&mut self, further: usize) {
        let history = self.history();
        let blocks = self.collection.block_count().max(usize::from(history.length > 0)) as i64;
        self.reply.map(7 + further);
        self.write_number("length", history.length);
        self.write_number("radix-tree-keys", blocks);
        self.write_number("radix-tree-nodes", blocks + 1);
        self.write_text("last-generated-id", history.last.to_string());
        self.write_text("max-deleted-entry-id", history.max_deleted.to_string());
        self.write_number("entries-added", history.added_as_shown);
        self.write_text("recorded-first-entry-id", history.first.to_string());
    }

    /// XINFO STREAM FULL, with at most this many entries in each list.
    fn describe_fully(&mut self, most: usize) -> Outcome {
        let (mut groups, mut row) = (Vec::new(), 1);
        self.begin_description(2);
        let entries = some(self.entries(), most);
        self.write_list("entries", entries.len());
        for index in entries {
            if self.reply_fits() {
                self.reply_entry(index);
            }
        }
        while row < self.entries().start {
            let group = self.row_at(row).0.group.to_vec();
            row = self.rows_of_group(&group).end.max(row + 1);
            groups.push(group);
        }
        self.write_list("groups", groups.len());
        for group in &groups {
            self.reply.map(7);
            self.write_text("name", group);
            self.write_position(group);
            self.write_pending(group, None, most);
            let consumers = self.rows_of_kind(Kind::Consumer, group);
            self.write_list("consumers", consumers.len());
            for row in consumers {
                let (consumer, seen, active) = self.consumer_at(row);
                self.reply.map(5);
                self.write_text("name", &consumer);
                self.write_number("seen-time", seen);
                self.write_number("active-time", active);
                self.write_pending(group, Some(&consumer), most);
            }
        }
        Ok(())
    }

    /// Writes `pel-count` and the first `pending` entries of a group or one of its consumers.
    fn write_pending(&mut self, group: &[u8], consumer: Option<&[u8]>, most: usize) {
        let all = consumer.map_or_else(
            || self.rows_of_kind(Kind::Pending, group),
            |it| self.owned_rows(group, it),
        );
        self.write_number("pel-count", all.len() as i64);
        let rows = some(all, most);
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
    }
}
