//! With several groups, keeps the requests of one connection for one hash tag in order, without a round trip for each.
//!
//! Those in progress form a *chain*. A request may follow its predecessor to the same leader at once, and names it. The
//! leader refuses the request unless it has executed that predecessor. So whatever delays or returns one request also
//! returns all behind it, and their node sends them again in order.
//!
//! A write never follows a read that has no reply yet. After a failover that read is repeated, and would see the write.

use std::collections::{HashMap, VecDeque};

use crate::state::clients::QueueKey;
use crate::state::operation::{ChainLink, Operation, Origin, Progress, Task};
use crate::state::operations::Operations;
use crate::state::phase::Phase;
use ringlane_cluster::message::OperationId;
use ringlane_cluster_types::identity::NodeKey;
use ringlane_cluster_types::link::{LONG_BYTES, Peer};

/// The executed requests that a leader remembers. One that it forgets only costs its successors a round trip.
const EXECUTED_MAX: usize = 4096;

/// The chains of one core. Each entry stands for an operation, which bounds them.
#[derive(Debug)]
pub(crate) struct Chains {
    last: HashMap<QueueKey, OperationId, ahash::RandomState>,
    /// The operations to route again, if they still wait.
    pub(crate) woken: VecDeque<OperationId>,
    executed: Vec<Option<Executed>>,
}

#[derive(Clone, Copy, Debug)]
struct Executed {
    from: Peer,
    id: OperationId,
    term: u64,
}

impl Chains {
    pub(crate) fn new(hasher: ahash::RandomState) -> Self {
        Self { last: HashMap::with_hasher(hasher), woken: VecDeque::new(), executed: Vec::new() }
    }

    /// Appends a client's new request to its chain.
    pub(crate) fn enter(&mut self, task: &mut Task, operations: &mut Operations) {
        task.chain.is_linked = true;
        task.chain.predecessor = chain_of(task).and_then(|chain| self.last.insert(chain, task.id));
        if let Some(predecessor) = task.chain.predecessor {
            link_of(predecessor, operations).successor = Some(task.id);
        }
    }

    /// Lets the successor of an operation go on if it can now, and removes an operation that has ended.
    pub(crate) fn review(
        &mut self,
        operation: &Operation,
        progress: Progress,
        operations: &mut Operations,
    ) {
        let task = &operation.task;
        let ChainLink { predecessor, successor, .. } = operation.task.chain;
        if progress == Progress::Ended
            || matches!(operation.phase, Phase::Forwarded(_) | Phase::Committing(_))
        {
            let waits = |id: &OperationId| {
                operations
                    .get(*id)
                    .is_some_and(|operation| matches!(operation.phase, Phase::Waiting))
            };
            self.woken.extend(successor.filter(waits));
        }
        let Some(chain) = chain_of(task).filter(|_| progress == Progress::Ended) else { return };
        match (predecessor, successor) {
            (_, Some(successor)) => link_of(successor, operations).predecessor = predecessor,
            (Some(predecessor), None) => _ = self.last.insert(chain, predecessor),
            (None, None) => _ = self.last.remove(&chain),
        }
        predecessor.into_iter().for_each(|id| link_of(id, operations).successor = successor);
        let mut earlier = predecessor;
        while let Some(link) =
            earlier.map(|id| link_of(id, operations)).filter(|link| !link.is_overtaken)
        {
            link.is_overtaken = true;
            earlier = link.predecessor;
        }
    }

    /// Records that this leader has executed the request `id` of another node, in the service that began in `term`.
    #[inline]
    pub(crate) fn record_executed(&mut self, from: Peer, id: OperationId, term: u64) {
        self.executed.resize(EXECUTED_MAX, None);
        self.executed[slot_of(from, id)] = Some(Executed { from, id, term });
    }

    /// That term, if it has.
    #[inline]
    pub(crate) fn executed_in(&self, from: Peer, id: OperationId) -> Option<u64> {
        let executed = (*self.executed.get(slot_of(from, id))?)?;
        ((executed.from, executed.id) == (from, id)).then_some(executed.term)
    }
}

/// Whether `task` may go to this `leader` now, or with `None` execute here.
#[inline]
pub(crate) fn may_go(task: &Task, leader: Option<NodeKey>, operations: &Operations) -> bool {
    let Some(predecessor) = task.chain.predecessor.and_then(|id| operations.get(id)) else {
        return true;
    };
    // On a link, a short message overtakes a long one.
    let is_short = predecessor.task.request.len() <= LONG_BYTES / 2;
    (task.is_read_only() || !predecessor.task.is_read_only())
        && !task.is_repeated()
        && !predecessor.task.is_repeated()
        && match &predecessor.phase {
            Phase::Committing(_) => leader.is_none(),
            Phase::Forwarded(forwarded) => leader == Some(forwarded.to.node) && is_short,
            _ => false,
        }
}

fn chain_of(task: &Task) -> Option<QueueKey> {
    let Origin::Client(requester) = task.asked.origin else { return None };
    task.chain.is_linked.then(|| QueueKey::of(requester, task.asked.point.0.into()))
}

fn link_of(id: OperationId, operations: &mut Operations) -> &mut ChainLink {
    &mut operations.get_mut(id).expect("an operation leaves its chain when it ends").task.chain
}

fn slot_of(from: Peer, id: OperationId) -> usize {
    // Each core takes the lowest slots of its table, so the cores begin at different places.
    (from.node.0 as usize).wrapping_add(usize::from(from.core) * 509).wrapping_add(id.0 as usize)
        % EXECUTED_MAX
}
