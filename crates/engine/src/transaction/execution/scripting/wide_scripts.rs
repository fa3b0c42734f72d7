//! Remembers the *wide* scripts: those that have used a key of a core on which they declare none.
//!
//! The table holds fingerprints, and all cores read it without a lock. A script that is forgotten is
//! rolled back once more, and one that is mistaken for another only locks more than it needs.

use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

use xxhash_rust::xxh3::xxh3_64;

const SLOTS: usize = 4096;

/// The wide scripts of a node, by the first argument of their call: source, digest or function name.
pub(crate) struct WideScripts(Box<[AtomicU32]>);

impl Default for WideScripts {
    fn default() -> Self {
        Self((0..SLOTS).map(|_| AtomicU32::new(0)).collect())
    }
}

impl WideScripts {
    fn slot(&self, script: &[u8]) -> (&AtomicU32, u32) {
        let hash = xxh3_64(script);
        (&self.0[hash as usize % SLOTS], (hash >> 32) as u32 | 1)
    }

    pub(crate) fn contains(&self, script: &[u8]) -> bool {
        let (slot, fingerprint) = self.slot(script);
        slot.load(Relaxed) == fingerprint
    }

    pub(crate) fn insert(&self, script: &[u8]) {
        let (slot, fingerprint) = self.slot(script);
        slot.store(fingerprint, Relaxed);
    }
}
