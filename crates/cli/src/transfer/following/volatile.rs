//! Remembers which key names have ever had a TTL, in a Bloom filter of fixed size.
//!
//! Only such keys can have expired on the node. A false positive costs a check and at worst a copy,
//! so a full filter slows the command down and loses nothing. Databases are ignored, so that MOVE
//! and SWAPDB change nothing here.

use std::hash::{BuildHasher, RandomState};

use ringlane_rdb::Value;
use ringlane_types::ValueType;
use ringlane_types::time::Deadline;

/// The size of the filter: 64 MiB, whose pages are allocated as they are written.
const WORD_COUNT: usize = 1 << 23;

/// What may expire under a name. Each variant includes the earlier ones, since a hash ends with its
/// last field.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Expiring {
    Nothing,
    Key,
    Fields,
}

impl Expiring {
    pub(super) fn of(value: &Value, deadline: Deadline) -> Self {
        match value.value_type {
            ValueType::Hash if value.fields().any(|it| it.deadline.is_some()) => Self::Fields,
            _ if deadline.is_never() => Self::Nothing,
            _ => Self::Key,
        }
    }

    /// The bits of a name within its word: three for each step from `Nothing`.
    fn bits(self, hash: u64) -> u64 {
        (1..=3 * self as u32).fold(0, |bits, at| bits | (1 << (hash.rotate_left(6 * at) % 64)))
    }
}

pub(super) struct VolatileNames {
    words: Vec<u64>,
    hasher: RandomState,
}

impl VolatileNames {
    pub(super) fn new() -> Self {
        Self { words: vec![0; WORD_COUNT], hasher: RandomState::new() }
    }

    pub(super) fn add(&mut self, name: &[u8], expiring: Expiring) {
        if expiring != Expiring::Nothing {
            let hash = self.hasher.hash_one(name);
            self.words[hash as usize % WORD_COUNT] |= expiring.bits(hash);
        }
    }

    /// Records a key that the node may lack for another reason, so that its readers check it too.
    pub(super) fn add_missing(&mut self, name: &[u8]) {
        self.add(name, Expiring::Key);
    }

    /// At least the most that was added for `name`.
    pub(super) fn get(&self, name: &[u8]) -> Expiring {
        let hash = self.hasher.hash_one(name);
        let has = |it: &Expiring| it.bits(hash) & !self.words[hash as usize % WORD_COUNT] == 0;
        [Expiring::Fields, Expiring::Key].into_iter().find(has).unwrap_or(Expiring::Nothing)
    }
}
