//! Spreads the flushes, so that each node learns of them even if it was away.
//!
//! A sharded store also spreads its delayed flushes before they are due. Each leader then executes them on
//! time by itself, and they outlast the node that has received them.

use super::{ClusterManager, ManagerEffect};
use crate::manager_notice::ManagerNotice;
use crate::message::NodeMessage;
use ringlane_cluster_types::flushed::{DelayedFlushes, Flushed};
use ringlane_types::time::Instant;

impl ClusterManager {
    /// Records the delayed `flushes` of the loaded data. They count once this node is in a cluster of that `lineage`.
    pub fn load_delayed_flushes(&mut self, lineage: u64, flushes: DelayedFlushes) {
        self.loaded_flushes = Some((lineage, flushes));
    }

    pub(super) fn flush(&mut self, flushed: &Flushed, effects: &mut Vec<ManagerEffect>) {
        if self.flushed.add(flushed) {
            self.delayed_flushes.drop_covered(flushed);
            effects.push(ManagerEffect::Notice(ManagerNotice::Flushed(*flushed)));
        }
    }

    /// Ignores a flush from the future. It is repeated every second, so it is not lost.
    pub(super) fn flush_reported(
        &mut self,
        flushed: &Flushed,
        now: Instant,
        effects: &mut Vec<ManagerEffect>,
    ) {
        if !flushed.newest().is_beyond(self.settings.membership.clocks_differ_max, now) {
            self.flush(flushed, effects);
        }
    }

    pub(super) fn delay_flushes(
        &mut self,
        flushes: &DelayedFlushes,
        effects: &mut Vec<ManagerEffect>,
    ) {
        let mut flushes = flushes.clone();
        flushes.drop_covered(&self.flushed);
        if self.delayed_flushes.add(&flushes) {
            effects.push(ManagerEffect::Notice(ManagerNotice::DelayedFlushes(flushes)));
        }
    }

    /// Takes the loaded flushes, before the first view lets any node lead.
    pub(super) fn admit_loaded_flushes(&mut self, lineage: u64, effects: &mut Vec<ManagerEffect>) {
        if let Some((_, flushes)) = self.loaded_flushes.take().filter(|(of, _)| *of == lineage) {
            self.delay_flushes(&flushes, effects);
            self.send_delayed_flushes(effects);
        }
    }

    pub(super) fn send_delayed_flushes(&mut self, effects: &mut Vec<ManagerEffect>) {
        if self.roster().is_none() {
            return;
        }
        if self.delayed_flushes.next_due().is_some() {
            self.send_to_all(&NodeMessage::DelayedFlushes(self.delayed_flushes.clone()), effects);
        }
    }
}
