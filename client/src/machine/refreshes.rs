//! Times the refreshes of other callers.
//!
//! The server records that an existing item is being refreshed, but not since when. A refresh ends
//! with a new version, so one that a client finds twice at the same version has lasted in between.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hasher};
use std::time::Duration;

/// The most refreshes that are timed. Further ones are ignored until these have ended.
const TIMED_MAX: usize = 1024;

/// The running refreshes, by the hashes of their keys.
#[derive(Debug, Default)]
pub(super) struct Refreshes(BTreeMap<u64, Refresh>);

#[derive(Debug)]
struct Refresh {
    version: u64,
    expires: Duration,
}

impl Refreshes {
    /// Notes that `key` has `version`, and whether the read showed another caller's refresh. Returns
    /// true, once, if that refresh has outlasted `lease`.
    pub(super) fn has_expired(
        &mut self,
        (key, version): (&[u8], u64),
        is_leased: bool,
        lease: Duration,
        now: Duration,
    ) -> bool {
        if !is_leased && self.0.is_empty() {
            return false;
        }
        let mut hasher = DefaultHasher::new();
        hasher.write(key);
        let hash = hasher.finish();
        // An early refresh shows only by chance, so a read that hides it must not restart its time.
        match self.0.get(&hash).filter(|known| known.version == version) {
            Some(known) if !is_leased || now < known.expires => return false,
            Some(_) => return self.0.remove(&hash).is_some(),
            None => self.0.remove(&hash),
        };
        if !is_leased {
            return false;
        }
        if self.0.len() >= TIMED_MAX {
            self.0.retain(|_, refresh| now < refresh.expires.saturating_add(lease));
        }
        if self.0.len() < TIMED_MAX {
            self.0.insert(hash, Refresh { version, expires: now.saturating_add(lease) });
        }
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_read_that_hides_a_refresh_does_not_restart_its_time() {
        let (mut refreshes, second) = (Refreshes::default(), Duration::from_secs(1));
        let reads = [(true, 0), (false, 1), (true, 1)];
        let results = reads.map(|(is_leased, now)| {
            refreshes.has_expired((b"k", 1), is_leased, second, now * second)
        });
        assert_eq!(results, [false, false, true]);
    }

    #[test]
    fn a_full_table_keeps_its_refreshes_until_they_are_long_expired() {
        let (mut refreshes, second) = (Refreshes::default(), Duration::from_secs(1));
        let mut has_expired = |key: usize, now| {
            refreshes.has_expired((&key.to_le_bytes(), 1), true, second, now * second)
        };
        assert!((0..=TIMED_MAX).all(|key| !has_expired(key, 0)));
        assert!(!has_expired(TIMED_MAX, 1) && has_expired(0, 1) && !has_expired(0, 1));
        assert!(!has_expired(TIMED_MAX, 2) && has_expired(TIMED_MAX, 3));
    }
}
