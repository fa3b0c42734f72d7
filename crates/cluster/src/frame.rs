//! Framing of the links between nodes, with encryption, authentication and replay protection.
//!
//! A frame carries the messages, usually many, that one core sends to a peer in one event-loop
//! iteration. With a cluster key each frame is encrypted and ends in an authentication tag over the
//! whole frame, and its sequence number is accepted only once. A replayed frame is rejected by its
//! sequence number in the same session, and by its tag in another session, since every session has
//! its own keys (see `handshake`).
//!
//! ```text
//! | body length u32 | sequence u64 | body | tag, 16 bytes, only with a key |     little-endian
//! ```
//!
//! The cipher is AES-256-GCM, with the sequence number as nonce and the header as associated data.
//! Frames may be reordered within a window, so several connections can share a session.

use aes_gcm::{AeadInOut, Aes256Gcm, KeyInit};

use ringlane_cluster_types::keys::{AuthKey, TAG_BYTES};
use ringlane_cluster_types::link::BODY_BYTES_MAX;

/// Bytes of a frame before its body.
pub const HEAD_BYTES: usize = 12;

/// Frames under one key. At 128 KiB each that is less than TLS allows the same cipher (RFC 8446, 5.5).
const EPOCH_FRAMES: u64 = 1 << 20;

/// Sequence numbers this far below the greatest one seen are still remembered; older ones are
/// refused as if seen before.
pub(crate) const REPLAY_WINDOW: u64 = 1024;

const _: () = {
    assert!(BODY_BYTES_MAX <= u32::MAX as usize - HEAD_BYTES - TAG_BYTES, "a length has 32 bits");
    assert!(REPLAY_WINDOW.is_multiple_of(64), "one bit for each number");
};

/// The cipher of one direction of a session.
#[derive(Debug)]
struct Cipher {
    session_key: AuthKey,
    epoch: u64,
    epoch_key: Aes256Gcm,
}

impl Cipher {
    fn new(session_key: AuthKey) -> Box<Self> {
        Box::new(Self { epoch: 0, epoch_key: epoch_key(&session_key, 0), session_key })
    }

    /// Key and nonce of the frame with this number.
    fn of_frame(&mut self, sequence: u64) -> (&Aes256Gcm, [u8; 12]) {
        let epoch = sequence / EPOCH_FRAMES;
        if epoch != self.epoch {
            (self.epoch, self.epoch_key) = (epoch, epoch_key(&self.session_key, epoch));
        }
        let mut nonce = [0; 12];
        nonce[4..].copy_from_slice(&sequence.to_be_bytes());
        (&self.epoch_key, nonce)
    }
}

fn epoch_key(session_key: &AuthKey, epoch: u64) -> Aes256Gcm {
    let key = session_key.child(&[b"epoch", &epoch.to_le_bytes()]);
    Aes256Gcm::new(key.bytes().into())
}

/// Creates the frames of one direction of a session.
#[derive(Debug)]
pub struct Sealer {
    cipher: Option<Box<Cipher>>,
    sequence: u64,
}

impl Sealer {
    /// Encrypts frames with `key`, which no other sealer may ever use; `None` means plaintext.
    pub fn new(key: Option<AuthKey>) -> Self {
        Self { cipher: key.map(Cipher::new), sequence: 0 }
    }

    /// Begins a frame at the end of `out` and returns its start. The caller appends the body and
    /// then calls [`Sealer::end`].
    pub fn begin(&mut self, out: &mut Vec<u8>) -> usize {
        let start = out.len();
        out.extend_from_slice(&[0; HEAD_BYTES]);
        start
    }

    /// Ends the frame that began at `start` and reaches to the end of `out`.
    pub fn end(&mut self, start: usize, out: &mut Vec<u8>) {
        assert!(out.len() >= start + HEAD_BYTES, "a frame that was begun");
        let body_bytes = out.len() - start - HEAD_BYTES;
        assert!(body_bytes <= BODY_BYTES_MAX, "a frame of {body_bytes} bytes");
        self.sequence += 1;
        out[start..start + 4].copy_from_slice(&(body_bytes as u32).to_le_bytes());
        out[start + 4..start + HEAD_BYTES].copy_from_slice(&self.sequence.to_le_bytes());
        if let Some(cipher) = &mut self.cipher {
            let (key, nonce) = cipher.of_frame(self.sequence);
            let (head, body) = out[start..].split_at_mut(HEAD_BYTES);
            let tag = key.encrypt_inout_detached(&nonce.into(), head, body.into());
            out.extend_from_slice(&tag.expect("the cipher takes 64 GiB"));
        }
    }
}

/// Why a frame was refused. The session is not worth keeping: the peer is broken or an attacker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LinkFrameError {
    /// The body is longer than [`BODY_BYTES_MAX`].
    TooLong,
    /// The authentication tag is invalid for this session.
    Forged,
    /// This frame was seen before.
    Replayed,
}

/// The result of decoding the start of a connection's input.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Opened<'b> {
    /// No complete frame yet.
    Incomplete {
        /// Length of the whole frame, or of its header while that is unknown.
        bytes: usize,
    },
    /// A frame.
    Frame {
        /// Bytes consumed.
        consumed: usize,
        /// The frame's body.
        body: &'b [u8],
    },
}

/// Verifies the frames of one direction of a session.
#[derive(Debug)]
pub struct Opener {
    cipher: Option<Box<Cipher>>,
    window: ReplayWindow,
}

impl Opener {
    /// Decrypts frames with `key`; `None` means plaintext.
    pub fn new(key: Option<AuthKey>) -> Self {
        Self { cipher: key.map(Cipher::new), window: ReplayWindow::default() }
    }

    /// Reads the frame at the beginning of `input`, which may be anything. An encrypted body is decrypted
    /// in `scratch`.
    pub fn open<'b>(
        &mut self,
        input: &'b [u8],
        scratch: &'b mut Vec<u8>,
    ) -> Result<Opened<'b>, LinkFrameError> {
        let Some(head) = input.first_chunk::<HEAD_BYTES>() else {
            return Ok(Opened::Incomplete { bytes: HEAD_BYTES });
        };
        let body_bytes = u32::from_le_bytes(head[..4].try_into().expect("four bytes")) as usize;
        let sequence = u64::from_le_bytes(head[4..].try_into().expect("eight bytes"));
        if body_bytes > BODY_BYTES_MAX {
            return Err(LinkFrameError::TooLong);
        }
        let sealed = HEAD_BYTES + body_bytes;
        let consumed = sealed + if self.cipher.is_some() { TAG_BYTES } else { 0 };
        if input.len() < consumed {
            return Ok(Opened::Incomplete { bytes: consumed });
        }
        let mut body = &input[HEAD_BYTES..consumed];
        if let Some(cipher) = &mut self.cipher {
            let (key, nonce) = cipher.of_frame(sequence);
            let (encrypted, tag) = body.split_last_chunk::<TAG_BYTES>().expect("counted above");
            encrypted.clone_into(scratch);
            key.decrypt_inout_detached(
                &nonce.into(),
                head,
                scratch.as_mut_slice().into(),
                tag.into(),
            )
            .map_err(|_| LinkFrameError::Forged)?;
            body = scratch;
        }
        if !self.window.accept(sequence) {
            return Err(LinkFrameError::Replayed);
        }
        debug_assert!(!self.window.clone().accept(sequence), "a frame is accepted once");
        Ok(Opened::Frame { consumed, body })
    }
}

/// Remembers which sequence numbers have been seen; each is accepted once.
#[derive(Clone, Debug)]
pub struct ReplayWindow {
    /// The greatest number seen.
    greatest: u64,
    /// A bitmap of the numbers seen in the window below `greatest`, indexed by `n % window`.
    seen: [u64; REPLAY_WINDOW as usize / 64],
}

impl Default for ReplayWindow {
    fn default() -> Self {
        Self { greatest: 0, seen: [0; REPLAY_WINDOW as usize / 64] }
    }
}

impl ReplayWindow {
    /// Whether `sequence` is new and not older than the replay window. Zero is never accepted.
    pub fn accept(&mut self, sequence: u64) -> bool {
        if sequence == 0 || sequence.saturating_add(REPLAY_WINDOW) <= self.greatest {
            return false;
        }
        if sequence > self.greatest {
            // Clear the bits of the skipped numbers, which still describe the previous window.
            let passed = (sequence - self.greatest).min(REPLAY_WINDOW);
            for number in sequence - passed + 1..=sequence {
                *self.word(number) &= !bit(number);
            }
            self.greatest = sequence;
        }
        let first_time = *self.word(sequence) & bit(sequence) == 0;
        *self.word(sequence) |= bit(sequence);
        debug_assert!(sequence <= self.greatest && self.greatest - sequence < REPLAY_WINDOW);
        first_time
    }

    fn word(&mut self, number: u64) -> &mut u64 {
        &mut self.seen[(number % REPLAY_WINDOW) as usize / 64]
    }
}

const fn bit(number: u64) -> u64 {
    1 << (number % 64)
}

#[cfg(test)]
mod tests {
    use ringlane_seeded::prelude::*;

    use super::*;

    fn key(name: &[u8]) -> Option<AuthKey> {
        Some(AuthKey::from_file_contents(name))
    }

    fn frame(sealer: &mut Sealer, body: &[u8]) -> Vec<u8> {
        let mut out = Vec::new();
        let start = sealer.begin(&mut out);
        out.extend_from_slice(body);
        sealer.end(start, &mut out);
        out
    }

    fn whole(opener: &mut Opener, input: &[u8]) -> Vec<u8> {
        match opener.open(input, &mut Vec::new()).unwrap() {
            Opened::Frame { consumed, body } if consumed == input.len() => body.to_vec(),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn a_frame_arrives_whole_however_it_was_cut() {
        for key in [None, key(b"secret")] {
            let bytes = frame(&mut Sealer::new(key.clone()), b"hello");
            let mut opener = Opener::new(key);
            for cut in 0..bytes.len() {
                assert!(matches!(
                    opener.open(&bytes[..cut], &mut Vec::new()),
                    Ok(Opened::Incomplete { .. })
                ));
            }
            assert_eq!(whole(&mut opener, &bytes), b"hello");
        }
    }

    #[test]
    fn a_frame_counts_once() {
        let mut sealer = Sealer::new(key(b"secret"));
        let mut opener = Opener::new(key(b"secret"));
        let frames: Vec<Vec<u8>> = (0..3).map(|n| frame(&mut sealer, &[n])).collect();
        for n in [2, 0, 1] {
            assert_eq!(whole(&mut opener, &frames[n]), [n as u8]);
        }
        for frame in &frames {
            assert_eq!(opener.open(frame, &mut Vec::new()), Err(LinkFrameError::Replayed));
        }
    }

    #[test]
    fn no_frame_shows_its_body_or_resembles_another_across_a_change_of_epoch() {
        let mut sealer = Sealer { sequence: EPOCH_FRAMES - 3, ..Sealer::new(key(b"secret")) };
        let mut opener = Opener::new(key(b"secret"));
        let frames = [(); 4].map(|()| frame(&mut sealer, b"the same"));
        let mut seen = std::collections::HashSet::from([&b"the same"[..]]);
        for number in [0, 2, 1, 3] {
            assert!(seen.insert(&frames[number][HEAD_BYTES..][..8]));
            assert_eq!(whole(&mut opener, &frames[number]), b"the same");
        }
    }

    #[test]
    fn every_changed_bit_is_found_out() {
        let bytes = frame(&mut Sealer::new(key(b"secret")), b"value");
        for bit in 32..bytes.len() * 8 {
            let mut changed = bytes.clone();
            changed[bit / 8] ^= 1 << (bit % 8);
            let mut opener = Opener::new(key(b"secret"));
            assert_eq!(
                opener.open(&changed, &mut Vec::new()),
                Err(LinkFrameError::Forged),
                "bit {bit}"
            );
        }
    }

    #[test]
    fn a_frame_of_another_key_is_refused() {
        let bytes = frame(&mut Sealer::new(key(b"one")), b"value");
        assert_eq!(
            Opener::new(key(b"two")).open(&bytes, &mut Vec::new()),
            Err(LinkFrameError::Forged)
        );
        let child = key(b"one").unwrap().child(&[b"a", b"bc"]);
        assert_ne!(child, key(b"one").unwrap().child(&[b"ab", b"c"]));
        assert_eq!(
            Opener::new(Some(child)).open(&bytes, &mut Vec::new()),
            Err(LinkFrameError::Forged)
        );
    }

    #[test]
    fn an_endless_frame_is_refused_from_its_head() {
        let mut head = [0xff; HEAD_BYTES];
        head[4..].fill(1);
        assert_eq!(Opener::new(None).open(&head, &mut Vec::new()), Err(LinkFrameError::TooLong));
    }

    proptest! {
        #[test]
        fn the_window_accepts_each_recent_number_once(
            steps in prop::collection::vec(-1500i64..1500, 1..300),
        ) {
            let mut window = ReplayWindow::default();
            let mut seen = std::collections::HashSet::new();
            let mut greatest = 0i64;
            for step in steps {
                let number = (greatest + step).max(0);
                let recent = number > 0 && number + REPLAY_WINDOW as i64 > greatest;
                let expected = recent && !seen.contains(&number);
                prop_assert_eq!(window.accept(number as u64), expected);
                if expected {
                    seen.insert(number);
                    greatest = greatest.max(number);
                }
            }
        }

        #[test]
        fn any_bytes_are_taken_without_panic(bytes: Vec<u8>, keyed: bool) {
            let mut opener = Opener::new(if keyed { key(b"secret") } else { None });
            let _ = opener.open(&bytes, &mut Vec::new());
        }
    }
}
