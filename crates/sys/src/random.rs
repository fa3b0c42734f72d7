//! Random numbers from the kernel.

use std::io;

use ringlane_types::hash::HashSecret;

/// What the keys of the secret hash are made of, from the kernel: other random numbers of the process, which may
/// become known, must reveal nothing about them.
pub fn draw_secret() -> io::Result<Vec<u64>> {
    let (mut failed, mut secret) = (None, Vec::new());
    HashSecret::drawn(|| {
        let mut word = [0; 8];
        // This few bytes come whole or not at all.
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
