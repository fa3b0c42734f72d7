//! Handles incoming gossip datagrams, and trusts each only as far as its sender's address or
//! cluster key has been verified.

use core::net::SocketAddr;

use super::admission::Rejection;
use super::contacts::JoinProbe;
use super::envelope::{self, Head, IdHolder, Kind, Opened};
use super::event::GOSSIP_BYTES_MAX;
use super::update_filter::Gossip;
use super::{ID_IN_USE_TIMEOUT, Membership, MembershipEffect};
use ringlane_cluster_types::fingerprint::GossipRefusal;
use ringlane_cluster_types::identity::Identity;
use ringlane_types::time::Instant;
use ringlane_types::wire::{CodecError, Reader, Writer};

impl Membership {
    /// Handles a received datagram. Neither its content nor its sender is trusted.
    pub(super) fn datagram(
        &mut self,
        from: SocketAddr,
        bytes: &[u8],
        now: Instant,
        effects: &mut Vec<MembershipEffect>,
    ) {
        match self.datagrams.envelope.open(bytes, now) {
            Opened::Noise => {}
            Opened::Refused { reason, report } => {
                effects.push(MembershipEffect::Refused { from, reason });
                if report {
                    // The nonce of a probe: nothing else is disclosed.
                    let nonce = Reader::new(&bytes[envelope::HEAD_BYTES..]).u64().unwrap_or(0);
                    self.datagrams.refuse(from, nonce, reason, None, bytes.len(), now, effects);
                }
            }
            Opened::RefusedUs { reason, terms, nonce, other } => {
                let Some(probe) = self.datagrams.contacts.replied(nonce, now) else { return };
                effects.push(MembershipEffect::RefusedBy { from, reason, terms });
                if let Some(other) = other {
                    self.on_id_in_use(probe, other, now, effects);
                }
            }
            Opened::Accepted { kind, head, body } => {
                let asked_with = bytes.len();
                let mut reader = Reader::new(&body);
                // A malformed datagram is dropped.
                _ = match kind {
                    Kind::Gossip => self.on_gossip(head, &body, asked_with, now, effects),
                    Kind::JoinProbe => {
                        self.on_join_probe(from, head, &mut reader, asked_with, now, effects)
                    }
                    Kind::JoinAck => self.on_join_ack(from, head, &mut reader, now, effects),
                    Kind::Cookie => self.on_cookie(head, &mut reader, now, effects),
                    Kind::Refused => Ok(()),
                };
            }
        }
    }

    /// Handles a claim that a live process at `other` uses this node's id. Only that process itself
    /// is believed, and only if a member has named it or it started first: a later process must not
    /// end an earlier one.
    fn on_id_in_use(
        &mut self,
        probe: JoinProbe,
        other: IdHolder,
        now: Instant,
        effects: &mut Vec<MembershipEffect>,
    ) {
        let alone = self.foca.num_members() == 0;
        if probe.to == other.address {
            if probe.named_by_member || (alone && other.boot < self.identity().boot) {
                self.supersede(other.address, effects);
            }
            return;
        }
        if other.address != self.identity().gossip {
            self.send_join_probe(other.address, true, true, now, effects);
        }
        // The other process may have just exited, which members take a while to notice.
        let since = *self.id_in_use_since.get_or_insert(now);
        if alone && now.since(since) >= ID_IN_USE_TIMEOUT {
            self.supersede(other.address, effects);
        }
    }

    fn supersede(&mut self, by: SocketAddr, effects: &mut Vec<MembershipEffect>) {
        if !std::mem::replace(&mut self.superseded, true) {
            effects.push(MembershipEffect::Superseded { by });
        }
    }

    /// Whether a sender that has proved its address is of an admissible cluster.
    fn hears(
        &mut self,
        from: SocketAddr,
        head: Head,
        is_named: bool,
        now: Instant,
        effects: &mut Vec<MembershipEffect>,
    ) -> bool {
        let checked = self.check_sender(head, is_named, now);
        match checked {
            Ok(()) => self.follow(head.trailer.affiliation, now),
            Err(Rejection::Uninvited) => {}
            Err(Rejection::Refused(reason)) => {
                effects.push(MembershipEffect::Refused { from, reason })
            }
        }
        checked.is_ok()
    }

    fn on_gossip(
        &mut self,
        head: Head,
        body: &[u8],
        asked_with: usize,
        now: Instant,
        effects: &mut Vec<MembershipEffect>,
    ) -> Result<(), CodecError> {
        let source = sender_identity(head, &mut Reader::new(body))?;
        if head.shown != self.datagrams.envelope.secret.cookie(source.gossip) {
            // Perhaps this node was restarted after giving out its cookie.
            let mut own = Vec::new();
            own.put_address(self.identity().gossip);
            let to = source.gossip;
            let shown = head.cookie;
            self.datagrams.reply(Kind::Cookie, to, shown, &own, asked_with, now, effects);
            return Ok(());
        }
        if !self.admits(&source) || !self.accepts_from(&source) {
            return Ok(());
        }
        let mut gossip = Gossip::read(body).ok_or(CodecError::Unknown)?;
        let is_named =
            self.names(&source, source.gossip) || self.is_reclaimed_as(&gossip.header.dst, now);
        if !self.hears(source.gossip, head, is_named, now, effects) {
            return Ok(());
        }
        self.datagrams.contacts.proved(&source, head.cookie, now);
        self.datagrams.contacts.record_trailer(source.gossip, head.trailer, now);
        if self.was_cut_off_from(source.key, source.boot) {
            // Reporting its death to the sender would make it renew its identity, and other nodes
            // lose track of it. Check first whether it hears this node.
            self.send_join_probe(source.gossip, false, true, now, effects);
            return Ok(());
        }
        let mut ask = Vec::new();
        if self.filter_updates(&mut gossip, now, &mut ask) {
            self.verify_own_id(now);
        }
        let mut filtered = gossip.write();
        // Version 17 also fills the trailer's space. Updates are resent, so one can be dropped.
        if filtered.len() > GOSSIP_BYTES_MAX {
            gossip.updates.pop();
            filtered = gossip.write();
        }
        self.with_foca(now, effects, |foca, runtime| foca.handle_data(&filtered, runtime));
        for identity in ask {
            self.send_join_probe(identity.gossip, false, true, now, effects);
        }
        Ok(())
    }

    /// Replies to a join probe with this node's identity, and with a later boot of the prober's id
    /// if one is known here.
    fn on_join_probe(
        &mut self,
        from: SocketAddr,
        head: Head,
        reader: &mut Reader<'_>,
        asked_with: usize,
        now: Instant,
        effects: &mut Vec<MembershipEffect>,
    ) -> Result<(), CodecError> {
        let nonce = reader.u64()?;
        let guest = sender_identity(head, reader)?;
        let known = self.known.get(&guest.key);
        let later = known.filter(|known| known.identity.boot > guest.boot);
        let later = later.map(|known| known.identity.clone());
        let other = if guest.key == self.identity().key {
            Some(self.identity())
        } else {
            let elsewhere = known.filter(|known| {
                let Identity { boot, gossip, .. } = &known.identity;
                known.alive && *boot != guest.boot && *gossip != guest.gossip
            });
            elsewhere.map(|known| &known.identity)
        };
        let other = other.map(|other| IdHolder { address: other.gossip, boot: other.boot });
        let refusal = match self.check_sender(head, self.names(&guest, from), now) {
            Ok(()) => None,
            Err(Rejection::Uninvited) => return Ok(()),
            Err(Rejection::Refused(reason)) => Some(reason),
        };
        let reason = match other {
            _ if !self.admits(&guest) => Some(GossipRefusal::NotListed),
            // Node ids are unique only within a cluster.
            _ if refusal.is_some() => refusal,
            Some(_) => Some(GossipRefusal::IdInUse),
            None => None,
        };
        if let Some(reason) = reason {
            effects.push(MembershipEffect::Refused { from, reason });
            let other = other.filter(|_| reason == GossipRefusal::IdInUse);
            self.datagrams.refuse(from, nonce, reason, other, asked_with, now, effects);
            return Ok(());
        }
        let mut body = Vec::new();
        body.put_u64(nonce);
        self.identity().write(&mut body);
        if let Some(later) = later {
            later.write(&mut body);
        }
        self.datagrams.reply(Kind::JoinAck, from, head.cookie, &body, asked_with, now, effects);
        Ok(())
    }

    fn on_join_ack(
        &mut self,
        from: SocketAddr,
        head: Head,
        reader: &mut Reader<'_>,
        now: Instant,
        effects: &mut Vec<MembershipEffect>,
    ) -> Result<(), CodecError> {
        let nonce = reader.u64()?;
        let host = sender_identity(head, reader)?;
        let Some(probe) = self.datagrams.contacts.replied(nonce, now) else { return Ok(()) };
        if !self.admits(&host) {
            effects.push(MembershipEffect::Refused { from, reason: GossipRefusal::NotListed });
            return Ok(());
        }
        if !self.hears(from, head, self.names(&host, probe.to), now, effects) {
            return Ok(());
        }
        if host.gossip != probe.to {
            // The node claims another address, at which it has not replied yet.
            self.send_join_probe(host.gossip, false, true, now, effects);
            return Ok(());
        }
        if !self.accepts_from(&host) {
            return Ok(());
        }
        self.datagrams.contacts.proved(&host, head.cookie, now);
        self.datagrams.contacts.record_trailer(host.gossip, head.trailer, now);
        self.id_in_use_since = None;
        if let Some(gossip) = self.datagrams.contacts.release(host.gossip) {
            self.send_gossip(host.gossip, gossip, now, effects);
        }
        self.suspicions.clear_suspicion(host.key);
        match Identity::read(reader) {
            Ok(by)
                if by.key == self.identity().key
                    && by.boot > self.identity().boot
                    && self.datagrams.envelope.may_have_started(by.boot, now) =>
            {
                self.supersede(by.gossip, effects);
            }
            _ => {
                if self.was_cut_off_from(host.key, host.boot) {
                    self.rejoin(effects);
                }
                self.with_foca(now, effects, |foca, runtime| foca.announce(host, runtime));
            }
        }
        Ok(())
    }

    /// Records the new cookie that datagrams to an address must carry.
    fn on_cookie(
        &mut self,
        head: Head,
        reader: &mut Reader<'_>,
        now: Instant,
        effects: &mut Vec<MembershipEffect>,
    ) -> Result<(), CodecError> {
        let address = reader.address()?;
        let checked = self.check_sender(head, self.join.contains(&address), now);
        if checked.is_ok() && head.shown == self.datagrams.envelope.secret.cookie(address) {
            self.datagrams.contacts.renewed(address, head.cookie);
            if let Some(gossip) = self.datagrams.contacts.release(address) {
                self.send_gossip(address, gossip, now, effects);
            }
        }
        Ok(())
    }
}

/// Decodes the sender's identity, and checks that it matches the header.
fn sender_identity(head: Head, reader: &mut Reader<'_>) -> Result<Identity, CodecError> {
    let identity = Identity::read(reader)?;
    let names_itself = identity.key == head.sender && identity.boot == head.boot;
    if names_itself { Ok(identity) } else { Err(CodecError::Unknown) }
}
