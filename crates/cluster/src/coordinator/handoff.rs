//! Hinted handoff: keeps the writes that a replica missed, and delivers them when the replica
//! returns.

use std::time::Duration;

use arrayvec::ArrayVec;

use super::super::identity::NodeKey;
use super::super::link::Peer;
use super::super::message::Message;
use super::super::record::{Content, Record};
use super::super::store::ReplicaStore;
use super::operation::Task;
use super::transaction_keys::Decision;
use super::{Coordinator, Effects, Timer, Turn};
use ringlane_types::key::Key;

/// How often hints are looked through for those that are too old.
const EXPIRE_EVERY: Duration = Duration::from_secs(10);

impl Coordinator {
    /// Keeps the record held here for a replica that could not be reached.
    pub(super) fn keep_hint<S: ReplicaStore, O: Effects>(
        &mut self,
        node: NodeKey,
        key: Key<'_>,
        turn: &mut Turn<'_, S, O>,
    ) {
        // A hint is sent whatever happens to the write meanwhile.
        if let Some(record) = self.attempts.disclose(key, turn.store, turn.now) {
            let record = self.intents.redact(key, record);
            assert!(node != self.topology.me, "this node has what it writes");
            self.change_hints(turn.now, |hints, _| hints.keep(node, key, &record, turn.now));
            let wait = match self.topology.peers.is_present(node) {
                true => Duration::ZERO,
                false => EXPIRE_EVERY,
            };
            self.timers.bring_forward(Timer::Hints, turn.now.after(wait));
        } else {
            self.missed_replica_at = turn.now;
        }
    }

    /// The same for all that an operation has written.
    pub(super) fn hint_write<S: ReplicaStore, O: Effects>(
        &mut self,
        node: NodeKey,
        task: &Task,
        turn: &mut Turn<'_, S, O>,
    ) {
        // Recovery keeps the hints of an intent that it commits.
        if matches!(task.decision(), Decision::Unneeded | Decision::Committed) {
            task.written_keys().for_each(|key| self.keep_hint(node, key, turn));
        }
    }

    /// Delivers the hints of nodes that are back, and drops those that are too old.
    pub(super) fn hand_over_hints<S: ReplicaStore, O: Effects>(
        &mut self,
        turn: &mut Turn<'_, S, O>,
    ) {
        if !self.timers.is_due(Timer::Hints, turn.now) {
            return;
        }
        self.change_hints(turn.now, |hints, topology| {
            hints.expire(turn.now, |node| {
                topology.view().is_none_or(|view| view.roster().member(node).is_some())
            });
        });
        let nodes: ArrayVec<NodeKey, 64> = self.hints.nodes().take(64).collect();
        for node in nodes {
            self.hand_over(node, turn);
        }
        let again = self.hints.next_deadline(|node| self.topology.peers.is_present(node));
        let expire = (!self.hints.is_empty()).then_some(turn.now.after(EXPIRE_EVERY));
        self.timers.set(Timer::Hints, again.into_iter().chain(expire).min());
    }

    fn hand_over<S: ReplicaStore, O: Effects>(&mut self, node: NodeKey, turn: &mut Turn<'_, S, O>) {
        if !self.topology.peers.is_present(node) {
            return;
        }
        let Some(facts) = self.topology.facts(node) else { return };
        let effects = &mut *turn.effects;
        self.hints.hand_over(node, turn.now, |ticket, key, record| {
            let to = Peer { node, core: facts.core_of(self.topology.placed_as(key)) };
            if let Some(out) = effects.request_buffer(to, record.value_bytes()).open() {
                Message::Merge { ticket, key, record: *record }.write(out);
            }
        });
    }

    /// Whether a strict cluster ignores a hint because its sender is no longer a replica of the key.
    ///
    /// Range transfers have carried the sender's acknowledged writes. An unconfirmed write may have
    /// been promised by the sender alone, and would overwrite what the present replicas have computed
    /// without it. A deletion is always delivered, since its tombstone may expire afterwards.
    pub(super) fn is_outdated_hint(&self, from: Peer, key: Key<'_>, record: &Record<'_>) -> bool {
        let Some(view) = self.view().filter(|_| self.settings.replication.is_strict()) else {
            return false;
        };
        let sender = view.roster().member(from.node).filter(|member| !member.is_replaced());
        !matches!(record.content, Content::Deleted)
            && sender.is_some_and(|it| !view.holds(it.key, it.boot, self.point_of(key)))
    }

    /// A replica has stored what it was sent under `ticket`, or holds something newer.
    pub(super) fn merged<S: ReplicaStore, O: Effects>(
        &mut self,
        from: Peer,
        ticket: u64,
        turn: &mut Turn<'_, S, O>,
    ) {
        self.confirm_synced_record(from, ticket, turn.now);
        if self.hints.confirmed(from.node, ticket) {
            self.hand_over(from.node, turn);
        }
    }
}
