//! The source's side of a session: sends one subscriber the log, and a copy of the store if it needs one.
//!
//! A part of a copy is read only when all entries so far have been sent, so the subscriber gets
//! parts and entries in the order of their time. The store keeps changing meanwhile, and no entry
//! has to be kept for the length of the copy. Entries wait only while one key takes several parts.
//!
//! Rejected alternative: a snapshot that the log follows. The backlog would have to hold all
//! writes during the transfer.

use bytes::Bytes;

use super::backlog::{Backlog, Demand};
use super::effects::{Effects, PartOutcome, PartQuery};
use super::message::{Body, CopyScope, Message};
use ringlane_cluster_types::position::Position;
use ringlane_cluster_types::term::NodeId;

/// A request for a replica's log.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Subscription<'k> {
    pub(crate) subscriber: NodeId,
    pub(crate) term: u64,
    pub(crate) session: u64,
    pub(crate) held: Option<Position>,
    pub(crate) from: Option<Position>,
    pub(crate) keys: &'k [u8],
}

/// A session at its source.
#[derive(Debug)]
pub(crate) struct Feed {
    subscriber: NodeId,
    term: u64,
    session: u64,
    held: Option<Position>,
    from: Option<Position>,
    keys: Vec<u8>,
    stage: FeedStage,
    copy: CopyScope,
    /// The index at which the log ended when the session began.
    begun_at: u64,
    /// The index of the last entry that the subscriber has, or has been sent.
    sent: u64,
    /// The bytes of the parts since the subscriber last had all entries and whole keys, and its link
    /// had capacity.
    awaited_bytes: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum FeedStage {
    Waiting,
    Copying { cursor: u64, number: u64, is_amid_key: bool },
    Following,
}

/// The subscriber needs an entry that the backlog has dropped.
#[derive(Debug)]
pub(crate) struct FellBehind;

impl Feed {
    /// A feed that waits for [`Self::start`]. If the subscriber has entries that this log lacks,
    /// returns the position to which it has to rewind instead.
    pub(crate) fn new(asked: Subscription<'_>, backlog: &Backlog) -> Result<Self, Position> {
        let Subscription { subscriber, term, session, held, from, keys } = asked;
        if let Some(shared) = from.and_then(|from| backlog.last_within(from))
            && Some(shared) != from
        {
            return Err(shared);
        }

        Ok(Self {
            subscriber,
            term,
            session,
            held,
            from,
            keys: keys.to_vec(),
            stage: FeedStage::Waiting,
            copy: CopyScope::Nothing,
            begun_at: 0,
            sent: 0,
            awaited_bytes: 0,
        })
    }

    pub(crate) fn session(&self) -> u64 {
        self.session
    }

    /// The position of the subscriber's data when it subscribed.
    pub(crate) fn held(&self) -> Option<Position> {
        self.held
    }

    /// Whether the subscriber has been sent all of the log up to `index`.
    pub(crate) fn has_sent(&self, index: u64) -> bool {
        self.stage == FeedStage::Following && self.sent >= index
    }

    /// The index of the last entry that the subscriber has been sent, if it has or gets all keys up to that.
    pub(crate) fn followed(&self) -> Option<u64> {
        (self.stage == FeedStage::Following).then_some(self.sent)
    }

    pub(crate) fn demand(&self) -> Option<Demand> {
        (!self.is_waiting())
            .then_some(Demand { sent: self.sent, awaited_bytes: self.awaited_bytes })
    }

    pub(crate) fn is_copying(&self) -> bool {
        matches!(self.stage, FeedStage::Copying { .. })
    }

    pub(crate) fn is_waiting(&self) -> bool {
        self.stage == FeedStage::Waiting
    }

    /// Whether the session has begun with a copy, for which the subscriber has given up its data.
    pub(crate) fn is_copy(&self) -> bool {
        self.copy != CopyScope::Nothing
    }

    /// Whether a subscriber that has acknowledged the index `stored` has yet to complete its copy.
    pub(crate) fn lacks_data(&self, stored: u64) -> bool {
        self.is_copying() || self.is_copy() && stored < self.begun_at
    }

    /// What the subscriber would have to copy if the session began now.
    pub(crate) fn needs(&self, backlog: &Backlog) -> CopyScope {
        match self.from.filter(|from| backlog.last_within(*from) == Some(*from)) {
            None => CopyScope::All,
            from if from == self.held => CopyScope::Nothing,
            _ => CopyScope::Keys,
        }
    }

    /// Accepts the subscription.
    pub(crate) fn start(&mut self, backlog: &Backlog, effects: &mut impl Effects) {
        assert!(self.is_waiting(), "OneSource: a session begins once");
        let end = backlog.end();
        let copy = self.needs(backlog);
        self.sent = self.from.filter(|_| copy != CopyScope::All).unwrap_or(end).index;
        self.copy = copy;
        self.begun_at = end.index;
        self.stage = if self.is_copy() {
            FeedStage::Copying { cursor: 0, number: 0, is_amid_key: false }
        } else {
            FeedStage::Following
        };
        let body = Body::Accept { session: self.session, end, copy };
        effects.send(self.subscriber, &Message { term: self.term, body });
    }

    /// Sends entries and parts while the link has capacity.
    pub(crate) fn pump(
        &mut self,
        backlog: &Backlog,
        effects: &mut impl Effects,
    ) -> Result<(), FellBehind> {
        let session = self.session;
        while !self.is_waiting() {
            let is_current = self.sent == backlog.end().index;
            let is_amid_key = matches!(self.stage, FeedStage::Copying { is_amid_key: true, .. });
            if is_current
                && !is_amid_key
                && self.awaited_bytes > 0
                && effects.has_capacity(self.subscriber)
            {
                self.awaited_bytes = 0;
            }
            let next = (!is_current).then(|| backlog.get(self.sent + 1).ok_or(FellBehind));
            match (next.transpose()?, self.stage) {
                (None, FeedStage::Following) => break,
                _ if !effects.has_capacity(self.subscriber) => break,
                (None, FeedStage::Copying { cursor, number, .. })
                | (_, FeedStage::Copying { cursor, number, is_amid_key: true }) => {
                    if !self.send_part(cursor, number, effects) {
                        break;
                    }
                }
                (Some((position, records)), _) => {
                    self.send(Body::Entry { session, position, records }, records, effects);
                    self.sent = position.index;
                }
                (None, FeedStage::Waiting) => unreachable!("the session has begun"),
            }
        }
        Ok(())
    }

    /// False if the part is not ready.
    fn send_part(&mut self, cursor: u64, number: u64, effects: &mut impl Effects) -> bool {
        let keys = (self.copy == CopyScope::Keys).then_some(&*self.keys);
        let mut part = Vec::new();
        let Self { subscriber, session, sent: index, .. } = *self;
        self.stage =
            match effects.read_part(PartQuery { subscriber, session, keys, cursor }, &mut part) {
                PartOutcome::Pending => return false,
                PartOutcome::More(cursor) => {
                    FeedStage::Copying { cursor, number: number + 1, is_amid_key: false }
                }
                PartOutcome::AmidKey => {
                    FeedStage::Copying { cursor, number: number + 1, is_amid_key: true }
                }
                PartOutcome::Last => FeedStage::Following,
            };
        let is_last = self.stage == FeedStage::Following;
        let records = &Bytes::from(part);
        self.awaited_bytes += records.len() as u64;
        self.send(Body::Part { session, number, index, is_last, records }, records, effects);
        true
    }

    fn send(&self, body: Body<'_>, records: &Bytes, effects: &mut impl Effects) {
        effects.send_records(self.subscriber, &Message { term: self.term, body }, records);
    }
}
