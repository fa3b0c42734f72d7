//! SYNC. Another thread makes the RDB file. The client's core writes it as the client reads, and carries
//! that thread's queries to other nodes.

use std::mem;

use super::command_plan::{CommandPlan, Job};
use super::route::{Route, Scope};
use super::{Gather, NodeCommands, PeerQuery, PendingCommand};
use crate::connection::Life;
use crate::context::{CoreContext, encoded};
use crate::core_message::{CoreMessage, CoreQuery, KeySlots, KeysQuery, ReplyTo};
use crate::mesh::Mesh;
use crate::node::shared_backups::{
    BUSY, BackupQuery, BackupRequest, BackupSource, ClientBackup, Ending, Question,
};
use ringlane_cluster_types::link::Peer;
use ringlane_cluster_types::status::Health;
use ringlane_protocol::{AdminReply, Output};
use ringlane_types::key::Database;
use ringlane_types::scan_cursor::KeyCursor;

const INCOMPLETE: &str = "TRYAGAIN a node with keys is unreachable, so the file could lack some: see `ringlane cluster status`";
const NOT_FINALIZED: &str =
    "ERR SYNC needs the upgrade to be complete: run `ringlane cluster finalize`";

/// Plans SYNC, and passes it to the thread.
pub(super) fn plan_backup(cx: &CoreContext<'_>, has_only_functions: bool) -> CommandPlan {
    let refusal = |error: &str| CommandPlan::data(|data| data.error(error));
    if !cx.node.config.permissions.dump {
        return CommandPlan::Reply(AdminReply::CacheDumpNotAllowed);
    }
    let source = match find_keys(cx) {
        Ok(_) if has_only_functions => BackupSource::Nowhere,
        Ok(source) => source,
        Err(error) => return refusal(error),
    };
    let mut state = cx.node.backups.state();
    if !state.is_enabled || cx.node.is_stopping() {
        return refusal("ERR this node is not serving backups");
    } else if state.client.is_some() {
        return refusal(&format!("TRYAGAIN {BUSY}"));
    }
    let request = Some(BackupRequest { core: cx.engine.config().core as usize, source });
    state.client = Some(ClientBackup { request, ..ClientBackup::default() });
    drop(state);
    cx.node.backups.wake();
    CommandPlan::Job(Job::Backup)
}

/// Finds the nodes that together have each key once.
fn find_keys(cx: &CoreContext<'_>) -> Result<BackupSource, &'static str> {
    let (Some(coordinator), Some(cluster)) = (cx.engine.coordinator(), &cx.node.config.cluster)
    else {
        return Ok(BackupSource::Here);
    };
    let view = coordinator.view().ok_or(INCOMPLETE)?;
    let reachable = coordinator.reachable_members(cx.now).ok_or(NOT_FINALIZED)?;
    if !cx.node.mode().routes_by_group() {
        if !cluster.mode().prefers_availability() {
            return Err(NOT_FINALIZED);
        }
        // Any one node may have the only copy of a write.
        let statuses = cx.node.members().unwrap_or_default();
        if reachable.len() < view.roster().members().len()
            || statuses.ring_nodes.iter().any(|it| it.weight > 0 && it.health == Health::Dead)
        {
            return Err(INCOMPLETE);
        }
    }
    let route = Route::plan(cx, &Scope::Keys, KeyCursor::default()).ok_or(INCOMPLETE)?;
    // Without groups, the replicas that list no keys are compared with those that do.
    let holders = reachable.iter().filter(|it| view.member(it.index).weight > 0);
    let own = (None, cx.engine.config().core_count);
    let holders = holders.map(|it| it.remote.map_or(own, |(key, cores)| (Some(key), cores.into())));
    let nodes = if cx.node.mode().routes_by_group() { route.nodes } else { holders.collect() };
    Ok(BackupSource::Shares(nodes, route.listers.ok_or(NOT_FINALIZED)?))
}

impl NodeCommands {
    /// Blocks a client until its backup has ended.
    pub(super) fn await_backup(&mut self, cx: &mut CoreContext<'_>, to: ReplyTo) {
        cx.clients.at(to.token.index).input.await_node();
        let number = self.pending.insert(PendingCommand::new(to, Gather::Backup, 0));
        self.awaiting_reader.push(number as u32);
    }

    /// Passes on what the thread has produced. The command outlasts its client, so that the thread can
    /// cancel the shares of other nodes.
    #[cold]
    pub(super) fn continue_backup(
        &mut self,
        cx: &mut CoreContext<'_>,
        number: u32,
        mesh: &mut Mesh,
    ) {
        let (to, backups) = (self.pending[number as usize].to, &cx.node.backups);
        let mut state = backups.state();
        let backup = state.client.as_mut().expect("only this command ends it");
        let (queries, ending) = (mem::take(&mut backup.queries), backup.ending.take());
        let is_full = cx.clients.named(to.token).map(|it| it.is_output_full());
        let was_gone = mem::replace(&mut backup.is_gone, is_full.is_none());
        let takes_output = is_full != Some(true) || ending.is_some();
        let output = if takes_output { mem::take(&mut backup.output) } else { Default::default() };
        state.client.take_if(|_| ending.is_some());
        drop(state);
        if !output.is_empty() || is_full.is_none() && !was_gone {
            backups.wake();
        }
        queries.into_iter().for_each(|query| self.send_backup_query(to, query, mesh));
        if is_full.is_some() && !output.is_empty() {
            let connection = cx.clients.writable(to.token.index);
            output.iter().for_each(|bytes| connection.out.bytes(bytes));
            cx.clients.mark_dirty(to.token.index);
        }
        let Some(ending) = ending else { return self.awaiting_reader.push(number) };
        self.pending.remove(number as usize);
        match ending {
            _ if is_full.is_none() => {}
            Ending::Refused(error) => cx.reply_data(to, &encoded(|data| data.error(&error))),
            // No client is to wait for changes.
            Ending::Complete => {
                cx.clients.at(to.token.index).life.advance(Life::Draining);
                cx.finish(to, &|_, _| {});
            }
            Ending::Broken => {
                cx.finish(to, &|_, _| {});
                cx.clients.abort(to.token.index);
            }
        }
    }

    fn send_backup_query(&mut self, client: ReplyTo, query: BackupQuery, mesh: &mut Mesh) {
        let BackupQuery { to: (node, core), question, reply } = query;
        let number =
            self.pending.insert(PendingCommand::new(client, Gather::Relay(reply), 1)) as u32;
        // The count of keys is the cheapest listing, and is confirmed like any other.
        let count = |listers| {
            let slots = KeySlots::Listed(listers);
            CoreQuery::Keys(KeysQuery {
                counts_all: true,
                slots,
                ..KeysQuery::all(Database::FIRST)
            })
        };
        let (node, query) = match (node, question) {
            (Some(node), Question::Step(step)) => (node, PeerQuery::Share(step)),
            (Some(node), Question::Confirm(listers)) => (node, PeerQuery::Core(count(listers))),
            (None, Question::Confirm(listers)) => {
                return mesh.send(core, CoreMessage::Query(number, count(listers)));
            }
            (None, Question::Step(_)) => unreachable!("the thread serves its own share"),
        };
        self.unsent.push((number, Peer { node, core: core as u16 }, query));
    }
}
