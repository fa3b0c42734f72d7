//! Scans a core's keys for the largest keys of each type and the memory per key prefix
//! (`stats bigkeys`, `stats prefixes`).
//!
//! The scan advances only on demand, by a bounded number of keys per call, and all requesters share
//! one scan. The result is then cached for about fifty times the scan's working time, so a console
//! that polls every second costs little however many keys there are.
//!
//! Rejected alternatives: maintaining the list on writes, which would slow every store; and
//! sampling, which misses the one key that matters.

use std::sync::Arc;
use std::time::Duration;

use crate::Engine;
use ringlane_protocol::prefixes::{PREFIX_DELIMITER, PrefixCounters};
use ringlane_shard::stats::big_keys::BigKeysReport;
use ringlane_types::time::Instant;

/// Items scanned per slice.
const ITEMS_AT_ONCE: usize = 512;
/// How long a report stays cached, per slice after the first.
const REST_PER_SLICE: Duration = Duration::from_millis(2);
/// A scan that has not advanced for this long starts over.
const ABANDONED_AFTER: Duration = Duration::from_secs(30);

/// A core's scan in progress, and its last report.
#[derive(Debug, Default)]
pub struct BigKeysScan {
    walk: Option<Walk>,
    /// The last report and its expiry time: the report serves requests that were first made before
    /// that time.
    last: Option<(Arc<BigKeysReport>, Instant)>,
}

#[derive(Debug)]
struct Walk {
    found: BigKeysReport,
    cursor: u64,
    /// How long the report will stay cached, given the slices so far.
    rest: Duration,
    continued: Instant,
}

impl BigKeysScan {
    /// Returns the report for a request first made at `asked`. Returns `None` after scanning one
    /// more slice; the caller must then call again.
    pub fn ask(
        &mut self,
        engine: &Engine,
        asked: Instant,
        now: Instant,
    ) -> Option<Arc<BigKeysReport>> {
        if let Some((big_keys, _)) = self.last.as_ref().filter(|(_, until)| asked < *until) {
            return Some(big_keys.clone());
        }
        let walk = self.walk.take().filter(|walk| now.since(walk.continued) < ABANDONED_AFTER);
        let Walk { mut found, cursor, rest, .. } = walk.unwrap_or_else(|| Walk {
            found: BigKeysReport::begun_at(now),
            cursor: 0,
            rest: Duration::ZERO,
            continued: now,
        });
        let counted = engine.response_hooks().prefixes.as_ref();
        let delimiter = counted.map_or(PREFIX_DELIMITER, PrefixCounters::delimiter);
        let next = engine.shard().scan_sizes(cursor, ITEMS_AT_ONCE, now, |item| {
            found.count(&item, || engine.databases().shown(item.key.database), delimiter);
        });
        if let Some(cursor) = next {
            self.walk = Some(Walk { found, cursor, rest: rest + REST_PER_SLICE, continued: now });
            return None;
        }
        found.keep_largest_prefixes();
        let big_keys = Arc::new(found);
        self.last = Some((big_keys.clone(), now.after(rest)));
        Some(big_keys)
    }
}
