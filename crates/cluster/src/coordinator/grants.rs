//! Replica side of read leases (`leases`): delays the acknowledgement of a write that this core
//! coordinates while another core holds a leased copy of the key.
//!
//! A node that becomes a replica in a new view knows nothing of earlier grants. But that node
//! writes only after it has copied the key from a former replica, which hands nothing over until
//! its grants have expired.

use std::time::Duration;

use super::super::flow::LONG_BYTES;
use super::super::key_map::KeyMap;
use super::super::link::Peer;
use super::super::message::{LeaseMessage, OperationId};
use super::super::record::Record;
use super::super::store::ReplicaStore;
use super::super::timescale::stretched;
use super::super::version::Version;
use super::operation::Step;
use super::phase::Phase;
use super::{Coordinator, Effects, Turn};
use ringlane_types::key::Key;
use ringlane_types::time::Instant;

/// Longest lease that is granted.
pub const LEASE_MAX: Duration = Duration::from_secs(1);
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
    /// When the last of them runs out.
    until: Instant,
    /// The same for those of former views.
    former_until: Instant,
}

#[derive(Debug, Default)]
struct Grant {
    /// The cores that may hold a copy, each with the expiry time of its lease.
    holders: Vec<(Peer, Instant)>,
    /// The ticket of the revocation sent to the holders. No lease is granted meanwhile.
    revocation: Option<u64>,
    /// Writes that wait for that.
    writes: Vec<OperationId>,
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

    /// Makes every grant last `span` longer.
    pub(super) fn extend(&mut self, span: Duration) {
        (self.until, self.former_until) = (self.until.after(span), self.former_until.after(span));
        for (_, until) in self.by_key.values_mut().flat_map(|grant| &mut grant.holders) {
            *until = until.after(span);
        }
    }

    #[inline]
    fn live(&mut self, key: Key<'_>, now: Instant) -> Option<&mut Grant> {
        if now >= self.until {
            return None;
        }
        self.by_key.get_mut(key).filter(|grant| grant.is_live(now))
    }

    /// Whether a write of `key` must wait for holders whose leases are being revoked.
    #[inline]
    pub(super) fn delay_write(&mut self, key: Key<'_>, now: Instant) -> bool {
        self.live(key, now).is_some_and(|grant| grant.revocation.is_some())
    }

    /// A new view is in effect.
    pub(super) fn on_view(&mut self) {
        self.former_until = self.until;
    }

    /// Whether `key`, or without one any key, must not be handed to a new replica yet.
    pub(super) fn delay_transfer(&mut self, key: Option<Key<'_>>, now: Instant) -> bool {
        now < self.former_until && key.is_none_or(|key| self.live(key, now).is_some())
    }

    /// Records a lease, unless the key is being written or there are too many.
    fn add(&mut self, key: Key<'_>, holder: Peer, until: Instant, now: Instant) -> bool {
        if self.live(key, now).is_none() {
            self.by_key.retain(|_, grant| grant.is_live(now));
            if self.by_key.len() >= GRANTS_MAX {
                return false;
            }
            let former = self.by_key.insert(key, Grant::default());
            assert!(former.is_none(), "no lease is forgotten before its end");
        }
        let grant = self.by_key.get_mut(key).expect("it is there");
        if grant.revocation.is_some() {
            return false;
        }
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
    key.len() + record.value_bytes() <= LEASED_BYTES_MAX && !record.is_collection()
}

impl Coordinator {
    /// Handles a message about a lease.
    pub(super) fn lease_message<S: ReplicaStore, O: Effects>(
        &mut self,
        from: Peer,
        message: &LeaseMessage<'_>,
        turn: &mut Turn<'_, S, O>,
    ) {
        match *message {
            LeaseMessage::Lease { ticket, stamp, duration, known, key } => {
                if stamp == self.topology.stamp()
                    && duration <= LEASE_MAX
                    && self.topology.pending_transfer(self.point_of(key), 0).is_none()
                {
                    self.grant(from, (ticket, key), duration, known, turn);
                }
            }
            LeaseMessage::Granted { ticket, key, record } => {
                self.lease_granted(from, (ticket, key), record.as_ref(), turn.now);
            }
            LeaseMessage::Revoke { ticket, key } => {
                self.leases.end(key, turn.now);
                if let Some(out) = turn.effects.buffer_for(from) {
                    LeaseMessage::Released { ticket, key }.write(out);
                }
            }
            LeaseMessage::Released { ticket, key } => self.released(from, ticket, key, turn),
        }
    }

    fn grant<S: ReplicaStore, O: Effects>(
        &mut self,
        holder: Peer,
        (ticket, key): (u64, Key<'_>),
        duration: Duration,
        known: Version,
        turn: &mut Turn<'_, S, O>,
    ) {
        let until = turn.effects.present_time(turn.now).after(stretched(duration) + MARGIN);
        let record = self.attempts.disclose(key, turn.store, turn.now);
        let record = record.unwrap_or(Record::deleted(Version::NONE));
        if fits_a_lease(key, &self.intents.redact(key, record))
            && let Some(out) = turn.effects.request_buffer(holder, record.value_bytes()).open()
            && self.grants.add(key, holder, until, turn.now)
        {
            let record = (record.version != known).then_some(record);
            LeaseMessage::Granted { ticket, key, record }.write(out);
        }
    }

    /// The operation `id` has changed `key` here: all copies of it have to go.
    #[inline]
    pub(super) fn revoke_leases<S: ReplicaStore, O: Effects>(
        &mut self,
        id: OperationId,
        key: Key<'_>,
        turn: &mut Turn<'_, S, O>,
    ) {
        self.leases.end(key, turn.now);
        let Some(grant) = self.grants.live(key, turn.now) else { return };
        grant.writes.push(id);
        if grant.revocation.is_some() {
            return;
        }
        let ticket = self.clock.next(turn.now).0;
        grant.revocation = Some(ticket);
        self.counters.leases_revoked += 1;
        for (holder, _) in &grant.holders {
            if let Some(out) = turn.effects.buffer_for(*holder) {
                LeaseMessage::Revoke { ticket, key }.write(out);
            }
        }
    }

    /// A holder has dropped its copy. Writes that wait in vain for this go on at their next check.
    fn released<S: ReplicaStore, O: Effects>(
        &mut self,
        holder: Peer,
        ticket: u64,
        key: Key<'_>,
        turn: &mut Turn<'_, S, O>,
    ) {
        let grant = self.grants.by_key.get_mut(key);
        let Some(grant) = grant.filter(|grant| grant.revocation == Some(ticket)) else { return };
        grant.holders.retain(|(known, _)| *known != holder);
        if grant.is_live(turn.now) {
            return;
        }
        for id in self.grants.by_key.remove(key).expect("it is there").writes {
            self.with(id, turn, |this, operation, turn| match operation.phase {
                Phase::Writing(_) => this.evaluate_acks(operation, turn),
                _ => Step::Wait,
            });
        }
    }
}
