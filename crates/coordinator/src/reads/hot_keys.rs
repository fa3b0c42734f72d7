//! Detects hot keys with a sketch and serves their reads from a short-lived cached copy.
//!
//! A single very popular key makes its node the bottleneck of the cluster, however many nodes there
//! are. Each core therefore counts the keys that it requests from other nodes, and caches the
//! responses for the hottest keys for at most a second. A copy may be stale by that much; in strict
//! clusters (W + R > N) keys are counted but not cached.
//!
//! Counting uses the space-saving sketch (Metwally, Agrawal, El Abbadi, 2005): a fixed number of
//! keys have counters, and a new key takes over the smallest counter with its count. A key whose
//! share of requests is several times the reciprocal of that number soon has a counter. A count
//! inherited from other keys does not make a key hot. Counts are per window; a key is hot while its
//! count in the current or the previous window has reached the threshold.

use crate::state::key_map::KeyMap;
use ringlane_types::key::Key;
use ringlane_types::time::Instant;

mod sketch;

use ringlane_cluster_types::settings::HotKeySettings;
use ringlane_cluster_types::status::{HotKey, listed};
use sketch::Sketch;

/// Number of keys counted at a time.
pub(crate) const COUNTED_MAX: usize = 64;
/// One in this many requests for uncounted keys takes a slot, so that very many keys do not
/// constantly displace each other. A frequently requested key gets its slot soon.
const NEWCOMER_EVERY: u32 = 7;
/// Overhead of a copy in bytes, besides its key and reply.
const OVERHEAD_BYTES: usize = 96;

/// The hot keys of one core.
#[derive(Debug)]
pub struct HotKeys {
    settings: HotKeySettings,
    sketch: Sketch,
    window_ends: Instant,
    /// Requests for uncounted keys.
    passed: u32,
    copies: KeyMap<Copy>,
    bytes: usize,
}

#[derive(Debug)]
struct Copy {
    reply: Vec<u8>,
    until: Instant,
}

impl HotKeys {
    /// Creates an empty state.
    pub fn new(settings: HotKeySettings, hasher: ahash::RandomState) -> Self {
        Self {
            settings,
            sketch: Sketch::new(hasher.clone()),
            window_ends: Instant::default(),
            passed: 0,
            copies: KeyMap::new(hasher),
            bytes: 0,
        }
    }

    /// Applies new settings, drops the cached copies and begins a new window.
    pub(crate) fn configure(&mut self, settings: HotKeySettings) {
        self.forget_all();
        self.settings = settings;
        self.window_ends = Instant::default();
    }

    /// Counts a request for `key`. Returns whether it is hot.
    pub fn count(&mut self, key: Key<'_>, now: Instant) -> bool {
        if now >= self.window_ends {
            self.begin_window(now);
        }
        let tag = self.sketch.tag(key);
        if let Some(index) = self.sketch.find_tagged(tag, key) {
            return self.sketch.count(index) >= self.settings.threshold;
        }
        if !self.sketch.is_full() {
            self.sketch.add(tag, key);
            return false;
        }
        self.passed = self.passed.wrapping_add(1);
        if self.passed.is_multiple_of(NEWCOMER_EVERY) {
            let smallest = self.sketch.smallest();
            if !self.copies.is_empty() {
                let key = self.sketch.counter(smallest).key.clone();
                self.forget(key.get());
            }
            self.sketch.take_over(smallest, tag, key);
        }
        false
    }

    #[cold]
    fn begin_window(&mut self, now: Instant) {
        self.window_ends = now.after(self.settings.window);
        self.sketch.begin_window();
        let sketch = &self.sketch;
        self.copies.retain(|key, _| sketch.find(key).is_some());
        let before = self.bytes;
        self.bytes = self.copies.iter().map(|(key, copy)| cost(key, &copy.reply)).sum();
        assert!(self.bytes <= before, "every copy was counted");
    }

    /// Whether `key` is hot.
    fn is_hot(&self, key: Key<'_>) -> bool {
        let index = self.sketch.find(key);
        index.is_some_and(|index| self.sketch.counter(index).requests() >= self.settings.threshold)
    }

    /// Returns the cached reply to a plain read of `key`, while it is valid.
    pub fn copy(&mut self, key: Key<'_>, now: Instant) -> Option<&[u8]> {
        let copy = self.copies.get(key).filter(|copy| copy.until > now)?;
        let left = copy.until.since(now);
        assert!(left <= self.settings.cache_age_max, "no copy is used for longer than promised");
        if let Some(index) = self.sketch.find(key) {
            self.sketch.counter_mut(index).copied += 1;
        }
        Some(&copy.reply)
    }

    /// Caches the reply to a plain read of a hot key, if it fits.
    pub fn keep(&mut self, key: Key<'_>, reply: &[u8], now: Instant) {
        self.forget(key);
        let hot = self.is_hot(key);
        let bytes = cost(key, reply);
        let Self { settings, copies, .. } = self;
        if !hot || settings.cache_age_max.is_zero() || self.bytes + bytes > settings.cache_bytes_max
        {
            return;
        }
        let until = now.after(settings.cache_age_max);
        let former = copies.insert(key, Copy { reply: reply.to_vec(), until });
        assert!(former.is_none(), "the former copy was forgotten first");
        self.bytes += bytes;
        assert!(self.bytes <= self.settings.cache_bytes_max, "copies have their bound");
    }

    /// The key was changed through this core: invalidates its copy.
    #[inline]
    pub fn forget(&mut self, key: Key<'_>) {
        if !self.copies.is_empty()
            && let Some(copy) = self.copies.remove(key)
        {
            let bytes = cost(key, &copy.reply);
            assert!(self.bytes >= bytes && (self.bytes > bytes || self.copies.is_empty()));
            self.bytes -= bytes;
        }
    }

    /// Records that a write to the key has been acknowledged.
    pub fn record_written(&mut self, key: Key<'_>, now: Instant) {
        self.forget(key);
        if let Some(index) = self.sketch.find(key) {
            self.sketch.counter_mut(index).written = now;
        }
    }

    /// Whether the reply to a read sent at `sent` may be older than an acknowledged write. Short
    /// replies overtake long ones.
    pub fn may_be_outdated(&self, key: Key<'_>, sent: Instant) -> bool {
        self.sketch.find(key).is_none_or(|index| self.sketch.counter(index).written >= sent)
    }

    /// Invalidates all cached copies.
    pub fn forget_all(&mut self) {
        self.copies.clear();
        self.bytes = 0;
    }

    /// The hot keys, the hottest first.
    pub fn list(&self, now: Instant) -> Vec<HotKey> {
        if now >= self.window_ends.after(self.settings.window) {
            return Vec::new();
        }
        let mut hot: Vec<HotKey> = self
            .sketch
            .counters()
            .map(|counter| HotKey {
                key: listed(counter.key.get()).into(),
                requests: counter.requests(),
                copied: counter.copied,
            })
            .filter(|hot| hot.requests >= self.settings.threshold)
            .collect();
        hot.sort_by(|a, b| b.requests.cmp(&a.requests).then_with(|| a.key.cmp(&b.key)));
        hot
    }
}

fn cost(key: Key<'_>, reply: &[u8]) -> usize {
    OVERHEAD_BYTES + key.len() + reply.len()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use ringlane_cluster_types::status::LISTED_KEY_BYTES_MAX;
    use ringlane_types::hash::HashSecret;
    use ringlane_types::key::Database;

    const NOW: Instant = Instant::from_millis(1_700_000_000_000);
    const KEY: Key<'static> = Key { database: Database::FIRST, bytes: b"k" };

    fn hot_keys(threshold: u32) -> HotKeys {
        let settings = HotKeySettings { threshold, ..HotKeySettings::default() };
        HotKeys::new(settings, HashSecret::of_seed(1).table_hasher())
    }

    fn later(seconds: u64) -> Instant {
        NOW.after(Duration::from_secs(seconds))
    }

    #[test]
    fn a_key_is_hot_from_the_threshold_on_until_a_window_without_it_is_over() {
        let mut keys = hot_keys(3);
        assert!(!keys.count(KEY, NOW) && !keys.count(KEY, NOW));
        assert!(keys.count(KEY, NOW));
        assert!(keys.list(later(119)).len() == 1 && keys.list(later(120)).is_empty(), "unasked");
        assert!(keys.count(KEY, later(61)), "hot in the window before");
        assert!(!keys.count(KEY, later(122)), "not hot in the window before");
    }

    #[test]
    fn a_copy_serves_for_its_time_and_not_after_a_change() {
        let mut keys = hot_keys(1);
        keys.keep(KEY, b"answer", NOW);
        assert!(keys.copy(KEY, NOW).is_none(), "not counted, not hot");
        keys.count(KEY, NOW);
        keys.keep(KEY, b"answer", NOW);
        assert_eq!(keys.copy(KEY, NOW), Some(&b"answer"[..]));
        assert!(keys.copy(KEY, later(1)).is_none());
        keys.keep(KEY, b"answer", NOW);
        keys.forget(KEY);
        assert!(keys.copy(KEY, NOW).is_none());
    }

    #[test]
    fn a_copy_serves_for_its_database_only() {
        let mut keys = hot_keys(1);
        let other = Key { database: Database::from_bits(3), ..KEY };
        keys.count(KEY, NOW);
        keys.count(other, NOW);
        keys.keep(KEY, b"answer", NOW);
        assert!(keys.copy(other, NOW).is_none());
        keys.keep(other, b"another", NOW);
        keys.forget(KEY);
        assert!(keys.copy(KEY, NOW).is_none() && keys.list(NOW).len() == 2);
        assert_eq!(keys.copy(other, NOW), Some(&b"another"[..]));
    }

    #[test]
    fn no_copy_serves_after_everything_was_forgotten() {
        let mut keys = hot_keys(1);
        keys.count(KEY, NOW);
        keys.keep(KEY, b"answer", NOW);
        keys.forget_all();
        assert!(keys.copy(KEY, NOW).is_none() && keys.bytes == 0);
        assert!(keys.count(KEY, NOW), "it is as hot as before");
    }

    #[test]
    fn copies_stay_within_their_bytes() {
        let settings =
            HotKeySettings { threshold: 1, cache_bytes_max: 300, ..HotKeySettings::default() };
        let mut keys = HotKeys::new(settings, HashSecret::of_seed(1).table_hasher());
        for key in [b"a", b"b", b"c"] {
            keys.count(key.into(), NOW);
            keys.count(key.into(), NOW);
            keys.keep(key.into(), b"some answer", NOW);
        }
        assert!(keys.copy(b"a".into(), NOW).is_some() && keys.copy(b"b".into(), NOW).is_some());
        assert!(keys.copy(b"c".into(), NOW).is_none() && keys.bytes <= 300);
    }

    #[test]
    fn a_long_key_is_listed_by_its_beginning() {
        let mut keys = hot_keys(1);
        let long = [b'k'; 60_000];
        keys.count(Key::from(&long), NOW);
        assert_eq!(keys.list(NOW)[0].key.bytes, long[..LISTED_KEY_BYTES_MAX]);
    }

    #[test]
    fn no_key_is_hot_because_of_others() {
        let mut keys = hot_keys(100);
        let hot =
            (0..100_000u32).any(|round| keys.count((&(round % 5000).to_le_bytes()).into(), NOW));
        assert!(!hot && keys.list(NOW).is_empty());
    }

    #[test]
    fn a_truly_hot_key_is_found_among_very_many_others() {
        let mut keys = hot_keys(100);
        for round in 0..3000u32 {
            keys.count((&round.to_le_bytes()).into(), NOW);
            if round % 10 == 0 {
                keys.count(b"hot".into(), NOW);
            }
        }
        assert!(keys.sketch.counters().count() <= COUNTED_MAX);
        assert_eq!(keys.list(NOW)[0].key.bytes, b"hot");
    }
}
