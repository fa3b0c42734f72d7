//! Handshake on a new connection between nodes: exchanges node parameters (*facts*) and proves that
//! both sides hold the cluster key.
//!
//! The dialler states its identity and the requested core, and the acceptor replies with its own
//! facts. Each side adds its message of a Noise handshake under the cluster key (see `noise`),
//! which yields two session keys, one per direction (see `frame`). Traffic recorded in one session
//! is therefore invalid in another, and cannot be decrypted by an attacker that obtains the cluster
//! key later. Without a key the same facts are exchanged, but nothing is authenticated or
//! encrypted.
//!
//! ```text
//! dialler                                    acceptor
//!   hello:   facts, Noise's first     ->
//!                                     <-     welcome: facts, Noise's second
//!   proof:   tag under a session key  ->
//!   frames                            <->    frames
//!
//! | magic u32 | kind u8 | length u16 | that many bytes |                  little-endian
//! facts    version u16 | cluster u64 | parameters u64 | keyed u8 | id, short | boot u64
//!          | core u16 | core count u16 | hash seed u64 | frame bytes max u32
//!          | client address | shard port base u16 | Redis cluster port u16 | to u64 | to core u16 | pass u64
//!          from version 18: | affiliation u8 | cluster id u64
//! ```
//!
//! Without a key neither side proves its identity. However, gossip sends each member a cookie at
//! the address from which it has replied, and the dialler presents that cookie as its *pass*. The
//! acceptor can thus refuse a caller that is not a member, or that claims to be a member whose
//! datagrams it does not receive.
//!
//! The proof is needed because a hello may be a replay. Facts are authenticated but not encrypted,
//! so that every refusal can state its reason, which both nodes log. Rejected alternative: TLS,
//! which would need a certificate authority although the nodes already share a secret.
//!
//! The dialler proposes the highest version that both nodes speak, and the acceptor replies in it.
//! Gossip carries each node's highest version, because version 17 refuses any other hello.
//!
//! Only one of two nodes dials: the node with the smaller `NodeKey` (its id in 64 bits).

use std::sync::Arc;

use zeroize::Zeroizing;

use super::affiliation::Affiliation;
use super::frame::{Opener, Sealer};
use ringlane_cluster_types::fingerprint::ClusterFingerprint;
use ringlane_cluster_types::fingerprint::GossipRefusal;
use ringlane_cluster_types::identity::{Boot, NodeKey};
use ringlane_cluster_types::keys::{AuthKey, Keyring};
use ringlane_cluster_types::link::{
    BODY_BYTES_MAX, ClientEndpoint, NODE_CORE, Peer, PeerFacts, VERSION_MIN,
};
use ringlane_types::wire::{Reader, Writer};

mod facts;
mod noise;
#[cfg(test)]
mod tests;

use facts::{PeerHello, read_facts, write_facts};
pub use noise::Ephemeral;
use noise::{Exchange, SessionKeys, Side};

/// Length of a handshake message's header.
pub const HEAD_BYTES: usize = 7;

/// Longest message of a handshake in bytes, head included.
pub const MESSAGE_BYTES_MAX: usize = 512;

const WRONG_KEY: HandshakeError = HandshakeError::Refused(HandshakeRefusal::Key);
const MAGIC: u32 = u32::from_le_bytes(*b"RLh1");

/// The parameters that a node uses in its handshakes.
#[derive(Clone, Debug)]
pub struct Party {
    /// The node id.
    pub id: Arc<str>,
    /// The node's incarnation.
    pub boot: Boot,
    /// The node's core count.
    pub core_count: u16,
    /// The seed of the node's key hashes.
    pub hash_seed: u64,
    /// The longest frame body that the node accepts, in bytes.
    pub frame_bytes_max: u32,
    /// Where the node accepts clients.
    pub clients: ClientEndpoint,
    /// The link version that the node proposes when dialling, and the highest that it accepts.
    pub link_version: u16,
    /// The node's cluster id.
    pub affiliation: Affiliation,
    /// The settings on which both nodes must agree.
    pub terms: ClusterFingerprint,
    /// The cluster's key.
    pub key: Option<Keyring>,
    /// The allowed node ids, if membership is a static list.
    pub listed: Option<Arc<[Box<str>]>>,
}

/// Why a link to a peer is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum HandshakeRefusal {
    /// The peer has another cluster name.
    Cluster = 1,
    /// The peer places or replicates keys differently.
    Parameters = 2,
    /// The peer has no key or a different key, or has a key although none is configured.
    Key = 3,
    /// The peer's proof is for another handshake.
    Replay = 4,
    /// The peer's id is not on the static list.
    NotListed = 5,
    /// The peer speaks an unsupported link version.
    Version = 6,
    /// The peer is not the node that was dialled, or has dialled another node.
    Node = 7,
    /// The peer requests a core that does not exist.
    Core = 8,
    /// The peer has the same id, or has a greater `NodeKey` and should wait to be dialled.
    Order = 9,
    /// The peer is not a live member according to gossip, or lacks that member's cookie.
    Unknown = 10,
    /// The peer's cluster was bootstrapped separately.
    ClusterId = 11,
}

impl HandshakeRefusal {
    const ALL: [HandshakeRefusal; 11] = [
        HandshakeRefusal::Cluster,
        HandshakeRefusal::Parameters,
        HandshakeRefusal::Key,
        HandshakeRefusal::Replay,
        HandshakeRefusal::NotListed,
        HandshakeRefusal::Version,
        HandshakeRefusal::Node,
        HandshakeRefusal::Core,
        HandshakeRefusal::Order,
        HandshakeRefusal::Unknown,
        HandshakeRefusal::ClusterId,
    ];

    /// The reason for the log, about the refused node.
    pub const fn sentence(self) -> &'static str {
        match self {
            HandshakeRefusal::Cluster => GossipRefusal::Cluster.sentence(),
            HandshakeRefusal::Parameters => GossipRefusal::Parameters.sentence(),
            HandshakeRefusal::Key => GossipRefusal::Key.sentence(),
            HandshakeRefusal::Replay => "its handshake was replayed",
            HandshakeRefusal::NotListed => GossipRefusal::NotListed.sentence(),
            HandshakeRefusal::Version => GossipRefusal::Version.sentence(),
            HandshakeRefusal::ClusterId => GossipRefusal::ClusterId.sentence(),
            HandshakeRefusal::Node => "it is not the node that was dialled",
            HandshakeRefusal::Core => "it requested a core that does not exist",
            HandshakeRefusal::Order => {
                "it uses this node's id, or should have waited to be dialled"
            }
            HandshakeRefusal::Unknown => "it is not a live member according to gossip",
        }
    }
}

/// How a handshake failed. The connection is of no use any more.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HandshakeError {
    /// The input is not a handshake message, or not the expected one.
    Malformed,
    /// This node refuses the peer. The output buffer holds the refusal to send.
    Refused(HandshakeRefusal),
    /// The other side refuses us.
    RefusedBy(HandshakeRefusal),
}

/// The result of a successful handshake.
#[derive(Debug)]
pub struct LinkSession {
    /// The other side.
    pub peer: Peer,
    /// The peer's node id.
    pub id: Arc<str>,
    /// The peer's boot, core count and hash seed.
    pub facts: PeerFacts,
    /// Where the peer accepts clients.
    pub clients: ClientEndpoint,
    /// The longest frame body that the peer accepts, in bytes.
    pub frame_bytes_max: u32,
    /// This side's core, or [`NODE_CORE`].
    pub core: u16,
    /// Seals outgoing frames.
    pub sealer: Sealer,
    /// Opens incoming frames.
    pub opener: Opener,
}

/// The identity that a dialling node claims.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Caller {
    /// The node.
    pub node: NodeKey,
    /// The node's incarnation.
    pub boot: Boot,
    /// The cookie that the caller received by gossip; 0 for none.
    pub pass: u64,
}

/// Where a handshake stands after a message.
#[derive(Debug)]
pub enum HandshakeStep {
    /// Another message is due.
    Await,
    /// The caller's hello is valid. Await the next message if the caller is admitted; otherwise
    /// call [`Handshake::refuse`].
    Called(Caller),
    /// Done.
    Done(Box<LinkSession>),
}

/// One side of one handshake.
pub struct Handshake {
    party: Arc<Party>,
    state: State,
}

/// The handshake's progress. Without a cluster key, `exchange` and `keys` are `None`.
enum State {
    /// Dialled; the welcome is due.
    Dialled { peer: Peer, core: u16, exchange: Option<Exchange> },
    /// Accepted; the hello is due.
    Accepted(Zeroizing<Ephemeral>),
    /// The welcome has been sent; the proof is expected next.
    Welcomed { other: PeerHello, keys: Option<SessionKeys> },
    /// Nothing is due.
    Over,
}

#[derive(Clone, Copy, PartialEq)]
#[repr(u8)]
enum Kind {
    Hello = 1,
    Welcome = 2,
    Proof = 3,
    Refused = 4,
}

impl Handshake {
    /// Begins the handshake of `party`'s core `core` with the dialled `peer`, which gave this node
    /// `pass` by gossip. The first message is appended to `out`.
    pub fn dial(
        party: Arc<Party>,
        core: u16,
        peer: Peer,
        pass: u64,
        ephemeral: Ephemeral,
        out: &mut Vec<u8>,
    ) -> Self {
        let keys = party.key.as_ref();
        let mut exchange = keys.map(|keys| Exchange::new(Side::Dialler, &keys.used, &ephemeral));
        let mut facts = Vec::new();
        write_facts(&party, party.link_version, core, peer, pass, &mut facts);
        introduce(Kind::Hello, facts, exchange.as_mut(), out).expect("it depends on no input");
        Self { party, state: State::Dialled { peer, core, exchange } }
    }

    /// Begins the acceptor's side of a handshake.
    pub fn accept(party: Arc<Party>, ephemeral: Ephemeral) -> Self {
        Self { party, state: State::Accepted(ephemeral.into()) }
    }

    /// Returns the length of the message that starts with `head`, header included. Pass exactly
    /// that many bytes to [`Handshake::handle`], because frames follow the last message.
    ///
    /// # Errors
    /// If `head` is not a handshake header, or the message is too long.
    pub fn message_bytes(head: &[u8; HEAD_BYTES]) -> Result<usize, HandshakeError> {
        let length = HEAD_BYTES + u16::from_le_bytes([head[5], head[6]]) as usize;
        if head[..4] != MAGIC.to_le_bytes() || length > MESSAGE_BYTES_MAX {
            return Err(HandshakeError::Malformed);
        }
        Ok(length)
    }

    /// Handles one complete message and appends any reply to `out`, even on failure.
    ///
    /// # Errors
    /// When the connection is to be closed, after sending `out`.
    pub fn handle(
        &mut self,
        bytes: &[u8],
        out: &mut Vec<u8>,
    ) -> Result<HandshakeStep, HandshakeError> {
        let outcome = self.message(bytes, out);
        if let Err(HandshakeError::Refused(reason)) = outcome {
            message(out, Kind::Refused, |out| out.put_u8(reason as u8));
        }
        outcome
    }

    /// Refuses a caller after its hello, replacing the contents of `out` with the refusal.
    pub fn refuse(&mut self, reason: HandshakeRefusal, out: &mut Vec<u8>) -> HandshakeError {
        self.state = State::Over;
        out.clear();
        message(out, Kind::Refused, |out| out.put_u8(reason as u8));
        HandshakeError::Refused(reason)
    }

    fn message(
        &mut self,
        bytes: &[u8],
        out: &mut Vec<u8>,
    ) -> Result<HandshakeStep, HandshakeError> {
        let head = bytes.first_chunk().ok_or(HandshakeError::Malformed)?;
        if Self::message_bytes(head)? != bytes.len() {
            return Err(HandshakeError::Malformed);
        }
        let kind = head[4];
        if kind == Kind::Refused as u8 {
            let reason =
                HandshakeRefusal::ALL.into_iter().find(|r| bytes[HEAD_BYTES..] == [*r as u8]);
            self.state = State::Over;
            return Err(reason.map_or(HandshakeError::Malformed, HandshakeError::RefusedBy));
        }
        let body = &bytes[HEAD_BYTES..];
        match std::mem::replace(&mut self.state, State::Over) {
            State::Accepted(ephemeral) if kind == Kind::Hello as u8 => {
                self.hello(&ephemeral, body, out)
            }
            State::Dialled { peer, core, exchange } if kind == Kind::Welcome as u8 => {
                self.welcome(peer, core, exchange, body, out)
            }
            State::Welcomed { other, keys } if kind == Kind::Proof as u8 => {
                self.proof(other, keys, body)
            }
            _ => Err(HandshakeError::Malformed),
        }
    }

    fn hello(
        &mut self,
        ephemeral: &Ephemeral,
        body: &[u8],
        out: &mut Vec<u8>,
    ) -> Result<HandshakeStep, HandshakeError> {
        let (other, [facts, noise]) = self.read(body)?;
        let under = |key| {
            let mut exchange = Exchange::new(Side::Acceptor, key, ephemeral);
            exchange.read(facts, noise).then_some(exchange)
        };
        // While the cluster changes its key, the dialler may be a round ahead or behind.
        let mut exchange = match &self.party.key {
            Some(keys) => Some(keys.accepted().find_map(under).ok_or(WRONG_KEY)?),
            None => None,
        };
        let me = NodeKey::of(&self.party.id);
        if other.to != me {
            return Err(HandshakeError::Refused(HandshakeRefusal::Node));
        }
        if NodeKey::of(&other.id) >= me {
            return Err(HandshakeError::Refused(HandshakeRefusal::Order));
        }
        let core_exists = other.to_core < self.party.core_count;
        // A control executor links only to another control executor.
        if (other.to_core == NODE_CORE) != (other.core == NODE_CORE)
            || !(core_exists || other.to_core == NODE_CORE)
        {
            return Err(HandshakeError::Refused(HandshakeRefusal::Core));
        }
        let peer = Peer { node: NodeKey::of(&other.id), core: other.core };
        let mut facts = Vec::new();
        write_facts(&self.party, other.version, other.to_core, peer, 0, &mut facts);
        introduce(Kind::Welcome, facts, exchange.as_mut(), out)?;
        let caller = Caller { node: peer.node, boot: other.boot, pass: other.pass };
        assert!(caller.node < me, "of two nodes the smaller dials");
        self.state = State::Welcomed { other, keys: exchange.map(Exchange::finish) };
        Ok(HandshakeStep::Called(caller))
    }

    fn welcome(
        &mut self,
        peer: Peer,
        core: u16,
        mut exchange: Option<Exchange>,
        body: &[u8],
        out: &mut Vec<u8>,
    ) -> Result<HandshakeStep, HandshakeError> {
        let (other, [facts, noise]) = self.read(body)?;
        // A replayed welcome was made for another ephemeral key, and fails here.
        if exchange.as_mut().is_some_and(|exchange| !exchange.read(facts, noise)) {
            return Err(WRONG_KEY);
        }
        let me = Peer { node: NodeKey::of(&self.party.id), core };
        let found = Peer { node: NodeKey::of(&other.id), core: other.core };
        if found != peer || (Peer { node: other.to, core: other.to_core }) != me {
            return Err(HandshakeError::Refused(HandshakeRefusal::Node));
        }
        let keys = exchange.map(Exchange::finish);
        let proof = keys.as_ref().map(|keys| proof_key(&keys.sending).tag(&[]));
        message(out, Kind::Proof, |out| out.extend(proof.iter().flatten()));
        Ok(HandshakeStep::Done(self.session(other, core, keys)))
    }

    fn proof(
        &mut self,
        other: PeerHello,
        keys: Option<SessionKeys>,
        tag: &[u8],
    ) -> Result<HandshakeStep, HandshakeError> {
        let core = other.to_core;
        match &keys {
            None if !tag.is_empty() => Err(HandshakeError::Malformed),
            // The hello has proved the key, so only a replay fails here.
            Some(keys) if !proof_key(&keys.receiving).verifies(&[], tag) => {
                Err(HandshakeError::Refused(HandshakeRefusal::Replay))
            }
            _ => Ok(HandshakeStep::Done(self.session(other, core, keys))),
        }
    }

    /// Reads the hello or welcome of an eligible node, and splits it into facts and Noise's message.
    fn read<'b>(&self, body: &'b [u8]) -> Result<(PeerHello, [&'b [u8]; 2]), HandshakeError> {
        let mut reader = Reader::new(body);
        // The layout of the remaining fields depends on the version.
        let version = reader.u16().map_err(|_| HandshakeError::Malformed)?;
        if !(VERSION_MIN..=self.party.link_version).contains(&version) {
            return Err(HandshakeError::Refused(HandshakeRefusal::Version));
        }
        let other = read_facts(version, &mut reader).map_err(|_| HandshakeError::Malformed)?;
        let noise = reader.rest();
        if noise.len() != if other.keyed { noise::MESSAGE_BYTES } else { 0 } {
            return Err(HandshakeError::Malformed);
        }
        self.check_eligible(&other)?;
        Ok((other, [&body[..body.len() - noise.len()], noise]))
    }

    /// Refuses a peer that is not eligible for this cluster.
    fn check_eligible(&self, other: &PeerHello) -> Result<(), HandshakeError> {
        let listed = &self.party.listed;
        let reason = match self.party.terms.refuse(&other.terms) {
            Some(GossipRefusal::Cluster) => HandshakeRefusal::Cluster,
            Some(_) => HandshakeRefusal::Parameters,
            None if other.keyed != self.party.key.is_some() => HandshakeRefusal::Key,
            None if !listed.as_ref().is_none_or(|ids| ids.iter().any(|id| **id == *other.id)) => {
                HandshakeRefusal::NotListed
            }
            None if self.party.affiliation.excludes(other.affiliation) => {
                HandshakeRefusal::ClusterId
            }
            None => return Ok(()),
        };
        Err(HandshakeError::Refused(reason))
    }

    fn session(&self, other: PeerHello, core: u16, keys: Option<SessionKeys>) -> Box<LinkSession> {
        assert!(keys.is_some() == self.party.key.is_some(), "with a key no link is open");
        let (ours, theirs) = keys.map(|keys| (keys.sending, keys.receiving)).unzip();
        assert!(matches!(self.state, State::Over), "a handshake ends once");
        assert!(NodeKey::of(&other.id) != NodeKey::of(&self.party.id), "a link joins two nodes");
        Box::new(LinkSession {
            peer: Peer { node: NodeKey::of(&other.id), core: other.core },
            id: other.id,
            facts: PeerFacts {
                boot: other.boot,
                core_count: other.core_count,
                hash_seed: other.hash_seed,
            },
            clients: other.clients,
            frame_bytes_max: other.frame_bytes_max.min(BODY_BYTES_MAX as u32),
            core,
            sealer: Sealer::new(ours),
            opener: Opener::new(theirs),
        })
    }
}

fn proof_key(session_key: &AuthKey) -> AuthKey {
    session_key.child(&[b"proof"])
}

/// Appends a hello or a welcome.
fn introduce(
    kind: Kind,
    mut facts: Vec<u8>,
    exchange: Option<&mut Exchange>,
    out: &mut Vec<u8>,
) -> Result<(), HandshakeError> {
    if let Some(exchange) = exchange {
        facts.extend(exchange.write(&facts).ok_or(HandshakeError::Malformed)?);
    }
    message(out, kind, |out| out.put(&facts));
    Ok(())
}

/// Appends a message whose fields `write` appends.
fn message(out: &mut Vec<u8>, kind: Kind, write: impl FnOnce(&mut Vec<u8>)) {
    let start = out.len();
    out.put_u32(MAGIC);
    out.put_u8(kind as u8);
    out.put_u16(0);
    write(out);
    assert!(out.len() - start <= MESSAGE_BYTES_MAX, "the other side takes no longer one");
    let length = (out.len() - start - HEAD_BYTES) as u16;
    out[start + 5..start + HEAD_BYTES].copy_from_slice(&length.to_le_bytes());
}
