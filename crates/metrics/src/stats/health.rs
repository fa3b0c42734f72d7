//! Health check: reports whether a node should receive requests, as JSON for load balancers and
//! operators:
//! `{"status":"forming","reason":"...","members":[{"id":"a","state":"alive","last_check_ms":412,"failures":0}]}`.
//!
//! Members report to each other every second. `last_check_ms` is the age of the last report, and
//! `failures` counts the reports missed since then. Both are absent for this node and for a member
//! that has never reported.

use serde_json::{Value, json};

use super::cluster::status::stalled_replication;
use super::cluster::{ClusterView, health};
use ringlane_cluster_types::identity::Role;
use ringlane_cluster_types::quorum::Replication;
use ringlane_cluster_types::status::{Health, MemberStatus};
use ringlane_types::time::Instant;

/// The state of a node. Load balancers should avoid a node in any state but `Ok`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodeStatus {
    /// The node serves requests.
    Ok,
    /// The node is loading a snapshot.
    Loading,
    /// The node belongs to no cluster yet.
    Forming,
    /// Fewer members are alive than requests need, or the leader cannot serve.
    NoQuorum,
    /// The node is stopping, or handing over its keys first.
    Draining,
}

impl NodeStatus {
    /// A JSON body with only the status.
    pub fn page(self) -> Value {
        json!({ "status": self.name() })
    }

    /// The status name in JSON bodies.
    pub fn name(self) -> &'static str {
        match self {
            NodeStatus::Ok => "ok",
            NodeStatus::Loading => "loading",
            NodeStatus::Forming => "forming",
            NodeStatus::NoQuorum => "no quorum",
            NodeStatus::Draining => "draining",
        }
    }
}

/// Returns the status and JSON body of a node that has loaded `percent` of a snapshot.
pub fn loading(percent: u8) -> (NodeStatus, Value) {
    let mut page = NodeStatus::Loading.page();
    page["percent"] = percent.into();
    (NodeStatus::Loading, page)
}

/// Returns a node's status and JSON body. `cluster` is `None` on a standalone node.
pub fn report(
    is_stopping: bool,
    cluster: Option<(&ClusterView, Replication)>,
    now: Instant,
) -> (NodeStatus, Value) {
    let (status, reason) = judge(is_stopping, cluster);
    let mut page = status.page();
    if let Some(reason) = reason {
        page["reason"] = reason.into();
    }
    let row = |member: &MemberStatus| {
        let mut row = json!({ "id": &*member.id, "state": health(member.health) });
        if let Some(age) = member.heard.map(|heard| now.since(heard)) {
            row["last_check_ms"] = (age.as_millis() as u64).into();
            // Allow one second, because the view itself may be one report interval old.
            row["failures"] = age.as_secs().saturating_sub(1).into();
        }
        row
    };
    if let Some((view, _)) = cluster {
        // Neither a router nor a node that has left the roster and exited is a member.
        let is_member = |it: &&MemberStatus| {
            it.weight.is_some() || it.health != Health::Dead && it.role == Role::Data
        };
        page["members"] = view.members.iter().filter(is_member).map(row).collect();
    }
    (status, page)
}

fn judge(
    is_stopping: bool,
    cluster: Option<(&ClusterView, Replication)>,
) -> (NodeStatus, Option<String>) {
    if is_stopping {
        return (NodeStatus::Draining, None);
    }
    let Some((view, replication)) = cluster else { return (NodeStatus::Ok, None) };
    if view.epoch == 0 {
        return (NodeStatus::Forming, view.awaits.clone());
    }
    let (alive, needed) = alive_and_needed(view, replication);
    if alive < needed {
        let reason = format!("{alive} members are alive, requests need {needed}");
        return (NodeStatus::NoQuorum, Some(reason));
    }
    match &view.awaits {
        Some(outage) => (NodeStatus::NoQuorum, Some(outage.clone())),
        None => (NodeStatus::Ok, None),
    }
}

/// Why no node of a serving cluster should be stopped now: a status, and a reason.
pub fn stop_hazard(view: &ClusterView, replication: Replication) -> Option<(&'static str, String)> {
    if let Some(why) = &view.awaits {
        return Some(("degraded", format!("some keys are unavailable: {why}")));
    }
    if let Some(node) = view.ring_nodes.iter().find(|node| node.health != Health::Alive) {
        return Some(("degraded", format!("node {} is {}", node.id, health(node.health))));
    }
    if !view.is_filled {
        return Some(("copying", "this node has not finished joining".into()));
    }
    if let Some(why) = view.rebalancing() {
        return Some(("rebalancing", why));
    }
    let (members, replicas) = (view.ring_nodes.len(), usize::from(replication.replicas()));
    let shortage =
        (members < replicas).then(|| format!("keys have {members} of {replicas} replicas"));
    shortage.or_else(|| stalled_replication(view)).map(|why| ("degraded", why))
}

/// The number of members that can serve requests, and the number that requests need.
pub fn alive_and_needed(view: &ClusterView, replication: Replication) -> (usize, usize) {
    let replication = replication.at_link_version(view.link_version.unwrap_or(0));
    // A minority of a strict cluster refuses writes.
    let half = if replication.is_strict() { view.ring_nodes.len().div_ceil(2) } else { 0 };
    let needed = usize::from(replication.larger_quorum()).max(half);
    (view.serving_members(), needed)
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringlane_cluster_types::identity::{Boot, NodeKey};

    fn member(id: &str, health: Health) -> MemberStatus {
        MemberStatus {
            clock_skew_millis: None,
            condition: Default::default(),
            is_excluded: false,
            role: Default::default(),
            link_version: None,
            id: id.into(),
            key: NodeKey::of(id),
            boot: Boot(1),
            link: "127.0.0.1:7000".parse().expect("an address"),
            health,
            weight: Some(1),
            epoch: 3,
            settled: 3,
            heard: None,
        }
    }

    #[test]
    fn a_node_is_healthy_when_it_can_answer() {
        let now = Instant::from_millis(10_000);
        let strict = Replication::new(3, 2, 2).expect("valid");
        let members = vec![member("a", Health::Alive), member("b\"", Health::Suspect)];
        let mut view = ClusterView { epoch: 3, members, ..ClusterView::default() };
        let listed =
            |state| json!([{ "id": "a", "state": "alive" }, { "id": "b\"", "state": state }]);
        let page = |view: &ClusterView| report(false, Some((view, strict)), now);
        let ok = json!({ "status": "ok", "members": listed("suspect") });
        assert_eq!(page(&view), (NodeStatus::Ok, ok));
        view.members[1].health = Health::Dead;
        let reason = "1 members are alive, requests need 2";
        let short = json!({ "status": "no quorum", "reason": reason, "members": listed("dead") });
        assert_eq!(page(&view), (NodeStatus::NoQuorum, short));
        view.members[1] = MemberStatus { weight: None, ..member("b", Health::Alive) };
        assert_eq!(page(&view).0, NodeStatus::NoQuorum, "who is about to join holds no keys");
        view.members[1].heard = Some(Instant::from_millis(5500));
        let heard = json!({ "id": "b", "state": "alive", "last_check_ms": 4500, "failures": 3 });
        assert_eq!(page(&view).1["members"][1], heard);
        let forming =
            ClusterView { awaits: Some("waiting for b".into()), ..ClusterView::default() };
        let waits = json!({ "status": "forming", "reason": "waiting for b", "members": [] });
        assert_eq!(page(&forming), (NodeStatus::Forming, waits));
        assert_eq!(report(false, None, now), (NodeStatus::Ok, json!({ "status": "ok" })));
        let draining = json!({ "status": "draining" });
        assert_eq!(report(true, None, now), (NodeStatus::Draining, draining));
    }
}
