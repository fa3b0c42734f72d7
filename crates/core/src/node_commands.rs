//! Executes commands about the whole node, such as INFO and `stats`: queries every core, combines
//! the results and replies to the client.

use ringlane_cluster_types::link::Peer;
use ringlane_metrics::stats::ProcessStats;
use std::collections::VecDeque;
use std::fmt::Display;
use std::sync::Arc;

use slab::Slab;

use crate::clients::Clients;
use crate::context::{CoreContext, encoded};
use crate::core_message::{CoreMessage, CoreQuery, CoreReply, PageRequest, ReplyTo};
use crate::mesh::Mesh;
use crate::node::SharedNode;
use crate::node::shared_snapshots::SaveTicket;
use crate::node::shared_users_file::UsersFileJob;
use crate::tracking::redirects::{Redirect, begin_redirect};
use crate::transactions::send_off_flush;
use command_plan::Job;
use listings::big_keys::reply_big_keys;
use listings::{Listed, Listing};
use ringlane_cluster_types::version::Version;
use ringlane_engine::Engine;
use ringlane_io::layer::Reload;
use ringlane_protocol::prefixes::PrefixCounters;
use ringlane_shard::stats::big_keys::BigKeysReport;

use crate::node::topology;
use ringlane_metrics::stats::keyspace::KeysTopic;
use ringlane_metrics::stats::{CoreStats, Snapshot, Topic, info, latency, render};
use ringlane_protocol::admin_command::AdminReply;
use ringlane_protocol::compact::encode_topology;
use ringlane_protocol::{
    Output, ReplyContext, ReplyForm, encode_stat, encode_stats_end, encode_stats_text,
};
use ringlane_shard::ReassignOutcome;
use ringlane_types::backing::BackingError;
use ringlane_types::call::Arguments;
use ringlane_types::data::DataWriter;
use ringlane_types::key::Databases;
use ringlane_types::time::Instant;
use walks::{Delivery, WalkInProgress};

pub(crate) mod acl;
mod backups;
mod changes;
pub(crate) mod channel_queries;
pub(crate) mod client_queries;
pub(crate) mod cluster_flush;
pub(crate) mod command_plan;
pub(crate) mod held_slices;
pub(crate) mod keys;
#[cfg(test)]
mod later;
pub(crate) mod listings;
mod moves;
mod pages;
pub(crate) mod peer_queries;
pub(crate) mod plan;
mod redis_cluster;
mod reloads;
mod resp_queries;
mod roles;
mod route;
mod saves;
pub(crate) mod script_facts;
pub(crate) mod sentinel;
pub(crate) mod users;
mod walks;

/// Maximum commands that collect statistics at once: each takes tens of KiB per core.
const COLLECTING_MAX: usize = 8;

/// The node commands whose clients are on this core.
#[derive(Default)]
pub(crate) struct NodeCommands {
    /// Commands in progress, by the number that the cores' replies carry.
    pending: Slab<PendingCommand>,
    /// The number of pending commands that collect statistics.
    collecting: usize,
    /// Commands that are queued to collect statistics.
    awaiting_others: VecDeque<PendingCommand>,
    /// The number of long slices requested but not yet received.
    long_slices: usize,
    /// Pending commands that wait for their client to read, or for the thread that makes a backup.
    awaiting_reader: Vec<u32>,
    /// Walks that start again at the next heartbeat.
    awaiting_route: Vec<u32>,
    /// Queries to other nodes, until the end of the turn.
    unsent: Vec<(u32, Peer, PeerQuery)>,
    /// Slices of this core, for the walks of any core.
    pub(crate) held_slices: held_slices::HeldSlices,
    /// WAITAOF commands that wait for the write-ahead log, one per connection.
    syncs: Vec<(ReplyTo, command_plan::AwaitedSync)>,
    /// Commands that wait for a reload of the TLS files, one per connection.
    reloads: Vec<(ReplyTo, Reload)>,
    /// Commands that wait for a snapshot, one per connection.
    saves: Vec<(ReplyTo, SaveTicket)>,
    /// Commands that wait for the users file, one per connection.
    users_file_jobs: Vec<(ReplyTo, Arc<UsersFileJob>)>,
    /// Commands that wait for the other nodes to confirm a change, one per connection.
    changes: Vec<(ReplyTo, command_plan::AwaitedChange)>,
    /// Delayed replies of a test-only command, with their due times.
    #[cfg(test)]
    later: Vec<(Instant, ReplyTo)>,
}

/// A query to a core of another node.
enum PeerQuery {
    Core(CoreQuery),
    /// An encoded step of a backup.
    Share(Vec<u8>),
}

/// A node command in progress.
struct PendingCommand {
    to: ReplyTo,
    kind: Gather,
    /// Cores that have not replied yet.
    waiting: usize,
    collected: Collected,
}

impl PendingCommand {
    /// A command that ends with the `waiting`th reply.
    fn new(to: ReplyTo, kind: Gather, waiting: usize) -> Self {
        Self { to, kind, waiting, collected: Collected::default() }
    }
}

/// How the replies of the cores are combined.
pub(crate) enum Gather {
    /// Sends this reply once all cores have confirmed.
    Acknowledge(AdminReply),
    Flush(cluster_flush::ClusterFlush),
    /// A flush of a standalone node, which begins unless a core has dirty records.
    GuardedFlush(Databases),
    Stats(Topic),
    Info {
        sections: Vec<u8>,
        redis_cluster: bool,
        appearance: info::Appearance,
    },
    /// LATENCY HISTOGRAM of the commands with these names.
    Histograms(Vec<u8>),
    /// A report that this function writes from the statistics.
    Report(fn(&Snapshot<'_>, &mut DataWriter<'_>)),
    /// The result of a big-keys scan that was requested at this time.
    BigKeys(KeysTopic, Instant),
    Prefixes,
    /// CLIENT TRACKING with REDIRECT.
    Redirect(Redirect),
    /// CLIENT UNBLOCK.
    Unblock,
    Reassign,
    Crawl {
        classes: Vec<u8>,
    },
    /// A listing, streamed from one core after another.
    List(Listing),
    /// A reply collected from one core after another.
    Walk(WalkInProgress),
    /// A complete reply, written as the client reads.
    Delivery(Delivery),
    /// An RDB file, which another thread makes.
    Backup,
    /// A query of that thread, which gets the bytes of the slice.
    Relay(std::sync::mpsc::Sender<Vec<u8>>),
}

impl Gather {
    /// Whether every core has to report all of its statistics.
    fn collects_statistics(&self) -> bool {
        matches!(
            self,
            Gather::Stats(_)
                | Gather::Info { .. }
                | Gather::Histograms(_)
                | Gather::Report(_)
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
    is_found: bool,
    reassigned: Option<ReassignOutcome>,
}

impl NodeCommands {
    /// Starts the work that a command's reply needs.
    pub(crate) fn begin(
        &mut self,
        cx: &mut CoreContext<'_>,
        to: ReplyTo,
        job: Job,
        mesh: &mut Mesh,
    ) {
        match job {
            Job::Topology => reply_topology(cx, to),
            #[cfg(test)]
            Job::Later => self.reply_later(cx.now, to),
            Job::Reload(reload) => self.await_reload(cx.clients, to, reload),
            Job::Page(head, user) => pages::request(cx, PageRequest { to, head, user }, mesh),
            Job::Save(ticket) => self.await_save(cx.clients, to, ticket),
            Job::Change(change) => self.await_change(cx.clients, to, change),
            Job::Backup => self.await_backup(cx, to),
            Job::UsersFile(job) => self.await_users_file(cx.clients, to, job),
            Job::Shared(text) => self.deliver_shared(cx, to, text),
            Job::Walk(walk, scope) => self.begin_walk(cx, to, walk, scope, mesh),
            Job::Sync(sync) => self.await_sync(cx.clients, to, sync),
            Job::ListItems(query, left) => {
                cx.clients.at(to.token.index).out.bytes(query.dump.opening());
                self.begin_listing(cx.clients, to, Listed::Items { query, left, bytes: 0 }, mesh);
            }
            Job::ListConnections(form) => {
                self.begin_listing(cx.clients, to, Listed::Connections { from: 0, form }, mesh)
            }
        }
    }

    /// Registers a command that ends after `reply_count` replies of cores. Returns the number for
    /// its queries, or `None` if the command waits for others and sends its query later.
    pub(crate) fn begin_gather(
        &mut self,
        to: ReplyTo,
        kind: Gather,
        reply_count: usize,
    ) -> Option<u32> {
        let command = PendingCommand::new(to, kind, reply_count);
        if command.kind.collects_statistics() {
            if self.collecting == COLLECTING_MAX {
                self.awaiting_others.push_back(command);
                return None;
            }
            self.collecting += 1;
        }
        Some(self.pending.insert(command) as u32)
    }

    /// Handles core `from`'s reply to command `number`.
    pub(crate) fn on_reply(
        &mut self,
        cx: &mut CoreContext<'_>,
        from: u32,
        number: u32,
        reply: CoreReply,
        mesh: &mut Mesh,
    ) {
        if matches!(reply, CoreReply::Survey(None))
            && self.continue_big_keys_scan(cx.clients, from, number, mesh)
        {
            return;
        }
        let command = self.pending.get_mut(number as usize).expect("the command is pending");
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
            CoreReply::Slice(slice) => return self.on_slice(cx, number, Some(slice), mesh),
            CoreReply::Subscribers(counts) => {
                return self.on_slice(cx, number, Some(channel_queries::slice_of(&counts)), mesh);
            }
            CoreReply::Unlisted => return self.on_slice(cx, number, None, mesh),
            CoreReply::Items { lines, count, next } => {
                return self.on_items(cx, number, &lines, count, next, mesh);
            }
            CoreReply::Connections { connections, next } => {
                return self.on_connections(cx, number, &connections, next, mesh);
            }
        }
        command.waiting -= 1;
        if command.waiting == 0 && !self.continue_flush(cx, number, mesh) {
            let command = self.pending.remove(number as usize);
            let has_collected = command.kind.collects_statistics();
            complete_command(cx, command, mesh);
            if has_collected {
                self.collecting -= 1;
                self.collect_for_next(cx.engine, cx.clients, mesh);
            }
        }
    }

    /// Starts collecting statistics for the next queued command whose client is still connected.
    fn collect_for_next(&mut self, engine: &Engine, clients: &mut Clients, mesh: &mut Mesh) {
        while let Some(command) = self.awaiting_others.pop_front() {
            if clients.named(command.to.token).is_none() {
                continue;
            }
            self.collecting += 1;
            let number = self.pending.insert(command) as u32;
            // Query this core by message too, like the others: many commands may be queued.
            for core in 0..engine.config().core_count {
                mesh.send(core, CoreMessage::Query(number, CoreQuery::Stats));
            }
            return;
        }
    }
}

fn complete_command(cx: &mut CoreContext<'_>, command: PendingCommand, mesh: &mut Mesh) {
    let PendingCommand { to, kind, collected, .. } = command;
    let Collected { mut stats, prefixes, big_keys, is_found, reassigned, .. } = collected;
    stats.sort_by_key(|(core, _)| *core);
    let mut cores: Vec<CoreStats> = stats.into_iter().map(|(_, stats)| stats).collect();
    let reply = match kind {
        Gather::Acknowledge(reply) => reply,
        Gather::Flush(_) | Gather::GuardedFlush(_) if is_found => {
            AdminReply::Backing(BackingError::DirtyFlush)
        }
        Gather::Flush(flush) => match (flush.failure(), cx.now) {
            (Some(error), now) => {
                return cx.finish(to, &|it, mut out| {
                    ringlane_protocol::encode(it, &error, now, &mut out)
                });
            }
            (None, _) => AdminReply::Done,
        },
        Gather::GuardedFlush(databases) => return send_off_flush(cx, to, databases, cx.now, mesh),
        Gather::Reassign => reply_to_reassign(reassigned),
        Gather::Redirect(redirect) => return begin_redirect(cx, to, &redirect, is_found),
        Gather::Unblock => return cx.reply_data(to, &encoded(|it| it.integer(is_found.into()))),
        Gather::Crawl { classes } => {
            let items = cores.iter().map(|core| core.gauges.items).sum();
            cx.node.knobs().crawl(&classes, items)
        }
        Gather::Prefixes => {
            let dump = prefixes.dump();
            return cx.finish(to, &|context, mut out| encode_stats_text(context, &dump, &mut out));
        }
        Gather::Stats(topic) => return reply_to_stats(cx, to, topic, &cores),
        Gather::Info { sections, redis_cluster, appearance } => {
            let mut reply = Vec::new();
            cx.node.adopt_key_counts(&mut cores);
            with_snapshot(cx.node, cx.now, &cores, |snapshot| {
                let snapshot = &Snapshot { redis_cluster, ..*snapshot };
                let outages = Some(cx.node.key_outages.load(std::sync::atomic::Ordering::Relaxed));
                let text = info::render_as(&appearance, outages, Arguments(&sections), snapshot);
                DataWriter(&mut reply).bytes(text.as_bytes());
            });
            return cx.reply_data(to, &reply);
        }
        Gather::Histograms(names) => {
            let reply = latency::histograms(Arguments(&names), &cores);
            return cx.reply_data(to, &reply);
        }
        Gather::Report(write) => {
            let reply =
                encoded(|data| with_snapshot(cx.node, cx.now, &cores, |it| write(it, data)));
            return cx.reply_data(to, &reply);
        }
        Gather::BigKeys(topic, _) => return reply_big_keys(cx, to, topic, &big_keys, &prefixes),
        Gather::List(_)
        | Gather::Walk(_)
        | Gather::Delivery(_)
        | Gather::Backup
        | Gather::Relay(_) => {
            unreachable!("these commands end with their last slice")
        }
    };
    cx.reply_admin(to, reply);
}

fn reply_to_stats(cx: &mut CoreContext<'_>, to: ReplyTo, topic: Topic, cores: &[CoreStats]) {
    with_snapshot(cx.node, cx.now, cores, |snapshot| {
        cx.finish(to, &|reply_context, mut out| {
            render(topic, snapshot, &mut |name, value| write_stat(reply_context, name, value, out));
            encode_stats_end(reply_context, &mut out);
        });
    });
}

/// Encodes one line of a `stats` reply.
fn write_stat(
    context: &ReplyContext<'_>,
    name: impl Display,
    value: impl Display,
    mut out: &mut dyn Output,
) {
    encode_stat(context, name.to_string().as_bytes(), value.to_string().as_bytes(), &mut out);
}

fn reply_topology(cx: &mut CoreContext<'_>, to: ReplyTo) {
    let core = cx.engine.config().core as u16;
    let hash_seed = cx.engine.config().hash_seed;
    topology::report(cx.node, core, hash_seed, |topology| {
        cx.finish(to, &|reply_context, mut out| {
            if let ReplyForm::Compact(form) = reply_context.form {
                encode_topology(form, topology, &mut out);
            }
        });
    });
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

/// Calls `look` with the node's statistics.
fn with_snapshot(
    node: &SharedNode,
    now: Instant,
    cores: &[CoreStats],
    look: impl FnOnce(&Snapshot<'_>),
) {
    let settings_file = node.settings_file.get().cloned();
    let process = ProcessStats { settings_file, ..node.host.process_stats() };
    node.with_stats(now, &process, cores, &[], look);
}
