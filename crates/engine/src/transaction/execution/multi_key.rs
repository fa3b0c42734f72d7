//! Makes MGET, MSET, DEL, EXISTS and similar commands atomic on a standalone node.
//!
//! If this thread runs all cores and nothing is locked, a short command executes key by key on the
//! usual request path, without a pause. Any other is a transaction of one command, and a read is
//! [scattered](super::super::scatter). Only a command that may have to wait for a database is not
//! atomic. KEYS and DBSIZE are transactions too, so that they see no other one half done.

use super::resp;
use crate::defer::COPIED_BYTES_MAX;
use crate::{BoundedOutput, Engine, Outbox, Session};
use ringlane_protocol::resp::{RespCommand, RespQuery, TransactionCommand};
use ringlane_protocol::{AdminCommand, Context, ReplyContext, ReplyForm};
use ringlane_types::backing::WriteMode;
use ringlane_types::call::Arguments;
use ringlane_types::command::Access;
use ringlane_types::key::Key;

/// Maximum arguments and bytes of a command that executes without a pause.
const AT_ONCE_ARGUMENTS: u32 = 512;
const AT_ONCE_BYTES: usize = 256 << 10;

impl Engine {
    /// Begins KEYS or DBSIZE as a transaction. Returns false for a command that the node executes.
    #[cold]
    pub(crate) fn begins_tour(
        &mut self,
        session: &mut Session,
        (command, reply_context): (&AdminCommand<'_>, &ReplyContext<'_>),
        context: &Context<'_>,
        out: &mut impl BoundedOutput,
        outbox: &mut impl Outbox,
    ) -> bool {
        let (AdminCommand::Resp(query), ReplyForm::Resp(form), None) =
            (command, reply_context.form, &self.storage.cluster)
        else {
            return false;
        };
        let mut arguments = Vec::new();
        match (form.command, query) {
            (RespCommand::DbSize, RespQuery::ItemCount(_)) => {}
            (RespCommand::Keys, RespQuery::Keys(_, pattern))
                if !self.transaction_rules.forbids_listings =>
            {
                Arguments::push(&mut arguments, pattern);
            }
            _ => return false,
        }
        let count = u32::from(!arguments.is_empty());
        let command = TransactionCommand::MultiKey(form.command, Arguments(&arguments), count);
        self.begin_planning(session, (command, form), context, out, outbox);
        true
    }

    /// Whether a command has a key that may have to wait for the database, which no transaction can.
    #[cold]
    fn must_wait_by_key(
        &self,
        session: &Session,
        command: RespCommand,
        keys: Arguments<'_>,
    ) -> bool {
        let is_blind = command == RespCommand::MSet;
        let database = session.decoder.database();
        keys.step_by(if is_blind { 2 } else { 1 }).any(|bytes| {
            let mode = self.write_mode(bytes, self.stored_hash(Key { database, bytes }));
            mode.is_some_and(|mode| !is_blind || mode == WriteMode::Through)
        })
    }

    /// Whether a command with `count` arguments is atomic if it executes key by key now. If so,
    /// the connection's decoder splits it next.
    #[inline(never)]
    pub(crate) fn splits_multi_key(
        &mut self,
        session: &mut Session,
        (command, arguments, count): (RespCommand, Arguments<'_>, u32),
        outbox: &mut impl Outbox,
    ) -> bool {
        let (cores, here) = (self.router.config().core_count, self.router.core());
        let writes = command.spec().command.access > Access::Read;
        let is_free = |engine: &Engine| {
            let shard = &engine.storage.shard;
            // The log keeps the changes of several cores together only for a transaction.
            !engine.is_contended()
                && (cores == 1 || engine.allows_shortcut() && !(writes && shard.has_journal()))
                && (command != RespCommand::MSet || shard.can_store(count as usize, AT_ONCE_BYTES))
        };
        let is_short = count <= AT_ONCE_ARGUMENTS && arguments.0.len() <= AT_ONCE_BYTES;
        if self.backing.is_some() && is_short && self.must_wait_by_key(session, command, arguments)
        {
            resp(&mut session.decoder).split_next();
            return true;
        }
        if !is_short
            || outbox.pressure_level() > 0
            || !self.storage.shard.may_pin()
            || !is_free(self)
            || self.backing.is_some() && writes
        {
            return false;
        }
        let mut has_long_values = false;
        for core in (0..cores).filter(|core| *core != here) {
            let Some(neighbour) = outbox.neighbour(core, false).filter(|it| is_free(it)) else {
                return false;
            };
            has_long_values |= neighbour.storage.shard.has_chunks_above(COPIED_BYTES_MAX);
        }
        let decoder = resp(&mut session.decoder);
        // A neighbour's long value would take the mesh.
        let is_long = |bytes| {
            let key = Key { database: decoder.database(), bytes };
            let shard = outbox.neighbour_shard(self.router.core_of(key));
            shard.is_some_and(|it| it.is_longer(bytes, self.stored_hash(key), COPIED_BYTES_MAX))
        };
        if command == RespCommand::MGet && has_long_values && { arguments }.any(is_long) {
            return false;
        }
        decoder.split_next();
        true
    }
}

/// Encodes a command with `count` arguments as a transaction's queue holds it.
pub(super) fn queued(command: RespCommand, arguments: Arguments<'_>, count: u32) -> Vec<u8> {
    let mut queue = format!("*{}\r\n", count + 1).into_bytes();
    Arguments::push(&mut queue, command.spec().command.name.as_bytes());
    queue.extend_from_slice(arguments.0);
    queue
}
