//! Read leases: in a strict cluster (W + R > N), a core serves reads of a hot key from a local copy
//! that is never stale.
//!
//! The lease holder asks *all* replicas for their record. Each replica promises, for a short time,
//! not to acknowledge a write of the key that it coordinates until the holder has dropped its copy
//! (`grants`). Every write is coordinated by a replica, so the write is either in the copy or waits
//! for the lease to end (after Gray and Cheriton, "Leases", 1989). The lease begins only if all
//! replicas have the same record, so it never serves a write that a quorum read could miss.
//!
//! ```text
//! holder  Lease ->  each replica  -> Granted        a write:  Revoke -> holder -> Released -> acknowledged
//! ```
//!
//! The holder times the lease from before it sent the request, and a replica from after it received
//! the request, so clocks need not agree. A read never waits for a lease: without a lease, the read
//! goes to its quorum.
//!
//! Rejected alternative: grants from a read quorum only. Every replica would have to delay its
//! acknowledgements, and a restarted replica would forget to.

use super::grants::{LEASED_BYTES_MAX, fits_a_lease};
use super::{ReadCache, may_be_leased};
use crate::reads::hot_keys::COUNTED_MAX;
use crate::records::Records;
use crate::state::clients::Clients;
use crate::state::key_map::KeyMap;
use crate::state::operation::{Kind, Origin, Task};
use crate::state::settings::Settings;
use crate::state::topology::Topology;
use crate::{ClientRef, Effects, Shared, Turn};
use arrayvec::ArrayVec;
use ringlane_cluster::message::LeaseMessage;
use ringlane_cluster_types::identity::NodeKey;
use ringlane_cluster_types::link::Peer;
use ringlane_cluster_types::record::{Record, RecordBuf};
use ringlane_cluster_types::version::Version;
use ringlane_ring::REPLICAS_MAX;
use ringlane_types::codec;
use ringlane_types::key::Key;
use ringlane_types::request::{Get, Hit, Marks, Operation as Command, Response, Value};
use ringlane_types::time::Instant;

/// The leases that one core holds or wants.
#[derive(Debug)]
pub(super) struct Leases {
    by_key: KeyMap<Lease>,
    count_max: usize,
    /// When the last lease that has been requested expires.
    pub(super) until: Instant,
}

#[derive(Debug, Default)]
struct Lease {
    /// The record that all replicas had.
    record: RecordBuf,
    /// When the lease expires.
    until: Instant,
    /// When a renewal was last considered, or the lease was revoked.
    since: Instant,
    /// Reads of the key since then.
    reads: u32,
    /// The lease request sent at `since`, until all replicas have granted it.
    request: Option<LeaseRequest>,
}

#[derive(Debug)]
struct LeaseRequest {
    ticket: u64,
    /// Replicas that have not granted it yet.
    missing: ArrayVec<NodeKey, REPLICAS_MAX>,
    /// The version of the replicas that have granted it.
    version: Option<Version>,
    /// Their record, unless it equals the copy.
    newest: RecordBuf,
}

impl Leases {
    /// Creates a table for as many maximum-size leases as fit into `bytes_max` while each is being
    /// renewed.
    pub(super) fn new(bytes_max: usize, hasher: ahash::RandomState) -> Self {
        let count_max = (bytes_max / (2 * LEASED_BYTES_MAX)).min(COUNTED_MAX);
        Self { by_key: KeyMap::new(hasher), count_max, until: Instant::default() }
    }

    /// Drops the copy of `key`, and what was granted so far towards the next one.
    #[inline]
    pub(super) fn end(&mut self, key: Key<'_>, now: Instant) {
        if let Some(lease) = self.by_key.get_mut(key) {
            *lease = Lease { since: now, ..Lease::default() };
        }
    }

    /// The versions of the copy of `key` and of the one that is being granted, as far as they exist.
    pub(super) fn versions(&self, key: Key<'_>, now: Instant) -> impl Iterator<Item = Version> {
        let lease = self.by_key.get(key);
        let held = lease.filter(|it| now < it.until).map(|it| it.record.version());
        held.into_iter().chain(lease.and_then(|it| it.request.as_ref()?.version))
    }

    /// Like `end`, for all keys.
    pub(super) fn end_all(&mut self) {
        self.by_key.clear();
    }

    /// Returns the lease state of a hot key, if the table has space for it. Keys not read since
    /// `idle_since` are evicted.
    fn of(&mut self, key: Key<'_>, idle_since: Instant) -> Option<&mut Lease> {
        if self.by_key.get(key).is_none() {
            self.by_key.retain(|_, lease| lease.since >= idle_since);
            if self.by_key.len() >= self.count_max {
                return None;
            }
            self.by_key.insert(key, Lease::default());
        }
        self.by_key.get_mut(key)
    }
}

impl ReadCache {
    /// Counts a read that a lease may serve. Returns whether its key is hot.
    #[inline]
    pub(crate) fn count_leasable(
        &mut self,
        task: &Task,
        settings: &Settings,
        topology: &Topology,
        now: Instant,
    ) -> bool {
        may_be_leased(task, settings, topology) && self.hot_keys.count(task.key.get(), now)
    }

    /// Serves a client's read of a hot key from a lease, if there is one. Requests a lease if that
    /// is worthwhile, unless a transaction has locked the key's tag.
    pub(crate) fn reply_by_lease<S: Records, O: Effects>(
        &mut self,
        task: &mut Task,
        is_locked: bool,
        clients: &mut Clients,
        shared: &mut Shared<'_>,
        turn: &mut Turn<'_, S, O>,
    ) -> bool {
        let Origin::Client(requester) = task.asked.origin else {
            unreachable!("only clients queue")
        };
        let key = task.key.get();
        let now = turn.now;
        let settings = shared.settings.leases;
        let idle_since = now.before(2 * settings.duration);
        let Some(lease) = self.leases.of(key, idle_since) else { return false };
        lease.reads = lease.reads.saturating_add(1);
        // Renew when half of the lease is over, so that there is no gap.
        let period = settings.duration / if lease.request.is_some() { 1 } else { 2 };
        if now.since(lease.since) >= period {
            let is_worth_it = lease.reads >= settings.reads_min && lease.since >= idle_since;
            lease.reads = 0;
            lease.since = now;
            lease.request = None;
            if is_worth_it {
                if !is_locked {
                    self.ask_for_lease(task, shared, turn);
                }
                // This read goes to the replicas, so that they do not evict the key as unused.
                return false;
            }
        }
        if turn.effects.present_time(now) >= lease.until
            || lease.record.value_bytes() > task.reply_limit().0 as usize
        {
            return false;
        }
        assert!(lease.until.since(now) <= settings.duration, "no longer than it was granted");
        let mut response = response_of(&lease.record.get(), key, now);
        // A backed key without a record may have a row.
        if requester.core == ClientRef::FOR_BACKING
            && (matches!(response, Response::Miss) || turn.store.forbids_copies(key))
            || task.asked.kind == Kind::LeaseRead && !suits_meta_get(task, &mut response)
        {
            return false;
        }
        turn.effects.reply(requester, &response);
        shared.counters.leased_reads += 1;
        clients.leave_queue(requester, key);
        task.set_replied();
        true
    }

    fn ask_for_lease<S: Records, O: Effects>(
        &mut self,
        task: &Task,
        shared: &mut Shared<'_>,
        turn: &mut Turn<'_, S, O>,
    ) {
        let key = task.key.get();
        let point = task.asked.point;
        let members = shared.topology.members(point);
        let is_replica = shared.topology.is_among(&members);
        let others = members.iter().filter(|(node, _)| *node != shared.topology.me);
        if shared.topology.present(&members) < shared.settings.copies().replicas().into()
            || others.clone().count() + usize::from(is_replica) < members.len()
            || shared.topology.pending_transfer(point, 0).is_some()
            || shared.legacy.has_intents_on(point)
            || self.delays_reply(task, turn.now)
        {
            return;
        }
        let mut newest = RecordBuf::default();
        if is_replica
            && let Some(own) = shared.replica.attempts().disclose(key, turn.store, turn.now)
        {
            if !fits_a_lease(key, &own) {
                return;
            }
            newest.set(&own);
        }
        let lease = self.leases.by_key.get_mut(key).expect("it is being read");
        let ticket = shared.clock.next(turn.now).0;
        let stamp = shared.topology.stamp();
        let duration = shared.settings.leases.duration;
        let known = lease.record.version();
        for (node, _) in others.clone() {
            let to = shared.topology.peer(*node, key).expect("it is present");
            let Some(out) = turn.effects.request_buffer(to, 0).open() else { return };
            LeaseMessage::Lease { ticket, stamp, duration, known, key }.write(out);
        }
        let missing = others.map(|(node, _)| *node).collect();
        let version = is_replica.then(|| newest.version());
        lease.request = Some(LeaseRequest { ticket, missing, version, newest });
        self.leases.until = self.leases.until.max(turn.now.after(duration));
    }

    /// Handles a replica's grant of a lease. `record` is `None` if it equals the copy.
    pub(super) fn lease_granted(
        &mut self,
        from: Peer,
        ticket: u64,
        key: Key<'_>,
        record: Option<&Record<'_>>,
        shared: &mut Shared<'_>,
        now: Instant,
    ) {
        let Some(lease) = self.leases.by_key.get_mut(key) else { return };
        let Some(request) = lease.request.as_mut().filter(|it| it.ticket == ticket) else { return };
        let version = record.map_or(lease.record.version(), |record| record.version);
        match record {
            _ if *request.version.get_or_insert(version) != version => return,
            None => {}
            Some(record) if !fits_a_lease(key, record) => return,
            Some(record) if shared.clock.observe(record.version, now).is_err() => return,
            Some(record) => drop(request.newest.merge(record)),
        }
        request.missing.retain(|node| *node != from.node);
        if let Some(request) = lease.request.take_if(|request| request.missing.is_empty()) {
            if version != lease.record.version() {
                lease.record = request.newest;
            }
            lease.until = lease.since.after(shared.settings.leases.duration);
            shared.counters.leases += 1;
        }
    }
}

/// Adapts `response` to a meta get. Returns false if the meta get could change the item and must go
/// to the replicas.
fn suits_meta_get(task: &Task, response: &mut Response<'_>) -> bool {
    let request = codec::decode_request(&task.request).expect("checked at first");
    let Command::Get(get) = request.operation else { return false };
    if let Response::Hit(hit) = response {
        if hit.marks.has(Marks::STALE) {
            return false;
        }
        if get.omits_value {
            hit.value = Value::Whole(b"");
        }
    }
    Get { lease: false, omits_value: false, ..get }.is_plain()
}

/// Returns the response to a plain read of `record`.
fn response_of<'r>(record: &Record<'r>, key: Key<'r>, now: Instant) -> Response<'r> {
    let Some(live) = record.visible(now) else { return Response::Miss };
    assert!(record.version != Version::NONE, "a value was written");
    Response::Hit(Hit {
        item: None,
        key: key.bytes,
        value: live.value,
        value_bytes: live.value.len() as u32,
        flags: live.flags,
        cas: live.token.unwrap_or(record.version.0),
        deadline: live.deadline,
        deadline_before: live.deadline,
        // A hot key has been read before.
        marks: Marks::stored(live.marks).with(Marks::FETCHED, true),
        idle_seconds: 0,
        class: 0,
        item_bytes: 0,
    })
}
