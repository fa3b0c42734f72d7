//! Handles cluster events on a core: view changes, liveness changes of other nodes, and links that
//! open or close.

use std::sync::Arc;
use std::time::Duration;

use super::super::identity::{Boot, NodeKey};
use super::super::link::LinkEvent;
use super::super::manager_notice::ManagerNotice;
use super::super::store::ReplicaStore;
use super::super::timescale::LEAD_MILLIS_MAX;
use super::super::version::TieBreaker;
use super::super::view::View;
use super::background_tasks::BackgroundTasks;
use super::old_data::FreshnessWatermark;
use super::operation::{Ending, Progress, Step};
use super::phase::Phase;
use super::topology::Meeting;
use super::{Coordinator, Effects, Timer, Turn};
use crate::recovery_metadata::RecoveryMetadata;
use ringlane_types::time::Instant;

impl Coordinator {
    /// Handles a notice that the cluster manager sends to all cores of the node.
    pub fn notice<S: ReplicaStore, O: Effects>(
        &mut self,
        notice: ManagerNotice,
        turn: &mut Turn<'_, S, O>,
    ) {
        match notice {
            ManagerNotice::ViewChanged(view) => self.view_changed(view, turn),
            ManagerNotice::Liveness { node, boot, alive } => self.liveness(node, boot, alive, turn),
            ManagerNotice::Swept(epoch) => {
                if self.view().is_some_and(|view| view.epoch() == epoch) {
                    turn.store.hold_tombstones(None);
                    self.topology.minority.since = None;
                }
            }
            ManagerNotice::Rebalanced(epoch) => {
                if self.view().is_some_and(|view| view.epoch() == epoch) {
                    let BackgroundTasks { transfers, mut shared, .. } = self.background_tasks();
                    transfers.begin_sweep(&mut shared);
                }
            }
            ManagerNotice::Leaving { is_cluster_stopping } => {
                self.begin_leaving(turn.now);
                let BackgroundTasks { transfers, mut shared, .. } = self.background_tasks();
                transfers.on_cluster_stopping(is_cluster_stopping, &mut shared, turn);
            }
            ManagerNotice::Forgotten(forgotten) => {
                let BackgroundTasks { transfers, mut shared, .. } = self.background_tasks();
                transfers.on_forgotten(forgotten, &mut shared, turn);
            }
            ManagerNotice::Replicated(replicated) => self.release_tombstones(replicated, turn),
            ManagerNotice::Shortfall(shortfall) => {
                self.topology.minority.update(shortfall, self.settings.replication, turn.now);
                turn.store.hold_tombstones(self.topology.minority.since);
            }
            ManagerNotice::Redundant => {
                self.resolve_tag_lock(turn);
                self.drop_intents(turn);
                turn.store.clear();
                self.watermark = FreshnessWatermark::default();
                let BackgroundTasks { transfers, mut shared, .. } = self.background_tasks();
                transfers.abandon(&mut shared, turn);
            }
            ManagerNotice::FreshnessWatermark(recovery_metadata) => {
                self.watermark.recovery_metadata = Some(recovery_metadata)
            }
            ManagerNotice::Flushed(flushed) => self.flush(&flushed, turn),
            ManagerNotice::Restarted { boot, kept } => self.restart(boot, kept.as_deref(), turn),
        }
    }

    /// A new view is in effect. Views come in order, including all earlier ones since this node
    /// joined.
    pub(super) fn view_changed<S: ReplicaStore, O: Effects>(
        &mut self,
        view: Arc<View>,
        turn: &mut Turn<'_, S, O>,
    ) {
        assert!(view.ring().parameters().hash == self.settings.ring_hash, "one ring for all");
        self.resolve_tag_lock(turn);
        self.lose_track(None, turn.effects);
        // Former holders of a range hear of no more deletions, and are copied from for as long as it takes. So is
        // the data that a member has brought.
        turn.store.hold_tombstones(self.topology.minority.since.or(Some(turn.now)));
        self.expect_old_data(&view, turn);
        let Self { topology, .. } = self;
        let member = view.roster().member(topology.me);
        if let Some(member) = member.filter(|member| member.boot == topology.boot) {
            self.clock.set_tie_breaker(TieBreaker::of_slot(member.slot));
        }
        self.settings.replication = self.settings.replication.as_agreed(view.roster().quorums);
        self.replica_selector.on_view(&view);
        self.leases.end_all();
        self.grants.on_view();
        self.promises.end_view();
        topology.set_view(view);
        self.restart_recoveries();
        let BackgroundTasks { transfers, anti_entropy, mut shared, .. } = self.background_tasks();
        anti_entropy.stop(&mut shared);
        transfers.on_view(&mut shared, turn);
        self.recheck(|operation| !matches!(operation.phase, Phase::Forwarded(_)), turn);
        self.begin_queued(turn);
    }

    /// Gossip says that this boot of a node is alive, or dead.
    pub(super) fn liveness<S: ReplicaStore, O: Effects>(
        &mut self,
        node: NodeKey,
        boot: Boot,
        alive: bool,
        turn: &mut Turn<'_, S, O>,
    ) {
        self.topology.peers.liveness(node, boot, alive, turn.now);
        let BackgroundTasks { transfers, mut shared, .. } = self.background_tasks();
        transfers.on_liveness(&mut shared, turn);
        if alive {
            self.timers.bring_forward(Timer::Hints, turn.now);
        } else {
            self.node_went(node, turn);
            self.begin_queued(turn);
        }
    }

    /// This node's time has stepped forward by `step`.
    pub fn clock_skipped(&mut self, step: Duration) {
        // The clocks of the lease holders may not have stepped.
        self.grants.extend(step);
        if self.view().is_some() || step.as_millis() as i64 <= LEAD_MILLIS_MAX {
            return;
        }
        // Writes that wait for the first view time out: their TTLs count from the wrong time.
        for id in self.operations.ids(|operation| operation.task.asked.kind.may_change()) {
            let mut operation = self.operations.lend(id).expect("it was just listed");
            operation.task.asked.until = Instant::default();
            self.operations.give_back(operation, Progress::Waits);
        }
    }

    /// A link was opened or closed.
    pub fn link<S: ReplicaStore, O: Effects>(
        &mut self,
        event: LinkEvent,
        turn: &mut Turn<'_, S, O>,
    ) {
        let (LinkEvent::Up { peer, .. } | LinkEvent::Down { peer, .. }) = event;
        self.lose_track(Some(peer.node), turn.effects);
        match event {
            LinkEvent::Up { peer, facts } => {
                if self.topology.meet(peer.node, facts) == Meeting::Restarted {
                    self.intents.drop_messages_of(peer.node);
                    self.holding.forget(peer.node);
                    self.no_space_left(|waited_for| waited_for.node == peer.node);
                    self.topology.peers.link(peer.node, false, turn.now);
                    self.node_went(peer.node, turn);
                    self.begin_queued(turn);
                }
                self.topology.link_up(peer.node);
                self.topology.peers.link(peer.node, true, turn.now);
                self.timers.bring_forward(Timer::Hints, turn.now);
            }
            LinkEvent::Down { peer, boot } => {
                let Some(left) = self.topology.link_down(peer.node, boot) else { return };
                self.no_space_left(|waited_for| waited_for == peer);
                if left == 0 {
                    self.intents.drop_messages_of(peer.node);
                    self.holding.forget(peer.node);
                    self.topology.peers.link(peer.node, false, turn.now);
                }
                self.node_went(peer.node, turn);
                self.begin_queued(turn);
            }
        }
    }

    /// Begins a new boot, without membership or operations, and with data only if it is `kept`.
    /// The clock and the facts about other nodes stay.
    fn restart<S: ReplicaStore, O: Effects>(
        &mut self,
        boot: Boot,
        kept: Option<&RecoveryMetadata>,
        turn: &mut Turn<'_, S, O>,
    ) {
        if kept.is_some() {
            self.resolve_tag_lock(turn);
        } else {
            self.abandon_hold(turn);
            turn.store.clear();
        }
        for id in self.operations.ids(|_| true) {
            self.with(id, turn, |_, _, _| Step::End(Ending::Uncertain));
        }
        assert!(self.operations.len() == 0, "nothing in progress survives");
        assert!(self.operations.held_bytes() == 0 && self.operations.forwarded_bytes() == 0);
        let new = Self::new(self.topology.me, boot, self.settings.clone());
        let former = std::mem::replace(self, new);
        self.topology = former.topology.restarted(boot);
        self.clock = former.clock;
        self.barriers = former.barriers;
        self.timers.bring_forward(Timer::Barriers, turn.now);
        self.counters = former.counters;
        self.operations = former.operations;
        assert!(self.view().is_none(), "a new boot is a member of nothing yet");
        if let Some(recovery_metadata) = kept {
            self.restore(recovery_metadata, turn);
        }
    }
}
