//! Dispatches commands about the whole node, such as INFO, and the queries of other cores, to the
//! components of this core that execute them.

use ringlane_metrics::stats::CoreStats;
use std::time::Duration;

use super::{COMMAND_REQUESTS, CoreState};
use crate::connection::{Input, Life};
use crate::context::CoreContext;
use crate::core_message::{CoreMessage, CoreQuery, CoreReply, ReplyTo};
use crate::mesh::Mesh;
use crate::node_commands::client_queries::visit_clients;
use crate::node_commands::cluster_flush::{flush_up_to, next_version};
use crate::node_commands::command_plan::CommandPlan;
use crate::node_commands::held_slices::Walker;
use crate::node_commands::keys::list_keys;
use crate::node_commands::listings::{list_connections, list_items};
use crate::node_commands::plan::plan_command;
use crate::node_commands::{Gather, channel_queries};
use crate::stats::StatsSources;
use crate::tracking::redirects::has_recipient;
use crate::transactions;
use ringlane_cluster_types::version::Version;
use ringlane_engine::Transaction;
use ringlane_protocol::admin_command::AdminCommand;
use ringlane_protocol::{AdminReply, ReplyContext};

impl CoreState {
    /// Starts a node command of a connection whose pipeline is empty.
    pub(super) fn begin_command(
        &mut self,
        index: u32,
        command: AdminCommand<'_>,
        reply_context: &ReplyContext<'_>,
        mesh: &mut Mesh,
    ) {
        let cx = &mut CoreContext::new(&mut self.engine, &mut self.clients, &self.view);
        let (form, limiters) = (reply_context.form, &mut self.rate_limiters);
        let plan = match command {
            AdminCommand::LogIn { credentials, client_name } => {
                self.logins.plan_login(cx, limiters, index, &credentials, client_name, form)
            }
            command => Some(plan_command(cx, command, index, form)),
        };
        if let Some(plan) = plan {
            self.carry_out(index, plan, reply_context, mesh);
        }
    }

    /// Carries out what operators have ordered for the whole store.
    fn apply_orders(&mut self) {
        let new = self.view.node().core_orders();
        let old = std::mem::replace(&mut self.orders, new);
        if new.statistics_reset != old.statistics_reset {
            self.reset_counters();
        }
        if new.pauses.all != old.pauses.all {
            self.scheduler.set_pause(new.pauses.all);
        }
        if new.pauses != old.pauses {
            self.engine.pause_writes(None);
            self.engine.pause_writes(Some(new.pauses.writes).filter(|end| *end > self.view.now()));
            self.clients.wake_held_back();
        }
    }

    /// Applies changes of users to their connections, and replies to verified logins and confirmed changes.
    #[cold]
    pub(super) fn apply_user_news(&mut self, mesh: &mut Mesh) {
        self.apply_orders();
        let cx = &mut CoreContext::new(&mut self.engine, &mut self.clients, &self.view);
        self.logins.apply_changed_users(cx.clients, cx.node);
        self.node_commands.reply_to_changes(cx);
        for (index, form, plan) in self.logins.take_verified(cx, &mut self.rate_limiters) {
            self.carry_out(index, plan, &ReplyContext::plain(form), mesh);
        }
    }

    /// Carries out a command's plan: replies at once, or starts the work that the reply needs.
    fn carry_out(
        &mut self,
        index: u32,
        plan: CommandPlan,
        reply_context: &ReplyContext<'_>,
        mesh: &mut Mesh,
    ) {
        let cx = &mut CoreContext::new(&mut self.engine, &mut self.clients, &self.view);
        let connection = cx.clients.at(index);
        connection.session.quantum.spend(COMMAND_REQUESTS);
        let sequence = connection.session.pipeline.reserve(reply_context);
        let to = ReplyTo { token: connection.token, sequence };
        match plan {
            CommandPlan::Reply(reply) => cx.reply_admin(to, reply),
            CommandPlan::Data(data) => cx.reply_data(to, &data),
            CommandPlan::Ask(kind, queries) => self.ask_all(to, kind, queries, mesh),
            CommandPlan::Job(job) => self.node_commands.begin(cx, to, job, mesh),
            CommandPlan::Flush(databases, at) => {
                connection.input.await_node();
                transactions::send_off_flush(cx, to, databases, at, mesh);
            }
            CommandPlan::Swap(databases) => {
                connection.input.await_node();
                let config = cx.engine.config();
                let swap =
                    Transaction::swap(to.requester(config.core), databases, config.core_count);
                mesh.send(0, CoreMessage::Transaction(swap));
            }
            CommandPlan::Wait(query) => {
                self.blocked_pops.begin_wait(cx, to, query, reply_context.form, mesh)
            }
            CommandPlan::AwaitReplicas(query) => {
                self.replica_waits.await_replicas(cx, to, query, mesh)
            }
            CommandPlan::Watch(filter) => {
                let reply = self.monitors.begin_watch(cx, index, filter);
                cx.reply_admin(to, reply);
            }
            CommandPlan::Maintenance => {
                self.maintenance.record_listener(cx.clients, index);
                cx.reply_admin(to, AdminReply::Done);
            }
            CommandPlan::Move(core) => {
                cx.reply_admin(to, AdminReply::Done);
                self.departures.begin(cx.clients, to.token, core);
            }
            CommandPlan::TakeWork(query) => self.sidecars.hand_out(cx, to, query),
            CommandPlan::Audit(query) => super::backing::audit(cx, to, &query),
            CommandPlan::Follow(prefixes) => {
                self.sidecars.follow(cx, to, &prefixes);
                self.has_remote_work |= self.engine.has_backed_keys();
            }
            CommandPlan::Stop => {
                connection.life.advance(Life::Draining);
                cx.finish(to, &|_, _| {});
                cx.node.leave();
            }
        }
    }

    /// Sends each query to every other core, and executes it here at once.
    fn ask_all(&mut self, to: ReplyTo, kind: Gather, queries: Vec<CoreQuery>, mesh: &mut Mesh) {
        let (here, cores) = (self.engine.config().core, self.engine.config().core_count);
        let reply_count = cores as usize * queries.len();
        self.clients.at(to.token.index).input.await_node();
        let Some(number) = self.node_commands.begin_gather(to, kind, reply_count) else { return };
        for query in queries {
            for core in (0..cores).filter(|&core| core != here) {
                mesh.send(core, CoreMessage::Query(number, query.clone()));
            }
            let reply = self.reply_to_query(query);
            self.on_reply(here, number, reply, mesh);
        }
    }

    /// Handles core `from`'s reply to command `number`.
    pub(crate) fn on_reply(&mut self, from: u32, number: u32, reply: CoreReply, mesh: &mut Mesh) {
        let cx = &mut CoreContext::new(&mut self.engine, &mut self.clients, &self.view);
        self.node_commands.on_reply(cx, from, number, reply, mesh);
    }

    /// Handles the control executor's reply to a request for a page.
    #[cold]
    pub(crate) fn on_page(&mut self, to: ReplyTo, reply: &[u8]) {
        let cx = &mut CoreContext::new(&mut self.engine, &mut self.clients, &self.view);
        self.node_commands.deliver_bytes(cx, to, reply);
    }

    /// Replies to query `number` of a `core`, at once or after a commit.
    pub(crate) fn on_query(&mut self, core: u32, number: u32, query: CoreQuery, mesh: &mut Mesh) {
        let lists_keys = matches!(query, CoreQuery::Keys(_));
        let reply = match self.reply_to_query(query) {
            CoreReply::Slice(slice) if lists_keys => {
                let cx = &mut CoreContext::new(&mut self.engine, &mut self.clients, &self.view);
                let to = Walker::Core { core, number };
                self.node_commands.held_slices.hold(cx, to, slice).map(CoreReply::Slice)
            }
            reply => Some(reply),
        };
        reply.into_iter().for_each(|reply| mesh.send(core, CoreMessage::Reply(number, reply)));
    }

    /// Responds to a query about this core.
    fn reply_to_query(&mut self, query: CoreQuery) -> CoreReply {
        // After a settings change, a core's reply guarantees that the change is in effect on that
        // core.
        self.view.poll_settings(&mut self.engine);
        let cx = &mut CoreContext::new(&mut self.engine, &mut self.clients, &self.view);
        let now = cx.now;
        match query {
            CoreQuery::FollowSettings => CoreReply::Done,
            CoreQuery::TrackChanges => {
                cx.engine.shard_mut().track_changes(true);
                CoreReply::Done
            }
            CoreQuery::Stats => CoreReply::Stats(Box::new(self.report_stats())),
            CoreQuery::Connections { from } => {
                let (connections, next) =
                    list_connections(cx.clients, now, self.statistics.listeners(), from);
                CoreReply::Connections { connections, next }
            }
            CoreQuery::Prefixes => CoreReply::Prefixes(Box::new(
                cx.engine.response_hooks().prefixes.clone().unwrap_or_default(),
            )),
            CoreQuery::Survey(at) => {
                CoreReply::Survey(self.statistics.scan_big_keys(cx.engine, at, now))
            }
            CoreQuery::CountPrefixes(on) => {
                // What has been counted remains visible.
                cx.engine.response_hooks_mut().prefixes.get_or_insert_default().switch(on);
                CoreReply::Done
            }
            CoreQuery::ResetCounters => self.reset_counters(),
            CoreQuery::NextVersion => CoreReply::Version(next_version(cx.engine, now)),
            CoreQuery::HasDirtyRecords => CoreReply::Found(cx.engine.shard().dirty_usage().0 > 0),
            CoreQuery::FlushAll(databases, at) => flush_up_to(cx, databases, at, Version::NONE),
            CoreQuery::FlushUpTo(databases, at, version) => flush_up_to(cx, databases, at, version),
            CoreQuery::Pause(until) => {
                self.scheduler.set_pause(until);
                if until <= now {
                    cx.engine.pause_writes(None);
                    cx.clients.wake_held_back();
                }
                CoreReply::Done
            }
            CoreQuery::PauseWrites(until) => {
                cx.engine.pause_writes(Some(until));
                CoreReply::Done
            }
            CoreQuery::ReassignPage(from, to) => {
                CoreReply::Reassigned(cx.engine.shard_mut().reassign_page(from, to))
            }
            CoreQuery::Subscribers(kind, names) => {
                let pubsub = cx.engine.pubsub();
                CoreReply::Subscribers(channel_queries::count_subscribers(pubsub, kind, &names))
            }
            CoreQuery::Channels(query) => {
                CoreReply::Slice(channel_queries::list(cx.engine.pubsub(), &query))
            }
            CoreQuery::Clients(query) => CoreReply::Slice(visit_clients(cx, &query)),
            CoreQuery::HasClient(wanted) => CoreReply::Found(has_recipient(cx.clients, &wanted)),
            CoreQuery::Unblock(id, is_error) => CoreReply::Found(self.unblock_client(id, is_error)),
            CoreQuery::Keys(query) => {
                list_keys(cx.engine, now, &query).map_or(CoreReply::Unlisted, CoreReply::Slice)
            }
            CoreQuery::Items(query) => list_items(cx.engine, now, query),
        }
    }

    fn reset_counters(&mut self) -> CoreReply {
        let cx = &mut CoreContext::new(&mut self.engine, &mut self.clients, &self.view);
        self.statistics.reset(cx);
        self.request_timer.stopwatch().reset();
        self.event_loop.home().turns.timer().report = Default::default();
        self.event_loop.home().poll_policy.longest_turn = Duration::ZERO;
        CoreReply::Done
    }

    fn report_stats(&mut self) -> CoreStats {
        let is_paused = self.scheduler.is_paused(self.view.now()) || self.engine.pauses_writes();
        let paused_clients = if is_paused { self.clients.count_held_back() } else { 0 };
        let sources = StatsSources {
            stopwatch: self.request_timer.stopwatch(),
            event_loop: &self.event_loop.home(),
            thread: self.event_loop.thread(),
            watchers: self.monitors.count(),
            blocking_keys: self.blocked_pops.key_counts(),
            blocked_clients: self.blocked_pops.len() + self.replica_waits.len() + paused_clients,
        };
        let cx = &mut CoreContext::new(&mut self.engine, &mut self.clients, &self.view);
        self.statistics.report(cx, &sources)
    }

    /// Publishes this core's statistics, if scripts have asked for them lately.
    pub(crate) fn publish_stats_for_scripts(&mut self) {
        if self.view.node().script_stats.are_wanted(self.view.now()) {
            let stats = self.report_stats();
            self.view.node().script_stats.publish(self.engine.config().core, stats);
        }
    }

    /// CLIENT UNBLOCK. Returns whether this core has such a client, and the client was blocked.
    fn unblock_client(&mut self, id: i64, is_error: bool) -> bool {
        let blocked = self.clients.table().find(id).filter(|it| it.input == Input::AwaitingNode);
        let Some(token) = blocked.map(|it| it.token) else { return false };
        let cx = &mut CoreContext::new(&mut self.engine, &mut self.clients, &self.view);
        self.blocked_pops.unblock(cx.now, token, is_error)
            || self.replica_waits.unblock(cx, token, is_error)
    }
}
