//! Every setting as given on the command line or in the configuration file; each is optional.

use std::path::PathBuf;

use ringlane_config::node_address::NodeAddress;
use serde::Deserialize;

use super::declaration::{flags, settings};
use super::key_file::KeyFile;
use super::users_file::{OnlyPassword, UsersFile};
use super::values::{
    ClientAuthMode, CompressionName, CpuList, DatabaseList, Delimiter, EventLetters, EvictionName,
    FsyncName, ItemSize, LargeNumber, ListenArgument, LogFormatName, LogName, Member, MemorySize,
    Micros, NodeId, OnOrOff, Port, PositiveNumber, RingHashName, Seconds, SocketAddress,
    TlsVersionList, UnitDuration, UnixMode, UserFieldName, list, text,
};

settings! {
/// The settings from one source; `None` where it is silent.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Eq)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub struct Settings {
    /// Comma-separated addresses to listen on, each with or without a port [default: 127.0.0.1]
    #[arg(short = 'l', long, value_name = "ADDR", value_delimiter = ',', help_heading = NETWORK)]
    #[serde(deserialize_with = "list")]
    pub listen: Option<Vec<ListenArgument>>,
    /// TCP port; 0 disables TCP if a unix socket is given [default: 11211]
    #[arg(short = 'p', long, value_name = "PORT", help_heading = NETWORK)]
    #[serde(deserialize_with = "text")]
    pub port: Option<Port>,
    /// An additional port that speaks only Redis' protocol, inline commands included [default: none]
    #[arg(long, value_name = "PORT", help_heading = NETWORK)]
    #[serde(deserialize_with = "text")]
    pub redis_port: Option<Port>,
    /// Enable Redis Cluster mode on the Redis port, for clients that choose nodes by slots
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL", hide_possible_values = true, help_heading = NETWORK)]
    pub redis_cluster: Option<bool>,
    /// An additional port that serves items over HTTP, at /cache/KEY [default: none]
    #[arg(long, value_name = "PORT", help_heading = NETWORK)]
    #[serde(deserialize_with = "text")]
    pub http_port: Option<Port>,
    /// Base port for per-core ports: core i listens on base + i
    #[arg(long, value_name = "BASE", help_heading = NETWORK)]
    #[serde(deserialize_with = "text")]
    pub shard_ports: Option<Port>,
    /// Unix socket to listen on; replaces TCP unless an address or port is given too
    #[arg(short = 's', long, value_name = "PATH", help_heading = NETWORK)]
    pub unix_socket: Option<PathBuf>,
    /// Permissions of the unix socket in octal [default: 700]
    #[arg(short = 'a', long, alias = "unix-mask", value_name = "MODE", help_heading = NETWORK)]
    #[serde(deserialize_with = "text")]
    pub unix_mode: Option<UnixMode>,
    /// Connections waiting to be accepted on each listener [default: 1024]
    #[arg(short = 'b', long, alias = "listen-backlog", value_name = "COUNT", help_heading = NETWORK)]
    #[serde(deserialize_with = "text")]
    pub backlog: Option<PositiveNumber>,
    /// Maximum concurrent connections [default: 10000, or what the open file limit allows]
    #[arg(short = 'c', long, alias = "conn-limit", value_name = "COUNT", help_heading = NETWORK)]
    #[serde(deserialize_with = "text")]
    pub max_connections: Option<PositiveNumber>,
    /// Maximum concurrent connections to the Redis port [default: all]
    #[arg(long, value_name = "COUNT", help_heading = NETWORK)]
    #[serde(deserialize_with = "text")]
    pub redis_connections: Option<PositiveNumber>,
    /// Connections from one client address [default: no limit]
    #[arg(long, value_name = "COUNT", help_heading = NETWORK)]
    #[serde(deserialize_with = "text")]
    pub address_connections: Option<PositiveNumber>,
    /// Unfinished TLS handshakes and logins from one address [default: no limit]
    #[arg(long, value_name = "COUNT", help_heading = NETWORK)]
    #[serde(deserialize_with = "text")]
    pub address_handshakes: Option<PositiveNumber>,
    /// Requests in flight from one address [default: no limit]
    #[arg(long, value_name = "COUNT", help_heading = NETWORK)]
    #[serde(deserialize_with = "text")]
    pub address_requests: Option<PositiveNumber>,
    /// Connection memory for one address [default: no limit]
    #[arg(long, value_name = "SIZE", help_heading = NETWORK)]
    #[serde(deserialize_with = "text")]
    pub address_memory: Option<MemorySize>,
    /// Memory for connection buffers [default: 64MiB or 4MiB per core, whichever is more]
    #[arg(long, value_name = "SIZE", help_heading = NETWORK)]
    #[serde(deserialize_with = "text")]
    pub connection_memory: Option<MemorySize>,
    /// Most words of a Redis command; more close the connection [default: 1048576]
    #[arg(long, value_name = "COUNT", help_heading = NETWORK)]
    #[serde(deserialize_with = "text")]
    pub max_arguments: Option<PositiveNumber>,
    /// Longest Redis command or get line; a longer one closes the connection [default: 8MiB]
    #[arg(long, value_name = "SIZE", help_heading = NETWORK)]
    #[serde(deserialize_with = "text")]
    pub query_buffer: Option<MemorySize>,
    /// Unsent answers of one connection; beyond, its requests wait [default: 256KiB]
    #[arg(long, value_name = "SIZE", help_heading = NETWORK)]
    #[serde(deserialize_with = "text")]
    pub output_buffer: Option<MemorySize>,
    /// Messages that may wait for one subscriber; slower subscribers are disconnected [default: 8MiB]
    #[arg(long, value_name = "SIZE", help_heading = NETWORK)]
    #[serde(deserialize_with = "text")]
    pub subscriber_queue: Option<MemorySize>,
    /// Memory for tracking keys cached by clients [default: 64MiB]
    #[arg(long, value_name = "SIZE", help_heading = NETWORK)]
    #[serde(deserialize_with = "text")]
    pub tracking_memory: Option<MemorySize>,
    /// Close connections idle for this long [default: never]
    #[arg(long, value_name = "SECS", help_heading = NETWORK)]
    #[serde(deserialize_with = "text")]
    pub idle_timeout: Option<Seconds>,
    /// Require login as a user in this file: lines of user:password, or rights in a .toml [default: none]
    #[arg(short = 'Y', long, value_name = "FILE", help_heading = NETWORK)]
    #[serde(deserialize_with = "text")]
    pub auth_file: Option<UsersFile>,
    /// Require this password, as the user default; other users of the host can see flags [default: none]
    #[arg(long, value_name = "PASSWORD", allow_hyphen_values = true, help_heading = NETWORK)]
    #[serde(deserialize_with = "text")]
    pub requirepass: Option<OnlyPassword>,
    /// Allow unauthenticated clients on non-loopback addresses
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL", hide_possible_values = true, help_heading = NETWORK)]
    pub allow_anonymous: Option<bool>,
    /// Serve the web console, /health, /metrics and /stats over HTTP, and accept `ringlane cluster` commands
    #[arg(long, value_name = "ADDR:PORT", help_heading = NETWORK)]
    #[serde(deserialize_with = "text")]
    pub admin: Option<SocketAddress>,

    /// Require TLS on every TCP port for clients
    #[arg(short = 'Z', long, alias = "enable-ssl", num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL", hide_possible_values = true, help_heading = TLS)]
    pub tls: Option<bool>,
    /// An additional port that serves all protocols over TLS [default: none]
    #[arg(long, value_name = "PORT", help_heading = TLS)]
    #[serde(deserialize_with = "text")]
    pub tls_port: Option<Port>,
    /// Require TLS on the admin port
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL", hide_possible_values = true, help_heading = TLS)]
    pub admin_tls: Option<bool>,
    /// PEM certificate chains, comma-separated, selected by SNI
    #[arg(long, value_name = "FILE", value_delimiter = ',', help_heading = TLS)]
    #[serde(deserialize_with = "list")]
    pub tls_cert: Option<Vec<PathBuf>>,
    /// PEM file with the private key of each certificate [default: the certificate's file]
    #[arg(long, value_name = "FILE", value_delimiter = ',', help_heading = TLS)]
    #[serde(deserialize_with = "list")]
    pub tls_key: Option<Vec<PathBuf>>,
    /// PEM file with CA certificates for verifying clients
    #[arg(long, value_name = "FILE", help_heading = TLS)]
    pub tls_ca: Option<PathBuf>,
    /// PEM file with a revocation list of each authority
    #[arg(long, value_name = "FILE", help_heading = TLS)]
    pub tls_crl: Option<PathBuf>,
    /// Certificates of clients: none, optional or required [default: required with an authority]
    #[arg(long, value_name = "MODE", help_heading = TLS)]
    #[serde(deserialize_with = "text")]
    pub tls_client_auth: Option<ClientAuthMode>,
    /// Field of a client certificate that holds the user name: cn or san [default: none]
    #[arg(long, value_name = "FIELD", help_heading = TLS)]
    #[serde(deserialize_with = "text")]
    pub tls_user: Option<UserFieldName>,
    /// Accepted versions of TLS [default: 1.2,1.3]
    #[arg(long, value_name = "LIST", help_heading = TLS)]
    #[serde(deserialize_with = "text")]
    pub tls_protocols: Option<TlsVersionList>,
    /// File with a secret that lets sessions resume after a restart and at other nodes
    #[arg(long, value_name = "FILE", help_heading = TLS)]
    pub tls_ticket_key: Option<PathBuf>,

    /// Number of cores, each owning one shard of the items [default: every allowed CPU]
    #[arg(short = 't', long, alias = "threads", value_name = "COUNT", help_heading = CORES)]
    #[serde(deserialize_with = "text")]
    pub cores: Option<PositiveNumber>,
    /// CPUs to pin the cores to, such as 2-5,8 [default: the allowed ones, in order]
    #[arg(long, value_name = "LIST", help_heading = CORES)]
    #[serde(deserialize_with = "text")]
    pub cpus: Option<CpuList>,
    /// Longest busy-poll before a core sleeps; 0 disables it [default: 50]
    #[arg(long, value_name = "MICROS", help_heading = CORES)]
    #[serde(deserialize_with = "text")]
    pub busy_poll: Option<Micros>,
    /// Maximum delay for batching requests on a core without cross-core traffic; 0 disables it [default: 0]
    #[arg(long, value_name = "MICROS", help_heading = CORES)]
    #[serde(deserialize_with = "text")]
    pub gather: Option<Micros>,

    /// Memory for items: 64MiB, 1GiB, or a number of MiB [default: 1GiB or a quarter of RAM, whichever is less]
    #[arg(short = 'm', long, alias = "memory-limit", value_name = "SIZE", help_heading = ITEMS)]
    #[serde(deserialize_with = "text")]
    pub memory: Option<MemorySize>,
    /// To which the memory can be raised while the server runs [default: 16 times as much, or all RAM]
    #[arg(long, value_name = "SIZE", help_heading = ITEMS)]
    #[serde(deserialize_with = "text")]
    pub memory_max: Option<MemorySize>,
    /// Most items; a further one is treated as if memory were full [default: no limit]
    #[arg(long, value_name = "COUNT", help_heading = ITEMS)]
    #[serde(deserialize_with = "text")]
    pub max_entries: Option<PositiveNumber>,
    /// Allocate item memory at startup and lock it into RAM
    #[arg(short = 'k', long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL", hide_possible_values = true, help_heading = ITEMS)]
    pub lock_memory: Option<bool>,
    /// Largest item: 1MiB, 512k, or a number of bytes [default: 1MiB]
    #[arg(short = 'I', long, value_name = "SIZE", help_heading = ITEMS)]
    #[serde(deserialize_with = "text")]
    pub max_item_size: Option<ItemSize>,
    /// Eviction policy when memory is full: adaptive, lru, lfu, s3fifo, fifo, random, ttl or none
    /// [default: adaptive]
    #[arg(long, value_name = "POLICY", help_heading = ITEMS)]
    #[serde(deserialize_with = "text")]
    pub eviction: Option<EvictionName>,
    /// For lfu: the higher, the more uses raise an item by one level [default: 10]
    #[arg(long, value_name = "FACTOR", help_heading = ITEMS)]
    pub lfu_log_factor: Option<u32>,
    /// For lfu: about how long until an item loses a level; 0 for never [default: 2]
    #[arg(long, value_name = "MINUTES", help_heading = ITEMS)]
    pub lfu_decay_time: Option<u32>,
    /// Most elements of a list that is packed into its item; negative for as many as fit [default: -2]
    #[arg(long, value_name = "NUMBER", allow_negative_numbers = true, help_heading = ITEMS)]
    pub list_max_listpack_size: Option<i32>,
    /// Most fields of a packed hash [default: 512]
    #[arg(long, value_name = "NUMBER", help_heading = ITEMS)]
    pub hash_max_listpack_entries: Option<u32>,
    /// Longest field or value of a packed hash, in bytes [default: 1024]
    #[arg(long, value_name = "NUMBER", help_heading = ITEMS)]
    pub hash_max_listpack_value: Option<u32>,
    /// Most members of a packed set of integers [default: 512]
    #[arg(long, value_name = "NUMBER", help_heading = ITEMS)]
    pub set_max_intset_entries: Option<u32>,
    /// Most members of another packed set [default: 128]
    #[arg(long, value_name = "NUMBER", help_heading = ITEMS)]
    pub set_max_listpack_entries: Option<u32>,
    /// Longest member of a packed set, in bytes [default: 1024]
    #[arg(long, value_name = "NUMBER", help_heading = ITEMS)]
    pub set_max_listpack_value: Option<u32>,
    /// Most members of a packed sorted set [default: 128]
    #[arg(long, value_name = "NUMBER", help_heading = ITEMS)]
    pub zset_max_listpack_entries: Option<u32>,
    /// Longest member of a packed sorted set, in bytes [default: 1024]
    #[arg(long, value_name = "NUMBER", help_heading = ITEMS)]
    pub zset_max_listpack_value: Option<u32>,
    /// Return an error when memory is full; same as --eviction none
    #[arg(short = 'M', long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL", hide_possible_values = true, help_heading = ITEMS)]
    pub disable_evictions: Option<bool>,
    /// Databases that clients can select, 1 to 16 [default: 16]
    #[arg(long, value_name = "COUNT", help_heading = ITEMS)]
    #[serde(deserialize_with = "text")]
    pub databases: Option<PositiveNumber>,
    /// Databases that are each kept whole on one core and one set of nodes, such as 1-3,7 [default: none]
    #[arg(long, value_name = "LIST", help_heading = ITEMS)]
    #[serde(deserialize_with = "text")]
    pub pinned_databases: Option<DatabaseList>,
    /// Whether clients of Redis may run scripts and functions in Lua [default: off]
    #[arg(long, value_name = "on|off", help_heading = CLIENTS)]
    #[serde(deserialize_with = "text")]
    pub scripts: Option<OnOrOff>,
    /// Memory of a script; one that needs more is ended [default: 64MiB]
    #[arg(long, value_name = "SIZE", help_heading = CLIENTS)]
    #[serde(deserialize_with = "text")]
    pub script_memory: Option<MemorySize>,
    /// Instructions after which a script is ended, even if it has written [default: 10000000000]
    #[arg(long, value_name = "N", help_heading = CLIENTS)]
    #[serde(deserialize_with = "text")]
    pub script_instructions: Option<LargeNumber>,
    /// Time after which a script is ended, even if it has written [default: 30s]
    #[arg(long, value_name = "DURATION", help_heading = CLIENTS)]
    #[serde(deserialize_with = "text")]
    pub script_time_limit: Option<UnitDuration>,
    /// Time after which clients that would wait for a script are told BUSY [default: 5s]
    #[arg(long, value_name = "DURATION", help_heading = CLIENTS)]
    #[serde(deserialize_with = "text")]
    pub script_busy_after: Option<UnitDuration>,
    /// TTL of items stored without one [default: none]
    #[arg(long, value_name = "SECS", help_heading = ITEMS)]
    #[serde(deserialize_with = "text")]
    pub default_ttl: Option<Seconds>,

    /// Disable CAS: tokens are neither returned nor compared
    #[arg(short = 'C', long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL", hide_possible_values = true, help_heading = CLIENTS)]
    pub disable_cas: Option<bool>,
    /// Refuse flush_all
    #[arg(short = 'F', long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL", hide_possible_values = true, help_heading = CLIENTS)]
    pub disable_flush_all: Option<bool>,
    /// Let clients stop the server with the shutdown command
    #[arg(short = 'A', long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL", hide_possible_values = true, help_heading = CLIENTS)]
    pub enable_shutdown: Option<bool>,
    /// Refuse commands that list keys (lru_crawler metadump, stats cachedump)
    #[arg(short = 'X', long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL", hide_possible_values = true, help_heading = CLIENTS)]
    pub disable_dumping: Option<bool>,
    /// Refuse watch and MONITOR, as --disable-dumping does too
    #[arg(short = 'W', long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL", hide_possible_values = true, help_heading = CLIENTS)]
    pub disable_watch: Option<bool>,

    /// Keyspace notifications, as Redis flags such as KEA [default: none]
    #[arg(long, value_name = "LETTERS", help_heading = CLIENTS)]
    #[serde(deserialize_with = "text")]
    pub notify_keyspace_events: Option<EventLetters>,
    /// Publish each change of a key in JSON on this channel [default: none]
    #[arg(long, value_name = "NAME", help_heading = CLIENTS)]
    pub change_channel: Option<String>,

    /// Character that ends a key prefix; counts requests per prefix (stats detail)
    #[arg(short = 'D', long, value_name = "CHAR", help_heading = LOG)]
    #[serde(deserialize_with = "text")]
    pub prefix_delimiter: Option<Delimiter>,
    /// Write the process id to this file while the server runs
    #[arg(short = 'P', long, alias = "pidfile", value_name = "FILE", help_heading = LOG)]
    pub pid_file: Option<PathBuf>,
    /// Keep the items in a file there, on tmpfs or hugetlbfs, for the next process [default: none]
    #[arg(long, value_name = "DIR", help_heading = WARM)]
    pub memory_dir: Option<PathBuf>,
    /// Keep them in systemd's file descriptor store instead
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL", hide_possible_values = true, help_heading = WARM)]
    pub memory_fd_store: Option<bool>,
    /// Take over no memory that was unused for longer [default: 10m]
    #[arg(long, value_name = "DURATION", help_heading = WARM)]
    #[serde(deserialize_with = "text")]
    pub memory_max_age: Option<UnitDuration>,
    /// Save the items there at shutdown and by command, and load them at the start [default: none]
    #[arg(long, value_name = "DIR", help_heading = SNAPSHOTS)]
    pub snapshot_dir: Option<PathBuf>,
    /// Also take a snapshot this long after the last one, or as Redis' `save`: "900 1 300 100" [default: never]
    #[arg(long, alias = "save", value_name = "DURATION", help_heading = SNAPSHOTS)]
    #[serde(deserialize_with = "text")]
    pub snapshot_every: Option<ringlane_config::SnapshotSchedule>,
    /// Snapshots that are kept [default: 2]
    #[arg(long, value_name = "COUNT", help_heading = SNAPSHOTS)]
    #[serde(deserialize_with = "text")]
    pub snapshot_keep: Option<PositiveNumber>,
    /// Bytes written in a second while the node serves [default: 512MiB]
    #[arg(long, value_name = "SIZE", help_heading = SNAPSHOTS)]
    #[serde(deserialize_with = "text")]
    pub snapshot_rate: Option<MemorySize>,
    /// Compression of snapshots: none or lz4 [default: none]
    #[arg(long, value_name = "NAME", help_heading = SNAPSHOTS)]
    #[serde(deserialize_with = "text")]
    pub snapshot_compression: Option<CompressionName>,
    /// Load no snapshot that is older [default: any age]
    #[arg(long, value_name = "DURATION", help_heading = SNAPSHOTS)]
    #[serde(deserialize_with = "text")]
    pub snapshot_max_age: Option<UnitDuration>,
    /// Refuse to start if the newest snapshot is faulty, too old or too large
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL", hide_possible_values = true, help_heading = SNAPSHOTS)]
    pub snapshot_strict: Option<bool>,
    /// Log every write there, and replay the log at the start; also the default of --snapshot-dir
    #[arg(long, value_name = "DIR", help_heading = SNAPSHOTS)]
    pub log_dir: Option<PathBuf>,
    /// When that log is synced: always (before each answer), everysec or no [default: everysec]
    #[arg(long, value_name = "WHEN", help_heading = SNAPSHOTS)]
    #[serde(deserialize_with = "text")]
    pub fsync: Option<FsyncName>,
    /// Take a snapshot when that log has grown by this, and by the last one's size [default: 64MiB]
    #[arg(long, value_name = "SIZE", help_heading = SNAPSHOTS)]
    #[serde(deserialize_with = "text")]
    pub log_rewrite_size: Option<MemorySize>,
    /// While a snapshot is loaded, answer reads with misses and take writes, instead of refusing both
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL", hide_possible_values = true, help_heading = SNAPSHOTS)]
    pub serve_while_loading: Option<bool>,
    /// Join or found a cluster: address for gossip (UDP) and links (TCP) [default: standalone]
    #[arg(long, value_name = "ADDR:PORT", help_heading = CLUSTER)]
    #[serde(deserialize_with = "text")]
    pub cluster_listen: Option<SocketAddress>,
    /// Address or name at which other nodes reach this one [default: the listen address]
    #[arg(long, value_name = "ADDR:PORT", help_heading = CLUSTER)]
    #[serde(deserialize_with = "text")]
    pub cluster_advertise: Option<NodeAddress>,
    /// Node id, unique in the cluster and stable across restarts [default: its cluster address]
    #[arg(long, value_name = "NAME", help_heading = CLUSTER)]
    #[serde(deserialize_with = "text")]
    pub node_id: Option<NodeId>,
    /// Comma-separated cluster addresses or names of other nodes, members or not yet [default: none]
    #[arg(long, value_name = "ADDR:PORT", value_delimiter = ',', help_heading = CLUSTER)]
    #[serde(deserialize_with = "list")]
    pub join: Option<Vec<NodeAddress>>,
    /// Comma-separated static list of permitted members; other nodes are refused
    #[arg(long, value_name = "ID=ADDR:PORT", value_delimiter = ',', help_heading = CLUSTER)]
    #[serde(deserialize_with = "list")]
    pub members: Option<Vec<Member>>,
    /// Cluster name; nodes with a different one are refused [default: ringlane]
    #[arg(long, value_name = "NAME", help_heading = CLUSTER)]
    pub cluster_name: Option<String>,
    /// File with the secret shared by all nodes [default: none]
    #[arg(long, value_name = "FILE", help_heading = CLUSTER)]
    #[serde(deserialize_with = "text")]
    pub cluster_key_file: Option<KeyFile>,
    /// Accept nodes beyond loopback without a key: anyone who reaches the port can join
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL", hide_possible_values = true, help_heading = CLUSTER)]
    pub cluster_insecure: Option<bool>,
    /// Replicas of each key, 1 to 8 [default: 1]
    #[arg(long, value_name = "COUNT", help_heading = CLUSTER)]
    #[serde(deserialize_with = "text")]
    pub replicas: Option<PositiveNumber>,
    /// Replicas that must acknowledge a write [default: 1]
    #[arg(long, value_name = "COUNT", help_heading = CLUSTER)]
    #[serde(deserialize_with = "text")]
    pub write_quorum: Option<PositiveNumber>,
    /// Replicas that must answer a read [default: 1]
    #[arg(long, value_name = "COUNT", help_heading = CLUSTER)]
    #[serde(deserialize_with = "text")]
    pub read_quorum: Option<PositiveNumber>,
    /// Points on the ring per unit of weight [default: 150]
    #[arg(long, value_name = "COUNT", help_heading = CLUSTER)]
    #[serde(deserialize_with = "text")]
    pub vnodes: Option<PositiveNumber>,
    /// Hash function of the ring: md5, xxh3 or slots [default: md5, with --redis-cluster slots]
    #[arg(long, value_name = "HASH", help_heading = CLUSTER)]
    #[serde(deserialize_with = "text")]
    pub ring_hash: Option<RingHashName>,
    /// This node's share of the keys relative to other nodes, 1 to 100 [default: 1]
    #[arg(long, value_name = "COUNT", help_heading = CLUSTER)]
    #[serde(deserialize_with = "text")]
    pub weight: Option<PositiveNumber>,
    /// Failure domain of this node, such as a rack; replicas are spread over zones [default: none]
    #[arg(long, value_name = "NAME", help_heading = CLUSTER)]
    pub zone: Option<String>,
    /// Answer reads from one replica when no quorum can be reached
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL", hide_possible_values = true, help_heading = CLUSTER)]
    pub stale_reads: Option<bool>,
    /// Perform a MULTI on keys of several {tags} tag by tag, instead of refusing it; only each part is atomic
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL", hide_possible_values = true, help_heading = CLUSTER)]
    pub split_transactions: Option<bool>,
    /// Memory for remembering deletions, besides that for items [default: 1/32 of that]
    #[arg(long, value_name = "SIZE", help_heading = CLUSTER)]
    #[serde(deserialize_with = "text")]
    pub tombstone_memory: Option<MemorySize>,
    /// Interval between probes of a member [default: 1s]
    #[arg(long, value_name = "DURATION", help_heading = CLUSTER)]
    #[serde(deserialize_with = "text")]
    pub probe_period: Option<UnitDuration>,
    /// Declare an unresponsive member dead after this long [default: 3s]
    #[arg(long, value_name = "DURATION", help_heading = CLUSTER)]
    #[serde(deserialize_with = "text")]
    pub dead_after: Option<UnitDuration>,
    /// Re-replicate a dead member's items after this long; 0 for never [default: 1m]
    #[arg(long, value_name = "DURATION", help_heading = CLUSTER)]
    #[serde(deserialize_with = "text")]
    pub replace_after: Option<UnitDuration>,
    /// Forget a dead member after this long [default: 10m]
    #[arg(long, value_name = "DURATION", help_heading = CLUSTER)]
    #[serde(deserialize_with = "text")]
    pub forget_after: Option<UnitDuration>,
    /// Timeout for requests to other nodes [default: 5s]
    #[arg(long, value_name = "DURATION", help_heading = CLUSTER)]
    #[serde(deserialize_with = "text")]
    pub operation_timeout: Option<UnitDuration>,
    /// Memory for hints, the writes kept for absent nodes [default: 64MiB]
    #[arg(long, value_name = "SIZE", help_heading = CLUSTER)]
    #[serde(deserialize_with = "text")]
    pub hint_memory: Option<MemorySize>,
    /// Drop hints older than this [default: 10m]
    #[arg(long, value_name = "DURATION", help_heading = CLUSTER)]
    #[serde(deserialize_with = "text")]
    pub hint_age: Option<UnitDuration>,
    /// Bytes queued for one core of another node [default: 8MiB]
    #[arg(long, value_name = "SIZE", help_heading = CLUSTER)]
    #[serde(deserialize_with = "text")]
    pub link_queue: Option<MemorySize>,
    /// Memory for long messages on all links, per direction [default: 64MiB]
    #[arg(long, value_name = "SIZE", help_heading = CLUSTER)]
    #[serde(deserialize_with = "text")]
    pub link_memory: Option<MemorySize>,
    /// Memory for requests waiting for other nodes [default: 128MiB]
    #[arg(long, value_name = "SIZE", help_heading = CLUSTER)]
    #[serde(deserialize_with = "text")]
    pub operation_memory: Option<MemorySize>,
    /// Bytes per second this node receives while rebalancing [default: 32MiB]
    #[arg(long, value_name = "SIZE", help_heading = CLUSTER)]
    #[serde(deserialize_with = "text")]
    pub rebalance_rate: Option<MemorySize>,
    /// Longest wait at shutdown for other nodes to copy this node's items [default: 3s]
    #[arg(long, value_name = "DURATION", help_heading = CLUSTER)]
    #[serde(deserialize_with = "text")]
    pub leave_timeout: Option<UnitDuration>,
    /// Time window for counting requests per key [default: 60s]
    #[arg(long, value_name = "DURATION", help_heading = CLUSTER)]
    #[serde(deserialize_with = "text")]
    pub hot_key_window: Option<UnitDuration>,
    /// Requests to one core within the window that make a key hot [default: 1000]
    #[arg(long, value_name = "COUNT", help_heading = CLUSTER)]
    #[serde(deserialize_with = "text")]
    pub hot_key_threshold: Option<PositiveNumber>,
    /// Memory for cached copies of other nodes' hot keys [default: 4MiB]
    #[arg(long, value_name = "SIZE", help_heading = CLUSTER)]
    #[serde(deserialize_with = "text")]
    pub hot_key_memory: Option<MemorySize>,
    /// Maximum age of a cached copy, at most 1s; 0 disables them [default: 1s]
    #[arg(long, value_name = "DURATION", help_heading = CLUSTER)]
    #[serde(deserialize_with = "text")]
    pub hot_key_age: Option<UnitDuration>,
    /// Duration of read leases on hot keys in strict clusters, at most 1s; 0 disables them [default: 40ms]
    #[arg(long, value_name = "DURATION", help_heading = CLUSTER)]
    #[serde(deserialize_with = "text")]
    pub hot_key_lease: Option<UnitDuration>,
    /// Extra nodes over which smart clients spread the reads of a hot key, 0 to 64 [default: 3]
    #[arg(long, value_name = "COUNT", help_heading = CLUSTER)]
    pub hot_key_replicas: Option<u32>,

    /// Log level: off, error, warn, info, debug or trace [default: info]
    #[arg(long, value_name = "LEVEL", help_heading = LOG)]
    #[serde(deserialize_with = "text")]
    pub log: Option<LogName>,
    /// Form of the log's lines: text or json [default: text]
    #[arg(long, value_name = "FORMAT", help_heading = LOG)]
    #[serde(deserialize_with = "text")]
    pub log_format: Option<LogFormatName>,
    /// Calls that take this long enter the slow log; 0 for all, -1 for none [default: 10000]
    #[arg(long, value_name = "MICROS", allow_negative_numbers = true, help_heading = LOG)]
    pub slowlog_log_slower_than: Option<i64>,
    /// Entries of the slow log, at most 1024 [default: 128]
    #[arg(long, value_name = "COUNT", help_heading = LOG)]
    pub slowlog_max_len: Option<u32>,
}
}

const NETWORK: &str = "Network";
const TLS: &str = "TLS";
const CORES: &str = "Cores";
const ITEMS: &str = "Items";
const CLIENTS: &str = "What clients may do";
const WARM: &str = "Warm restart";
const SNAPSHOTS: &str = "Snapshots and the log of writes";

const CLUSTER: &str = "Cluster";
const LOG: &str = "Log and statistics";

/// Puts what is given in the place of the defaults: `SETTING => FIELD;` for each.
macro_rules! take_given {
    ($settings:ident => $config:ident: $($setting:ident => $($field:ident).+;)*) => {
        $(if let Some(value) = &$settings.$setting {
            $config.$($field).+ = value.0.clone();
        })*
    };
}
pub(super) use take_given;
