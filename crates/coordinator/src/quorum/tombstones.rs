//! Drops tombstones early when all replicas are known to have them.
//!
//! A tombstone must outlive the hints of older writes, which accounts for most of its lifetime. If
//! every write has reached all replicas, there are no such hints, and the tombstone need only
//! outlive messages in flight. A store drops tombstones in insertion order, so early dropping
//! begins once the cluster has been fully replicated for a whole tombstone lifetime.

use super::anti_entropy::AntiEntropy;
use crate::records::Records;
use crate::state::settings::Settings;
use crate::{Effects, Turn};
use ringlane_cluster::manager_notice::Replicated;
use ringlane_cluster_types::version::Version;

/// Drops tombstones early, given that all writes from `since` to `until` reached all replicas.
pub(crate) fn release_tombstones<S: Records, O: Effects>(
    Replicated { since, until }: Replicated,
    settings: &Settings,
    anti_entropy: &mut AntiEntropy,
    turn: &mut Turn<'_, S, O>,
) {
    let retention = settings.retention;
    let Some(beyond) = until.since(since).checked_sub(retention.tombstone + retention.drift) else {
        return;
    };
    let grace = retention.tombstone - retention.hint;
    // Replicas drop tombstones at different times, and would send them back and forth.
    anti_entropy.skip_deletions_before(Version::at(until.before(grace / 2)));
    // Replicas also learn of the replicated period at different times, a few reports apart: all
    // must skip the tombstones before any drops them.
    if beyond >= retention.drift {
        turn.store.release_tombstones(until.before(grace));
    }
}
