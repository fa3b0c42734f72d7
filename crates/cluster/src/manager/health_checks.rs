//! Health checks: each node queries every data node over the link between their managers.
//!
//! Gossip uses datagrams and the reports of third nodes, so it does not notice a node that only
//! this node's connections fail to reach. A node that fails several checks in a row is *excluded*:
//! the cores treat it as unreachable. It is then checked without pause, and one timely reply ends
//! the exclusion. An excluded node is not dead, so no other node takes its place.

use std::collections::BTreeMap;
use std::time::Duration;

use super::log_lines::log;
use super::{ClusterManager, ManagerEffect};
use crate::manager_notice::ManagerNotice;
use crate::message::NodeMessage;
use ringlane_cluster_types::identity::NodeKey;
use ringlane_cluster_types::link::VERSION_MIN;
use ringlane_types::time::Instant;

/// The checks of the live data nodes.
#[derive(Debug, Default)]
pub(super) struct HealthChecks(BTreeMap<NodeKey, Check>);

/// The control thread replies to a check, so even a busy node takes far less than this.
const LATE_AFTER: Duration = Duration::from_secs(1);

#[derive(Debug)]
struct Check {
    /// When the next check begins, or the present one times out.
    due: Instant,
    /// When the present check began. The time is also its ticket.
    sent: Option<Instant>,
    failures: u32,
    is_excluded: bool,
    /// The cores get a notice of the next reply.
    is_awaited: bool,
}

impl HealthChecks {
    pub(super) fn next_deadline(&self) -> Option<Instant> {
        self.0.values().map(|check| check.due).min()
    }

    pub(super) fn is_excluded(&self, node: NodeKey) -> bool {
        self.0.get(&node).is_some_and(|check| check.is_excluded)
    }

    /// Stops checking `node`, and ends its exclusion.
    pub(super) fn end(&mut self, node: NodeKey, effects: &mut Vec<ManagerEffect>) {
        if self.0.remove(&node).is_some_and(|check| check.is_excluded) {
            effects.push(exclusion(node, false));
        }
    }
}

impl ClusterManager {
    /// The nodes that gossip reports alive, but that have failed their last health check or are late with a reply.
    pub fn silent_nodes(&self, now: Instant) -> impl Iterator<Item = NodeKey> {
        let is_late = move |sent| now.since(sent) >= LATE_AFTER;
        let checks = self.health_checks.0.iter();
        let failing = checks.filter(move |(_, it)| it.failures > 0 || it.sent.is_some_and(is_late));
        failing.map(|(node, _)| *node)
    }

    /// Starts to check a node that gossip has reported alive, unless it is too old to reply.
    pub(super) fn begin_health_checks(&mut self, node: NodeKey, now: Instant) {
        let version = self.known.get(&node).map(|it| self.link_version_with(it.identity.gossip));
        if let Some(settings) = self.settings.membership.health_checks
            && version > Some(VERSION_MIN)
        {
            let due = now.after(settings.interval);
            self.health_checks.0.insert(
                node,
                Check { due, sent: None, failures: 0, is_excluded: false, is_awaited: false },
            );
        }
    }

    /// Checks `node` now, unless a check is running. The cores learn if it passes.
    pub(super) fn check_health(
        &mut self,
        node: NodeKey,
        now: Instant,
        effects: &mut Vec<ManagerEffect>,
    ) {
        let Some(check) = self.health_checks.0.get_mut(&node) else { return };
        check.is_awaited = true;
        if check.sent.is_none() {
            check.due = now;
            self.run_health_checks(now, effects);
        }
    }

    /// Counts the checks that have timed out, and sends those that are due.
    pub(super) fn run_health_checks(&mut self, now: Instant, effects: &mut Vec<ManagerEffect>) {
        let Some(settings) = self.settings.membership.health_checks else { return };
        for (&node, check) in self.health_checks.0.iter_mut().filter(|(_, it)| it.due <= now) {
            if let Some(sent) = check.sent.take() {
                check.failures = check.failures.saturating_add(1);
                check.due = sent.after(settings.interval);
            }
            if check.failures >= settings.failures_max && !check.is_excluded {
                check.is_excluded = true;
                let (id, failures) = (&self.known[&node].identity.id, check.failures);
                let text = format!("node {id} is excluded: {failures} health checks have failed");
                log(effects, true, node.0, text);
                effects.push(exclusion(node, true));
            }
            if check.due <= now || check.is_excluded {
                (check.sent, check.due) = (Some(now), now.after(settings.timeout));
                let query = NodeMessage::Query { ticket: now.as_millis(), body: &[] };
                effects.push(send(node, &query));
            }
        }
    }

    /// Handles the reply to the check with this ticket. A late reply does not count.
    pub(super) fn health_check_passed(
        &mut self,
        node: NodeKey,
        ticket: u64,
        effects: &mut Vec<ManagerEffect>,
    ) {
        let Some(settings) = self.settings.membership.health_checks else { return };
        let Some(check) = self.health_checks.0.get_mut(&node) else { return };
        let Some(sent) = check.sent.take_if(|sent| sent.as_millis() == ticket) else { return };
        (check.failures, check.due) = (0, sent.after(settings.interval));
        if check.is_excluded {
            let id = &self.known[&node].identity.id;
            log(effects, false, node.0, format!("node {id} passes its health checks again"));
        }
        if std::mem::take(&mut check.is_excluded) | std::mem::take(&mut check.is_awaited) {
            effects.push(exclusion(node, false));
        }
    }
}

/// The reply to another node's check.
pub(super) fn reply(to: NodeKey, ticket: u64) -> ManagerEffect {
    send(to, &NodeMessage::QueryReply { ticket, body: &[] })
}

fn send(to: NodeKey, message: &NodeMessage<'_>) -> ManagerEffect {
    let mut bytes = Vec::new();
    message.write(&mut bytes);
    ManagerEffect::Send { to, bytes }
}

fn exclusion(node: NodeKey, is_excluded: bool) -> ManagerEffect {
    ManagerEffect::Notice(ManagerNotice::Excluded { node, is_excluded })
}
