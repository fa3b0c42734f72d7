//! The queue of a shard's work for a database: its dirty records, and the rows to load.
//!
//! The queue is an index only. The state is in the [records](ringlane_types::backing), from which
//! the queue is rebuilt after a restart. Each entry pins its item, so that the item is neither
//! evicted nor moved. The pin also keeps the value of a record that a flush, a range transfer or a
//! newer clean record removes before its commit. Such an *orphan* is still handed out.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::Duration;

use super::prefixes::Prefixes;
use ringlane_types::backing::{BackingMode, RowCondition, WriteMode};
use ringlane_types::hash::KeyHash;
use ringlane_types::key::Database;
use ringlane_types::request::ItemRef;
use ringlane_types::time::Instant;

/// How long work waits for a sidecar that has taken it, or for the sidecar of another replica.
pub(crate) const PATIENCE: Duration = Duration::from_secs(2);
/// How long the lease of a load lasts.
pub(crate) const LEASE: Duration = Duration::from_secs(10);
/// The memory of an entry, its pin and a usual condition.
const ENTRY_BYTES: u64 = 320;
/// The most loads in the queue. A further one displaces the first, whose readers time out.
const LOADS_MAX: usize = 1 << 17;
/// The entries for which an empty queue keeps capacity.
const ENTRIES_KEPT: usize = 1 << 16;
/// The expected condition of a key without an entry outlasts this many later ones. Beyond that, it
/// may have to be asked for.
const EXPECTED_MAX: usize = 4096;

/// A dirty record.
#[derive(Clone, Copy, Debug)]
pub(crate) struct DirtyEntry {
    pub(crate) item: ItemRef,
    pub(crate) version: u64,
    pub(crate) item_bytes: u32,
    pub(crate) mode: WriteMode,
    /// Whether this shard has executed the write, rather than received its record.
    pub(crate) is_own: bool,
    /// When the oldest write arrived that the database may lack.
    pub(crate) since: Instant,
    /// When the record is handed out next.
    pub(crate) due: Instant,
    /// When this version arrived.
    pub(crate) written_at: Instant,
    /// Whether any node or process may have handed this version out.
    pub(crate) may_be_stored: bool,
    /// The deliveries of this and the merged versions that sidecars may still store. A record that
    /// this shard has not written counts as one.
    pub(crate) unreported: u32,
    /// Whether the row is known not to meet the record's condition.
    pub(crate) is_refuted: bool,
}

/// The nodes that get the condition of a record, or the request for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Audience {
    Replicas,
    All,
}

/// The condition of a record that is about to be stored.
struct Expected {
    version: u64,
    encoded: Vec<u8>,
    /// How many were expected before it.
    number: usize,
}

/// When the sidecars get work that has arrived `now`. Those of other replicas wait their turn.
pub(crate) fn first_due(is_own: bool, now: Instant) -> Instant {
    if is_own { now } else { now.after(PATIENCE) }
}

/// A load: when it is handed out next, its key and the version of its lease.
pub(crate) type Load = (Instant, u64, u64);

/// The backed keys of one shard.
pub(crate) struct DirtyQueue {
    pub(crate) prefixes: Prefixes,
    /// The highest version that a backed key has had here.
    pub(crate) newest: u64,
    /// When the followed prefixes were last reviewed.
    pub(crate) reviewed_at: Instant,
    /// Whether clients may have cached rows since they were last notified of a drop.
    pub(crate) has_copies: bool,
    /// Whether a prefix was dropped since then.
    pub(crate) has_dropped: bool,
    expected: HashMap<KeyHash, Expected, ahash::RandomState>,
    expected_count: usize,
    /// The entries whose conditions are to be sent or asked for.
    notices: BTreeMap<u64, Audience>,
    /// The shard's number for the database that clients know as 0.
    pub(crate) database: Database,
    /// Whether no rollback to an older release is possible.
    pub(crate) is_finalized: bool,
    /// The next request executes as if its key were not backed.
    pub(crate) is_bypassed: bool,
    /// No client sees the result of the next request.
    pub(crate) is_unseen: bool,
    /// A condition was loaded for a key that is not backed.
    pub(crate) has_unbacked_conditions: bool,
    /// The mode of the request that is about to execute as one for a backed key.
    pub(crate) diverted: Option<BackingMode>,
    /// The encoded response to the last such request.
    pub(crate) response: Vec<u8>,
    entries: HashMap<KeyHash, DirtyEntry, ahash::RandomState>,
    /// The write-through and the write-behind entries, by when they are due.
    due: [BTreeSet<(Instant, u64)>; 2],
    by_age: BTreeSet<(Instant, u64)>,
    pub(crate) loads: BTreeSet<Load>,
    bytes: u64,
}

impl DirtyQueue {
    pub(crate) fn new(prefixes: Prefixes, hasher: ahash::RandomState) -> Self {
        Self {
            prefixes,
            newest: 0,
            reviewed_at: Instant::default(),
            has_copies: true,
            has_dropped: false,
            expected: HashMap::with_hasher(hasher.clone()),
            expected_count: 0,
            notices: BTreeMap::new(),
            database: Database::FIRST,
            is_finalized: true,
            is_bypassed: false,
            is_unseen: false,
            has_unbacked_conditions: false,
            diverted: None,
            response: Vec::new(),
            entries: HashMap::with_hasher(hasher),
            due: Default::default(),
            by_age: BTreeSet::new(),
            loads: BTreeSet::new(),
            bytes: 0,
        }
    }

    /// The mode of `key`, in whichever database.
    pub(crate) fn mode_of(&self, key: &[u8]) -> Option<BackingMode> {
        self.prefixes.of(key).map(|prefix| prefix.mode)
    }

    /// Records the version of a backed key.
    pub(crate) fn observe(&mut self, version: u64) {
        // Before its prefix was backed, a client may have chosen a token that no clock reaches.
        if version < 1 << 62 {
            self.newest = self.newest.max(version);
        }
    }

    pub(crate) fn get(&self, hash: KeyHash) -> Option<DirtyEntry> {
        self.entries.get(&hash).copied()
    }

    /// Adds an entry, and returns the one that it replaces.
    pub(crate) fn insert(&mut self, hash: KeyHash, entry: DirtyEntry) -> Option<DirtyEntry> {
        let former = self.entries.insert(hash, entry);
        self.bytes += ENTRY_BYTES + u64::from(entry.item_bytes);
        match former {
            // Most writes to a dirty key keep its places.
            Some(it) if (it.since, it.due) == (entry.since, entry.due) => {
                self.bytes -= ENTRY_BYTES + u64::from(it.item_bytes);
            }
            _ => {
                former.iter().for_each(|it| self.unlist(hash, it));
                self.due[entry.mode as usize - 1].insert((entry.due, hash.to_bits()));
                self.by_age.insert((entry.since, hash.to_bits()));
            }
        }
        former
    }

    pub(crate) fn remove(&mut self, hash: KeyHash) -> Option<DirtyEntry> {
        let entry = self.entries.remove(&hash)?;
        self.unlist(hash, &entry);
        self.cancel_notice(hash);
        if self.entries.is_empty() {
            self.entries.shrink_to(ENTRIES_KEPT);
        }
        Some(entry)
    }

    fn unlist(&mut self, hash: KeyHash, entry: &DirtyEntry) {
        self.due[entry.mode as usize - 1].remove(&(entry.due, hash.to_bits()));
        self.by_age.remove(&(entry.since, hash.to_bits()));
        self.bytes -= ENTRY_BYTES + u64::from(entry.item_bytes);
    }

    /// Records that this shard has just written the version of an entry.
    pub(crate) fn record_write(&mut self, hash: KeyHash, version: u64) {
        if let Some(entry) = self.entries.get_mut(&hash).filter(|it| it.version == version) {
            let was_counted = std::mem::take(&mut entry.may_be_stored);
            entry.unreported = entry.unreported.saturating_sub(was_counted.into());
        }
    }

    /// Keeps an encoded condition for the record of `version`.
    pub(crate) fn expect_condition(&mut self, hash: KeyHash, version: u64, encoded: &[u8]) {
        let number = self.expected_count;
        if self.expected.len() >= 2 * (self.entries.len() + EXPECTED_MAX) {
            let is_recent = |it: &Expected| number - it.number <= EXPECTED_MAX;
            self.expected.retain(|hash, it| is_recent(it) || self.entries.contains_key(hash));
            self.expected.shrink_to_fit();
        }
        self.expected_count += 1;
        self.expected.insert(hash, Expected { version, encoded: encoded.to_vec(), number });
    }

    /// Takes the condition that was kept for the record of `version`.
    pub(crate) fn take_expected(&mut self, hash: KeyHash, version: u64) -> Option<RowCondition> {
        let expected = self.expected.remove(&hash).filter(|it| it.version == version)?;
        Some(RowCondition::decode(&expected.encoded).unwrap_or(RowCondition::UNKNOWN))
    }

    /// Has the condition of an entry sent to other nodes, or asked for if it is unknown.
    pub(crate) fn notify(&mut self, hash: KeyHash, audience: Audience) {
        if self.entries.contains_key(&hash) {
            let widest = self.notices.entry(hash.to_bits()).or_insert(audience);
            *widest = audience.max(*widest);
        }
    }

    pub(crate) fn cancel_notice(&mut self, hash: KeyHash) {
        self.notices.remove(&hash.to_bits());
    }

    pub(crate) fn next_notice(&mut self) -> Option<(DirtyEntry, Audience)> {
        let (bits, audience) = self.notices.pop_first()?;
        Some((self.entries[&KeyHash::from_bits(bits)], audience))
    }

    pub(crate) fn add_load(&mut self, load: Load, now: Instant) {
        let is_stale = |(due, ..): &Load| due.after(LEASE) < now;
        while self.loads.len() >= LOADS_MAX || self.loads.first().is_some_and(is_stale) {
            self.loads.pop_first();
        }
        self.loads.insert(load);
    }

    /// The keys of the entries of `mode` that are due, in order.
    pub(crate) fn due(&self, mode: WriteMode, now: Instant) -> impl Iterator<Item = KeyHash> {
        let due = self.due[mode as usize - 1].range(..=(now, u64::MAX));
        due.map(|(_, bits)| KeyHash::from_bits(*bits))
    }

    /// The key of the oldest entry, and since when that has waited.
    pub(crate) fn oldest(&self) -> Option<(Instant, KeyHash)> {
        self.by_age.first().map(|(since, bits)| (*since, KeyHash::from_bits(*bits)))
    }

    pub(crate) fn len(&self) -> usize {
        self.entries.len()
    }

    /// The memory of the dirty items and their entries.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Makes everything due, after the clock was set back to `now`.
    pub(crate) fn rewind(&mut self, now: Instant) {
        self.prefixes.rewind(now);
        for (hash, entry) in Vec::from_iter(self.entries.iter().map(|(hash, it)| (*hash, *it))) {
            self.insert(hash, DirtyEntry { since: entry.since.min(now), due: now, ..entry });
        }
        self.loads = self.loads.iter().map(|(_, hash, version)| (now, *hash, *version)).collect();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn conditions_whose_records_never_arrive_are_dropped_oldest_first() {
        let mut queue = DirtyQueue::new(Prefixes::default(), ahash::RandomState::with_seed(1));
        let keys = Vec::from_iter((0..5 * EXPECTED_MAX as u64).map(KeyHash::from_bits));
        keys.iter().for_each(|hash| queue.expect_condition(*hash, 7, &[0; 16]));
        assert!(queue.expected.len() <= 2 * EXPECTED_MAX);
        assert_eq!(queue.take_expected(keys[0], 7), None);
        assert_eq!(queue.take_expected(keys[4 * EXPECTED_MAX], 7), Some(RowCondition::of_row(0)));
    }
}
