//! Finds the settings that are valid but can lose or expose data.
//!
//! `ringlane check`, the start-up log, `ringlane cluster status` and the console all show this list.

use std::fmt;
use std::net::IpAddr;

use super::Config;
use super::tls::TlsConfig;
use ringlane_cluster_types::link::GROUPS_VERSION;
use ringlane_shard::Eviction;
use ringlane_types::backing::WriteMode;

/// A setting that can lose or expose data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WeakSetting {
    /// A stable identifier, such as `one-copy`.
    pub id: &'static str,
    /// The setting, its consequence and the remedy.
    pub text: String,
}

type Rule = fn(&Config) -> Option<String>;

const RULES: [(&str, Rule); 10] = [
    ("one-copy", one_copy),
    ("not-strict", not_strict),
    ("write-quorum-1", single_acknowledgement),
    ("no-spare-replica", no_spare_replica),
    ("eviction", eviction),
    ("no-log", no_log),
    ("write-behind", write_behind),
    ("no-cluster-key", no_cluster_key),
    ("no-users", no_users),
    ("unix-mode", unix_mode),
];

/// The weak settings of `config`. A standalone cache on loopback has none.
pub fn find(config: &Config) -> Vec<WeakSetting> {
    RULES.iter().filter_map(|&(id, rule)| Some(WeakSetting { id, text: rule(config)? })).collect()
}

fn one_copy(config: &Config) -> Option<String> {
    // That is the set-up `cache`, in which a miss is harmless.
    let is_cache = config.eviction.evicts_any_key() && config.journal.is_none();
    (config.cluster.as_ref()?.replication.replicas() == 1 && !is_cache).then(|| {
        "with --replicas 1, a node that dies loses its keys, and one that pauses can bring back old \
         values and let a lock be granted twice: use --replicas 3 --write-quorum 2 --read-quorum 2"
            .into()
    })
}

fn not_strict(config: &Config) -> Option<String> {
    // Quorums that were raised at run time do not make a cluster strict.
    let replication = config.cluster.as_ref()?.replication.configured();
    let replicas = replication.replicas();
    if replicas == 1 || replication.is_strict() {
        return None;
    }
    let (write, read) = (replication.write_quorum(), replication.read_quorum());
    let majority = replicas / 2 + 1;
    let remedy = match replication.waives_strictness() {
        true => "omit --stand-ins".into(),
        false => format!("start the nodes with --write-quorum {majority} --read-quorum {majority}"),
    };
    Some(format!(
        "this {replicas}-{write}-{read} cluster is not strict, so reads can return old values, and a \
         failure can lose acknowledged writes: {remedy}"
    ))
}

fn single_acknowledgement(config: &Config) -> Option<String> {
    let replication = config.cluster.as_ref()?.replication;
    (replication.is_strict() && replication.write_quorum() == 1).then(|| {
        "with --write-quorum 1, the failure of one node can lose acknowledged writes: use \
         --replicas 3 --write-quorum 2 --read-quorum 2"
            .into()
    })
}

fn no_spare_replica(config: &Config) -> Option<String> {
    let replication = config.cluster.as_ref()?.replication.at_link_version(GROUPS_VERSION);
    let replicas = replication.replicas();
    (replication.is_strict() && replication.larger_quorum() == replicas).then(|| {
        format!(
            "a quorum needs all {replicas} replicas, so requests fail while one node is down: use \
             --replicas 3 --write-quorum 2 --read-quorum 2"
        )
    })
}

/// Whether the node holds keys of a strict cluster.
fn is_strict_replica(config: &Config) -> bool {
    config.cluster.as_ref().is_some_and(|it| it.mode().runs_log() && !it.is_router())
}

fn eviction(config: &Config) -> Option<String> {
    let despite = match () {
        () if config.eviction == Eviction::None => return None,
        () if is_strict_replica(config) => "in a strict cluster",
        () if config.journal.is_some() => "with a write-ahead log",
        () => return None,
    };
    let keys = if config.eviction.is_volatile() { "keys that have a TTL" } else { "keys" };
    Some(format!(
        "--eviction {} deletes {keys} when memory is full, even {despite}: use --eviction none for \
         sessions, queues and locks",
        config.eviction.name()
    ))
}

fn no_log(config: &Config) -> Option<String> {
    let is_store = is_strict_replica(config) && !config.eviction.evicts_any_key();
    let lost = match config.snapshots {
        Some(_) => "the writes since the last snapshot",
        None => "all keys",
    };
    (is_store && config.journal.is_none())
        .then(|| format!("a power failure of all nodes loses {lost}: give --log-dir"))
}

fn write_behind(config: &Config) -> Option<String> {
    let has_replicas = config.cluster.as_ref().is_some_and(|it| it.replication.replicas() > 1);
    let writes_behind = config.backed.iter().any(|it| it.mode == WriteMode::Behind);
    (writes_behind && !has_replicas && config.journal.is_none()).then(|| {
        "with write-behind in --backed, a crash can lose acknowledged writes that the database does \
         not have yet: give --log-dir, or use replicas"
            .into()
    })
}

fn no_cluster_key(config: &Config) -> Option<String> {
    let cluster = config.cluster.as_ref().filter(|it| it.key.is_none())?;
    Some(format!(
        "without --cluster-key-file anyone who reaches {} can join the cluster, and read and change \
         its items",
        cluster.listen
    ))
}

fn no_users(config: &Config) -> Option<String> {
    let OpenPort { address, harm, .. } = OpenPort::of(config)?;
    Some(format!("anyone who reaches {address} can {harm}: --auth-file demands a password"))
}

fn unix_mode(config: &Config) -> Option<String> {
    let mode = config.unix_socket.as_ref()?.mode;
    (mode & 0o002 != 0)
        .then(|| format!("--unix-mode {mode:o} is octal, and lets every local user connect"))
}

/// A port that admits unauthenticated clients from the network. It displays as the reason why a node
/// does not start with it.
pub struct OpenPort {
    address: String,
    harm: &'static str,
    tls_flag: &'static str,
}

impl OpenPort {
    /// The most harmful such port of `config`, if there is one.
    pub fn of(config: &Config) -> Option<Self> {
        let is_exposed = |address: &IpAddr| !address.to_canonical().is_loopback();
        let is_open = |has_certificates: fn(&TlsConfig) -> bool| {
            config.auth_file.is_none() && !config.tls.as_ref().is_some_and(has_certificates)
        };
        if is_open(TlsConfig::authenticates_everybody)
            && let Some(address) = config.main_addresses().map(|it| it.ip()).find(is_exposed)
        {
            let harm = "read and change everything";
            return Some(Self { address: address.to_string(), harm, tls_flag: "--tls" });
        }
        let address = config.admin.filter(|address| is_exposed(&address.ip()))?;
        is_open(TlsConfig::authenticates_operators).then(|| Self {
            address: address.to_string(),
            harm: "read statistics, hot keys and addresses of clients",
            tls_flag: "--admin-tls",
        })
    }
}

impl fmt::Display for OpenPort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { address, harm, tls_flag } = self;
        write!(
            f,
            "anyone who reaches {address} could {harm}: give --auth-file, or {tls_flag} with \
             --tls-ca, or accept that with --allow-anonymous"
        )
    }
}
