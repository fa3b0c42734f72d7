//! Lets a script of a pinned database call KEYS and SCAN, which list the coordinator's own records.

use crate::records::{Records, Scanned};
use ringlane_types::ValueType;
use ringlane_types::key::{Database, is_intent};
use ringlane_types::program::{CoreView, is_staging};
use ringlane_types::time::Instant;

/// A store as a script sees it at a time.
pub(super) struct PinnedKeys<'s, S>(pub &'s mut S, pub Instant);

impl<S: Records> CoreView for PinnedKeys<'_, S> {
    /// Reports every key as a string, because a script in a cluster cannot select by type.
    fn scan_keys(
        &mut self,
        database: Database,
        position: u64,
        count: usize,
        visit: &mut dyn FnMut(&[u8], ValueType),
    ) -> Option<u64> {
        let Self(store, now) = self;
        store.scan(position, count, *now, &mut |Scanned { key, record, .. }| {
            let is_hidden = is_intent(key.bytes) || is_staging(key.bytes);
            if key.database == database && record.visible(*now).is_some() && !is_hidden {
                visit(key.bytes, ValueType::String);
            }
        })
    }
}
