//! Sends orders and reports between the cores and the replicator, and wakes their receivers.

use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::fence;

use crate::host::Mesh;
use crate::shared::{Order, REPLICATOR_CORE, Report, SharedReplication};

/// The cores of the node, as one of them reaches the others.
pub struct Cores<'c> {
    /// The queues.
    pub shared: &'c SharedReplication,
    /// Wakes their receivers.
    pub mesh: &'c mut dyn Mesh,
}

impl Cores<'_> {
    pub(crate) fn count(&self) -> u32 {
        self.shared.orders.len() as u32
    }

    pub(crate) fn order(&mut self, core: u32, order: Order) {
        self.shared.orders[core as usize].send(order);
        self.mesh.notify(core);
    }

    pub(crate) fn order_all(&mut self, order: &Order) {
        (0..self.count()).for_each(|core| self.order(core, order.clone()));
    }

    /// Sends a report of the core `from` to the replicator.
    #[inline]
    pub fn report(&mut self, from: u32, report: Report) {
        self.shared.reports.send((from, report));
        self.mesh.notify(REPLICATOR_CORE);
    }

    /// Like [`Self::report`], for the end of a turn. That wakes no replicator which would only let it gather.
    #[inline]
    pub fn report_turn(&mut self, from: u32, report: Report) {
        let SharedReplication { reports, is_gathering, queued_bytes, limits, .. } = self.shared;
        reports.send((from, report));
        // Either this finds the flag cleared, or the replicator finds the report after clearing it.
        fence(SeqCst);
        if !is_gathering.load(SeqCst) || queued_bytes.load(SeqCst) >= limits.slice_bytes as u64 {
            self.mesh.notify(REPLICATOR_CORE);
        }
    }

    #[inline]
    pub(crate) fn wake_all(&mut self) {
        (0..self.count()).for_each(|core| self.mesh.notify(core));
    }

    /// Reports whether the caller's shard `is_overdrawn`; `was_overdrawn` tracks its state.
    #[inline]
    pub fn count_overdrawn(&mut self, was_overdrawn: &mut bool, is_overdrawn: bool) {
        match (std::mem::replace(was_overdrawn, is_overdrawn), is_overdrawn) {
            (false, true) => self.shared.overdrawn_cores.fetch_add(1, SeqCst),
            (true, false) => self.shared.overdrawn_cores.fetch_sub(1, SeqCst),
            _ => return,
        };
        self.mesh.notify(REPLICATOR_CORE);
    }

    /// Acquires or releases the caller's hold on new transactions; `is_holding` tracks its state.
    #[inline]
    pub fn hold(&mut self, is_holding: &mut bool, wants: bool) {
        match (std::mem::replace(is_holding, wants), wants) {
            (false, true) => _ = self.shared.holders.fetch_add(1, SeqCst),
            (true, false) if self.shared.holders.fetch_sub(1, SeqCst) == 1 => self.wake_all(),
            _ => {}
        }
    }
}
