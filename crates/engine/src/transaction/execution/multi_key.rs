//! Runs a command on several keys as a transaction of that one command, where it cannot be
//! [split](crate::multi_key). KEYS and DBSIZE are transactions too, so that they see no other one half
//! done. So is a PUBLISH that has to follow keyspace notifications.

use super::Caller;
use crate::{BoundedOutput, Outbox};
use ringlane_protocol::resp::{RespCommand, RespForm, RespQuery, TransactionCommand};
use ringlane_protocol::{AdminCommand, ReplyForm};
use ringlane_types::call::Arguments;

impl<W: BoundedOutput, O: Outbox> Caller<'_, W, O> {
    /// Begins KEYS or DBSIZE as a transaction. Returns false for a command that the node executes.
    #[cold]
    pub(crate) fn begins_tour(&mut self, command: &AdminCommand<'_>, form: ReplyForm) -> bool {
        let (AdminCommand::Resp(query), ReplyForm::Resp(form), None) =
            (command, form, &self.engine.storage.cluster)
        else {
            return false;
        };
        match (form.command, query) {
            (RespCommand::DbSize, RespQuery::ItemCount(_)) => self.begin_alone(form, &[]),
            (RespCommand::Keys, RespQuery::Keys(_, pattern))
                if !self.engine.transaction_rules.forbids_listings =>
            {
                self.begin_alone(form, &[pattern]);
            }
            _ => return false,
        }
        true
    }

    /// Begins a transaction of the one command that has these arguments.
    pub(crate) fn begin_alone(&mut self, form: RespForm, words: &[&[u8]]) {
        let mut arguments = Vec::new();
        words.iter().for_each(|word| Arguments::push(&mut arguments, word));
        let count = words.len() as u32;
        let command = TransactionCommand::MultiKey(form.command, Arguments(&arguments), count);
        self.begin_planning(command, None, form);
    }
}

/// Encodes a command with `count` arguments as a transaction's queue holds it.
pub(super) fn queued(command: RespCommand, arguments: Arguments<'_>, count: u32) -> Vec<u8> {
    let mut queue = format!("*{}\r\n", count + 1).into_bytes();
    Arguments::push(&mut queue, command.spec().command.name.as_bytes());
    queue.extend_from_slice(arguments.0);
    queue
}
