//! XGROUP and XACK: create and remove consumer groups and consumers, and acknowledge entries.

use super::parse_id;
use super::rows::{Kind, NAME_BYTES_MAX, NewRow, ROW_ELEMENTS, id_of};
use crate::command_context::{CommandContext, Outcome, Refusal};
use crate::memory::Memory;
use crate::progress::{PAUSED, Removal};
use ringlane_types::call::{Call, KeyCommand, integer};
use ringlane_types::limit_errors;
use ringlane_types::program::EventOverride;
use ringlane_types::values::stream_id::StreamId;

const NO_GROUP: Refusal = "NOGROUP No such key or consumer group";
const WRONG_CREATE: Refusal =
    "ERR unknown subcommand or wrong number of arguments for 'CREATE'. Try XGROUP HELP.";
const WRONG_SET_ID: Refusal =
    "ERR unknown subcommand or wrong number of arguments for 'SETID'. Try XGROUP HELP.";
const NO_KEY: Refusal = "ERR The XGROUP subcommand requires the key to exist. Note that for CREATE you may want to \
    use the MKSTREAM option to create an empty stream automatically.";

/// XGROUP CREATE counts the groups among at most this many rows. A packed stream has fewer.
const COUNTED_ROWS_MAX: usize = 256;

/// How far a group has read.
#[derive(Clone, Copy, Default)]
pub(super) struct Position {
    pub(super) last: StreamId,
    /// The number of entries that the group has read, if it is known.
    pub(super) read: Option<i64>,
}

/// The row of a group at this position.
pub(super) fn group_row(group: &[u8], Position { last, read }: Position) -> NewRow<'_> {
    let mut digits = itoa::Buffer::new();
    Kind::Group
        .of(group)
        .with(&[&last.0.to_be_bytes(), digits.format(read.unwrap_or(-1)).as_bytes()])
}

/// Replaces the NOGROUP error in `reply`, if there is one, with Redis' text, which names the `key`
/// and the group.
pub fn name_missing_group(call: &Call<'_>, key: &[u8], reply: &mut Vec<u8>) {
    use KeyCommand::*;
    if !reply.starts_with(b"-NOGROUP") {
        return;
    }
    let group = { call.arguments }.nth(1).unwrap_or_default();
    let end: &[u8] = match call.function {
        XReadGroup => b"' in XREADGROUP with GROUP option",
        _ => b"'",
    };
    let parts = match call.function {
        XReadGroup | XClaim | XAutoClaim | XPending => {
            [b"-NOGROUP No such key '", key, b"' or consumer group '", group, end]
        }
        _ => [b"-NOGROUP No such consumer group '", group, b"' for key name '", key, end],
    };
    *reply = parts.concat();
    reply.iter_mut().filter(|byte| matches!(byte, b'\r' | b'\n')).for_each(|byte| *byte = b' ');
    reply.extend_from_slice(b"\r\n");
}

/// The row of a consumer that was `seen` at one time, and last got entries at another, or -1.
pub(super) fn consumer_row<'k>(
    (group, consumer): (&'k [u8], &'k [u8]),
    seen: i64,
    active: i64,
) -> NewRow<'k> {
    let [mut first, mut second] = [itoa::Buffer::new(); 2];
    let times = [first.format(seen).as_bytes(), second.format(active).as_bytes()];
    Kind::Consumer.of(group).named(consumer).with(&times)
}

impl<'b, M: Memory> CommandContext<'_, 'b, M> {
    /// Executes a consumer-group command. The first argument is the time, as for XADD.
    pub(crate) fn execute_on_groups(&mut self, function: KeyCommand) -> Outcome {
        use KeyCommand::*;
        let millis = self.integer()?;
        if self.is_empty() && (XGroupDestroy..=XGroupDelConsumer).contains(&function) {
            return Err(NO_KEY);
        }
        match function {
            XGroupCreate => self.create_group(),
            XGroupSetId => self.rewind_group(),
            XGroupDestroy => self.destroy_group(),
            XGroupCreateConsumer => {
                let (group, consumer) = (self.group()?.0, self.name()?);
                let is_new = !self.has_consumer(group, consumer);
                if is_new {
                    self.put_rows(&[consumer_row((group, consumer), millis, -1)])?;
                }
                self.reply.integer(is_new.into());
                Ok(())
            }
            XGroupDelConsumer => self.delete_consumer(),
            XAck => self.acknowledge(),
            XReadGroup => self.deliver(millis),
            XClaim => self.claim(millis),
            XAutoClaim => self.claim_idle(millis),
            XPending => self.report_pending(millis),
            _ if self.is_empty() => Err("ERR no such key"),
            XInfoStream => self.describe_stream(),
            XInfoGroups if self.arguments.0.is_empty() => self.describe_groups(),
            XInfoGroups => self.describe_references(),
            _ => self.describe_consumers(millis),
        }
    }

    /// The next argument as the name of a group or consumer.
    pub(super) fn name(&mut self) -> Result<&'b [u8], Refusal> {
        let name = Some(self.argument()?).filter(|name| name.len() <= NAME_BYTES_MAX);
        name.ok_or(limit_errors::LONG_GROUP_NAME)
    }

    /// Parses the name of an existing group. Also returns the group's position.
    pub(super) fn group(&mut self) -> Result<(&'b [u8], Position), Refusal> {
        let group = self.name()?;
        Ok((group, self.position(group).ok_or(NO_GROUP)?))
    }

    pub(super) fn position(&self, group: &[u8]) -> Option<Position> {
        let mut values = self.values(Kind::Group.of(group))?;
        let last = id_of(values.next());
        // An older row has no count. Every entry before the unread ones then counts as read.
        let read = values.next().and_then(integer).unwrap_or_else(|| {
            let unread = self.collection.count() - self.first_entry_not(|id| id <= last);
            self.history().added - unread as i64
        });
        Some(Position { last, read: Some(read).filter(|read| *read >= 0) })
    }

    pub(super) fn has_consumer(&self, group: &[u8], consumer: &[u8]) -> bool {
        self.values(Kind::Consumer.of(group).named(consumer)).is_some()
    }

    /// Parses `[MKSTREAM] [ENTRIESREAD NUMBER]`. Returns the number, and whether a stream is to be
    /// made.
    fn read_group_options(&mut self, creates: bool) -> Result<(Option<i64>, bool), Refusal> {
        let (mut read, mut makes_stream) = (None, false);
        while let Some(option) = self.option() {
            match &option[..] {
                b"MKSTREAM" if creates => makes_stream = true,
                b"ENTRIESREAD" if !self.arguments.0.is_empty() => match self.integer()? {
                    ..-1 => return Err("ERR value for ENTRIESREAD must be positive or -1"),
                    count => read = Some(count).filter(|count| *count >= 0),
                },
                _ if creates => return Err(WRONG_CREATE),
                _ => return Err(WRONG_SET_ID),
            }
        }
        Ok((read, makes_stream))
    }

    fn create_group(&mut self) -> Outcome {
        let (group, word, is_new) = (self.name()?, self.argument()?, self.is_empty());
        let (read, makes_stream) = self.read_group_options(true)?;
        if is_new && !makes_stream {
            return Err(NO_KEY);
        }
        let last = match word {
            b"$" => self.last_id(),
            // Release 0.1 accepted this id, and its logs and nodes still send it.
            b"-" => StreamId(0),
            id => parse_id(id, 0)?,
        };
        if self.position(group).is_some() {
            return Err("BUSYGROUP Consumer Group name already exists");
        }
        if is_new {
            self.add_floor()?;
        }
        self.put_rows(&[group_row(group, Position { last, read })]).inspect_err(|_| {
            self.collection.elements.remove_range(0, is_new.into(), self.memory);
        })?;
        self.collection.group_count = match self.collection.group_count {
            Some(count) => Some(count + 1),
            None => self.count_few_groups(),
        };
        self.reply.word("OK");
        Ok(())
    }

    /// Counts the groups, if that takes no time.
    fn count_few_groups(&self) -> Option<u32> {
        let end = Some(self.entries().start).filter(|end| *end <= COUNTED_ROWS_MAX)?;
        let (mut row, mut count) = (1, 0);
        while row < end {
            row = self.rows_of_group(self.row_at(row).0.group).end.max(row + 1);
            count += 1;
        }
        Some(count)
    }

    fn rewind_group(&mut self) -> Outcome {
        let (group, word) = (self.name()?, self.argument()?);
        let (read, _) = self.read_group_options(false)?;
        self.position(group).ok_or(if self.is_empty() { NO_KEY } else { NO_GROUP })?;
        let last = match word {
            b"$" => self.last_id(),
            b"-" => StreamId(0),
            b"+" => StreamId::MAX,
            id => parse_id(id, 0)?,
        };
        self.put_rows(&[group_row(group, Position { last, read })])?;
        self.reply.word("OK");
        Ok(())
    }

    fn destroy_group(&mut self) -> Outcome {
        let group = self.name()?;
        let rows = self.rows_of_group(group);
        self.expect_removal(rows.len())?;
        self.collection.group_count = None;
        self.reply.integer((!rows.is_empty()).into());
        self.remove(Removal::Span(rows))
    }

    fn delete_consumer(&mut self) -> Outcome {
        let (group, consumer) = (self.group()?.0, self.name()?);
        let owned = Kind::Owned.of(group).named(consumer);
        let count = self.rows_until(owned, StreamId::MAX).len();
        self.context.check_removed(count)?;
        self.expect(ROW_ELEMENTS * count)?;
        for _ in 0..count {
            let Some(index) = self.rows_until(owned, StreamId::MAX).next() else { break };
            let id = self.row_at(index).0.id;
            self.remove_rows(index..index + 1);
            self.remove_row(Kind::Pending.of(group).at(id));
            self.progress.tally += 1;
            if self.spend(ROW_ELEMENTS, 0) {
                return Err(PAUSED);
            }
        }
        self.remove_row(Kind::Consumer.of(group).named(consumer));
        self.reply.integer(self.progress.tally as i64);
        Ok(())
    }

    fn acknowledge(&mut self) -> Outcome {
        let group = self.name()?;
        // As in Redis, a missing group needs no valid ids.
        if !self.is_resumed() && self.position(group).is_none() {
            self.reply.integer(0);
            return Ok(());
        }
        self.check_ids()?;
        let count = self.for_arguments(|run| {
            let id = parse_id(run.argument()?, 0)?;
            run.spend(ROW_ELEMENTS, 0);
            let was_pending = run.remove_pending(group, id);
            if was_pending {
                run.progress.reported = EventOverride::Not;
            }
            Ok(was_pending)
        })?;
        self.reply.integer(count);
        Ok(())
    }
}
