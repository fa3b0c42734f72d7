//! Keeps a slice of keys until the groups that this node leads have confirmed it, as they do a read. It could
//! otherwise lack a key that another leader has stored, or whose deletion a failover takes back.

use std::time::Duration;

use slab::Slab;

use super::peer_queries::{reply_to_peer, write_slice};
use crate::context::CoreContext;
use crate::core_message::{CoreMessage, CoreReply, Slice};
use crate::links::LinkTable;
use crate::mesh::Mesh;
use ringlane_coordinator::{ListingOutcome, PeerTicket};

/// A slice for another node is given up after this long, before that node takes this one for silent.
const PEER_HOLD_MAX: Duration = Duration::from_millis(400);

/// The walk that has asked for a slice.
#[derive(Clone, Copy)]
pub(crate) enum Walker {
    Core { core: u32, number: u32 },
    Peer(PeerTicket),
}

impl Walker {
    /// With `None`, the walk starts again.
    fn reply(self, slice: Option<Slice>, links: &mut LinkTable, mesh: &mut Mesh) {
        match self {
            Self::Core { core, number } => {
                let reply = slice.map_or(CoreReply::Unlisted, CoreReply::Slice);
                mesh.send(core, CoreMessage::Reply(number, reply));
            }
            Self::Peer(ticket) => reply_to_peer(links, ticket, &write_slice(slice)),
        }
    }
}

struct HeldSlice {
    to: Walker,
    /// `None` once the walk has its reply.
    slice: Option<Slice>,
    /// The uptime at which it was listed.
    since: Duration,
    awaited_groups: usize,
}

/// The slices of one core. A walk waits for one at a time, and a leader that cannot confirm them resigns.
#[derive(Default)]
pub(crate) struct HeldSlices(Slab<HeldSlice>);

impl HeldSlices {
    /// Keeps a `slice` that has just been listed, or returns it if it can be sent now.
    pub(crate) fn hold(
        &mut self,
        cx: &mut CoreContext<'_>,
        to: Walker,
        slice: Slice,
    ) -> Option<Slice> {
        let Some(coordinator) = cx.engine.coordinator_mut() else { return Some(slice) };
        let since = cx.node.clock.uptime();
        let awaited_groups = coordinator.confirm_listing(self.0.vacant_key(), cx.now, since);
        if awaited_groups == 0 {
            return Some(slice);
        }
        self.0.insert(HeldSlice { to, slice: Some(slice), since, awaited_groups });
        None
    }

    /// Sends the slices that all groups have confirmed, and gives up those that are refused or late.
    #[inline]
    pub(crate) fn release(
        &mut self,
        cx: &mut CoreContext<'_>,
        links: &mut LinkTable,
        mesh: &mut Mesh,
    ) {
        if self.0.is_empty() {
            return;
        }
        let coordinator = cx.engine.coordinator_mut().expect("only groups hold slices");
        while let Some(ListingOutcome { ticket, is_confirmed }) = coordinator.next_listing_outcome()
        {
            let held = &mut self.0[ticket];
            held.awaited_groups -= 1;
            if let Some(slice) = held.slice.take_if(|_| held.awaited_groups == 0 || !is_confirmed) {
                held.to.reply(is_confirmed.then_some(slice), links, mesh);
            }
        }
        let uptime = cx.node.clock.uptime();
        self.0.retain(|_, held| {
            let is_late = matches!(held.to, Walker::Peer(_)) && uptime > held.since + PEER_HOLD_MAX;
            if held.slice.take_if(|_| is_late).is_some() {
                held.to.reply(None, links, mesh);
            }
            held.awaited_groups > 0
        });
    }
}
