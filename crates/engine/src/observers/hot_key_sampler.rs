//! Samples requests to find the hot keys of this core's clients, whichever core or node owns those
//! keys.
//!
//! About one request in 128 is counted, so the others cost next to nothing: a key that is requested
//! a thousand times a minute is seen eight times. The sampling interval varies, so that a periodic
//! access pattern does not get the same key counted every time.

use std::time::Duration;

use crate::{Batch, ParsedRequest};
use ringlane_cluster_types::settings::HotKeySettings;
use ringlane_cluster_types::status::{HotKey, listed};
use ringlane_coordinator::hot_keys::HotKeys;
use ringlane_types::hash::{HashSecret, KeyHash};
use ringlane_types::key::Key;
use ringlane_types::time::Instant;

/// The average sampling interval, in requests.
const SAMPLE_EVERY: u32 = 128;

/// Counts the keys of a sample of requests.
#[derive(Debug)]
pub struct HotKeySampler {
    /// The number of the next request to be counted.
    next: u64,
    random: u64,
    counted: HotKeys,
}

impl HotKeySampler {
    /// Creates a sampler that counts per `window`.
    pub fn new(window: Duration, secret: &HashSecret) -> Self {
        let settings = HotKeySettings {
            window,
            threshold: 1,
            cache_bytes_max: 0,
            cache_age_max: Duration::ZERO,
        };
        let counted = HotKeys::new(settings, secret.table_hasher());
        Self { next: 1, random: 0, counted }
    }

    /// Samples a batch whose last request has the number `last`.
    #[inline]
    pub(crate) fn record(&mut self, last: u64, batch: &Batch<'_>, now: Instant) {
        if last >= self.next {
            // If the request to sample was in no batch, this batch's first request replaces it.
            let from_end = (last - self.next).min(batch.len().saturating_sub(1) as u64);
            if let Some(ParsedRequest { request, .. }) = batch.iter().nth_back(from_end as usize) {
                self.sample(request.key, request.hash, now);
            }
        }
    }

    #[cold]
    #[inline(never)]
    fn sample(&mut self, bytes: &[u8], hash: KeyHash, now: Instant) {
        // Long keys are truncated, as they are in the list.
        self.counted.count(listed(Key { database: hash.database(), bytes }), now);
        // Knuth's LCG: its upper bits are random enough to avoid periodic sampling.
        self.random = self.random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        self.next += u64::from(SAMPLE_EVERY / 2) + (self.random >> 32) % u64::from(SAMPLE_EVERY);
    }

    /// Returns the hottest keys, with their estimated requests in this window or the previous one.
    pub fn list(&self, now: Instant) -> Vec<HotKey> {
        let mut keys = self.counted.list(now);
        keys.iter_mut().for_each(|key| key.requests = key.requests.saturating_mul(SAMPLE_EVERY));
        keys
    }
}
