//! Produces MONITOR output: the commands of all protocols, as they arrive.
//!
//! Redis commands appear with all their arguments. Other protocols' commands appear with name and
//! key but never a value, because memcached clients send their passwords as values.

use super::{Monitor, client, has_key};
use crate::{Batch, ParsedRequest, ResponseHooks};
use ringlane_protocol::command_stats::{CommandId, is_call};
use ringlane_protocol::resp::{RawCommand, RawCommandWord, RespCommand};
use ringlane_protocol::watch::{Stream, WatchFilter};
use ringlane_protocol::{AdminCommand, Decoder, ImmediateReply, ReplyForm};
use ringlane_types::command::Categories;
use ringlane_types::key::{Database, Key};

/// The origin of a command.
#[derive(Clone, Copy)]
enum Caller {
    Client,
    Script,
}

impl ResponseHooks {
    /// Reports the requests of a batch before it is adjusted. `input` starts with the batch.
    #[cold]
    pub(crate) fn monitor_batch(&mut self, batch: &Batch<'_>, input: &[u8]) {
        if let Some(monitor) = self.monitor() {
            monitor.monitor_batch(batch, input);
        }
    }

    /// Reports a step that executes outside a batch. `input` starts with the step.
    #[inline]
    pub(crate) fn monitor_step(
        &mut self,
        from: &Decoder,
        input: &[u8],
        form: &ReplyForm,
        key: &[u8],
    ) {
        if let Some(monitor) = self.monitor() {
            monitor.monitor_step(from.database(), input, form, key);
        }
    }

    /// Reports an admin command. Only Redis logins are reported: a SASL login is in no command
    /// table, and other logins reuse the form of a request.
    #[inline]
    pub(crate) fn monitor_admin(
        &mut self,
        from: &Decoder,
        input: &[u8],
        form: &ReplyForm,
        command: &AdminCommand<'_>,
    ) {
        if matches!(form, ReplyForm::Resp(_)) || !matches!(command, AdminCommand::LogIn { .. }) {
            self.monitor_step(from, input, form, b"");
        }
    }

    /// Reports a Redis command to which the decoder itself has replied, unless the reply is an
    /// error.
    #[inline]
    pub(crate) fn monitor_replied(
        &mut self,
        from: &Decoder,
        input: &[u8],
        reply: ImmediateReply<'_>,
    ) {
        if let Some(monitor) = self.monitor()
            && matches!(from, Decoder::Resp(_))
            && !matches!(reply, ImmediateReply::Bytes([b'-', ..]))
        {
            monitor.monitor_raw_command(from.database(), input, None, Caller::Client);
        }
    }

    /// Reports the commands that a script has called, each after the number of its database.
    #[inline]
    pub(crate) fn monitor_script_calls(&mut self, mut calls: &[u8]) {
        while let [database, input @ ..] = calls
            && let (Some(monitor), Some(database)) = (self.monitor(), Database::new(*database))
        {
            monitor.monitor_raw_command(database, input, None, Caller::Script);
            calls = RawCommand::behind(input);
        }
    }
}

impl Monitor {
    fn monitor_batch(&mut self, batch: &Batch<'_>, mut input: &[u8]) {
        let mut is_amid = false;
        for ParsedRequest { request, reply_context, .. } in batch {
            match reply_context.form {
                ReplyForm::Resp(_) if !is_call(&reply_context.form) => {}
                // Taps gain no capacity within a turn, so no later command needs its arguments
                // either.
                _ if !self.needs_commands() => {
                    self.choose(Stream::Commands, self.current, |_| true);
                }
                ReplyForm::Resp(form) => {
                    input = if is_amid { RawCommand::behind(input) } else { input };
                    let database = request.database();
                    let command = Some(form.command);
                    self.monitor_raw_command(database, input, command, Caller::Client);
                }
                form => self.monitor_other(&form, request.full_key()),
            }
            is_amid = true;
        }
    }

    /// Whether any tap has capacity for a command, or must match the command to know whether it
    /// counts as skipped.
    fn needs_commands(&self) -> bool {
        let mut taps = self.taps.iter().filter(|tap| tap.filter.has(Stream::Commands));
        taps.any(|tap| tap.has_capacity || tap.filter.pattern.is_some())
    }

    #[cold]
    fn monitor_step(&mut self, database: Database, input: &[u8], form: &ReplyForm, key: &[u8]) {
        let is_on_keys =
            || !key.is_empty() || form.command().categories.contain(Categories::KEYSPACE);
        match form {
            ReplyForm::Resp(form) => {
                self.monitor_raw_command(database, input, Some(form.command), Caller::Client)
            }
            _ if is_on_keys() => self.monitor_other(form, Key { database, bytes: key }),
            _ => {}
        }
    }

    /// Reports the command at the start of `input`. If it differs from the `expected` command, the
    /// input holds further arguments of that command and nothing is reported.
    #[cold]
    fn monitor_raw_command(
        &mut self,
        database: Database,
        input: &[u8],
        expected: Option<RespCommand>,
        caller: Caller,
    ) {
        let Some(slot) = self.current else { return };
        if !self.taps.iter().any(|tap| tap.filter.has(Stream::Commands)) {
            return;
        }
        let raw_command =
            RawCommand::read(input).filter(|it| expected.is_none_or(|one| one == it.command));
        let Some(raw_command) = raw_command else { return };
        let is_on_channels =
            raw_command.command.spec().command.categories.contain(Categories::PUBSUB);
        let chosen = self.choose(Stream::Commands, Some(slot), |filter: &WatchFilter| {
            !(is_on_channels && filter.hides_channels)
                && filter
                    .pattern
                    .as_ref()
                    .is_none_or(|it| raw_command.keys().any(|key| it.matches(key)))
        });
        if chosen != 0 {
            let address = match caller {
                Caller::Client => &client(&self.clients, slot).address,
                Caller::Script => "lua",
            };
            self.line.command(self.micros, database, address);
            raw_command.visit(|word| self.line.word(word));
            self.line.end_command();
            self.report(chosen);
        }
    }

    fn monitor_other(&mut self, form: &ReplyForm, key: Key<'_>) {
        let Some(slot) = self.current else { return };
        let chosen = self.choose(Stream::Commands, Some(slot), has_key(key.bytes));
        if chosen != 0 {
            self.line.command(self.micros, key.database, &client(&self.clients, slot).address);
            self.line.word(RawCommandWord::Plain(CommandId::of(form).name().as_bytes()));
            if !key.bytes.is_empty() {
                self.line.word(RawCommandWord::Plain(key.bytes));
            }
            self.line.end_command();
            self.report(chosen);
        }
    }
}
