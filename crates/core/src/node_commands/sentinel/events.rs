//! Publishes Sentinel's events to a core's subscribers when the master, a replica or a sentinel
//! changes.
//!
//! A master's failure is announced together with its successor. Some clients ask for the master
//! after `+sdown` and ignore `+switch-master`, so an earlier event would leave them on the old one.
//!
//! A switch also disconnects the clients of the replica port, as Sentinel does with those of a
//! replica. Only that makes StackExchange.Redis ask again if its sentinel hangs with the master.

use super::{Instance, Member, Service, healthy_members};
use crate::context::CoreContext;
use ringlane_protocol::resp::PortRole;
use ringlane_pubsub::SWITCH_MASTER;

/// A core's knowledge of the members, for its subscribers.
#[derive(Default)]
pub(crate) struct SentinelEvents {
    /// The last members that clients could know of. Empty if no client needs the changes.
    known: Vec<Member>,
}

impl SentinelEvents {
    /// Records the members for a new subscriber, since they can change before the next heartbeat.
    #[cold]
    pub(crate) fn on_subscription(&mut self, cx: &CoreContext<'_>) {
        if self.known.is_empty() {
            self.known = healthy_members(cx);
        }
    }

    /// Publishes the changes since the last call.
    pub(crate) fn announce_changes(&mut self, cx: &mut CoreContext<'_>) {
        let config = &cx.node.config;
        let has_replicas = config.replica_port().is_some() && !config.has_cluster_replicas();
        if config.cluster.is_none() || !(has_replicas || cx.engine.pubsub().wants_sentinel_events())
        {
            return self.known.clear();
        }
        let members = healthy_members(cx);
        if members.is_empty() || members == self.known {
            return;
        }
        let former = std::mem::replace(&mut self.known, members);
        if has_replicas && former.first().is_some_and(|master| master.id != self.known[0].id) {
            cx.clients.close_all(false, |it| it.session.port_role() != PortRole::Replica);
        }
        for name in config.service_names() {
            for (channel, message) in events(name, &former, &self.known) {
                cx.engine.pubsub_mut().publish_sentinel_event(channel, &message);
            }
        }
    }
}

/// The channels and messages that take a subscriber from the `former` to the `current` members.
fn events(name: &str, former: &[Member], current: &[Member]) -> Vec<(&'static str, String)> {
    let (Some(old), Some(new)) = (Service::by_roles(former), Service::by_roles(current)) else {
        return Vec::new();
    };
    let words = |it: &Instance| format!("{} {}", it.address.host, it.address.port);
    let (from, to) = (words(&old.master), words(&new.master));
    let is_down = |instance: &Instance| current.iter().all(|it| it.id != instance.id);
    let mut events = Vec::new();
    if from != to {
        if is_down(&old.master) {
            events.push(("+sdown", format!("master {name} {from}")));
            events.push(("+odown", format!("master {name} {from} #quorum 1/1")));
        }
        events.push((SWITCH_MASTER, format!("{name} {from} {to}")));
    }
    for (channel, old, new) in
        [("+slave", &old.replicas, &new.replicas), ("+sentinel", &old.sentinels, &new.sentinels)]
    {
        let role = &channel[1..];
        let details = |it: &Instance| {
            let label = if role == "slave" { it.address.to_string() } else { it.id.clone() };
            format!("{role} {label} {} @ {name} {to}", words(it))
        };
        events.extend(old.iter().filter(|it| is_down(it)).map(|it| ("+sdown", details(it))));
        // All instances are announced again under a new master.
        let added = new.iter().filter(|it| from != to || !old.contains(it));
        events.extend(added.map(|it| (channel, details(it))));
    }
    events
}
