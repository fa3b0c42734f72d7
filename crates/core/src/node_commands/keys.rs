//! KEYS, SCAN, DBSIZE, RANDOMKEY and the keys of a cluster slot, implemented as scans over one core after
//! another.
//!
//! A cursor encodes the core, the next bucket, and the number of buckets at the start of the scan.
//! As Redis guarantees, a key that exists for the whole scan is returned, whatever is stored,
//! removed or moved meanwhile. Keys that a running transaction has changed count as they were before.
//! The server keeps no state between two calls.

use super::route::Route;
use super::walks::{Collected, Frame, Walk};
use crate::context::encoded;
use crate::core_message::{CoreQuery, KeySlots, KeysQuery, Slice};
use ringlane_coordinator::Coordinator;
use ringlane_engine::Engine;
use ringlane_io::Host;
use ringlane_protocol::resp::Scan;
use ringlane_ring::{SLOTS, slot_point};
use ringlane_types::ValueType;
use ringlane_types::data::{DataItem, DataWriter, EncodedResp};
use ringlane_types::glob::Pattern;
use ringlane_types::key::{Database, Key, is_intent};
use ringlane_types::program::is_staging;
use ringlane_types::scan_cursor::KeyCursor;
use ringlane_types::time::Instant;

/// Maximum records, and key bytes, that a core scans before it resumes serving.
const RECORDS_AT_ONCE: u32 = 512;
const COMPARED_AT_ONCE: usize = 256 << 10;
/// The same limit for a database with fewer keys than the client asks for.
const SPARSE_RECORDS_AT_ONCE: usize = 8192;
/// Records scanned between two checks of the byte limit.
const RECORDS_COUNTED: usize = 4;
/// KEYS or SCAN.
pub(super) struct KeysWalk {
    query: KeysQuery,
    /// Records that SCAN may still look at. KEYS ends only with the last core.
    left: Option<u32>,
    /// The cursor and the count of SCAN.
    scan: Option<(KeyCursor, u32)>,
    /// Whether the slices come from a cluster's listers, whose queries name no slots.
    has_listers: bool,
    /// It is the scan of RM.
    pub(super) removes: bool,
}

impl KeysWalk {
    /// SCAN.
    pub(super) fn some(database: Database, scan: Scan<'_>, slots: KeySlots) -> Self {
        let (pattern, value_type) = (scan.pattern.map(<[u8]>::to_vec), scan.value_type);
        let query = KeysQuery { pattern, value_type, slots, ..KeysQuery::all(database) };
        Self::new(query, Some((KeyCursor::of(scan.cursor), scan.count)))
    }

    /// KEYS.
    pub(super) fn all(database: Database, pattern: &[u8], slots: KeySlots) -> Self {
        let pattern = Some(pattern.to_vec());
        Self::new(KeysQuery { pattern, slots, ..KeysQuery::all(database) }, None)
    }

    fn new(query: KeysQuery, scan: Option<(KeyCursor, u32)>) -> Self {
        Self { query, left: None, scan, has_listers: false, removes: false }
    }

    /// The cursor for the client, if the walk has stopped at the core `next`.
    pub(super) fn next_cursor(&self, next: Option<KeyCursor>) -> u64 {
        next.map_or(0, |next| KeyCursor { position: self.query.position, ..next }.number())
    }
}

impl Walk for KeysWalk {
    fn cursor(&self) -> Option<KeyCursor> {
        self.scan.map(|(cursor, _)| cursor)
    }

    fn begin(&mut self, route: &Route) {
        self.query.position =
            self.cursor().filter(|_| route.is_resumed).map_or(0, |it| it.position);
        self.left = self.scan.map(|(_, count)| count);
        self.has_listers = route.listers.is_some();
    }

    fn query(&self, bytes_max: usize) -> CoreQuery {
        let limit = self.left.unwrap_or(u32::MAX).min(RECORDS_AT_ONCE);
        CoreQuery::Keys(KeysQuery { limit, bytes_max, ..self.query.clone() })
    }

    fn record(&mut self, slice: &mut Slice) {
        self.query.position = slice.next.unwrap_or(0);
        if let (Some(left), Some(_)) = (&mut self.left, slice.next) {
            *left = left.saturating_sub(RECORDS_AT_ONCE);
        }
        if self.has_listers {
            keep_slots(slice, &self.query.slots);
        }
    }

    fn has_enough(&self) -> bool {
        self.left == Some(0)
    }

    fn reply(&self, collected: &Collected, next: Option<KeyCursor>) -> Frame {
        let mut head = Vec::new();
        let mut reply = DataWriter(&mut head);
        if self.removes {
            return Frame::Remove(self.next_cursor(next));
        } else if self.left.is_some() {
            reply.list(2);
            reply.bytes(self.next_cursor(next).to_string().as_bytes());
        } else if next.is_some() {
            reply.error("ERR the keys exceed --connection-memory: use SCAN");
            return Frame::Instead(head);
        }
        reply.list(collected.count);
        Frame::Around(head, b"")
    }
}

/// Removes the keys of other slots from a `slice`.
pub(super) fn keep_slots(slice: &mut Slice, slots: &KeySlots) {
    if matches!(slots, KeySlots::All) {
        return;
    }
    let listed = std::mem::take(&mut slice.bytes);
    slice.count = 0;
    for item in EncodedResp(&listed) {
        if let DataItem::Bytes(key) = item
            && slots.include(key)
        {
            DataWriter(&mut slice.bytes).bytes(key);
            slice.count += 1;
        }
    }
}

/// The number of items on a core up to which DBSIZE counts a cluster's keys one by one.
const COUNTED_ITEMS_MAX: u64 = 10_000;

/// DBSIZE. A large cluster adds up the item counts of its cores and divides the sum by the copies
/// of a key. A small or degraded cluster counts each key at its lister.
pub(super) struct CountWalk {
    query: KeysQuery,
    is_large: bool,
    copies: u64,
}

impl CountWalk {
    pub(super) fn new(database: Database, engine: &Engine) -> Self {
        let is_large = engine.shard().gauges().items > COUNTED_ITEMS_MAX;
        Self { query: KeysQuery::all(database), is_large, copies: 1 }
    }
}

impl Walk for CountWalk {
    fn begin(&mut self, route: &Route) {
        let copies = route.copies.filter(|copies| *copies == 1 || self.is_large);
        (self.query.counts_all, self.query.position) = (copies.is_some(), 0);
        self.copies = copies.unwrap_or(1);
    }

    fn query(&self, bytes_max: usize) -> CoreQuery {
        CoreQuery::Keys(KeysQuery { limit: RECORDS_AT_ONCE, bytes_max, ..self.query.clone() })
    }

    fn record(&mut self, slice: &mut Slice) {
        self.query.position = slice.next.unwrap_or(0);
        slice.bytes.clear();
    }

    fn reply(&self, collected: &Collected, _: Option<KeyCursor>) -> Frame {
        let keys = (collected.count as u64 + self.copies / 2) / self.copies;
        Frame::Instead(encoded(|data| data.integer(keys as i64)))
    }
}

/// Candidates per core for `RANDOMKEY`. With one, a key right after another would rarely be chosen.
const CANDIDATES: u64 = 8;

/// `RANDOMKEY`. Each core finds a few keys after a random position, and one of all these is chosen
/// at random: cores have about equally many keys.
pub(super) struct RandomKeyWalk {
    host: Host,
    query: KeysQuery,
    /// The core's scan has wrapped around, to find the keys before the random position.
    has_turned: bool,
    /// Keys found on all cores, and on the current core.
    found: u64,
    found_on_core: u64,
    chosen: Vec<u8>,
}

impl RandomKeyWalk {
    pub(super) fn new(database: Database, host: Host) -> Self {
        let query = KeysQuery { share: Some(host.random() as u32), ..KeysQuery::all(database) };
        Self { host, query, has_turned: false, found: 0, found_on_core: 0, chosen: Vec::new() }
    }
}

impl Walk for RandomKeyWalk {
    fn begin(&mut self, _: &Route) {
        *self = Self::new(self.query.database, self.host.clone());
    }

    fn query(&self, bytes_max: usize) -> CoreQuery {
        // A few keys are enough, but in a sparse database they are far apart.
        let limit = if self.query.share.is_some() { CANDIDATES as _ } else { RECORDS_AT_ONCE };
        CoreQuery::Keys(KeysQuery { limit, bytes_max, ..self.query.clone() })
    }

    fn record(&mut self, slice: &mut Slice) {
        self.query.share = None;
        for item in EncodedResp(&slice.bytes) {
            let DataItem::Bytes(key) = item else { continue };
            (self.found, self.found_on_core) = (self.found + 1, self.found_on_core + 1);
            if self.host.random().is_multiple_of(self.found) {
                self.chosen = key.to_vec();
            }
        }
        if self.found_on_core >= CANDIDATES {
            slice.next = None;
        } else if slice.next.is_none() && !self.has_turned {
            (self.has_turned, slice.next) = (true, Some(0));
        }
        self.query.position = slice.next.unwrap_or(0);
        if slice.next.is_none() {
            (self.has_turned, self.found_on_core) = (false, 0);
            self.query.share = Some(self.host.random() as u32);
        }
        slice.bytes.clear();
    }

    fn reply(&self, _: &Collected, _: Option<KeyCursor>) -> Frame {
        let mut bytes = Vec::new();
        match self.found {
            0 => DataWriter(&mut bytes).null(),
            _ => DataWriter(&mut bytes).bytes(&self.chosen),
        }
        Frame::Instead(bytes)
    }
}

/// CLUSTER COUNTKEYSINSLOT and GETKEYSINSLOT. Keys are not sorted by slot, so all are looked at.
pub(super) struct SlotKeysWalk {
    query: KeysQuery,
    counts_only: bool,
}

impl SlotKeysWalk {
    /// The number of keys in a slot.
    pub(super) fn count(database: Database, slot: u16) -> Self {
        let query = KeysQuery { slots: KeySlots::One(slot), ..KeysQuery::all(database) };
        Self { query, counts_only: true }
    }

    /// Some keys of a slot.
    pub(super) fn keys(database: Database, slot: u16, keys_max: u32) -> Self {
        let Self { query, .. } = Self::count(database, slot);
        Self { query: KeysQuery { keys_max: keys_max as usize, ..query }, counts_only: false }
    }
}

impl Walk for SlotKeysWalk {
    fn query(&self, bytes_max: usize) -> CoreQuery {
        CoreQuery::Keys(KeysQuery { limit: RECORDS_AT_ONCE, bytes_max, ..self.query.clone() })
    }

    fn record(&mut self, slice: &mut Slice) {
        self.query.position = slice.next.unwrap_or(0);
        if self.counts_only {
            slice.bytes.clear();
        } else {
            self.query.keys_max -= slice.count;
        }
    }

    fn has_enough(&self) -> bool {
        self.query.keys_max == 0
    }

    fn reply(&self, collected: &Collected, next: Option<KeyCursor>) -> Frame {
        let mut bytes = Vec::new();
        let mut reply = DataWriter(&mut bytes);
        if self.counts_only {
            reply.integer(collected.count as i64);
        } else if next.is_some() && !self.has_enough() {
            reply.error("ERR the keys exceed --connection-memory: ask for fewer");
        } else {
            reply.list(collected.count);
            return Frame::Around(bytes, b"");
        }
        Frame::Instead(bytes)
    }
}

/// Some of this core's keys; `None` if the core lacks keys that it has to list.
pub(crate) fn list_keys(engine: &Engine, now: Instant, query: &KeysQuery) -> Option<Slice> {
    let listing = match &query.slots {
        KeySlots::Listed(listers) => Some((engine.coordinator()?, listers)),
        _ => None,
    };
    let lacks_keys = |coordinator: &Coordinator| match &query.slots {
        KeySlots::All => false,
        KeySlots::One(slot) => coordinator.lacks_any([slot_point(*slot)].into_iter()),
        KeySlots::Own(map) => {
            coordinator.lacks_any((0..SLOTS).filter(|it| map.is_own(*it)).map(slot_point))
        }
        KeySlots::Listed(listers) => !coordinator.can_list(listers),
    };
    if engine.coordinator().is_some_and(lacks_keys) {
        return None;
    }
    let database = engine.databases().stored(query.database);
    let items = engine.shard().database_items()[database.index()] as usize;
    if query.counts_all || items == 0 && !engine.shard().has_uncommitted() {
        return Some(Slice { bytes: Vec::new(), count: items, next: None });
    }
    let (mut keys, mut count, mut compared) = (Vec::new(), 0, 0);
    // The pattern was validated when it was parsed.
    let pattern = query.pattern.as_deref().and_then(Pattern::new);
    let begin = match query.share {
        Some(share) => engine.shard().scan_position(share),
        None => query.position,
    };
    // Programs expect one SCAN to return a few keys at once, however sparse they are in the index.
    let is_small = items <= query.limit as usize && query.share.is_none();
    let (mut left, mut next) =
        (if is_small { SPARSE_RECORDS_AT_ONCE } else { query.limit as usize }, Some(begin));
    let is_wanted = |key: Key<'_>, value_type: ValueType| {
        let is_hidden = is_intent(key.bytes) || is_staging(key.bytes) && engine.is_partial(key);
        key.database == database
            && !is_hidden
            && query.value_type.is_none_or(|wanted| wanted == value_type)
            && query.slots.include(key.bytes)
            && pattern.as_ref().is_none_or(|pattern| pattern.matches(key.bytes))
            && listing.is_none_or(|(coordinator, listers)| coordinator.lists(listers, key))
    };
    while left > 0
        && count < query.keys_max
        && compared < COMPARED_AT_ONCE
        && keys.len() < query.bytes_max
        && let Some(position) = next
    {
        let (limit, mut seen) = (left.min(RECORDS_COUNTED), 0);
        next = engine.shard().scan_keys(database, position, limit, now, |key, value_type| {
            compared += key.bytes.len();
            seen += 1;
            if count < query.keys_max
                && is_wanted(key, value_type)
                && !engine.shard().is_uncommitted(key)
            {
                DataWriter(&mut keys).bytes(key.bytes);
                count += 1;
            }
        });
        // A step visits whole buckets, which can hold more records.
        left = left.saturating_sub(limit.max(seen));
    }
    engine.shard().scan_uncommitted(begin, next, |key, value_type| {
        if count < query.keys_max && is_wanted(key, value_type) {
            DataWriter(&mut keys).bytes(key.bytes);
            count += 1;
        }
    });
    Some(Slice { bytes: keys, count, next })
}
