//! Fetches a key on demand from its former replicas while rebalancing is still copying the key's
//! ring range.
//!
//! A node that became a replica in a new view (the agreed membership and its ring) serves a key
//! only after it has copied the key from enough of the key's holders in the previous view. Those
//! holders reply only once they are in the new view, so no quorum of the old view can act unnoticed
//! by the new view. Fetched keys are remembered, so that a busy key is not fetched for every
//! request.
//!
//! A cluster without strict quorums (W + R > N) favours availability: it does not wait for
//! unreachable former holders, and serves local records without a fetch, unless nodes are
//! exchanging data persisted before a restart.

use crate::records::Records;
use crate::state::congested::Sent;
use crate::state::operation::{Operation, Origin, Step, Task};
use crate::state::phase::{Fetch, Phase};
use crate::state::replicas::{Replica, State};
use crate::{Coordinator, Effects, Turn};
use ringlane_cluster::message::Message;
use ringlane_cluster::view::Source;
use ringlane_cluster_types::link::Peer;
use ringlane_cluster_types::version::Version;
use ringlane_types::key::Key;
use ringlane_types::time::Instant;

/// Maximum number of a transaction's keys whose fetch starts at each check.
const FETCHED_AHEAD_MAX: usize = 64;

impl Coordinator {
    /// Whether the operation's key has to be fetched before this core may act on it.
    pub(crate) fn must_fetch<S: Records, O: Effects>(
        &mut self,
        task: &Task,
        turn: &mut Turn<'_, S, O>,
    ) -> bool {
        // A node that fetches from us asks about the time before its own view.
        let before = match task.asked.origin {
            Origin::Message(_) => match Message::read(&task.request) {
                Ok(Message::Fetch { epoch, .. }) => epoch,
                _ => u64::MAX,
            },
            _ => u64::MAX,
        };
        let point = task.asked.point;
        let after = task.fetched_epoch;
        let Self { transfers, topology, .. } = self;
        topology.pending_transfer(point, after).is_some()
            && task
                .keys()
                .any(|key| transfers.must_fetch_key(key, point, after..before, topology, turn))
    }

    /// Starts to fetch those `keys` of a transaction that are not complete here. Returns whether
    /// there are any, in which case the transaction must be retried later.
    pub(crate) fn fetch_ahead<'k, S: Records, O: Effects>(
        &mut self,
        keys: impl Iterator<Item = Key<'k>>,
        turn: &mut Turn<'_, S, O>,
    ) -> bool {
        let mut keys = keys.peekable();
        let Some(point) = keys.peek().map(|key| self.point_of(*key)) else { return false };
        let Self { transfers, topology, .. } = self;
        let lacking =
            keys.filter(|key| transfers.must_fetch_key(*key, point, 0..u64::MAX, topology, turn));
        let lacking = Vec::from_iter(lacking.take(FETCHED_AHEAD_MAX));
        let here = Peer { node: self.topology.me, core: self.settings.core };
        for key in &lacking {
            self.hold_message(here, *key, b"", turn, Self::begin_fetch);
        }
        !lacking.is_empty()
    }

    /// Asks the former holders of the oldest view that has not been handled.
    pub(crate) fn begin_fetch<S: Records, O: Effects>(
        &mut self,
        operation: &mut Operation,
        turn: &mut Turn<'_, S, O>,
    ) -> Step {
        let task = &operation.task;
        assert!(!task.replied, "what nobody waits for is not fetched");
        let Some(transfer) = self.topology.pending_transfer(task.asked.point, task.fetched_epoch)
        else {
            return self.end_fetch(task);
        };
        let holders = transfer.holders(task.asked.point, self.settings.copies());
        assert!(holders.copied < holders.needed, "a pending transfer lacks something");
        assert!(transfer.epoch() > task.fetched_epoch, "transfers are handled in their order");
        let member = |node: &ringlane_ring::NodeIndex| {
            let member = transfer.before.member(*node);
            let copied = transfer.sources[node.0 as usize] == Source::Copied;
            let state = if copied { State::Replied(Version::NONE) } else { State::Unasked };
            Replica { node: member.key, boot: member.boot, state }
        };
        operation.phase = Phase::Fetching(Fetch {
            stamp: self.topology.stamp(),
            epoch: transfer.epoch(),
            needed: holders.needed as u8,
            holders: holders.nodes.iter().map(member).collect(),
        });
        operation.task.begin_round();
        self.fetch(operation, turn)
    }

    /// Asks the holders that have not been asked.
    pub(crate) fn fetch<S: Records, O: Effects>(
        &mut self,
        operation: &mut Operation,
        turn: &mut Turn<'_, S, O>,
    ) -> Step {
        let Operation { task, phase: Phase::Fetching(fetch) } = operation else {
            unreachable!("the caller has seen its phase");
        };
        let transfer = self.topology.pending_transfer(task.asked.point, task.fetched_epoch);
        if transfer.is_none_or(|transfer| transfer.epoch() != fetch.epoch) {
            // The range has been copied meanwhile. These holders know nothing of the next one.
            return Step::Fetch;
        }
        let holders = transfer.map(|it| it.holders(task.asked.point, self.settings.copies()));
        if holders.is_some_and(|holders| holders.needed < fetch.needed.into()) {
            // A holder is gone. The replies so far may predate its final sync.
            return Step::Fetch;
        }
        let epoch = fetch.epoch;
        for holder in fetch.holders.iter_mut() {
            let Replica { node, boot, state } = *holder;
            if state != State::Unasked || !self.topology.is_present(node, boot) {
                continue;
            }
            let message = Message::Fetch { operation: task.round_id(), epoch, key: task.key.get() };
            match self.send(task.id, node, task.key.get(), |out| message.write(out), turn) {
                Sent::Yes => holder.state = State::Asked(turn.now),
                Sent::Later => holder.state = State::Congested,
                Sent::No => {}
            }
        }
        self.continue_fetch(operation, turn.now)
    }

    /// Continues the operation once enough former holders have replied.
    pub(crate) fn continue_fetch(&mut self, operation: &mut Operation, now: Instant) -> Step {
        let Operation { task, phase: Phase::Fetching(fetch) } = operation else {
            unreachable!("the caller has seen its phase");
        };
        // Old data may contain a deleted key, so the fetch waits for every live holder, even one
        // that has no link yet.
        let transfer = self.topology.pending_transfer(task.asked.point, task.fetched_epoch);
        let lives = |holder: &Replica<Version>| {
            !matches!(holder.state, State::Replied(_))
                && !self.transfers.is_dead(holder.node, holder.boot, &self.topology, now)
        };
        let is_awaited =
            transfer.is_some_and(|it| it.is_exchange) && fetch.holders.iter().any(lives);
        if !fetch.is_complete(is_awaited || self.mode().relies_on_quorums()) {
            return Step::Wait;
        }
        assert!(fetch.epoch > task.fetched_epoch, "transfers are handled in their order");
        task.fetched_epoch = fetch.epoch;
        Step::Fetch
    }

    /// Ends the fetch once the records of all former holders have been merged.
    fn end_fetch(&mut self, task: &Task) -> Step {
        if self.topology.pending_transfer(task.asked.point, 0).is_some() {
            self.transfers.record_fetched(task.key.get());
        }
        Step::Coordinate
    }
}
