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
    /// CLIENT ID: the number of the connection.
    ClientId,
    /// CLIENT INFO: describes the connection.
    ClientInfo,
    /// CLIENT LIST and CLIENT KILL, with valid arguments of
    /// [`ClientFilter::read`](crate::resp::ClientFilter::read).
    Clients(ClientAction, Arguments<'b>),
    /// CLIENT PAUSE: the requests of all clients wait for this many milliseconds. CLIENT UNPAUSE: for none.
    Pause(u32),
    /// CLIENT TRACKING with REDIRECT, if there is such a connection.
    Redirect(crate::resp::Tracking<'b>),
    /// CLIENT UNBLOCK: ends the wait of a connection.
    Unblock {
        /// Which one.
        id: i64,
        /// With an error, and not as if its time was over.
        is_error: bool,
    },
    /// CONFIG GET: settings whose names match one of these patterns.
    Config(Arguments<'b>),
    /// CONFIG SET: names and values; all of them, or none.
    SetConfig(Arguments<'b>),
    /// WAIT: how many nodes besides the first hold the connection's latest writes.
    AwaitReplicas {
        /// How many are enough.
        replicas: u8,
        /// How long to wait for that many, in milliseconds; 0 forever.
        millis: u64,
    },
    /// CLIENT MAINT_NOTIFICATIONS: the decoder has recorded which notifications the client wants.
    Maintenance,
    /// RANDOMKEY: any key of a database.
    RandomKey(Database),
    /// INFO: the named sections, or the usual ones.
    Info(Arguments<'b>),
    /// LATENCY HISTOGRAM: of the named commands, or of all.
    Histograms(Arguments<'b>),
    /// MONITOR, with the arguments of [`WatchFilter::of_monitor`](crate::watch::WatchFilter::of_monitor).
    Monitor(Arguments<'b>),
    /// The other subcommands of LATENCY: the stalls of the cores.
    Stalls(StallQuery<'b>),
    /// SLOWLOG: the calls that took long.
    SlowLog(SlowLogQuery),
    /// MEMORY STATS: where the memory is.
    MemoryStats,
    /// MEMORY DOCTOR: what is wrong with it.
    MemoryDoctor,
    /// SAVE, BGSAVE and LASTSAVE: snapshots.
    Save(SaveQuery),
    /// DBSIZE: the number of items in a database.
    ItemCount(Database),
    /// SCAN: some keys of a database.
    Scan(Database, Scan<'b>),
    /// SWAPDB: exchanges the keys of two databases.
    SwapDatabases([Database; 2]),
    /// PUBSUB: channels with subscribers.
    Channels(ChannelQuery<'b>),
    /// BLPOP and its like: takes an element of the first of some keys that has one, or waits.
    Pop(PopQuery<'b>),
    /// BLMOVE and its like: run a program until it finds something.
    Await(ProgramQuery<'b>),
    /// KEYS: all keys of a database that match this pattern.
    Keys(Database, &'b [u8]),
    /// CLUSTER KEYSLOT: the slot of this key.
    KeySlot(&'b [u8]),
    /// CLUSTER: what clients that choose nodes themselves need.
    Cluster(ClusterQuery<'b>),
    /// ACL: users and their rights.
    Acl(AclQuery<'b>),
}

impl RespQuery<'_> {
    /// Whether the query has no effect other than its reply.
    pub fn only_reads(&self) -> bool {
        let is_kill = matches!(self, Self::Clients(action, _) if *action != ClientAction::List);
        !is_kill
            && !matches!(
                self,
                Self::SwapDatabases(_)
                    | Self::Pop(_)
                    | Self::Maintenance
                    | Self::Monitor(_)
                    | Self::Stalls(StallQuery::Reset(_))
                    | Self::SetConfig(_)
                    | Self::Pause(_)
                    | Self::Redirect(_)
                    | Self::Unblock { .. }
                    | Self::Acl(_)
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
    /// Forgets them.
    Reset,
}

/// What is asked about snapshots.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SaveQuery {
    /// SAVE: takes one, and replies when it is on the disk.
    Wait,
    /// BGSAVE: begins one, unless one is under way.
    Begin,
    /// BGSAVE SCHEDULE: begins one, after that which is under way.
    Schedule,
    /// BGREWRITEAOF: the same, for the sake of the log.
    Rewrite,
    /// LASTSAVE: when the last one was complete.
    Last,
}

/// A subcommand of LATENCY about events, which are the causes of stalls.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StallQuery<'b> {
    /// The latest and the longest stall of each.
    Latest,
    /// The stalls of this one.
    History(&'b [u8]),
    /// Forgets those of these, or of all.
    Reset(Arguments<'b>),
    /// A report in sentences.
    Doctor,
}

/// A subcommand of ACL.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AclQuery<'b> {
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
    /// This many of the latest refusals.
    Log(usize),
    /// Forgets them.
    ResetLog,
}

/// What is done to clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientAction {
    /// Describe each in a line: LIST.
    List,
    /// KILL: disconnect the clients and return their number.
    Kill,
    /// Disconnect the client at an address: the old form of KILL.
    KillAddress,
}

/// Which element to take, and how long to wait for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PopQuery<'b> {
    /// What takes it.
    pub function: KeyCommand,
    /// Where the keys are.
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
    /// Where its keys are.
    pub database: Database,
    /// How long to wait, in milliseconds; 0 forever.
    pub millis: u64,
}

/// A step of a walk over all keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Scan<'b> {
    /// Where to go on; 0 at the beginning.
    pub cursor: u64,
    /// What keys must match.
    pub pattern: Option<&'b [u8]>,
    /// What kind of value they must have.
    pub value_type: Option<ValueType>,
    /// About how many keys to look at.
    pub count: u32,
}

/// CLUSTER subcommands that report on nodes and slots.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClusterQuery<'b> {
    /// SLOTS: which node serves which slots.
    Slots,
    /// SHARDS: the same by node.
    Shards,
    /// NODES: the same as lines.
    Nodes,
    /// INFO: whether every slot has a node.
    Info,
    /// MYID: the id of the node.
    NodeId,
    /// MYSHARDID: that of its shard.
    ShardId,
    /// COUNT-FAILURE-REPORTS: whether there is a node with this id.
    Failures(&'b [u8]),
    /// COUNTKEYSINSLOT: the number of a database's keys in a slot, as far as the node has them.
    KeyCount(Database, u16),
    /// GETKEYSINSLOT: this many of these keys at most.
    Keys(Database, u16, u32),
}

/// PUBSUB subcommands, which report on the channels that have subscribers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChannelQuery<'b> {
    /// The names that match a pattern, or all.
    Names(ChannelKind, Option<&'b [u8]>),
    /// How many subscribers each of these has.
    Subscribers(ChannelKind, Arguments<'b>),
    /// The number of different patterns.
    PatternCount,
}
