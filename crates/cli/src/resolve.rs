//! Resolves settings into a configuration: checks the rules between settings and fills in
//! host-dependent defaults.
//!
//! Resolution is pure, so every default is testable. [`Config::check`] has the rules that also
//! apply to changes at run time.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use ringlane_config::LaterSettings;
use ringlane_config::settings::{ConfigSection, OnlyPassword, SettingInputs, SettingValue};
use ringlane_config::size::Size;
use ringlane_config::tls::TlsConfig;
use ringlane_config::weak_settings::{self, OpenPort};
use ringlane_config::{
    AuthFile, CONNECTION_MEMORY_BYTES, CORE_CONNECTION_MEMORY_BYTES, CORE_MEMORY_BYTES_MIN,
    ClusterConfig, Config, JournalConfig, LogLevel, MEMORY_BYTES, MEMORY_GROWTH, MemoryPlace, PORT,
    Pinning, Queues, RedisLimits, SCRIPT_MEMORY_BYTES_MAX, SnapshotConfig, SnapshotSchedule,
    UnixSocket, WarmConfig, describe, descriptors,
};
use ringlane_shard::Eviction;
use ringlane_sys::host::HostFacts;
use ringlane_types::users::PASSWORD_BYTES_MAX;

use super::CliError;
use super::settings::Settings;

mod cluster;
mod control_group;
#[cfg(test)]
mod default_tests;
mod tls;

/// A configuration, and how the host changed the documented defaults.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Resolution {
    /// Checked and ready to run.
    pub config: Config,
    /// The settings that `config` has no place for.
    pub later: LaterSettings,
    /// Sentences for the log.
    pub notes: Vec<String>,
}

/// Completes `settings` from the defaults and the host, and checks the result.
pub fn resolve(settings: Settings, host: &HostFacts) -> Result<Resolution, CliError> {
    let values = settings.given().filter_map(|(setting, values)| Some((setting, values.first()?)));
    let warnings =
        Vec::from_iter(values.filter_map(|(it, value)| it.unit_warning(value, host.memory_bytes)));
    // A wrong unit may be the cause of an error.
    complete(&settings, host, warnings.clone())
        .map_err(|error| CliError([&[error.0][..], &warnings].concat().join("; ")))
}

fn complete(
    settings: &Settings,
    host: &HostFacts,
    mut notes: Vec<String>,
) -> Result<Resolution, CliError> {
    let inputs = settings.inputs();
    let mut config = as_given(settings, &inputs);
    complete_addresses(&inputs, &mut config, &mut notes)?;
    if !settings.has("memory") {
        config.memory_bytes = MEMORY_BYTES.min(host.memory_bytes / 4) >> 20 << 20;
    }
    config.cpus = cpus(&inputs, host, &config, &mut notes)?;
    control_group::fit_memory(&mut config, host, &mut notes);
    if !settings.has("pin") {
        config.pinning = default_pinning(&inputs, host);
    }
    if !settings.has("consolidate") {
        config.consolidate =
            config.pinning != Pinning::On || config.cpu_count() < config.core_count();
    }
    config.queues.mesh_ring_bytes = Queues::for_cores(config.core_count()).mesh_ring_bytes;
    cluster::complete(settings, &inputs, &mut config)?;
    default_budgets(settings, &mut config, host);
    config.memory_bytes_max = memory_max(&config, host)?;
    if inputs.disable_evictions {
        config.eviction = no_eviction(settings, &config)?;
    }
    config.auth_file = users(&inputs)?;
    config.tls = tls::complete(&inputs, &config)?;
    config.verbosity = inputs.verbose.min(2);
    if !settings.has("log") {
        config.log = log_level(inputs.verbose);
    }
    check_persistence(settings, &inputs, &config)?;
    fit_links(&mut config, host, &mut notes);
    if !settings.has("max-connections") {
        fit_connections(&mut config, host, &mut notes);
    }
    config.check().map_err(|error| CliError(error.to_string()))?;
    if let Some(port) = OpenPort::of(&config).filter(|_| !inputs.allow_anonymous) {
        return Err(CliError(port.to_string()));
    }
    notes.extend(weak_settings::find(&config).into_iter().map(|it| it.text));
    Ok(Resolution { config, later: later_settings(inputs), notes })
}

fn later_settings(inputs: SettingInputs) -> LaterSettings {
    let mut later = LaterSettings::default();
    later.announce_host = inputs.announce_host;
    later.strict_health = inputs.strict_health;
    later.restart_wait = inputs.restart_wait;
    later
}

/// A configuration in which only the addresses and the switches of TLS are complete.
pub(crate) fn listeners(settings: &Settings) -> Result<Config, CliError> {
    let inputs = settings.inputs();
    let mut config = as_given(settings, &inputs);
    complete_addresses(&inputs, &mut config, &mut Vec::new())?;
    Ok(config)
}

fn complete_addresses(
    inputs: &SettingInputs,
    config: &mut Config,
    notes: &mut Vec<String>,
) -> Result<(), CliError> {
    (config.listen, config.port, config.further_addresses) = addresses(inputs, config, notes)?;
    let mode = inputs.unix_mode.unwrap_or(0o700);
    config.unix_socket = inputs.unix_socket.clone().map(|path| UnixSocket { path, mode });
    Ok(())
}

/// Derives the budgets outside `--memory`, and the limits that follow from them.
fn default_budgets(settings: &Settings, config: &mut Config, host: &HostFacts) {
    let half_spare = control_group::spare_bytes(config, host) / 2;
    let for_cores = CORE_CONNECTION_MEMORY_BYTES * config.core_count() as u64;
    if !settings.has("connection-memory") {
        let bytes = CONNECTION_MEMORY_BYTES.max(config.memory_bytes / 4).min(half_spare);
        let for_items = CONNECTION_MEMORY_BYTES.min(8 * u64::from(config.item_bytes_max));
        config.connection_memory_bytes = bytes.max(for_cores).max(for_items);
    }
    let (has_item_size, has_buffer) = (settings.has("max-item-size"), settings.has("query-buffer"));
    config.redis_limits = RedisLimits::for_memory(config, has_item_size, has_buffer);
    if !settings.has("script-memory") {
        let bytes = (config.memory_bytes / 4).min(SCRIPT_MEMORY_BYTES_MAX);
        config.scripts.memory_bytes = config
            .scripts
            .memory_bytes
            .max(bytes)
            .min(half_spare.max(CORE_CONNECTION_MEMORY_BYTES));
    }
}

/// The defaults with the sections that `inputs` enable, and every given setting that has a field.
fn as_given(settings: &Settings, inputs: &SettingInputs) -> Config {
    let snapshot_dir = inputs.snapshot_dir.as_ref().or(inputs.log_dir.as_ref());
    let place = inputs.memory_dir.clone().map(MemoryPlace::Directory);
    let place = place.or(inputs.memory_fd_store.then_some(MemoryPlace::FdStore));
    let mut config = Config {
        // `tls::complete` removes it if no TLS setting is given.
        tls: Some(TlsConfig::default()),
        snapshots: snapshot_dir.cloned().map(SnapshotConfig::new),
        journal: inputs.log_dir.clone().map(JournalConfig::new),
        warm: place.map(|place| WarmConfig { place, age_max: WarmConfig::AGE_MAX }),
        cluster: inputs.cluster_listen.map(ClusterConfig::new),
        ..Config::default()
    };
    settings.store(&mut config);
    config
}

/// Refuses settings of a kind of persistence that is not enabled.
fn check_persistence(
    settings: &Settings,
    inputs: &SettingInputs,
    config: &Config,
) -> Result<(), CliError> {
    let off = [SettingValue::new(false), SettingValue::new(SnapshotSchedule::default())];
    let is_off = |values: &[SettingValue]| values.iter().all(|it| off.contains(it));
    for (section, is_enabled, flags) in [
        (ConfigSection::Snapshots, config.snapshots.is_some(), "--snapshot-dir"),
        (ConfigSection::Journal, config.journal.is_some(), "--log-dir"),
        (ConfigSection::Warm, config.warm.is_some(), "--memory-dir or --memory-fd-store"),
    ] {
        let mut given = settings.given().filter(|(_, values)| !is_enabled && !is_off(values));
        if let Some((setting, _)) = given.find(|(it, _)| it.section == Some(section)) {
            let name = setting.name;
            return Err(CliError(format!("--{name} has no effect alone: give {flags} too")));
        }
    }
    if inputs.memory_dir.is_some() && inputs.memory_fd_store {
        return Err(CliError("give either --memory-dir or --memory-fd-store, not both".into()));
    }
    Ok(())
}

/// The limit for raising the memory. By default there is headroom only where unused address space
/// is free; the file system of a warm restart would need space for all of it.
fn memory_max(config: &Config, host: &HostFacts) -> Result<Option<u64>, CliError> {
    match config.memory_bytes_max {
        Some(_) if config.lock_memory => Err(CliError(
            "--memory-max contradicts --lock-memory, which takes all at the start: omit one of them"
                .into(),
        )),
        Some(most) => Ok(Some(most)),
        None if config.lock_memory || config.warm.is_some() || host.counts_addresses => Ok(None),
        None => {
            let bytes = config.memory_bytes;
            let most = bytes.saturating_mul(MEMORY_GROWTH).min(control_group::item_bytes_max(config, host));
            Ok(Some(most).filter(|&most| most > bytes))
        }
    }
}

/// Returns the users that may log in; `None` if no login is required.
fn users(inputs: &SettingInputs) -> Result<Option<AuthFile>, CliError> {
    match (&inputs.auth_file, &inputs.requirepass) {
        (file, None) => Ok(file.clone()),
        (None, Some(OnlyPassword(Some(users)))) => {
            Ok(Some(AuthFile { path: None, users: users.clone() }))
        }
        (None, Some(OnlyPassword(None))) => Err(CliError(format!(
            "give --requirepass one line of 1 to {PASSWORD_BYTES_MAX} bytes, or leave it out"
        ))),
        (Some(_), Some(_)) => Err(CliError(
            "leave out --requirepass, and give the user default its password in --auth-file".into(),
        )),
    }
}

/// The TCP addresses that have the main port, that port, and the addresses with another. A unix socket alone
/// means no TCP, as with memcached.
fn addresses(
    inputs: &SettingInputs,
    config: &Config,
    notes: &mut Vec<String>,
) -> Result<(Vec<IpAddr>, u16, Vec<SocketAddr>), CliError> {
    let given = inputs.listen.as_deref().unwrap_or_default();
    let mut port = inputs.port;
    let is_used = |port: u16| given.iter().any(|it| it.port.is_none_or(|own| own == port));
    if let Some(unused) = port.take_if(|port| *port != 0 && !given.is_empty() && !is_used(*port)) {
        notes.push(format!(
            "port {unused} is not listened on: each address of --listen has its own"
        ));
    }
    let port = port.or(given.iter().find_map(|address| address.port));
    let unix_only = inputs.unix_socket.is_some()
        && inputs.listen.is_none()
        && config.redis_port.is_none()
        && config.sentinel_port().is_none()
        && config.http_port.is_none()
        && config.tls_port().is_none()
        && config.shard_ports.is_none();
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
    inputs: &SettingInputs,
    host: &HostFacts,
    &Config { memory_bytes, item_bytes_max, .. }: &Config,
    notes: &mut Vec<String>,
) -> Result<Vec<usize>, CliError> {
    let named = &inputs.cpus;
    let mut cpus = named.clone().unwrap_or_else(|| host.allowed_cpus.clone());
    if let Some(count) = inputs.cores {
        let count = count as usize;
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
        // Every core needs a few pages, and memory for two items of the maximum size.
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

/// Listed CPUs are dedicated. A quota without a cpuset means that all containers of the host share
/// all CPUs, and each would pin its first core to the same one.
fn default_pinning(inputs: &SettingInputs, host: &HostFacts) -> Pinning {
    let allowed = host.allowed_cpus.len() as u64;
    match host.cpu_quota_millis {
        _ if inputs.cpus.is_some() => Pinning::On,
        Some(quota) if quota.div_ceil(1000) < allowed => Pinning::Off,
        _ => Pinning::Auto,
    }
}

/// The policy for `--disable-evictions`, unless another one is given.
fn no_eviction(settings: &Settings, config: &Config) -> Result<Eviction, CliError> {
    if settings.has("eviction") && config.eviction != Eviction::None {
        return Err(CliError(format!(
            "--eviction {} contradicts -M, which means --eviction none: omit one of them",
            config.eviction.name()
        )));
    }
    Ok(Eviction::None)
}

fn log_level(verbose: u8) -> LogLevel {
    match verbose {
        0 => LogLevel::Info,
        1 => LogLevel::Debug,
        _ => LogLevel::Trace,
    }
}

/// Sets aside at most a quarter of the file limit for links.
fn fit_links(config: &mut Config, host: &HostFacts, notes: &mut Vec<String>) {
    let possible = host.files_max / 4 / config.core_count() as u64;
    if let Some(cluster) = config.cluster.as_mut().filter(|it| possible < it.links_per_core) {
        cluster.links_per_core = possible;
        notes.push(format!(
            "the open file limit of {} suffices for {possible} cores on other nodes; raise it with \
             `ulimit -Hn` for a larger cluster",
            host.files_max
        ));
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
    use ringlane_config::Permissions;

    use super::*;

    pub(super) fn host() -> HostFacts {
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

    #[test]
    fn a_cluster_node_with_four_cores_fits_a_thousand_files() {
        let host = HostFacts { files_max: 1024, ..host() };
        let resolved = resolve(settings("--cluster-listen 127.0.0.1:7000"), &host).expect("valid");
        assert!(descriptors::files_needed(&resolved.config) <= 1024);
        assert!(resolved.config.connections_max > 500, "{:?}", resolved.notes);
    }

    fn settings(line: &str) -> Settings {
        Settings::of(line)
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
                connection_memory_bytes: 256 << 20,
                scripts: ringlane_config::ScriptConfig {
                    memory_bytes: 256 << 20,
                    ..Default::default()
                },
                redis_limits: RedisLimits {
                    value_bytes_max: 512 << 20,
                    command_bytes_max: 512 << 20,
                    transaction_bytes_max: 512 << 20,
                },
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
        let Resolution { config, notes, .. } = resolve(settings("-t 5"), &host()).expect("valid");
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

    #[test]
    fn cores_are_pinned_where_their_cpus_are_dedicated() {
        let quota = |millis| HostFacts { cpu_quota_millis: Some(millis), ..host() };
        assert_eq!(config("--cpus 0,1", &quota(2000)).pinning, Pinning::On);
        assert_eq!(config("", &quota(2000)).pinning, Pinning::Off);
        assert_eq!(config("", &quota(4000)).pinning, Pinning::Auto);
        assert_eq!(config("--cpus 0,1 --pin auto", &host()).pinning, Pinning::Auto);
    }

    #[test]
    fn a_socket_that_every_user_can_write_gets_a_warning() {
        let notes = |line| resolve(settings(line), &host()).expect(line).notes;
        assert!(notes("-s socket --unix-mode 432")[0].contains("every local user"));
        assert!(notes("-s socket --unix-mode 660").is_empty());
    }

    #[test]
    fn an_empty_schedule_needs_no_snapshot_directory() {
        assert!(config("--snapshot-every=", &host()).snapshots.is_none());
    }

    #[test]
    fn a_plain_size_beyond_the_hosts_memory_names_its_unit() {
        let notes = |line| resolve(settings(line), &host()).expect(line).notes;
        let warning = "--subscriber-queue 8388608 is 8TiB, because a plain number counts MiB";
        assert!(notes("--subscriber-queue 8388608")[0].starts_with(warning));
        assert!(notes("--subscriber-queue 8TiB --tracking-memory 64").is_empty());
        assert!(complaint("-m 1073741824").contains("write 1073741824B for bytes"));
    }
}
