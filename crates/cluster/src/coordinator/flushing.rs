//! Flushes: what this core does about one, and how others hear of it.

use super::super::flushed::Flushed;
use super::super::link::Peer;
use super::super::message::NodeMessage;
use super::super::store::ReplicaStore;
use super::{Coordinator, Effects, Turn};

impl Coordinator {
    /// Everything up to `flushed` is gone, by the word of this node or one that it believes.
    pub fn flush<S: ReplicaStore, O: Effects>(
        &mut self,
        flushed: &Flushed,
        turn: &mut Turn<'_, S, O>,
    ) {
        if { self.vouched.flushed }.add(flushed) {
            self.settle_hold(turn);
        }
        self.clock.pass(flushed.newest());
        for (databases, version) in flushed.iter() {
            turn.store.flush(databases, version);
        }
        self.flushed = self.flushed.max(flushed.newest());
        self.vouched.flushed.add(flushed);
        self.forget_copies();
    }

    /// Nothing is answered any more from what other nodes have said so far.
    pub(super) fn forget_copies(&mut self) {
        self.hot_keys.forget_all();
        self.leases.end_all();
        self.operations.keep_no_copies();
    }

    /// Tells every core that has a link with this one that everything up to `flushed` is gone. What this
    /// core asks them from now on arrives after that, so nobody who knows of the flush reads anything
    /// older.
    pub fn announce_flush<S: ReplicaStore, O: Effects>(
        &mut self,
        flushed: Flushed,
        turn: &mut Turn<'_, S, O>,
    ) {
        for (node, facts) in self.topology.linked() {
            for core in 0..facts.core_count {
                if let Some(out) = turn.effects.buffer_for(Peer { node, core }) {
                    NodeMessage::Flush { flushed }.write(out);
                }
            }
        }
    }
}
