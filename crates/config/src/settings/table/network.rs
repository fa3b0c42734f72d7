//! Settings of listeners and cores.

use super::prelude::*;
use crate::values::ranges;

pub(super) static ROWS: &[Setting] = &[
    setting("listen", Network, input!(listen, [LISTEN_ADDRESSES]))
        .short('l')
        .aliases(&["bind"])
        .help(
            "Comma-separated listen addresses, each with an optional port. The additional ports \
             open at the addresses that use the main port",
        )
        .default("127.0.0.1")
        .line_with("listen", listeners)
        .line_means("Where clients of the Redis, memcached and compact protocols connect"),
    setting("port", Network, input!(port, PORT))
        .short('p')
        .help("Main TCP port, for Redis and memcached clients. With a unix socket, 0 disables TCP")
        .default("11211")
        .redis(&["port"], |config| config.port.to_string(), Set::Immutable)
        .part_of("listen"),
    setting("unix-socket", Network, input!(unix_socket, FILE))
        .short('s')
        .aliases(&["unixsocket"])
        .value_name("PATH")
        .help("Unix socket to listen on. Replaces TCP unless an address or port is also given")
        .part_of("listen"),
    setting("unix-mode", Network, input!(unix_mode, UNIX_MODE))
        .short('a')
        .aliases(&["unix-mask", "unixsocketperm"])
        .help("Permissions of the unix socket, in octal")
        .default("700"),
    setting("redis-port", Network, field!(redis_port, PORT))
        .help("Additional port for the Redis protocol only")
        .line_with("Redis port", |config| {
            let mode = if config.redis_cluster { ", in cluster mode" } else { "" };
            Some(format!("{}{mode}", config.redis_port?))
        }),
    setting("redis-cluster", Network, field!(redis_cluster, SWITCH))
        .help("Enable Redis Cluster mode on the Redis port, for clients that route by slot")
        .part_of("Redis port"),
    setting("sentinel-port", Network, SENTINEL_PORT)
        .help("Additional port that acts as a Redis Sentinel, for clients that fail over")
        .line_with("Sentinel port", |config| Some(config.sentinel_port()?.to_string())),
    setting("replica-port", Network, REPLICA_PORT)
        .help("Additional port that Sentinel or Redis Cluster clients are given as a replica")
        .line_with("replica port", |config| Some(config.replica_port()?.to_string())),
    setting("sentinel-names", Network, SENTINEL_NAMES)
        .help("Comma-separated service names for clients that are configured for Redis Sentinel")
        .default("mymaster"),
    setting("announce-host", Network, input!(announce_host, HOST_NAME))
        .help("Host name that Sentinel and Redis Cluster clients are given for this node")
        .unset_means("its IP address"),
    setting("http-port", Network, field!(http_port, PORT))
        .help("Additional port that serves items over HTTP at `/cache/KEY`")
        .line_with("HTTP port", |config| Some(config.http_port?.to_string())),
    setting("shard-ports", Network, field!(shard_ports, PORT))
        .value_name("BASE")
        .help("Open port BASE + i for core i, for clients that reach a key's shard directly")
        .line_with("shard ports", |config| {
            let base = config.shard_ports?;
            Some(format!("{base} to {}", base as usize + config.core_count() - 1))
        }),
    setting("admin", Network, field!(admin, SOCKET_ADDRESS))
        .help(
            "HTTP address for the web console, `/health`, `/metrics`, `/stats` and \
             `ringlane cluster` commands",
        )
        .line_with("admin", |config| Some(config.admin?.to_string())),
    setting("strict-health", Network, input!(strict_health, SWITCH))
        .help("Make `/health` fail whenever `/safe-to-stop` does, as it did in 0.2.0"),
    setting("allowed-hosts", Network, ALLOWED_HOSTS).help(
        "Comma-separated names that the HTTP ports accept in `Host`, on loopback without users. IP \
         addresses and `localhost` are always accepted",
    ),
    setting("backlog", Network, field!(backlog, COUNT))
        .short('b')
        .aliases(&["listen-backlog", "tcp-backlog"])
        .help("Length of each listener's accept queue")
        .default("1024"),
    setting("cores", Cores, input!(cores, COUNT))
        .short('t')
        .aliases(&["threads"])
        .help(
            "Worker threads, each owning one shard of the keys and memory. At most one per \
             allowed CPU, unless `--cpus` repeats one",
        )
        .computed_default("one per allowed CPU")
        .line_with("cores", |config| {
            Some(format!("{} on CPU {}", config.core_count(), ranges(&config.cpus)))
        })
        .line_means("Each core is a worker thread that owns one shard of the keys and memory"),
    setting("cpus", Cores, input!(cpus, CPUS))
        .help("CPUs to pin the cores to, such as `2-5,8`. A CPU listed twice runs two cores")
        .computed_default("the allowed CPUs, in order")
        .part_of("cores"),
    setting("pin", Cores, field!(pinning, PINNING))
        .help("Pin each core to its CPU. `auto` unpins a core while other programs use that CPU")
        .computed_default("`on` with `--cpus`, `off` under a CPU quota, otherwise `auto`")
        .line("pinning"),
    setting("consolidate", Cores, field!(consolidate, ON_OR_OFF))
        .help("Run the cores on as few threads as the load needs, which saves CPU and latency")
        .computed_default(
            "`off` if each core is pinned to a CPU of its own by `--pin on`, otherwise `on`",
        )
        .line("consolidation"),
    setting("io", Cores, field!(io, IO_BACK_END))
        .help("The kernel interface for sockets. `auto` takes `uring` if it is permitted")
        .default("auto")
        .line("I/O"),
];

const ALLOWED_HOSTS: Storage =
    Storage::new(&NAMES, Store::Config(|config, values| config.allowed_hosts = NAMES.all(values)));

const SENTINEL_NAMES: Storage = Storage::new(
    &NAMES,
    Store::Config(|config, values| config.set_service_names(NAMES.all(values))),
);

const SENTINEL_PORT: Storage =
    Storage::new(&PORT, Store::Config(|to, values| to.set_sentinel_port(Some(PORT.one(values)))))
        .load(|config| Some(PORT.text(config.sentinel_port().as_ref())));

const REPLICA_PORT: Storage =
    Storage::new(&PORT, Store::Config(|to, values| to.set_replica_port(Some(PORT.one(values)))))
        .load(|config| Some(PORT.text(config.replica_port().as_ref())));

fn listeners(config: &Config) -> Option<String> {
    let mut all: Vec<String> = config.main_addresses().map(|it| it.to_string()).collect();
    if let Some(unix) = &config.unix_socket {
        all.push(format!("{} (mode {:o})", unix.path.display(), unix.mode));
    }
    Some(all.join(", "))
}
