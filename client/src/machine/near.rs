//! The near cache: copies of hot items inside the client.
//!
//! A read marks its key as pending before it is sent. An invalidation removes the mark, so a reply
//! that the invalidation has overtaken is not cached. Entries are evicted by the clock algorithm.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hasher};
use std::num::NonZeroU64;
use std::ops::Bound;
use std::time::Duration;

use super::message::{Operation, Request, Response};
use super::slots::Key;
use crate::config::NearCache;

/// The number of keys whose reads are counted at a time.
const RATES: usize = 4096;

#[derive(Debug)]
pub(super) struct Near {
    pub(super) settings: NearCache,
    entries: BTreeMap<Vec<u8>, Entry>,
    /// The key that was last examined for eviction.
    hand: Vec<u8>,
    rates: Vec<Rate>,
    last_mark: NonZeroU64,
}

#[derive(Debug, Default)]
struct Entry {
    pending: Option<NonZeroU64>,
    copy: Option<Cached>,
    is_used: bool,
}

#[derive(Debug)]
struct Cached {
    response: Response,
    read_at: Duration,
    fresh_until: Duration,
    /// The connection on which the invalidation will arrive.
    tracker: Option<Key>,
    /// Whether LEASE_GET read it, which alone reports stale marks.
    is_unmarked: bool,
}

/// The reads of one key in the current second. A colliding key wears the count down.
#[derive(Clone, Copy, Debug, Default)]
struct Rate {
    hash: u64,
    second: u64,
    reads: u32,
    was_hot: bool,
}

/// The result of a look-up.
pub(super) enum Found {
    /// A fresh copy, and the connection that tracks it.
    Hit(Response, Option<Key>),
    /// No fresh copy. The mark, if any, lets the reply be cached.
    Miss(Option<NonZeroU64>),
}

impl Cached {
    /// The response with the TTL that is left; `None` if the item has expired.
    fn aged(&self, now: Duration) -> Option<Response> {
        let ttl = self.response.ttl.map(|ttl| ttl.saturating_sub(now.saturating_sub(self.read_at)));
        (ttl != Some(Duration::ZERO)).then(|| Response { ttl, ..self.response.clone() })
    }
}

impl Near {
    pub(super) fn new(settings: NearCache) -> Self {
        let (entries, rates) = (BTreeMap::new(), vec![Rate::default(); RATES]);
        Self { settings, entries, hand: Vec::new(), rates, last_mark: NonZeroU64::MIN }
    }

    pub(super) fn look_up(&mut self, request: &Request, now: Duration) -> Found {
        let key = request.key();
        let is_hot = self.count_read(key, now);
        if let Some(entry) = self.entries.get_mut(key) {
            entry.is_used = true;
            let fresh = entry.copy.as_ref().filter(|copy| now < copy.fresh_until);
            if let Some((copy, response)) = fresh.and_then(|copy| Some((copy, copy.aged(now)?))) {
                let is_due = |below| response.ttl.is_some_and(|ttl| ttl < below);
                match request.operation {
                    Operation::LeaseGet { refresh_below }
                        if !copy.is_unmarked || is_due(refresh_below) => {}
                    _ => return Found::Hit(response, copy.tracker),
                }
            }
        } else if is_hot && self.settings.entries > 0 {
            while self.entries.len() >= self.settings.entries {
                self.advance_hand();
            }
            self.entries.insert(key.to_vec(), Entry::default());
        }
        self.last_mark = self.last_mark.saturating_add(1);
        let entry = self.entries.get_mut(key).filter(|_| is_hot);
        Found::Miss(entry.map(|entry| *entry.pending.get_or_insert(self.last_mark)))
    }

    /// Counts a read, and returns whether the key is hot.
    fn count_read(&mut self, key: &[u8], now: Duration) -> bool {
        let threshold = self.settings.reads_per_second;
        if threshold == 0 {
            return true;
        }
        let mut hasher = DefaultHasher::new();
        hasher.write(key);
        let (hash, second) = (hasher.finish(), now.as_secs());
        let rate = &mut self.rates[hash as usize % RATES];
        if rate.second != second {
            let was_hot = rate.second + 1 == second && rate.reads > threshold;
            *rate = Rate { second, reads: 0, was_hot, ..*rate };
        }
        if rate.hash != hash {
            if rate.reads > 0 {
                rate.reads -= 1;
                return false;
            }
            (rate.hash, rate.was_hot) = (hash, false);
        }
        rate.reads = rate.reads.saturating_add(1);
        rate.was_hot || rate.reads > threshold
    }

    fn advance_hand(&mut self) {
        let after = (Bound::Excluded(&self.hand[..]), Bound::Unbounded);
        let Some((key, entry)) = self.entries.range_mut::<[u8], _>(after).next() else {
            return self.hand.clear();
        };
        self.hand.clone_from(key);
        if !std::mem::take(&mut entry.is_used) {
            self.entries.remove(&self.hand);
        }
    }

    /// Caches the reply to a read that began at `read_at`, if its mark is still there.
    pub(super) fn fill(
        &mut self,
        (request, mark): (&Request, NonZeroU64),
        response: &Response,
        tracker: Option<Key>,
        read_at: Duration,
    ) {
        let entry = self.entries.get_mut(request.key());
        let Some(entry) = entry.filter(|entry| entry.pending == Some(mark)) else { return };
        let is_current = !(response.is_stale || response.is_marked || response.has_won);
        let fits = response.value.len() <= self.settings.value_bytes_max;
        let ttl = if tracker.is_some() { self.settings.tracked_ttl } else { self.settings.ttl };
        entry.pending = None;
        entry.copy = (response.is_ok() && is_current && fits).then(|| Cached {
            response: response.clone(),
            read_at,
            fresh_until: read_at.saturating_add(ttl),
            tracker,
            is_unmarked: request.operation != Operation::Get,
        });
    }

    /// A copy that may be outdated, for a read that no node has served.
    pub(super) fn stale(&self, key: &[u8], now: Duration) -> Option<Response> {
        let copy = self.entries.get(key)?.copy.as_ref()?;
        let is_recent = now < copy.fresh_until.saturating_add(self.settings.stale_for);
        Some(Response { is_stale: true, ..copy.aged(now).filter(|_| is_recent)? })
    }

    pub(super) fn invalidate(&mut self, key: &[u8]) {
        self.entries.remove(key);
    }

    pub(super) fn clear(&mut self) {
        self.entries.clear();
    }

    /// Ends the freshness of the entries that a lost connection tracked.
    pub(super) fn expire_tracked_by(&mut self, connection: Key, now: Duration) {
        let copies = self.entries.values_mut().filter_map(|entry| entry.copy.as_mut());
        for copy in copies.filter(|copy| copy.tracker == Some(connection)) {
            copy.fresh_until = copy.fresh_until.min(now);
        }
    }

    /// Ends the freshness of all entries, and cancels all fills.
    pub(super) fn expire_all(&mut self, now: Duration) {
        for entry in self.entries.values_mut() {
            entry.pending = None;
            if let Some(copy) = &mut entry.copy {
                copy.fresh_until = copy.fresh_until.min(now);
            }
        }
    }
}
