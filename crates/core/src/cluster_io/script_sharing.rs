//! Carries loaded scripts and FUNCTION libraries between the nodes of a cluster.
//!
//! A core sends a client's change to core 0 of every reachable node. Core 0 also probes each
//! member for missed changes: when the member becomes reachable, and then periodically.

use std::collections::BTreeMap;
use std::time::Duration;

use slab::Slab;

use crate::context::CoreContext;
use crate::links::LinkTable;
use crate::node::SharedNode;
use crate::node_commands::peer_queries::{OF_SCRIPTS, SCRIPTS};
use ringlane_cluster_types::identity::NodeKey;
use ringlane_cluster_types::link::Peer;
use ringlane_scripts::Scripts;
use ringlane_types::time::Instant;

/// How often core 0 looks for members that are due for a probe, and how often a member is.
const CHECK_EVERY: Duration = Duration::from_millis(50);
const PROBE_EVERY: Duration = Duration::from_secs(2);

/// A core's exchanges about scripts.
#[derive(Default)]
pub(crate) struct ScriptSharing {
    exchanges: Slab<Exchange>,
    /// The time of each reachable member's last probe, and the checksum that it last sent.
    probed: BTreeMap<NodeKey, (Instant, Option<u64>)>,
    checked_at: Instant,
}

enum Exchange {
    Changes { revision: u64, waiting: usize },
    Probe(NodeKey),
}

impl ScriptSharing {
    /// Sends new changes and due probes. True if anything was sent.
    pub(crate) fn share(&mut self, cx: &mut CoreContext<'_>, links: &mut LinkTable) -> bool {
        let Some(scripts) = &cx.node.scripts else { return false };
        let changes = scripts.take_changes(cx.now.as_millis());
        let is_due =
            cx.engine.config().core == 0 && cx.now.distance(self.checked_at) >= CHECK_EVERY;
        if changes.is_none() && !is_due {
            return false;
        }
        let members = cx.engine.coordinator().and_then(|it| it.reachable_members(cx.now));
        let mut nodes =
            Vec::from_iter(members.iter().flatten().filter_map(|it| Some(it.remote?.0)));
        if let Some(coordinator) = cx.engine.coordinator().filter(|_| changes.is_some()) {
            nodes.extend(coordinator.reachable_outsiders(cx.now).iter().map(|(node, _)| *node));
        }
        let now = cx.now;
        let mut has_sent = false;
        let mut send = |number: usize, node, message: &[u8]| {
            let body = [&[SCRIPTS], message].concat();
            cx.engine.query_peer(
                OF_SCRIPTS,
                number as u32,
                Peer { node, core: 0 },
                &body,
                now,
                links,
            );
            has_sent = true;
        };
        match changes {
            Some((revision, _)) if nodes.is_empty() => scripts.record_shared(revision),
            Some((revision, message)) => {
                let number =
                    self.exchanges.insert(Exchange::Changes { revision, waiting: nodes.len() });
                nodes.iter().for_each(|node| send(number, *node, &message));
            }
            None => {
                self.checked_at = now;
                self.probed.retain(|node, _| nodes.contains(node));
                for node in nodes {
                    let (at, merged) = self.probed.entry(node).or_default();
                    if now.distance(*at) >= PROBE_EVERY {
                        *at = now;
                        send(
                            self.exchanges.insert(Exchange::Probe(node)),
                            node,
                            &merged.map_or_else(Scripts::first_probe, |it| scripts.probe(it)),
                        );
                    }
                }
            }
        }
        has_sent
    }

    /// Handles the end of a query of exchange `number`.
    pub(crate) fn on_reply(
        &mut self,
        node: &SharedNode,
        now: Instant,
        number: u32,
        reply: Option<Vec<u8>>,
    ) {
        let scripts = node.scripts.as_ref().expect("the node has sent scripts");
        match &mut self.exchanges[number as usize] {
            Exchange::Changes { waiting: waiting @ 2.., .. } => return *waiting -= 1,
            Exchange::Changes { revision, .. } => scripts.record_shared(*revision),
            Exchange::Probe(member) => {
                if let Some((reply, (_, merged))) = reply.zip(self.probed.get_mut(member)) {
                    scripts.merge(&reply, now.as_millis());
                    *merged = Some(Scripts::checksum_in(&reply));
                }
            }
        }
        self.exchanges.remove(number as usize);
    }
}
