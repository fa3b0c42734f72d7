//! The state of a Redis client that travels with its [forwarded](crate::forwarding) commands.
//!
//! ```text
//! choices   database u8 | RESP3 u8 | client flags | name
//! state     choices | watches u8 | refused u8 | in MULTI u8 | queued commands
//! outcome   choices | subscribed u8 | refused u8 | redirect i64, while tracking
//! ```

use std::sync::Arc;

use super::transaction::Watches;
use super::{Facts, Mode, RespDecoder};
use crate::{Context, Step};
use ringlane_types::key::Database;
use ringlane_types::users::User;
use ringlane_types::wire::{CodecError, Reader, Writer};

impl RespDecoder {
    pub(crate) fn is_between_commands(&self) -> bool {
        self.keys.is_none()
            && !self.facts.has(Facts::PAUSES | Facts::WORDS_BEHIND | Facts::SPLIT)
            && self.mode != Mode::Closing
    }

    /// Forgets the remaining steps of the current command.
    pub fn forget_command(&mut self) {
        self.keys = None;
        self.facts.set(Facts::PAUSES, false);
    }

    /// Whether the client has subscriptions, on this node or on the leader.
    pub fn is_subscribed(&self) -> bool {
        matches!(self.persistent_mode(), Mode::Pushes | Mode::Subscriptions)
    }

    pub(crate) fn write_state(&self, out: &mut Vec<u8>) {
        self.write_choices(out);
        let is_collecting = self.mode == Mode::Collecting;
        out.put(&[self.watches() as u8, self.is_refused().into(), is_collecting.into()]);
        self.transaction.iter().for_each(|collected| out.put(&collected.commands));
    }

    pub(crate) fn resume(
        &mut self,
        reader: &mut Reader<'_>,
        user: Option<&Arc<User>>,
        context: &Context<'_>,
    ) -> Result<(), CodecError> {
        self.read_choices(reader)?;
        if user.is_some() || self.about.is_some() {
            self.about.get_or_insert_default().user = user.cloned();
        }
        let [watches, is_refused, is_collecting] = reader.array()?;
        self.keep_only_watches(*Watches::ALL.get(usize::from(watches)).ok_or(CodecError::Unknown)?);
        self.record_subscriptions(self.is_subscribed());
        if is_refused != 0 {
            self.record_unwatched();
        }
        if is_collecting != 0 {
            self.begin_transaction();
            self.collect_again(reader.rest(), context)?;
        }
        Ok(())
    }

    /// Queues the commands that another node has queued. If this node refuses one, EXEC aborts.
    fn collect_again<'b>(
        &mut self,
        mut commands: &'b [u8],
        context: &Context<'b>,
    ) -> Result<(), CodecError> {
        while !commands.is_empty() && !self.is_refused() {
            match self.next_usual(commands, context) {
                Step::Reply { consumed, reply, .. } if self.collected_by(reply).is_some() => {
                    commands = &commands[consumed..];
                }
                _ if self.is_refused() => {}
                _ => return Err(CodecError::Unknown),
            }
        }
        Ok(())
    }

    pub(crate) fn write_outcome(&self, out: &mut Vec<u8>) {
        self.write_choices(out);
        out.put(&[self.is_subscribed().into(), self.is_refused().into()]);
        if self.is_tracking() {
            out.put_u64(self.redirect() as u64);
        }
    }

    pub(crate) fn adopt(
        &mut self,
        reader: &mut Reader<'_>,
        has_own_channels: bool,
    ) -> Result<(), CodecError> {
        self.read_choices(reader)?;
        let [is_subscribed, is_refused] = reader.array()?;
        if self.is_tracking() {
            self.about.get_or_insert_default().redirect = reader.u64()? as i64;
        }
        let is_collecting = self.mode == Mode::Collecting;
        self.record_subscriptions(is_subscribed != 0 || has_own_channels);
        if is_collecting {
            self.begin_transaction();
        }
        if is_refused != 0 && !self.is_refused() {
            self.record_unwatched();
        }
        Ok(())
    }

    fn write_choices(&self, out: &mut Vec<u8>) {
        out.put(&[self.database.number(), self.is_version3().into()]);
        self.write_client_flags(out);
        out.put_short(self.about.as_ref().map_or(b"", |about| &about.name));
    }

    fn read_choices(&mut self, reader: &mut Reader<'_>) -> Result<(), CodecError> {
        self.database = Database::new(reader.u8()?).ok_or(CodecError::Unknown)?;
        self.facts.set(Facts::VERSION3, reader.u8()? != 0);
        self.read_client_flags(reader)?;
        let name = reader.short()?;
        if !name.is_empty() || self.about.is_some() {
            name.clone_into(&mut self.about.get_or_insert_default().name);
        }
        Ok(())
    }
}
