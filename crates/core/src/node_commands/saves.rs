//! SAVE, BGSAVE, BGREWRITEAOF and LASTSAVE.
//!
//! Another thread takes the snapshot. Only SAVE waits for it, and replies with the outcome at the
//! core's next periodic tick.

use super::NodeCommands;
use super::command_plan::{CommandPlan, Job};
use crate::clients::Clients;
use crate::context::CoreContext;
use crate::core_message::ReplyTo;
use crate::node::SharedNode;
use crate::shared_snapshots::SaveTicket;
use ringlane_protocol::resp::SaveQuery;
use ringlane_types::data::DataWriter;

impl NodeCommands {
    /// Blocks a client until a snapshot has finished.
    pub(super) fn await_save(&mut self, clients: &mut Clients, to: ReplyTo, ticket: SaveTicket) {
        clients.at(to.token.index).input.await_node();
        self.saves.push((to, ticket));
    }

    /// Replies to clients whose snapshot has finished, and forgets disconnected clients.
    pub(crate) fn reply_to_saves(&mut self, cx: &mut CoreContext<'_>) {
        self.saves.retain(|&(to, ticket)| {
            let mut reply = Vec::new();
            match cx.node.snapshots.as_ref().and_then(|snapshots| snapshots.outcome(ticket)) {
                None => return cx.clients.named(to.token).is_some(),
                Some(Ok(())) => DataWriter(&mut reply).word("OK"),
                Some(Err(why)) => DataWriter(&mut reply).error(&format!("ERR {why}")),
            }
            cx.reply_data(to, &reply);
            false
        });
    }
}

pub(super) fn plan_save(node: &SharedNode, query: SaveQuery) -> CommandPlan {
    let mut bytes = Vec::new();
    let mut reply = DataWriter(&mut bytes);
    match (query, &node.snapshots) {
        (SaveQuery::Last, _) => {
            // As in Redis, this is the start time until the first save.
            let saved_at = node.snapshot_status().and_then(|status| status.saved_at);
            reply.integer(saved_at.map_or(node.boot.0 / 1000, |at| at.as_secs()) as i64);
        }
        (SaveQuery::Rewrite, _) if node.journal.is_none() => {
            reply.error("ERR this node has no log: start it with --log-dir");
        }
        (SaveQuery::Rewrite, Some(snapshots)) => {
            let when = if snapshots.is_busy() { "scheduled" } else { "started" };
            snapshots.request();
            reply.word(&format!("Background append only file rewriting {when}"));
        }
        (_, None) => reply.error("ERR this node takes no snapshots: start it with --snapshot-dir"),
        (SaveQuery::Wait, Some(snapshots)) => {
            return CommandPlan::Job(Job::Save(snapshots.request()));
        }
        (SaveQuery::Begin, Some(snapshots)) if snapshots.is_busy() => {
            reply.error("ERR Background save already in progress");
        }
        (SaveQuery::Begin | SaveQuery::Schedule, Some(snapshots)) => {
            let is_busy = snapshots.is_busy();
            snapshots.request();
            reply.word(if is_busy {
                "Background saving scheduled"
            } else {
                "Background saving started"
            });
        }
    }
    CommandPlan::Data(bytes)
}
