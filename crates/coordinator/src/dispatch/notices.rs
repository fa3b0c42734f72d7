//! Handles cluster events on a core: membership changes, liveness changes of other nodes, links
//! that open or close, restarts and new settings.

use std::sync::Arc;
use std::time::Duration;

use crate::groups::leaders::is_left_to_log;
use crate::legacy::IntentParts;
use crate::quorum::tombstones::release_tombstones;
use crate::records::Records;
use crate::state::operation::{Ending, Progress, Step};
use crate::state::phase::Phase;
use crate::state::topology::Meeting;
use crate::{Coordinator, Effects, Timer, Turn};
use ringlane_cluster::manager_notice::ManagerNotice;
use ringlane_cluster::roster::MemberData;
use ringlane_cluster::timescale::LEAD_MILLIS_MAX;
use ringlane_cluster::view::View;
use ringlane_cluster_types::identity::{Boot, NodeKey};
use ringlane_cluster_types::link::{LinkEvent, Peer};
use ringlane_cluster_types::mode::Mode;
use ringlane_cluster_types::recovery_metadata::RecoveryMetadata;
use ringlane_cluster_types::settings::CoordinatorSettings;
use ringlane_cluster_types::version::TieBreaker;
use ringlane_types::key::Key;
use ringlane_types::time::Instant;

impl Coordinator {
    /// Handles a notice that the cluster manager sends to all cores of the node.
    pub fn notice<S: Records, O: Effects>(
        &mut self,
        notice: ManagerNotice,
        turn: &mut Turn<'_, S, O>,
    ) {
        match notice {
            _ if self.mode().runs_log() && is_left_to_log(&notice) => {}
            ManagerNotice::ViewChanged(view) => self.view_changed(view, turn),
            ManagerNotice::Liveness { node, boot, alive } => self.liveness(node, boot, alive, turn),
            ManagerNotice::Excluded { node, is_excluded } => {
                self.topology.peers.set_excluded(node, is_excluded, turn.now);
                self.reach_changed(node, !is_excluded, turn);
            }
            ManagerNotice::Swept(epoch) => {
                if self.view().is_some_and(|view| view.epoch() == epoch) {
                    turn.store.hold_tombstones(None);
                    self.topology.minority.since = None;
                }
            }
            ManagerNotice::Rebalanced(epoch) => {
                if self.view().is_some_and(|view| view.epoch() == epoch) {
                    self.transfers.begin_sweep(&mut shared!(self));
                }
            }
            ManagerNotice::Leaving { is_cluster_stopping } => {
                if !is_cluster_stopping {
                    self.stepping_down.begin(turn.now);
                }
                self.transfers.begin_leaving(&mut self.timers, turn.now);
                self.transfers.on_cluster_stopping(is_cluster_stopping, &mut shared!(self), turn);
            }
            ManagerNotice::Forgotten(forgotten) => {
                self.transfers.on_forgotten(forgotten, &mut shared!(self), turn);
            }
            ManagerNotice::Replicated(replicated) => {
                release_tombstones(replicated, &self.settings, &mut self.anti_entropy, turn)
            }
            ManagerNotice::Shortfall(shortfall) => {
                self.topology.minority.update(shortfall, self.settings.quorums(), turn.now);
                turn.store.hold_tombstones(
                    self.topology.minority.since.filter(|_| !self.mode().runs_log()),
                );
            }
            ManagerNotice::Redundant => {
                self.resolve_tag_lock(turn);
                self.legacy.drop_intents(&mut self.operations, turn);
                self.replica.clear(turn.store);
                self.transfers.abandon(&mut shared!(self), turn);
            }
            ManagerNotice::FreshnessWatermark(recovery_metadata) => {
                self.replica.set_recovery_metadata(recovery_metadata)
            }
            ManagerNotice::Awaited(_) | ManagerNotice::Stopped { .. } => {}
            ManagerNotice::Migration(stage) => self.on_migration_stage(stage, turn.now),
            ManagerNotice::Flushed(flushed) => self.flush(&flushed, turn),
            ManagerNotice::DelayedFlushes(flushes) => self.delayed_flushes.learn(&flushes),
            ManagerNotice::Restarted { boot, kept } => self.restart(boot, kept.as_deref(), turn),
        }
    }

    /// Applies a new view. Views arrive in order, including all earlier ones since this node
    /// joined.
    pub(crate) fn view_changed<S: Records, O: Effects>(
        &mut self,
        view: Arc<View>,
        turn: &mut Turn<'_, S, O>,
    ) {
        assert!(view.ring().parameters().hash == self.settings.ring_hash, "one ring for all");
        self.legacy.end_migration();
        match self.mode() {
            Mode::ShardedStore => {}
            Mode::Cache | Mode::Legacy if view.roster().spreads_log() => self.adopt_groups(turn),
            Mode::Cache | Mode::Legacy => self.resolve_tag_lock(turn),
            Mode::Single | Mode::Store => unreachable!("such a node has no coordinator"),
        }
        self.read_cache.lose_track(&mut self.operations, turn.effects);
        let topology = &mut self.topology;
        let member = view.roster().member(topology.me);
        if let Some(member) = member.filter(|member| member.boot == topology.boot) {
            self.clock.set_tie_breaker(TieBreaker::of_slot(member.slot));
        }
        self.replica_selector.on_view(&view, self.settings.router_zone.as_deref());
        self.settings.agree_on(view.roster());
        if self.settings.mode().runs_log() {
            let mut restored = view
                .roster()
                .members()
                .iter()
                .filter(|member| matches!(member.data, MemberData::Restored(_)));
            if restored.any(|member| {
                topology.view().is_none_or(|old| !old.roster().has(member.key, member.boot))
            }) {
                topology.leading.doubtful_until =
                    turn.now.after(2 * self.settings.retention.operation);
            }
            topology.set_view(view);
            self.key_events.on_view(turn.now);
            self.recheck(|_| true, turn);
            return self.begin_queued(turn);
        }
        // Former holders of a range receive no more deletions, and copying from them may take any
        // time. The same applies to the data that a member has restored.
        turn.store.hold_tombstones(topology.minority.since.or(Some(turn.now)));
        // Without strict quorums, a key that is not found may be on an unreachable node.
        let may_return =
            view.roster().members().iter().any(|member| member.data != MemberData::Volatile);
        if may_return && self.settings.mode().prefers_availability() {
            turn.store.bury_missing_keys();
        }
        self.read_cache.on_view();
        self.replica.on_view();
        topology.set_view(view);
        self.key_events.on_view(turn.now);
        self.legacy.on_view(&mut self.timers);
        self.anti_entropy.stop(&mut shared!(self));
        self.transfers.on_view(&mut shared!(self), turn);
        self.recheck(|operation| !matches!(operation.phase, Phase::Forwarded(_)), turn);
        self.begin_queued(turn);
    }

    /// Handles gossip's report that this boot of a node is alive or dead.
    pub(crate) fn liveness<S: Records, O: Effects>(
        &mut self,
        node: NodeKey,
        boot: Boot,
        alive: bool,
        turn: &mut Turn<'_, S, O>,
    ) {
        self.topology.peers.liveness(node, boot, alive, turn.now);
        self.transfers.on_liveness(&mut shared!(self), turn);
        self.reach_changed(node, alive, turn);
    }

    /// Delivers the hints of a node that is back, or stops waiting for one that is not.
    fn reach_changed<S: Records, O: Effects>(
        &mut self,
        node: NodeKey,
        is_back: bool,
        turn: &mut Turn<'_, S, O>,
    ) {
        if is_back {
            self.timers.bring_forward(Timer::Hints, turn.now);
        } else {
            if !self.topology.is_outsider(node) {
                self.key_events.on_unreachable(node, turn.effects);
            }
            self.node_went(node, turn);
            self.begin_queued(turn);
        }
    }

    /// Handles a forward jump of this node's clock by `step`.
    pub fn clock_skipped(&mut self, step: Duration) {
        // The clocks of the lease holders may not have stepped.
        self.read_cache.extend_grants(step);
        if self.view().is_some() || step.as_millis() as i64 <= LEAD_MILLIS_MAX {
            return;
        }
        // Their TTLs count from the wrong time.
        self.expire_waiting_writes();
    }

    /// Makes the writes that wait for the first view time out.
    pub fn expire_waiting_writes(&mut self) {
        for id in self.operations.ids(|operation| operation.task.asked.kind.may_change()) {
            let mut operation = self.operations.lend(id).expect("it was just listed");
            operation.task.asked.until = Instant::default();
            self.operations.give_back(operation, Progress::Waits);
        }
    }

    /// Handles a link that has opened or closed.
    pub fn link<S: Records, O: Effects>(&mut self, event: LinkEvent, turn: &mut Turn<'_, S, O>) {
        let (LinkEvent::Up { peer, .. } | LinkEvent::Down { peer, .. }) = event;
        self.read_cache.drop_tracker(peer.node);
        if !self.topology.is_outsider(peer.node) {
            self.read_cache.lose_track(&mut self.operations, turn.effects);
        }
        match event {
            LinkEvent::Up { peer, facts } => {
                let meeting = self.topology.meet(peer.node, facts);
                self.key_events.on_link_up(peer.node, meeting == Meeting::Restarted);
                self.partings.link_up(peer.node, meeting == Meeting::Known);
                if meeting == Meeting::Restarted {
                    self.scheduler
                        .on_links_gone(|linked| linked.node == peer.node, &mut self.operations);
                    self.last_link_closed(peer.node, turn.now);
                    self.node_went(peer.node, turn);
                    self.begin_queued(turn);
                }
                self.topology.link_up(peer.node);
                self.topology.peers.link(peer.node, true, turn.now);
                self.timers.bring_forward(Timer::Hints, turn.now);
            }
            LinkEvent::Down { peer, boot } => {
                let Some(left) = self.topology.link_down(peer.node, boot) else { return };
                let has_left = self.topology.is_outsider(peer.node);
                self.key_events.on_link_down(peer, has_left, turn.effects);
                if !has_left {
                    self.partings.link_down(peer.node);
                }
                self.scheduler.on_links_gone(|linked| linked == peer, &mut self.operations);
                if left == 0 {
                    self.last_link_closed(peer.node, turn.now);
                }
                self.node_went(peer.node, turn);
                self.begin_queued(turn);
            }
        }
    }

    /// Drops what the process of `node` has asked for, so that its successor gets no replies to that.
    fn last_link_closed(&mut self, node: NodeKey, now: Instant) {
        self.legacy.drop_messages_of(node);
        self.tag_lock.forget(node);
        self.topology.peers.link(node, false, now);
    }

    /// Begins a new boot, without membership or operations, and with data only if it is `kept`.
    /// The clock and the facts about other nodes stay.
    fn restart<S: Records, O: Effects>(
        &mut self,
        boot: Boot,
        kept: Option<&RecoveryMetadata>,
        turn: &mut Turn<'_, S, O>,
    ) {
        self.resolve_tag_lock(turn);
        if kept.is_none() {
            self.tag_lock.abandon(&mut self.operations);
        }
        if kept.is_none() && !self.mode().runs_log() {
            turn.store.clear();
        }
        for id in self.operations.ids(|_| true) {
            self.with(id, turn, |_, _, _| Step::End(Ending::Uncertain));
        }
        assert!(self.operations.len() == 0, "nothing in progress survives");
        assert!(self.operations.held_bytes() == 0 && self.operations.forwarded_bytes() == 0);
        let new = Self::with_settings(self.topology.me, boot, self.settings.clone());
        let former = std::mem::replace(self, new);
        self.topology = former.topology.restarted(boot);
        self.clock = former.clock;
        self.barriers = former.barriers;
        if !self.mode().routes_by_group() {
            self.delayed_flushes = former.delayed_flushes;
        }
        self.timers.bring_forward(Timer::Barriers, turn.now);
        self.queries = former.queries;
        self.key_events = former.key_events;
        self.publishing = former.publishing;
        self.provisional = former.provisional;
        self.timers.bring_forward(Timer::Provisional, turn.now);
        self.timers.bring_forward(Timer::Queries, turn.now);
        self.counters = former.counters;
        self.operations = former.operations;
        assert!(self.view().is_none(), "a new boot is a member of nothing yet");
        if let Some(recovery_metadata) = kept.filter(|_| !self.mode().runs_log()) {
            self.restore(recovery_metadata, turn);
        }
    }

    /// Applies the settings that can change at run time: the transfer rate and the hot-key
    /// settings.
    pub fn reconfigure(&mut self, settings: &CoordinatorSettings) {
        assert!(settings.fill_bytes_per_second > 0, "a transfer ends");
        let values = &mut self.settings.values;
        values.fill_bytes_per_second = settings.fill_bytes_per_second;
        if std::mem::replace(&mut values.hot_keys, settings.hot_keys) != settings.hot_keys {
            self.read_cache.reconfigure(&self.settings);
        }
    }

    /// Applies the recovery metadata of the data just loaded into the store. Must be called before
    /// any notice.
    pub fn restore<S: Records, O: Effects>(
        &mut self,
        recovery_metadata: &RecoveryMetadata,
        turn: &mut Turn<'_, S, O>,
    ) {
        assert!(self.view().is_none(), "data is loaded before the node is a member");
        let mut parts = IntentParts::default();
        let now = turn.now;
        self.replica.restore(recovery_metadata, &mut self.clock, turn, |part| parts.add(part, now));
        self.restore_intents(parts, turn.store);
    }

    /// Whether another node or a migration needs to know of this core's changes.
    #[inline]
    pub fn has_trackers(&self) -> bool {
        self.read_cache.has_trackers() || self.key_events.has_listeners() || self.is_migrating()
    }

    /// Notifies the tracking nodes that `key` has changed here. `None` means that any key may have.
    pub fn notify_change(
        &mut self,
        key: Option<Key<'_>>,
        now: Instant,
        effects: &mut impl Effects,
    ) {
        self.legacy.on_change(key, self.settings.operation_bytes_max);
        self.read_cache.notify_change(key, &self.topology, now, effects);
    }

    /// Records activity from a core of another node. `in_part` means that the core has sent or
    /// accepted a part of a long message.
    #[inline]
    pub fn heard(&mut self, from: Peer, in_part: bool, now: Instant) {
        self.topology.peers.heard(from, in_part, now);
    }
}
