//! With several groups, accepts the writes with the consistency `one` while their group has no write quorum.
//!
//! No log can take such a write, and a replica must equal its log. So the first reachable member keeps the resulting record
//! beside its shard, like a hint, and offers it to the leader once a quorum is back. The newer version wins there. Until then,
//! only the reads that accept a stale value see it. With `--fsync always`, the member stores the record before it replies.

use std::time::Duration;

use super::provisional_records::{ProvisionalChange, is_provisional};
use crate::reads::stale::accepts_stale;
use crate::records::Records;
use crate::state::leading::Waiter;
use crate::state::operation::{Ending, Kind, Operation, Origin, Step, Task, is_plain_delete};
use crate::state::phase::{Commit, Phase};
use crate::{CHECK_EVERY, Coordinator, Effects, Members, NotStored, Timer, Turn};
use ringlane_cluster::message::{Message, OperationId, read_record};
use ringlane_cluster_types::link::Peer;
use ringlane_cluster_types::record::{Record, RecordBuf};
use ringlane_cluster_types::version::Version;
use ringlane_ring::Point;
use ringlane_types::key::Key;
use ringlane_types::request::Consistency;
use ringlane_types::time::Instant;
use ringlane_types::wire::Reader;
use ringlane_types::{MemoryPressure, codec};

/// How long a deletion waits for the delivery of its key, which a full cluster refuses.
const DELIVERY_PATIENCE: Duration = Duration::from_millis(500);
/// Stands for a change that no operation waits for.
const NO_OPERATION: OperationId = OperationId(u64::MAX);

impl Coordinator {
    /// Whether the group of `point` is known to be unable to commit a write of this node.
    pub(super) fn lacks_write_quorum(&self, point: Point) -> bool {
        self.view().is_some_and(|view| view.group_at(point).is_some())
            && (self.topology.minority.write_refusal.is_some()
                || self.topology.present_in_group(point).len()
                    < self.settings.quorums().write_quorum().into())
    }

    /// The number of acknowledged writes that only this core holds.
    #[inline]
    pub fn provisional_writes(&self) -> usize {
        self.provisional.len()
    }

    /// Routes an operation that concerns a provisional record. `None` for any other.
    #[cold]
    pub(crate) fn route_provisional<S: Records, O: Effects>(
        &mut self,
        operation: &mut Operation,
        turn: &mut Turn<'_, S, O>,
    ) -> Option<Step> {
        let task = &mut operation.task;
        let point = task.asked.point;
        let is_read = task.is_read_only();
        if is_read
            && (task.asked.consistency != Consistency::One || !accepts_stale(task, &self.settings))
        {
            return None;
        } else if is_read && self.provisional.ticket_of(task.key.get()).is_some() {
            return Some(self.read_any_replica(operation, turn));
        } else if !self.lacks_write_quorum(point) {
            // A write must not overtake the earlier ones.
            let tickets =
                Vec::from_iter(task.keys().filter_map(|key| self.provisional.ticket_of(key)));
            tickets.iter().for_each(|ticket| self.offer_provisional(*ticket, turn));
            let waited = turn.now.since(task.asked.until.before(self.settings.retention.operation));
            let passes = waited >= DELIVERY_PATIENCE && is_plain_delete(task);
            return (!tickets.is_empty() && !passes).then_some(Step::Wait);
        }
        let members = self.topology.present_in_group(point);
        let can_hold = |node| match node == self.topology.me {
            true => self.topology.leading.readable.find(point).is_some(),
            false => {
                task.declined_by != Some(node)
                    && !self.topology.is_stalled(node, task.key.get(), turn.now)
            }
        };
        let is_local = matches!(task.asked.origin, Origin::Client(_));
        let holder = *members
            .iter()
            .find(|(node, _)| (is_local || *node == self.topology.me) && can_hold(*node))?;
        if !is_read && !self.may_be_provisional(task, members.len()) {
            None
        } else if task.chain.predecessor.is_some() {
            Some(Step::Wait)
        } else if holder.0 != self.topology.me {
            task.reads_any_replica = true;
            task.dispatch = None;
            Some(self.forward(operation, &Members::from_iter([holder]), turn))
        } else if is_read {
            Some(self.read_any_replica(operation, turn))
        } else {
            self.write_provisional(operation, turn)
        }
    }

    /// Whether a write can do without the log, if this many members are `present`.
    fn may_be_provisional(&self, task: &Task, present: usize) -> bool {
        // A node that has sent a write to a leader repeats it if the log lacks it.
        let could_run_twice = task.is_repeated()
            || task.dispatch.is_some() && matches!(task.asked.origin, Origin::Node(..));
        // Unless all members have each commit, the holder could compute from an outdated value.
        let quorums = self.settings.quorums();
        let knows_value =
            quorums.write_quorum() == quorums.replicas() && present >= quorums.read_quorum().into();
        task.asked.consistency == Consistency::One
            && task.transaction.is_none()
            && !could_run_twice
            && (task.asked.kind == Kind::Overwrite || knows_value)
    }

    /// `None` if the store cannot execute the write without changing its own keys.
    fn write_provisional<S: Records, O: Effects>(
        &mut self,
        operation: &mut Operation,
        turn: &mut Turn<'_, S, O>,
    ) -> Option<Step> {
        let task = &mut operation.task;
        let key = task.key.get();
        let point = task.asked.point;
        let mut request = codec::decode_request(&task.request).expect("checked at first");
        request.hash = self.settings.hash(key);
        self.clock.pass(turn.held_version(key));
        let version = self.clock.next(turn.now);
        let mut record = self.provisional.record_of(key).cloned().unwrap_or_default();
        task.response.clear();
        if self.tag_lock.holds(point)
            || !turn.store.execute_detached(
                &request,
                version,
                &mut record,
                turn.now,
                &mut task.response,
            )
        {
            return None;
        }
        if record.version() == version {
            self.provisional.keep(key, point, record).then_some(())?;
            task.version = version;
            self.timers.bring_forward(Timer::Provisional, turn.now.after(CHECK_EVERY));
            turn.effects.invalidate(Some(key));
            turn.effects.report_not_stored(NotStored::Provisional);
            if self.settings.syncs_every_write {
                task.begin_round();
                self.provisional.store(task.key.get(), task.round_id());
                operation.phase = Phase::Committing(Commit::Disk);
                return Some(Step::Wait);
            }
        }
        Some(Step::End(Ending::Executed))
    }

    /// Takes the changes that the node has to store. Each new record needs a call of [`Self::on_provisional_stored`].
    #[inline]
    pub fn take_provisional_changes(&mut self) -> impl Iterator<Item = ProvisionalChange> {
        self.provisional.take_changes()
    }

    /// Replies to the write whose record the disk has.
    pub fn on_provisional_stored<S: Records, O: Effects>(
        &mut self,
        id: OperationId,
        turn: &mut Turn<'_, S, O>,
    ) {
        self.resume_commit(id, turn, |_, _, _| Step::End(Ending::Executed));
        self.begin_queued(turn);
    }

    /// Takes a record that an earlier process has stored for `key`.
    pub fn restore_provisional(&mut self, key: Key<'_>, record: &[u8]) {
        if let Ok(record) = read_record(&mut Reader::new(record)) {
            self.clock.pass(record.version);
            self.provisional.restore(key, self.point_of(key), RecordBuf::copied(&record));
            self.timers.bring_forward(Timer::Provisional, Instant::default());
        }
    }

    /// Offers the next records to their leaders, if that is due.
    pub(crate) fn deliver_provisional<S: Records, O: Effects>(
        &mut self,
        turn: &mut Turn<'_, S, O>,
    ) {
        if self.timers.is_due(Timer::Provisional, turn.now) {
            self.provisional
                .next_tickets()
                .into_iter()
                .for_each(|ticket| self.offer_provisional(ticket, turn));
            self.timers.set(
                Timer::Provisional,
                (!self.provisional.is_empty()).then(|| turn.now.after(CHECK_EVERY)),
            );
        }
    }

    fn offer_provisional<S: Records, O: Effects>(
        &mut self,
        ticket: u64,
        turn: &mut Turn<'_, S, O>,
    ) {
        let Some(held) = self
            .provisional
            .due(ticket, turn.now)
            .filter(|held| !self.lacks_write_quorum(held.point))
        else {
            return;
        };
        let Some(&(leader, _)) = self.topology.members(held.point).first() else { return };
        if leader == self.topology.me {
            let key = held.key.clone();
            let record = RecordBuf::clone(&held.record);
            self.adopt_provisional(
                Peer { node: leader, core: self.settings.core },
                ticket,
                key.get(),
                &record.get(),
                turn,
            );
        } else if let Some(to) = self.topology.peer(leader, held.key.get())
            && let Some(out) = turn.effects.request_buffer(to, held.record.value_bytes()).open()
        {
            Message::Merge { ticket, key: held.key.get(), record: held.record.get() }.write(out);
        }
        self.provisional.on_offered(ticket, turn.now);
    }

    /// Handles a message about records. Those of coordinators are obsolete.
    #[cold]
    pub(crate) fn provisional_message<S: Records, O: Effects>(
        &mut self,
        from: Peer,
        bytes: &[u8],
        turn: &mut Turn<'_, S, O>,
    ) {
        match Message::read(bytes) {
            Ok(Message::Merge { ticket, key, record })
                if is_provisional(ticket) && !record.is_collection() =>
            {
                self.adopt_provisional(from, ticket, key, &record, turn);
            }
            Ok(Message::Read { key, .. }) if self.mode().routes_by_group() => {
                self.on_read_reported(key, turn);
            }
            Ok(Message::Merged { ticket }) => self.provisional.confirm(ticket),
            _ => {}
        }
    }

    /// Logs a record unless the key has a newer one, if this leader can do so now. Otherwise its `holder` offers it again.
    fn adopt_provisional<S: Records, O: Effects>(
        &mut self,
        holder: Peer,
        ticket: u64,
        key: Key<'_>,
        record: &Record<'_>,
        turn: &mut Turn<'_, S, O>,
    ) {
        let point = self.point_of(key);
        let quorums = self.topology.leading.at(point).and_then(|group| group.quorums);
        let pressure = self
            .replica
            .pressure_on(key, &self.topology, turn.now)
            .max(turn.store.memory_pressure());
        let fits = turn.store.evicts_any_key()
            || pressure == MemoryPressure::Normal && turn.store.has_space_for(record.value_bytes());
        let held = turn.held_version(key);
        if quorums.is_some() {
            // A deletion can pass a record that has to wait.
            turn.store.bury_missing_keys();
        }
        if quorums.is_none_or(|quorums| quorums.storing < quorums.replication.write_quorum())
            || self.tag_lock.is_active()
            || self.barriers.pauses_requests(turn.now)
            || turn.store.is_busy(key)
            || !fits && held < record.version && record.visible(turn.now).is_some()
            || self.clock.observe(record.version, turn.now).is_err()
        {
            return;
        }
        // The tombstone of a later deletion may have expired.
        let horizon =
            turn.now.before(self.settings.retention.hint).max(turn.store.tombstone_horizon());
        if held == Version::NONE && record.version.instant() < horizon {
            turn.effects.report_not_stored(NotStored::Outdated);
        } else {
            let merged = turn.store.merge(key, record, turn.now);
            turn.report_if_refused(merged);
            self.read_cache.revoke_leases(
                NO_OPERATION,
                key,
                &mut self.clock,
                &mut self.counters,
                turn,
            );
        }
        self.topology
            .leading
            .at_mut(point)
            .push(Some(point), Waiter::Provisional { holder, ticket });
    }

    /// Lets a `holder` drop the record that the log has committed.
    pub(crate) fn confirm_provisional(
        &mut self,
        holder: Peer,
        ticket: u64,
        effects: &mut impl Effects,
    ) {
        if holder.node == self.topology.me {
            self.provisional.confirm(ticket);
        } else if let Some(out) = effects.buffer_for(holder) {
            Message::Merged { ticket }.write(out);
        }
    }
}
