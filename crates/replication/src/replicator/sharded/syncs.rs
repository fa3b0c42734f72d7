//! The delayed flushes and provisional writes whose replies wait for the disk.

use std::time::Duration;

use crate::replicator::Cores;
use crate::replicator::storage::ledger::Ledger;
use crate::shared::Order;
use ringlane_cluster::message::OperationId;
use ringlane_cluster_types::flushed::DelayedFlushes;
use ringlane_coordinator::ProvisionalChange;
use ringlane_types::time::Instant;

/// After this long without a sync, the outcome is reported as unknown.
const SYNC_TIMEOUT: Duration = Duration::from_secs(5);

/// Each belongs to a command in progress, which bounds them.
#[derive(Default)]
pub(crate) struct Syncs(Vec<PendingSync>);

struct PendingSync {
    core: u32,
    waiter: Waiter,
    /// The position of the journal to wait for.
    position: u64,
    until: Option<Instant>,
}

#[derive(Clone, Copy)]
enum Waiter {
    Flush(u32),
    Write(OperationId),
}

impl Syncs {
    pub(crate) fn add_flushes(
        &mut self,
        core: u32,
        command: u32,
        flushes: &DelayedFlushes,
        ledger: &mut Ledger,
    ) {
        ledger.change_flushes(|it| _ = it.add(flushes));
        let position = if ledger.syncs_always() { ledger.persist(Vec::new()) } else { 0 };
        self.0.push(PendingSync { core, waiter: Waiter::Flush(command), position, until: None });
    }

    pub(crate) fn add_provisional(
        &mut self,
        core: u32,
        change: ProvisionalChange,
        ledger: &mut Ledger,
    ) {
        let Some((record, operation)) = change.record else {
            return ledger.remove_provisional(&change.key);
        };
        let position = ledger.add_provisional(change.key, record);
        self.0.push(PendingSync { core, waiter: Waiter::Write(operation), position, until: None });
    }

    /// Replies to those that are stored, or late. A late write has a timeout of its own.
    pub(crate) fn review(&mut self, ledger: &Ledger, now: Instant, cores: &mut Cores<'_>) {
        self.0.retain_mut(|sync| {
            let is_stored = sync.position <= ledger.await_sync();
            let has_ended = is_stored || *sync.until.get_or_insert(now.after(SYNC_TIMEOUT)) <= now;
            match sync.waiter {
                Waiter::Flush(command) if has_ended => {
                    cores.order(sync.core, Order::FlushStored { command, is_stored });
                }
                Waiter::Write(id) if is_stored => {
                    cores.order(sync.core, Order::ProvisionalStored(id))
                }
                Waiter::Flush(_) | Waiter::Write(_) => {}
            }
            !has_ended
        });
    }
}
