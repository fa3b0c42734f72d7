//! The messages, other than item requests, that cores exchange with each other and with the control
//! executor (the thread that serves the admin port and runs gossip).
//!
//! A node command (a command about the whole node, such as INFO) is executed by its client's core.
//! That core queries every core including itself, collects the results, and replies once all have
//! arrived. The connection's later input waits, so a client's commands execute in order.

use std::os::fd::OwnedFd;
use std::sync::Arc;

use super::connection::moving::Detached;
use super::links::NewLink;
use crate::node::quota::Meter;
use ringlane_cluster::dialler::LinkId;
use ringlane_cluster::manager::ManagerEvent;
use ringlane_cluster::manager_notice::ManagerNotice;
use ringlane_cluster::message::{WaitNote, Waiter};
use ringlane_cluster_types::flushed::Flushed;
use ringlane_cluster_types::identity::{Boot, NodeKey};
use ringlane_cluster_types::version::Version;
use ringlane_config::ListenerKind;
use ringlane_coordinator::{AckCount, ClientRef};
use ringlane_engine::{AckCountRequester, Transaction};
use ringlane_io::Token;
use ringlane_metrics::stats::slot_map::SlotMap;
use ringlane_metrics::stats::{ConnectionStats, CoreStats};
use ringlane_protocol::admin_command::Classes;
use ringlane_protocol::prefixes::PrefixCounters;
use ringlane_protocol::resp::{ClientAction, ClientFilter};
use ringlane_protocol::text::Dump;
use ringlane_pubsub::ChangedKeys;
use ringlane_ring::slot_of;
use ringlane_shard::stats::big_keys::BigKeysReport;
use ringlane_shard::{ReassignOutcome, ScanCursor};
use ringlane_types::ValueType;
use ringlane_types::call::KeyCommand;
use ringlane_types::channel::{ChannelKind, Publication};
use ringlane_types::key::{Database, Databases, KeyBuf};
use ringlane_types::time::Instant;

/// The destination of a response: a connection of the requesting core, and its request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplyTo {
    /// The connection.
    pub token: Token,
    /// The request's number in its pipeline.
    pub sequence: u32,
}

impl ReplyTo {
    /// The engine's reference to this request, for a client of core `core`.
    #[inline]
    pub fn requester(self, core: u32) -> ClientRef {
        let Token { index, generation } = self.token;
        ClientRef { core, connection: index, generation, sequence: self.sequence }
    }

    /// The former name of [`Self::requester`].
    #[deprecated = "use `requester`"]
    pub fn asker(self, core: u32) -> ClientRef {
        self.requester(core)
    }

    /// The connection and request that [`ReplyTo::requester`] names.
    #[inline]
    pub fn of(requester: &ClientRef) -> Self {
        let token = Token { index: requester.connection, generation: requester.generation };
        Self { token, sequence: requester.sequence }
    }
}

/// A message from one core to another, or between one and the control executor.
#[derive(Debug)]
pub enum CoreMessage {
    /// A connection that the sender accepted and hands to the receiver, which has fewer.
    Connection(OwnedFd, ListenerKind, Option<Box<crate::node::quota::QuotaShare>>),
    /// A connection that the admin port has counted, with its user's name if the node has users.
    Errand(OwnedFd, ListenerKind, Option<Box<[u8]>>),
    /// A connection whose client has asked for the receiver.
    Moved(Box<MovedConnection>),
    /// A query. The receiver returns a [`CoreMessage::Reply`] with the same number.
    Query(u32, CoreQuery),
    /// The reply to a query of the receiver.
    Reply(u32, CoreReply),
    /// Commands that execute atomically: the receiver runs its part, or gets the responses.
    Transaction(Box<Transaction>),
    /// Messages for the receiver's subscribers, each with the destination of the subscriber count,
    /// if any.
    Publications(Vec<(Option<ReplyTo>, Publication)>),
    /// Subscriber counts for messages that the receiver's clients have published.
    Receivers(Vec<(ReplyTo, u32)>),
    /// Changed keys, to invalidate for the receiver's tracking clients.
    Changes(ChangedKeys),
    /// Invalidate all keys of tracking clients. Carries the flushed databases, if any.
    Flushed(Databases),
    /// A push that a tracking client has redirected to another connection.
    Redirected {
        /// The tracking client's id, if it must be notified that the target has disconnected.
        from: Option<i64>,
        /// The target connection.
        to: Recipient,
        /// The encoded push.
        push: Box<[u8]>,
    },
    /// A message about clients blocked on a key.
    Wait(WaitMessage),
    /// An ack count request or result, for `WAIT`.
    Census(CensusMessage),
    /// A cluster command from the control executor to a core.
    Command(CoreCommand),
    /// What a core reports to the control executor about the cluster.
    Event(CoreEvent),
    /// A core asks the control executor for a page of the admin port.
    PageRequest(Box<PageRequest>),
    /// The whole HTTP reply to a [`PageRequest`].
    PageReply(ReplyTo, Vec<u8>),
}

/// A request for a page of the admin port that has arrived on the HTTP port.
#[derive(Debug)]
pub struct PageRequest {
    /// The request, on the sending core.
    pub to: ReplyTo,
    /// The request line and headers.
    pub head: Box<[u8]>,
    /// The user whom the core has authenticated for this request.
    pub user: Option<Arc<[u8]>>,
}

/// Messages between the core of a client blocked in WAIT and the core that owns a key.
#[derive(Clone, Debug)]
pub enum CensusMessage {
    /// Count the replicas of this key.
    Ask(AckCountRequester, KeyBuf, AckCount),
    /// The resulting count.
    Counted(AckCountRequester, AckCount),
}

/// Messages between a blocked client's core (its home) and the cores that own its keys.
#[derive(Clone, Debug)]
pub enum WaitMessage {
    /// Pop an element from a key for a client.
    Pop {
        /// The client.
        waiter: Waiter,
        /// The command that pops the element.
        function: KeyCommand,
        /// The key.
        key: KeyBuf,
        /// The largest reply that the client can take now.
        allowance: ringlane_types::request::ReplyLimit,
    },
    /// An element exists but was not popped, because it exceeds the client's reply limit.
    OverAllowance {
        /// The client.
        id: u64,
        /// The length of the reply.
        bytes: u32,
    },
    /// The reply for the client, if there was an element.
    Popped {
        /// The client.
        id: u64,
        /// The reply.
        element: Option<Vec<u8>>,
    },
    /// A note about a client's entry in a wait queue.
    Note(WaitNote),
}

/// A query to a core.
#[derive(Clone, Debug)]
pub enum CoreQuery {
    /// Report the core's statistics.
    Stats,
    /// List a batch of the core's connections.
    Connections {
        /// The slot to start from.
        from: usize,
    },
    /// Report the core's counters by key prefix.
    Prefixes,
    /// Report the core's big-keys scan, first requested at this time.
    Survey(Instant),
    /// Start or stop counting by prefix.
    CountPrefixes(bool),
    /// Reset the core's counters to zero.
    ResetCounters,
    /// At this time, invalidate everything stored there before it, on all nodes of the cluster.
    FlushAll(Databases, Instant),
    /// Issue a version newer than all of the core's writes.
    NextVersion,
    /// Check whether any record awaits its commit to the database.
    HasDirtyRecords,
    /// Like `FlushAll`, and also invalidate everything up to this version.
    FlushUpTo(Databases, Instant, Version),
    /// Pause client requests until this time.
    Pause(Instant),
    /// Pause the requests that may write until this time.
    PauseWrites(Instant),
    /// Apply the node's current settings.
    FollowSettings,
    /// Record the changes of keys from now on, for a client that is about to track some.
    TrackChanges,
    /// Move a page between slab classes.
    ReassignPage(i32, i32),
    /// List items from a position.
    Items(ItemsQuery),
    /// List keys from a position.
    Keys(KeysQuery),
    /// List channels with subscribers.
    Channels(ChannelsQuery),
    /// Count the core's subscribers to each of these names, encoded as command arguments.
    Subscribers(ChannelKind, Vec<u8>),
    /// Describe or close some of the core's connections.
    Clients(ClientsQuery),
    /// Check whether the core has this connection.
    HasClient(Recipient),
    /// End the wait of the connection with this id, with an error or not.
    Unblock(i64, bool),
}

/// Identifies a connection, as long as its user stays the same.
#[derive(Clone, Debug)]
pub struct Recipient {
    /// The connection's `CLIENT ID`.
    pub id: i64,
    /// The name of the user; `None` on a node without users.
    pub user: Option<Arc<[u8]>>,
}

/// Which connections to describe or close.
#[derive(Clone, Debug)]
pub struct ClientsQuery {
    /// What to do.
    pub action: ClientAction,
    /// Selects the connections.
    pub filter: Arc<ClientFilter>,
    /// The client id of the requester.
    pub asker: i64,
    /// Slot to continue from.
    pub from: usize,
}

/// Which names with subscribers to list: those that match a pattern, or all.
#[derive(Clone, Debug)]
pub struct ChannelsQuery {
    /// The kind of channel.
    pub kind: ChannelKind,
    /// The pattern that names must match.
    pub pattern: Option<Vec<u8>>,
    /// Position to continue from.
    pub from: usize,
}

/// Which keys to list.
#[derive(Clone, Debug)]
pub struct KeysQuery {
    /// The database to list.
    pub database: Database,
    /// Position of the walk to continue from; 0 for its beginning.
    pub position: u64,
    /// Start at this fraction of the scan instead, in units of 2^-32.
    pub share: Option<u32>,
    /// The pattern that keys must match.
    pub pattern: Option<Vec<u8>>,
    /// The type that values must have.
    pub value_type: Option<ValueType>,
    /// The hash slots to include.
    pub slots: KeySlots,
    /// How many keys to return at most.
    pub keys_max: usize,
    /// About how many records to look at.
    pub limit: u32,
    /// About how many bytes of keys to return.
    pub bytes_max: usize,
    /// Return only the number of all keys of the database on the core.
    pub counts_all: bool,
}

impl KeysQuery {
    /// All keys of a database, with what fits into a slice.
    pub fn all(database: Database) -> Self {
        Self {
            database,
            position: 0,
            share: None,
            pattern: None,
            value_type: None,
            slots: KeySlots::All,
            keys_max: usize::MAX,
            limit: 0,
            bytes_max: 0,
            counts_all: false,
        }
    }
}

/// The Redis Cluster hash slots whose keys are listed.
#[derive(Clone, Debug)]
pub enum KeySlots {
    /// All slots.
    All,
    /// A single slot.
    One(u16),
    /// The slots for which clients are routed to this node.
    Own(Arc<SlotMap>),
    /// All slots, but only the keys that this node lists for its cluster.
    Listed(Arc<ringlane_coordinator::Listers>),
}

impl KeySlots {
    /// Whether `key` hashes to one of these slots.
    pub fn include(&self, key: &[u8]) -> bool {
        match self {
            Self::All | Self::Listed(_) => true,
            Self::One(slot) => slot_of(key) == *slot,
            Self::Own(map) => map.is_own(slot_of(key)),
        }
    }
}

/// Which items to list, and how.
#[derive(Clone, Debug)]
pub struct ItemsQuery {
    /// The form of a line.
    pub dump: Dump,
    /// Slab classes to list.
    pub classes: Classes,
    /// Position to continue from.
    pub cursor: ScanCursor,
    /// Maximum number of items to list.
    pub limit: u32,
}

/// One batch of a core's listing.
#[derive(Debug)]
pub struct Slice {
    /// A part of the reply.
    pub bytes: Vec<u8>,
    /// The number of entries in this part.
    pub count: usize,
    /// Position to continue from; `None` at the end.
    pub next: Option<u64>,
}

/// A core's reply to a query.
#[derive(Debug)]
pub enum CoreReply {
    /// Done.
    Done,
    /// The version that the core has issued.
    Version(Version),
    /// The core's statistics.
    Stats(Box<CoreStats>),
    /// The result of the core's big-keys scan; `None` if the scan has only advanced by a slice and
    /// the query must be repeated.
    Survey(Option<Arc<BigKeysReport>>),
    /// A batch of the core's connections.
    Connections {
        /// The connections.
        connections: Vec<ConnectionStats>,
        /// Slot to continue from; `None` at the end.
        next: Option<usize>,
    },
    /// The core's counters by key prefix.
    Prefixes(Box<PrefixCounters>),
    /// Whether the core has the requested connection.
    Found(bool),
    /// Whether a page moves.
    Reassigned(ReassignOutcome),
    /// The core's subscriber count for each name.
    Subscribers(Vec<usize>),
    /// A batch of the core's keys, channels or connections.
    Slice(Slice),
    /// The core cannot list its share of the cluster's keys now.
    Unlisted,
    /// A batch of item lines.
    Items {
        /// The lines.
        lines: Vec<u8>,
        /// The number of items.
        count: u32,
        /// Position to continue from; `None` at the end.
        next: Option<ScanCursor>,
    },
}

/// A message from the control executor to a core.
#[derive(Debug)]
pub enum CoreCommand {
    /// A link with a core of another node.
    Link(NewLink),
    /// Close links with this boot of a node or earlier ones.
    Unlink(NodeKey, Boot),
    /// A notice for all cores. All links close when the node begins a new boot.
    Notice(ManagerNotice),
}

/// A message from a core to the control executor.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CoreEvent {
    /// A link of this core is gone.
    Lost {
        /// The link's two ends.
        link: LinkId,
        /// The serial number of the dial that created the link.
        serial: u64,
    },
    /// All data assigned to the core up to the roster of this epoch has arrived.
    Settled {
        /// The core.
        core: u16,
        /// The epoch.
        epoch: u64,
    },
    /// A core of a stopping node reports whether other nodes depend on it.
    Released {
        /// The core.
        core: u16,
        /// The epoch in which no node depends on the core, if any.
        epoch: Option<u64>,
    },
    /// The key at this ring point is hot on the core.
    Hot(ringlane_ring::Point),
    /// The most requested keys of this core, with their request rates.
    Asked(u16, ringlane_cluster_types::status::KeyRates),
    /// The core may have lost tombstones that arrived before this time.
    TombstonesLost(Instant),
    /// The writes that this core has coordinated in this time have reached all their replicas.
    Replicated(u16, ringlane_cluster::manager_notice::Replicated),
    /// A client has requested a cluster-wide flush up to this point.
    Flush(Flushed),
}

impl CoreEvent {
    /// The event for the cluster manager; `None` for a lost link, which concerns the dialler.
    pub fn for_manager(&self) -> Option<ManagerEvent<'_>> {
        Some(match *self {
            Self::Lost { .. } => return None,
            Self::Settled { core, epoch } => ManagerEvent::Settled { core: core.into(), epoch },
            Self::Released { core, epoch } => ManagerEvent::Released { core: core.into(), epoch },
            Self::Asked(core, ref rates) => ManagerEvent::Asked { core: core.into(), rates },
            Self::Hot(point) => ManagerEvent::Hot(point),
            Self::TombstonesLost(before) => ManagerEvent::TombstonesLost { before },
            Self::Replicated(core, replicated) => ManagerEvent::Replicated(core.into(), replicated),
            Self::Flush(flushed) => ManagerEvent::Flush(flushed),
        })
    }
}

/// A connection on its way to another core.
#[derive(Debug)]
pub struct MovedConnection {
    pub(crate) connection: Detached,
    pub(crate) meter: Option<Meter>,
    /// The digest of the topology that the client has been notified of.
    pub(crate) topology: Option<u64>,
}
