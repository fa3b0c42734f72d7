//! The coordinator state that a core's background tasks share with its operations.
//!
//! Range transfers and anti-entropy own their progress. They borrow all other state for one call at
//! a time, as [`Shared`].

use super::super::identity::NodeKey;
use super::super::link::Peer;
use super::super::message::Message;
use super::super::record::Record;
use super::super::store::{Merged, ReplicaStore};
use super::super::version::{Version, VersionClock};
use super::catch_up_queue::{CatchUpTarget, CatchUps};
use super::evidence::Evidence;
use super::intents::Intents;
use super::topology::Topology;
use super::unconfirmed_writes::UnconfirmedWrites;
use super::{CoordinatorCounters, CoordinatorSettings, Effects, Timer, Timers, Turn};
use ringlane_ring::Point;
use ringlane_types::hash::KeyHash;
use ringlane_types::key::Key;
use ringlane_types::time::Instant;

/// The parts of a coordinator that several of its duties use.
pub(super) struct Shared<'c> {
    pub settings: &'c CoordinatorSettings,
    pub topology: &'c mut Topology,
    pub attempts: &'c mut UnconfirmedWrites,
    pub intents: &'c mut Intents,
    pub evidence: &'c mut Evidence,
    pub catch_ups: &'c mut CatchUps,
    pub clock: &'c mut VersionClock,
    pub timers: &'c mut Timers,
    pub counters: &'c mut CoordinatorCounters,
}

impl Shared<'_> {
    /// Sends the record held here for the receiver to merge.
    pub(super) fn send_record<S: ReplicaStore, O: Effects>(
        &mut self,
        node: NodeKey,
        key: Key<'_>,
        turn: &mut Turn<'_, S, O>,
    ) -> bool {
        let to = self.topology.peer(node, key);
        let record = self.attempts.disclose(key, turn.store, turn.now);
        let (Some(to), Some(record)) = (to, record) else { return false };
        let record = self.intents.redact(key, record);
        let Some(out) = turn.effects.request_buffer(to, record.value_bytes()).open() else {
            return false;
        };
        Message::Merge { ticket: 0, key, record }.write(out);
        true
    }

    /// Merges another node's record, or starts a catch-up from `lead` if the record is a large
    /// collection or has to wait for an intent's decision. Returns `None` if the version is too far
    /// ahead of this node's clock; the sender may send the record again.
    pub(super) fn merge<S: ReplicaStore, O: Effects>(
        &mut self,
        key: Key<'_>,
        record: &Record<'_>,
        lead: CatchUpTarget,
        turn: &mut Turn<'_, S, O>,
    ) -> Option<Merged> {
        self.clock.observe(record.version, turn.now).ok()?;
        let merged = match self.would_bury_intent(lead.source, (key, record.version), turn) {
            true => Merged::Behind,
            false => turn.store.merge(key, record, turn.now),
        };
        if merged == Merged::Behind {
            self.catch_up(key, lead, turn.now);
        }
        Some(merged)
    }

    /// Whether a record of `from` must wait, because it would replace an undecided record that the
    /// sender may never have seen. If the sender then lost its data, no report could establish
    /// whether the record builds on the intent. `base` is the base of a guarded write, or else the
    /// record's own version.
    pub(super) fn would_bury_intent<S: ReplicaStore, O>(
        &mut self,
        from: Peer,
        (key, base): (Key<'_>, Version),
        turn: &mut Turn<'_, S, O>,
    ) -> bool {
        if self.intents.is_empty() {
            return false;
        }
        let point = self.settings.ring_hash.point_of(self.topology.placed_as(key));
        let held = turn.held_version(key);
        if self.intents.get_mut(point, held).is_none_or(|it| it.coordinator == from.node) {
            return false;
        }
        if base == held {
            let hash = KeyHash::of_key(key, &self.settings.hash_secret);
            self.evidence.record(hash, held, Some(from.node));
        } else if base > held {
            self.doubt(point);
        }
        base > held
    }

    /// Starts recovery of the tag at `point` with the next tick.
    pub(super) fn doubt(&mut self, point: Point) {
        if let Some(tag) = self.intents.tag_mut(point).filter(|tag| !tag.is_in_doubt) {
            tag.is_in_doubt = true;
            self.timers.bring_forward(Timer::Recovery, Instant::default());
        }
    }

    /// Has a newer version of a key fetched.
    #[cold]
    pub(super) fn catch_up(&mut self, key: Key<'_>, lead: CatchUpTarget, now: Instant) {
        self.catch_ups.follow(key, lead, now);
        self.timers.bring_forward(Timer::CatchUps, now);
    }
}
