//! Moves transactions (MULTI/EXEC, scripts and multi-key commands) between the cores that own their
//! keys, and returns their results to the requesting connection.
//!
//! The engine executes the transactions.

use crate::blocking::BlockedPops;
use crate::context::CoreContext;
use crate::core_message::{CoreMessage, ReplyTo};
use crate::links::LinkTable;
use crate::mesh::Mesh;
use ringlane_engine::{PartialReply, Transaction};
use ringlane_protocol::AdminReply;
use ringlane_types::Budget;
use ringlane_types::key::Databases;
use ringlane_types::time::Instant;

/// Requests of transactions per turn. What is left waits for the next one.
const REQUESTS_PER_TURN: u32 = 1024;

/// Accepts a transaction that has arrived at this core, or returned to its client's core.
pub(crate) fn take(
    cx: &mut CoreContext<'_>,
    pops: &mut BlockedPops,
    mut transaction: Box<Transaction>,
) {
    if !transaction.is_done() {
        return cx.engine.accept(transaction);
    }
    if transaction.wait().is_some() {
        return pops.take_attempt(transaction);
    }
    let to = ReplyTo::of(&transaction.client);
    if transaction.has_all_keys() {
        let reply = if transaction.has_failed() { AdminReply::Unlogged } else { AdminReply::Done };
        return cx.reply_admin(to, reply);
    }
    if transaction.is_continuation() {
        if let Some(connection) = cx.clients.named(to.token) {
            connection.session.is_continuation_away = false;
        }
        let databases = *cx.engine.databases();
        return transaction.reply_continuation(databases, |reply| match reply {
            PartialReply::Whole(response) => cx.complete(to, response),
            PartialReply::Part(part) => {
                cx.clients.complete_part(to, Some(part), cx.engine.monitor(), cx.now)
            }
            PartialReply::Broken => cx.clients.complete_part(to, None, None, cx.now),
        });
    }
    if let flushes @ 1.. = transaction.flushes() {
        cx.clients.counters.cmd_flush += flushes as u64;
        cx.node.set_flushed_at(cx.now);
    }
    // A client that has disconnected in the meantime gets no reply.
    if let Some(connection) = cx.clients.named(to.token)
        && connection.session.is_transaction_away()
    {
        connection.session.end_transaction(transaction);
        cx.clients.wake(to.token.index);
        cx.clients.mark_dirty(to.token.index);
    }
}

/// Starts a flush of `databases` that takes effect at `at`, for a waiting client.
pub(crate) fn send_off_flush(
    cx: &mut CoreContext<'_>,
    client: ReplyTo,
    databases: Databases,
    at: Instant,
    mesh: &mut Mesh,
) {
    let later = (at > cx.now).then_some(at);
    let client = client.requester(cx.engine.config().core);
    let journal = cx.node.journal.as_ref().filter(|_| later.is_none());
    let flush = match journal {
        Some(it) if it.full_disk.admit_flush(databases, it.queue.handed()) => {
            cx.node.snapshots.iter().for_each(|snapshots| snapshots.wanted.notify_one());
            Transaction::forced_flush(client, databases, cx.engine.config().core_count)
        }
        _ => Transaction::flush(client, databases, later, cx.engine.config().core_count),
    };
    mesh.send(0, CoreMessage::Transaction(flush));
}

/// Advances the transactions on this core. True if there is more to do.
pub(crate) fn advance(
    cx: &mut CoreContext<'_>,
    pops: &mut BlockedPops,
    mesh: &mut Mesh,
    links: Option<&mut LinkTable>,
) -> bool {
    let here = cx.engine.config().core;
    cx.engine.send_claims(cx.now, |core, claim| mesh.claim(core, claim));
    let mut home = Vec::new();
    let mut budget = Budget::new(REQUESTS_PER_TURN);
    let mut pass_on = |core, transaction| {
        if core == here {
            home.push(transaction);
        } else {
            mesh.send(core, CoreMessage::Transaction(transaction));
        }
    };
    let more = cx.engine.advance_transactions(cx.now, &mut budget, &mut pass_on);
    if let Some(links) = links {
        cx.engine.replicate_transactions(cx.now, &mut budget, links, pass_on);
    }
    home.into_iter().for_each(|transaction| take(cx, pops, transaction));
    more
}
