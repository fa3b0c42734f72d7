//! Plans a command about the whole node: decides whether the reply is immediate or needs a query to
//! the cores.

use std::sync::Arc;
use std::time::Duration;

use super::Gather;
use super::channel_queries::ChannelsWalk;
use super::clients::ClientsWalk;
use super::cluster_flush::ClusterFlush;
use super::keys::{KeysWalk, RandomKeyWalk};
use super::resp_queries;
use super::walks::Walk;
use crate::core_message::{CoreQuery, ItemsQuery};
use crate::core_state::CoreState;
use crate::core_state::blocking::WaitQuery;
use crate::core_state::replica_waits::ReplicaQuery;
use crate::shared_snapshots::SaveTicket;
use ringlane_config::live::redis;
use ringlane_io::layer::Reload;
use ringlane_metrics::stats::keyspace::KeysTopic;
use ringlane_metrics::stats::{Snapshot, Topic, memory, stalls};
use ringlane_protocol::admin_command::{AdminCommand, AdminReply, Classes};
use ringlane_protocol::resp::{ChannelQuery, ClientFilter, RespCommand, RespQuery};
use ringlane_protocol::text::Dump;
use ringlane_protocol::watch::WatchFilter;
use ringlane_protocol::{ReplyContext, ReplyForm};
use ringlane_shard::ScanCursor;
use ringlane_types::call::Arguments;
use ringlane_types::data::DataWriter;
use ringlane_types::key::{Database, Databases};
use ringlane_types::time::Instant;

/// The work that a command needs before its reply can be written.
pub(super) enum CommandPlan {
    /// No work: this is the reply.
    Reply(AdminReply),
    /// The topology, for HELLO.
    Topology,
    /// This data.
    Data(Vec<u8>),
    /// These bytes, which others get, too.
    Shared(Arc<[u8]>),
    /// Every core's reply to each of these queries.
    Ask(Gather, &'static [fn() -> CoreQuery]),
    /// Every core's reply to this command.
    AskOne(Gather, CoreQuery),
    /// What walks over the keys of all cores find.
    BigKeys(KeysTopic),
    /// A flush of these databases, which no transaction finds half done.
    Flush(Databases, Instant),
    /// That the keys of two databases change places.
    Swap([Database; 2]),
    /// A list of this many items at most.
    ListItems(ItemsQuery, u32),
    /// What this collects, beginning with this core.
    Walk(Box<dyn Walk>, u32),
    /// An element of one of these keys, for which the client waits until this time.
    Wait(WaitQuery),
    /// That enough replicas hold what the client has written.
    AwaitReplicas(ReplicaQuery),
    /// That the TLS files have been read again.
    Reload(Reload),
    /// That this snapshot has ended.
    Save(SaveTicket),
    /// A list of all connections.
    ListConnections,
    /// A reply after one second, for tests.
    #[cfg(test)]
    Later,
    /// No reply: the connection closes and the node stops.
    Stop,
}

impl CoreState {
    pub(super) fn plan(&mut self, command: AdminCommand<'_>, index: u32) -> CommandPlan {
        let permissions = self.node.config.permissions;
        match command {
            AdminCommand::Hello => CommandPlan::Topology,
            AdminCommand::Resp(_) | AdminCommand::LogIn { .. } => unreachable!("planned apart"),
            AdminCommand::Stats { argument } => match Topic::parse(argument) {
                None => CommandPlan::Reply(AdminReply::Unknown),
                Some(topic) => self.plan_stats(topic),
            },
            AdminCommand::FlushAll { .. } if !permissions.flush => {
                self.counters.cmd_flush += 1;
                CommandPlan::Reply(AdminReply::FlushNotAllowed)
            }
            AdminCommand::FlushAll { databases, at } => self.plan_flush(databases, at),
            AdminCommand::SetConsistency(_) => CommandPlan::Reply(AdminReply::Done),
            AdminCommand::Verbosity(level) => {
                self.node.set_verbosity(level);
                CommandPlan::Reply(AdminReply::Done)
            }
            AdminCommand::MemoryLimit { mebibytes } => self.plan_memory_limit(mebibytes),
            AdminCommand::Shutdown { .. } if !permissions.shutdown => {
                CommandPlan::Reply(AdminReply::ShutdownNotEnabled)
            }
            AdminCommand::Shutdown { mode_is_known: false } => {
                CommandPlan::Reply(AdminReply::ShutdownModeUnknown)
            }
            AdminCommand::Shutdown { mode_is_known: true } => CommandPlan::Stop,
            AdminCommand::Dump { .. } if !self.node.knobs().crawler => {
                CommandPlan::Reply(AdminReply::CrawlerDisabled)
            }
            AdminCommand::Dump { keys_only, .. } if !permissions.dump => {
                CommandPlan::Reply(AdminReply::DumpNotAllowed { keys_only })
            }
            AdminCommand::Dump { keys_only, classes } => match Classes::parse(classes) {
                None => CommandPlan::Reply(AdminReply::BadClass),
                Some(classes) => {
                    let dump = if keys_only { Dump::Requests } else { Dump::Metadata };
                    CommandPlan::ListItems(items(dump, classes), u32::MAX)
                }
            },
            AdminCommand::CacheDump { .. } if !permissions.dump => {
                CommandPlan::Reply(AdminReply::CacheDumpNotAllowed)
            }
            AdminCommand::CacheDump { class, limit } => {
                let limit = if limit == 0 { u32::MAX } else { limit };
                CommandPlan::ListItems(items(Dump::Cache, Classes::only(class)), limit)
            }
            #[cfg(test)]
            AdminCommand::Watch { names: b"later" } => CommandPlan::Later,
            AdminCommand::Watch { names } => {
                CommandPlan::Reply(self.begin_watch(index, WatchFilter::of_watch(names)))
            }
            AdminCommand::ReassignPage { from, to } => {
                CommandPlan::AskOne(Gather::Reassign, CoreQuery::ReassignPage(from, to))
            }
            AdminCommand::Crawl { classes } => CommandPlan::Ask(
                Gather::Crawl { classes: classes.to_vec() },
                &[|| CoreQuery::Stats],
            ),
            AdminCommand::ReloadCertificates => self.plan_reload(),
            AdminCommand::Denied(_) => unreachable!("the engine has answered it"),
            AdminCommand::SetKnob(knob) => CommandPlan::Reply(self.node.knobs().apply(knob)),
        }
    }

    fn plan_flush(&mut self, databases: Databases, at: Instant) -> CommandPlan {
        self.counters.cmd_flush += 1;
        self.node.set_flushed_at(at.max(self.now));
        if self.engine.coordinator().is_none() {
            return CommandPlan::Flush(databases, at);
        }
        let flush = ClusterFlush::new(databases, at, self.now);
        CommandPlan::AskOne(Gather::Flush(flush), CoreQuery::NextVersion)
    }

    /// Plans the reply to a client that has just logged in.
    pub(super) fn plan_welcome(
        &mut self,
        index: u32,
        reply_context: &ReplyContext<'_>,
    ) -> CommandPlan {
        match reply_context.form {
            ReplyForm::Compact(_) => CommandPlan::Topology,
            ReplyForm::Resp(form) if form.command == RespCommand::Hello => {
                self.plan_query(RespQuery::Hello, index, reply_context)
            }
            _ => CommandPlan::Reply(AdminReply::LoggedIn),
        }
    }

    fn plan_swap(&self, databases: [Database; 2]) -> CommandPlan {
        if self.engine.coordinator().is_none() {
            return CommandPlan::Swap(databases);
        }
        let mut reply = Vec::new();
        DataWriter(&mut reply).error("ERR SWAPDB needs a standalone node");
        CommandPlan::Data(reply)
    }

    /// Plans a query of Redis' protocol by the connection in slot `index`.
    pub(super) fn plan_query(
        &mut self,
        query: RespQuery<'_>,
        index: u32,
        reply_context: &ReplyContext<'_>,
    ) -> CommandPlan {
        let core = self.engine.config().core;
        let connection = self.connection_at(index);
        let (token, listener) = (connection.token, connection.listener);
        let redis_cluster = self.node.config.shows_redis_cluster(listener);
        let version3 = matches!(reply_context.form, ReplyForm::Resp(form) if form.version3);
        match query {
            RespQuery::Hello => {
                let settings = self.node.settings();
                let (id, zone) = (resp_queries::client_id(core, token), settings.zone());
                CommandPlan::Data(resp_queries::reply_to_hello(id, zone, version3, redis_cluster))
            }
            RespQuery::Redirect(tracking) => self.plan_redirect(tracking, index),
            RespQuery::Unblock { id, is_error } => {
                CommandPlan::AskOne(Gather::Unblock, CoreQuery::Unblock(id, is_error))
            }
            RespQuery::KeySlot(key) => CommandPlan::Data(resp_queries::reply_slot(key)),
            RespQuery::Cluster(query) => self.plan_cluster_query(query, index, version3),
            RespQuery::ClientId => CommandPlan::Data(resp_queries::reply_client_id(core, token)),
            RespQuery::ClientInfo => CommandPlan::Data(self.client_info(index)),
            RespQuery::Clients(action, arguments) => {
                let filter = ClientFilter::read(action, arguments).expect("checked by the decoder");
                let requester = resp_queries::client_id(core, token);
                CommandPlan::Walk(Box::new(ClientsWalk::new(action, filter, requester)), 0)
            }
            RespQuery::Config(patterns) => {
                CommandPlan::Data(resp_queries::reply_to_config(&self.node, patterns))
            }
            RespQuery::Pause(millis) => {
                let until = self.now.after(Duration::from_millis(millis.into()));
                CommandPlan::AskOne(Gather::Acknowledge(AdminReply::Done), CoreQuery::Pause(until))
            }
            RespQuery::SetConfig(arguments) => self.plan_change(arguments),
            RespQuery::Pop(query) => CommandPlan::Wait(query.into()),
            RespQuery::Await(query) => CommandPlan::Wait(query.into()),
            RespQuery::SwapDatabases(databases) => self.plan_swap(databases),
            RespQuery::SlowLog(query) => {
                CommandPlan::Data(resp_queries::reply_to_slow_log(&self.node, query))
            }
            RespQuery::Monitor(options) => {
                CommandPlan::Reply(self.begin_watch(index, WatchFilter::of_monitor(options)))
            }
            RespQuery::Save(query) => self.plan_save(query),
            RespQuery::Stalls(query) => {
                CommandPlan::Data(stalls::reply(&mut self.node.stalls(), query, self.now))
            }
            RespQuery::Acl(query) => self.plan_acl(query, index),
            RespQuery::AwaitReplicas { replicas, millis } => self
                .replica_query(index, replicas, millis)
                .map_or_else(CommandPlan::Data, CommandPlan::AwaitReplicas),
            RespQuery::Maintenance => {
                self.record_listener(index);
                CommandPlan::Reply(AdminReply::Done)
            }
            RespQuery::Info(sections) => {
                let gather = Gather::Info(sections.0.to_vec(), redis_cluster);
                CommandPlan::Ask(gather, &[|| CoreQuery::Stats])
            }
            RespQuery::Histograms(names) => {
                CommandPlan::Ask(Gather::Histograms(names.0.to_vec()), &[|| CoreQuery::Stats])
            }
            RespQuery::MemoryStats => plan_report(memory::write_stats),
            RespQuery::MemoryDoctor => plan_report(memory::write_advice),
            RespQuery::Channels(query) => plan_channel_query(query),
            RespQuery::Scan(..) | RespQuery::Keys(..) | RespQuery::RandomKey(_) => {
                self.plan_key_walk(query, index)
            }
            RespQuery::ItemCount(database) => {
                CommandPlan::Ask(Gather::ItemCount(database), &[|| CoreQuery::Stats])
            }
        }
    }

    /// Plans a walk over keys.
    fn plan_key_walk(&mut self, query: RespQuery<'_>, index: u32) -> CommandPlan {
        if !self.node.config.permissions.dump {
            return CommandPlan::Reply(AdminReply::CacheDumpNotAllowed);
        }
        let slots = self.shown_slots(index);
        match query {
            RespQuery::Scan(database, scan) => {
                let (walk, core) = KeysWalk::some(database, scan, slots);
                CommandPlan::Walk(Box::new(walk), core)
            }
            RespQuery::Keys(database, pattern) => {
                CommandPlan::Walk(Box::new(KeysWalk::all(database, pattern, slots)), 0)
            }
            RespQuery::RandomKey(database) => {
                CommandPlan::Walk(Box::new(RandomKeyWalk::new(database, self.node.host.clone())), 0)
            }
            _ => unreachable!("{query:?} is about something else"),
        }
    }

    fn plan_memory_limit(&self, mebibytes: u64) -> CommandPlan {
        let wanted = [("memory".into(), mebibytes.to_string())];
        match self.node.change_settings(&wanted, "cache_memlimit") {
            Ok(_) => done_everywhere(),
            Err(_) => CommandPlan::Reply(AdminReply::MemoryLimitUnreachable),
        }
    }

    /// CONFIG SET.
    fn plan_change(&self, arguments: Arguments<'_>) -> CommandPlan {
        let outcome = redis::read(arguments).and_then(|wanted| {
            self.node.change_settings(&wanted, "CONFIG SET").map_err(|why| {
                // What is checked as a whole has no one culprit: the first that fails alone is named, else the first.
                let fails = |at: &usize| self.node.check_settings(&wanted[*at..=*at]).is_err();
                let at = (0..wanted.len()).find(fails).unwrap_or(0);
                redis::refusal({ arguments }.nth(2 * at).unwrap_or_default(), &why)
            })
        });
        let Err(refusal) = outcome else { return done_everywhere() };
        let mut reply = Vec::new();
        DataWriter(&mut reply).error(&refusal);
        CommandPlan::Data(reply)
    }

    fn plan_stats(&mut self, topic: Topic) -> CommandPlan {
        let dump_allowed = self.node.config.permissions.dump;
        match topic {
            Topic::Reset => CommandPlan::Ask(
                Gather::Acknowledge(AdminReply::StatsReset),
                &[|| CoreQuery::ResetCounters],
            ),
            Topic::Detail(_) | Topic::DetailDump | Topic::DetailUsage if !dump_allowed => {
                CommandPlan::Reply(AdminReply::DetailNotAllowed)
            }
            Topic::DetailUsage => CommandPlan::Reply(AdminReply::DetailUsage),
            Topic::Detail(on) => {
                self.node.knobs().detail = on;
                CommandPlan::AskOne(
                    Gather::Acknowledge(AdminReply::Done),
                    CoreQuery::CountPrefixes(on),
                )
            }
            Topic::DetailDump => CommandPlan::Ask(Gather::Prefixes, &[|| CoreQuery::Prefixes]),
            Topic::Keys(_) if !dump_allowed => CommandPlan::Reply(AdminReply::CacheDumpNotAllowed),
            Topic::Keys(topic) => CommandPlan::BigKeys(topic),
            Topic::Connections => CommandPlan::ListConnections,
            _ => CommandPlan::Ask(Gather::Stats(topic), &[|| CoreQuery::Stats]),
        }
    }
}

fn plan_report(write: fn(&Snapshot<'_>, &mut DataWriter<'_>)) -> CommandPlan {
    CommandPlan::Ask(Gather::Report(write), &[|| CoreQuery::Stats])
}

/// Plans to reply once every core has applied the changed settings.
fn done_everywhere() -> CommandPlan {
    CommandPlan::AskOne(Gather::Acknowledge(AdminReply::Done), CoreQuery::FollowSettings)
}

fn plan_channel_query(query: ChannelQuery<'_>) -> CommandPlan {
    match query {
        ChannelQuery::Names(kind, pattern) => {
            CommandPlan::Walk(Box::new(ChannelsWalk::names(kind, pattern)), 0)
        }
        ChannelQuery::PatternCount => CommandPlan::Walk(Box::new(ChannelsWalk::pattern_count()), 0),
        ChannelQuery::Subscribers(kind, names) => {
            let query = CoreQuery::Subscribers(kind, names.0.to_vec());
            CommandPlan::AskOne(Gather::Subscribers(names.0.to_vec()), query)
        }
    }
}

fn items(dump: Dump, classes: Classes) -> ItemsQuery {
    ItemsQuery { dump, classes, cursor: ScanCursor::default(), limit: 0 }
}
