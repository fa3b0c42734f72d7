//! Executes commands about the whole node, such as INFO and `stats`: queries every core, combines
//! the results and replies to the client.

use std::collections::VecDeque;
use std::time::Duration;

use slab::Slab;

use super::{COMMAND_REQUESTS, CoreState};
use crate::connection::{Connection, Life};
use crate::core_message::{CoreMessage, CoreQuery, CoreReply, ItemsQuery, ReplyTo};
use crate::mesh::Mesh;
use crate::node::SharedNode;
use crate::shared_snapshots::SaveTicket;
use crate::topology;
use listings::{CONNECTIONS_AT_ONCE, Listed, Listing};
use ringlane_cluster::version::Version;
use ringlane_engine::{BigKeysReport, PrefixCounters, Transaction};
use ringlane_io::Token;
use ringlane_io::layer::Reload;
use ringlane_metrics::stats::keyspace::KeysTopic;
use ringlane_metrics::stats::rates::OutcomeHistory;
use ringlane_metrics::stats::{CoreStats, Snapshot, Topic};
use ringlane_protocol::admin_command::{AdminCommand, AdminReply};
use ringlane_protocol::command_stats::{CommandStats, Failure};
use ringlane_protocol::compact::encode_topology;
use ringlane_protocol::pipeline::Completion;
use ringlane_protocol::resp::encode_data;
use ringlane_protocol::{
    Output, ReplyContext, ReplyForm, encode_admin, encode_stat, encode_stats_end, encode_stats_text,
};
use ringlane_shard::ReassignOutcome;
use ringlane_types::call::Arguments;
use ringlane_types::data::{DataWriter, EncodedResp};
use ringlane_types::key::Database;
use ringlane_types::request::{Hit, Response};
use ringlane_types::time::Instant;

mod big_keys;
mod channel_queries;
pub(super) mod clients;
mod cluster_flush;
mod keys;
#[cfg(test)]
pub(super) mod later;
pub(super) mod listings;
mod plan;
mod redirects;
pub(super) mod redis_cluster;
mod reloads;
mod resp_queries;
mod saves;
mod users;
mod walks;

use plan::CommandPlan;
use walks::{Delivery, WalkInProgress};

/// How many commands may collect the statistics of all cores at once: these take tens of KiB for each core.
const COLLECTING_MAX: usize = 8;

/// The node commands whose clients are on this core.
#[derive(Default)]
pub(super) struct NodeCommands {
    /// Those in progress, by the number under which cores reply.
    pending: Slab<PendingCommand>,
    /// How many of them collect statistics.
    collecting: usize,
    /// Those that will when it is their turn.
    awaiting_others: VecDeque<PendingCommand>,
    /// Long parts of lists that they have asked for.
    long_slices: usize,
    /// Those among them whose client must read before they go on.
    awaiting_reader: Vec<u32>,
    /// Those that wait for the TLS files to be read again, one per connection.
    reloads: Vec<(Token, u32, Reload)>,
    /// Those that wait for a snapshot, likewise.
    saves: Vec<(Token, u32, SaveTicket)>,
    logins: users::CoreLogins,
}

/// A node command in progress.
struct PendingCommand {
    token: Token,
    sequence: u32,
    kind: Gather,
    /// Cores that have not replied yet.
    waiting: usize,
    collected: Collected,
}

impl PendingCommand {
    /// A command that ends with the `waiting`th reply.
    pub(super) fn new(token: Token, sequence: u32, kind: Gather, waiting: usize) -> Self {
        Self { token, sequence, kind, waiting, collected: Collected::default() }
    }
}

/// How the replies of the cores are combined.
enum Gather {
    /// Sends this reply once all cores have confirmed.
    Acknowledge(AdminReply),
    Flush(cluster_flush::ClusterFlush),
    Stats(Topic),
    /// INFO with these sections, in Redis' cluster mode or not.
    Info(Vec<u8>, bool),
    /// LATENCY HISTOGRAM of the commands with these names.
    Histograms(Vec<u8>),
    /// What this writes of the statistics.
    Report(fn(&Snapshot<'_>, &mut DataWriter<'_>)),
    /// What walks over the keys find, asked for at this time.
    BigKeys(KeysTopic, Instant),
    /// DBSIZE.
    ItemCount(Database),
    /// PUBSUB NUMSUB for these names.
    Subscribers(Vec<u8>),
    Prefixes,
    /// CLIENT TRACKING with REDIRECT.
    Redirect(redirects::Redirect),
    /// CLIENT UNBLOCK.
    Unblock,
    Reassign,
    Crawl {
        classes: Vec<u8>,
    },
    /// Written as the cores list it, one after the other.
    List(Listing),
    /// Collected from one core after the other.
    Walk(WalkInProgress),
    /// Written as the client reads.
    Delivery(Delivery),
}

impl Gather {
    /// Whether every core has to report all of its statistics.
    fn collects_statistics(&self) -> bool {
        matches!(
            self,
            Gather::Stats(_)
                | Gather::Info(..)
                | Gather::Histograms(_)
                | Gather::Report(_)
                | Gather::ItemCount(_)
                | Gather::Crawl { .. }
        )
    }
}

#[derive(Default)]
struct Collected {
    newest: Version,
    stats: Vec<(u32, CoreStats)>,
    prefixes: PrefixCounters,
    big_keys: BigKeysReport,
    subscribers: Vec<usize>,
    is_found: bool,
    reassigned: Option<ReassignOutcome>,
}

impl CoreState {
    /// Starts a node command of a connection whose pipeline is empty.
    pub(super) fn begin_command(
        &mut self,
        index: u32,
        command: AdminCommand<'_>,
        reply_context: &ReplyContext<'_>,
        mesh: &mut Mesh,
    ) {
        let pipelined = self.connection_at(index).has_replies();
        let plan = match command {
            AdminCommand::Resp(query) if !reply_context.form.has_reply() && query.only_reads() => {
                CommandPlan::Data(Vec::new())
            }
            AdminCommand::Resp(query) => self.plan_query(query, index, reply_context),
            AdminCommand::LogIn { credentials, client_name } => {
                let Some(plan) =
                    self.plan_login(index, &credentials, client_name, reply_context.form)
                else {
                    return;
                };
                plan
            }
            command => self.plan(command, index),
        };
        let plan = match (plan, command) {
            (CommandPlan::ListItems(..), AdminCommand::Dump { keys_only, .. }) if pipelined => {
                CommandPlan::Reply(AdminReply::DumpPipelined { keys_only })
            }
            (plan, _) => plan,
        };
        self.carry_out(index, plan, reply_context, mesh);
    }

    /// Carries out a command's plan: replies at once, or starts the work that the reply needs.
    fn carry_out(
        &mut self,
        index: u32,
        plan: CommandPlan,
        reply_context: &ReplyContext<'_>,
        mesh: &mut Mesh,
    ) {
        let connection = self.connection_at(index);
        connection.session.quantum -= COMMAND_REQUESTS;
        let token = connection.token;
        let sequence = connection.session.pipeline.reserve(reply_context);
        match plan {
            CommandPlan::Reply(reply) => self.finish(token, sequence, &|reply_context, mut out| {
                encode_admin(reply_context, reply, &mut out);
            }),
            CommandPlan::Topology => self.reply_topology(token, sequence),
            #[cfg(test)]
            CommandPlan::Later => self.reply_later(token, sequence),
            CommandPlan::Reload(reload) => self.await_reload(token, sequence, reload),
            CommandPlan::Save(ticket) => self.await_save(token, sequence, ticket),
            CommandPlan::Data(data) => self.reply_data(token, sequence, &data),
            CommandPlan::Shared(text) => self.deliver_shared(token, sequence, text),
            CommandPlan::Walk(walk, core) => self.begin_walk(token, sequence, (walk, core), mesh),
            CommandPlan::Stop => {
                connection.life.advance(Life::Draining);
                self.finish(token, sequence, &|_, _| {});
                self.node.leave();
            }
            CommandPlan::Ask(kind, queries) => {
                let queries = queries.iter().map(|query| query());
                self.ask_all(token, sequence, kind, queries.collect(), mesh);
            }
            CommandPlan::AskOne(kind, query) => {
                self.ask_all(token, sequence, kind, vec![query], mesh);
            }
            CommandPlan::BigKeys(topic) => self.begin_big_keys_scan(token, sequence, topic, mesh),
            CommandPlan::Flush(databases, at) => {
                connection.input.await_node();
                self.send_off_flush(ReplyTo { token, sequence }, databases, at, mesh);
            }
            CommandPlan::Swap(databases) => {
                connection.input.await_node();
                let client = ReplyTo { token, sequence }.requester(self.engine.config().core);
                let swap = Transaction::swap(client, databases, self.core_count());
                mesh.send(0, CoreMessage::Transaction(swap));
            }
            CommandPlan::Wait(query) => {
                self.begin_wait((token, sequence), query, reply_context.form, mesh)
            }
            CommandPlan::AwaitReplicas(query) => {
                self.await_replicas((token, sequence), query, mesh)
            }
            CommandPlan::ListItems(query, left) => {
                connection.out.bytes(query.dump.opening());
                self.begin_listing(token, sequence, Listed::Items { query, left, bytes: 0 }, mesh);
            }
            CommandPlan::ListConnections => {
                let listed = Listed::Connections { from: 0, form: reply_context.form };
                self.begin_listing(token, sequence, listed, mesh);
            }
        }
    }

    pub(super) fn core_count(&self) -> u32 {
        self.engine.config().core_count
    }

    fn ask_all(
        &mut self,
        token: Token,
        sequence: u32,
        kind: Gather,
        queries: Vec<CoreQuery>,
        mesh: &mut Mesh,
    ) {
        let cores = self.core_count();
        self.connection_at(token.index).input.await_node();
        let waiting = cores as usize * queries.len();
        let command = PendingCommand::new(token, sequence, kind, waiting);
        if command.kind.collects_statistics() {
            if self.node_commands.collecting == COLLECTING_MAX {
                return self.node_commands.awaiting_others.push_back(command);
            }
            self.node_commands.collecting += 1;
        }
        let number = self.node_commands.pending.insert(command) as u32;
        let here = self.engine.config().core;
        for query in queries {
            for core in (0..cores).filter(|&core| core != here) {
                mesh.send(core, CoreMessage::Query(number, query.clone()));
            }
            let reply = self.reply_to_query(query);
            self.on_reply(here, number, reply, mesh);
        }
    }

    /// Responds to a query about this core.
    pub(crate) fn reply_to_query(&mut self, query: CoreQuery) -> CoreReply {
        // After a settings change, a core's reply guarantees that the change is in effect on that
        // core.
        self.poll_settings();
        let now = self.now;
        match query {
            CoreQuery::FollowSettings => CoreReply::Done,
            CoreQuery::Stats => CoreReply::Stats(Box::new(self.stats())),
            CoreQuery::Connections { from } => {
                let (connections, next) = self.list_connections(from, CONNECTIONS_AT_ONCE);
                CoreReply::Connections { connections, next }
            }
            CoreQuery::Prefixes => CoreReply::Prefixes(Box::new(
                self.engine.response_hooks.prefixes.clone().unwrap_or_default(),
            )),
            CoreQuery::Survey(at) => CoreReply::Survey(self.big_keys.ask(&self.engine, at, now)),
            CoreQuery::CountPrefixes(on) => {
                // What has been counted remains visible.
                self.engine.response_hooks.prefixes.get_or_insert_default().switch(on);
                CoreReply::Done
            }
            CoreQuery::ResetCounters => {
                self.engine.shard.reset_counters();
                self.engine.pubsub.counters = Default::default();
                self.engine.commands = CommandStats::default();
                self.stopwatch.reset();
                self.history = OutcomeHistory::new(self.now.as_secs());
                self.turns.timer.report = Default::default();
                self.poll_policy.longest_turn = Duration::ZERO;
                if let Some(prefixes) = &mut self.engine.response_hooks.prefixes {
                    prefixes.clear();
                }
                self.counters = Default::default();
                CoreReply::Done
            }
            CoreQuery::NextVersion => CoreReply::Version(self.next_version()),
            CoreQuery::FlushAll(databases, at) => self.flush_up_to(databases, at, Version::NONE),
            CoreQuery::FlushUpTo(databases, at, version) => {
                self.flush_up_to(databases, at, version)
            }
            CoreQuery::Pause(until) => {
                self.paused_until = until;
                CoreReply::Done
            }
            CoreQuery::ReassignPage(from, to) => {
                CoreReply::Reassigned(self.engine.shard.reassign_page(from, to))
            }
            CoreQuery::Subscribers(kind, names) => {
                let pubsub = &self.engine.pubsub;
                CoreReply::Subscribers(channel_queries::count_subscribers(pubsub, kind, &names))
            }
            CoreQuery::Channels(query) => {
                CoreReply::Slice(channel_queries::list(&self.engine.pubsub, &query))
            }
            CoreQuery::Clients(query) => CoreReply::Slice(self.visit_clients(&query)),
            CoreQuery::HasClient(wanted) => {
                CoreReply::Found(self.find_recipient(&wanted).is_some())
            }
            CoreQuery::Unblock(id, is_error) => CoreReply::Found(self.unblock_client(id, is_error)),
            CoreQuery::Keys(query) => CoreReply::Slice(self.list_keys(&query)),
            CoreQuery::Items(ItemsQuery { dump, classes, mut cursor, limit }) => {
                let (mut lines, mut count) = (Vec::new(), 0);
                let visit = |hit: &Hit<'_>| {
                    if classes.include(hit.class) && !hit.deadline.is_past(now) {
                        dump.item(hit, now, &mut lines);
                        count += 1;
                    }
                };
                let first = self.engine.databases().stored(Database::FIRST);
                let more = self.engine.shard.scan(first, &mut cursor, limit, now, visit);
                CoreReply::Items { lines, count, next: more.then_some(cursor) }
            }
        }
    }

    /// Handles core `from`'s reply to command `number`.
    pub(crate) fn on_reply(&mut self, from: u32, number: u32, reply: CoreReply, mesh: &mut Mesh) {
        if matches!(reply, CoreReply::Survey(None))
            && self.continue_big_keys_scan(from, number, mesh)
        {
            return;
        }
        let command =
            self.node_commands.pending.get_mut(number as usize).expect("asked under this number");
        let collected = &mut command.collected;
        match reply {
            CoreReply::Done | CoreReply::Survey(None) => {}
            CoreReply::Version(version) => collected.newest = collected.newest.max(version),
            CoreReply::Survey(Some(big_keys)) => collected.big_keys.add(&big_keys),
            CoreReply::Stats(stats) => collected.stats.push((from, *stats)),
            CoreReply::Prefixes(prefixes) => collected.prefixes.add(&prefixes),
            CoreReply::Found(is_found) => collected.is_found |= is_found,
            CoreReply::Reassigned(outcome) => {
                // One core that moves a page suffices; otherwise the first refusal is reported.
                if outcome == ReassignOutcome::Started || collected.reassigned.is_none() {
                    collected.reassigned = Some(outcome);
                }
            }
            CoreReply::Subscribers(counts) => {
                collected.subscribers.resize(counts.len(), 0);
                collected.subscribers.iter_mut().zip(counts).for_each(|(all, more)| *all += more);
            }
            CoreReply::Slice(slice) => return self.on_slice(number, slice, mesh),
            CoreReply::Items { lines, count, next } => {
                return self.on_items(number, &lines, count, next, mesh);
            }
            CoreReply::Connections { connections, next } => {
                return self.on_connections(number, &connections, next, mesh);
            }
        }
        command.waiting -= 1;
        if command.waiting == 0 && !self.continue_flush(number, mesh) {
            let command = self.node_commands.pending.remove(number as usize);
            let has_collected = command.kind.collects_statistics();
            self.complete_command(command);
            if has_collected {
                self.node_commands.collecting -= 1;
                self.collect_for_next(mesh);
            }
        }
    }

    /// Begins to collect statistics for the next client that waits for that and has not left.
    fn collect_for_next(&mut self, mesh: &mut Mesh) {
        while let Some(command) = self.node_commands.awaiting_others.pop_front() {
            if self.connection(command.token).is_none() {
                continue;
            }
            self.node_commands.collecting += 1;
            let number = self.node_commands.pending.insert(command) as u32;
            // This core has its turn like the others: many may wait.
            for core in 0..self.core_count() {
                mesh.send(core, CoreMessage::Query(number, CoreQuery::Stats));
            }
            return;
        }
    }

    fn complete_command(&mut self, command: PendingCommand) {
        let PendingCommand { token, sequence, kind, collected, .. } = command;
        let Collected { mut stats, prefixes, big_keys, subscribers, is_found, reassigned, .. } =
            collected;
        stats.sort_by_key(|(core, _)| *core);
        let cores: Vec<CoreStats> = stats.into_iter().map(|(_, stats)| stats).collect();
        let reply = match kind {
            Gather::Acknowledge(reply) => reply,
            Gather::Flush(_) => AdminReply::Done,
            Gather::Reassign => reply_to_reassign(reassigned),
            Gather::Redirect(redirect) => {
                return self.begin_redirect(ReplyTo { token, sequence }, &redirect, is_found);
            }
            Gather::Unblock => {
                return self.reply_data(
                    token,
                    sequence,
                    if is_found { b":1\r\n" } else { b":0\r\n" },
                );
            }
            Gather::Crawl { classes } => {
                let items = cores.iter().map(|core| core.gauges.items).sum();
                self.node.knobs().crawl(&classes, items)
            }
            Gather::Prefixes => {
                let dump = prefixes.dump();
                let write = |reply_context: &ReplyContext<'_>, mut out: &mut dyn Output| {
                    encode_stats_text(reply_context, &dump, &mut out);
                };
                return self.finish(token, sequence, &write);
            }
            Gather::Stats(topic) => {
                return self.reply_to_stats(token, sequence, topic, &cores);
            }
            Gather::Info(sections, redis_cluster) => {
                let mut reply = Vec::new();
                with_snapshot(&self.node, self.now, &cores, |snapshot| {
                    let snapshot = &Snapshot { redis_cluster, ..*snapshot };
                    let text =
                        ringlane_metrics::stats::info::render(Arguments(&sections), snapshot);
                    DataWriter(&mut reply).bytes(text.as_bytes());
                });
                return self.reply_data(token, sequence, &reply);
            }
            Gather::Histograms(names) => {
                let reply = ringlane_metrics::stats::latency::histograms(Arguments(&names), &cores);
                return self.reply_data(token, sequence, &reply);
            }
            Gather::Report(write) => return self.reply_report(token, sequence, write, &cores),
            Gather::BigKeys(topic, _) => {
                return self.reply_big_keys(token, sequence, topic, (&big_keys, &prefixes));
            }
            Gather::ItemCount(database) => {
                let mut reply = Vec::new();
                let items = |core: &CoreStats| core.database_items[database.index()];
                let items: u64 = cores.iter().map(items).sum();
                DataWriter(&mut reply).integer(items as i64);
                return self.reply_data(token, sequence, &reply);
            }
            Gather::Subscribers(names) => {
                let reply = channel_queries::reply_subscribers(&names, &subscribers);
                return self.reply_data(token, sequence, &reply);
            }
            Gather::List(_) | Gather::Walk(_) | Gather::Delivery(_) => {
                unreachable!("they end with their last slice")
            }
        };
        self.finish(token, sequence, &|reply_context, mut out| {
            encode_admin(reply_context, reply, &mut out)
        });
    }

    fn reply_to_stats(&mut self, token: Token, sequence: u32, topic: Topic, cores: &[CoreStats]) {
        let (node, now) = (self.node.clone(), self.now);
        with_snapshot(&node, now, cores, |snapshot| {
            self.finish(token, sequence, &|reply_context, mut out| {
                ringlane_metrics::stats::render(topic, snapshot, &mut |name, value| {
                    let (name, value) = (name.to_string(), value.to_string());
                    encode_stat(reply_context, name.as_bytes(), value.as_bytes(), &mut out);
                });
                encode_stats_end(reply_context, &mut out);
            });
        });
    }

    pub(super) fn reply_data(&mut self, token: Token, sequence: u32, data: &[u8]) {
        let failure = std::cell::Cell::new(Failure::default());
        self.finish(token, sequence, &|reply_context, mut out| {
            if let ReplyForm::Resp(form) = reply_context.form {
                failure.set(Failure::of(&reply_context.form, &Response::Data(EncodedResp(data))));
                encode_data(form, &EncodedResp(data), &mut out);
            }
        });
        self.engine.commands.end(failure.get());
    }

    fn reply_topology(&mut self, token: Token, sequence: u32) {
        let node = self.node.clone();
        let (core, hash_seed) = (self.engine.config().core as u16, self.engine.config().hash_seed);
        topology::report(&node, core, hash_seed, |topology| {
            self.finish(token, sequence, &|reply_context, mut out| {
                if let ReplyForm::Compact(form) = reply_context.form {
                    encode_topology(form, topology, &mut out);
                }
            });
        });
    }

    /// Writes the reply of a node command and resumes the connection.
    pub(super) fn finish(
        &mut self,
        token: Token,
        sequence: u32,
        write: &dyn Fn(&ReplyContext<'_>, &mut dyn Output),
    ) {
        let now = self.now;
        let write = |reply_context: &ReplyContext<'_>, out: &mut dyn Output| {
            if reply_context.form.has_reply() {
                write(reply_context, out);
            }
        };
        let Some(connection) = self.connection(token) else { return };
        let Connection { session, out, .. } = connection;
        session.pipeline.complete(sequence, Completion::Custom(&write), now, out);
        if connection.input.end_command() {
            // Its later input is processed in this turn, like that of other stalled connections.
            self.list(token.index);
        }
        self.mark_dirty(token.index);
    }
}

fn reply_to_reassign(outcome: Option<ReassignOutcome>) -> AdminReply {
    match outcome {
        Some(ReassignOutcome::Started) => AdminReply::Done,
        Some(ReassignOutcome::BadClass) => AdminReply::ReassignBadClass,
        Some(ReassignOutcome::Busy) => AdminReply::ReassignBusy,
        Some(ReassignOutcome::Same) => AdminReply::ReassignSame,
        Some(ReassignOutcome::NoSpare) | None => AdminReply::ReassignNoSpare,
    }
}

/// Gives `look` the node's statistics.
fn with_snapshot(
    node: &SharedNode,
    now: Instant,
    cores: &[CoreStats],
    look: impl FnOnce(&Snapshot<'_>),
) {
    let knobs = *node.knobs();
    look(&Snapshot {
        cluster: node.members().as_deref(),
        now,
        process: &node.host.process_stats(),
        config: &node.settings(),
        knobs: &knobs,
        slow_log: &node.slow_log(),
        verbosity: node.verbosity(),
        flushed_at: node.flushed_at(),
        boot: node.boot,
        certificate_expiry: node.certificate_expiry(),
        persistence: node.snapshot_status().as_ref(),
        cores,
        connections: &[],
        scripts: node.script_counts(),
        redis_cluster: false,
    });
}
