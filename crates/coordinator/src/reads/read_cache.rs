//! Cached reads of hot keys, and the invalidation of all copies when a key changes.
//!
//! A core keeps the replies for hot keys of other nodes for a short time. A strict cluster
//! (W + R > N) uses read leases instead (`leases`, and `grants` for the replica's side). `tracking`
//! invalidates the copies in client-side caches.

use super::hot_keys::HotKeys;
use crate::records::Records;
use crate::state::clients::Clients;
use crate::state::operation::{Kind, Task};
use crate::state::operations::Operations;
use crate::state::phase::Forwarded;
use crate::state::settings::Settings;
use crate::state::topology::Topology;
use crate::{ClientRef, Effects, Turn};
use grants::Grants;
use leases::Leases;
use ringlane_cluster_types::status::HotKey;
use ringlane_types::codec;
use ringlane_types::key::Key;
use ringlane_types::request::{Marks, Response};
use ringlane_types::time::Instant;
use tracking::Trackers;

mod grants;
mod leases;
mod tracking;

/// The copies that one core holds, and those of its keys that others hold.
#[derive(Debug)]
pub(crate) struct ReadCache {
    hot_keys: HotKeys,
    leases: Leases,
    grants: Grants,
    trackers: Trackers,
}

impl ReadCache {
    pub(crate) fn new(settings: &Settings) -> Self {
        let hasher = || settings.hash_secret.table_hasher();
        Self {
            hot_keys: HotKeys::new(settings.hot_keys, hasher()),
            leases: Leases::new(settings.hot_keys.cache_bytes_max, hasher()),
            grants: Grants::new(hasher()),
            trackers: Trackers::default(),
        }
    }

    /// Applies changed settings for hot keys.
    pub(crate) fn reconfigure(&mut self, settings: &Settings) {
        self.hot_keys.configure(settings.hot_keys);
        // A holder may drop its leases at any time.
        self.leases =
            Leases::new(settings.hot_keys.cache_bytes_max, settings.hash_secret.table_hasher());
    }

    /// Drops the copy of a key that another node has written.
    #[inline]
    pub(crate) fn record_written(&mut self, key: Key<'_>, now: Instant) {
        self.hot_keys.record_written(key, now);
    }

    pub(crate) fn hot_keys(&self, now: Instant) -> Vec<HotKey> {
        self.hot_keys.list(now)
    }

    /// Counts a request for a key of other nodes; drops the copy of one that is changed. Returns
    /// whether the key is hot.
    pub(crate) fn count_hot(
        &mut self,
        task: &Task,
        settings: &Settings,
        topology: &Topology,
        now: Instant,
    ) -> bool {
        if task.asked.kind.may_change() {
            task.keys().for_each(|key| self.hot_keys.forget(key));
            return false;
        }
        !may_be_leased(task, settings, topology) && self.hot_keys.count(task.key.get(), now)
    }

    /// Serves a plain read of a hot key from a cached copy, if there is one.
    pub(crate) fn reply_by_copy<S: Records, O: Effects>(
        &mut self,
        requester: ClientRef,
        task: &mut Task,
        settings: &Settings,
        clients: &mut Clients,
        turn: &mut Turn<'_, S, O>,
    ) -> bool {
        if !may_be_copied(task, settings) {
            return false;
        }
        assert!(!settings.mode().relies_on_quorums(), "strict clusters never use copies");
        let reply_limit = task.reply_limit();
        let Some(copy) = self.hot_keys.copy(task.key.get(), turn.now) else { return false };
        if requester.core == ClientRef::FOR_BACKING && turn.store.forbids_copies(task.key.get()) {
            return false;
        }
        task.set_replied();
        if reply_limit.is_limited()
            && let Ok(Response::Hit(hit)) = codec::decode_response(copy)
            && let value_bytes = hit.value.len() as u32
            && value_bytes > reply_limit.0
        {
            clients.put_off(requester, task, value_bytes, turn);
            return true;
        }
        turn.effects.pass_on(requester, copy);
        clients.leave_queue(requester, task.key.get());
        true
    }

    /// Caches the reply to a plain read of a hot key.
    pub(crate) fn keep_copy(
        &mut self,
        task: &Task,
        read: &Forwarded,
        reply: &[u8],
        settings: &Settings,
        now: Instant,
    ) {
        assert!(task.replied, "the requester comes first");
        if read.hot
            && may_be_copied(task, settings)
            && !self.hot_keys.may_be_outdated(task.key.get(), read.sent_at)
            && !matches!(codec::decode_response(reply), Ok(Response::Backing(_)))
        {
            // The reads that the copy serves repair nothing.
            let unmarked = with_repaired_mark(reply, false);
            self.hot_keys.keep(task.key.get(), unmarked.as_deref().unwrap_or(reply), now);
        }
    }

    /// Invalidates all hot-key copies and leases, so that no read is served from earlier replies of
    /// other nodes.
    pub(crate) fn forget_copies(&mut self, operations: &mut Operations) {
        self.hot_keys.forget_all();
        self.leases.end_all();
        operations.keep_no_copies();
    }
}

/// Whether a cached copy may serve the request: the request uses the configured consistency,
/// and that level guarantees no more than a copy can provide.
fn may_be_copied(task: &Task, settings: &Settings) -> bool {
    task.asked.kind == Kind::PlainGet
        && task.asked.consistency.is_configured()
        && settings.mode().prefers_availability()
}

/// Whether a lease may serve this request.
#[inline]
fn may_be_leased(task: &Task, settings: &Settings, topology: &Topology) -> bool {
    !settings.mode().prefers_availability() && matches!(task.asked.kind, Kind::PlainGet | Kind::LeaseRead)
        && task.asked.consistency.is_configured()
        && !settings.leases.duration.is_zero()
        // The clock of a joining node may run much slower than those of the members. A router
        // has a view only once it keeps their time.
        && (topology.is_member || settings.router_zone.is_some())
}

/// Returns an encoded hit with [`Marks::REPAIRED`] set or cleared; `None` if nothing changes.
pub(crate) fn with_repaired_mark(response: &[u8], is_set: bool) -> Option<Vec<u8>> {
    let Ok(Response::Hit(mut hit)) = codec::decode_response(response) else { return None };
    if hit.marks.has(Marks::REPAIRED) == is_set {
        return None;
    }
    hit.marks = Marks::from_bits(hit.marks.to_bits() ^ Marks::REPAIRED.to_bits());
    let mut changed = Vec::new();
    codec::append_response(&Response::Hit(hit), &mut changed);
    Some(changed)
}
