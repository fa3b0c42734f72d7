//! Routes requests to the leaders of their groups, in a cluster whose keys the replicated log copies.
//!
//! To the coordinator, such a cluster keeps one copy of each key, at its group's leader. It forwards,
//! executes and lists as with one replica. The core holds all its output back until the log has committed
//! the turn.

use std::time::Duration;

use super::operation::{Ending, Kind, Operation, Origin, Step, Task};
use super::phase::Phase;
use super::{AckCount, CHECK_EVERY, Coordinator, Effects, Turn};
use crate::manager_notice::ManagerNotice;
use crate::message::NodeMessage;
use crate::quorum::Replication;
use crate::store::ReplicaStore;
use ringlane_ring::{ArcIndex, Arcs, Point};
use ringlane_types::codec;
use ringlane_types::request::Consistency;
use ringlane_types::time::Instant;

/// How long requests wait for a flush that has been announced. It may be a delayed one, or be refused.
const FLUSH_PAUSE_MAX: Duration = Duration::from_millis(400);

/// The keys for which a node executes requests.
#[derive(Clone, Debug, Default)]
pub struct ServedKeys {
    groups: Vec<ServedGroup>,
    index: ArcIndex,
}

/// A group that a node leads.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServedGroup {
    /// Its keys.
    pub arcs: Arcs,
    /// The quorums in effect.
    pub replication: Replication,
    /// The members that the leader reaches, and that store its log.
    pub storing: u8,
}

impl ServedKeys {
    /// The keys of these `groups`.
    pub fn new(groups: Vec<ServedGroup>) -> Self {
        Self { index: ArcIndex::new(groups.iter().map(|group| &group.arcs)), groups }
    }

    #[inline]
    fn group_at(&self, point: Point) -> Option<&ServedGroup> {
        Some(&self.groups[self.index.find(point)?])
    }
}

impl ServedGroup {
    /// The replicas that have to store what `task` reveals; 0 if they only have to confirm the leader.
    fn needed_by(&self, task: &Task) -> u8 {
        let (replication, consistency) = (self.replication, task.asked.consistency);
        match task.is_read_only() {
            true if replication.reads_for(consistency) <= replication.read_quorum() => 0,
            true => replication.reads_for(consistency),
            false => replication.writes_for(consistency).max(replication.write_quorum()),
        }
    }
}

/// What one core may execute.
#[derive(Debug, Default)]
pub(super) struct Leading {
    keys: ServedKeys,
    paused_until: Option<Instant>,
}

impl Leading {
    /// Whether any request for the keys at `point` may execute now.
    #[inline]
    pub(super) fn takes_all_at(&self, point: Point) -> bool {
        let is_writable = |it: &ServedGroup| it.storing >= it.replication.write_quorum();
        self.paused_until.is_none() && self.keys.group_at(point).is_some_and(is_writable)
    }

    /// Whether this core serves the group of `point`, if only for reads.
    pub(super) fn serves(&self, point: Point) -> bool {
        self.keys.group_at(point).is_some()
    }
}

/// Whether a notice is about which records a node keeps, which the log decides by itself.
pub(super) fn is_left_to_log(notice: &ManagerNotice) -> bool {
    use ManagerNotice::{Excluded, Flushed, Liveness, Restarted, ViewChanged};
    !matches!(
        notice,
        ViewChanged(_) | Liveness { .. } | Excluded { .. } | Flushed(_) | Restarted { .. }
    )
}

impl Coordinator {
    /// Whether the replicated log copies the keys.
    #[inline]
    pub fn has_groups(&self) -> bool {
        self.settings.has_groups()
    }

    /// Whether a message may be sent although its turn was not committed. It reveals no data, and its
    /// receiver would not notice its loss.
    pub fn needs_no_commit(message: &[u8]) -> bool {
        use NodeMessage::{Changed, Flush, Track, Wait};
        NodeMessage::is_one(message)
            && matches!(
                NodeMessage::read(message),
                Ok(Changed { .. } | Flush { .. } | Track | Wait(_))
            )
    }

    /// Executes the requests for these `keys` from now on, and begins no others.
    pub fn serve<S: ReplicaStore, O: Effects>(
        &mut self,
        keys: ServedKeys,
        turn: &mut Turn<'_, S, O>,
    ) {
        self.topology.leading.as_mut().expect("the cluster has groups").keys = keys;
        self.recheck(|operation| matches!(operation.phase, Phase::Waiting), turn);
        self.begin_queued(turn);
    }

    /// Whether a request that has begun may still read or change the store.
    pub fn is_executing(&self) -> bool {
        let has_begun = |operation: &Operation| {
            matches!(operation.phase, Phase::Reading(_) | Phase::Executing | Phase::Writing(_))
        };
        self.tag_lock.is_active() || !self.operations.ids(has_begun).is_empty()
    }

    /// Holds requests back until the flush arrives whose version is about to be chosen. A write in between
    /// would keep a collection alive here that the followers may have flushed.
    pub fn expect_flush(&mut self, now: Instant) {
        if let Some(leading) = &mut self.topology.leading {
            leading.paused_until = Some(now.after(FLUSH_PAUSE_MAX));
        }
    }

    /// Whether the barrier of a flush `command` has missed the leader of a group. True once.
    pub fn take_failed_barrier(&mut self, command: u32) -> bool {
        self.barriers.take_failed(command)
    }

    pub(super) fn end_flush_pause(&mut self) {
        self.topology.leading.iter_mut().for_each(|leading| leading.paused_until = None);
    }

    /// Like [`Self::is_sole_replica`], unless a request's `consistency` may need a count of replicas.
    #[inline]
    pub fn executes_at_once(&self, point: Point, consistency: Consistency) -> bool {
        self.is_sole_replica(point) && (!self.has_groups() || consistency.is_configured())
    }

    /// The replicas that an executed `task` needs, if a commit does not show that it has them.
    pub(super) fn needs_count(&self, task: &Task) -> Option<u8> {
        let (replication, consistency) = (self.settings.log_replication?, task.asked.consistency);
        let is_due = !consistency.is_configured()
            && task.asked.kind != Kind::ContinueReply
            && codec::reply_too_large(&task.response).is_none();
        Some(replication.writes_for(consistency))
            .filter(|it| is_due && *it > replication.write_quorum())
    }

    /// Forwards, delays or refuses an operation. `None` if it may execute here.
    pub(super) fn route_to_leader<S: ReplicaStore, O: Effects>(
        &mut self,
        operation: &mut Operation,
        turn: &mut Turn<'_, S, O>,
    ) -> Option<Step> {
        let (leading, asked) = (self.topology.leading.as_mut()?, operation.task.asked);
        leading.paused_until.take_if(|until| *until <= turn.now);
        if let Some(group) =
            leading.keys.group_at(asked.point).filter(|_| leading.paused_until.is_none())
        {
            let (needed, reached, task) =
                (group.needed_by(&operation.task), group.storing, &mut operation.task);
            if asked.kind == Kind::AckCount {
                self.await_count(task, AckCount::asked_by(task).replicas.min(reached), turn.now);
                return Some(Step::End(Ending::Replied));
            }
            return (reached < needed).then_some(Step::End(Ending::Short { needed, reached }));
        }
        let leader = self.topology.members(asked.point);
        if !self.topology.is_among(&leader) {
            return Some(self.forward(operation, &leader, turn));
        }
        // Only the client's node can say at the deadline that the request has had no effect.
        let arrived = asked.until.before(self.settings.retention.operation);
        let waits =
            matches!(asked.origin, Origin::Client(_)) || turn.now.since(arrived) < CHECK_EVERY;
        Some(if waits { Step::Wait } else { Step::End(Ending::NotBegun) })
    }
}
