//! Records the keys that a connection wrote most recently, for WAIT to check.

use ringlane_types::key::{Database, Key, KeyBuf};

/// Minimum number of recent keys that are kept, if they fit.
const KEYS_KEPT: usize = 32;
/// Minimum bytes of recent keys that are kept. A single longer key is not kept.
pub const WRITTEN_BYTES_KEPT: usize = 1024;
/// Bytes of each key's prefix: its database and its length.
const HEAD_BYTES: usize = 3;

/// The most recent keys, oldest first. Older keys are dropped at twice the required amount.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WrittenKeys {
    bytes: Vec<u8>,
    count: usize,
    /// The number of further writes until an overlong key no longer counts as recent.
    lacking_for: usize,
}

impl WrittenKeys {
    /// Records a write to `key`.
    #[inline]
    pub fn record(&mut self, key: Key<'_>) {
        if key.bytes.len() > WRITTEN_BYTES_KEPT {
            self.lacking_for = KEYS_KEPT;
            return;
        }
        self.lacking_for = self.lacking_for.saturating_sub(1);
        if self.count == 2 * KEYS_KEPT || self.bytes.len() > 2 * WRITTEN_BYTES_KEPT {
            self.drop_older();
        }
        let [low, high] = (key.bytes.len() as u16).to_le_bytes();
        self.bytes.extend_from_slice(&[key.database.index() as u8, low, high]);
        self.bytes.extend_from_slice(key.bytes);
        self.count += 1;
    }

    fn drop_older(&mut self) {
        let mut rest = &self.bytes[..];
        let kept_bytes = WRITTEN_BYTES_KEPT + KEYS_KEPT * HEAD_BYTES;
        while self.count > KEYS_KEPT || rest.len() > kept_bytes {
            take_key(&mut rest);
            self.count -= 1;
        }
        self.bytes.drain(..self.bytes.len() - rest.len());
    }

    /// The keys, each once; `None` if one of the latest was too long to be kept.
    pub fn distinct(&self) -> Option<Vec<KeyBuf>> {
        let (mut rest, mut keys) = (&self.bytes[..], Vec::<KeyBuf>::new());
        while let Some(key) = take_key(&mut rest) {
            if keys.iter().all(|known| known.get() != key) {
                keys.push(KeyBuf { database: key.database, bytes: key.bytes.to_vec() });
            }
        }
        (self.lacking_for == 0).then_some(keys)
    }
}

fn take_key<'b>(rest: &mut &'b [u8]) -> Option<Key<'b>> {
    let (&[database, low, high], after) = rest.split_first_chunk::<HEAD_BYTES>()?;
    let (bytes, after) = after.split_at(u16::from_le_bytes([low, high]).into());
    *rest = after;
    Some(Key { database: Database::all().nth(database.into())?, bytes })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(bytes: &[u8]) -> Key<'_> {
        Key { database: Database::all().last().unwrap(), bytes }
    }

    #[test]
    fn the_latest_keys_are_kept_within_a_bound() {
        for (length, kept) in [(4, KEYS_KEPT), (100, 10), (WRITTEN_BYTES_KEPT, 1)] {
            let names: Vec<String> = (0..300).map(|number| format!("{number:0length$}")).collect();
            let mut written = WrittenKeys::default();
            for (at, name) in names.iter().enumerate() {
                written.record(key(name.as_bytes()));
                let keys = written.distinct().unwrap();
                assert!(keys.len() >= kept.min(at + 1) && written.bytes.len() < 3200);
                let mut latest = keys.iter().rev().zip(names[..=at].iter().rev());
                assert!(latest.all(|(kept, name)| kept.get() == key(name.as_bytes())));
            }
        }
    }

    #[test]
    fn a_key_is_named_once_and_a_long_one_is_missed_while_it_is_among_the_latest() {
        let mut written = WrittenKeys::default();
        written.record(key(b"a"));
        written.record(key(&[0; WRITTEN_BYTES_KEPT + 1]));
        for _ in 0..KEYS_KEPT {
            assert_eq!(written.distinct(), None);
            written.record(key(b"a"));
        }
        assert_eq!(written.distinct().map(|keys| keys.len()), Some(1));
    }
}
