//! The envelope of gossip datagrams, which identifies the sender and authenticates the content.
//!
//! With a key, AES-256-GCM-SIV (RFC 8452) encrypts the body and authenticates the header. All nodes
//! share that key and build their nonces from clocks and ids; this cipher tolerates nonce reuse.

use core::net::SocketAddr;
use std::borrow::Cow;
use std::collections::HashMap;
use std::time::Duration;

use aes_gcm_siv::{AeadInOut, Aes256GcmSiv, KeyInit, Nonce};

use super::contacts::Secret;
use super::trailer::{TRAILER_BYTES, Trailer};
use ringlane_cluster_types::fingerprint::{ClusterFingerprint, GossipRefusal};
use ringlane_cluster_types::identity::{Boot, NodeKey};
use ringlane_cluster_types::keys::{AuthKey, Keyring, TAG_BYTES};
use ringlane_cluster_types::settings::MembershipSettings;
use ringlane_types::time::Instant;
use ringlane_types::wire::{Reader, Writer};

const MAGIC: u32 = u32::from_le_bytes(*b"RLg4");
/// The magic numbers of earlier datagram formats.
const MAGICS_BEFORE: [[u8; 4]; 3] = [*b"RLg1", *b"RLg2", *b"RLg3"];
/// Set in the kind when a tag follows the body.
const TAGGED: u8 = 0x80;
pub(super) const HEAD_BYTES: usize = 61;
/// Sequence numbers remembered for each sender; older ones are refused.
const RECENT_MAX: usize = 64;
/// Maximum senders whose sequence numbers are tracked. Only key holders get an entry.
const SENDERS_MAX: usize = 4096;
/// Bits of a sequence number below its milliseconds.
const COUNTER_BITS: u32 = 20;

/// What a datagram is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// A SWIM message from foca.
    Gossip = 0,
    /// Asks for the receiver's identity. Carries a nonce and the requester's identity, and is
    /// padded to the length of the longest reply.
    JoinProbe = 1,
    /// The nonce of a probe and the identity of the probed node.
    JoinAck = 2,
    /// The nonce of a probe and the reason why it was refused.
    Refused = 3,
    /// The reply to gossip without a valid cookie: carries the correct cookie, and the address that
    /// requires it.
    Cookie = 4,
}

impl Kind {
    /// Returns how many of a datagram's `bytes`, excluding the tag, are not encrypted. A node with
    /// another key must be able to read a probe's nonce and send a readable refusal.
    fn clear_bytes(self, bytes: usize) -> usize {
        match self {
            Kind::Refused => bytes,
            Kind::JoinProbe => bytes.min(HEAD_BYTES + size_of::<u64>()),
            Kind::Gossip | Kind::JoinAck | Kind::Cookie => HEAD_BYTES,
        }
    }
}

/// The sender-specific fields of a datagram's header.
#[derive(Clone, Copy, Debug)]
pub(super) struct Head {
    pub sender: NodeKey,
    pub boot: Boot,
    /// The cookie that this node issued to the sender; 0 for none.
    pub shown: u64,
    /// The cookie that datagrams to the sender must carry.
    pub cookie: u64,
    /// Taken from the end of the body.
    pub trailer: Trailer,
}

/// The result of opening a datagram.
pub(super) enum Opened {
    /// A foreign or malformed datagram, which is ignored.
    Noise,
    /// Not trusted. `report` is set if the sender asked to join and should get a reply.
    Refused { reason: GossipRefusal, report: bool },
    /// The sender claims to refuse this node; the nonce proves whether it was probed.
    RefusedUs {
        reason: GossipRefusal,
        terms: ClusterFingerprint,
        nonce: u64,
        other: Option<IdHolder>,
    },
    /// From the right cluster. Any further trust depends on the datagram's nonce or cookie.
    Accepted { kind: Kind, head: Head, body: Vec<u8> },
}

/// The process that runs under this node's id, according to another node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct IdHolder {
    pub address: SocketAddr,
    pub boot: Boot,
}

/// Wraps and unwraps this node's datagrams.
pub(super) struct Envelope {
    terms: ClusterFingerprint,
    /// One cipher per accepted key, starting with the key in use; empty without a key.
    ciphers: Vec<Aes256GcmSiv>,
    sender: NodeKey,
    boot: Boot,
    /// The last sequence number used.
    sequence: u64,
    clocks_differ_max: Duration,
    /// By sender and boot: two processes that share an id by mistake must not silence each other.
    senders: HashMap<(NodeKey, Boot), Sender>,
    /// The secret from which cookies are derived.
    pub secret: Secret,
    /// Appended to every body but that of a refusal.
    pub trailer: Trailer,
}

/// The numbers an authenticated sender has used.
struct Sender {
    /// Numbers up to this one are refused.
    floor: u64,
    recent: Vec<u64>,
}

impl Envelope {
    pub(super) fn new(
        settings: &MembershipSettings,
        sender: NodeKey,
        boot: Boot,
        secret: Secret,
    ) -> Self {
        Self {
            terms: settings.terms,
            ciphers: settings.key.as_ref().map(ciphers).unwrap_or_default(),
            sender,
            boot,
            sequence: 0,
            clocks_differ_max: settings.clocks_differ_max,
            senders: HashMap::new(),
            secret,
            trailer: Trailer {
                link_version: settings.link_version,
                role: settings.role,
                ..Trailer::ABSENT
            },
        }
    }

    pub(super) fn set_keys(&mut self, keys: &Keyring) {
        assert!(!self.ciphers.is_empty(), "a cluster has a key from its start, or never");
        self.ciphers = ciphers(keys);
    }

    /// Builds a datagram to `to`, carrying the receiver's cookie `shown`.
    pub(super) fn seal(
        &mut self,
        kind: Kind,
        to: SocketAddr,
        shown: u64,
        body: &[u8],
        now: Instant,
    ) -> Vec<u8> {
        let former = self.sequence;
        self.sequence = (now.as_millis() << COUNTER_BITS).max(former + 1);
        assert!(self.sequence > former, "each datagram has a number of its own");
        let mut bytes = Vec::with_capacity(HEAD_BYTES + body.len() + TRAILER_BYTES + TAG_BYTES);
        bytes.put_u32(MAGIC);
        bytes.put_u8(kind as u8 | if self.ciphers.is_empty() { 0 } else { TAGGED });
        self.terms.write(&mut bytes);
        bytes.put_u64(self.sender.0);
        bytes.put_u64(self.boot.0);
        bytes.put_u64(self.sequence);
        bytes.put_u64(shown);
        bytes.put_u64(self.secret.cookie(to));
        assert!(bytes.len() == HEAD_BYTES);
        bytes.extend_from_slice(body);
        if kind != Kind::Refused {
            self.trailer.write(&mut bytes);
        }
        if let Some(cipher) = self.ciphers.first() {
            let (clear, secret) = bytes.split_at_mut(kind.clear_bytes(HEAD_BYTES + body.len()));
            let nonce = nonce(self.sender, self.sequence);
            let tag = cipher.encrypt_inout_detached(&nonce, clear, secret.into());
            bytes.extend_from_slice(&tag.expect("the cipher takes 64 GiB"));
        }
        bytes
    }

    pub(super) fn open(&mut self, bytes: &[u8], now: Instant) -> Opened {
        if bytes.first_chunk::<4>().is_some_and(|magic| MAGICS_BEFORE.contains(magic)) {
            // An older sender could not decode a refusal.
            return Opened::Refused { reason: GossipRefusal::Version, report: false };
        }
        if bytes.len() < HEAD_BYTES || bytes[..4] != MAGIC.to_le_bytes() {
            return Opened::Noise;
        }
        let mut reader = Reader::new(&bytes[4..HEAD_BYTES]);
        let (Ok(kind), Ok(terms), Ok(sender), Ok(boot), Ok(sequence)) = (
            reader.u8(),
            ClusterFingerprint::read(&mut reader),
            reader.u64(),
            reader.u64(),
            reader.u64(),
        ) else {
            return Opened::Noise;
        };
        let (Ok(shown), Ok(cookie)) = (reader.u64(), reader.u64()) else {
            return Opened::Noise;
        };
        let (sender, boot) = (NodeKey(sender), Boot(boot));
        let (tagged, kind) = (kind & TAGGED != 0, kind & !TAGGED);
        let kinds = [Kind::Gossip, Kind::JoinProbe, Kind::JoinAck, Kind::Refused, Kind::Cookie];
        let Some(&kind) = kinds.iter().find(|known| **known as u8 == kind) else {
            return Opened::Noise;
        };
        let end = bytes.len() - if tagged { TAG_BYTES } else { 0 };
        let Some(body) = bytes.get(HEAD_BYTES..end) else {
            return Opened::Noise;
        };
        // Only a join probe gets a reply: replying to every forged datagram would amplify traffic.
        let refused = |reason| Opened::Refused { reason, report: kind == Kind::JoinProbe };
        let authentic = match tagged {
            true => self.decrypt(kind, &nonce(sender, sequence), bytes).map(Cow::Owned),
            false => self.ciphers.is_empty().then_some(Cow::Borrowed(body)),
        };
        if kind == Kind::Refused {
            return refusal(body, terms, authentic.is_some()).unwrap_or(Opened::Noise);
        }
        if let Some(reason) = self.terms.refuse(&terms) {
            return refused(reason);
        }
        let Some(body) = authentic else { return refused(GossipRefusal::Key) };
        // Either our own datagram, received at another of our addresses, or one from another
        // process that runs under our id and must be notified of the conflict.
        if sender == self.sender && (boot == self.boot || kind != Kind::JoinProbe) {
            return Opened::Noise;
        }
        if !self.may_have_started(boot, now) {
            return refused(GossipRefusal::Replay);
        }
        if tagged && !self.first_time(sender, boot, sequence, now) {
            return Opened::Refused { reason: GossipRefusal::Replay, report: false };
        }
        let (message, trailer) = Trailer::split(&body);
        let body = message.to_vec();
        Opened::Accepted { kind, head: Head { sender, boot, shown, cookie, trailer }, body }
    }

    /// The body of a datagram with head and tag, if it was sealed with an accepted key.
    fn decrypt(&self, kind: Kind, nonce: &Nonce, datagram: &[u8]) -> Option<Vec<u8>> {
        let (sealed, tag) = datagram.split_last_chunk::<TAG_BYTES>()?;
        let clear = &sealed[..kind.clear_bytes(sealed.len())];
        self.ciphers.iter().find_map(|cipher| {
            let mut body = sealed[HEAD_BYTES..].to_vec();
            let secret = &mut body[clear.len() - HEAD_BYTES..];
            cipher.decrypt_inout_detached(nonce, clear, secret.into(), tag.into()).ok()?;
            Some(body)
        })
    }

    /// Whether `boot` is not in the future, allowing for clock skew. A future boot would lock out
    /// every restart of that node until that time.
    pub(super) fn may_have_started(&self, boot: Boot, now: Instant) -> bool {
        boot.0 <= now.after(self.clocks_differ_max).as_millis()
    }

    fn first_time(&mut self, sender: NodeKey, boot: Boot, sequence: u64, now: Instant) -> bool {
        let sent = Instant::from_millis(sequence >> COUNTER_BITS);
        if sent.since(now).max(now.since(sent)) > self.clocks_differ_max {
            return false;
        }
        let whose = (sender, boot);
        if self.senders.len() >= SENDERS_MAX && !self.senders.contains_key(&whose) {
            // Forget idle senders: their old numbers fail the clock check anyway.
            let span = self.clocks_differ_max;
            self.senders.retain(|_, sender| {
                let last = sender.recent.last().map_or(0, |number| number >> COUNTER_BITS);
                now.since(Instant::from_millis(last)) <= span
            });
            if self.senders.len() >= SENDERS_MAX {
                return false;
            }
        }
        let unused = Sender { floor: 0, recent: Vec::new() };
        let numbers = self.senders.entry(whose).or_insert(unused);
        let Err(place) = numbers.recent.binary_search(&sequence) else {
            return false;
        };
        if sequence <= numbers.floor {
            return false;
        }
        numbers.recent.insert(place, sequence);
        if numbers.recent.len() > RECENT_MAX {
            numbers.floor = numbers.recent.remove(0);
        }
        debug_assert!(numbers.recent.is_sorted() && numbers.recent[0] > numbers.floor);
        assert!(numbers.recent.len() <= RECENT_MAX && self.senders.len() <= SENDERS_MAX);
        true
    }
}

fn ciphers(keys: &Keyring) -> Vec<Aes256GcmSiv> {
    let cipher = |key: &AuthKey| Aes256GcmSiv::new(key.child(&[b"sealed gossip"]).bytes().into());
    keys.accepted().map(cipher).collect()
}

fn nonce(sender: NodeKey, sequence: u64) -> Nonce {
    let mut nonce = [0; 12];
    nonce[..4].copy_from_slice(&(sender.0 as u32).to_le_bytes());
    nonce[4..].copy_from_slice(&sequence.to_le_bytes());
    nonce.into()
}

/// Decodes a refusal. The reason is trusted even without the key, because a node with another key
/// cannot authenticate, and only a log line follows. `IdInUse` ends the process, so it must be
/// `authentic`.
fn refusal(body: &[u8], terms: ClusterFingerprint, authentic: bool) -> Option<Opened> {
    let mut reader = Reader::new(body);
    let nonce = reader.u64().ok()?;
    let reason = GossipRefusal::from_wire(reader.u8().ok()?)?;
    let other = match reason {
        GossipRefusal::IdInUse if !authentic => return None,
        GossipRefusal::IdInUse => {
            Some(IdHolder { address: reader.address().ok()?, boot: Boot(reader.u64().ok()?) })
        }
        _ => None,
    };
    Some(Opened::RefusedUs { reason, terms, nonce, other })
}
