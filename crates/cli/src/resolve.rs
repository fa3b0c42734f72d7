//! Turns settings and host facts into one valid [`Config`]; pure, so every default is testable.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use ringlane_config::describe;
use ringlane_config::descriptors;
use ringlane_config::notifications::Notifications;
use ringlane_config::tls::TlsConfig;
use ringlane_config::{
    AddressLimits, CONNECTION_MEMORY_BYTES, CORE_CONNECTION_MEMORY_BYTES, CORE_MEMORY_BYTES_MIN,
    Config, LogLevel, MEMORY_BYTES, MEMORY_GROWTH, PORT, Permissions, Queues, SlowLogConfig,
    UnixSocket, size::Size,
};
use ringlane_shard::{Eviction, LfuConfig, Thresholds};
use ringlane_sys::host::HostFacts;
use ringlane_types::key::Database;

use super::settings::{Settings, take_given};
use super::{CliError, cluster, tls, users_file};

/// A configuration, and how the host changed the documented defaults.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Resolution {
    /// Checked and ready to run.
    pub config: Config,
    /// Sentences for the log.
    pub notes: Vec<String>,
}

/// Completes `settings` from the defaults and the host, and checks the result.
pub fn resolve(settings: Settings, host: &HostFacts) -> Result<Resolution, CliError> {
    let mut notes = Vec::new();
    let (listen, port, further_addresses) = addresses(&settings, &mut notes)?;
    let memory_bytes = match settings.memory {
        Some(memory) => memory.0,
        None => MEMORY_BYTES.min(host.memory_bytes / 4) >> 20 << 20,
    };
    let item_bytes_max = settings.max_item_size.map_or(1 << 20, |size| size.0);
    let cpus = cpus(&settings, host, memory_bytes, item_bytes_max, &mut notes)?;
    let mut config = Config {
        listen,
        port,
        further_addresses,
        redis_port: settings.redis_port.map(|port| port.0),
        http_port: settings.http_port.map(|port| port.0),
        redis_cluster: settings.redis_cluster.unwrap_or(false),
        shard_ports: settings.shard_ports.map(|base| base.0),
        unix_socket: unix_socket(&settings),
        memory_bytes,
        memory_bytes_max: memory_max(&settings, host, memory_bytes)?,
        items_max: settings.max_entries.map(|count| count.0),
        lfu: lfu(&settings),
        thresholds: thresholds(&settings),
        lock_memory: settings.lock_memory.unwrap_or(false),
        item_bytes_max,
        eviction: eviction(&settings)?,
        databases: databases(&settings),
        pinned_databases: settings.pinned_databases.unwrap_or_default().0,
        default_ttl: settings.default_ttl.map(|ttl| ttl.0),
        redis_connections_max: settings.redis_connections.map(|count| count.0),
        per_address: address_limits(&settings),
        connection_memory_bytes: connection_memory(&settings, cpus.len()),
        idle_timeout: settings.idle_timeout.map(|timeout| timeout.0),
        auth_file: users_file::resolve(settings.auth_file.as_ref(), settings.requirepass.as_ref())?,
        tls: tls::resolve(&settings)?,
        admin: settings.admin.map(|address| address.0),
        log: settings.log.map_or(log_level(settings.verbose), |name| name.0),
        slow_log: slow_log(&settings),
        verbosity: settings.verbose.min(2),
        permissions: permissions(&settings),
        prefix_delimiter: settings.prefix_delimiter.map(|delimiter| delimiter.0),
        notifications: notifications(&settings),
        snapshots: super::snapshots::resolve(&settings)?,
        journal: super::journal::resolve(&settings)?,
        warm: super::warm::resolve(&settings)?,
        pid_file: settings.pid_file.clone(),
        queues: Queues::for_cores(cpus.len()),
        cluster: cluster::resolve(&settings)?,
        cpus,
        ..Config::default()
    };
    replace_defaults(&settings, &mut config);
    if settings.max_connections.is_none() {
        fit_connections(&mut config, host, &mut notes);
    }
    config.check().map_err(|error| CliError(error.to_string()))?;
    notes.extend(config.cluster.as_ref().and_then(cluster::note));
    notes.extend(open_to_all(&config, settings.allow_anonymous.unwrap_or(false))?);
    Ok(Resolution { config, notes })
}

fn connection_memory(settings: &Settings, cores: usize) -> u64 {
    let usual = CONNECTION_MEMORY_BYTES.max(CORE_CONNECTION_MEMORY_BYTES * cores as u64);
    settings.connection_memory.map_or(usual, |size| size.0)
}

/// The settings that are taken as they are given.
fn replace_defaults(settings: &Settings, config: &mut Config) {
    take_given! { settings => config:
        backlog => backlog;
        max_connections => connections_max;
        tracking_memory => tracking_memory_bytes;
        busy_poll => busy_poll;
        gather => gather;
        log_format => log_format;
        max_arguments => queues.words_max;
        subscriber_queue => queues.subscriber_bytes_max;
        scripts => scripts.are_on;
        script_memory => scripts.memory_bytes;
        script_instructions => scripts.instructions_max;
        script_time_limit => scripts.time_limit;
        script_busy_after => scripts.busy_after;
    }
    for (given, bytes) in [
        (settings.query_buffer, &mut config.queues.multiget_line_bytes_max),
        (settings.output_buffer, &mut config.queues.output_bytes_max),
    ] {
        // A size that is far too high stays too high, for the check to say so.
        *bytes = given.map_or(*bytes, |size| size.0.try_into().unwrap_or(u32::MAX));
    }
}

/// A number that is far too high stays too high, for the check to say so.
fn databases(settings: &Settings) -> u8 {
    let given = settings.databases.map(|count| u8::try_from(count.0).unwrap_or(u8::MAX));
    given.unwrap_or(Database::COUNT_MAX as u8)
}

fn unix_socket(settings: &Settings) -> Option<UnixSocket> {
    let mode = settings.unix_mode.map_or(0o700, |mode| mode.0);
    settings.unix_socket.clone().map(|path| UnixSocket { path, mode })
}

/// To which the memory can be raised: by default only where addresses that are not used cost nothing.
fn memory_max(settings: &Settings, host: &HostFacts, bytes: u64) -> Result<Option<u64>, CliError> {
    let is_locked = settings.lock_memory.unwrap_or(false);
    // The file system of lasting memory has to have room for all of it.
    let is_lasting = settings.memory_dir.is_some() || settings.memory_fd_store == Some(true);
    match settings.memory_max {
        Some(_) if is_locked => Err(CliError(
            "--memory-max contradicts --lock-memory, which takes all at the start: omit one of them"
                .into(),
        )),
        Some(most) => Ok(Some(most.0)),
        None if is_locked || is_lasting || host.counts_addresses => Ok(None),
        None => {
            let most = bytes.saturating_mul(MEMORY_GROWTH).min(host.memory_bytes >> 20 << 20);
            Ok(Some(most).filter(|&most| most > bytes))
        }
    }
}

fn thresholds(settings: &Settings) -> Thresholds {
    let usual = Thresholds::default();
    Thresholds {
        list_size: settings.list_max_listpack_size.unwrap_or(usual.list_size),
        hash_entries: settings.hash_max_listpack_entries.unwrap_or(usual.hash_entries),
        hash_value: settings.hash_max_listpack_value.unwrap_or(usual.hash_value),
        intset_entries: settings.set_max_intset_entries.unwrap_or(usual.intset_entries),
        set_entries: settings.set_max_listpack_entries.unwrap_or(usual.set_entries),
        set_value: settings.set_max_listpack_value.unwrap_or(usual.set_value),
        zset_entries: settings.zset_max_listpack_entries.unwrap_or(usual.zset_entries),
        zset_value: settings.zset_max_listpack_value.unwrap_or(usual.zset_value),
    }
}

fn lfu(settings: &Settings) -> LfuConfig {
    let usual = LfuConfig::default();
    LfuConfig {
        log_factor: settings.lfu_log_factor.unwrap_or(usual.log_factor),
        decay_minutes: settings.lfu_decay_time.unwrap_or(usual.decay_minutes),
    }
}

fn permissions(settings: &Settings) -> Permissions {
    Permissions {
        cas: !settings.disable_cas.unwrap_or(false),
        flush: !settings.disable_flush_all.unwrap_or(false),
        shutdown: settings.enable_shutdown.unwrap_or(false),
        dump: !settings.disable_dumping.unwrap_or(false),
        watch: ![settings.disable_watch, settings.disable_dumping].contains(&Some(true)),
    }
}

fn address_limits(settings: &Settings) -> AddressLimits {
    AddressLimits {
        connections: settings.address_connections.map(|count| count.0),
        handshakes: settings.address_handshakes.map(|count| count.0),
        requests: settings.address_requests.map(|count| count.0),
        memory_bytes: settings.address_memory.map(|size| size.0),
    }
}

fn notifications(settings: &Settings) -> Notifications {
    let letters = settings.notify_keyspace_events;
    Notifications {
        keyspace_events: letters.map(|letters| letters.0).unwrap_or_default(),
        change_channel: settings.change_channel.clone(),
    }
}

/// Refuses a node that lets in anybody from the network; if that `is_allowed`, returns a warning.
fn open_to_all(config: &Config, is_allowed: bool) -> Result<Option<String>, CliError> {
    let is_exposed = |address: &IpAddr| !address.to_canonical().is_loopback();
    let is_open = |has_certificates: fn(&TlsConfig) -> bool| {
        config.auth_file.is_none() && !config.tls.as_ref().is_some_and(has_certificates)
    };
    let (address, harm, flag) = if is_open(TlsConfig::authenticates_everybody)
        && let Some(address) = config.main_addresses().map(|it| it.ip()).find(is_exposed)
    {
        (address.to_string(), "read and change everything", "--tls")
    } else if is_open(TlsConfig::authenticates_operators)
        && let Some(address) = config.admin.filter(|address| is_exposed(&address.ip()))
    {
        (address.to_string(), "read statistics, hot keys and addresses of clients", "--admin-tls")
    } else {
        return Ok(None);
    };
    match is_allowed {
        true => Ok(Some(format!(
            "anyone who reaches {address} can {harm}: --auth-file demands a password"
        ))),
        false => Err(CliError(format!(
            "anyone who reaches {address} could {harm}: give --auth-file, or {flag} with --tls-ca, or \
             accept that with --allow-anonymous"
        ))),
    }
}

/// The TCP addresses that have the main port, that port, and the addresses with another. A unix socket alone
/// means no TCP, as with memcached.
fn addresses(
    settings: &Settings,
    notes: &mut Vec<String>,
) -> Result<(Vec<IpAddr>, u16, Vec<SocketAddr>), CliError> {
    let given = settings.listen.as_deref().unwrap_or_default();
    let mut port = settings.port.map(|port| port.0);
    let is_used = |port: u16| given.iter().any(|it| it.port.is_none_or(|own| own == port));
    if let Some(unused) = port.take_if(|port| *port != 0 && !given.is_empty() && !is_used(*port)) {
        notes.push(format!(
            "port {unused} is not listened on: each address of --listen has its own"
        ));
    }
    let port = port.or(given.iter().find_map(|address| address.port));
    let unix_only = settings.unix_socket.is_some()
        && settings.listen.is_none()
        && settings.redis_port.is_none()
        && settings.http_port.is_none()
        && settings.tls_port.is_none()
        && settings.shard_ports.is_none();
    let port = match port {
        Some(0) | None if unix_only => return Ok((vec![], PORT, vec![])),
        Some(0) => {
            return Err(CliError(
                "--port 0 leaves nothing to listen on: use a port from 1 to 65535, or give only \
                 --unix-socket"
                    .into(),
            ));
        }
        port => port.unwrap_or(PORT),
    };
    let (mut listen, mut further) = (Vec::new(), Vec::new());
    for address in given.iter().map(|it| SocketAddr::new(it.ip, it.port.unwrap_or(port))) {
        match address.port() == port {
            true if !listen.contains(&address.ip()) => listen.push(address.ip()),
            false if !further.contains(&address) => further.push(address),
            _ => {}
        }
    }
    if listen.is_empty() {
        listen.push(Ipv4Addr::LOCALHOST.into());
    }
    Ok((listen, port, further))
}

/// The CPU of each core.
fn cpus(
    settings: &Settings,
    host: &HostFacts,
    memory_bytes: u64,
    item_bytes_max: u32,
    notes: &mut Vec<String>,
) -> Result<Vec<usize>, CliError> {
    let named = settings.cpus.as_ref().map(|cpus| cpus.0.clone());
    let mut cpus = named.clone().unwrap_or_else(|| host.allowed_cpus.clone());
    if let Some(count) = settings.cores {
        let count = count.0 as usize;
        let (have, listed) = (cpus.len(), describe::ranges(&cpus));
        let fix = "list a CPU twice in --cpus to run two cores on it";
        if count > have && named.is_some() {
            return Err(CliError(format!(
                "--cores {count} exceeds the {have} CPUs in --cpus ({listed}): lower it, or {fix}"
            )));
        }
        // Lines written for memcached ask for threads freely. Cores that share a CPU would wait for each other.
        if count > have {
            notes.push(format!(
                "using {have} cores instead of {count}, one for each CPU that this process may use \
                 ({listed}); {fix}"
            ));
        }
        cpus.truncate(count);
    } else if named.is_none() {
        let quota = host.cpu_quota_millis.map_or(usize::MAX, |quota| quota.div_ceil(1000) as usize);
        if quota < cpus.len() {
            cpus.truncate(quota.max(1));
            notes.push(format!(
                "using {} cores, the CPU quota of the control group; --cores overrides it",
                cpus.len()
            ));
        }
        // Every core needs a few pages and room for two of the largest items.
        let core_memory = CORE_MEMORY_BYTES_MIN.max(2 * item_bytes_max as u64);
        let fed = (memory_bytes / core_memory).max(1) as usize;
        if fed < cpus.len() {
            cpus.truncate(fed);
            notes.push(format!(
                "using {fed} cores, since {} of memory does not suffice for more; --cores \
                 overrides it",
                Size(memory_bytes)
            ));
        }
    }
    Ok(cpus)
}

fn eviction(settings: &Settings) -> Result<Eviction, CliError> {
    let none = settings.disable_evictions.unwrap_or(false);
    match settings.eviction.map(|name| name.0) {
        Some(policy) if none && policy != Eviction::None => Err(CliError(format!(
            "--eviction {} contradicts -M, which means --eviction none: omit one of them",
            policy.name()
        ))),
        _ if none => Ok(Eviction::None),
        policy => Ok(policy.unwrap_or_default()),
    }
}

fn slow_log(settings: &Settings) -> SlowLogConfig {
    let usual = SlowLogConfig::default();
    SlowLogConfig {
        threshold_micros: settings.slowlog_log_slower_than.unwrap_or(usual.threshold_micros),
        entries_max: settings.slowlog_max_len.unwrap_or(usual.entries_max),
    }
}

fn log_level(verbose: u8) -> LogLevel {
    match verbose {
        0 => LogLevel::Info,
        1 => LogLevel::Debug,
        _ => LogLevel::Trace,
    }
}

/// Lowers the default number of connections to what the file limit allows.
fn fit_connections(config: &mut Config, host: &HostFacts, notes: &mut Vec<String>) {
    let other_files = descriptors::files_needed(config) - config.connections_max as u64;
    let possible = host.files_max.saturating_sub(other_files).max(1);
    if possible < config.connections_max as u64 {
        config.connections_max = possible as u32;
        notes.push(format!(
            "allowing {possible} concurrent connections, since the open file limit is {}; raise it \
             with `ulimit -Hn`",
            host.files_max
        ));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn host() -> HostFacts {
        HostFacts {
            allowed_cpus: vec![0, 1, 4, 5],
            cpu_quota_millis: None,
            memory_bytes: 16 << 30,
            memory_is_limited: false,
            counts_addresses: false,
            files_max: 1 << 20,
            memlock_bytes_max: 8 << 20,
            kernel: "6.1.0".into(),
        }
    }

    fn settings(line: &str) -> Settings {
        use clap::Parser;
        #[derive(Parser)]
        struct Line {
            #[command(flatten)]
            settings: Settings,
        }
        let words = std::iter::once("ringlane").chain(line.split_whitespace());
        Line::try_parse_from(words).expect(line).settings
    }

    fn config(line: &str, host: &HostFacts) -> Config {
        resolve(settings(line), host).expect(line).config
    }

    fn complaint(line: &str) -> String {
        resolve(settings(line), &host()).expect_err(line).to_string()
    }

    #[test]
    fn without_settings_every_allowed_cpu_is_a_core_and_the_rest_is_default() {
        let resolved = resolve(Settings::default(), &host()).expect("defaults are valid");
        assert_eq!(
            resolved.config,
            Config {
                cpus: vec![0, 1, 4, 5],
                queues: Queues::for_cores(4),
                memory_bytes_max: Some(16 << 30),
                ..Config::default()
            }
        );
        assert!(resolved.notes.is_empty(), "{:?}", resolved.notes);
    }

    #[test]
    fn memory_is_one_gibibyte_or_a_quarter_of_ram() {
        let poor = HostFacts { memory_bytes: 1000 << 20, ..host() };
        assert_eq!(config("", &poor).memory_bytes, 250 << 20);
        assert_eq!(config("-m 600", &poor).memory_bytes, 600 << 20);
    }

    #[test]
    fn memory_can_be_raised_where_addresses_cost_nothing() {
        let most = |line, host: HostFacts| config(line, &host).memory_bytes_max;
        assert_eq!(most("-m 64", host()), Some(1 << 30));
        assert_eq!(most("-m 4096", host()), Some(16 << 30));
        assert_eq!(most("-m 64 --memory-max 2g", host()), Some(2 << 30));
        assert_eq!(most("-m 64 -k", host()), None);
        assert_eq!(most("-m 64 --memory-dir /dev/shm/x", host()), None);
        assert_eq!(most("-m 64", HostFacts { counts_addresses: true, ..host() }), None);
        assert!(complaint("-m 64 --memory-max 32").contains("exceeds --memory-max"));
    }

    #[test]
    fn cores_are_the_first_allowed_or_named_cpus() {
        assert_eq!(config("-t 2", &host()).cpus, [0, 1]);
        assert_eq!(config("--cpus 5,4", &host()).cpus, [5, 4]);
        assert_eq!(config("--cpus 5,4 -t 1", &host()).cpus, [5]);
        assert_eq!(config("--cpus 1,1", &host()).cpus, [1, 1]);
        let text = complaint("-t 3 --cpus 4,5");
        assert!(text.contains("--cores 3") && text.contains("4-5"), "{text}");
        let Resolution { config, notes } = resolve(settings("-t 5"), &host()).expect("valid");
        assert_eq!(config.cpus, [0, 1, 4, 5]);
        assert!(notes[0].contains("4 cores instead of 5"), "{notes:?}");
    }

    #[test]
    fn a_cpu_quota_or_little_memory_lowers_the_number_of_cores_unless_it_is_given() {
        let limited = HostFacts { cpu_quota_millis: Some(1500), ..host() };
        let resolved = resolve(Settings::default(), &limited).expect("valid");
        assert_eq!((resolved.config.cpus, resolved.notes.len()), (vec![0, 1], 1));
        assert_eq!(config("-t 3", &limited).core_count(), 3);
        assert_eq!(config("-m 6", &host()).core_count(), 3);
        assert_eq!(config("-m 1024 -I 128m", &host()).core_count(), 4);
        assert_eq!(config("-m 1024 -I 256m", &host()).core_count(), 2);
        assert!(complaint("-m 6 -t 4").contains("6MiB"));
    }

    #[test]
    fn a_unix_socket_replaces_tcp_unless_that_is_wanted_too() {
        let unix = config("-s /tmp/r.sock", &host());
        assert!(unix.listen.is_empty());
        assert_eq!(unix.unix_socket.map(|u| u.mode), Some(0o700));
        assert!(config("-s /tmp/r.sock -p 0", &host()).listen.is_empty());
        assert_eq!(config("-s /tmp/r.sock -p 11300", &host()).port, 11300);
        assert_eq!(config("-s /tmp/r.sock -l 127.0.0.2", &host()).listen.len(), 1);
        assert!(complaint("-p 0").contains("--port 0"));
        assert!(complaint("-p 0 -l 127.0.0.1 -s /tmp/r.sock").contains("--port 0"));
    }

    #[test]
    fn beyond_loopback_anybody_gets_in_only_on_request() {
        let notes = |line| resolve(settings(line), &host()).expect(line).notes;
        assert!(notes("-l 127.0.0.1,::1").is_empty());
        assert!(notes("-l 127.0.0.1,10.0.0.1 --allow-anonymous")[0].contains("reaches 10.0.0.1"));
        assert!(notes("-l :: -Z --tls-cert c --tls-ca a").is_empty());
        for open in [
            "",
            "-Z --tls-cert c",
            "-Z --tls-cert c --tls-ca a --tls-client-auth optional",
            "--tls-port 1 --tls-cert c --tls-ca a",
        ] {
            assert!(complaint(&format!("-l :: {open}")).contains("--allow-anonymous"), "{open}");
        }
    }

    #[test]
    fn addresses_have_their_own_port_or_the_main_one() {
        assert_eq!(config("-l 127.0.0.1:11300,127.0.0.2", &host()).port, 11300);
        assert_eq!(config("-l 127.0.0.1,127.0.0.1", &host()).listen.len(), 1);
        for (line, listened, notes) in [
            ("-l 127.0.0.1:1,127.0.0.1:2,127.0.0.1:2", "[127.0.0.1:1, 127.0.0.1:2]", 0),
            ("-l 127.0.0.1:1,127.0.0.2:2", "[127.0.0.1:1, 127.0.0.2:2]", 0),
            ("-l 127.0.0.1:1,127.0.0.2 -p 3", "[127.0.0.1:1, 127.0.0.2:3]", 0),
            ("-l 127.0.0.1:1 -p 3", "[127.0.0.1:1]", 1),
        ] {
            let resolved = resolve(settings(line), &host()).expect(line);
            assert_eq!(format!("{:?}", resolved.config.client_addresses()), listened);
            assert_eq!(resolved.notes.len(), notes, "{line}");
        }
        assert!(complaint("-l 127.0.0.1:1,10.0.0.1:2").contains("--allow-anonymous"));
        for other in ["--redis-port 2", "--http-port 2", "--shard-ports 2", "--admin 127.0.0.1:2"] {
            assert!(complaint(&format!("-l 127.0.0.1:1,127.0.0.1:2 {other}")).contains(":2 "));
        }
    }

    #[test]
    fn the_default_number_of_connections_yields_to_the_file_limit_and_a_given_one_does_not() {
        let limited = HostFacts { files_max: 4096, ..host() };
        let resolved = resolve(Settings::default(), &limited).expect("valid");
        assert!(descriptors::files_needed(&resolved.config) == 4096, "{resolved:?}");
        assert_eq!(resolved.notes.len(), 1);
        assert_eq!(config("-c 9000", &limited).connections_max, 9000);
    }

    #[test]
    fn verbosity_raises_the_log_level_unless_one_is_given() {
        assert_eq!(config("", &host()).log, LogLevel::Info);
        assert_eq!(config("-v", &host()).log, LogLevel::Debug);
        assert_eq!(config("--verbose", &host()).log, LogLevel::Debug);
        assert_eq!(config("-vvv", &host()).log, LogLevel::Trace);
        assert_eq!(config("-vvv", &host()).verbosity, 2);
        assert_eq!(config("-v --log off", &host()).log, LogLevel::Off);
    }

    #[test]
    fn permissions_follow_memcacheds_flags() {
        let closed =
            Permissions { cas: false, flush: false, shutdown: true, dump: false, watch: false };
        assert_eq!(config("-C -F -A -X", &host()).permissions, closed);
        assert_eq!(config("", &host()).permissions, Permissions::default());
    }

    #[test]
    fn eviction_and_its_short_form_must_not_contradict() {
        assert_eq!(config("-M", &host()).eviction, Eviction::None);
        assert_eq!(config("-M --eviction none", &host()).eviction, Eviction::None);
        assert!(complaint("-M --eviction lru").contains("contradicts"));
    }
}
