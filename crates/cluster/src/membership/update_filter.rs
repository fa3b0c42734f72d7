//! Filters a member's gossip before SWIM processes it.
//!
//! SWIM trusts everything that members report about each other. A lying member, or any sender in a
//! cluster without a shared secret, could thus report that a live node has restarted, which that
//! node cannot refute, or make all others contact addresses at which no node has been seen. A
//! report of an unknown node or of a new run (*boot*) of a node therefore counts only once that
//! process has replied at its address; until then the address is probed. Updates about known
//! processes are left to SWIM, since those can refute them.
//!
//! A member that has been cut off returns with wrong verdicts on the others. They are ignored, because
//! healthy nodes would close their links to each other before the refutation arrives.

use foca::{Codec, Header, Member, State};

use super::Membership;
use ringlane_cluster_types::identity::{Identity, IdentityCodec};
use ringlane_types::time::Instant;

/// Maximum members tracked, including dead ones; updates about further ones are ignored.
pub(super) const MEMBERS_MAX: usize = 4096;

/// Decoded gossip.
pub(super) struct Gossip {
    pub header: Header<Identity>,
    pub updates: Vec<Member<Identity>>,
}

impl Gossip {
    /// Decodes foca's datagram; `None` if it is invalid.
    pub(super) fn read(mut bytes: &[u8]) -> Option<Self> {
        let header = IdentityCodec.decode_header(&mut bytes).ok()?;
        let mut updates = Vec::new();
        if let Some((count, rest)) = bytes.split_first_chunk::<2>() {
            let mut rest = rest;
            for _ in 0..u16::from_be_bytes(*count) {
                updates.push(IdentityCodec.decode_member(&mut rest).ok()?);
            }
        } else if !bytes.is_empty() {
            return None;
        }
        Some(Self { header, updates })
    }

    /// Encodes the gossip for foca.
    pub(super) fn write(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        IdentityCodec.encode_header(&self.header, &mut bytes).expect("there is room");
        if !self.updates.is_empty() {
            assert!(self.updates.len() <= usize::from(u16::MAX), "as many as were read, or fewer");
            bytes.extend_from_slice(&(self.updates.len() as u16).to_be_bytes());
            for member in &self.updates {
                IdentityCodec.encode_member(member, &mut bytes).expect("there is room");
            }
        }
        bytes
    }
}

/// The verdict on an update about a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum UpdateVerdict {
    /// Pass it to SWIM.
    Apply,
    /// Probe the address first.
    Verify,
    /// Ignore it.
    Drop,
    /// The update names another boot of this node: ask members whether the id is in use.
    OwnId,
}

impl Membership {
    /// Whether to listen to `source`, which has proved its address.
    pub(super) fn accepts_from(&self, source: &Identity) -> bool {
        let own = source.key == self.identity().key;
        !own && has_one_host(source) && self.may_replace(source) && self.has_capacity_for(source)
    }

    pub(super) fn verdict_on(
        &self,
        source: &Identity,
        update: &Member<Identity>,
        now: Instant,
    ) -> UpdateVerdict {
        let identity = update.id();
        let me = self.identity();
        if identity.key == me.key {
            return if identity.life() <= me.life() {
                UpdateVerdict::Apply
            } else {
                UpdateVerdict::OwnId
            };
        }
        if !has_one_host(identity) || !self.has_capacity_for(identity) {
            return UpdateVerdict::Drop;
        }
        if identity == source {
            return UpdateVerdict::Apply;
        }
        if update.state() == State::Down
            && self.suspicions.was_absent(source.key)
            && self.foca.iter_members().any(|it| it.id() == identity && it.state() == State::Alive)
        {
            return UpdateVerdict::Drop;
        }
        let known = self.known.get(&identity.key);
        match known {
            Some(known) if identity.life() <= known.identity.life() => UpdateVerdict::Apply,
            // A future boot, even a dead one, would lock out that node's next restart.
            _ if !self.datagrams.envelope.may_have_started(identity.boot, now) => {
                UpdateVerdict::Drop
            }
            // A dead node's update causes no message.
            None if update.state() == State::Down => UpdateVerdict::Apply,
            Some(known) if !known.alive && update.state() == State::Down => UpdateVerdict::Apply,
            _ if update.state() == State::Down || !self.may_replace(identity) => {
                UpdateVerdict::Drop
            }
            _ if self.datagrams.contacts.has_replied(identity) => UpdateVerdict::Apply,
            _ => UpdateVerdict::Verify,
        }
    }

    /// Removes untrusted updates from `gossip` and appends the nodes to probe to `ask`. True if
    /// members should be asked about this node's own id.
    pub(super) fn filter_updates(
        &self,
        gossip: &mut Gossip,
        now: Instant,
        ask: &mut Vec<Identity>,
    ) -> bool {
        let source = gossip.header.src.clone();
        let mut own = false;
        gossip.updates.retain(|update| match self.verdict_on(&source, update, now) {
            UpdateVerdict::Apply => true,
            UpdateVerdict::Verify => {
                ask.push(update.id().clone());
                false
            }
            UpdateVerdict::Drop => false,
            UpdateVerdict::OwnId => {
                own |= update.state() != State::Down;
                false
            }
        });
        let me = self.identity().key;
        assert!(ask.iter().all(|identity| identity.key != me), "a node verifies others only");
        own
    }

    /// Whether `identity` may replace the known boot: a later boot needs the same address (so the
    /// former process is gone) or a dead predecessor. Earlier boots are left to SWIM.
    fn may_replace(&self, identity: &Identity) -> bool {
        self.known.get(&identity.key).is_none_or(|known| {
            let former = &known.identity;
            !known.alive || former.gossip == identity.gossip || identity.boot <= former.boot
        })
    }

    fn has_capacity_for(&self, identity: &Identity) -> bool {
        self.known.contains_key(&identity.key)
            || self.foca.iter_membership_state().len() < MEMBERS_MAX
    }

    /// Schedules asking members whether another process uses this node's id, at most once per
    /// `JOIN_PERIOD_ALONE`.
    pub(super) fn verify_own_id(&mut self, now: Instant) {
        if self.id_verified_at.is_none_or(|at| now.since(at) >= super::JOIN_PERIOD_ALONE) {
            self.id_verified_at = Some(now);
            self.declared_dead = true;
            self.join_at = Some(now);
        }
    }
}

/// Connections are made only to the host that replies to gossip.
fn has_one_host(identity: &Identity) -> bool {
    identity.link.ip() == identity.gossip.ip()
}
