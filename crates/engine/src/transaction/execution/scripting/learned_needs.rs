//! Remembers the scripts that have needed more locks than those of their declared keys.
//!
//! The table holds fingerprints, and all cores read it without a lock. A script that is forgotten is
//! rolled back once more, and one that is mistaken for another only locks more than it needs.

use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

use xxhash_rust::xxh3::xxh3_64;

const SLOTS: usize = 4096;

/// What a script needs beyond its declared keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Need {
    /// It publishes, and so needs the lock of the [messages](crate::message_order).
    Messages = 1,
    /// It has used an undeclared key, or has run out of memory beside other scripts.
    Cores = 2,
    /// It is *wide*: it has used a key of a core on which it declares none.
    Node = 4,
}

/// The needs of one script.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Needs(u32);

impl Needs {
    const BITS: u32 = 7;

    pub(crate) fn contain(self, need: Need) -> bool {
        self.0 & need as u32 != 0
    }
}

/// The needs of a node's scripts, by the first argument of their call: source, digest or function
/// name. A slot holds a fingerprint, with the needs in its lowest bits.
pub(crate) struct LearnedNeeds(Box<[AtomicU32]>);

impl Default for LearnedNeeds {
    fn default() -> Self {
        Self((0..SLOTS).map(|_| AtomicU32::new(0)).collect())
    }
}

impl LearnedNeeds {
    fn slot(&self, script: &[u8]) -> (&AtomicU32, u32) {
        let hash = xxh3_64(script);
        (&self.0[hash as usize % SLOTS], (hash >> 32) as u32 & !Needs::BITS)
    }

    pub(crate) fn get(&self, script: &[u8]) -> Needs {
        let (slot, fingerprint) = self.slot(script);
        Needs(Some(slot.load(Relaxed) ^ fingerprint).filter(|it| *it <= Needs::BITS).unwrap_or(0))
    }

    pub(crate) fn insert(&self, script: &[u8], need: Need) {
        let (slot, fingerprint) = self.slot(script);
        slot.store(fingerprint | self.get(script).0 | need as u32, Relaxed);
    }
}
