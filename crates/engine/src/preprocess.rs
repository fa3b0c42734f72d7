//! Adjusts parsed requests before execution: applies the default TTL to items stored without one,
//! and resolves swapped (SWAPDB) and pinned databases.

use std::time::Duration;

use crate::{Batch, Engine, Session};
use ringlane_protocol::Step;
use ringlane_types::time::Instant;

impl Engine {
    /// Gives items that are stored without a TTL this one from now on.
    pub fn set_default_ttl(&mut self, ttl: Option<Duration>) {
        self.config.default_ttl = ttl;
        self.shard.set_default_ttl(ttl);
        self.cluster_part.iter_mut().for_each(|part| part.programs.default_ttl = ttl);
        self.record_adjustments();
    }

    /// Recomputes whether requests must be adjusted or checked before they execute.
    pub(crate) fn record_adjustments(&mut self) {
        self.has_adjustments = self.config.default_ttl.is_some()
            || self.checks_rights
            || self.is_oom
            || self.transactions.busy_cores != 0
            || self.has_unusual_owners()
            || self.service != crate::LoadingState::Full
            || self.response_hooks.monitor.is_some()
            || !self.databases().is_identity()
            || self.pubsub.trackers() > 0;
    }

    /// Changes the requests of `batch`, and that whose long value follows. Notes what they read for a client
    /// that wants to hear of changes.
    #[cold]
    pub(crate) fn adjust<'b>(
        &mut self,
        session: &Session,
        batch: &mut Batch<'b>,
        beyond: &mut Option<Step<'b>>,
        now: Instant,
    ) {
        if self.has_unusual_owners() {
            self.pin_owners(batch);
        }
        if self.is_tracking(session) {
            self.record_reads(session, batch);
        }
        let following = match beyond {
            Some(Step::StoreHeader { request, .. }) => Some(request),
            _ => None,
        };
        for request in batch.iter_mut().map(|asked| &mut asked.request).chain(following) {
            request.hash = self.databases().stored_hash(request.hash);
            request.operation.apply_default_ttl(self.config.default_ttl, now);
        }
    }
}
