//! Preserves tombstones across a warm restart.
//!
//! The tombstone table is on the heap, so each tombstone is also appended to the restart metadata,
//! and the next process reinserts it. When one half of the tombstone area is full, the other half
//! is overwritten, and the next process [reports the loss to its
//! cluster](crate::Shard::take_unloaded_tombstones).

use super::Tombstone;
use crate::items::Items;
use crate::versions::Versions;
use ringlane_memory::restart_metadata::{RestartMetadata, Word};
use ringlane_types::key::{Database, Key};
use ringlane_types::time::Instant;
use ringlane_types::wire::{Reader, SliceWriter, Writer};

/// Version, time, database and the length of the key.
const ENTRY_BYTES: usize = 8 + 8 + 1 + 4;

/// Appends a key's tombstone, or its removal.
#[cold]
pub(crate) fn record_tombstone(
    metadata: &mut RestartMetadata,
    key: Key<'_>,
    tombstone: Option<Tombstone>,
) {
    let (version, until) = tombstone.map_or((0, 0), |it| (it.version, it.until.as_millis()));
    let mut half = metadata.get(Word::TombstoneHalf) as usize % 2;
    let bytes = ENTRY_BYTES + key.len();
    if metadata.get_nth(Word::TombstoneBytes, half) as usize + bytes
        > metadata.tombstones(half).len()
    {
        half = 1 - half;
        let lost =
            metadata.get(Word::TombstonesLost).max(metadata.get_nth(Word::TombstonesNewest, half));
        metadata.set(Word::TombstonesLost, lost);
        metadata.set_nth(Word::TombstoneBytes, half, 0);
        metadata.set(Word::TombstoneHalf, half as u64);
    }
    let at = metadata.get_nth(Word::TombstoneBytes, half) as usize;
    let mut out = SliceWriter::new(&mut metadata.tombstones(half)[at..at + bytes]);
    out.put_u64(version);
    out.put_u64(until);
    out.put_u8(key.database.number());
    out.put_long(key.bytes);
    out.finish();
    metadata.set_nth(Word::TombstoneBytes, half, (at + bytes) as u64);
    metadata.set_nth(
        Word::TombstonesNewest,
        half,
        version.max(metadata.get_nth(Word::TombstonesNewest, half)),
    );
}

/// Clears all tombstones and the recovery metadata.
pub(crate) fn clear_records(metadata: &mut RestartMetadata) {
    metadata.set_recovery_metadata(&[]);
    (0..2).for_each(|half| metadata.set_nth(Word::TombstoneBytes, half, 0));
}

impl Versions {
    /// Reinserts the tombstones from the restart metadata whose keys have not been stored since.
    /// Their age does not matter, because other nodes may have been down just as long. Returns
    /// `None` if the tombstones are corrupt.
    pub(crate) fn replay_tombstones(&mut self, now: Instant, items: &mut Items) -> Option<()> {
        let Some(tombstones) = &mut self.tombstones else { return Some(()) };
        let mut restart_metadata =
            items.slab_mut().restart_metadata.take().expect("its memory lasts");
        tombstones.table.note_lost(restart_metadata.get(Word::TombstonesLost));
        let newer = restart_metadata.get(Word::TombstoneHalf) as usize % 2;
        let outcome = [1 - newer, newer].into_iter().try_for_each(|half| {
            let bytes = restart_metadata.get_nth(Word::TombstoneBytes, half) as usize;
            let mut entries = Reader::new(restart_metadata.tombstones(half).get(..bytes)?);
            while entries.left() > 0 {
                let (key, tombstone) = read_entry(&mut entries)?;
                let hash = items.hash_key(key);
                if tombstone.version != 0 && items.find_any(key.bytes, hash).is_none() {
                    tombstones.table.insert((key.bytes, hash), tombstone, now);
                } else {
                    tombstones.table.remove(hash);
                }
            }
            Some(())
        });
        items.slab_mut().restart_metadata = Some(restart_metadata);
        outcome
    }
}

fn read_entry<'b>(entries: &mut Reader<'b>) -> Option<(Key<'b>, Tombstone)> {
    let version = entries.u64().ok()?;
    let until = Instant::from_millis(entries.u64().ok()?);
    let database = Database::new(entries.u8().ok()?)?;
    let bytes = entries.long().ok().filter(|key| u16::try_from(key.len()).is_ok())?;
    Some((Key { database, bytes }, Tombstone { version, until }))
}
