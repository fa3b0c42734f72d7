//! Stale reads: when no quorum is reachable, a replica returns its local record to clients that
//! prefer an old value to an error.

use std::time::Duration;

use crate::records::Records;
use crate::state::congested::reply_must_wait;
use crate::state::operation::{Kind, Origin, Task};
use crate::state::phase::Forwarded;
use crate::state::settings::Settings;
use crate::state::topology::Topology;
use crate::{CHECK_EVERY, Coordinator, Effects, Turn};
use ringlane_cluster_types::mode::Mode;
use ringlane_cluster_types::version::Version;
use ringlane_types::codec;
use ringlane_types::request::{Consistency, Marks, Operation as Command, Response};
use ringlane_types::time::Instant;

/// How long a stale read waits for replicas that are silent, but not yet known to be dead.
const PATIENCE: Duration = Duration::from_millis(250);

/// Whether a read that accepts a stale value has waited long enough for its quorum.
pub(crate) fn is_impatient(task: &Task, settings: &Settings, now: Instant) -> bool {
    let arrived = task.asked.until.before(settings.retention.operation);
    accepts_stale(task, settings) && now.since(arrived) >= PATIENCE
}

/// Whether a read that accepts a stale value gives up on the nodes that it was forwarded to,
/// because a running node would have replied by now.
pub(crate) fn looks_further(
    forwarded: &Forwarded,
    task: &Task,
    settings: &Settings,
    topology: &mut Topology,
    now: Instant,
) -> bool {
    let gives_up =
        accepts_stale(task, settings) && now.since(forwarded.sent_at) >= PATIENCE + 2 * CHECK_EVERY;
    for asked in [Some(forwarded.to), forwarded.hedge].into_iter().flatten().filter(|_| gives_up) {
        topology.peers.record_if_silent(asked, forwarded.sent_at, now);
    }
    gives_up
}

/// Whether any replica may serve `task` in the end. With several groups, even a read of one replica tries the leader first.
#[inline]
pub(crate) fn accepts_stale(task: &Task, settings: &Settings) -> bool {
    let kind = task.asked.kind;
    let consistency = task.asked.consistency;
    (consistency == Consistency::Stale
        || consistency == Consistency::One && settings.mode().routes_by_group())
        && !kind.may_change()
        && !matches!(kind, Kind::ContinueReply | Kind::AckCount)
}

impl Coordinator {
    /// Executes a read that reached no quorum on the local record, if this node is a replica and
    /// the client accepts stale values. A hit is marked as unconfirmed.
    pub(crate) fn read_stale<S: Records, O: Effects>(
        &mut self,
        task: &mut Task,
        turn: &mut Turn<'_, S, O>,
    ) -> bool {
        let topology = &self.topology;
        let point = task.asked.point;
        let is_replica = || match self.settings.mode() {
            Mode::ShardedStore => topology.leading.readable.find(point).is_some(),
            Mode::Cache | Mode::Legacy => topology.is_among(&topology.members(point)),
            Mode::Single | Mode::Store => unreachable!("such a node has no coordinator"),
        };
        if !accepts_stale(task, &self.settings) || !is_replica() || self.tag_lock.holds(point) {
            return false;
        }
        let key = task.key.get();
        if turn.store.is_busy(key) || self.legacy.is_undecided(point, turn.held_version(key)) {
            return false;
        }
        let mut request = codec::decode_request(&task.request).expect("checked at first");
        if let Origin::Node(peer, _) = task.asked.origin
            && reply_must_wait(peer, &request, &self.settings, turn)
        {
            return false;
        }
        if let Command::Get(get) = &mut request.operation {
            // Winning the right to refresh an item is a write.
            *get = get.without_lease();
        }
        assert!(!request.operation.may_change(), "nothing is written without a quorum");
        request.hash = self.settings.hash(request.full_key());
        self.replica.attempts().expose(request.full_key());
        let mut found = Vec::new();
        let provisional = self.provisional.record_of(key).cloned();
        if !provisional.is_some_and(|mut it| {
            turn.store.execute_detached(&request, Version::NONE, &mut it, turn.now, &mut found)
        }) {
            turn.store.execute(&request, Version::NONE, turn.now, &mut found);
        }
        let mut response = codec::decode_response(&found).expect("encoded by the store");
        let is_marked = task.asked.consistency == Consistency::Stale;
        if let Response::Hit(hit) = &mut response {
            hit.marks = hit.marks.with(Marks::UNCONFIRMED, is_marked);
        }
        task.response.resize(found.len(), 0);
        codec::encode_response(&response, &mut task.response);
        self.counters.stale_reads += u64::from(is_marked);
        true
    }
}
