//! A buffer of changed keys, for delivery as client-tracking invalidations and keyspace
//! notifications.

use ringlane_types::key::{Database, Key};
use ringlane_types::key_event::KeyChange;

/// Maximum size of one buffer, in bytes.
const KEY_BYTES_MAX: usize = 64 << 10;

/// The change of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ChangedKey<'k> {
    /// The key.
    pub key: Key<'k>,
    /// The client that has changed it; 0 if that is not known.
    pub author: u64,
    /// The event to report to clients, if any.
    pub change: Option<KeyChange>,
    /// Where it comes from.
    pub origin: ChangeOrigin,
}

/// Which node of a cluster is the source of the event of a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChangeOrigin {
    /// This one, as it does for all changes without a cluster.
    Own,
    /// Another one, and this node's replica has changed too.
    Replicated,
    /// Another one, which has sent the event.
    Remote,
}

/// A list of changed keys, or the fact that all keys may have changed.
#[derive(Debug, Default)]
pub struct ChangedKeys {
    /// Each key follows a header: its length (2 bytes), the client that changed it (8), its
    /// database (1), its origin (1) and the change (2).
    keys: Vec<u8>,
    /// The offset of the next key to return.
    at: usize,
    are_all: bool,
    /// Its place among the lists for one core, if their order matters.
    number: Option<u64>,
}

impl ChangedKeys {
    /// Whether another key can be added.
    pub fn has_capacity(&self, key: &[u8]) -> bool {
        self.keys.is_empty() || self.keys.len() + key.len() <= KEY_BYTES_MAX
    }

    /// Adds a key. If the buffer is full, all keys count as changed.
    pub fn push(&mut self, changed: &ChangedKey<'_>) {
        let ChangedKey { key, author, change, origin } = changed;
        if self.are_all {
            return;
        }
        if !self.has_capacity(key.bytes) {
            return self.push_all();
        }
        let length = u16::try_from(key.len()).expect("a key is below 64 KiB");
        self.keys.extend_from_slice(&length.to_le_bytes());
        self.keys.extend_from_slice(&author.to_le_bytes());
        self.keys.extend_from_slice(&[key.database.number(), *origin as u8]);
        self.keys.extend_from_slice(&change.map_or([0; 2], KeyChange::to_bytes));
        self.keys.extend_from_slice(key.bytes);
    }

    /// The list's place among those for one core, if their order matters.
    pub fn number(&self) -> Option<u64> {
        self.number
    }

    /// Gives the list its [place](Self::number).
    pub fn set_number(&mut self, number: u64) {
        self.number = Some(number);
    }

    /// Adds the keys of a `later` list, if they fit. Returns whether they do.
    pub fn append(&mut self, later: &Self) -> bool {
        let fits = !self.are_all && !later.are_all && self.has_capacity(&later.keys);
        if fits {
            self.keys.extend_from_slice(&later.keys);
            self.number = self.number.or(later.number);
        }
        fits
    }

    /// Records that any key may have changed.
    pub fn push_all(&mut self) {
        *self = Self { are_all: true, number: self.number, ..Self::default() };
    }

    /// Returns and clears the flag that any key may have changed. Call it before `next_key`.
    pub fn take_all(&mut self) -> bool {
        std::mem::take(&mut self.are_all)
    }

    /// Takes the next key.
    pub fn next_key(&mut self) -> Option<ChangedKey<'_>> {
        let (length, rest) = self.keys[self.at..].split_first_chunk()?;
        let (author, rest) = rest.split_first_chunk()?;
        let ([database, origin, change @ ..], rest) = rest.split_first_chunk::<4>()?;
        let bytes = &rest[..u16::from_le_bytes(*length) as usize];
        self.at += length.len() + author.len() + 2 + change.len() + bytes.len();
        Some(ChangedKey {
            key: Key { database: Database::from_bits(*database), bytes },
            author: u64::from_le_bytes(*author),
            change: KeyChange::from_bytes(*change),
            origin: [ChangeOrigin::Own, ChangeOrigin::Replicated, ChangeOrigin::Remote]
                [*origin as usize],
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringlane_types::key_event::KeyEvent;

    #[test]
    fn keys_are_taken_in_order_and_too_many_are_all() {
        let mut keys = ChangedKeys::default();
        let long = [b'k'; 65_535];
        let changed = |bytes, author| ChangedKey {
            key: Key { database: Database::from_bits(7), bytes },
            author,
            change: (author > 0).then_some(KeyChange::only(KeyEvent::Evicted)),
            origin: if author > 1 { ChangeOrigin::Remote } else { ChangeOrigin::Own },
        };
        keys.push(&changed(b"a", 0));
        keys.push(&changed(b"", 9));
        assert_eq!(keys.next_key(), Some(changed(b"a", 0)));
        assert_eq!(keys.next_key(), Some(changed(b"", 9)));
        assert!(keys.next_key().is_none() && !keys.take_all() && !keys.has_capacity(&long));
        let mut keys = ChangedKeys::default();
        keys.push(&changed(&long, 1));
        assert_eq!(keys.next_key(), Some(changed(&long, 1)));
        keys.push(&changed(&long, 1));
        keys.push(&changed(b"a", 1));
        assert!(keys.take_all() && !keys.take_all() && keys.next_key().is_none());
    }
}
