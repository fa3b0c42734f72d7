//! TLS session tickets encrypted under a secret from a file, so that they stay valid after a
//! restart and on every node that has the file.
//!
//! ```text
//! | issued, Unix seconds u64 | salt, 24 random bytes | session, encrypted | tag |
//! ```
//!
//! Each ticket has its own key, derived from the secret and the ticket's first two fields by HKDF
//! (RFC 5869), so that no nonce is used twice under one key, however many nodes issue tickets and
//! for however long.

use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce};
use aws_lc_rs::hkdf::{HKDF_SHA256, Prk, Salt};
use aws_lc_rs::rand::{SecureRandom, SystemRandom};
use rustls::pki_types::UnixTime;
use rustls::server::ProducesTickets;

/// For how many seconds a ticket is accepted.
const LIFETIME_SECONDS: u32 = 12 * 3600;
/// Bytes of time and salt.
const HEAD_BYTES: usize = 32;

/// Issues and opens tickets.
#[derive(Debug)]
pub(super) struct SharedTickets(Prk);

impl SharedTickets {
    pub(super) fn new(secret: &[u8]) -> Self {
        Self(Salt::new(HKDF_SHA256, b"ringlane session tickets 1").extract(secret))
    }

    fn key(&self, head: &[u8; HEAD_BYTES]) -> Option<(LessSafeKey, Nonce)> {
        let key = LessSafeKey::new(self.0.expand(&[head], &AES_256_GCM).ok()?.into());
        Some((key, Nonce::assume_unique_for_key([0; 12])))
    }

    fn issue(&self, session: &[u8], now_seconds: u64) -> Option<Vec<u8>> {
        let mut head = [0; HEAD_BYTES];
        head[..8].copy_from_slice(&now_seconds.to_le_bytes());
        SystemRandom::new().fill(&mut head[8..]).ok()?;
        let (key, nonce) = self.key(&head)?;
        let mut ticket = [&head, session].concat();
        let tag = key.seal_in_place_separate_tag(nonce, Aad::empty(), &mut ticket[HEAD_BYTES..]);
        ticket.extend_from_slice(tag.ok()?.as_ref());
        Some(ticket)
    }

    fn open(&self, ticket: &[u8], now_seconds: u64) -> Option<Vec<u8>> {
        let (head, sealed) = ticket.split_first_chunk()?;
        let (key, nonce) = self.key(head)?;
        let mut session = sealed.to_vec();
        let bytes = key.open_in_place(nonce, Aad::empty(), &mut session).ok()?.len();
        session.truncate(bytes);
        // The clock of the node that issued it may be ahead.
        let age = u64::from_le_bytes(*head.first_chunk()?).abs_diff(now_seconds);
        (age <= LIFETIME_SECONDS.into()).then_some(session)
    }
}

impl ProducesTickets for SharedTickets {
    fn enabled(&self) -> bool {
        true
    }

    fn lifetime(&self) -> u32 {
        LIFETIME_SECONDS
    }

    fn encrypt(&self, session: &[u8]) -> Option<Vec<u8>> {
        self.issue(session, UnixTime::now().as_secs())
    }

    fn decrypt(&self, ticket: &[u8]) -> Option<Vec<u8>> {
        self.open(ticket, UnixTime::now().as_secs())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ticket_opens_only_unchanged_in_time_and_with_its_secret() {
        let (issued, last) = (1000, 1000 + u64::from(LIFETIME_SECONDS));
        let ticket = SharedTickets::new(b"secret").issue(b"session", issued).unwrap();
        let tickets = SharedTickets::new(b"secret");
        assert_ne!(tickets.issue(b"session", issued).unwrap()[HEAD_BYTES..], ticket[HEAD_BYTES..]);
        assert_eq!(tickets.open(&ticket, last).unwrap(), b"session");
        assert_eq!(tickets.open(&ticket, last + 1), None);
        assert_eq!(SharedTickets::new(b"another").open(&ticket, issued), None);
        for at in 0..ticket.len() {
            let mut changed = ticket.clone();
            changed[at] ^= 1;
            assert_eq!(tickets.open(&changed, issued), None, "byte {at}");
            assert_eq!(tickets.open(&ticket[..at], issued), None, "{at} bytes");
        }
    }
}
