//! Hinted handoff: keeps the writes that a replica missed, and delivers them when the replica
//! returns.

use std::time::Duration;

use super::hints::Hints;
use crate::records::Records;
use crate::state::operation::Task;
use crate::state::phase::{Ack, Write};
use crate::state::replicas::State;
use crate::state::topology::Topology;
use crate::state::transaction_keys::Decision;
use crate::{Effects, Shared, Timer, Timers, Turn};
use arrayvec::ArrayVec;
use ringlane_cluster::manager_notice::Replicated;
use ringlane_cluster::message::Message;
use ringlane_cluster_types::identity::NodeKey;
use ringlane_cluster_types::link::Peer;
use ringlane_cluster_types::record::{Content, Record};
use ringlane_cluster_types::settings::HintSettings;
use ringlane_types::key::Key;
use ringlane_types::time::Instant;

/// How often hints are checked for expiry.
const EXPIRE_EVERY: Duration = Duration::from_secs(10);

/// The hints of one core.
#[derive(Debug)]
pub(crate) struct HintedHandoff {
    hints: Hints,
    /// When a write that was coordinated here last missed a replica permanently.
    missed_replica_at: Instant,
}

impl HintedHandoff {
    pub(crate) fn new(settings: HintSettings) -> Self {
        Self { hints: Hints::new(settings), missed_replica_at: Instant::default() }
    }

    /// The hints that have not been delivered.
    pub(crate) fn hints(&self) -> &Hints {
        &self.hints
    }

    /// Keeps the record held here for a replica that could not be reached.
    pub(crate) fn keep_hint<S: Records, O: Effects>(
        &mut self,
        node: NodeKey,
        key: Key<'_>,
        shared: &mut Shared<'_>,
        turn: &mut Turn<'_, S, O>,
    ) {
        // A hint is sent whatever happens to the write meanwhile.
        if let Some(record) = shared.replica.attempts().disclose(key, turn.store, turn.now) {
            let record = shared.legacy.redact(key, record);
            assert!(node != shared.topology.me, "this node has what it writes");
            self.change_hints(turn.now, |hints| hints.keep(node, key, &record, turn.now));
            let wait = match shared.topology.peers.is_present(node) {
                true => Duration::ZERO,
                false => EXPIRE_EVERY,
            };
            shared.timers.bring_forward(Timer::Hints, turn.now.after(wait));
        } else {
            self.missed_replica_at = turn.now;
        }
    }

    /// Like `keep_hint`, for every key that an operation has written.
    pub(crate) fn hint_write<S: Records, O: Effects>(
        &mut self,
        node: NodeKey,
        task: &Task,
        shared: &mut Shared<'_>,
        turn: &mut Turn<'_, S, O>,
    ) {
        // Recovery keeps the hints of an intent that it commits.
        if matches!(task.decision(), Decision::Unneeded | Decision::Committed) {
            task.written_keys().for_each(|key| self.keep_hint(node, key, shared, turn));
        }
    }

    /// Keeps hints for the replicas that refused or missed a guarded write and so still hold an
    /// older record. A hint is delivered without the guard.
    #[inline]
    pub(crate) fn hint_refusers<S: Records, O: Effects>(
        &mut self,
        task: &Task,
        write: &Write,
        shared: &mut Shared<'_>,
        turn: &mut Turn<'_, S, O>,
    ) {
        for replica in write.replicas.iter() {
            if matches!(replica.state, State::Replied(Ack::Conflict | Ack::Unreached)) {
                self.hint_write(replica.node, task, shared, turn);
            }
        }
    }

    /// Handles a write that ends without reaching all of its replicas. The miss is harmless if a
    /// newer write, which its own coordinator tracks, has replaced the record, or if the value
    /// never expires and so leaves no tombstone.
    #[inline]
    pub(crate) fn record_missed_replicas<S: Records, O: Effects>(
        &mut self,
        task: &Task,
        write: &Write,
        shared: &mut Shared<'_>,
        turn: &mut Turn<'_, S, O>,
    ) {
        if write.applied() == write.replicas.len() {
            return;
        }
        let is_harmless = task.written_keys().all(|key| {
            turn.store.read(key, turn.now).is_some_and(|held| {
                held.version > write.version
                    || held.visible(turn.now).is_some_and(|live| live.deadline.is_never())
            })
        });
        for replica in write.replicas.iter().filter(|_| !is_harmless) {
            match replica.state {
                // `Conflict` and `Unreached` already have a hint.
                State::Replied(Ack::Applied | Ack::Conflict | Ack::Unreached) if task.replied => {}
                // The cause may be only a promise, for a write that will never arrive.
                State::Replied(Ack::Superseded) if task.replied => {
                    self.hint_write(replica.node, task, shared, turn)
                }
                _ => self.missed_replica_at = turn.now,
            }
        }
    }

    /// The period in which no write missed a replica without leaving a hint.
    pub(crate) fn replicated(&self, now: Instant) -> Replicated {
        Replicated { since: self.missed_replica_at, until: self.hints.oldest().unwrap_or(now) }
    }

    /// Applies `change` to the hints, and records the time if that drops any.
    fn change_hints(&mut self, now: Instant, change: impl FnOnce(&mut Hints)) {
        let dropped = |hints: &Hints| {
            hints.counters().dropped_for_capacity + hints.counters().dropped_for_age
        };
        let before = dropped(&self.hints);
        change(&mut self.hints);
        if dropped(&self.hints) > before {
            self.missed_replica_at = now;
        }
    }

    /// Delivers the hints of nodes that are back, and drops those that are too old.
    pub(crate) fn tick<S: Records, O: Effects>(
        &mut self,
        topology: &Topology,
        timers: &mut Timers,
        turn: &mut Turn<'_, S, O>,
    ) {
        if !timers.is_due(Timer::Hints, turn.now) {
            return;
        }
        self.change_hints(turn.now, |hints| {
            hints.expire(turn.now, |node| {
                topology.view().is_none_or(|view| view.roster().member(node).is_some())
            });
        });
        let nodes: ArrayVec<NodeKey, 64> = self.hints.nodes().take(64).collect();
        for node in nodes {
            self.hand_over(node, topology, turn);
        }
        let again = self.hints.next_deadline(|node| topology.peers.is_present(node));
        let expire = (!self.hints.is_empty()).then_some(turn.now.after(EXPIRE_EVERY));
        timers.set(Timer::Hints, again.into_iter().chain(expire).min());
    }

    fn hand_over<S: Records, O: Effects>(
        &mut self,
        node: NodeKey,
        topology: &Topology,
        turn: &mut Turn<'_, S, O>,
    ) {
        if !topology.peers.is_present(node) {
            return;
        }
        let Some(facts) = topology.facts(node) else { return };
        let effects = &mut *turn.effects;
        self.hints.hand_over(node, turn.now, |ticket, key, record| {
            let to = Peer { node, core: facts.core_of(topology.placed_as(key)) };
            if let Some(out) = effects.request_buffer(to, record.value_bytes()).open() {
                Message::Merge { ticket, key, record: *record }.write(out);
            }
        });
    }

    /// Handles a replica's confirmation that it holds the hint `ticket`, or a newer record.
    pub(crate) fn on_merged<S: Records, O: Effects>(
        &mut self,
        from: Peer,
        ticket: u64,
        topology: &Topology,
        turn: &mut Turn<'_, S, O>,
    ) {
        if self.hints.confirmed(from.node, ticket) {
            self.hand_over(from.node, topology, turn);
        }
    }
}

/// Whether a strict cluster ignores a hint because its sender is no longer a replica of the key.
///
/// Range transfers have carried the sender's acknowledged writes. An unconfirmed write may have
/// been promised by the sender alone, and would overwrite what the present replicas have computed
/// without it. A deletion is always delivered, since its tombstone may expire afterwards.
pub(crate) fn is_outdated_hint(
    from: Peer,
    key: Key<'_>,
    record: &Record<'_>,

    topology: &Topology,
) -> bool {
    let Some(view) = topology.view().filter(|_| topology.mode.relies_on_quorums()) else {
        return false;
    };
    let sender = view.roster().member(from.node).filter(|member| !member.is_replaced());
    !matches!(record.content, Content::Deleted)
        && sender.is_some_and(|sender| !view.holds(sender.key, sender.boot, topology.point_of(key)))
}
