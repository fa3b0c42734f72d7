//! What a replica needs from its node: links, the store, and a way to reach the roster.

use bytes::Bytes;

use super::message::Message;
use super::progress::Progress;
use ringlane_cluster_types::position::Position;
use ringlane_cluster_types::term::NodeId;

/// A change of the replica's store. Every record enters a follower as [`Change::Apply`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change<'r> {
    /// Records that the leader's store has produced. They only need to be persisted.
    Executed(&'r [u8]),
    /// Records of another node, to apply as one unit. During a copy, which the progress shows, a
    /// delta may meet a key that lacks its base, and must then leave no key that the source lacks.
    /// All other records apply exactly.
    Apply(&'r [u8]),
    /// Removes these keys, from [`Effects::add_keys`], before they are copied.
    Remove(&'r [u8]),
    /// Removes all data of the group.
    Clear,
    /// Removes all data, because the node is no longer a member. No copy follows.
    Discard,
}

/// A change did not fit. The store may have applied a part of it, but persists none, and takes no
/// snapshot until it holds a position again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NotStored;

/// Names a part of a copy.
#[derive(Clone, Copy, Debug)]
pub struct PartQuery<'k> {
    /// The node that gets the copy.
    pub subscriber: NodeId,
    /// Its session.
    pub session: u64,
    /// The keys to copy; `None` for all.
    pub keys: Option<&'k [u8]>,
    /// Where the part begins. The first cursor is 0.
    pub cursor: u64,
}

/// The result of reading a part of a copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PartOutcome {
    /// The part is not ready. [`Replica::on_capacity`](super::Replica::on_capacity) asks again.
    Pending,
    /// The next part begins at this cursor.
    More(u64),
    /// The next part continues the last key of this one, as of the same entry. The cursor stays.
    AmidKey,
    /// No part follows.
    Last,
}

/// Something that the roster or the operator must know. Each is reported once, so the caller repeats
/// its request to the roster until the term has changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event {
    /// The group has no leader until the roster begins another term, best with this leader. If that
    /// is only a former member, the change of members has to be taken back first.
    NeedsTerm {
        /// The number of the term that has no leader.
        term: u64,
        /// The node that has the most advanced log.
        leader: NodeId,
    },
    /// W members have the log of this term. If it is still the latest, the roster may settle it.
    CanSettle {
        /// The term's number.
        term: u64,
    },
    /// Too many replicas have lost data. The group continues with the most advanced log that is
    /// left, which may lack acknowledged writes. The caller records this before its next change.
    DataLost {
        /// The fallback from which the group begins again, if it does.
        fallback: Option<Position>,
    },
    /// This replica could not store a change. It acknowledges nothing until
    /// [`Replica::catch_up`](super::Replica::catch_up) has succeeded.
    StoreFailed,
}

/// The side effects of a [`Replica`](super::Replica), which its caller implements.
pub trait Effects {
    /// Sends a message. A link keeps the order of its messages. It may lose some, if
    /// [`Replica::on_link`](super::Replica::on_link) is called at both ends before the next one arrives.
    fn send(&mut self, to: NodeId, message: &Message<'_>);

    /// Sends an entry or a part. A link may share its `records` instead of copying them.
    fn send_records(&mut self, to: NodeId, message: &Message<'_>, _records: &Bytes) {
        self.send(to, message);
    }

    /// Whether there is a link to `node`. A node that is silent for long must lose its link.
    fn is_linked(&self, node: NodeId) -> bool;

    /// Whether the link to `to` takes more records now. If not,
    /// [`Replica::on_capacity`](super::Replica::on_capacity) is called when it does.
    fn has_capacity(&mut self, to: NodeId) -> bool;

    /// Changes the store, and persists `progress` with the change. Once both are as durable as the
    /// settings demand, [`Replica::on_stored`](super::Replica::on_stored) is called.
    ///
    /// # Errors
    /// Only if the records of [`Change::Apply`] do not fit. A node whose disk fails stops.
    fn store(&mut self, change: Change<'_>, progress: Progress) -> Result<(), NotStored>;

    /// Appends the keys that `records` change to `keys`, in an encoding of the store's choice.
    /// Returns false if they change more than single keys, as a flush does.
    fn add_keys(&mut self, records: &[u8], keys: &mut Vec<u8>) -> bool;

    /// Appends records with the current state of some of the query's keys to `part`.
    ///
    /// A part shows its keys as of the last entry. The parts together include every key that exists
    /// throughout, and each named key even if it is missing.
    fn read_part(&mut self, query: PartQuery<'_>, part: &mut Vec<u8>) -> PartOutcome;

    /// Reports an event.
    fn report(&mut self, event: Event);
}
