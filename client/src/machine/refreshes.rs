//! Times the refreshes of other callers.
//!
//! The server records that an existing item is being refreshed, but not since when. A refresh ends
//! with a new version, so one that a client finds twice at the same version has lasted in between.
//! Each takeover in a row doubles the lease, until it is long enough for a slow loader.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hasher};
use std::time::Duration;

/// The most refreshes that are timed. Further ones are ignored until these have ended.
const TIMED_MAX: usize = 1024;
/// The most times that a lease is doubled.
const DOUBLINGS_MAX: u32 = 6;

/// The running refreshes, by the hashes of their keys.
#[derive(Debug, Default)]
pub(super) struct Refreshes(BTreeMap<u64, Refresh>);

#[derive(Debug)]
struct Refresh {
    version: u64,
    expires: Duration,
    doublings: u32,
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
        let expires = |doublings: u32| now.saturating_add(lease.saturating_mul(1 << doublings));
        match self.0.get_mut(&hash) {
            // An early refresh shows only by chance, so a read that hides it must not restart its time.
            Some(known) if known.version == version && (!is_leased || now < known.expires) => {
                return false;
            }
            Some(known) if is_leased => {
                let has_expired = known.version == version;
                known.doublings = DOUBLINGS_MAX.min(known.doublings + u32::from(has_expired));
                (known.version, known.expires) = (version, expires(known.doublings));
                return has_expired;
            }
            None if is_leased => {}
            _ => {
                self.0.remove(&hash);
                return false;
            }
        }
        if self.0.len() >= TIMED_MAX {
            self.0.retain(|_, refresh| now < refresh.expires.saturating_add(lease));
        }
        if self.0.len() < TIMED_MAX {
            self.0.insert(hash, Refresh { version, expires: expires(0), doublings: 0 });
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
    fn each_takeover_doubles_the_lease_until_a_refresh_succeeds() {
        let (mut refreshes, second) = (Refreshes::default(), Duration::from_secs(1));
        let mut read = |version, is_leased, now| {
            refreshes.has_expired((b"k", version), is_leased, second, now * second)
        };
        assert!(!read(1, true, 0) && read(1, true, 1));
        assert!(!read(2, true, 1) && !read(2, true, 2) && read(2, true, 3));
        assert!(!read(3, true, 3) && !read(3, true, 6) && !read(4, false, 6));
        assert!(!read(5, true, 7) && read(5, true, 8));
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
