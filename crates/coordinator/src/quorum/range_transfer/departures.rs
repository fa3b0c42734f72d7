//! Updates range transfers (rebalancing) when a source node stops gracefully or is removed by
//! `cluster forget`. See `leaving` for the stopping node's side.

use std::sync::Arc;

use super::RangeTransfers;
use crate::records::Records;
use crate::state::topology::Topology;
use crate::{Effects, Shared, Turn};
use ringlane_cluster::message::ForgottenNode;
use ringlane_cluster::roster::RosterMember;
use ringlane_cluster::view::{Placement, Source};
use ringlane_cluster_types::link::Peer;
use ringlane_ring::NodeIndex;

impl RangeTransfers {
    /// Records whether most nodes are stopping. No source is given up meanwhile.
    pub(crate) fn on_cluster_stopping<S: Records, O: Effects>(
        &mut self,
        is_stopping: bool,
        shared: &mut Shared<'_>,
        turn: &mut Turn<'_, S, O>,
    ) {
        if std::mem::replace(&mut self.is_cluster_stopping, is_stopping) && !is_stopping {
            self.on_liveness(shared, turn);
        }
    }

    /// Drops the unfinished transfers of a node that has discarded its data outside the ring. Their
    /// sources may have exited, and the node copies all of its ranges when it rejoins.
    pub(crate) fn abandon<S: Records, O: Effects>(
        &mut self,
        shared: &mut Shared<'_>,
        turn: &mut Turn<'_, S, O>,
    ) {
        if let Some(placement) = &mut shared.topology.placement
            && !shared.topology.is_member
        {
            placement.transfers.clear();
            self.finish(shared, turn);
        }
    }

    /// Stops waiting for a forgotten node.
    pub(crate) fn on_forgotten<S: Records, O: Effects>(
        &mut self,
        forgotten: ForgottenNode,
        shared: &mut Shared<'_>,
        turn: &mut Turn<'_, S, O>,
    ) {
        let transfers = shared.topology.placement.iter_mut().flat_map(|it| &mut it.transfers);
        for transfer in transfers.filter(|transfer| transfer.epoch() <= forgotten.epoch) {
            if let Some(source) = transfer.before.index_of(forgotten.node, forgotten.boot) {
                Arc::make_mut(transfer).make_optional(source);
            }
        }
        self.on_liveness(shared, turn);
    }

    /// Records the progress of a stopping core. Returns whether all transfers can finish without
    /// its node.
    pub(super) fn release<S: Records, O: Effects>(
        &mut self,
        from: Peer,
        synced_since: Option<u64>,
        shared: &mut Shared<'_>,
        turn: &mut Turn<'_, S, O>,
    ) -> bool {
        let Some(facts) = shared.topology.facts(from.node).copied() else { return false };
        self.synced_cores.extend(synced_since.map(|epoch| (from, epoch)));
        let node_synced_since = (0..facts.core_count).try_fold(0, |since: u64, core| {
            Some(since.max(*self.synced_cores.get(&Peer { core, ..from })?))
        });
        let Topology { me, boot, copies, ref peers, ref mut placement, .. } = *shared.topology;
        let Some(Placement { view, transfers }) = placement else { return false };
        let is_available = |member: &RosterMember| {
            view.is_on_ring(member) && peers.is_alive(member.key, member.boot)
        };
        let mut is_released = true;
        let mut has_restarted = false;
        for transfer in transfers {
            let source = transfer.before.index_of(from.node, facts.boot);
            let Some(source) = source.filter(|it| transfer.source(*it) == Source::Missing) else {
                continue;
            };
            if transfer.is_exchange {
                // Restored data may contain keys of any range, which the sync does not cover.
                is_released = false;
                continue;
            }
            let before = transfer.before.clone();
            let remains = |node: &NodeIndex| is_available(before.member(*node));
            if node_synced_since.is_some_and(|epoch| epoch <= before.epoch())
                && !transfer.is_optional(source)
                && (transfer.incomplete_ranges(me, boot, copies)).all(|holders| {
                    !holders.nodes.contains(&source) || holders.nodes.iter().any(remains)
                })
            {
                Arc::make_mut(transfer).accept_sync(source, view);
                self.pulls.retain(|pull| {
                    pull.epoch != transfer.epoch() || !view.roster().has(pull.node, pull.boot)
                });
                has_restarted = true;
            }
            // Without a sync the other sources do not suffice: one of them may yet stop or crash.
            let is_spare =
                |holders| transfer.is_optional(source) && transfer.can_finish(&holders, remains);
            is_released &= (transfer.incomplete_ranges(me, boot, copies))
                .all(|holders| !holders.nodes.contains(&source) || is_spare(holders));
        }
        if has_restarted {
            self.on_liveness(shared, turn);
        }
        is_released
    }
}
