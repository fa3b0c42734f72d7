//! Runs a command on several keys as a transaction of that one command, where it cannot be
//! [split](crate::multi_key). KEYS and DBSIZE are transactions too, so that they see no other one half
//! done. So is a PUBLISH that has to follow keyspace notifications.

use crate::{BoundedOutput, Engine, Outbox, Session};
use ringlane_protocol::resp::{RespCommand, RespForm, RespQuery, TransactionCommand};
use ringlane_protocol::{AdminCommand, Context, ReplyContext, ReplyForm};
use ringlane_types::call::Arguments;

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
        self.begin_planning(session, command, form, context, out, outbox);
        true
    }

    /// Begins PUBLISH or SPUBLISH as a transaction.
    pub(crate) fn begin_publication(
        &mut self,
        session: &mut Session,
        form: RespForm,
        words: [&[u8]; 2],
        context: &Context<'_>,
        out: &mut impl BoundedOutput,
        outbox: &mut impl Outbox,
    ) {
        let mut arguments = Vec::new();
        words.into_iter().for_each(|word| Arguments::push(&mut arguments, word));
        let command = TransactionCommand::MultiKey(form.command, Arguments(&arguments), 2);
        self.begin_planning(session, command, form, context, out, outbox);
    }
}

/// Encodes a command with `count` arguments as a transaction's queue holds it.
pub(super) fn queued(command: RespCommand, arguments: Arguments<'_>, count: u32) -> Vec<u8> {
    let mut queue = format!("*{}\r\n", count + 1).into_bytes();
    Arguments::push(&mut queue, command.spec().command.name.as_bytes());
    queue.extend_from_slice(arguments.0);
    queue
}
