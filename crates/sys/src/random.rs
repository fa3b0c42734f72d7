//! Random numbers from the kernel.

use std::io;

use ringlane_types::hash::HashSecret;

/// Draws the key material of the secret hash from the kernel: other random numbers of the process,
/// which may become known, must reveal nothing about it.
pub fn draw_secret() -> io::Result<Vec<u64>> {
    let (mut failed, mut secret) = (None, Vec::new());
    HashSecret::drawn(|| {
        let mut word = [0; 8];
        // `getrandom` never returns a partial result for so few bytes.
        let got = rustix::rand::getrandom(&mut word[..], rustix::rand::GetRandomFlags::empty());
        failed = got.err().or(failed);
        secret.push(u64::from_ne_bytes(word));
        0
    });
    failed.map_or(Ok(secret), |error| Err(error.into()))
}

/// An unpredictable number that differs between processes.
pub fn random_seed() -> u64 {
    use std::hash::{BuildHasher, Hasher};
    std::collections::hash_map::RandomState::new().build_hasher().finish()
}
