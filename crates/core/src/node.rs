//! State shared by the cores of one node: settings, the clock and a few counters.
//!
//! Nothing here is on the request path. Each counter has one writer, the core it belongs to, except
//! those touched once per connection.

use crate::connection::table::FIRST_IDS;
use core_conditions::CoreConditions;
use manager_reports::{ManagerReport, ManagerReports};
use ringlane_replication::shared::{JOURNAL_BYTES_MAX, LogLimits, SharedReplication};
use ringlane_types::users::Users;
use std::fmt;
use std::hash::Hash;
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicBool, AtomicU16, AtomicU32, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, OnceLock};
use std::time::Duration;

use log::kv::Value;

use audit::{AuditEvent, AuditLog};
use clock::Clock;
use quota::Quotas;
use ringlane_cluster::silences::Silences;
use ringlane_cluster_types::identity::Boot;
use ringlane_cluster_types::link;
use ringlane_cluster_types::mode::Mode;
use ringlane_config::{Config, ListenerKind, LogLevel, NodeConfig, ShardLayout};
use ringlane_io::Host;
use ringlane_io::layer::LayerAcceptor;
use ringlane_journal::RenameGate;
use ringlane_metrics::faults::{Fault, Faults};
use ringlane_metrics::latency::{SlowLog, StallHistory};
use ringlane_metrics::stats::persistence::SnapshotStatus;
use ringlane_metrics::stats::slot_map::SlotMap;
use ringlane_metrics::stats::{ClusterView, ConnectionStats, CoreStats, ProcessStats, Snapshot};
use ringlane_protocol::Limits;
use ringlane_protocol::Protocols;
use ringlane_protocol::admin_command::MemcachedKnobs;
use ringlane_pubsub::SoftLimit;
use ringlane_scripts::Scripts;
use ringlane_shard::PagePool;
use ringlane_types::key_event::KeyspaceEvents;
use ringlane_types::log_limiter::{LogKind, LogLimiter};
use ringlane_types::time::Instant;
use ringlane_types::users::{LoginRefusal, Logins};
use shared_backups::SharedBackups;
use shared_journal::SharedJournal;
use shared_snapshots::{SaveBacklogs, SharedSnapshots};
use shared_users_file::SharedUsersFile;
use watchers::Watchers;

pub mod condition;
pub(crate) mod core_conditions;
pub mod live_changes;
pub mod manager_reports;
pub mod members;
pub(crate) mod node_view;
mod settings;
pub(crate) mod topology;

pub use ringlane_shared::{
    audit, clock, quota, shared_backups, shared_journal, shared_snapshots, shared_users_file,
};
pub(crate) use ringlane_shared::{published_stats, watchers};

/// A node's shared state.
pub struct SharedNode {
    /// The settings at the start. Those that can change are read from [`SharedNode::settings`].
    pub config: NodeConfig,
    settings: Mutex<Arc<Config>>,
    pub(crate) micro_clock: Arc<ringlane_engine::MicroClock>,
    /// Counts changes of `settings`.
    settings_news: AtomicU64,
    /// File descriptors that the node needs besides those of connections.
    other_files: u64,
    /// The time.
    pub clock: Clock,
    /// Identifies this start of the process to the other nodes of a cluster.
    pub boot: Boot,
    /// The operating system.
    pub host: Host,
    /// The source of TLS sessions, if any port is encrypted.
    pub(crate) layers: Option<Arc<dyn LayerAcceptor>>,
    /// The memory that each shard has addresses for.
    pub shard_capacity_bytes: u64,
    /// The pages of all shards, unless each has a fixed share.
    pub(crate) page_pool: Option<Arc<PagePool>>,
    /// The node's snapshots, if enabled.
    pub snapshots: Option<SharedSnapshots>,
    /// The backlogs of the running snapshot or backup.
    pub save_backlogs: SaveBacklogs,
    /// The backups that SYNC has requested.
    pub backups: Box<SharedBackups>,
    /// The node's write-ahead log, if it has one.
    pub journal: Option<Arc<SharedJournal>>,
    /// The replicated log, if the node runs that instead of coordinators.
    pub replication: Option<Arc<SharedReplication>>,
    /// Whether the cores record their changes, for either log.
    pub(crate) logs_changes: bool,
    /// What the cores have reported to the cluster manager.
    pub manager_reports: ManagerReports,
    /// The node's scripts and functions, if enabled.
    pub scripts: Option<Arc<Scripts>>,
    /// What the coordinators know of silent nodes.
    pub(crate) silences: Silences,
    /// The statistics that scripts can read.
    pub(crate) script_stats: published_stats::PublishedStats,
    /// The number of connections that have been given a `CLIENT ID`.
    connections_numbered: AtomicU64,
    /// Statistics of each core.
    pub cores: Box<[CoreLoad]>,
    /// What each core has last published for the node's status.
    pub(crate) core_conditions: CoreConditions,
    /// The failures of persistence and replication so far.
    pub faults: Faults,
    /// The number of threads that are to run the cores.
    thread_count: AtomicUsize,
    /// Open connections of all cores.
    pub connections: AtomicU32,
    /// Open connections to the Redis port; counted only if that port has a limit.
    redis_connections: AtomicU32,
    /// The quota usage of addresses and users.
    pub(crate) quotas: Quotas,
    /// The clients of `watch` and MONITOR.
    pub(crate) watchers: Watchers,
    knobs: Mutex<MemcachedKnobs>,
    log_limiter: Mutex<LogLimiter>,
    /// The users that may log in; `None` if no login is required.
    logins: Mutex<Logins>,
    /// Whether clients must log in, and whether there is any user besides an open `default`.
    requires_login: AtomicBool,
    has_users: AtomicBool,
    /// The path of the settings file, for INFO.
    pub settings_file: OnceLock<String>,
    /// The requests to load or save the users file.
    pub users_file: SharedUsersFile,
    /// Wakes the thread that verifies passwords.
    pub verification_wanted: Condvar,
    /// Counts changes of users, verified passwords, and the progress of live changes.
    user_news: AtomicU64,
    /// It is locked before `logins`, `settings` and `audit`.
    live_changes: Mutex<live_changes::LiveChanges>,
    joining: live_changes::Joining,
    audit: Mutex<AuditLog>,
    /// Copied on write while it has a reader, so that no core waits for a reader.
    slow_log: Mutex<Arc<SlowLog>>,
    /// The slow log's threshold, which every turn reads.
    slow_micros: AtomicU64,
    stalls: Mutex<StallHistory>,
    /// The members of the cluster, as last published by the control executor.
    members: Mutex<Option<Arc<ClusterView>>>,
    /// Set until the cluster has agreed on [`link::MODULES_VERSION`].
    has_older_nodes: Arc<AtomicBool>,
    /// How often all replicas of some keys may have been dead or restarted at once, as seen from here.
    pub(crate) key_outages: AtomicU64,
    /// The slot map of the members, for Redis Cluster clients.
    slot_map: Mutex<Option<Arc<SlotMap>>>,
    verbosity: AtomicU32,
    /// Wrong logins on the admin port that no core has counted yet.
    pub admin_auth_errors: AtomicU64,
    /// Refused requests on the admin port that no core has counted yet.
    pub admin_denials: AtomicU64,
    /// The bits of [`KeyspaceEvents`].
    keyspace_events: AtomicU16,
    /// Only `CONFIG SET` changes it. It is no part of [`Config`], whose fields are public API.
    soft_limit: Mutex<SoftLimit>,
    flushed_at_millis: AtomicU64,
    leaving: AtomicBool,
    /// Whether the node was up to date when it began to leave or to stop.
    left_up_to_date: OnceLock<bool>,
    draining: AtomicBool,
    hurried: AtomicBool,
    stopping: AtomicBool,
    stopping_since_millis: AtomicU64,
    /// The cores that have neither clients nor transactions while the node stops.
    drained_cores: AtomicU32,
    /// The cores keep running, even without clients, until other nodes have been notified that this
    /// node stops.
    owes_goodbye: AtomicBool,
    ended: AtomicBool,
    /// For each core, where other threads can borrow it.
    pub(crate) shelves: Box<[ringlane_io::Shelf<crate::lendable::LentCore>]>,
    dismissal: OnceLock<Dismissal>,
}

/// The parts of a [`SharedNode`] that come from outside.
pub struct NodeParts {
    /// The operating system.
    pub host: Host,
    /// The source of TLS sessions, if any port is encrypted.
    pub layers: Option<Arc<dyn LayerAcceptor>>,
    /// The scripts and functions, if the node runs any.
    pub scripts: Option<Arc<Scripts>>,
    /// The file descriptors that the node needs besides those of connections.
    pub other_files: u64,
    /// What each shard has addresses for.
    pub layout: ShardLayout,
    /// The limits of the replicated log, if a node of a strict cluster is to run it.
    pub replicated_log: Option<LogLimits>,
}

/// Why a process cannot go on as a cluster node, although a later one may.
#[derive(Clone, Copy, Debug)]
pub enum Dismissal {
    /// The process at this address has taken its place.
    Superseded(SocketAddr),
    /// Its time is far ahead of the corrected system clock.
    ClockSetBack,
}

/// Statistics of one core, on separate cache lines.
#[derive(Default)]
#[repr(align(128))]
pub struct CoreLoad {
    /// Open connections, including those being handed to this core.
    pub connections: AtomicU32,
    /// The number of changes to the core's items, as of its last heartbeat.
    pub changes: AtomicU64,
    /// The uptime of that heartbeat.
    pub heartbeat_millis: AtomicU64,
}

impl SharedNode {
    /// The counts of the node's scripts and functions.
    pub fn script_counts(&self) -> ringlane_scripts::ScriptCounts {
        self.scripts.as_ref().map(|scripts| scripts.counts()).unwrap_or_default()
    }

    /// The shared state of a node that is about to start.
    #[expect(clippy::too_many_lines, reason = "a line for each field")]
    pub fn new(config: NodeConfig, parts: NodeParts) -> Self {
        let NodeParts { host, layers, scripts, other_files, layout, replicated_log } = parts;
        let clock = Clock::start(host.clone());
        let users = config.auth_file.as_ref().map(|file| file.users.clone());
        Self {
            shard_capacity_bytes: config.shard_capacity_bytes(layout),
            page_pool: page_pool(&config, &host, layout.is_pooled),
            keyspace_events: AtomicU16::new(config.notifications.keyspace_events.bits()),
            verbosity: AtomicU32::new(config.verbosity.into()),
            requires_login: AtomicBool::new(users.is_some()),
            has_users: AtomicBool::new(users.is_some()),
            logins: Mutex::new(Logins::new(users.unwrap_or_else(Users::open))),
            settings_file: OnceLock::new(),
            users_file: SharedUsersFile::default(),
            verification_wanted: Condvar::new(),
            snapshots: config.snapshots.as_ref().map(|_| SharedSnapshots::new()),
            save_backlogs: SaveBacklogs::default(),
            backups: Box::default(),
            scripts,
            journal: journal(&config, replicated_log),
            replication: replicated_log.map(|it| Arc::new(SharedReplication::new(it, &config))),
            connections_numbered: replicated_log.map_or(0, |_| host.random() % FIRST_IDS).into(),
            logs_changes: replicated_log.is_some() || config.journal.is_some(),
            manager_reports: ManagerReports::default(),
            user_news: AtomicU64::new(0),
            live_changes: Mutex::default(),
            joining: live_changes::Joining::default(),
            audit: Mutex::default(),
            stalls: Mutex::default(),
            slow_log: Mutex::new(Arc::new(SlowLog::new(config.slow_log))),
            slow_micros: AtomicU64::new(config.slow_log.least_micros()),
            settings: Mutex::new(Arc::new(settings::without_users(&config))),
            settings_news: AtomicU64::new(0),
            other_files,
            core_conditions: CoreConditions::new(config.core_count()),
            faults: Faults::default(),
            thread_count: AtomicUsize::new(config.core_count()),
            cores: (0..config.core_count()).map(|_| CoreLoad::default()).collect(),
            knobs: Mutex::new(knobs(&config)),
            shelves: (0..config.core_count()).map(|_| Default::default()).collect(),
            config,
            boot: Boot(clock.now().as_millis()),
            clock,
            host,
            layers,
            connections: AtomicU32::new(0),
            redis_connections: AtomicU32::new(0),
            quotas: Quotas::default(),
            watchers: Watchers::default(),
            silences: Silences::default(),
            script_stats: Default::default(),
            log_limiter: Mutex::new(LogLimiter::new()),
            members: Mutex::new(None),
            has_older_nodes: Arc::new(true.into()),
            key_outages: AtomicU64::new(0),
            slot_map: Mutex::new(None),
            admin_auth_errors: AtomicU64::new(0),
            admin_denials: AtomicU64::new(0),
            soft_limit: Mutex::default(),
            micro_clock: Arc::default(),
            flushed_at_millis: AtomicU64::new(0),
            leaving: AtomicBool::new(false),
            left_up_to_date: OnceLock::new(),
            draining: AtomicBool::new(false),
            hurried: AtomicBool::new(false),
            stopping: AtomicBool::new(false),
            stopping_since_millis: AtomicU64::new(0),
            drained_cores: AtomicU32::new(0),
            owes_goodbye: AtomicBool::new(false),
            ended: AtomicBool::new(false),
            dismissal: OnceLock::new(),
        }
    }

    /// The gate of the log that takes the cores' records, if there is one.
    pub fn rename_gate(&self) -> Option<&Arc<RenameGate>> {
        let replicated = self.replication.as_ref().map(|log| &log.rename_gate);
        replicated.or(self.journal.as_ref().map(|journal| &journal.rename_gate))
    }

    /// Counts a failure for the metrics. The caller logs it.
    pub fn record_fault(&self, fault: Fault) {
        self.faults.record(fault, self.clock.now());
    }

    /// Wakes the control executor.
    pub fn wake_control(&self) {
        self.host.wake(self.cores.len());
    }

    /// Passes a report to the control executor.
    pub(crate) fn report_to_manager(&self, report: ManagerReport) {
        self.manager_reports.push(report);
        self.wake_control();
    }

    /// Wakes all cores and the control executor.
    pub fn wake_all(&self) {
        (0..=self.cores.len()).for_each(|executor| self.host.wake(executor));
    }

    /// The number of threads that are to run the cores; at first, one for each core.
    #[inline]
    pub fn thread_count(&self) -> usize {
        self.thread_count.load(Ordering::Relaxed)
    }

    /// Makes the cores move to this many threads.
    pub fn set_thread_count(&self, count: usize) {
        assert!((1..=self.cores.len()).contains(&count), "a thread in use has a core");
        self.thread_count.store(count, Ordering::Relaxed);
        (0..self.cores.len()).for_each(|core| self.host.wake(core));
    }

    /// Counts a new connection to a listener of this kind; false at the limit.
    pub fn admit(&self, kind: ListenerKind) -> bool {
        let is_counted = counts(&self.connections, self.settings().connections_max);
        if is_counted
            && kind.protocols == Protocols::Redis
            && let Some(max) = self.config.redis_connections_max
            && !counts(&self.redis_connections, max)
        {
            self.connections.fetch_sub(1, Ordering::Relaxed);
            return false;
        }
        is_counted
    }

    /// Counts a closed connection to a listener of this kind.
    pub fn dismiss(&self, kind: ListenerKind) {
        self.connections.fetch_sub(1, Ordering::Relaxed);
        if kind.protocols == Protocols::Redis && self.config.redis_connections_max.is_some() {
            self.redis_connections.fetch_sub(1, Ordering::Relaxed);
        }
    }

    /// The core with the fewest connections; `here` on a tie.
    pub fn least_loaded_core(&self, here: usize) -> usize {
        let load = |core: usize| self.cores[core].connections.load(Ordering::Relaxed);
        (0..self.cores.len()).min_by_key(|&core| (load(core), core != here)).unwrap_or(here)
    }

    /// Logs a line that remote parties can trigger, about `source`, unless there were too many
    /// alike.
    pub fn log(
        &self,
        level: log::Level,
        kind: LogKind,
        source: impl Hash,
        line: fmt::Arguments<'_>,
    ) {
        self.log_fields(level, kind, source, &[], line);
    }

    /// Like `log`, with structured fields, whose names are stable. No field may contain a cache key
    /// or value.
    pub fn log_fields(
        &self,
        level: log::Level,
        kind: LogKind,
        source: impl Hash,
        fields: &[(&str, &dyn fmt::Display)],
        line: fmt::Arguments<'_>,
    ) {
        let now = self.clock.now();
        // A line below the log level does not count against the rate limit.
        if log::log_enabled!(level) && self.log_limiter().admits(kind, source, now) {
            let fields =
                fields.iter().map(|(name, value)| (*name, Value::from_dyn_display(*value)));
            let fields: Vec<_> = fields.chain([("kind", kind.name().into())]).collect();
            let fields = fields.as_slice();
            let mut record = log::Record::builder();
            record.level(level).target(module_path!()).key_values(&fields).args(line);
            log::logger().log(&record.build());
        }
    }

    /// Logs how many lines were suppressed. Call it periodically.
    pub fn log_withheld(&self) {
        let now = self.clock.now();
        self.log_limiter().summaries(now, |kind, count| {
            log::warn!(kind = "suppressed", about = kind.name(), count;
                "suppressed {count} more log lines about {}", kind.what()
            );
        });
    }

    fn log_limiter(&self) -> MutexGuard<'_, LogLimiter> {
        self.log_limiter.lock().expect("a panic ends the process")
    }

    /// The users that may log in.
    pub fn logins(&self) -> MutexGuard<'_, Logins> {
        self.logins.lock().expect("a panic ends the process")
    }

    /// Whether new clients must log in.
    pub fn requires_login(&self) -> bool {
        self.requires_login.load(Ordering::SeqCst)
    }

    /// Whether the node has had any user besides a `default` user without a password.
    pub(crate) fn has_users(&self) -> bool {
        self.has_users.load(Ordering::Relaxed)
    }

    /// Records that a client has changed the users.
    pub(crate) fn record_users_changed(&self, is_default_open: bool) {
        self.has_users.store(true, Ordering::SeqCst);
        self.requires_login
            .store(self.config.auth_file.is_some() || !is_default_open, Ordering::SeqCst);
        self.announce_user_news();
    }

    /// Notifies all cores that users have changed, a password has been verified, or a live change has made progress.
    pub fn announce_user_news(&self) {
        self.user_news.fetch_add(1, Ordering::SeqCst);
        self.wake_all();
    }

    /// The number of `announce_user_news` calls so far.
    #[inline]
    pub fn user_news(&self) -> u64 {
        self.user_news.load(Ordering::Acquire)
    }

    /// The latest refusals of logins and commands.
    fn audit(&self) -> MutexGuard<'_, AuditLog> {
        self.audit.lock().expect("a panic ends the process")
    }

    /// The latest stalls of all cores.
    pub fn stalls(&self) -> MutexGuard<'_, StallHistory> {
        self.stalls.lock().expect("a panic ends the process")
    }

    /// The slow log as it is now.
    pub fn slow_log(&self) -> Arc<SlowLog> {
        self.slow_log.lock().expect("a panic ends the process").clone()
    }

    /// Changes the slow log or its settings.
    pub fn change_slow_log(&self, change: impl FnOnce(&mut SlowLog)) {
        let mut slow_log = self.slow_log.lock().expect("a panic ends the process");
        change(Arc::make_mut(&mut slow_log));
        let least = slow_log.config().least_micros();
        // An unconditional store would invalidate the cache line on all cores for each entry.
        if least != self.slow_micros() {
            self.slow_micros.store(least, Ordering::Relaxed);
        }
    }

    /// The current slow log threshold, in microseconds.
    #[inline]
    pub fn slow_micros(&self) -> u64 {
        self.slow_micros.load(Ordering::Relaxed)
    }

    /// Logs and audits a login that was refused; `source` is `None` for the unix socket.
    pub fn record_refused_login(&self, name: &[u8], source: Option<IpAddr>, why: LoginRefusal) {
        self.record_denial(AuditEvent::of_command("auth", "AUTH", name), 1);
        let whence = source.map_or("the unix socket".to_owned(), |source| source.to_string());
        let line = format_args!("refused a login from {whence}: {}", why.sentence());
        self.log_fields(log::Level::Warn, LogKind::Login, source, &[("client", &whence)], line);
    }

    /// Calls `look` with the node's statistics, given those that the caller has collected.
    pub fn with_stats<T>(
        &self,
        now: Instant,
        process: &ProcessStats,
        cores: &[CoreStats],
        connections: &[ConnectionStats],
        look: impl FnOnce(&Snapshot<'_>) -> T,
    ) -> T {
        let knobs = *self.knobs();
        look(&Snapshot {
            cluster: self.members().as_deref(),
            now,
            process,
            config: &self.settings(),
            knobs: &knobs,
            slow_log: &self.slow_log(),
            verbosity: self.verbosity(),
            flushed_at: self.flushed_at(),
            boot: self.boot,
            certificate_expiry: self.certificate_expiry(),
            persistence: self.snapshot_status().as_ref(),
            cores,
            connections,
            scripts: self.script_counts(),
            redis_cluster: false,
        })
    }

    /// The snapshot status, if snapshots are enabled.
    pub fn snapshot_status(&self) -> Option<SnapshotStatus> {
        let journal = self.journal.as_deref().map(SharedJournal::status);
        Some(SnapshotStatus { journal, ..self.snapshots.as_ref()?.status() })
    }

    /// The earliest expiry of the node's TLS certificates, in Unix seconds.
    pub fn certificate_expiry(&self) -> Option<u64> {
        self.layers.as_ref()?.expires_at()
    }

    /// Values of memcached's knobs.
    pub fn knobs(&self) -> MutexGuard<'_, MemcachedKnobs> {
        self.knobs.lock().expect("a panic ends the process")
    }

    /// The members of the cluster; `None` on a standalone node.
    pub fn members(&self) -> Option<Arc<ClusterView>> {
        self.members.lock().expect("a panic ends the process").clone()
    }

    /// The slot map for Redis Cluster clients; `None` without a cluster, or without such clients.
    pub fn slot_map(&self) -> Option<Arc<SlotMap>> {
        self.slot_map.lock().expect("a panic ends the process").clone()
    }

    /// Publishes the current members.
    pub fn set_members(&self, view: ClusterView, slot_map: Option<Arc<SlotMap>>) {
        let is_finalized = view.link_version >= Some(link::MODULES_VERSION);
        *self.slot_map.lock().expect("a panic ends the process") = slot_map;
        *self.members.lock().expect("a panic ends the process") = Some(Arc::new(view));
        if is_finalized {
            self.has_older_nodes.store(false, Ordering::Release);
            self.replication.iter().for_each(|log| log.allow_renames());
        }
    }

    /// Log verbosity as memcached counts it.
    pub fn verbosity(&self) -> u32 {
        self.verbosity.load(Ordering::Relaxed)
    }

    /// Sets the verbosity: 0 is the configured level, 1 and 2 show more.
    pub fn set_verbosity(&self, level: u32) {
        self.verbosity.store(level, Ordering::Relaxed);
        let shown = match level {
            0 => level_filter(self.settings().log),
            1 => level_filter(self.settings().log).max(log::LevelFilter::Debug),
            _ => log::LevelFilter::Trace,
        };
        log::set_max_level(shown);
    }

    /// The enabled classes of keyspace notifications, as in Redis.
    #[inline]
    pub fn keyspace_events(&self) -> KeyspaceEvents {
        KeyspaceEvents::from_bits(self.keyspace_events.load(Ordering::Relaxed))
    }

    /// Whether subscribers are notified of the changes that commands make.
    pub(crate) fn reports_commands(&self) -> bool {
        self.keyspace_events().concern_commands()
            || self.config.notifications.change_channel.is_some()
    }

    /// Whether subscribers are notified of any key changes.
    #[inline]
    pub fn reports_events(&self) -> bool {
        self.keyspace_events().are_enabled() || self.config.notifications.change_channel.is_some()
    }

    /// The classes of events that subscribers may be notified of.
    #[inline]
    pub(crate) fn event_classes(&self) -> KeyspaceEvents {
        match self.keyspace_events() {
            _ if self.config.notifications.change_channel.is_some() => {
                KeyspaceEvents::from_bits(u16::MAX)
            }
            events if events.are_enabled() => events,
            _ => KeyspaceEvents::default(),
        }
    }

    /// When the last flush_all takes effect, zero for never.
    pub fn flushed_at(&self) -> Instant {
        Instant::from_millis(self.flushed_at_millis.load(Ordering::Relaxed))
    }

    /// Records a flush_all.
    pub fn set_flushed_at(&self, at: Instant) {
        self.flushed_at_millis.store(at.as_millis(), Ordering::Relaxed);
    }

    /// Leaves the cluster as [`SharedNode::leave`] does, but waits for other nodes as long as they
    /// need.
    pub fn drain(&self) {
        self.draining.store(true, Ordering::SeqCst);
        self.record_departure();
        self.leaving.store(true, Ordering::SeqCst);
        self.wake_control();
    }

    /// Whether the node is leaving and has not been asked to stop since.
    pub fn is_draining(&self) -> bool {
        self.draining.load(Ordering::SeqCst)
    }

    /// Stops the node: it first leaves its cluster, if any.
    pub fn leave(&self) {
        if self.config.cluster.is_none() {
            return self.stop();
        }
        self.draining.store(false, Ordering::SeqCst);
        self.record_departure();
        self.leaving.store(true, Ordering::SeqCst);
        self.wake_control();
    }

    /// Stops the node without waiting for other nodes to copy its items.
    pub fn hurry(&self) {
        self.hurried.store(true, Ordering::SeqCst);
        self.leave();
    }

    /// Whether the node stops without waiting for other nodes.
    pub fn is_hurried(&self) -> bool {
        self.hurried.load(Ordering::SeqCst) || self.is_stopping()
    }

    /// Whether the node is to leave its cluster.
    pub fn is_leaving(&self) -> bool {
        self.leaving.load(Ordering::SeqCst) || self.is_stopping()
    }

    /// Signals all cores to stop.
    pub fn stop(&self) {
        self.record_departure();
        if !self.stopping.swap(true, Ordering::SeqCst) {
            let now = self.clock.uptime().as_millis() as u64;
            self.stopping_since_millis.store(now, Ordering::SeqCst);
        }
        self.backups.wake();
        self.wake_all();
    }

    /// Records that a core of a stopping node has become drained, or has work again.
    pub(crate) fn count_drained(&self, is_drained: bool) {
        if is_drained {
            self.drained_cores.fetch_add(1, Ordering::SeqCst);
            self.wake_all();
        } else {
            self.drained_cores.fetch_sub(1, Ordering::SeqCst);
        }
    }

    /// The number of cores that are drained.
    pub(crate) fn drained_cores(&self) -> u32 {
        self.drained_cores.load(Ordering::SeqCst)
    }

    /// Records whether other nodes are still to be notified that this node stops.
    pub fn set_owes_goodbye(&self, owes: bool) {
        self.owes_goodbye.store(owes, Ordering::SeqCst);
        self.wake_all();
    }

    /// Whether other nodes are still to be notified that this node stops.
    pub fn owes_goodbye(&self) -> bool {
        self.owes_goodbye.load(Ordering::SeqCst)
    }

    /// Whether a stopping node may end its links. Clients with unread replies delay that for two seconds.
    pub fn has_closed_clients(&self) -> bool {
        self.connections.load(Ordering::Relaxed) == 0 && self.has_ended_replicas() != Some(false)
            || self.stopping_for() >= Duration::from_secs(2)
    }

    /// With a read quorum of 1, whether a stopping node has ended its replicas of the log. The other members cannot
    /// replace it unless they learn of that.
    pub fn has_ended_replicas(&self) -> Option<bool> {
        let read_quorum = self.settings().cluster.as_ref()?.replication.read_quorum();
        let log = self.running_log().filter(|_| read_quorum == 1)?;
        Some(log.has_ended.load(Ordering::SeqCst))
    }

    /// The mode in which the node runs now.
    pub(crate) fn mode(&self) -> Mode {
        match self.config.mode() {
            Mode::ShardedStore if self.running_log().is_none() => Mode::Legacy,
            mode => mode,
        }
    }

    /// The replicated log, unless coordinators still copy the keys.
    pub fn running_log(&self) -> Option<&SharedReplication> {
        self.replication.as_deref().filter(|log| log.is_running())
    }

    /// Whether the node's keys are those of its cluster, apart from the usual lag of a follower and from
    /// an interruption as short as a failover. A cache cannot know, and counts as up to date.
    pub fn is_up_to_date(&self) -> bool {
        let (Some(_), Some(cluster)) = (&self.replication, &self.config.cluster) else {
            return true;
        };
        let Some(view) = self.members() else { return false };
        let mut members = view.members.iter().zip(&view.shares);
        let Some((me, share)) = members.find(|(member, _)| *member.id == *cluster.node_id) else {
            return false;
        };
        // `is_filled` also waits for the copies of other nodes.
        let has_caught_up = view.is_filled || me.weight.is_some() && me.settled >= view.epoch;
        let Some(log) = self.running_log() else { return has_caught_up };
        let is_replica = !self.config.mode().leads_all_keys() || *share > 0.0;
        has_caught_up && is_replica && log.status().outage.is_none()
    }

    /// Whether the node was up to date when it began to leave or to stop. That it has no leader
    /// afterwards is part of the stop.
    pub fn has_left_up_to_date(&self) -> bool {
        self.left_up_to_date.get() == Some(&true)
    }

    fn record_departure(&self) {
        self.left_up_to_date.get_or_init(|| self.is_up_to_date());
    }

    /// The acknowledged writes that would end with this process, because no log has taken them yet.
    pub fn provisional_writes(&self) -> u64 {
        self.running_log().map_or(0, |log| log.provisional_writes.load(Ordering::SeqCst))
    }

    /// The highest link version of this node.
    pub(crate) fn link_version(&self) -> u16 {
        match self.replication {
            Some(_) if !self.config.mode().leads_all_keys() => link::VERSION_MAX,
            _ => link::MODULES_VERSION,
        }
    }

    /// The limits of the decoders under these `settings`.
    pub(crate) fn limits(&self, settings: &Config) -> Limits {
        let has_older_nodes = settings.cluster.as_ref().map(|_| self.has_older_nodes.clone());
        Limits { has_older_nodes, ..settings.limits() }
    }

    /// Whether the node is shutting down.
    pub fn is_stopping(&self) -> bool {
        self.stopping.load(Ordering::Relaxed)
    }

    /// Numbers a new connection, never with 0.
    pub(crate) fn next_connection(&self) -> u64 {
        self.connections_numbered.fetch_add(1, Ordering::Relaxed) + 1
    }

    /// Stops the node, because its cluster manager has ended.
    pub fn stop_for(&self, dismissal: Dismissal) {
        let _ = self.dismissal.set(dismissal);
        self.stop();
    }

    /// Why the cluster manager has stopped the node, if it has.
    pub fn dismissal(&self) -> Option<Dismissal> {
        self.dismissal.get().copied()
    }

    /// Notifies the control executor that all cores have stopped.
    pub fn end(&self) {
        self.ended.store(true, Ordering::SeqCst);
        self.wake_control();
    }

    /// Whether all cores have stopped.
    pub fn has_ended(&self) -> bool {
        self.ended.load(Ordering::SeqCst)
    }

    /// How long the node has been shutting down.
    pub fn stopping_for(&self) -> Duration {
        let since = Duration::from_millis(self.stopping_since_millis.load(Ordering::Relaxed));
        self.clock.uptime().saturating_sub(since)
    }
}

fn knobs(config: &Config) -> MemcachedKnobs {
    MemcachedKnobs { detail: config.prefix_delimiter.is_some(), ..MemcachedKnobs::default() }
}

/// The queues of the write-ahead log, if the node has one.
fn journal(config: &Config, replicated_log: Option<LogLimits>) -> Option<Arc<SharedJournal>> {
    let bytes_max = replicated_log.map_or(JOURNAL_BYTES_MAX, |it| it.journal_bytes_max);
    let journal = SharedJournal::new(config.journal.as_ref()?, config.core_count(), bytes_max);
    if config.cluster.is_none() {
        journal.rename_gate.open(RenameGate::BYTES_MIN);
    }
    Some(Arc::new(journal))
}

/// The pages that all shards share, if they can.
fn page_pool(config: &Config, host: &Host, pools_memory: bool) -> Option<Arc<PagePool>> {
    (pools_memory && config.can_pool_memory()).then(|| {
        let host = host.clone();
        let share_bytes = config.shard().memory_bytes;
        Arc::new(PagePool::new(config.core_count(), share_bytes, move |core| host.wake(core)))
    })
}

/// Adds one to `count`; false if it would be more than `max`.
fn counts(count: &AtomicU32, max: u32) -> bool {
    let is_free = count.fetch_add(1, Ordering::Relaxed) < max;
    if !is_free {
        count.fetch_sub(1, Ordering::Relaxed);
    }
    is_free
}

/// The filter of the `log` crate for this `level`.
pub fn level_filter(level: LogLevel) -> log::LevelFilter {
    match level {
        LogLevel::Off => log::LevelFilter::Off,
        LogLevel::Error => log::LevelFilter::Error,
        LogLevel::Warn => log::LevelFilter::Warn,
        LogLevel::Info => log::LevelFilter::Info,
        LogLevel::Debug => log::LevelFilter::Debug,
        LogLevel::Trace => log::LevelFilter::Trace,
    }
}
