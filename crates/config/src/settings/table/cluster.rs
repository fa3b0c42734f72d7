//! Settings of membership, replication, links between nodes and hot keys.

use ringlane_cluster_types::quorum;

use super::prelude::*;
use crate::ClusterConfig;

pub(super) static ROWS: &[Setting] = &[
    setting("cluster-name", Membership, field!(cluster?.name, NAME))
        .help("Nodes with a different cluster name are refused")
        .default("ringlane")
        .line("cluster"),
    setting("node-id", Membership, field!(cluster?.node_id, NODE_ID))
        .help("Node id, unique in the cluster and stable across restarts")
        .computed_default("the advertised address")
        .line_with("node", node)
        .line_means("How other nodes identify and reach this node, and its weight at startup"),
    setting("cluster-listen", Membership, input!(cluster_listen, SOCKET_ADDRESS))
        .help("Join or bootstrap a cluster, with gossip (UDP) and links (TCP) on this address")
        .unset_means("standalone")
        .part_of("node"),
    setting("cluster-advertise", Membership, field!(cluster?.advertise, NODE_ADDRESS))
        .help("Address or host name at which other nodes reach this one. A name may resolve later")
        .computed_default("`--cluster-listen`")
        .part_of("node"),
    setting("role", Membership, field!(cluster?.role, ROLE))
        .help("A `router` holds no keys, has no vote and forwards all requests")
        .default("data")
        .part_of("node"),
    setting("weight", Replication, field!(cluster?.weight, COUNT))
        .help("This node's relative share of the keys, 1 to 100")
        .default("1")
        .part_of("node"),
    setting("join", Membership, JOIN)
        .help(
            "Comma-separated seed nodes, which need not be members yet. A name may resolve to \
             several, like a headless service",
        )
        .line_with("join", |config| {
            let join: Vec<_> = cluster(config)?.join.iter().map(NODE_ADDRESSES.format).collect();
            (!join.is_empty()).then(|| join.join(", "))
        }),
    setting("join-only", Membership, JOIN_ONLY).help(
        "Never bootstrap a new, empty cluster: join a running one, or restart one from stored data",
    ),
    setting("etcd", Membership, ETCD)
        .value_name("URL")
        .help("Comma-separated client URLs of etcd, for discovery and the published map")
        .line_with("etcd", |config| {
            let etcd = &cluster(config)?.etcd;
            let endpoints = Some(etcd.endpoints.join(", ")).filter(|it| !it.is_empty())?;
            Some(format!("{endpoints}, below {}", etcd.prefix))
        }),
    setting("etcd-prefix", Membership, field!(cluster?.etcd.prefix, NAME))
        .value_name("PATH")
        .help("Prefix of this cluster's keys in etcd")
        .default("/cache")
        .part_of("etcd"),
    setting("etcd-ca", Membership, field!(cluster?.etcd.ca, FILE))
        .help("PEM file with etcd's CAs; required for https"),
    setting("etcd-cert", Membership, field!(cluster?.etcd.cert, FILE))
        .help("PEM file with a client certificate for etcd"),
    setting("etcd-key", Membership, field!(cluster?.etcd.key, FILE))
        .help("PEM file with its private key")
        .unset_means("`--etcd-cert`"),
    setting("etcd-login-file", Membership, field!(cluster?.etcd.login_file, FILE))
        .help("File (mode 600) with `USER:PASSWORD` for etcd"),
    setting("members", Membership, LISTED_MEMBERS)
        .help("Comma-separated static membership, by address or name. Other nodes are refused")
        .unset_means("any node")
        .line_with("members", |config| {
            let members = cluster(config)?.members.as_ref()?;
            Some(members.iter().map(MEMBERS.format).collect::<Vec<_>>().join(", "))
        }),
    setting("cluster-key-file", Membership, KEY)
        .help(
            "File (mode 600) with a shared secret of at least 16 bytes that authenticates and \
             encrypts traffic between nodes. Required beyond loopback",
        )
        .line_with("cluster key", |config| {
            let open = "none: anyone who reaches the port can join";
            Some(if cluster(config)?.key.is_some() { "given" } else { open }.into())
        }),
    setting("cluster-insecure", Membership, field!(cluster?.insecure, SWITCH))
        .help("Listen beyond loopback without a key: anyone who reaches the port can join"),
    setting("replicas", Replication, input!(replicas, COUNT).within(ConfigSection::Cluster))
        .help("Replicas of each key, 1 to 8")
        .default("1")
        .line_with("replication", |config| {
            let it = cluster(config)?.replication;
            let (replicas, write, read) = (it.replicas(), it.write_quorum(), it.read_quorum());
            let more = if it.waives_strictness() { ", stand-ins" } else { "" };
            Some(format!("replicas {replicas}, write quorum {write}, read quorum {read}{more}"))
        })
        .line_means("Replicas of each key, and the quorums for writes and reads"),
    setting("write-quorum", Replication, WRITE_QUORUM)
        .help("Replicas that must acknowledge a write")
        .default("1")
        .live_with(|config, text| {
            let with = |old: quorum::Replication, write| old.with_quorums(write, old.read_quorum());
            change_quorum(config, text, with, quorum::Replication::write_quorum)
        })
        .part_of("replication"),
    setting("read-quorum", Replication, READ_QUORUM)
        .help("Replicas that a read needs")
        .default("1")
        .live_with(|config, text| {
            let with = |old: quorum::Replication, read| old.with_quorums(old.write_quorum(), read);
            change_quorum(config, text, with, quorum::Replication::read_quorum)
        })
        .part_of("replication"),
    setting("stand-ins", Replication, input!(stand_ins, SWITCH).within(ConfigSection::Cluster))
        .help("Let the next node take over for a dead replica. The cluster is then not strict")
        .part_of("replication"),
    setting("ring-hash", Replication, field!(cluster?.ring_hash, RING_HASH))
        .help("Hash function of the ring: `md5`, `xxh3` or `slots`")
        .computed_default("md5; slots with `--redis-cluster`")
        .line_with("ring", |config| {
            let it = cluster(config)?;
            Some(format!("{}, {} points per weight", it.ring_hash.name(), it.points_per_weight))
        })
        .line_means("How keys are placed on nodes. More points spread them more evenly"),
    setting("vnodes", Replication, field!(cluster?.points_per_weight, COUNT))
        .help("Ring points per unit of weight. More points spread keys more evenly")
        .default("150")
        .part_of("ring"),
    setting("zone", Replication, field!(cluster?.zone, NAME))
        .help("Failure domain, such as a rack. Replicas spread over zones; reads of one replica prefer their own")
        .redis(
            &["availability-zone"],
            |config| config.zone().unwrap_or_default().into(),
            Set::Assignment(|text| match text.contains(char::is_control) {
                true => Err("argument must not contain control characters".into()),
                false => Ok((redis::ZONE, text.into())),
            }),
        ),
    setting("stale-reads", Replication, field!(cluster?.stale_reads, SWITCH))
        .help("Without a quorum, serve reads from one replica instead of failing"),
    setting("split-transactions", Replication, field!(cluster?.split_transactions, SWITCH)).help(
        "Execute a `MULTI` over several hash tags tag by tag instead of returning \
             `CROSSSLOT`. Only each part is atomic",
    ),
    setting("tombstone-memory", Replication, field!(cluster?.tombstone_bytes_max, SIZE))
        .help("Memory for deletion tombstones, on top of `--memory`; 256KiB to 256MiB per core")
        .computed_default("1/32 of `--memory`"),
    setting("probe-period", Membership, field!(cluster?.probe_period, DURATION))
        .help("Interval between failure detector probes")
        .default("1s")
        .line_with("liveness", liveness)
        .line_means("When an unresponsive member is declared dead, re-replicated and forgotten"),
    setting("dead-after", Membership, field!(cluster?.dead_after, DURATION))
        .help("Declare an unresponsive member dead after this long")
        .default("3s")
        .part_of("liveness"),
    setting("replace-after", Membership, field!(cluster?.replace_after, DURATION))
        .help("After this long, re-replicate a dead member's keys until it returns; 0 for never")
        .default("1m")
        .part_of("liveness"),
    setting("restart-wait", Membership, input!(restart_wait, DURATION))
        .help(
            "After a crash of all nodes, a majority goes on without the others this long after its \
             start, but no sooner than after 20s. Acknowledged writes may be lost",
        )
        .unset_means("no limit"),
    setting("forget-after", Membership, field!(cluster?.forget_after, DURATION))
        .help("Remove a dead member after this long")
        .default("10m")
        .part_of("liveness"),
    setting("health-interval", Membership, field!(cluster?.health_checks.interval, DURATION))
        .help("Interval between health checks of each data node")
        .default("5s"),
    setting("health-timeout", Membership, field!(cluster?.health_checks.timeout, DURATION))
        .help("Timeout of a health check")
        .default("2s"),
    setting("health-failures", Membership, field!(cluster?.health_checks.failures_max, COUNT))
        .help("Consecutive failed health checks that exclude a node")
        .default("3"),
    setting("breaker-window", Links, field!(cluster?.breaker.window, DURATION))
        .help("Window in which a circuit breaker counts requests")
        .default("5s"),
    setting("breaker-threshold", Links, field!(cluster?.breaker.failures_percent, COUNT))
        .value_name("PERCENT")
        .help("Share of failed requests that opens a breaker")
        .default("50"),
    setting("breaker-pause", Links, field!(cluster?.breaker.open_for, DURATION))
        .help("Time until an open breaker allows a trial request")
        .default("30s"),
    setting("operation-timeout", Links, field!(cluster?.operation_timeout, DURATION))
        .help("Timeout for requests to other nodes")
        .default("5s")
        .line_with("operations", |config| {
            Some(format!("time out after {:?}", cluster(config)?.operation_timeout))
        }),
    setting("hint-memory", Replication, field!(cluster?.hint_bytes_max, SIZE))
        .help("Memory for writes kept for unreachable replicas: hinted handoff, provisional writes")
        .default("64MiB")
        .line_with("hints", |config| {
            let it = cluster(config)?;
            Some(format!("at most {} for {:?}", Size(it.hint_bytes_max), it.hint_age_max))
        }),
    setting("hint-age", Replication, field!(cluster?.hint_age_max, DURATION))
        .help("Drop hints older than this")
        .default("10m")
        .part_of("hints"),
    setting("link-queue", Links, field!(cluster?.link_queue_bytes_max, SIZE))
        .help("Bytes queued for one core of another node, above which requests wait")
        .default("8MiB")
        .line("link queue"),
    setting("link-memory", Links, field!(cluster?.link_bytes_max, SIZE))
        .help("Memory for large messages on all links, per direction, above which senders wait")
        .default("64MiB")
        .line_with("link memory", |config| {
            Some(format!("{} per direction", Size(cluster(config)?.link_bytes_max)))
        }),
    setting("operation-memory", Links, field!(cluster?.operation_bytes_max, SIZE))
        .help("Memory for requests waiting for other nodes, above which large ones are refused")
        .default("128MiB")
        .line("operation mem"),
    setting("rebalance-rate", Links, field!(cluster?.rebalance_bytes_per_second, SIZE))
        .help("Bytes per second that this node receives while rebalancing, or sends as a leader")
        .default("32MiB")
        .live()
        .line_with("rebalancing", |config| {
            Some(format!("{} per second", Size(cluster(config)?.rebalance_bytes_per_second)))
        }),
    setting("leave-timeout", Membership, field!(cluster?.leave_timeout, DURATION))
        .help(
            "Wait at shutdown for other nodes to copy this node's items; unless 0, a strict \
             cluster extends it while they depend on this node",
        )
        .default("3s")
        .line_with("leave timeout", |it| Some(format!("{:?}", cluster(it)?.leave_timeout))),
    setting("hot-key-threshold", HotKeys, field!(cluster?.hot_keys.threshold, COUNT))
        .help(
            "Requests per window that make a key hot: to one core for caching, to one node for \
             `ringlane cluster hotkeys`",
        )
        .default("1000")
        .live()
        .line_with("hot keys", hot_keys)
        .line_means("When a key counts as hot, and how other nodes' hot keys are cached here"),
    setting("hot-key-window", HotKeys, field!(cluster?.hot_keys.window, DURATION))
        .help("Window for counting requests per key")
        .default("60s")
        .live()
        .part_of("hot keys"),
    setting("hot-key-memory", HotKeys, field!(cluster?.hot_keys.cache_bytes_max, SIZE))
        .help("Memory for cached copies of other nodes' hot keys")
        .default("4MiB")
        .live()
        .part_of("hot keys"),
    setting("hot-key-age", HotKeys, field!(cluster?.hot_keys.cache_age_max, DURATION))
        .help("Maximum age of a cached copy, up to 1s; 0 disables copies")
        .default("1s")
        .live()
        .part_of("hot keys"),
    setting("hot-key-lease", HotKeys, field!(cluster?.hot_keys.lease, DURATION))
        .help("Read lease on a hot key in a strict cluster, up to 1s, of which groups use at most 14ms; 0 disables leases")
        .default("40ms"),
    setting("hot-key-replicas", HotKeys, field!(cluster?.hot_keys.replicas, UNSIGNED))
        .value_name("COUNT")
        .help(
            "Extra nodes over which compact-protocol clients spread a leased key's reads, 0 to 64",
        )
        .default("3"),
];

/// Stores a setting with a function of the cluster section and the parsed values.
macro_rules! in_cluster {
    ($syntax:ident, |$cluster:ident, $values:ident| $store:expr) => {
        Storage::new(
            &$syntax,
            Store::Config(|config, $values| {
                if let Some($cluster) = &mut config.cluster {
                    $store
                }
            }),
        )
        .within(ConfigSection::Cluster)
    };
}

const JOIN: Storage =
    in_cluster!(NODE_ADDRESSES, |it, values| it.join = NODE_ADDRESSES.all(values));
const JOIN_ONLY: Storage =
    Storage::new(&SWITCH, Store::Config(|to, values| to.set_join_only(SWITCH.one(values))))
        .load(|config| Some(config.is_join_only().to_string()))
        .within(ConfigSection::Cluster);
const ETCD: Storage = in_cluster!(NAMES, |it, values| it.etcd.endpoints = NAMES.all(values));
const LISTED_MEMBERS: Storage =
    in_cluster!(MEMBERS, |it, values| it.members = Some(MEMBERS.all(values)));
const KEY: Storage = in_cluster!(KEY_FILE, |it, values| {
    let Loaded { path, contents } = KEY_FILE.one(values);
    (it.key_file, it.key) = (Some(path), Some(contents));
});
const WRITE_QUORUM: Storage = input!(write_quorum, COUNT)
    .within(ConfigSection::Cluster)
    .load(|config| Some(cluster(config)?.replication.write_quorum().to_string()));
const READ_QUORUM: Storage = input!(read_quorum, COUNT)
    .within(ConfigSection::Cluster)
    .load(|config| Some(cluster(config)?.replication.read_quorum().to_string()));

fn cluster(config: &Config) -> Option<&ClusterConfig> {
    config.cluster.as_ref()
}

/// Sets a quorum with `with`; `of` reads it. It cannot drop below its value at the cluster's start.
fn change_quorum(
    config: &mut Config,
    text: &str,
    with: fn(quorum::Replication, u8) -> quorum::Replication,
    of: fn(quorum::Replication) -> u8,
) -> Result<(), String> {
    let cluster = config.cluster.as_mut().expect("a standalone node refuses cluster settings");
    let (least, most) = (of(with(cluster.replication, 0)), cluster.replication.replicas());
    let wanted = text.parse().ok().filter(|it| (least..=most).contains(it)).ok_or_else(|| {
        format!(
            "is out of range: use {least}, with which the cluster was started, to {most}, its \
             replicas"
        )
    })?;
    cluster.replication = with(cluster.replication, wanted);
    Ok(())
}

fn node(config: &Config) -> Option<String> {
    let cluster = cluster(config)?;
    let mut at = format!("{} at {}", cluster.node_id, cluster.advertise);
    if cluster.advertise.ip() != Some(cluster.listen) {
        at += &format!(", listening on {}", cluster.listen);
    }
    Some(match cluster.is_router() {
        true => format!("{at}, router"),
        false => format!("{at}, weight {}", cluster.weight),
    })
}

fn liveness(config: &Config) -> Option<String> {
    let cluster = cluster(config)?;
    Some(format!(
        "probe every {:?}, dead after {:?}, replace after {:?}, forget after {:?}",
        cluster.probe_period, cluster.dead_after, cluster.replace_after, cluster.forget_after
    ))
}

fn hot_keys(config: &Config) -> Option<String> {
    let hot = cluster(config)?.hot_keys;
    Some(format!(
        "{} requests in {:?}, copies at most {} for {:?}",
        hot.threshold,
        hot.window,
        Size(hot.cache_bytes_max),
        hot.cache_age_max
    ))
}
