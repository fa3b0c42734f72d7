//! Decoded Redis commands that address the whole node and return data, such as INFO, SCAN, CLIENT
//! LIST and CLUSTER SLOTS.

use ringlane_types::ValueType;
use ringlane_types::call::{Arguments, KeyCommand};
use ringlane_types::channel::ChannelKind;
use ringlane_types::key::Database;
use ringlane_types::program::ProgramCall;

/// A node-wide command whose reply is data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RespQuery<'b> {
    /// HELLO: describes server and connection.
    Hello,
    /// CLIENT ID: the id of the connection.
    ClientId,
    /// CLIENT INFO: describes the connection.
    ClientInfo,
    /// CLIENT LIST and CLIENT KILL, with valid arguments of
    /// [`ClientFilter::read`](crate::resp::ClientFilter::read).
    Clients(ClientAction, Arguments<'b>),
    /// CLIENT PAUSE and UNPAUSE.
    Pause {
        /// The length of the pause; 0 ends a pause.
        millis: u32,
        /// Whether commands that only read continue.
        is_for_writes: bool,
    },
    /// WAITAOF.
    AwaitLog {
        /// Whether the client waits for this node's log.
        is_local: bool,
        /// The timeout; 0 for none.
        millis: u64,
    },
    /// SHUTDOWN.
    Shutdown {
        /// Whether the client has given SAVE or NOSAVE.
        saves: Option<bool>,
    },
    /// ROLE, on a port whose [role](crate::resp::PortRole) is not master.
    Role,
    /// SENTINEL.
    Sentinel(SentinelQuery<'b>),
    /// CLIENT TRACKING with REDIRECT, whose target connection must exist.
    Redirect(Tracking<'b>),
    /// CLIENT UNBLOCK: unblocks a blocked client.
    Unblock {
        /// The client's id.
        id: i64,
        /// Whether the client gets an error rather than a timeout reply.
        is_error: bool,
    },
    /// CONFIG GET: settings whose names match one of these patterns.
    Config(Arguments<'b>),
    /// CONFIG SET: names and values, applied atomically.
    SetConfig(Arguments<'b>),
    /// WAIT: how many nodes besides the first hold the connection's latest writes.
    AwaitReplicas {
        /// The number of replicas to wait for.
        replicas: u8,
        /// The timeout in milliseconds; 0 waits forever.
        millis: u64,
    },
    /// CLIENT MAINT_NOTIFICATIONS: the decoder has recorded which notifications the client wants.
    Maintenance,
    /// RANDOMKEY: any key of a database.
    RandomKey(Database),
    /// INFO: the named sections, or the default sections.
    Info(Arguments<'b>),
    /// LATENCY HISTOGRAM: of the named commands, or of all.
    Histograms(Arguments<'b>),
    /// MONITOR, with the arguments of [`WatchFilter::of_monitor`](crate::watch::WatchFilter::of_monitor).
    Monitor(Arguments<'b>),
    /// The other subcommands of LATENCY: the stalls of the cores.
    Stalls(StallQuery<'b>),
    /// SLOWLOG: the log of slow commands.
    SlowLog(SlowLogQuery),
    /// MEMORY STATS: a breakdown of memory use.
    MemoryStats,
    /// MEMORY DOCTOR: a report on memory problems.
    MemoryDoctor,
    /// SAVE, BGSAVE and LASTSAVE: snapshots.
    Save(SaveQuery),
    /// SYNC: an RDB file.
    Backup {
        /// Whether the client wants the function libraries without the keys.
        has_only_functions: bool,
    },
    /// DBSIZE: the number of items in a database.
    ItemCount(Database),
    /// SCAN: some keys of a database.
    Scan(Database, Scan<'b>),
    /// RM: some keys of a database, which are to be [removed](crate::resp::RespDecoder::removal_of).
    ScanToRemove(Database, Scan<'b>),
    /// SWAPDB: exchanges the keys of two databases.
    SwapDatabases([Database; 2]),
    /// PUBSUB: channels with subscribers.
    Channels(ChannelQuery<'b>),
    /// BLPOP and similar commands: pops from the first non-empty key, or blocks.
    Pop(PopQuery<'b>),
    /// BLMOVE and similar commands: retries a program until it finds something.
    Await(ProgramQuery<'b>),
    /// KEYS: all keys of a database that match this pattern.
    Keys(Database, &'b [u8]),
    /// CLUSTER KEYSLOT: the slot of this key.
    KeySlot(&'b [u8]),
    /// CLUSTER: the topology, for cluster-aware clients.
    Cluster(ClusterQuery<'b>),
    /// ACL: users and their permissions.
    Acl(AclQuery<'b>),
    /// ACL LOAD and ACL SAVE.
    UsersFile(UsersFileQuery),
}

/// What is to be done with the users file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UsersFileQuery {
    /// The file replaces the node's users.
    Load,
    /// The node's users replace the file.
    Save,
}

/// A subcommand of SENTINEL, with its service name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SentinelQuery<'b> {
    /// GET-MASTER-ADDR-BY-NAME.
    Address(&'b [u8]),
    /// MASTERS.
    Masters,
    /// MASTER.
    Master(&'b [u8]),
    /// REPLICAS or SLAVES.
    Replicas(&'b [u8]),
    /// SENTINELS.
    Sentinels(&'b [u8]),
}

impl RespQuery<'_> {
    /// Whether the query has no effect other than its reply.
    pub fn only_reads(&self) -> bool {
        let is_kill = matches!(self, Self::Clients(action, _) if *action != ClientAction::List);
        !is_kill
            && !matches!(
                self,
                Self::SwapDatabases(_)
                    | Self::ScanToRemove(..)
                    | Self::Pop(_)
                    | Self::Maintenance
                    | Self::Monitor(_)
                    | Self::Stalls(StallQuery::Reset(_))
                    | Self::SetConfig(_)
                    | Self::Pause { .. }
                    | Self::Shutdown { .. }
                    | Self::Redirect(_)
                    | Self::Unblock { .. }
                    | Self::Acl(_)
                    | Self::UsersFile(_)
                    | Self::Save(
                        SaveQuery::Wait
                            | SaveQuery::Begin
                            | SaveQuery::Schedule
                            | SaveQuery::Rewrite
                    )
                    | Self::SlowLog(SlowLogQuery::Reset)
            )
    }
}

/// Maximum configurable length of the slow log: all entries are written in one turn.
pub const SLOW_LOG_ENTRIES_MAX: u32 = 1024;

/// A subcommand of SLOWLOG.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SlowLogQuery {
    /// This many of the latest entries.
    Get(usize),
    /// The number of entries.
    Length,
    /// Clears the log.
    Reset,
}

/// A snapshot command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SaveQuery {
    /// SAVE: takes a snapshot, and replies when it is on disk.
    Wait,
    /// BGSAVE: starts a snapshot, unless one is in progress.
    Begin,
    /// BGSAVE SCHEDULE: starts a snapshot after any that is in progress.
    Schedule,
    /// BGREWRITEAOF: like `Schedule`, to shorten the write-ahead log.
    Rewrite,
    /// LASTSAVE: the time when the last snapshot completed.
    Last,
}

/// A subcommand of LATENCY about events, which are the causes of stalls.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StallQuery<'b> {
    /// The latest and the longest stall of each event.
    Latest,
    /// The stalls of this event.
    History(&'b [u8]),
    /// Clears the stalls of these events, or of all.
    Reset(Arguments<'b>),
    /// A human-readable report.
    Doctor,
}

/// A subcommand of ACL.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AclQuery<'b> {
    /// GETUSER.
    Get(&'b [u8]),
    /// DRYRUN, with the user's name and the command.
    DryRun(&'b [u8], Arguments<'b>),
    /// GENPASS, with this many bits.
    Password(usize),
    /// The user of the connection.
    WhoAmI,
    /// The names of all users.
    Names,
    /// All users with their rules.
    Rules,
    /// Applies rules to the user of this name.
    Set(&'b [u8], Arguments<'b>),
    /// Removes these users.
    Delete(Arguments<'b>),
    /// This many of the latest denials.
    Log(usize),
    /// Clears the ACL log.
    ResetLog,
}

/// The action on the selected clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientAction {
    /// LIST: describe each client in one line.
    List,
    /// KILL: disconnect the clients and return their number.
    Kill,
    /// Disconnect the client at an address: the old form of KILL.
    KillAddress,
}

/// A blocking pop, with its keys and timeout.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PopQuery<'b> {
    /// The key command that pops the element.
    pub function: KeyCommand,
    /// The database of the keys.
    pub database: Database,
    /// The keys.
    pub keys: Arguments<'b>,
    /// How long to wait, in milliseconds; 0 forever.
    pub millis: u64,
}

/// Which program to run, and how long to wait for it to find something.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProgramQuery<'b> {
    /// The program, which returns null if it finds nothing.
    pub call: ProgramCall<'b>,
    /// The database of the program's keys.
    pub database: Database,
    /// How long to wait, in milliseconds; 0 forever.
    pub millis: u64,
}

/// The arguments of one SCAN call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Scan<'b> {
    /// The cursor; 0 starts an iteration.
    pub cursor: u64,
    /// The MATCH pattern.
    pub pattern: Option<&'b [u8]>,
    /// The TYPE filter.
    pub value_type: Option<ValueType>,
    /// About how many keys to look at.
    pub count: u32,
}

/// CLUSTER subcommands that report on nodes and slots.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClusterQuery<'b> {
    /// SLOTS: which node serves which slots.
    Slots,
    /// SHARDS: the slots, grouped by node.
    Shards,
    /// NODES: the nodes and their slots, as lines of text.
    Nodes,
    /// INFO: whether every slot has a node.
    Info,
    /// MYID: the id of the node.
    NodeId,
    /// MYSHARDID: the id of the node's shard.
    ShardId,
    /// COUNT-FAILURE-REPORTS: whether there is a node with this id.
    Failures(&'b [u8]),
    /// COUNTKEYSINSLOT: the number of a database's keys in a slot on this node.
    KeyCount(Database, u16),
    /// GETKEYSINSLOT: at most this many of the keys in a slot on this node.
    Keys(Database, u16, u32),
    /// CLUSTERSCAN: some keys of a database on any node, in one slot or in all.
    Scan(Database, Scan<'b>, Option<u16>),
}

/// PUBSUB subcommands, which report on the channels that have subscribers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChannelQuery<'b> {
    /// The names that match a pattern, or all.
    Names(ChannelKind, Option<&'b [u8]>),
    /// The number of subscribers of each of these channels.
    Subscribers(ChannelKind, Arguments<'b>),
    /// The number of different patterns.
    PatternCount,
}

/// The changes for which a client receives invalidations.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum TrackingMode {
    /// Tracking is off.
    #[default]
    Off,
    /// Changes to keys that the client has read.
    Reads,
    /// Changes to keys that the client has read by a command that follows CLIENT CACHING YES.
    OptIn,
    /// Changes to keys that the client has read, except by a command that follows CLIENT CACHING
    /// NO.
    OptOut,
    /// Changes to all keys with certain prefixes.
    Broadcast,
}

/// The options of CLIENT TRACKING.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Tracking<'b> {
    /// Which changes the client is notified of.
    pub mode: TrackingMode,
    /// NOLOOP: the client is not notified of its own changes.
    pub no_loop: bool,
    /// Key prefixes to add, for [`TrackingMode::Broadcast`].
    pub prefixes: Arguments<'b>,
    /// The id of the connection that receives the invalidations instead; 0 for none.
    pub redirect: i64,
}
