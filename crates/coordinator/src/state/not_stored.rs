//! Reports records from other nodes, and restored records, that this core could not store.

use super::settings::Settings;
use crate::records::{Merged, Records, Refusal};
use crate::{Effects, Turn};
use ringlane_cluster_types::record::{Record, RecordBuf};
use ringlane_cluster_types::version::Version;
use ringlane_types::key::Key;

/// Set in the tickets of a stopping node's sync, and in none of a hint.
pub(crate) const SYNC_TICKET: u64 = 1 << 63;

/// A record that was not stored, and what follows from that. It is meant for the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NotStored {
    /// A record of a range transfer. The transfer stays incomplete, and is retried.
    Transfer(Refusal),
    /// A record of a range transfer whose version is too far ahead of this node's clock. The
    /// transfer stays incomplete, and is retried.
    TransferAheadOfClock,
    /// A record that was to be restored, or that belongs to a transaction. This replica lacks it
    /// until a repair.
    Dropped(Refusal),
    /// A write that no log can take yet, and that only this core's memory holds.
    Provisional,
    /// Such a write that has reached its leader too late, and is dropped.
    Outdated,
}

impl<S: Records, O: Effects> Turn<'_, S, O> {
    /// Reports a record that cannot be requested again, if the store has refused it.
    pub(crate) fn report_if_refused(&mut self, merged: Merged) {
        if let Some(refusal) = merged.refusal() {
            self.effects.report_not_stored(NotStored::Dropped(refusal));
        }
    }

    /// Merges `record`. If a strict cluster's store that does not evict refuses it, the older record
    /// stays, unless that is a large collection: it may be an acknowledged write, for whose quorum
    /// this replica counts.
    #[inline]
    pub(crate) fn merge_or_keep(
        &mut self,
        key: Key<'_>,
        record: &Record<'_>,
        settings: &Settings,
    ) -> Merged {
        let may_lose = !self.store.evicts_any_key()
            && settings.mode().relies_on_quorums()
            && record.value_bytes() > 0
            && !self.store.has_space_for(record.value_bytes());
        let held = if may_lose { self.store.read(key, self.now) } else { None };
        let older = held.filter(|held| held.version < record.version && !held.is_large());
        let older = older.map(|older| RecordBuf::copied(&older));
        let merged = self.store.merge(key, record, self.now);
        if let Some(older) = older.filter(|_| merged.refusal().is_some()) {
            let restored = self.store.merge_beyond_limit(key, &older.get(), self.now);
            self.report_if_refused(restored);
        }
        merged
    }

    /// Treats a record of `version` that does not fit as evicted, if the store may evict. Returns
    /// whether it may.
    ///
    /// A tombstone just below `version` keeps out the older values that other nodes may hold, and
    /// loses against the record itself.
    pub(crate) fn count_as_evicted(&mut self, key: Key<'_>, version: Version) -> bool {
        self.store.evicts_any_key() && {
            let older = Record::deleted(Version(version.0.saturating_sub(1)));
            self.store.merge(key, &older, self.now).refusal().is_none()
        }
    }
}

/// Whether a refused record that came with `ticket` may be acknowledged. A hint may: its sender
/// remains a replica, and later hints may free memory. The sync of a stopping node has to wait.
pub(crate) fn may_drop<S: Records, O: Effects>(
    ticket: u64,
    refusal: Refusal,
    turn: &mut Turn<'_, S, O>,
) -> bool {
    let is_needed = ticket & SYNC_TICKET != 0 && !turn.store.evicts_any_key();
    if is_needed {
        turn.effects.report_not_stored(NotStored::Transfer(refusal));
    }
    !is_needed
}
