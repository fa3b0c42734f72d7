//! XGROUP and XACK: create and remove consumer groups and consumers, and acknowledge entries.

use super::parse_id;
use super::rows::{Kind, NAME_BYTES_MAX, NewRow, ROW_ELEMENTS, id_of};
use crate::command_context::{CommandContext, Outcome, Refusal, SYNTAX};
use crate::memory::Memory;
use crate::progress::{PAUSED, Removal};
use ringlane_types::call::KeyCommand;
use ringlane_types::limit_errors;
use ringlane_types::program::EventOverride;
use ringlane_types::stream_id::StreamId;

const NO_GROUP: Refusal = "NOGROUP No such key or consumer group";
const NO_KEY: Refusal = "ERR The XGROUP subcommand requires the key to exist. Note that for CREATE you may want to \
    use the MKSTREAM option to create an empty stream automatically.";

/// The row of a group that has delivered up to this id.
pub(super) fn group_row(group: &[u8], last: StreamId) -> NewRow<'_> {
    Kind::Group.of(group).with(&[&last.0.to_be_bytes()])
}

/// The row of a consumer that is being created or receives entries.
pub(super) fn consumer_row<'k>(
    (group, consumer): (&'k [u8], &'k [u8]),
    millis: i64,
    gets_entries: bool,
) -> NewRow<'k> {
    let time = millis.to_string();
    let active = if gets_entries { time.as_bytes() } else { b"-1" };
    Kind::Consumer.of(group).named(consumer).with(&[time.as_bytes(), active])
}

impl<'b, M: Memory> CommandContext<'_, 'b, M> {
    /// Executes a consumer-group command. The first argument is the time, as for XADD.
    pub(crate) fn execute_on_groups(&mut self, function: KeyCommand) -> Outcome {
        use KeyCommand::*;
        let millis = self.integer()?;
        if self.is_empty() && (XGroupSetId..=XGroupDelConsumer).contains(&function) {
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
                    self.put_rows(&[consumer_row((group, consumer), millis, false)])?;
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
            XInfoGroups => self.describe_groups(),
            _ => self.describe_consumers(millis),
        }
    }

    /// The next argument as the name of a group or consumer.
    pub(super) fn name(&mut self) -> Result<&'b [u8], Refusal> {
        let name = Some(self.argument()?).filter(|name| name.len() <= NAME_BYTES_MAX);
        name.ok_or(limit_errors::LONG_GROUP_NAME)
    }

    /// Parses the name of an existing group. Also returns the group's last delivered id.
    pub(super) fn group(&mut self) -> Result<(&'b [u8], StreamId), Refusal> {
        let group = self.name()?;
        Ok((group, self.last_delivered(group).ok_or(NO_GROUP)?))
    }

    pub(super) fn last_delivered(&self, group: &[u8]) -> Option<StreamId> {
        Some(id_of(self.values(Kind::Group.of(group))?.next()))
    }

    pub(super) fn has_consumer(&self, group: &[u8], consumer: &[u8]) -> bool {
        self.values(Kind::Consumer.of(group).named(consumer)).is_some()
    }

    /// `ID|$ [MKSTREAM] [ENTRIESREAD NUMBER]`. Returns the id, and whether a stream is to be made.
    fn read_start(&mut self) -> Result<(StreamId, bool), Refusal> {
        let (word, mut makes_stream) = (self.argument()?, false);
        while let Some(option) = self.option() {
            match &option[..] {
                b"MKSTREAM" => makes_stream = true,
                // Redis estimates the lag from this option; Ringlane counts the entries.
                b"ENTRIESREAD" => _ = self.integer()?,
                _ => return Err(SYNTAX),
            }
        }
        let id = match word {
            b"$" => self.last_id(),
            b"-" => StreamId(0),
            id => parse_id(id, 0)?,
        };
        Ok((id, makes_stream))
    }

    fn create_group(&mut self) -> Outcome {
        let (group, (id, makes_stream), is_new) =
            (self.name()?, self.read_start()?, self.is_empty());
        if is_new && !makes_stream {
            return Err(NO_KEY);
        }
        if self.last_delivered(group).is_some() {
            return Err("BUSYGROUP Consumer Group name already exists");
        }
        if is_new {
            self.insert_entry(0, StreamId(0), b"")?;
        }
        self.put_rows(&[group_row(group, id)]).inspect_err(|_| {
            self.collection.elements.remove_range(0, is_new.into(), self.memory);
        })?;
        self.reply.word("OK");
        Ok(())
    }

    fn rewind_group(&mut self) -> Outcome {
        let (group, _) = self.group()?;
        let (id, false) = self.read_start()? else { return Err(SYNTAX) };
        self.put_rows(&[group_row(group, id)])?;
        self.reply.word("OK");
        Ok(())
    }

    fn destroy_group(&mut self) -> Outcome {
        let group = self.name()?;
        let rows = self.rows_of_group(group);
        self.expect_removal(rows.len())?;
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
        if !self.is_resumed() {
            { self.arguments }.try_for_each(|word| parse_id(word, 0).map(drop))?;
            self.expect(ROW_ELEMENTS * self.arguments.count())?;
        }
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
