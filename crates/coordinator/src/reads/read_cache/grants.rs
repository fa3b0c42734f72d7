//! Replica side of read leases (`leases`): delays the acknowledgement of a write that this core
//! coordinates while another core holds a leased copy of the key. A read that has seen the write
//! waits in the same way, on any replica.
//!
//! A node that becomes a replica through a membership change knows nothing of earlier grants. But
//! that node writes only after it has copied the key from a former replica, which hands nothing
//! over until its grants have expired.
//!
//! With several groups, only the leader grants, once the record is committed. Its own lease outlasts the grant, and it
//! hands over only afterwards.

use std::time::Duration;

use super::ReadCache;
use crate::records::Records;
use crate::state::key_map::KeyMap;
use crate::state::leading::{HeldGrant, Waiter};
use crate::state::operation::Task;
use crate::{Effects, Shared, Turn};
use ringlane_cluster::message::{LeaseMessage, OperationId};
use ringlane_cluster::timescale::stretched;
use ringlane_cluster_types::counters::CoordinatorCounters;
use ringlane_cluster_types::link::{LONG_BYTES, Peer};
use ringlane_cluster_types::record::Record;
use ringlane_cluster_types::settings::LEASE_MAX;
use ringlane_cluster_types::version::{Version, VersionClock};
use ringlane_types::key::Key;
use ringlane_types::time::Instant;

/// Longest key and value of a lease together: its messages are never cut into pieces.
pub(super) const LEASED_BYTES_MAX: usize = LONG_BYTES - 128;
/// A grant lasts this much longer than its lease, for clocks that count whole milliseconds and differ in speed.
const MARGIN: Duration = Duration::from_millis(3);
/// Keys with grants, and holders of each; further leases are not granted.
const GRANTS_MAX: usize = 256;

/// The leases that one core has granted.
#[derive(Debug)]
pub(super) struct Grants {
    by_key: KeyMap<Grant>,
    /// When the last grant expires.
    until: Instant,
    /// When the last grant of former views expires.
    former_until: Instant,
}

#[derive(Debug, Default)]
struct Grant {
    /// The cores that may hold a copy, each with the expiry time of its lease.
    holders: Vec<(Peer, Instant)>,
    /// The ticket of the revocation sent to the holders. No lease is granted meanwhile.
    revocation: Option<u64>,
    /// The oldest version that a holder may serve.
    version: Version,
    /// The operations that wait for the revocation.
    waiters: Vec<OperationId>,
}

impl Grant {
    fn is_live(&self, now: Instant) -> bool {
        self.holders.iter().any(|(_, until)| *until > now)
    }
}

impl Grants {
    pub(super) fn new(hasher: ahash::RandomState) -> Self {
        let never = Instant::default();
        Self { by_key: KeyMap::new(hasher), until: never, former_until: never }
    }

    #[inline]
    fn live(&mut self, key: Key<'_>, now: Instant) -> Option<&mut Grant> {
        if now >= self.until {
            return None;
        }
        self.by_key.get_mut(key).filter(|grant| grant.is_live(now))
    }

    /// Records a lease, unless the key is being written or there are too many.
    fn add(
        &mut self,
        key: Key<'_>,
        version: Version,
        holder: Peer,
        until: Instant,
        now: Instant,
    ) -> bool {
        if self.live(key, now).is_none() {
            self.by_key.retain(|_, grant| grant.is_live(now));
            if self.by_key.len() >= GRANTS_MAX {
                return false;
            }
            let former = self.by_key.insert(key, Grant { version, ..Grant::default() });
            assert!(former.is_none(), "no lease is forgotten before its end");
        }
        let grant = self.by_key.get_mut(key).expect("it is there");
        if grant.revocation.is_some() {
            return false;
        }
        grant.version = grant.version.min(version);
        grant.holders.retain(|(_, until)| *until > now);
        match grant.holders.iter().position(|(known, _)| *known == holder) {
            Some(at) => grant.holders[at].1 = grant.holders[at].1.max(until),
            None if grant.holders.len() < GRANTS_MAX => grant.holders.push((holder, until)),
            None => return false,
        }
        self.until = self.until.max(until);
        true
    }
}

/// Whether a record is short enough to be leased.
pub(super) fn fits_a_lease(key: Key<'_>, record: &Record<'_>) -> bool {
    key.len() + record.value_bytes() <= LEASED_BYTES_MAX
        && !record.is_collection()
        // Only the store knows for which reads a placeholder is a miss, and hides dirty marks.
        && !matches!(record.content, ringlane_cluster_types::record::Content::Live(live) if live.is_placeholder()
            || ringlane_types::backing::is_dirty(live.marks)
            || ringlane_types::backing::is_followed_row(live.marks, live.flags))
}

impl ReadCache {
    /// Makes every grant last `span` longer.
    pub(crate) fn extend_grants(&mut self, span: Duration) {
        let Grants { by_key, until, former_until } = &mut self.grants;
        let holders = by_key.values_mut().flat_map(|grant| &mut grant.holders);
        for until in holders.map(|(_, until)| until).chain([until, former_until]) {
            *until = until.after(span);
        }
    }

    /// Whether the reply to `task` must wait for holders whose leases are being revoked.
    #[inline]
    pub(crate) fn delays_reply(&mut self, task: &Task, now: Instant) -> bool {
        now < self.grants.until
            && task.keys().any(|key| {
                self.grants.live(key, now).is_some_and(|grant| grant.revocation.is_some())
            })
    }

    /// Like `delays_reply`, and has the end of each revocation resume `task`.
    #[inline]
    pub(crate) fn await_revocations(&mut self, task: &Task, now: Instant) -> bool {
        if !self.delays_reply(task, now) {
            return false;
        }
        for key in task.keys() {
            self.grants.live(key, now).into_iter().for_each(|grant| grant.waiters.push(task.id));
        }
        true
    }

    /// Whether this core may hold a lease, or have granted one.
    #[inline]
    pub(crate) fn has_leases(&self, now: Instant) -> bool {
        now < self.grants.until.max(self.leases.until)
    }

    /// Whether this core or another may serve a copy of `key` that is older than the stored record.
    pub(crate) fn has_outdated_lease<S: Records, O>(
        &mut self,
        key: Key<'_>,
        turn: &mut Turn<'_, S, O>,
    ) -> bool {
        let granted = self.grants.live(key, turn.now).map(|grant| grant.version);
        let oldest = self.leases.versions(key, turn.now).chain(granted).min();
        oldest.is_some_and(|version| version < turn.held_version(key))
    }

    /// Ends this core's leases, because a new view is in effect. Its grants run out by themselves.
    pub(crate) fn on_view(&mut self) {
        self.leases.end_all();
        self.grants.former_until = self.grants.until;
    }

    /// Whether `key`, or any key if `None`, must not be handed to a new replica yet.
    pub(crate) fn delay_transfer(&mut self, key: Option<Key<'_>>, now: Instant) -> bool {
        now < self.grants.former_until && key.is_none_or(|key| self.grants.live(key, now).is_some())
    }

    /// Handles a message about a lease. Returns the operations that no longer wait for a holder.
    pub(crate) fn on_lease_message<S: Records, O: Effects>(
        &mut self,
        from: Peer,
        message: &LeaseMessage<'_>,
        shared: &mut Shared<'_>,
        turn: &mut Turn<'_, S, O>,
    ) -> Vec<OperationId> {
        match *message {
            LeaseMessage::Lease { .. } => self.grant(from, message, shared, turn),
            LeaseMessage::Granted { ticket, key, record } => {
                self.lease_granted(from, ticket, key, record.as_ref(), shared, turn.now);
            }
            LeaseMessage::Revoke { ticket, key } => {
                self.leases.end(key, turn.now);
                turn.effects.send(from, |out| LeaseMessage::Released { ticket, key }.write(out));
            }
            LeaseMessage::Released { ticket, key } => {
                return self.released(from, ticket, key, turn.now);
            }
        }
        Vec::new()
    }

    fn grant<S: Records, O: Effects>(
        &mut self,
        holder: Peer,
        request: &LeaseMessage<'_>,
        shared: &mut Shared<'_>,
        turn: &mut Turn<'_, S, O>,
    ) {
        let LeaseMessage::Lease { ticket, stamp, duration, known, key } = *request else { return };
        let point = shared.topology.point_of(key);
        let has_groups = shared.settings.mode().routes_by_group();
        if stamp != shared.topology.stamp()
            || has_groups && !shared.topology.leading.serves(point)
            || duration > LEASE_MAX
            || shared.topology.pending_transfer(point, 0).is_some()
            || turn.store.forbids_copies(key)
        {
            return;
        }
        let length = stretched(duration) + MARGIN;
        let uptime = turn.effects.uptime();
        let until = turn.effects.present_time(turn.now).after(length);
        let record = shared.replica.attempts().disclose(key, turn.store, turn.now);
        let record = record.unwrap_or(Record::deleted(Version::NONE));
        if fits_a_lease(key, &shared.legacy.redact(key, record))
            && let Some(out) = turn.effects.request_buffer(holder, record.value_bytes()).open()
            && self.grants.add(key, record.version, holder, until, turn.now)
        {
            let record = (record.version != known).then_some(record);
            let granted = LeaseMessage::Granted { ticket, key, record };
            if !has_groups {
                return granted.write(out);
            }
            let mut grant =
                HeldGrant { holder, message: Vec::new(), until: uptime.saturating_add(length) };
            granted.write(&mut grant.message);
            let group = shared.topology.leading.at_mut(point);
            group.granted_until = group.granted_until.max(grant.until);
            group.push(Some(point), Waiter::Grant(Box::new(grant)));
        }
    }

    /// Revokes all leases of `key`, of which the operation `id` has written or read a newer record.
    #[inline]
    pub(crate) fn revoke_leases<S: Records, O: Effects>(
        &mut self,
        id: OperationId,
        key: Key<'_>,
        clock: &mut VersionClock,
        counters: &mut CoordinatorCounters,
        turn: &mut Turn<'_, S, O>,
    ) {
        self.leases.end(key, turn.now);
        let Some(grant) = self.grants.live(key, turn.now) else { return };
        grant.waiters.push(id);
        if grant.revocation.is_some() {
            return;
        }
        let ticket = clock.next(turn.now).0;
        grant.revocation = Some(ticket);
        counters.leases_revoked += 1;
        for (holder, _) in &grant.holders {
            turn.effects.send(*holder, |out| LeaseMessage::Revoke { ticket, key }.write(out));
        }
    }

    /// Handles a holder's release of its lease. If none arrives, operations resume at their next check.
    fn released(
        &mut self,
        holder: Peer,
        ticket: u64,
        key: Key<'_>,
        now: Instant,
    ) -> Vec<OperationId> {
        let grant = self.grants.by_key.get_mut(key);
        let Some(grant) = grant.filter(|grant| grant.revocation == Some(ticket)) else {
            return Vec::new();
        };
        grant.holders.retain(|(known, _)| *known != holder);
        if grant.is_live(now) {
            return Vec::new();
        }
        self.grants.by_key.remove(key).expect("it is there").waiters
    }
}
