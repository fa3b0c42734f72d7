//! Key exchange of the link handshake: the NNpsk0 pattern of the Noise Protocol Framework (revision
//! 34).
//!
//! Frames are not Noise transport messages, which are limited to 64 KiB and numbered implicitly.
//! The frame keys are derived from the two keys of Noise's split.

use snow::params::{CipherChoice, DHChoice, HashChoice};
use snow::resolvers::{CryptoResolver, DefaultResolver};
use snow::types::{Cipher, Dh, Hash, Random};
use snow::{Builder, HandshakeState};
use zeroize::Zeroizing;

use ringlane_cluster_types::keys::{AuthKey, TAG_BYTES};

const PROTOCOL: &str = "Noise_NNpsk0_25519_AESGCM_SHA256";

/// Bytes of either message: an ephemeral key, the encrypted digest of its sender's facts, a tag.
pub(super) const MESSAGE_BYTES: usize = 32 + blake3::OUT_LEN + TAG_BYTES;

/// The secret of one side of one handshake, from an unpredictable source.
pub type Ephemeral = [u8; 32];

/// A side of a handshake.
#[derive(Clone, Copy)]
pub(super) enum Side {
    Dialler,
    Acceptor,
}

/// One side of a two-message exchange. Each message authenticates facts that are sent in the clear.
pub(super) struct Exchange(Box<HandshakeState>);

/// The session keys that an exchange has established.
pub(super) struct SessionKeys {
    pub(super) sending: AuthKey,
    pub(super) receiving: AuthKey,
}

impl Exchange {
    pub(super) fn new(side: Side, cluster_key: &AuthKey, ephemeral: &Ephemeral) -> Self {
        let (shared, primitives) =
            (cluster_key.child(&[b"noise"]), Box::new(Primitives(Zeroizing::new(*ephemeral))));
        let builder = Builder::with_resolver(PROTOCOL.parse().expect("a valid name"), primitives);
        let state = builder.psk(0, shared.bytes()).and_then(|builder| match side {
            Side::Dialler => builder.build_initiator(),
            Side::Acceptor => builder.build_responder(),
        });
        Self(Box::new(state.expect("the primitives are compiled in")))
    }

    /// This side's message.
    pub(super) fn write(&mut self, facts: &[u8]) -> Option<[u8; MESSAGE_BYTES]> {
        assert!(self.0.is_my_turn(), "the dialler speaks first, and each side once");
        let mut message = [0; MESSAGE_BYTES];
        self.0.write_message(blake3::hash(facts).as_bytes(), &mut message).ok()?;
        Some(message)
    }

    /// Reads the peer's message. Returns whether it proves the key and authenticates `facts`.
    pub(super) fn read(&mut self, facts: &[u8], message: &[u8]) -> bool {
        let mut digest = [0; blake3::OUT_LEN];
        self.0.read_message(message, &mut digest).is_ok() && blake3::hash(facts) == digest
    }

    pub(super) fn finish(mut self) -> SessionKeys {
        assert!(self.0.is_handshake_finished(), "keys come of both messages");
        let (forth, back) = self.0.dangerously_get_raw_split();
        let (sending, receiving) =
            if self.0.is_initiator() { (forth, back) } else { (back, forth) };
        SessionKeys { sending: AuthKey::of_bytes(sending), receiving: AuthKey::of_bytes(receiving) }
    }
}

/// RustCrypto's primitives, and the caller's random numbers: this crate draws none.
#[derive(Clone)]
struct Primitives(Zeroizing<Ephemeral>);

impl Random for Primitives {
    /// Called once, for the ephemeral key.
    fn try_fill_bytes(&mut self, bytes: &mut [u8]) -> Result<(), snow::Error> {
        bytes.copy_from_slice(&*self.0);
        Ok(())
    }
}

impl CryptoResolver for Primitives {
    fn resolve_rng(&self) -> Option<Box<dyn Random>> {
        Some(Box::new(self.clone()))
    }

    fn resolve_dh(&self, choice: &DHChoice) -> Option<Box<dyn Dh>> {
        DefaultResolver.resolve_dh(choice)
    }

    fn resolve_hash(&self, choice: &HashChoice) -> Option<Box<dyn Hash>> {
        DefaultResolver.resolve_hash(choice)
    }

    fn resolve_cipher(&self, choice: &CipherChoice) -> Option<Box<dyn Cipher>> {
        DefaultResolver.resolve_cipher(choice)
    }
}
