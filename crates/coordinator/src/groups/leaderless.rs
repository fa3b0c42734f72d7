//! With several groups, serves strict reads while a group's leader is dead, silent, or lacks a write quorum.
//!
//! The read goes to another member, whose log confirms that its replica has all committed changes of the hash tag, and no others.
//! The core executes the read as soon as it gets that verdict, and so before it applies any further record.

use std::time::Duration;

use crate::reads::stale::accepts_stale;
use crate::records::Records;
use crate::state::leading::{ListingOutcome, ReadRequest, Reader};
use crate::state::operation::{Ending, Kind, Operation, Origin, Step, Task};
use crate::state::phase::{Forwarded, Phase};
use crate::{CHECK_EVERY, Coordinator, Effects, Members, Turn};
use ringlane_cluster_types::identity::NodeKey;
use ringlane_types::time::Instant;

/// How long a read waits for a leader that sends nothing.
const PATIENCE: Duration = Duration::from_millis(100);

/// After this many attempts, a read goes to a silent leader after all.
const INQUIRIES_MAX: u8 = 6;

impl Coordinator {
    /// Takes the requests for the log. Each needs one call of [`Self::on_verdict`].
    pub fn take_read_requests(&mut self) -> impl Iterator<Item = ReadRequest> {
        self.read_requests.drain(..)
    }

    /// Executes a read or confirms a listing, if the shard `is_current` for it.
    pub fn on_verdict<S: Records, O: Effects>(
        &mut self,
        reader: Reader,
        is_current: bool,
        turn: &mut Turn<'_, S, O>,
    ) {
        let id = match reader {
            Reader::Operation(id) => id,
            Reader::Listing(ticket) => {
                let outcome = ListingOutcome { ticket, is_confirmed: is_current };
                return self.topology.leading.listings.push(outcome);
            }
        };
        let me = Members::from_iter([(self.topology.me, self.topology.boot)]);
        self.with(id, turn, |this, operation, turn| {
            if !matches!(operation.phase, Phase::Inquiring) || operation.task.round_id() != id {
                return Step::Wait;
            } else if is_current && !this.barriers.pauses_requests(turn.now) {
                this.count_execution(operation.task.asked.origin);
                return this.execute_write(operation, &me, turn);
            }
            operation.phase = Phase::Waiting;
            let task = &mut operation.task;
            let may_be_nearby =
                this.replica_selector.has_zone() && this.settings.quorums().read_quorum() == 1;
            match task.asked.origin {
                Origin::Client(_) if task.nearby.on_refused() => Step::Route,
                Origin::Node(..) if may_be_nearby => Step::End(Ending::NotBegun),
                _ => this.await_leader(operation, turn),
            }
        });
        self.begin_queued(turn);
    }

    /// Whether `task` is a read for which a read quorum is enough, and that has no other way to do without the leader.
    #[inline]
    pub(crate) fn is_strict_read(&self, task: &Task) -> bool {
        let quorums = self.settings.quorums();
        task.is_read_only()
            && !accepts_stale(task, &self.settings)
            && !matches!(task.asked.kind, Kind::ContinueReply | Kind::AckCount)
            && quorums.reads_for(task.asked.consistency) <= quorums.read_quorum()
    }

    /// Whether `task` should do without this reachable `leader`, if any.
    #[inline]
    pub(crate) fn tries_without(&self, leader: Option<NodeKey>, task: &Task, now: Instant) -> bool {
        let is_out_of_reach = match (task.asked.origin, leader) {
            (Origin::Client(_), Some(node)) => {
                task.inquiries < INQUIRIES_MAX
                    && self.topology.is_stalled(node, task.key.get(), now)
            }
            (Origin::Client(_), None) => true,
            // Its predecessor may have been taken back here, and repeated at the next leader.
            _ => !task.chain.has_followed,
        };
        is_out_of_reach && self.is_strict_read(task)
    }

    /// Tries a strict read at this node's replica, or else at another. `None` if there is no member to ask.
    #[cold]
    pub(crate) fn read_without_leader<S: Records, O: Effects>(
        &mut self,
        operation: &mut Operation,
        turn: &mut Turn<'_, S, O>,
    ) -> Option<Step> {
        let task = &mut operation.task;
        let topology = &self.topology;
        let point = task.asked.point;
        let mut members = topology.present_in_group(task.asked.point);
        members.retain(|(node, _)| !topology.is_stalled(*node, task.key.get(), turn.now));
        // A node that has begun to lead, or has yet to stop, may have changes that are in no entry.
        if members.len() < self.settings.quorums().read_quorum().into()
            || topology.leading.at(point).is_some()
        {
            return None;
        } else if task.chain.predecessor.is_some() {
            return Some(Step::Wait);
        }
        task.begin_round();
        task.inquiries = task.inquiries.wrapping_add(1);
        // Another member may have entries that this one lacks.
        let asks_other = task.inquiries.is_multiple_of(3)
            && members.len() > 1
            && matches!(task.asked.origin, Origin::Client(_));
        if topology.leading.readable.find(point).is_some() && !asks_other {
            return Some(self.inquire(operation, turn.now));
        }
        task.reads_any_replica = true;
        matches!(task.asked.origin, Origin::Client(_))
            .then(|| self.forward(operation, &members, turn))
    }

    /// Asks for the verdict on a strict read of this node's replica.
    pub(crate) fn inquire(&mut self, operation: &mut Operation, now: Instant) -> Step {
        let task = &mut operation.task;
        task.begin_round();
        self.read_requests.push(ReadRequest {
            reader: Reader::Operation(task.round_id()),
            point: task.asked.point,
            until: now.after(4 * CHECK_EVERY),
        });
        operation.phase = Phase::Inquiring;
        Step::Wait
    }

    /// Whether a strict read gives up on the node to which it was `forwarded`, because that is silent.
    pub(crate) fn leaves_leader(
        &mut self,
        task: &mut Task,
        forwarded: &Forwarded,
        now: Instant,
    ) -> bool {
        let waited = now.since(forwarded.sent_at);
        if !self.is_strict_read(task) || waited < CHECK_EVERY {
            return false;
        }
        // A pipeline would otherwise wait in full for each core of a hung node.
        let is_known =
            task.departures == 0 && self.topology.peers.is_known_silent(forwarded.to, now);
        let silence = if is_known { CHECK_EVERY } else { PATIENCE };
        // The node may only be busy with this read, so each attempt gets more time.
        if waited < silence * (1 << task.departures.min(16)) {
            return false;
        }
        self.topology.peers.record_if_silent(forwarded.to, now.before(silence), now);
        // The reply to a later request of the connection would make this one fail.
        let successor = task.chain.successor.and_then(|id| self.operations.get(id));
        let leaves = self.topology.peers.is_stalled(forwarded.to, now)
            && successor.is_none_or(|it| matches!(it.phase, Phase::Waiting));
        if leaves {
            task.departures = task.departures.saturating_add(1);
            task.inquiries = 0;
            self.counters.hedged += 1;
        }
        leaves
    }

    /// Whether a read that this leader has executed can pass the writes to other hash tags, which may never be committed.
    pub(crate) fn passes_uncommitted(&self, task: &Task) -> bool {
        let group =
            self.topology.leading.at(task.asked.point).filter(|_| self.is_strict_read(task));
        // Otherwise further members have to confirm the term.
        self.settings.quorums().read_quorum() == 1
            && group.is_some_and(|group| {
                group.has_committed_flushes() && !group.has_uncommitted(task.asked.point)
            })
    }
}
