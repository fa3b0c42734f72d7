//! SAVE, BGSAVE, BGREWRITEAOF, LASTSAVE, WAITAOF and SHUTDOWN.
//!
//! Another thread takes the snapshot. Only SAVE waits for it, and replies with the outcome at the
//! core's next periodic tick.

use super::NodeCommands;
use super::command_plan::{AwaitedSync, CommandPlan, Job};
use crate::clients::Clients;
use crate::context::{CoreContext, encoded};
use crate::core_message::ReplyTo;
use crate::node::SharedNode;
use crate::node::shared_snapshots::{NO_COPY, SaveTicket};
use ringlane_config::Fsync;
use ringlane_protocol::resp::SaveQuery;
use ringlane_types::data::DataWriter;
use ringlane_types::time::Instant;
use std::sync::atomic::Ordering::Acquire;
use std::time::Duration;

impl NodeCommands {
    /// Blocks a client until a snapshot has finished.
    pub(super) fn await_save(&mut self, clients: &mut Clients, to: ReplyTo, ticket: SaveTicket) {
        clients.at(to.token.index).input.await_node();
        self.saves.push((to, ticket));
    }

    /// Blocks a client until the write-ahead log has synced its writes.
    pub(super) fn await_sync(&mut self, clients: &mut Clients, to: ReplyTo, sync: AwaitedSync) {
        clients.at(to.token.index).input.await_node();
        self.syncs.push((to, sync));
    }

    /// Replies to the WAITAOF commands that are synced or have timed out.
    pub(crate) fn reply_to_syncs(&mut self, cx: &mut CoreContext<'_>) {
        let Some(journal) = &cx.node.journal else { return };
        self.syncs.retain_mut(|(to, sync)| {
            let position = (cx.now != sync.since)
                .then(|| *sync.position.get_or_insert(journal.queue.handed()));
            let is_synced = position.is_some_and(|it| it <= journal.synced.load(Acquire));
            if !is_synced && sync.timeout.is_none_or(|it| cx.now.since(sync.since) < it) {
                return cx.clients.named(to.token).is_some();
            }
            cx.reply_data(*to, &synced_counts(is_synced));
            false
        });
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
        // A snapshot replaces the log so far, if there is one.
        (SaveQuery::Rewrite, Some(snapshots)) => {
            let when = if snapshots.is_busy() { "scheduled" } else { "started" };
            snapshots.request();
            reply.word(&format!("Background append only file rewriting {when}"));
        }
        (_, None) => reply.error("ERR this node takes no snapshots: start it with --snapshot-dir"),
        (SaveQuery::Wait, Some(snapshots)) => {
            return CommandPlan::Job(Job::Save(snapshots.request_awaited()));
        }
        _ if node.running_log().is_some_and(|log| log.status().is_spare()) => {
            reply.error(&format!("ERR {NO_COPY}"));
        }
        (_, Some(snapshots)) if node.running_log().is_some_and(|log| log.status().is_copying) => {
            snapshots.request_awaited();
            reply.word("Background saving scheduled");
        }
        _ if !node.is_up_to_date() => reply.error(
            "ERR this node is not up to date with a leader: use SAVE to rescue the keys that it has",
        ),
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

/// The reply to WAITAOF. No node replicates by Redis' protocol, so the second count is 0.
fn synced_counts(is_synced: bool) -> Vec<u8> {
    encoded(|data| {
        data.list(2);
        data.integer(is_synced.into());
        data.integer(0);
    })
}

/// Plans WAITAOF.
pub(super) fn plan_sync(
    node: &SharedNode,
    now: Instant,
    is_local: bool,
    millis: u64,
) -> CommandPlan {
    let error = match node.journal.as_ref().map(|journal| journal.config.fsync) {
        // The reply itself is held until the sync.
        Some(Fsync::Always) => return CommandPlan::Data(synced_counts(true)),
        _ if !is_local => return CommandPlan::Data(synced_counts(false)),
        None => "ERR WAITAOF cannot be used when numlocal is set but appendonly is disabled.",
        Some(Fsync::No) => "ERR WAITAOF needs --fsync always or everysec",
        Some(_) if node.config.cluster.is_some() => "ERR WAITAOF needs --fsync always in a cluster",
        Some(_) => {
            let timeout = (millis > 0).then(|| Duration::from_millis(millis));
            return CommandPlan::Job(Job::Sync(AwaitedSync {
                since: now,
                timeout,
                position: None,
            }));
        }
    };
    CommandPlan::data(|data| data.error(error))
}

/// Plans SHUTDOWN. `saves` is the client's choice, which must agree with the node's settings.
pub(super) fn plan_shutdown(node: &SharedNode, saves: Option<bool>) -> CommandPlan {
    let error = match (saves, &node.snapshots) {
        (Some(true), None) => "ERR this node takes no snapshots: start it with --snapshot-dir",
        (Some(false), Some(_)) => "ERR a node with --snapshot-dir saves when it stops: omit NOSAVE",
        _ => return CommandPlan::Stop,
    };
    CommandPlan::data(|data| data.error(error))
}
