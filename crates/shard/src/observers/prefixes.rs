//! The backed prefixes of a shard, and which of their clean items it may still serve.
//!
//! A clean item is a copy of a row. To *drop* a prefix, the shard raises its *floor* above all
//! versions so far. Older items and leases are then *outdated*: no request sees them, and the next
//! load replaces them. So a drop is immediate, however many items there are. The rows of the mode
//! `follow` are then freed in the background.
//!
//! A sidecar that follows the database keeps confirming that it has invalidated all changes. A prefix
//! is dropped whenever both its last confirmation and its last drop are too old. That bounds the
//! staleness of its rows, whatever has failed.

use std::cmp::Reverse;
use std::time::Duration;

use ringlane_types::backing::{BackedPrefix, BackingMode, FollowedPrefix, PREFIXES_MAX};
use ringlane_types::time::Instant;

/// The lag that is allowed until a sidecar has declared its own limit.
const LAG_MAX: Duration = Duration::from_secs(5);
/// How much the clocks of a cluster's members can differ in practice.
const SKEW: Duration = Duration::from_secs(1);

/// One backed prefix.
#[derive(Clone)]
pub(crate) struct Prefix {
    text: String,
    pub(crate) mode: BackingMode,
    /// Clean items and leases up to this version are outdated.
    pub(crate) floor: u64,
    /// Where the scan for the next sample of an audit begins.
    pub(crate) audit_cursor: u64,
    following: Option<Following>,
}

/// What is known of the invalidations of a prefix.
#[derive(Clone, Copy)]
struct Following {
    lag_max: Duration,
    generation: u64,
    /// All earlier changes are invalidated.
    confirmed_at: Instant,
    /// When the prefix was last dropped; `None` if that is due.
    dropped_at: Option<Instant>,
    /// When that drop is repeated. Until another node has dropped the prefix too, it can store old
    /// rows with new versions.
    repeat_at: Option<Instant>,
    retained_wal_bytes: u64,
}

/// The state of all followed prefixes, for the statistics.
#[derive(Default)]
pub(crate) struct FollowingStats {
    pub(crate) prefixes: u64,
    pub(crate) lag: Duration,
    pub(crate) retained_wal_bytes: u64,
}

/// How many prefixes a review has dropped.
#[derive(Default)]
pub(crate) struct Drops {
    pub(crate) count: u64,
    /// Those among them that lack a confirmation.
    pub(crate) lapses: u64,
}

impl Following {
    fn new(now: Instant) -> Self {
        Self {
            lag_max: LAG_MAX,
            generation: 0,
            confirmed_at: now,
            dropped_at: None,
            repeat_at: None,
            retained_wal_bytes: 0,
        }
    }

    fn lapses_at(&self) -> Option<Instant> {
        Some(self.dropped_at?.max(self.confirmed_at).after(self.lag_max))
    }

    fn due_at(&self) -> Instant {
        let lapses_at = self.lapses_at().unwrap_or_default();
        self.repeat_at.map_or(lapses_at, |at| at.min(lapses_at))
    }
}

impl Prefix {
    /// Whether a sidecar invalidates its rows.
    pub(crate) fn is_followed(&self) -> bool {
        self.following.is_some()
    }
}

/// The backed prefixes, the longest first.
#[derive(Clone, Default)]
pub(crate) struct Prefixes {
    list: Vec<Prefix>,
    /// When a prefix may have to be dropped next.
    due_at: Option<Instant>,
}

impl Prefixes {
    pub(crate) fn new(backed: Vec<BackedPrefix>) -> Self {
        let mut prefixes = Self::default();
        backed.into_iter().for_each(|it| prefixes.add(&it.prefix, it.mode.into()));
        prefixes
    }

    fn add(&mut self, text: &str, mode: BackingMode) {
        let outer = self.of(text.as_bytes());
        if outer.is_none_or(|it| it.text != text) {
            let floor = outer.map_or(0, |it| it.floor);
            let text = text.into();
            self.list.push(Prefix { text, mode, floor, audit_cursor: 0, following: None });
            self.list.sort_by_key(|it| Reverse(it.text.len()));
        }
    }

    /// The longest prefix of `key`.
    pub(crate) fn of(&self, key: &[u8]) -> Option<&Prefix> {
        self.list.iter().find(|it| key.starts_with(it.text.as_bytes()))
    }

    /// The followed prefix with exactly this text.
    pub(crate) fn followed_mut(&mut self, text: &[u8]) -> Option<&mut Prefix> {
        self.list.iter_mut().find(|it| it.is_followed() && it.text.as_bytes() == text)
    }

    /// Adds a prefix of the mode `follow` that no sidecar has declared yet.
    pub(crate) fn expect(&mut self, text: &str) {
        self.add(text, BackingMode::Follow);
        self.due_at = Some(Instant::default());
    }

    /// Applies a sidecar's declaration. A drop that it needs is due at once.
    #[must_use = "the prefix may not fit the others"]
    pub(crate) fn declare(
        &mut self,
        declared: &FollowedPrefix<'_>,
        is_clustered: bool,
        now: Instant,
    ) -> bool {
        let outer = self.of(declared.prefix.as_bytes()).map(|it| it.mode);
        // Only `--backed` can make keys writable: they would be ordinary ones after a restart.
        if declared.mode == outer.unwrap_or(BackingMode::Follow) {
            self.add(declared.prefix, declared.mode);
        }
        let has_capacity = self.list.len() <= PREFIXES_MAX;
        let is_it = |it: &&mut Prefix| it.text == declared.prefix && it.mode == declared.mode;
        let Some(prefix) = self.list.iter_mut().find(is_it).filter(|_| has_capacity) else {
            return false;
        };
        let following = prefix.following.get_or_insert(Following::new(now));
        following.lag_max = Duration::from_millis(declared.lag_max_millis.into());
        if declared.generation != 0 {
            if declared.generation != following.generation {
                following.dropped_at = None;
                following.repeat_at = is_clustered.then(|| now.after(following.lag_max + SKEW));
            }
            following.generation = declared.generation;
            following.retained_wal_bytes = declared.retained_wal_bytes;
            let confirmed_at = Instant::from_millis(declared.confirmed_at);
            following.confirmed_at = following.confirmed_at.max(confirmed_at.min(now));
        }
        self.due_at = Some(Instant::default());
        true
    }

    /// Whether [`Prefixes::review`] may drop a prefix.
    pub(crate) fn is_due(&self, now: Instant) -> bool {
        self.due_at.is_some_and(|at| at <= now)
    }

    /// Raises the floors of the followed prefixes that must be dropped.
    pub(crate) fn review(&mut self, floor: u64, now: Instant) -> Drops {
        let mut drops = Drops::default();
        for prefix in &mut self.list {
            if prefix.mode == BackingMode::Follow {
                prefix.following.get_or_insert(Following::new(now));
            }
            if let Some(following) = prefix.following.as_mut().filter(|it| it.due_at() <= now) {
                drops.count += 1;
                drops.lapses += u64::from(following.lapses_at().is_some_and(|at| at <= now));
                following.repeat_at.take_if(|at| *at <= now);
                following.dropped_at = Some(now);
                prefix.floor = prefix.floor.max(floor);
            }
        }
        self.due_at = self.followed().map(Following::due_at).min();
        drops
    }

    /// Raises the floors of all prefixes.
    pub(crate) fn drop_all(&mut self, floor: u64) {
        self.list.iter_mut().for_each(|prefix| prefix.floor = prefix.floor.max(floor));
    }

    /// Makes a drop of all followed prefixes due, after the clock was set back to `now`.
    pub(crate) fn rewind(&mut self, now: Instant) {
        for following in self.list.iter_mut().filter_map(|it| it.following.as_mut()) {
            (following.confirmed_at, following.dropped_at) = (now, None);
        }
        self.due_at = Some(now);
    }

    fn followed(&self) -> impl Iterator<Item = &Following> {
        self.list.iter().filter_map(|prefix| prefix.following.as_ref())
    }

    pub(crate) fn stats(&self, now: Instant) -> FollowingStats {
        FollowingStats {
            prefixes: self.followed().count() as u64,
            lag: self.followed().map(|it| now.since(it.confirmed_at)).max().unwrap_or_default(),
            retained_wal_bytes: self.followed().map(|it| it.retained_wal_bytes).max().unwrap_or(0),
        }
    }
}
