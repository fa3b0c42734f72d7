//! Builds this node's gossip datagrams and limits where they may be sent.
//!
//! An unverified sender gets no more bytes than it sent, and gossip goes only to receivers that
//! have proved that they want it; see `contacts`.

use core::net::SocketAddr;

use super::contacts::Contacts;
use super::envelope::{Envelope, IdHolder, Kind};
use super::{JOIN_ACK_BYTES_MAX, MembershipEffect};
use ringlane_cluster_types::fingerprint::GossipRefusal;
use ringlane_cluster_types::identity::Identity;
use ringlane_types::time::Instant;
use ringlane_types::wire::Writer;

/// The sending state of gossip: the envelope and the verified addresses.
pub(super) struct Datagrams {
    pub envelope: Envelope,
    pub contacts: Contacts,
}

impl Datagrams {
    /// Refuses a sender with a reason, in no more bytes than it sent.
    #[allow(clippy::too_many_arguments)]
    pub(super) fn refuse(
        &mut self,
        to: SocketAddr,
        nonce: u64,
        reason: GossipRefusal,
        other: Option<IdHolder>,
        asked_with: usize,
        now: Instant,
        effects: &mut Vec<MembershipEffect>,
    ) {
        let mut body = Vec::new();
        body.put_u64(nonce);
        body.put_u8(reason as u8);
        if let Some(IdHolder { address, boot }) = other {
            body.put_address(address);
            body.put_u64(boot.0);
        }
        self.reply(Kind::Refused, to, 0, &body, asked_with, now, effects);
    }

    /// Replies to an unverified sender, with no more bytes than it sent.
    #[allow(clippy::too_many_arguments)]
    pub(super) fn reply(
        &mut self,
        kind: Kind,
        to: SocketAddr,
        shown: u64,
        body: &[u8],
        asked_with: usize,
        now: Instant,
        effects: &mut Vec<MembershipEffect>,
    ) {
        let bytes = self.envelope.seal(kind, to, shown, body, now);
        if bytes.len() <= asked_with {
            effects.push(MembershipEffect::Send { to, bytes });
        }
    }

    /// Asks the node at an address to identify itself. `unverified`: the address is known only from
    /// others, so it is probed less often.
    pub(super) fn send_join_probe(
        &mut self,
        me: &Identity,
        to: SocketAddr,
        named_by_member: bool,
        unverified: bool,
        now: Instant,
        effects: &mut Vec<MembershipEffect>,
    ) {
        let secret = &mut self.envelope.secret;
        let Some(nonce) = self.contacts.begin_probe(to, named_by_member, unverified, secret, now)
        else {
            return;
        };
        let mut body = Vec::with_capacity(JOIN_ACK_BYTES_MAX);
        body.put_u64(nonce);
        me.write(&mut body);
        assert!(body.len() <= JOIN_ACK_BYTES_MAX, "only padding is added");
        body.resize(JOIN_ACK_BYTES_MAX, 0);
        let shown = self.contacts.cookie_of(to).unwrap_or(0);
        let bytes = self.envelope.seal(Kind::JoinProbe, to, shown, &body, now);
        effects.push(MembershipEffect::Send { to, bytes });
    }

    /// Sends foca's datagram, or holds it and probes `to` if the address is not verified yet.
    pub(super) fn send_gossip(
        &mut self,
        me: &Identity,
        to: SocketAddr,
        gossip: Vec<u8>,
        now: Instant,
        effects: &mut Vec<MembershipEffect>,
    ) {
        if let Some(shown) = self.contacts.cookie_of(to) {
            let bytes = self.envelope.seal(Kind::Gossip, to, shown, &gossip, now);
            effects.push(MembershipEffect::Send { to, bytes });
        } else {
            self.contacts.hold(to, gossip, now);
            self.send_join_probe(me, to, false, true, now, effects);
        }
    }
}
