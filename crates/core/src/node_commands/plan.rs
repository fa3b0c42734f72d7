//! Plans a command about the whole node, such as INFO or FLUSHALL: decides whether the reply is
//! immediate or needs a query to the cores.

use super::acl::set_default_password;
use super::channel_queries::SubscribersWalk;
use super::keys::CountWalk;
use super::route::Scope;
use super::saves::{plan_shutdown, plan_sync};
use super::sentinel::plan_sentinel;
use ringlane_protocol::resp::ClientAction;
use ringlane_types::users::DEFAULT_USER;
use std::time::Duration;

use super::acl::plan_acl;
use super::acl::users_file::plan_users_file;
use super::backups::plan_backup;
use super::channel_queries::ChannelsWalk;
use super::client_queries::{ClientsWalk, client_info};
use super::cluster_flush::ClusterFlush;
use super::command_plan::{CommandPlan, Job};
use super::keys::{KeysWalk, RandomKeyWalk};
use super::moves::plan_move;
use super::pages::plan_page;
use super::redis_cluster::{plan_cluster_query, scope_of_slots, shown_slots};
use super::reloads::plan_reload;
use super::resp_queries::reply_to_hello;
use super::roles::{appearance, plan_role};
use super::saves::plan_save;
use super::{Gather, resp_queries};
use crate::blocking::replica_waits::replica_query;
use crate::connection::Connection;
use crate::context::CoreContext;
use crate::core_message::{CoreQuery, ItemsQuery};
use crate::node::SharedNode;
use crate::node::live_changes::Pauses;
use crate::tracking::redirects::Redirect;
use ringlane_config::live::redis;
use ringlane_engine::Engine;
use ringlane_metrics::stats::keyspace::KeysTopic;
use ringlane_metrics::stats::{Snapshot, Topic, memory, stalls};
use ringlane_protocol::ReplyForm;
use ringlane_protocol::admin_command::{AdminCommand, AdminReply, Classes};
use ringlane_protocol::resp::{ChannelQuery, ClientFilter, RespCommand, RespQuery};
use ringlane_protocol::text::Dump;
use ringlane_protocol::watch::WatchFilter;
use ringlane_ring::slot_of;
use ringlane_shard::ScanCursor;
use ringlane_types::backing::BackingError;
use ringlane_types::call::Arguments;
use ringlane_types::data::DataWriter;
use ringlane_types::key::{Database, Databases};
use ringlane_types::time::Instant;

/// Plans any command but a login, for the connection in slot `index`.
pub(crate) fn plan_command(
    cx: &mut CoreContext<'_>,
    command: AdminCommand<'_>,
    index: u32,
    form: ReplyForm,
) -> CommandPlan {
    let permissions = cx.node.config.permissions;
    match command {
        AdminCommand::Hello => CommandPlan::Job(Job::Topology),
        AdminCommand::MoveToCore(core) => plan_move(cx, index, core.into()),
        AdminCommand::BeginTracking => plan_tracking(cx, index),
        AdminCommand::TakeWork(query) => CommandPlan::TakeWork(query),
        AdminCommand::Follow(prefixes) => CommandPlan::Follow(prefixes.to_vec()),
        AdminCommand::Audit(query) => CommandPlan::Audit(query.to_vec()),
        AdminCommand::Resp(query) if !form.has_reply() && query.only_reads() => {
            CommandPlan::Data(Vec::new())
        }
        AdminCommand::Resp(query) => plan_query(cx, query, index, form),
        AdminCommand::LogIn { .. } => unreachable!("logins are planned separately"),
        AdminCommand::Stats { argument } => match Topic::parse(argument) {
            None => CommandPlan::Reply(AdminReply::Unknown),
            Some(topic) => plan_stats(cx.node, cx.now, topic, form),
        },
        AdminCommand::FlushAll { .. } if !permissions.flush => {
            cx.clients.counters.cmd_flush += 1;
            CommandPlan::Reply(AdminReply::FlushNotAllowed)
        }
        AdminCommand::FlushAll { databases, at } => plan_flush(cx, databases, at),
        AdminCommand::SetConsistency(_) => CommandPlan::Reply(AdminReply::Done),
        AdminCommand::Verbosity(level) => {
            cx.node.set_verbosity(level);
            CommandPlan::Reply(AdminReply::Done)
        }
        AdminCommand::MemoryLimit { mebibytes } => plan_memory_limit(cx.node, mebibytes),
        AdminCommand::Shutdown { mode_is_known } => match (permissions.shutdown, mode_is_known) {
            (false, _) => CommandPlan::Reply(AdminReply::ShutdownNotEnabled),
            (true, false) => CommandPlan::Reply(AdminReply::ShutdownModeUnknown),
            (true, true) => CommandPlan::Stop,
        },
        AdminCommand::Dump { .. } if !cx.node.knobs().crawler => {
            CommandPlan::Reply(AdminReply::CrawlerDisabled)
        }
        AdminCommand::Dump { keys_only, .. } if !permissions.dump => {
            CommandPlan::Reply(AdminReply::DumpNotAllowed { keys_only })
        }
        AdminCommand::Dump { keys_only, classes } => match Classes::parse(classes) {
            None => CommandPlan::Reply(AdminReply::BadClass),
            Some(_) if cx.clients.at(index).has_replies() => {
                CommandPlan::Reply(AdminReply::DumpPipelined { keys_only })
            }
            Some(classes) => {
                let dump = if keys_only { Dump::Requests } else { Dump::Metadata };
                CommandPlan::Job(Job::ListItems(items(dump, classes), u32::MAX))
            }
        },
        AdminCommand::CacheDump { .. } if !permissions.dump => {
            CommandPlan::Reply(AdminReply::CacheDumpNotAllowed)
        }
        AdminCommand::CacheDump { class, limit } => {
            let limit = if limit == 0 { u32::MAX } else { limit };
            CommandPlan::Job(Job::ListItems(items(Dump::Cache, Classes::only(class)), limit))
        }
        #[cfg(test)]
        AdminCommand::Watch { names: b"later" } => CommandPlan::Job(Job::Later),
        AdminCommand::Watch { names } => CommandPlan::Watch(WatchFilter::of_watch(names)),
        AdminCommand::ReassignPage { from, to } => {
            CommandPlan::ask(Gather::Reassign, CoreQuery::ReassignPage(from, to))
        }
        AdminCommand::Crawl { classes } => {
            CommandPlan::ask(Gather::Crawl { classes: classes.to_vec() }, CoreQuery::Stats)
        }
        AdminCommand::Page { head, is_logged_in } => plan_page(cx, index, head, is_logged_in),
        AdminCommand::ReloadCertificates => plan_reload(cx.node),
        AdminCommand::Denied(_) => unreachable!("the engine replies to denied commands"),
        AdminCommand::SetKnob(knob) => CommandPlan::Reply(cx.node.knobs().apply(knob)),
    }
}

/// Enables tracking for a compact connection. Its first read waits until every core records changes,
/// because a core in the middle of a turn would miss a write that follows the read.
fn plan_tracking(cx: &mut CoreContext<'_>, index: u32) -> CommandPlan {
    cx.engine.begin_tracking(&mut cx.clients.at(index).session, index);
    CommandPlan::ask(Gather::Acknowledge(AdminReply::Done), CoreQuery::TrackChanges)
}

fn plan_flush(cx: &mut CoreContext<'_>, databases: Databases, at: Instant) -> CommandPlan {
    cx.clients.counters.cmd_flush += 1;
    let is_guarded = cx.engine.has_backed_keys() && databases.contains(Database::FIRST);
    if is_guarded && at > cx.now {
        return CommandPlan::Reply(AdminReply::Backing(BackingError::WholeDatabase));
    }
    cx.node.set_flushed_at(at.max(cx.now));
    match (cx.engine.coordinator(), is_guarded) {
        (None, false) => CommandPlan::Flush(databases, at),
        (None, true) => {
            CommandPlan::ask(Gather::GuardedFlush(databases), CoreQuery::HasDirtyRecords)
        }
        (Some(_), _) => {
            let mut queries = vec![CoreQuery::NextVersion];
            queries.extend(is_guarded.then_some(CoreQuery::HasDirtyRecords));
            CommandPlan::Ask(Gather::Flush(ClusterFlush::new(databases, at, cx.now)), queries)
        }
    }
}

/// Plans the reply to a client that has just logged in.
pub(super) fn plan_welcome(cx: &mut CoreContext<'_>, index: u32, form: ReplyForm) -> CommandPlan {
    match form {
        ReplyForm::Compact(_) => CommandPlan::Job(Job::Topology),
        ReplyForm::Resp(resp) if resp.command == RespCommand::Hello => {
            plan_query(cx, RespQuery::Hello, index, form)
        }
        _ => CommandPlan::Reply(AdminReply::LoggedIn),
    }
}

fn plan_clients(
    node: &SharedNode,
    action: ClientAction,
    arguments: Arguments<'_>,
    requester: i64,
) -> CommandPlan {
    let filter = ClientFilter::read(action, arguments).expect("checked by the decoder");
    let is_known =
        |name: &[u8]| name == DEFAULT_USER || node.logins().users().describe(name).is_some();
    let mut users =
        std::iter::once(&filter).chain(&filter.excluded).filter_map(|it| it.user.clone());
    match users.find(|name| !is_known(name)) {
        Some(name) => {
            let name = name[..name.len().min(128)].escape_ascii();
            CommandPlan::data(|data| data.error(&format!("ERR No such user '{name}'")))
        }
        None => CommandPlan::walk(ClientsWalk::new(action, filter, requester), Scope::Node),
    }
}

fn plan_pause(node: &SharedNode, now: Instant, millis: u32, is_for_writes: bool) -> CommandPlan {
    let until = now.after(Duration::from_millis(millis.into()));
    if node.mode().leads_all_keys() {
        return CommandPlan::ok_after_change(node.pause_store(|pauses| match is_for_writes {
            true => Pauses { writes: pauses.writes.max(until), ..pauses },
            false if millis == 0 => Pauses { all: now, writes: now },
            false => Pauses { all: until, ..pauses },
        }));
    }
    let query = if is_for_writes { CoreQuery::PauseWrites(until) } else { CoreQuery::Pause(until) };
    CommandPlan::ask(Gather::Acknowledge(AdminReply::Done), query)
}

fn plan_swap(engine: &Engine, databases: [Database; 2]) -> CommandPlan {
    if engine.has_backed_keys() && databases.contains(&Database::FIRST) {
        return CommandPlan::Reply(AdminReply::Backing(BackingError::WholeDatabase));
    } else if engine.coordinator().is_none() {
        return CommandPlan::Swap(databases);
    }
    CommandPlan::data(|data| data.error("ERR SWAPDB needs a standalone node"))
}

/// Plans a query of Redis' protocol by the connection in slot `index`.
fn plan_query(
    cx: &mut CoreContext<'_>,
    query: RespQuery<'_>,
    index: u32,
    form: ReplyForm,
) -> CommandPlan {
    cx.clients.number(index, cx.node);
    let id = cx.clients.table().id_of(index);
    let connection = cx.clients.at(index);
    let redis_cluster = connection.shows_redis_cluster();
    let version3 = matches!(form, ReplyForm::Resp(form) if form.version3);
    let scope = |wide| if redis_cluster { Scope::Node } else { wide };
    match query {
        RespQuery::Hello => CommandPlan::Data(reply_to_hello(cx.node, connection, id, version3)),
        RespQuery::Role => plan_role(cx, index),
        RespQuery::Redirect(tracking) => {
            let (redirect, recipient) = Redirect::new(tracking, cx.clients, index);
            CommandPlan::ask(Gather::Redirect(redirect), CoreQuery::HasClient(recipient))
        }
        RespQuery::Unblock { id, is_error } => {
            CommandPlan::ask(Gather::Unblock, CoreQuery::Unblock(id, is_error))
        }
        RespQuery::KeySlot(key) => CommandPlan::data(|data| data.integer(slot_of(key).into())),
        RespQuery::Cluster(query) => plan_cluster_query(cx.node, connection, query, version3),
        RespQuery::ClientId => CommandPlan::data(|data| data.integer(id)),
        RespQuery::ClientInfo => CommandPlan::Data(client_info(cx, index)),
        RespQuery::Clients(action, arguments) => plan_clients(cx.node, action, arguments, id),
        RespQuery::Config(patterns) => {
            CommandPlan::Data(resp_queries::reply_to_config(cx.node, patterns, redis_cluster))
        }
        RespQuery::Pause { millis, is_for_writes } => {
            plan_pause(cx.node, cx.now, millis, is_for_writes)
        }
        RespQuery::SetConfig(arguments) => plan_change(cx.node, arguments),
        RespQuery::Pop(query) => CommandPlan::Wait(query.into()),
        RespQuery::Await(query) => CommandPlan::Wait(query.into()),
        RespQuery::SwapDatabases(databases) => plan_swap(cx.engine, databases),
        RespQuery::SlowLog(query) => {
            CommandPlan::Data(resp_queries::reply_to_slow_log(cx.node, query))
        }
        RespQuery::Monitor(options) => CommandPlan::Watch(WatchFilter::of_monitor(options)),
        RespQuery::Save(query) => plan_save(cx.node, query),
        RespQuery::Backup { has_only_functions } => plan_backup(cx, has_only_functions),
        RespQuery::Stalls(query) => {
            CommandPlan::Data(stalls::reply(&mut cx.node.stalls(), query, cx.now))
        }
        RespQuery::Acl(query) => plan_acl(cx, query, index),
        RespQuery::UsersFile(query) => plan_users_file(cx.node, query),
        RespQuery::AwaitReplicas { replicas, millis } => replica_query(cx, index, replicas, millis)
            .map_or_else(CommandPlan::Data, CommandPlan::AwaitReplicas),
        RespQuery::Maintenance => CommandPlan::Maintenance,
        RespQuery::Info(sections) => {
            let (sections, appearance) = (sections.0.to_vec(), appearance(cx, index));
            CommandPlan::ask(Gather::Info { sections, redis_cluster, appearance }, CoreQuery::Stats)
        }
        RespQuery::Histograms(names) => {
            CommandPlan::ask(Gather::Histograms(names.0.to_vec()), CoreQuery::Stats)
        }
        RespQuery::MemoryStats => plan_report(memory::write_stats),
        RespQuery::MemoryDoctor => plan_report(memory::write_advice),
        RespQuery::Channels(query) => plan_channel_query(query, scope(Scope::Members)),
        RespQuery::Scan(..)
        | RespQuery::ScanToRemove(..)
        | RespQuery::Keys(..)
        | RespQuery::RandomKey(_) => plan_key_walk(cx.node, connection, query, scope(Scope::Keys)),
        RespQuery::ItemCount(database) => {
            CommandPlan::walk(CountWalk::new(database, cx.engine), scope(Scope::Keys))
        }
        RespQuery::Sentinel(query) => plan_sentinel(cx, index, query),
        RespQuery::AwaitLog { is_local, millis } => plan_sync(cx.node, cx.now, is_local, millis),
        RespQuery::Shutdown { saves } => plan_shutdown(cx.node, saves),
    }
}

/// Plans a walk over keys.
fn plan_key_walk(
    node: &SharedNode,
    connection: &Connection,
    query: RespQuery<'_>,
    scope: Scope,
) -> CommandPlan {
    if !node.config.permissions.dump {
        return CommandPlan::Reply(AdminReply::CacheDumpNotAllowed);
    }
    let slots = shown_slots(node, connection);
    match query {
        RespQuery::Scan(database, scan) | RespQuery::ScanToRemove(database, scan) => {
            let scope = scope_of_slots(node, &slots, database).unwrap_or(scope);
            let mut walk = KeysWalk::some(database, scan, slots);
            walk.removes = matches!(query, RespQuery::ScanToRemove(..));
            CommandPlan::walk(walk, scope)
        }
        RespQuery::Keys(database, pattern) => {
            let scope = scope_of_slots(node, &slots, database).unwrap_or(scope);
            CommandPlan::walk(KeysWalk::all(database, pattern, slots), scope)
        }
        RespQuery::RandomKey(database) => {
            CommandPlan::walk(RandomKeyWalk::new(database, node.host.clone()), scope)
        }
        _ => unreachable!("{query:?} is about something else"),
    }
}

fn plan_memory_limit(node: &SharedNode, mebibytes: u64) -> CommandPlan {
    let wanted = [("memory".into(), mebibytes.to_string())];
    match node.change_own_settings(&wanted, "cache_memlimit") {
        Ok(_) => done_everywhere(),
        Err(_) => CommandPlan::Reply(AdminReply::MemoryLimitUnreachable),
    }
}

/// CONFIG SET.
fn plan_change(node: &SharedNode, arguments: Arguments<'_>) -> CommandPlan {
    if let [name, password] = arguments.take(3).collect::<Vec<_>>()[..]
        && name.eq_ignore_ascii_case(b"requirepass")
    {
        return match set_default_password(node, password) {
            Ok(ticket) => CommandPlan::ok_after_change(ticket),
            Err(why) => CommandPlan::data(|data| data.error(&redis::refusal(name, &why))),
        };
    }
    let outcome = redis::read(arguments).and_then(|wanted| {
        node.change_with_soft_limit(&wanted, redis::soft_limit(arguments), "CONFIG SET").map_err(
            |why| {
                // The error names the first setting that fails alone, or else the first setting.
                let fails = |at: &usize| node.check_settings(&wanted[*at..=*at]).is_err();
                let at = (0..wanted.len()).find(fails).unwrap_or(0);
                redis::refusal({ arguments }.nth(2 * at).unwrap_or_default(), &why)
            },
        )
    });
    match outcome {
        Err(refusal) => CommandPlan::data(|data| data.error(&refusal)),
        Ok(changed) if changed.ticket.is_some() => CommandPlan::ok_after_change(changed.ticket),
        Ok(_) => done_everywhere(),
    }
}

fn plan_stats(node: &SharedNode, now: Instant, topic: Topic, form: ReplyForm) -> CommandPlan {
    let dump_allowed = node.config.permissions.dump;
    match topic {
        Topic::Reset if node.mode().leads_all_keys() && matches!(form, ReplyForm::Resp(_)) => {
            CommandPlan::ok_after_change(node.reset_store_statistics())
        }
        Topic::Reset => {
            CommandPlan::ask(Gather::Acknowledge(AdminReply::StatsReset), CoreQuery::ResetCounters)
        }
        Topic::Detail(_) | Topic::DetailDump | Topic::DetailUsage if !dump_allowed => {
            CommandPlan::Reply(AdminReply::DetailNotAllowed)
        }
        Topic::DetailUsage => CommandPlan::Reply(AdminReply::DetailUsage),
        Topic::Detail(on) => {
            node.knobs().detail = on;
            CommandPlan::ask(Gather::Acknowledge(AdminReply::Done), CoreQuery::CountPrefixes(on))
        }
        Topic::DetailDump => CommandPlan::ask(Gather::Prefixes, CoreQuery::Prefixes),
        Topic::Keys(_) if !dump_allowed => CommandPlan::Reply(AdminReply::CacheDumpNotAllowed),
        Topic::Keys(topic) => {
            let mut queries = vec![CoreQuery::Survey(now)];
            queries.extend((topic == KeysTopic::Prefixes).then_some(CoreQuery::Prefixes));
            CommandPlan::Ask(Gather::BigKeys(topic, now), queries)
        }
        Topic::Connections => CommandPlan::Job(Job::ListConnections(form)),
        _ => CommandPlan::ask(Gather::Stats(topic), CoreQuery::Stats),
    }
}

fn plan_report(write: fn(&Snapshot<'_>, &mut DataWriter<'_>)) -> CommandPlan {
    CommandPlan::ask(Gather::Report(write), CoreQuery::Stats)
}

/// Plans to reply once every core has applied the changed settings.
fn done_everywhere() -> CommandPlan {
    CommandPlan::ask(Gather::Acknowledge(AdminReply::Done), CoreQuery::FollowSettings)
}

fn plan_channel_query(query: ChannelQuery<'_>, scope: Scope) -> CommandPlan {
    match query {
        ChannelQuery::Names(kind, pattern) => {
            CommandPlan::walk(ChannelsWalk::names(kind, pattern), scope)
        }
        ChannelQuery::PatternCount => CommandPlan::walk(ChannelsWalk::pattern_count(), scope),
        ChannelQuery::Subscribers(kind, names) => {
            CommandPlan::walk(SubscribersWalk::new(kind, names), scope)
        }
    }
}

fn items(dump: Dump, classes: Classes) -> ItemsQuery {
    ItemsQuery { dump, classes, cursor: ScanCursor::default(), limit: 0 }
}
