//! `CommandPlan`: the work that a node-wide command, such as INFO, FLUSHALL or WAIT, needs before
//! its reply can be written.

use super::route::Scope;
use std::sync::Arc;
use std::time::Duration;

use super::Gather;
use super::walks::Walk;
use crate::blocking::WaitQuery;
use crate::blocking::replica_waits::ReplicaQuery;
use crate::context::encoded;
use crate::core_message::{CoreQuery, ItemsQuery};
use crate::node::live_changes::ChangeTicket;
use crate::node::shared_snapshots::SaveTicket;
use crate::node::shared_users_file::UsersFileJob;
use ringlane_io::layer::Reload;
use ringlane_protocol::watch::WatchFilter;
use ringlane_protocol::{AdminReply, ReplyForm};
use ringlane_types::data::DataWriter;
use ringlane_types::key::{Database, Databases};
use ringlane_types::time::Instant;

/// The work that a command needs before its reply can be written.
pub(crate) enum CommandPlan {
    /// No work: this is the reply.
    Reply(AdminReply),
    /// No work: this RESP data is the reply.
    Data(Vec<u8>),
    /// Every core's reply to each of these queries.
    Ask(Gather, Vec<CoreQuery>),
    /// Work that [`NodeCommands`](super::NodeCommands) does by itself.
    Job(Job),
    /// A flush of these databases, atomic with respect to transactions.
    Flush(Databases, Instant),
    /// An exchange of the keys of two databases.
    Swap([Database; 2]),
    /// A blocking pop.
    Wait(WaitQuery),
    /// A wait until enough replicas hold what the client has written.
    AwaitReplicas(ReplicaQuery),
    /// `watch` or MONITOR; `None` if the options are invalid.
    Watch(Option<WatchFilter>),
    /// A subscription to maintenance notifications.
    Maintenance,
    /// A reply, after which the connection moves to this core.
    Move(u32),
    /// The work for a sidecar.
    TakeWork(ringlane_protocol::compact::work::WorkQuery),
    /// A sidecar's declaration of followed prefixes.
    Follow(Vec<u8>),
    /// A sidecar's audit of the cached rows.
    Audit(Vec<u8>),
    /// No reply: the connection closes and the node stops.
    Stop,
}

/// A reply that is streamed, or that waits for another thread.
pub(crate) enum Job {
    /// The topology, for HELLO.
    Topology,
    /// A reply whose bytes are shared with other clients.
    Shared(Arc<[u8]>),
    /// A list of this many items at most.
    ListItems(ItemsQuery, u32),
    /// A list of all connections, in this form.
    ListConnections(ReplyForm),
    /// The result of a walk over these cores.
    Walk(Box<dyn Walk>, Scope),
    /// A sync of the write-ahead log.
    Sync(AwaitedSync),
    /// The outcome of reading the TLS files again.
    Reload(Reload),
    /// A page of the admin port: the head of the request, and its user.
    Page(Box<[u8]>, Option<Arc<[u8]>>),
    /// The outcome of this snapshot.
    Save(SaveTicket),
    /// The other nodes' confirmation of a change.
    Change(AwaitedChange),
    /// The backup that the client has been granted.
    Backup,
    /// The outcome of loading or saving the users file.
    UsersFile(Arc<UsersFileJob>),
    /// A reply after one second, for tests.
    #[cfg(test)]
    Later,
}

/// The sync that a WAITAOF waits for.
pub(crate) struct AwaitedSync {
    pub(super) since: Instant,
    pub(super) timeout: Option<Duration>,
    /// The log position after the client's writes, once their turn has handed them over.
    pub(super) position: Option<u64>,
}

/// A change, and the reply if it succeeds on all nodes.
pub(crate) struct AwaitedChange {
    pub(super) ticket: ChangeTicket,
    pub(super) reply: Vec<u8>,
}

impl CommandPlan {
    /// Plans to send `reply` once the other nodes have the change, or at once without a `ticket`.
    pub(super) fn after_change(ticket: Option<ChangeTicket>, reply: Vec<u8>) -> Self {
        match ticket {
            Some(ticket) => Self::Job(Job::Change(AwaitedChange { ticket, reply })),
            None => Self::Data(reply),
        }
    }

    /// The same, with the reply `OK`.
    pub(super) fn ok_after_change(ticket: Option<ChangeTicket>) -> Self {
        Self::after_change(ticket, encoded(|data| data.word("OK")))
    }

    pub(super) fn walk(walk: impl Walk + 'static, scope: Scope) -> Self {
        Self::Job(Job::Walk(Box::new(walk), scope))
    }

    pub(super) fn data(write: impl FnOnce(&mut DataWriter<'_>)) -> Self {
        Self::Data(encoded(write))
    }

    pub(super) fn ask(gather: Gather, query: CoreQuery) -> Self {
        Self::Ask(gather, vec![query])
    }
}
