//! What the directives of Redis and Valkey that have no setting here mean for a move.
//!
//! A name that ends in `*` stands for all that begin so. Names use `replica` for `slave`, and
//! `master` for `primary`.

use super::Verdict::{self, Blocking, Differs};

/// Directives that tune or describe mechanisms which Ringlane lacks, with the reason.
const IRRELEVANT: [(&str, &str); 9] = [
    (
        "Ringlane stays in the foreground and logs to standard error, for a service manager",
        "daemonize supervised pidfile logfile syslog-* log-format log-timestamp-format crash-* \
         always-show-logo set-proc-title proc-title-template hide-user-data-from-log oom-score-adj* \
         ignore-warnings shutdown-timeout",
    ),
    (
        "Ringlane has its own files, which `ringlane snapshot import` fills from an RDB file",
        "dir dbfilename appendfilename appenddirname rdbchecksum rdb-* aof-* auto-aof-rewrite-* \
         no-appendfsync-on-rewrite sanitize-dump-payload",
    ),
    (
        "nothing is written to which it applies",
        "appendfsync rdbcompression stop-writes-on-bgsave-error",
    ),
    (
        "it tunes Redis' replication or Redis Cluster",
        "repl-* replica-* masterauth masteruser min-replicas-max-lag cluster-* slot-migration-* \
         dual-channel-replication-enabled propagation-error-behavior bind-source-addr tls-cluster \
         tls-replication tls-client-* availability-zone import-mode",
    ),
    (
        "Ringlane manages its memory in its own way",
        "lazyfree-* activedefrag active-defrag-* active-expire-effort activerehashing disable-thp \
         jemalloc-bg-thread maxmemory-samples maxmemory-eviction-tenacity list-compress-depth \
         list-max-* stream-node-max-* hll-sparse-max-bytes tracking-table-max-keys hash-seed \
         key-memory-histograms lfu-*",
    ),
    (
        "Ringlane runs a thread for each CPU, and tunes its sockets itself",
        "io-threads* hz dynamic-hz tcp-keepalive max-new-* prefetch-batch-max-size lookahead mptcp \
         events-per-io-thread",
    ),
    (
        "Ringlane keeps its own statistics",
        "latency-* acllog-max-len commandlog-* slowlog-entry-* extended-redis-compatibility",
    ),
    (
        "it concerns commands or features that Ringlane lacks, and that are off or unused by default",
        "enable-debug-command enable-module-command enable-protected-configs array-* vset-* \
         stream-idmp-* rdma-* lua-enable-* script-enable-*",
    ),
    (
        "Ringlane manages TLS sessions itself, and reloads changed certificates",
        "tls-session-* tls-prefer-server-ciphers tls-dh-params-file tls-auto-reload-interval",
    ),
];

/// A directive that matters unless it has a value that turns it off.
struct Feature {
    names: &'static str,
    off: &'static [&'static str],
    verdict: Verdict,
    text: &'static str,
}

const FEATURES: [Feature; 14] = [
    Feature {
        names: "replicaof",
        off: &["", "no one"],
        verdict: Blocking,
        text: "Ringlane is no replica of Redis: `ringlane warm --follow` copies the primary, and \
               `ringlane init store` writes three nodes that fail over",
    },
    Feature {
        names: "min-replicas-to-write",
        off: &["0"],
        verdict: Blocking,
        text: "one node has no replicas: `ringlane init store` writes three nodes, of which a write \
               needs two",
    },
    Feature {
        names: "cluster-enabled",
        off: &["no"],
        verdict: Blocking,
        text: "a cache or a sharded store replaces Redis Cluster: write its nodes with `ringlane init \
               cache` or `ringlane init store`, and give them `redis-port` and `redis-cluster`",
    },
    Feature {
        names: "sentinel",
        off: &[],
        verdict: Blocking,
        text: "a store replaces Sentinel: write its nodes with `ringlane init store`, and give them \
               `sentinel-port` and `sentinel-names`",
    },
    Feature {
        names: "loadmodule",
        off: &[],
        verdict: Blocking,
        text: "JSON, Bloom filters and CL.THROTTLE are built in, and other modules are not supported: \
               `ringlane assess` shows whether their commands and types are in use",
    },
    Feature {
        names: "rdma-port",
        off: &["0"],
        verdict: Blocking,
        text: "RDMA is not supported: clients must use TCP",
    },
    Feature {
        names: "socket-mark-id",
        off: &["0"],
        verdict: Blocking,
        text: "Ringlane does not mark its sockets, so firewall rules must match them in another way",
    },
    Feature {
        names: "unixsocketgroup",
        off: &[""],
        verdict: Blocking,
        text: "the socket gets the group of the process: start Ringlane with that group",
    },
    Feature {
        names: "server-cpulist server_cpulist bio-cpulist bio_cpulist aof-rewrite-cpulist \
                aof_rewrite_cpulist bgsave-cpulist bgsave_cpulist",
        off: &[""],
        verdict: Differs,
        text: "Ringlane uses every CPU: set `cpus` to restrict it",
    },
    Feature {
        names: "maxmemory-clients",
        off: &["0"],
        verdict: Differs,
        text: "`connection-memory` limits the buffers of clients, by default to a quarter of `memory`",
    },
    Feature {
        names: "shutdown-on-sigint shutdown-on-sigterm",
        off: &["default"],
        verdict: Differs,
        text: "a node with a snapshot directory always saves when it stops, and no other does",
    },
    Feature {
        names: "locale-collate",
        off: &["", "c", "posix"],
        verdict: Differs,
        text: "SORT and scripts compare strings by their bytes",
    },
    Feature {
        names: "aof-load-truncated",
        off: &["yes"],
        verdict: Differs,
        text: "a node starts although a crash has cut off the last record of its log",
    },
    Feature {
        names: "aof-timestamp-enabled",
        off: &["no"],
        verdict: Differs,
        text: "the write-ahead log cannot be cut at a time: keep snapshots to go back",
    },
];

/// The verdict on a directive that no setting has taken; `None` if it is unknown.
pub(super) fn judge(name: &str, value: &str) -> Option<(Verdict, &'static str)> {
    let is_among = |names: &str| {
        names
            .split(' ')
            .any(|it| it.strip_suffix('*').map_or(it == name, |it| name.starts_with(it)))
    };
    if let Some(feature) = FEATURES.iter().find(|it| is_among(it.names)) {
        return Some(match feature.off.iter().any(|it| it.eq_ignore_ascii_case(value)) {
            true => (Verdict::Irrelevant, "its value asks for nothing that Ringlane lacks"),
            false => (feature.verdict, feature.text),
        });
    }
    let reason = IRRELEVANT.iter().find(|(_, names)| is_among(names));
    reason.map(|(reason, _)| (Verdict::Irrelevant, *reason))
}
