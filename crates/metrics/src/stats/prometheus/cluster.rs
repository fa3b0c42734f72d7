//! The Prometheus families of a cluster node, `ringlane_cluster_*`. Member metrics reflect this
//! node's view.

use super::{Page, Seconds, label};
use crate::stats::cluster::cluster_stats::STATS;
use crate::stats::cluster::{arriving_share, breaker, health, replication_lag, sum};
use crate::stats::kind::Kind;
use crate::stats::{ClusterView, Snapshot};
use ringlane_cluster_types::status::{Health, MemberStatus};

/// Renders the cluster families, if a cluster is configured.
pub(super) fn render(snapshot: &Snapshot<'_>, page: &mut Page) {
    let (Some(_), Some(view)) = (&snapshot.config.cluster, snapshot.cluster) else { return };
    members(view, page);
    per_member(snapshot, view, page);
    page.single(
        "cluster_arriving_share",
        Kind::Gauge,
        "Share of the ring that is still being copied to this node, from 0 to 1.",
        format_args!("{:.4}", arriving_share(snapshot)),
    );
    page.single(
        "cluster_replication_lag_seconds",
        Kind::Gauge,
        "Age of the oldest hint on this node, or how long one of its followers has been behind.",
        Seconds(replication_lag(snapshot)),
    );
    for (name, bytes) in [("sent", view.gossip.sent), ("received", view.gossip.received)] {
        let help = format!("Bytes of gossip {name}.");
        page.single(&format!("cluster_gossip_bytes_{name}"), Kind::Counter, &help, bytes);
    }
    for (name, kind, help, value) in STATS {
        page.single(&format!("cluster_{name}"), kind, help, sum(snapshot, value));
    }
}

fn members(view: &ClusterView, page: &mut Page) {
    let help = "Membership changes since the cluster was bootstrapped; 0 without a cluster.";
    page.single("cluster_epoch", Kind::Gauge, help, view.epoch);
    let members = [Health::Alive, Health::Suspect, Health::Dead].map(|state| {
        let count = on_roster(view).filter(|(member, _)| member.health == state).count();
        (label("state", health(state)), count)
    });
    page.family("cluster_members", Kind::Gauge, "Cluster members by state.", members);
    let unsettled = on_roster(view).filter(|(member, _)| member.settled < view.epoch).count();
    let help = "Members not yet in sync after the last membership change.";
    page.single("cluster_members_unsettled", Kind::Gauge, help, unsettled);
}

fn per_member(snapshot: &Snapshot<'_>, view: &ClusterView, page: &mut Page) {
    let node = |member: &MemberStatus| label("node", &member.id);
    let shares = on_roster(view).map(|(member, share)| (node(member), format!("{share:.4}")));
    page.family(
        "cluster_member_share",
        Kind::Gauge,
        "Share of the keys that a member owns.",
        shares,
    );
    let skews = on_roster(view).filter_map(|(member, _)| {
        Some((node(member), format!("{:.3}", member.clock_skew_millis? as f64 / 1000.0)))
    });
    let help = "How far a member's system clock is ahead of the cluster time.";
    page.family("cluster_clock_skew_seconds", Kind::Gauge, help, skews);
    let breakers = on_roster(view).filter_map(|(member, _)| {
        Some((node(member), u8::from(breaker(snapshot.cores, member.key)? != "closed")))
    });
    let help = "1 while a circuit breaker from this node to the peer is not closed.";
    page.family("cluster_breaker_open", Kind::Gauge, help, breakers);
}

/// The members on the roster with their shares.
fn on_roster(view: &ClusterView) -> impl Iterator<Item = (&MemberStatus, f64)> {
    let members = view.members.iter().zip(view.shares.iter().copied());
    members.filter(|(member, _)| member.weight.is_some())
}
