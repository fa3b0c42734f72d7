//! Tracks keys that are read so often, anywhere in the cluster, that clients should spread their
//! reads over further nodes.
//!
//! Each core reports its own hot keys, each node passes them on with its status, and all nodes
//! announce the union to clients. Keys are identified by their points on the ring: clients need no
//! more, and do not learn other clients' keys.

use std::collections::BTreeMap;
use std::time::Duration;

use ringlane_ring::Point;
use ringlane_types::time::Instant;

/// Maximum number of points that a node reports, and that it announces to clients.
pub const HOT_POINTS_MAX: usize = 16;
/// A point stays hot for this long after it was last reported.
const LIFETIME: Duration = Duration::from_secs(5);

/// Points, and until when they are hot.
#[derive(Debug, Default)]
pub(crate) struct HotPoints(BTreeMap<u32, Instant>);

impl HotPoints {
    /// Records points that are currently hot, up to the limit.
    pub(crate) fn record(&mut self, points: impl IntoIterator<Item = u32>, now: Instant) {
        self.0.retain(|_, until| *until > now);
        for point in points.into_iter().take(HOT_POINTS_MAX) {
            if self.0.len() < HOT_POINTS_MAX || self.0.contains_key(&point) {
                self.0.insert(point, now.after(LIFETIME));
            }
        }
    }

    /// Records the points of a status message.
    pub(crate) fn read(&mut self, bytes: &[u8], now: Instant) {
        self.record(bytes.as_chunks().0.iter().map(|point| u32::from_le_bytes(*point)), now);
    }

    /// The points for a status message.
    pub(crate) fn to_bytes(&self) -> Vec<u8> {
        self.0.keys().flat_map(|point| point.to_le_bytes()).collect()
    }

    pub(crate) fn points(&self) -> impl Iterator<Item = Point> + '_ {
        self.0.keys().copied().map(Point)
    }

    /// Drops the points that are no longer hot.
    pub(crate) fn expire(&mut self, now: Instant) {
        self.record([], now);
    }
}
