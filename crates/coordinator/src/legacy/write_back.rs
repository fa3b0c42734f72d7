//! Holds back the reply to a request that has changed nothing, until every later read will find the
//! records that it has seen. This is the second phase of a read in the ABD register.
//!
//! The newest record of a read quorum may belong to a write that is still in progress, or has
//! failed. So a *commit quorum* (N - R + 1) must hold that record or a newer one, and no lease may
//! serve an older one. Usually the replicas of the read agree, and nothing more is needed. Otherwise
//! they are asked again, and those that are behind get the record.
//!
//! The request executes first. If it waited for the replicas to agree, a key that is written all
//! the time could never be read.
//!
//! A read that asks fewer replicas than a commit quorum, as with R = 1, has no second phase. It would
//! need nodes that its client has chosen not to wait for. A replica that lacks memory counts without
//! the record, or else one dead node would make acknowledged writes unreadable.

use crate::records::Records;
use crate::state::congested::is_long_here;
use crate::state::operation::{Ending, Kind, Operation, Step, Task};
use crate::state::phase::{Phase, Read};
use crate::state::replicas::{Replicas, State};
use crate::{Coordinator, Effects, Turn};
use ringlane_cluster::message::{Entry, ReadOutcome};
use ringlane_cluster_types::identity::NodeKey;
use ringlane_cluster_types::record::Content;
use ringlane_cluster_types::version::Version;
use ringlane_ring::REPLICAS_MAX;

impl Coordinator {
    #[cold]
    pub(crate) fn begin_write_back<S: Records, O: Effects>(
        &mut self,
        operation: &mut Operation,
        turn: &mut Turn<'_, S, O>,
    ) -> Step {
        let task = &mut operation.task;
        let replication = self.settings.copies();
        let needed = replication.commit_quorum();
        if task.asked.kind == Kind::Overwrite
            || replication.reads_for(task.asked.consistency) < needed
        {
            return Step::End(Ending::Executed);
        }
        let Self { read_cache, clock, counters, .. } = self;
        for key in task.keys() {
            if read_cache.has_outdated_lease(key, turn) {
                read_cache.revoke_leases(task.id, key, clock, counters, turn);
            }
        }
        if !task.have_replicas_differed && !self.read_cache.delays_reply(task, turn.now) {
            return Step::End(Ending::Executed);
        }
        if self.operations.holds_too_much(task.asked.origin, task.response.len(), &self.settings) {
            // The next check executes the request again.
            task.response = Vec::new();
            operation.phase = Phase::Waiting;
            return Step::Wait;
        }
        let stamp = self.topology.stamp();
        let known = turn.held_version(task.key.get());
        let (members, repaired) = match &operation.phase {
            Phase::Reading(read) => (read.replicas.members().collect(), read.repaired),
            _ => (self.topology.members(task.asked.point), 0),
        };
        task.begin_round();
        task.transaction.iter_mut().for_each(|it| it.begin_read(stamp, turn));
        operation.phase = Phase::Reading(Read {
            stamp,
            needed,
            known,
            promise: Version::NONE,
            replicas: Replicas::new(&members, self.topology.me, known),
            searches_since: None,
            repaired,
            is_write_back: true,
        });
        // The replica that has been behind may stay so for long.
        self.read(operation, REPLICAS_MAX, turn)
    }

    /// Ends a write-back that has its quorum, unless a lease is still being revoked.
    pub(crate) fn end_write_back<S, O>(&mut self, task: &Task, turn: &Turn<'_, S, O>) -> Step {
        match self.read_cache.delays_reply(task, turn.now) {
            true => Step::Wait,
            false => Step::End(Ending::Executed),
        }
    }

    /// Handles the reply of `node` to the write-back of one key, or its refusal.
    #[cold]
    pub(crate) fn on_write_back_reply<S: Records, O: Effects>(
        &mut self,
        operation: &mut Operation,
        node: NodeKey,
        outcome: &ReadOutcome<'_>,
        turn: &mut Turn<'_, S, O>,
    ) -> Step {
        let mut entries = Vec::new();
        match (*outcome, &mut operation.phase) {
            (ReadOutcome::Record(_) | ReadOutcome::Same | ReadOutcome::Nothing, _) => {}
            (ReadOutcome::Older(known), _) => {
                Entry { key: operation.task.key.get(), known, record: None }.write(&mut entries);
            }
            (_, Phase::Reading(read)) => {
                read.replicas.on_reply(node, State::Unasked);
                return Step::Wait;
            }
            _ => unreachable!("the caller has seen its phase"),
        }
        self.continue_write_back(operation, node, &entries, turn)
    }

    /// Counts `node`, or repairs it. Those of its `entries` that have no record name the keys for which
    /// it holds an older version.
    #[cold]
    pub(crate) fn continue_write_back<S: Records, O: Effects>(
        &mut self,
        operation: &mut Operation,
        node: NodeKey,
        entries: &[u8],
        turn: &mut Turn<'_, S, O>,
    ) -> Step {
        let (task, read) = operation.reading();
        let bit = read.replicas.bit_of(node);
        let was_repaired = read.repaired & bit != 0;
        let mut is_behind = false;
        let mut is_sent = true;
        for Entry { key, known: stored, .. } in
            Entry::all(entries).filter(|entry| entry.record.is_none())
        {
            let seen = match &mut task.transaction {
                Some(transaction) => transaction.state_of(key).map_or(stored, |state| state.known),
                None => read.known,
            };
            let Some(own) = turn.store.read(key, turn.now).filter(|own| own.version >= seen) else {
                // The record has been evicted, flushed or rolled back since.
                return Step::Route;
            };
            // A replica need not keep a deletion of which it has no value.
            let is_deleted = matches!(own.at(turn.now).content, Content::Deleted);
            if was_repaired && stored == Version::NONE && is_deleted {
                continue;
            }
            is_behind = true;
            // A long record may only have been overtaken.
            if !(was_repaired && is_long_here(key, &self.settings, turn)) {
                is_sent &= shared!(self).send_record(node, key, turn);
            }
        }
        if !is_behind {
            read.replicas.on_reply(node, State::Replied(read.known));
            return self.read(operation, 0, turn);
        }
        read.replicas.on_reply(node, State::Unasked);
        if was_repaired || !is_sent {
            // The next check asks again.
            return Step::Wait;
        }
        read.repaired |= bit;
        self.read(operation, REPLICAS_MAX, turn)
    }
}
