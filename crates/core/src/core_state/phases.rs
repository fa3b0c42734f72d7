//! The steps of a core's event loop that involve several of its components, such as applying
//! changed settings, advancing transactions and periodic maintenance.

use std::rc::Rc;
use std::time::Duration;

use super::CoreState;
use crate::cluster_io::script_sharing::ScriptSharing;
use crate::connection::Connection;
use crate::context::CoreContext;
use crate::core_message::{CensusMessage, WaitMessage};
use crate::limits::idle::close_idle;
use crate::links::LinkTable;
use crate::mesh::Mesh;
use crate::node_commands::acl::count_admin_refusals;
use crate::node_commands::held_slices::Walker;
use crate::node_commands::peer_queries::{self, reply_to_peer};
use crate::outbound::Outbound;
use crate::pubsub::release_publishers;
use crate::sending::Sending;
use crate::tracking::{self, track_changes};
use crate::transactions;
use ringlane_engine::{QueryEvent, Transaction};
use ringlane_io::IoQueue;
use ringlane_replication::commits::Commits;
use ringlane_types::Budget;
use ringlane_types::time::Instant;

/// Items evicted or moved per turn to make space for long values; each costs about half a
/// microsecond.
const EVICTIONS_PER_TURN: u32 = 512;

impl CoreState {
    /// Takes the time of a new turn, and renews the budgets.
    pub(crate) fn begin_turn(&mut self, now: Instant, micros: u32) {
        if let Some(step) = self.view.set_time(now, &mut self.engine) {
            self.rewind(step);
        }
        self.request_timer.begin_turn(micros);
        self.scheduler.begin_turn();
        self.engine.set_eviction_budget(Budget::new(EVICTIONS_PER_TURN));
        #[cfg(test)]
        self.node_commands.reply_due(&mut CoreContext::new(
            &mut self.engine,
            &mut self.clients,
            &self.view,
        ));
        Rc::get_mut(&mut self.scratch).expect("borrowed within a turn only").reset();
    }

    /// Adjusts to a clock that was set back by `step`. Keys keep their expiry times, as in Redis.
    /// Pauses and timeouts keep their durations, and rate limits start again.
    #[cold]
    fn rewind(&mut self, step: Duration) {
        self.scheduler.rewind(step);
        self.blocked_pops.rewind(step);
        self.rate_limiters.rewind(step);
        self.view.node().quotas.forgive_rates();
        self.statistics.rewind(step);
    }

    /// Pauses all clients until `end` at least.
    pub(crate) fn pause_until(&mut self, end: Instant) {
        self.scheduler.extend_pause(end);
    }

    /// Applies what other threads have changed: subscriptions, settings, users and watchers. Runs
    /// before requests are read, because their clients may already know of a change.
    #[inline]
    pub(crate) fn poll_node(&mut self, mesh: &mut Mesh) {
        self.scheduler.set_held_back(track_changes(&mut self.engine, self.view.node(), mesh));
        self.view.poll_settings(&mut self.engine);
        if self.logins.take_news(self.view.node()) {
            self.apply_user_news(mesh);
        }
        self.monitors.poll_watchers(&mut self.engine, self.view.node());
    }

    /// Accepts a transaction that has arrived at this core, or returned to its client's core.
    pub(crate) fn take_transaction(&mut self, transaction: Box<Transaction>) {
        let cx = &mut CoreContext::new(&mut self.engine, &mut self.clients, &self.view);
        transactions::take(cx, &mut self.blocked_pops, transaction);
    }

    /// Advances the transactions on this core. True if there is more to do.
    pub(crate) fn advance_transactions(&mut self, outbound: Outbound<'_>) -> bool {
        let cx = &mut CoreContext::new(&mut self.engine, &mut self.clients, &self.view);
        transactions::advance(cx, &mut self.blocked_pops, outbound.mesh, outbound.links)
    }

    /// Continues the requests for backed keys. True if there is more to do.
    pub(crate) fn advance_backed(&mut self, outbound: Outbound<'_>) -> bool {
        let cx = &mut CoreContext::new(&mut self.engine, &mut self.clients, &self.view);
        self.sidecars.advance(cx, outbound.mesh, outbound.links)
    }

    /// Closes the connections of a stopping core. Sidecars stay until they have stored its writes.
    pub(crate) fn close_clients(&mut self, hurry: bool) {
        let dirty_items = self.engine.pending_writes();
        let stopping_for = self.view.node().stopping_for();
        // Other nodes close their tunnels to a former leader as soon as they have its replies.
        let is_spared = |connection: &Connection| {
            connection.is_remote() && self.engine.is_follower()
                || self.sidecars.is_needed(connection.token, dirty_items, stopping_for)
        };
        self.clients.close_all(hurry, is_spared);
    }

    /// Logs the writes that a stopped core has not passed on to the database.
    pub(crate) fn warn_of_dirty_items(&self) {
        let (count, _) = self.engine.shard().dirty_usage();
        if count > 0 {
            log::warn!(kind = "stop", count;
                "core {} stops with {count} dirty items: the database never gets them unless a \
                 replica, the write-ahead log, a snapshot or a warm restart keeps them",
                self.engine.config().core);
        }
    }

    /// Handles a message about a blocking pop.
    pub(crate) fn on_wait(&mut self, message: WaitMessage, mesh: &mut Mesh) {
        let cx = &mut CoreContext::new(&mut self.engine, &mut self.clients, &self.view);
        self.blocked_pops.on_wait(cx, message, mesh);
    }

    /// Handles a message about a WAIT.
    pub(crate) fn on_ack_count(&mut self, message: CensusMessage, links: &mut LinkTable) {
        let cx = &mut CoreContext::new(&mut self.engine, &mut self.clients, &self.view);
        self.replica_waits.on_ack_count(cx, message, links);
    }

    /// Continues each WAIT on the leader of the replicated log.
    pub(crate) fn count_replicas(&mut self, commits: &mut Commits) {
        let cx = &mut CoreContext::new(&mut self.engine, &mut self.clients, &self.view);
        self.replica_waits.count_in_log(cx, commits);
    }

    /// The time until such a WAIT times out.
    pub(crate) fn replica_wait_ends_in(&self) -> Option<Duration> {
        Some(self.replica_waits.next_due()?.since(self.view.now()))
    }

    /// Returns the commands of blocked clients to their input, for the next leader to execute.
    pub(crate) fn restart_waits(&mut self, mesh: &mut Mesh) {
        let cx = &mut CoreContext::new(&mut self.engine, &mut self.clients, &self.view);
        self.blocked_pops.restart_waits(cx, mesh);
        self.replica_waits.restart_waits(cx);
    }

    /// Continues the cluster flushes whose barrier has ended.
    pub(crate) fn end_barriers(&mut self, mesh: &mut Mesh) {
        let cx = &mut CoreContext::new(&mut self.engine, &mut self.clients, &self.view);
        self.node_commands.end_barriers(cx, mesh);
    }

    /// Serves the queries of other nodes, handles their replies, and sends this core's queries.
    /// True if there were any.
    pub(crate) fn exchange_queries(
        &mut self,
        scripts: &mut ScriptSharing,
        links: &mut LinkTable,
        mesh: &mut Mesh,
    ) -> bool {
        let cx = &mut CoreContext::new(&mut self.engine, &mut self.clients, &self.view);
        let events = cx.engine.take_query_events();
        let has_events = !events.is_empty();
        for event in events {
            match event {
                QueryEvent::Received(ticket, body) => {
                    let held = &mut self.node_commands.held_slices;
                    let hold = |cx: &mut CoreContext<'_>, slice| {
                        held.hold(cx, Walker::Peer(ticket), slice)
                    };
                    if let Some(reply) = peer_queries::execute(cx, &body, hold) {
                        reply_to_peer(links, ticket, &reply);
                    }
                }
                QueryEvent::Ended(peer_queries::OF_WALK, number, reply) => {
                    let slice = reply.and_then(|body| peer_queries::read_slice(&body));
                    self.node_commands.on_slice(cx, number, slice, mesh);
                }
                QueryEvent::Ended(_, number, reply) => {
                    scripts.on_reply(cx.node, cx.now, number, reply)
                }
            }
        }
        self.node_commands.held_slices.release(cx, links, mesh);
        has_events | scripts.share(cx, links) | self.node_commands.send_queries(cx, links)
    }

    /// Pushes maintenance notifications to some more clients. True if others are left.
    #[inline]
    pub(crate) fn announce(&mut self) -> bool {
        let cx = &mut CoreContext::new(&mut self.engine, &mut self.clients, &self.view);
        self.maintenance.announce(cx)
    }

    /// Reports this turn's changes to other cores and to blocked clients. True if work is left.
    #[inline]
    pub(crate) fn notify_changes(&mut self, outbound: Outbound<'_>) -> bool {
        let Outbound { mesh, mut links, .. } = outbound;
        let cx = &mut CoreContext::new(&mut self.engine, &mut self.clients, &self.view);
        tracking::notify_changes(cx.engine, cx.now, mesh, links.as_deref_mut());
        self.blocked_pops.notify_blocked_clients(cx, mesh, links) | cx.engine.has_handed_over()
    }

    /// Applies the quotas to this turn's active clients, and sends the turn's output. True if a
    /// watcher needs another turn.
    #[inline]
    pub(crate) fn send(&mut self, sending: &mut Sending, io: &mut IoQueue) -> bool {
        let cx = &mut self.send_context();
        if cx.rate_limiters.is_active() {
            cx.rate_limiters.end_turn(&mut cx.core);
        }
        cx.monitors.notify_watchers(&mut cx.core);
        sending.send(cx, io);
        cx.monitors.notify_watchers_late(&mut cx.core)
    }

    /// Whether some connection could continue at once.
    pub(crate) fn has_ready(&self) -> bool {
        if self.scheduler.is_paused(self.view.now()) {
            return self.clients.has_due_io();
        }
        self.scheduler.has_backlog()
            || self.clients.has_runnable()
            || self.clients.has_due_io()
            || self.blocked_pops.has_capacity_for_element(&self.clients)
            || (self.clients.memory().is_freed() && self.scheduler.has_waiters())
    }

    /// The time until a rate-limited connection may resume, or a blocked client's timer is due.
    #[inline]
    pub(crate) fn due_in(&self) -> Option<Duration> {
        let throttled = self.rate_limiters.throttled_for(self.view.now());
        throttled.into_iter().chain(self.blocked_pops.due_in(self.view.node())).min()
    }

    /// Closes idle connections, and finds the blocking pops that have ended.
    pub(crate) fn expire_clients(&mut self) {
        if let Some(timeout) = self.view.settings().idle_timeout
            && self.scheduler.awake_for(self.view.now()) > timeout
        {
            close_idle(&mut self.context(), timeout);
        }
        self.blocked_pops.find_ended_waits(&mut self.clients, self.view.now());
    }

    /// Records statistics, and collects what other threads have finished since the last heartbeat.
    pub(crate) fn collect_outcomes(&mut self) {
        self.logins.review_waiting();
        let cx = &mut CoreContext::new(&mut self.engine, &mut self.clients, &self.view);
        count_admin_refusals(cx.clients, cx.node);
        self.statistics.record_outcomes(cx);
        self.node_commands.reply_to_reloads(cx);
        self.node_commands.reply_to_saves(cx);
        self.node_commands.reply_to_users_file_jobs(cx);
        self.node_commands.reply_to_changes(cx);
        self.node_commands.reply_to_syncs(cx);
        if cx.engine.end_write_pause(cx.now) {
            cx.clients.wake_held_back();
        }
    }

    /// Checks the clients that wait for other nodes, at each heartbeat.
    pub(crate) fn review_cluster_clients(&mut self, mesh: &mut Mesh) {
        let cx = &mut CoreContext::new(&mut self.engine, &mut self.clients, &self.view);
        self.replica_waits.review(cx, mesh);
        self.maintenance.look_for_news(cx);
        self.node_commands.retry_walks(cx, mesh);
        release_publishers(cx);
    }
}
