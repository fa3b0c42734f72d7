//! Failure detection by SWIM gossip, driven by events and a given time.
//!
//! The crate foca implements SWIM. This module adds the timers, wraps every datagram so that only
//! nodes of the same cluster are accepted, discovers the first members through the addresses of
//! `--join`, and rediscovers them after a partition in which all nodes declared each other dead.
//!
//! ```text
//! | magic u32 | kind u8 | cluster u64 | parameters u64 | sender u64 | boot u64 | sequence u64 |
//! | cookie shown u64 | cookie wanted u64 | body | tag, 16 bytes, only with a key |  little-endian
//!
//! kind      body                          what makes it trustworthy    what it may do
//! gossip    foca's, from the sender's     the cookie that we gave      everything in SWIM, see
//!           identity on                   that identity's address      `update_filter`
//! probe     nonce, identity, padding      nothing                      a reply no longer than it
//! join ack  nonce, identity, perhaps a    the nonce of a probe of      its identity has replied;
//!           later boot of the prober      ours at that address         a later boot ends this one
//! refused   nonce, reason; if the id is   the nonce; the id in use     a line in the log; see
//!           in use address and boot       with a key also the tag      `on_id_in_use`
//! cookie    the sender's address          the cookie that we gave      what we send there carries
//!                                         that address                 the new cookie
//! ```
//!
//! With a key, every datagram except a refusal must also carry a valid tag. A cluster without a key
//! cannot authenticate a sender, but it can verify the sender's address: see `contacts`.
//!
//! With a cluster key, a datagram must also carry a sequence number that its sender has not used
//! before. The number contains the time, so that a replay fails even after this node restarts. A
//! refusal states its reason, which both sides log.
//!
//! This module decides only liveness. The roster (the agreed membership) decides which nodes hold
//! data: a node that is unresponsive for a while stays on the roster, or every brief outage would
//! move its keys.

use core::net::SocketAddr;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use foca::{Foca, NoCustomBroadcast, OwnedNotification};
use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt, SeedableRng};

use ringlane_cluster_types::identity::{
    Boot, IDENTITY_BYTES_MAX, Identity, IdentityCodec, NodeKey, Role,
};
use ringlane_cluster_types::keys::{Keyring, TAG_BYTES};
use ringlane_types::time::Instant;

mod admission;
mod contacts;
mod datagrams;
mod envelope;
mod event;
mod incoming;
mod suspicion;
mod swim_timers;
#[cfg(test)]
mod tests;
mod trailer;
mod update_filter;

use admission::Admission;
use contacts::{Contacts, Secret};
use datagrams::Datagrams;
use envelope::Envelope;
use event::swim;
pub use event::{MembershipEffect, MembershipEvent};
use ringlane_cluster_types::settings::MembershipSettings;
use ringlane_cluster_types::status::Health;
use suspicion::Suspicions;
use swim_timers::SwimTimers;
use trailer::TRAILER_BYTES;

/// Maximum members, including dead ones, remembered for finding the cluster again.
const KNOWN_MAX: usize = 2048;
/// Longest body of a join ack. Join probes are padded to it, so that a forged sender address cannot
/// attract more bytes than were sent in its name.
const JOIN_ACK_BYTES_MAX: usize = 8 + 2 * IDENTITY_BYTES_MAX;
/// The largest payload that any IPv6 path carries without fragmentation.
const DATAGRAM_BYTES_MAX: usize = 1232;
/// An isolated node that keeps hearing that its id is in use gives up after this.
const ID_IN_USE_TIMEOUT: Duration = Duration::from_secs(30);
/// Interval at which a node without live members looks for one.
const JOIN_PERIOD_ALONE: Duration = Duration::from_secs(1);
/// Interval at which a node with live members probes the `--join` addresses still missing.
pub(crate) const JOIN_PERIOD: Duration = Duration::from_secs(15);

const _: () = {
    assert!(
        envelope::HEAD_BYTES + event::GOSSIP_BYTES_MAX + TRAILER_BYTES + TAG_BYTES
            <= DATAGRAM_BYTES_MAX,
        "gossip fits a datagram"
    );
    assert!(JOIN_PERIOD_ALONE.as_millis() < JOIN_PERIOD.as_millis());
    assert!(KNOWN_MAX > ringlane_ring::NODES_MAX, "no member is forgotten for another");
    assert!(update_filter::MEMBERS_MAX >= KNOWN_MAX);
    assert!(
        envelope::HEAD_BYTES + JOIN_ACK_BYTES_MAX + TRAILER_BYTES + TAG_BYTES <= DATAGRAM_BYTES_MAX,
        "a join probe is not cut into fragments"
    );
};

/// This node's view of which nodes are alive.
pub struct Membership {
    foca: Foca<Identity, IdentityCodec, Xoshiro256PlusPlus, NoCustomBroadcast>,
    swim: foca::Config,
    listed: Option<Arc<[Box<str>]>>,
    join: Vec<SocketAddr>,
    random: Xoshiro256PlusPlus,
    swim_timers: SwimTimers,
    join_at: Option<Instant>,
    suspicions: Suspicions,
    datagrams: Datagrams,
    admission: Admission,
    /// When members were last asked whether another process has replaced this node.
    id_verified_at: Option<Instant>,
    /// Since when this node has only heard that it was replaced.
    id_in_use_since: Option<Instant>,
    probe_period: Duration,
    /// A suspicion ends after this.
    suspect_max: Duration,
    /// Members as last reported, and where to look for them.
    known: HashMap<NodeKey, Known>,
    /// The others declared us dead since the last probe; the member probed next may know a later boot
    /// of ours.
    declared_dead: bool,
    superseded: bool,
    left: bool,
}

#[derive(Clone, Debug)]
struct Known {
    identity: Identity,
    alive: bool,
}

impl Membership {
    /// The membership of the node `identity`. `seed` determines every random choice.
    pub fn new(identity: Identity, settings: &MembershipSettings, seed: u64) -> Self {
        assert!(!settings.probe_period.is_zero() && settings.missed_max > 0);
        let mut random = Xoshiro256PlusPlus::seed_from_u64(seed);
        let gossip_random = Xoshiro256PlusPlus::seed_from_u64(random.random());
        let secret = Secret::new(std::array::from_fn(|_| random.random()));
        let envelope = Envelope::new(settings, identity.key, identity.boot, secret);
        Self {
            foca: Foca::new(identity, swim(settings), gossip_random, IdentityCodec),
            swim: swim(settings),
            listed: settings.listed.clone(),
            join: settings.join.clone(),
            random,
            swim_timers: SwimTimers::default(),
            join_at: None,
            suspicions: Suspicions::default(),
            datagrams: Datagrams { envelope, contacts: Contacts::default() },
            admission: Admission::default(),
            id_verified_at: None,
            id_in_use_since: None,
            probe_period: settings.probe_period,
            suspect_max: settings.probe_period * (settings.missed_max + 1),
            known: HashMap::new(),
            declared_dead: false,
            superseded: false,
            left: false,
        }
    }

    /// This node's current identity.
    pub fn identity(&self) -> &Identity {
        self.foca.identity()
    }

    /// Handles one event; its effects are appended to `effects`.
    pub fn handle(
        &mut self,
        event: MembershipEvent<'_>,
        now: Instant,
        effects: &mut Vec<MembershipEffect>,
    ) {
        if self.left || self.superseded {
            return;
        }
        match event {
            MembershipEvent::Start => {
                self.suspicions.check_at = Some(now.after(self.probe_period));
                self.send_join_probes(now, effects);
            }
            MembershipEvent::Tick => self.tick(now, effects),
            MembershipEvent::Datagram { from, bytes } => self.datagram(from, bytes, now, effects),
            MembershipEvent::Join(addresses) => {
                self.join = addresses.to_vec();
                self.send_join_probes(now, effects);
            }
            MembershipEvent::ListenerGone { node, boot } => self.suspect(node, boot, now, effects),
            MembershipEvent::Leave => {
                self.with_foca(now, effects, |foca, runtime| foca.leave_cluster(runtime));
                self.left = true;
                self.swim_timers.clear();
                self.join_at = None;
                self.suspicions.check_at = None;
                assert!(self.next_deadline().is_none(), "whoever has left does nothing more");
            }
        }
    }

    /// When the next [`MembershipEvent::Tick`] is due.
    pub fn next_deadline(&self) -> Option<Instant> {
        if self.superseded {
            return None;
        }
        [self.swim_timers.next(), self.join_at, self.suspicions.check_at]
            .into_iter()
            .flatten()
            .min()
    }

    /// All other remembered members, sorted by id.
    pub fn members(&self) -> Vec<(Identity, Health)> {
        let me = self.identity().key;
        let mut members: Vec<(Identity, Health)> = self
            .foca
            .iter_membership_state()
            // A node that was declared dead also remembers its own former identity.
            .filter(|member| member.id().key != me)
            .map(|member| {
                let health = match member.state() {
                    foca::State::Alive => Health::Alive,
                    foca::State::Suspect => Health::Suspect,
                    foca::State::Down => Health::Dead,
                };
                (member.id().clone(), health)
            })
            .collect();
        members.sort_by(|a, b| a.0.id.cmp(&b.0.id));
        members
    }

    fn tick(&mut self, now: Instant, effects: &mut Vec<MembershipEffect>) {
        while let Some(timer) = self.swim_timers.take_due(now) {
            self.with_foca(now, effects, |foca, runtime| foca.handle_timer(timer, runtime));
        }
        if self.join_at.is_some_and(|at| at <= now) {
            self.send_join_probes(now, effects);
        }
        if self.suspicions.check_at.is_some_and(|at| at <= now) {
            let members = self.foca.iter_membership_state();
            let limit = self.suspect_max;
            let period = self.probe_period;
            let overdue = self.suspicions.overdue(members, now, limit, period);
            if !overdue.is_empty() {
                self.with_foca(now, effects, |foca, runtime| {
                    foca.apply_many(overdue.into_iter(), true, runtime)
                });
            }
        }
    }

    /// Suspects a member whose process seems to be gone, and probes it.
    fn suspect(
        &mut self,
        node: NodeKey,
        boot: Boot,
        now: Instant,
        effects: &mut Vec<MembershipEffect>,
    ) {
        let member = self.foca.iter_membership_state().find(|member| {
            let Identity { key, boot: its_boot, .. } = member.id();
            (*key, *its_boot) == (node, boot) && member.state() != foca::State::Down
        });
        let Some(member) = member.cloned() else { return };
        let incarnation = member.incarnation();
        if !self.suspicions.suspect_on_evidence(node, incarnation, now.after(self.probe_period)) {
            return;
        }
        let identity = member.id().clone();
        let to = identity.gossip;
        let named_by_member = false;
        let unverified = false;
        let suspect = foca::Member::new(identity, incarnation, foca::State::Suspect);
        self.with_foca(now, effects, |foca, runtime| {
            foca.apply_many(std::iter::once(suspect), true, runtime)
        });
        self.send_join_probe(to, named_by_member, unverified, now, effects);
    }

    /// The cookie to present when dialling the member at `address`; 0 if it has issued none.
    pub fn pass_to(&self, address: SocketAddr) -> u64 {
        self.datagrams.contacts.cookie_of(address).unwrap_or(0)
    }

    /// The highest link version of the node at `address`; the lowest until that node has replied.
    pub(crate) fn link_version_at(&self, address: SocketAddr) -> u16 {
        self.datagrams.contacts.trailer_of(address).link_version
    }

    /// The role that the node at `address` last stated.
    pub(crate) fn role_at(&self, address: SocketAddr) -> Role {
        self.datagrams.contacts.trailer_of(address).role
    }

    /// Whether no other node is alive, apart from routers.
    fn is_alone(&self) -> bool {
        self.foca.iter_members().all(|member| self.role_at(member.id().gossip) == Role::Router)
    }

    /// Replaces the cluster keys. The cluster must already use a key.
    pub(crate) fn set_keys(&mut self, keys: &Keyring) {
        self.datagrams.envelope.set_keys(keys);
    }

    /// Whether to accept a link from a peer that claims to be this boot of `node`: the boot must be
    /// alive, and `pass` must be the cookie that was sent to its address.
    pub fn admits_link(&self, node: NodeKey, boot: Boot, pass: u64) -> bool {
        self.known.get(&node).is_some_and(|known| {
            let cookie = self.datagrams.envelope.secret.cookie(known.identity.gossip);
            known.alive && known.identity.boot == boot && pass == cookie
        })
    }

    /// Whether this node considers all others dead, including `node`. Most likely this node was
    /// itself cut off.
    fn was_cut_off_from(&self, node: NodeKey, boot: Boot) -> bool {
        self.foca.num_members() == 0
            && self.foca.iter_membership_state().any(|member| {
                let Identity { key, boot: its_boot, .. } = member.id();
                (*key, *its_boot) == (node, boot) && member.state() == foca::State::Down
            })
    }

    /// Rejoins after being cut off from all nodes, as a renewed member that has forgotten which
    /// nodes it considered dead. Those verdicts then never spread, and no other node needs to renew
    /// itself.
    fn rejoin(&mut self, effects: &mut Vec<MembershipEffect>) {
        let identity = self.identity();
        let former = identity.life();
        let identity = foca::Identity::renew(identity).unwrap_or_else(|| identity.clone());
        assert!(identity.life() > former, "nobody returns from the dead as the same");
        self.reset_swim(identity);
        effects.push(MembershipEffect::Rejoined);
    }

    fn reset_swim(&mut self, identity: Identity) {
        let random = Xoshiro256PlusPlus::seed_from_u64(self.random.random());
        self.foca = Foca::new(identity, self.swim.clone(), random, IdentityCodec);
        self.swim_timers.clear();
    }

    /// Drops all members without spreading a verdict, and probes for them again later.
    fn forget_members(&mut self, now: Instant, effects: &mut Vec<MembershipEffect>) {
        self.reset_swim(self.identity().clone());
        let mut known = Vec::from_iter(self.known.values().map(|known| known.identity.clone()));
        known.sort_by_key(|identity| identity.key);
        known.into_iter().for_each(|identity| self.report(identity, false, effects));
        self.join_at = Some(now.after(JOIN_PERIOD_ALONE));
    }

    fn admits(&self, identity: &Identity) -> bool {
        self.listed.as_ref().is_none_or(|listed| listed.iter().any(|id| **id == *identity.id))
    }

    /// Probes for members: all `--join` addresses that are not known to be alive and, if no member
    /// is alive, a few former members.
    fn send_join_probes(&mut self, now: Instant, effects: &mut Vec<MembershipEffect>) {
        let alone = self.is_alone();
        let recheck = std::mem::take(&mut self.declared_dead);
        let mut addresses: Vec<SocketAddr> = self.join.clone();
        if alone || recheck {
            let mut known: Vec<&Known> = self.known.values().collect();
            known.sort_by_key(|known| known.identity.key);
            for _ in 0..3.min(known.len()) {
                let chosen = self.random.random_range(0..known.len());
                addresses.push(known.swap_remove(chosen).identity.gossip);
            }
        }
        let ours = self.identity().gossip;
        addresses.sort_unstable();
        addresses.dedup();
        for to in addresses {
            let alive = |known: &Known| known.alive && known.identity.gossip == to;
            if to != ours && (recheck || !self.known.values().any(alive)) {
                self.send_join_probe(to, false, false, now, effects);
            }
        }
        self.join_at = Some(now.after(if alone { JOIN_PERIOD_ALONE } else { JOIN_PERIOD }));
    }

    /// Asks the node at an address to identify itself. `unverified`: the address is known only from
    /// others, so it is probed less often.
    fn send_join_probe(
        &mut self,
        to: SocketAddr,
        named_by_member: bool,
        unverified: bool,
        now: Instant,
        effects: &mut Vec<MembershipEffect>,
    ) {
        let me = self.foca.identity();
        self.datagrams.send_join_probe(me, to, named_by_member, unverified, now, effects);
    }

    /// Sends foca's datagram once the receiver's address is verified.
    fn send_gossip(
        &mut self,
        to: SocketAddr,
        gossip: Vec<u8>,
        now: Instant,
        effects: &mut Vec<MembershipEffect>,
    ) {
        // A router that was accepted before the roster arrived would take this node for alive.
        if self.refuses(self.datagrams.contacts.trailer_of(to).role) {
            return;
        }
        self.datagrams.send_gossip(self.foca.identity(), to, gossip, now, effects);
    }

    /// Runs foca and turns its requests into effects and timers.
    fn with_foca(
        &mut self,
        now: Instant,
        effects: &mut Vec<MembershipEffect>,
        act: impl FnOnce(
            &mut Foca<Identity, IdentityCodec, Xoshiro256PlusPlus, NoCustomBroadcast>,
            &mut foca::AccumulatingRuntime<Identity>,
        ) -> Result<(), foca::Error>,
    ) {
        let mut runtime = foca::AccumulatingRuntime::new();
        let before = self.identity().life();
        // What foca rejects is dropped.
        _ = act(&mut self.foca, &mut runtime);
        assert!(self.identity().life() >= before, "nobody returns as who it was before");
        let is_suspect = |member: &foca::Member<Identity>| member.state() == foca::State::Suspect;
        if self.may_be_refused() && self.foca.iter_members().any(is_suspect) {
            return self.forget_members(now, effects);
        }
        while let Some((after, timer)) = runtime.to_schedule() {
            self.swim_timers.add(now.after(after), timer);
        }
        while let Some((to, gossip)) = runtime.to_send() {
            self.send_gossip(to.gossip, gossip.to_vec(), now, effects);
        }
        while let Some(notification) = runtime.to_notify() {
            self.notified(notification, now, effects);
        }
    }

    fn notified(
        &mut self,
        notification: OwnedNotification<Identity>,
        now: Instant,
        effects: &mut Vec<MembershipEffect>,
    ) {
        match notification {
            OwnedNotification::MemberUp(identity) => self.report(identity, true, effects),
            OwnedNotification::MemberDown(identity) => {
                self.report(identity, false, effects);
                if self.is_alone() {
                    self.join_at = Some(now);
                }
            }
            OwnedNotification::Rename(_, identity) => {
                let alive = self.known.get(&identity.key).is_some_and(|known| known.alive);
                if alive {
                    self.report(identity, true, effects);
                }
            }
            OwnedNotification::Rejoin(_) => {
                effects.push(MembershipEffect::Rejoined);
                self.declared_dead = true;
                self.join_at = Some(now);
                // foca resumes probing with the next update, which may never come if the peer that
                // reported our death ends now.
                self.with_foca(now, effects, |foca, runtime| {
                    foca.apply_many(std::iter::empty(), false, runtime)
                });
            }
            OwnedNotification::Idle => self.join_at = Some(now),
            OwnedNotification::Active | OwnedNotification::Defunct => {}
        }
    }

    fn report(&mut self, identity: Identity, alive: bool, effects: &mut Vec<MembershipEffect>) {
        let unchanged = self.known.get(&identity.key).is_some_and(|known| {
            let Identity { boot, link, gossip, .. } = &known.identity;
            (known.alive, boot, link, gossip)
                == (alive, &identity.boot, &identity.link, &identity.gossip)
        });
        if self.known.len() >= KNOWN_MAX && !self.known.contains_key(&identity.key) {
            let dead = self.known.iter().filter(|(_, known)| !known.alive).map(|(key, _)| *key);
            let Some(forgotten) = dead.min() else { return };
            self.known.remove(&forgotten);
        }
        self.known.insert(identity.key, Known { identity: identity.clone(), alive });
        assert!(self.known.len() <= KNOWN_MAX);
        if !unchanged {
            effects.push(if alive {
                MembershipEffect::Alive(identity)
            } else {
                MembershipEffect::Dead(identity)
            });
        }
    }
}
