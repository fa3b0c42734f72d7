//! The delayed flushes whose replies wait for the disk.

use std::time::Duration;

use crate::replicator::Cores;
use crate::replicator::storage::ledger::Ledger;
use crate::shared::Order;
use ringlane_cluster_types::flushed::DelayedFlushes;
use ringlane_types::time::Instant;

/// After this long without a sync, the outcome is reported as unknown.
const SYNC_TIMEOUT: Duration = Duration::from_secs(5);

/// Each belongs to a command that blocks its connection, which bounds them.
#[derive(Default)]
pub(crate) struct FlushSyncs(Vec<FlushSync>);

struct FlushSync {
    core: u32,
    command: u32,
    /// The position of the journal to wait for.
    position: u64,
    until: Option<Instant>,
}

impl FlushSyncs {
    pub(crate) fn add(
        &mut self,
        core: u32,
        command: u32,
        flushes: &DelayedFlushes,
        ledger: &mut Ledger,
    ) {
        ledger.change_flushes(|it| _ = it.add(flushes));
        let position = if ledger.syncs_always() { ledger.persist(Vec::new()) } else { 0 };
        self.0.push(FlushSync { core, command, position, until: None });
    }

    /// Replies to those that are stored, or late.
    pub(crate) fn review(&mut self, ledger: &Ledger, now: Instant, cores: &mut Cores<'_>) {
        self.0.retain_mut(|sync| {
            let is_stored = sync.position <= ledger.await_sync();
            let has_ended = is_stored || *sync.until.get_or_insert(now.after(SYNC_TIMEOUT)) <= now;
            if has_ended {
                cores.order(sync.core, Order::FlushStored { command: sync.command, is_stored });
            }
            !has_ended
        });
    }
}
