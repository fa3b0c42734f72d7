//! Carries transactions between cores, and returns their results to the requesting connection.
//!
//! The engine executes them.

use super::{CoreState, LONG_LINE_BYTES};
use crate::connection_memory::UNCOUNTED_BYTES;
use crate::core_message::{CoreMessage, ReplyTo};
use crate::links::LinkTable;
use crate::mesh::Mesh;
use ringlane_engine::Transaction;
use ringlane_protocol::{AdminReply, encode_admin};
use ringlane_types::key::Databases;
use ringlane_types::time::Instant;

/// Requests of transactions per turn. What is left waits for the next one.
const REQUESTS_PER_TURN: u32 = 1024;

impl CoreState {
    /// Takes a transaction that has arrived here, or come home.
    pub(crate) fn take_transaction(&mut self, mut transaction: Box<Transaction>) {
        if !transaction.is_done() {
            return self.engine.accept(transaction);
        }
        if transaction.wait().is_some() {
            return self.waits.take_attempt(transaction);
        }
        let ReplyTo { token, sequence } = ReplyTo::of(&transaction.client);
        if transaction.has_all_keys() {
            let reply =
                if transaction.has_failed() { AdminReply::Unlogged } else { AdminReply::Done };
            return self.finish(token, sequence, &|reply_context, mut out| {
                encode_admin(reply_context, reply, &mut out);
            });
        }
        if transaction.is_continuation() {
            if let Some(connection) = self.connection(token) {
                connection.session.is_continuation_away = false;
            }
            let (to, databases) = (ReplyTo { token, sequence }, *self.engine.databases());
            return transaction
                .reply_continuation(databases, |reply| self.complete_continuation(to, reply));
        }
        if let flushes @ 1.. = transaction.flushes() {
            self.counters.cmd_flush += flushes as u64;
            self.node.set_flushed_at(self.now);
        }
        // A client that has disconnected in the meantime gets no reply.
        if let Some(connection) = self.connection(token)
            && connection.session.is_transaction_away()
        {
            connection.session.end_transaction(transaction);
            self.list(token.index);
            self.mark_dirty(token.index);
        }
    }

    /// Has everything in `databases` become a miss at a time, for a client that waits.
    pub(super) fn send_off_flush(
        &mut self,
        client: ReplyTo,
        databases: Databases,
        at: Instant,
        mesh: &mut Mesh,
    ) {
        let later = (at > self.now).then_some(at);
        let client = client.requester(self.engine.config().core);
        let journal = self.node.journal.as_ref().filter(|_| later.is_none());
        let flush = match journal {
            Some(it) if it.full_disk.admit_flush(databases, it.queue.handed()) => {
                self.node.snapshots.iter().for_each(|snapshots| snapshots.wanted.notify_one());
                Transaction::forced_flush(client, databases, self.core_count())
            }
            _ => Transaction::flush(client, databases, later, self.core_count()),
        };
        mesh.send(0, CoreMessage::Transaction(flush));
    }

    /// Works on the transactions that are here. True if there is more to do.
    pub(crate) fn advance_transactions(
        &mut self,
        mesh: &mut Mesh,
        links: Option<&mut LinkTable>,
    ) -> bool {
        if self.is_log_overrun {
            return false;
        }
        let here = self.engine.config().core;
        let mut home = Vec::new();
        let mut budget = REQUESTS_PER_TURN;
        let mut pass_on = |core, transaction| {
            if core == here {
                home.push(transaction);
            } else {
                mesh.send(core, CoreMessage::Transaction(transaction));
            }
        };
        let more = self.engine.advance_transactions(self.now, &mut budget, &mut pass_on);
        if let Some(links) = links {
            self.engine.replicate_transactions(self.now, &mut budget, links, pass_on);
        }
        home.into_iter().for_each(|transaction| self.take_transaction(transaction));
        more
    }

    /// Has a connection forget the commands since MULTI if they are long and connection memory is used up, or
    /// if it is far beyond that.
    pub(super) fn bound_transaction(&mut self, index: u32) {
        let bytes = self.connections.at(index).session.transaction_bytes();
        let fits = bytes <= UNCOUNTED_BYTES
            || self.memory.admits_excess(0)
                && (bytes <= LONG_LINE_BYTES || self.memory.admits(index, 0));
        if !fits {
            self.connection_at(index).session.drop_transaction();
        }
    }
}
