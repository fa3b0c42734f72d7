//! SAVE, BGSAVE, BGREWRITEAOF and LASTSAVE.
//!
//! Another thread takes the snapshot. Only SAVE waits for it, and replies with the outcome at the
//! next heartbeat.

use std::mem;

use super::plan::CommandPlan;
use crate::core_state::CoreState;
use crate::shared_snapshots::SaveTicket;
use ringlane_io::Token;
use ringlane_protocol::resp::SaveQuery;
use ringlane_types::data::DataWriter;

impl CoreState {
    pub(super) fn plan_save(&self, query: SaveQuery) -> CommandPlan {
        let mut bytes = Vec::new();
        let mut reply = DataWriter(&mut bytes);
        match (query, &self.node.snapshots) {
            (SaveQuery::Last, _) => {
                // As in Redis, the start counts until there is one.
                let saved_at = self.node.snapshot_status().and_then(|status| status.saved_at);
                reply.integer(saved_at.map_or(self.node.boot.0 / 1000, |at| at.as_secs()) as i64);
            }
            (SaveQuery::Rewrite, _) if self.node.journal.is_none() => {
                reply.error("ERR this node has no log: start it with --log-dir");
            }
            (SaveQuery::Rewrite, Some(snapshots)) => {
                let when = if snapshots.is_busy() { "scheduled" } else { "started" };
                snapshots.request();
                reply.word(&format!("Background append only file rewriting {when}"));
            }
            (_, None) => {
                reply.error("ERR this node takes no snapshots: start it with --snapshot-dir")
            }
            (SaveQuery::Wait, Some(snapshots)) => return CommandPlan::Save(snapshots.request()),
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

    /// Has a client wait for the end of a snapshot.
    pub(super) fn await_save(&mut self, token: Token, sequence: u32, ticket: SaveTicket) {
        self.connection_at(token.index).input.await_node();
        self.node_commands.saves.push((token, sequence, ticket));
    }

    /// Replies to clients whose snapshot has finished, and forgets disconnected clients.
    pub(crate) fn reply_to_saves(&mut self) {
        let mut saves = mem::take(&mut self.node_commands.saves);
        saves.retain(|&(token, sequence, ticket)| {
            let mut reply = Vec::new();
            match self.node.snapshots.as_ref().and_then(|snapshots| snapshots.outcome(ticket)) {
                None => return self.connection(token).is_some(),
                Some(Ok(())) => DataWriter(&mut reply).word("OK"),
                Some(Err(why)) => DataWriter(&mut reply).error(&format!("ERR {why}")),
            }
            self.reply_data(token, sequence, &reply);
            false
        });
        self.node_commands.saves = saves;
    }
}
