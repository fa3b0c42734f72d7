//! Persists intents (applied but undecided multi-key writes) across restarts.
//!
//! A node with persistence stores each intent as hidden string items with the same hash tag, so the
//! write-ahead log, snapshots and warm restarts keep the intent with its records.
//!
//! ```text
//! key    {tag} | version u64 | part u32 | INTENT_SUFFIX                      numbers big-endian
//! value  format u8 | coordinator u64 | witnesses | predecessors | count u32 | (key | base u64)...
//!        and in format 2, (length u32 | former record)... with a placeholder for a long one
//! ```

use std::collections::BTreeMap;

use super::Intent;
use crate::records::{Records, Refusal, Scanned};
use crate::state::undo::UndoRecord;
use ringlane_cluster::message::{CollectionMessage, put_rows, read_record, read_rows};
use ringlane_cluster_types::identity::{Boot, NodeKey};
use ringlane_cluster_types::record::Record;
use ringlane_cluster_types::version::Version;
use ringlane_ring::REPLICAS_MAX;
use ringlane_types::key::{Databases, INTENT_SUFFIX, KEY_BYTES_MAX, KeyBuf, is_intent};
use ringlane_types::time::{Deadline, Instant};
use ringlane_types::wire::{Reader, Writer};

const FORMAT_PLAIN: u8 = 1;
const FORMAT_WITH_UNDO: u8 = 2;
/// A longer value is not stored as undo data. After a restart it is copied from another replica.
const UNDO_BYTES_MAX: usize = 4 << 10;
/// The value of one item, which stays below the smallest item size limit.
const PART_BYTES: usize = 512;

/// The stored parts of intents that a scan has found, each with its version.
#[derive(Debug, Default)]
pub(crate) struct IntentParts(BTreeMap<KeyBuf, (Version, Vec<u8>)>);

impl IntentParts {
    /// Keeps a scanned record if it is a part of an intent.
    pub(crate) fn add(&mut self, Scanned { key, record, .. }: Scanned<'_>, now: Instant) {
        if let Some(live) = record.visible(now).filter(|_| is_intent(key.bytes)) {
            self.0.insert(KeyBuf::from(key), (record.version, live.value.to_vec()));
        }
    }

    /// Returns the complete intents, and removes the parts of incomplete ones from `store`.
    pub(super) fn load_all(self, store: &mut impl Records, pinned: Databases) -> Vec<Intent> {
        let parts = Vec::from_iter(self.0);
        let same_intent = |(key, (version, _)): &(KeyBuf, (Version, _)),
                           other: &(KeyBuf, (_, _))| {
            *version == other.1.0 && key.get().tag(pinned) == other.0.get().tag(pinned)
        };
        let mut intents = Vec::new();
        for parts in parts.chunk_by(same_intent) {
            let (first, (version, _)) = &parts[0];
            let bytes: Vec<u8> = parts.iter().flat_map(|(_, (_, value))| value).copied().collect();
            let intent = Intent::decode(*version, &bytes);
            match intent.filter(|intent| intent.part_key(0, pinned).as_ref() == Some(first)) {
                Some(intent) => intents.push(Intent { stored_parts: parts.len() as u32, ..intent }),
                None => parts.iter().for_each(|(key, _)| store.forget(key.get(), *version)),
            }
        }
        intents
    }
}

impl Intent {
    /// Returns the key of a part, or `None` if the tag leaves no space for the rest of the key.
    fn part_key(&self, part: u32, pinned: Databases) -> Option<KeyBuf> {
        let first = self.first_key();
        let version = self.version.0.to_be_bytes();
        let tag = first.tag(pinned);
        let bytes = [b"{", tag, b"}", &version, &part.to_be_bytes(), INTENT_SUFFIX].concat();
        let key = KeyBuf { database: first.database, bytes };
        (key.bytes.len() <= KEY_BYTES_MAX && key.get().tag(pinned) == tag).then_some(key)
    }

    /// Writes the intent to `store`, up to the first part that the store refuses.
    pub(super) fn persist(
        &mut self,
        store: &mut impl Records,
        pinned: Databases,
        now: Instant,
    ) -> Result<(), Refusal> {
        assert!(self.stored_parts == 0, "an intent is stored once");
        for part in self.encode().chunks(PART_BYTES) {
            let Some(key) = self.part_key(self.stored_parts, pinned) else { break };
            let record = Record::live(self.version, part, Deadline::NEVER);
            store.merge_beyond_limit(key.get(), &record, now).refusal().map_or(Ok(()), Err)?;
            self.stored_parts += 1;
        }
        Ok(())
    }

    /// Removes the intent from `store`.
    pub(super) fn erase(&self, store: &mut impl Records, pinned: Databases) {
        for key in (0..self.stored_parts).filter_map(|part| self.part_key(part, pinned)) {
            store.forget(key.get(), self.version);
        }
    }

    fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(PART_BYTES);
        out.put_u8(FORMAT_WITH_UNDO);
        out.put_u64(self.coordinator.0);
        put_rows(self.witnesses.iter().map(|(node, boot)| [node.0, boot.0]), &mut out);
        put_rows(self.predecessors.iter().map(|version| [version.0]), &mut out);
        out.put_u32(self.keys.len() as u32);
        for (key, base) in &self.keys {
            out.put_key(key.get());
            out.put_u64(base.0);
        }
        for record in self.undo.iter().map(|it| it.record.get()) {
            let is_long = record.value_bytes() > UNDO_BYTES_MAX;
            let record = if is_long { Record::placeholder(record.version) } else { record };
            CollectionMessage::add_record(&record, &mut out);
        }
        out
    }

    fn decode(version: Version, bytes: &[u8]) -> Option<Self> {
        let mut reader = Reader::new(bytes);
        let format =
            reader.u8().ok().filter(|format| (FORMAT_PLAIN..=FORMAT_WITH_UNDO).contains(format))?;
        let coordinator = NodeKey(reader.u64().ok()?);
        let witnesses = read_rows(&mut reader, |[node, boot]| (NodeKey(node), Boot(boot))).ok()?;
        let predecessors = read_rows(&mut reader, |[version]| Version(version)).ok()?;
        let keys: Vec<_> = (0..reader.u32().ok().filter(|count| *count > 0)?)
            .map(|_| Some((reader.key().ok()?.into(), Version(reader.u64().ok()?))))
            .collect::<Option<_>>()?;
        let undo = reader.longs().map(|bytes| {
            Some(UndoRecord::loaded(&read_record(&mut Reader::new(bytes.ok()?)).ok()?))
        });
        let undo: Vec<_> = undo.collect::<Option<_>>()?;
        (undo.len() == if format == FORMAT_WITH_UNDO { keys.len() } else { 0 }).then_some(())?;
        Some(Self {
            version,
            coordinator,
            operation: None,
            is_discarded: false,
            witnesses: witnesses.into_iter().take(REPLICAS_MAX).collect(),
            keys,
            undo,
            predecessors,
            needs_staging: false,
            deadline: None,
            stored_parts: 0,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::map_store::MapStore;
    use ringlane_types::key::Key;

    const NOW: Instant = Instant::from_millis(1_700_000_000_000);
    /// Format 1 of `intent(9, 1)`. Stored data depends on these bytes.
    const FIXTURE: &[u8] = b"\x01\x02\0\0\0\0\0\0\0\x01\0\0\0\x03\0\0\0\0\0\0\0\x04\0\0\0\0\0\0\0\
        \x01\0\0\0\x05\0\0\0\0\0\0\0\x01\0\0\0\x04{t}0\x06\0\0\0\0\0\0\0";
    /// What format 2 appends.
    const UNDO_FIXTURE: &[u8] = b"\x0c\0\0\0\x06\0\0\0\0\0\0\0\x01old";

    fn intent(version: u64, key_count: usize) -> Intent {
        let key = |number| Key::from(format!("{{t}}{number}").as_bytes()).into();
        Intent {
            version: Version(version),
            coordinator: NodeKey(2),
            operation: None,
            is_discarded: false,
            witnesses: [(NodeKey(3), Boot(4))].into_iter().collect(),
            keys: (0..key_count).map(|number| (key(number), Version(6))).collect(),
            undo: (0..key_count)
                .map(|_| UndoRecord::loaded(&Record::live(Version(6), b"old", Deadline::NEVER)))
                .collect(),
            predecessors: vec![Version(5)],
            needs_staging: false,
            deadline: None,
            stored_parts: 0,
        }
    }

    fn load_all(store: &mut MapStore) -> Vec<Intent> {
        let (mut parts, mut cursor) = (IntentParts::default(), Some(0));
        while let Some(from) = cursor {
            cursor = store.scan(from, 4096, NOW, &mut |scanned| parts.add(scanned, NOW));
        }
        parts.load_all(store, Databases::NONE)
    }

    #[test]
    fn formats_are_stable() {
        let with_undo = [b"\x02", &FIXTURE[1..], UNDO_FIXTURE].concat();
        assert_eq!(intent(9, 1).encode(), with_undo);
        assert_eq!(Intent::decode(Version(9), &with_undo).unwrap().encode(), with_undo);
        let plain = Intent::decode(Version(9), FIXTURE).unwrap();
        assert_eq!(format!("{plain:?}"), format!("{:?}", intent(9, 1).outline()));
        let key = intent(9, 1).part_key(1, Databases::NONE).unwrap();
        assert_eq!(key.bytes, b"{t}\0\0\0\0\0\0\0\x09\0\0\0\x01\0ringlane-intent");
    }

    #[test]
    fn an_intent_is_stored_beside_a_key_with_a_closing_brace() {
        for name in [&b"a}b"[..], b"{}b", b"}{"] {
            let (store, pinned) = (&mut MapStore::default(), Databases::NONE);
            let mut moved = intent(7, 1);
            moved.keys[0].0 = Key::from(name).into();
            moved.persist(store, pinned, NOW).unwrap();
            assert_eq!(moved.part_key(0, pinned).unwrap().get().tag(pinned), name);
            assert_eq!(load_all(store)[0].keys, moved.keys);
        }
    }

    #[test]
    fn whole_intents_are_loaded_and_incomplete_ones_removed() {
        let (store, pinned) = (&mut MapStore::default(), Databases::NONE);
        let mut intents = [intent(7, 2), intent(8, 10_000), intent(9, 200)];
        intents.iter_mut().for_each(|intent| intent.persist(store, pinned, NOW).unwrap());
        store.forget(intents[2].part_key(1, pinned).unwrap().get(), Version(9));
        let loaded = load_all(store);
        assert!(format!("{loaded:?}") == format!("{:?}", &intents[..2]));
        intents[..2].iter().for_each(|intent| intent.erase(store, pinned));
        assert_eq!(store.record_count(), 0);
    }
}
