//! Finds the core that is to apply a record, for a reader that divides the keys differently from their writer.
//!
//! The two keys of a rename may then belong to two cores. The value stays where it is, and its new key is a *stray* there.
//! The reader moves the strays to their own cores after its last record, so a value that was renamed many times moves once.

use std::collections::BTreeMap;
use std::ops::Range;

use crate::{JournalRecord, KeyState};
use ringlane_types::key::{Key, KeyBuf};

/// The strays, each with the core that holds it.
#[derive(Debug, Default)]
pub struct Placement(BTreeMap<KeyBuf, usize>);

/// Where the record of a key goes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Destination {
    /// The core that applies it.
    pub core: usize,
    /// Another core that has held the key, and has to remove it.
    pub former: Option<usize>,
}

impl Placement {
    /// Places the next record. `owner` names the core that a key belongs to.
    #[inline]
    pub fn place(
        &mut self,
        key: Key<'_>,
        state: &KeyState<'_>,
        owner: impl Fn(Key<'_>) -> usize,
    ) -> Destination {
        let own = owner(key);
        if self.0.is_empty() && !matches!(state, KeyState::Renamed(_)) {
            return Destination { core: own, former: None };
        }
        let key = KeyBuf::from(key);
        let holder = self.0.remove(&key).unwrap_or(own);
        let core = match state {
            KeyState::Renamed(rename) => {
                self.0.get(&rename.source.into()).copied().unwrap_or_else(|| owner(rename.source))
            }
            _ => holder,
        };
        if core != own && !matches!(state, KeyState::Gone(_)) {
            self.0.insert(key, core);
        }
        Destination { core, former: (holder != core).then_some(holder) }
    }

    /// Appends a replayed change to the `batches` of the cores that it concerns. Returns those that apply it.
    #[inline]
    pub fn put(
        &mut self,
        change: &JournalRecord<'_>,
        owner: impl Fn(Key<'_>) -> usize,
        batches: &mut [Vec<u8>],
    ) -> Range<usize> {
        let mut cores = 0..batches.len();
        if let JournalRecord::Key(key, state) = change {
            let Destination { core, former } = self.place(*key, state, owner);
            if let Some(former) = former {
                JournalRecord::Key(*key, KeyState::Gone(None)).put(&mut batches[former]);
            }
            cores = core..core + 1;
        }
        batches[cores.clone()].iter_mut().for_each(|batch| change.put(batch));
        cores
    }

    /// Takes the strays, each with the core that holds it unless it has been flushed or evicted.
    pub fn take_strays(&mut self) -> impl Iterator<Item = (KeyBuf, usize)> + use<> {
        std::mem::take(&mut self.0).into_iter()
    }
}
