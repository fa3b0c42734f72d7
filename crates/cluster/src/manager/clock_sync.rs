//! Cluster time: the common clock by which all members expire keys, whatever their system clocks
//! read.
//!
//! Each member sends its cluster time and its system clock with every status. Three rules apply:
//!
//! 1. A node that lags a member steps forward, as in Lamport's algorithm for physical clocks. A
//!    delayed message does no harm, and members differ by about the network's latency.
//! 2. A new node that is ahead slows down, and joins only when the members have caught up.
//!    Otherwise rule 1 would make them skip time, and locks would expire early.
//! 3. Members slew towards the majority of their system clocks. One wrong clock therefore has no
//!    effect, and corrected clocks are followed.
//!
//! Before a bootstrap, the nodes that have met follow the majority of their system clocks too, so
//! that the first node's clock does not become the cluster time.
//!
//! Rejected alternative: relative TTLs on links. Replicas would store different expiry times for
//! one version.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use super::bootstrap::Bootstrap;
use super::outdated::Standing;
use super::{ClusterManager, LogLine, ManagerEffect};
use crate::message::NodeMessage;
use crate::timescale::{ClockAdjustment, ClockReading, DEAD_BAND_MILLIS, LEAD_MILLIS_MAX};
use ringlane_cluster_types::identity::NodeKey;
use ringlane_cluster_types::version::Version;
use ringlane_types::log_limiter::LogKind;
use ringlane_types::time::Instant;

/// A system clock that differs more from the cluster time is reported.
pub const SKEW_WARNING_MILLIS: i64 = 1000;
/// How often that warning is repeated.
const WARNING_PERIOD: Duration = Duration::from_secs(60);
/// The link version that introduced [`NodeMessage::Clock`].
const CLOCK_LINK_VERSION: u16 = 18;
/// A smaller lag may be a rounding error.
const LAG_MILLIS_MAX: i64 = 2;
/// How much a joining node slows its time.
const JOINING_SLOWDOWN_PERCENT: u8 = 90;
/// A joining node follows its system clock if it has heard no member for this long.
const MEMBER_TIMEOUT: Duration = Duration::from_secs(10);
/// A step cannot be undone, so a majority of the system clocks must be far ahead for this long.
const STEP_DELAY: Duration = Duration::from_secs(60);

/// The manager's clock state. Durations are measured in uptime, which no adjustment changes.
#[derive(Debug, Default)]
pub(super) struct ClockSync {
    own: Option<ClockReading>,
    /// What each member's system clock showed at this node's uptime zero, in Unix milliseconds.
    /// An unreachable member keeps its entry, so both sides of a partition slew alike.
    origins: BTreeMap<NodeKey, i64>,
    /// While this node joins: its lead over the last member heard, and when that was.
    lead: Option<(i64, Duration)>,
    far_behind_since: Option<Duration>,
    next_warning: Duration,
}

impl ClusterManager {
    /// Provides the clock readings for the next event. A manager that gets none never adjusts the
    /// time.
    pub fn set_clocks(&mut self, reading: ClockReading) {
        self.clock_sync.own = Some(reading);
    }

    /// The message that a member sends after its status.
    pub(super) fn clock_message(&self) -> Option<NodeMessage<'static>> {
        let ClockReading { time, system, .. } = self.clock_sync.own?;
        let is_sent = self.roster()?.link_version() >= CLOCK_LINK_VERSION && !self.is_joining();
        is_sent.then_some(NodeMessage::Clock { time, system })
    }

    /// The message that a node without a cluster sends before its status.
    pub(super) fn system_clock_message(&self) -> Option<NodeMessage<'static>> {
        let is_sent = self.roster().is_none() && self.common_link_version() >= CLOCK_LINK_VERSION;
        self.clock_sync.own.filter(|_| is_sent).map(|own| NodeMessage::SystemClock(own.system))
    }

    /// Handles the system clock of `from`, which has no cluster.
    pub(super) fn system_clock_received(&mut self, from: NodeKey, system: Instant) {
        if let Some(own) = self.clock_sync.own
            && self.roster().is_none()
            && self.known.contains_key(&from)
            && system.distance(own.system) <= self.settings.membership.clocks_differ_max
        {
            self.clock_sync
                .origins
                .insert(from, origin_millis(&own) + system.millis_after(own.time));
        }
    }

    /// How far most system clocks of this node and the other live nodes are ahead of its time.
    fn offset_before_bootstrap(&self) -> i64 {
        let nodes = self.living().map(|it| it.identity.key).chain([self.identity().key]);
        let skews = Vec::from_iter(nodes.filter_map(|node| self.clock_skew_millis(node)));
        let count = skews.len();
        majority_offset(skews, count)
    }

    /// Whether this node's time is too far ahead of most system clocks to become the cluster time.
    pub(super) fn is_ahead_of_the_others(&self) -> bool {
        self.living().next().is_some() && self.offset_before_bootstrap() < -SKEW_WARNING_MILLIS
    }

    /// How far the system clock of `node` is ahead of the cluster time, if that is known.
    pub(super) fn clock_skew_millis(&self, node: NodeKey) -> Option<i64> {
        let own = self.clock_sync.own?;
        if node == self.identity().key {
            return Some(own.skew_millis());
        }
        Some(self.clock_sync.origins.get(&node)? - origin_millis(&own))
    }

    /// Whether this node's time allows it to join. A member that sends no clock with its status
    /// speaks an older link version, and keeps no cluster time.
    pub(super) fn has_cluster_time(&self) -> bool {
        let is_member =
            |node: &NodeKey| self.rebalancing.status(*node).is_some_and(|it| it.epoch > 0);
        match self.clock_sync.lead {
            Some((lead, _)) => lead.abs() <= LEAD_MILLIS_MAX,
            None => self.clock_sync.own.is_none() || self.known.keys().any(is_member),
        }
    }

    /// Whether this node may learn the roster, and so serve clients. A node with old data must have
    /// heard of later flushes, and a node that lags would give keys too short a TTL.
    pub(super) fn may_learn_roster(&self) -> bool {
        let lags = self.clock_sync.lead.is_some_and(|(lead, _)| lead < -LEAD_MILLIS_MAX);
        !self.returning.is_alone() && !lags
    }

    /// A live node without a cluster whose stored data is too far ahead of `now` to be used here.
    pub(super) fn node_with_data_ahead(&self, now: Instant) -> Option<Arc<str>> {
        let mut others = self.returning.others.values();
        let ahead =
            others.find(|(member, data)| self.is_boot_alive(member) && data.is_ahead_of(now));
        ahead.map(|(member, _)| member.id.clone())
    }

    /// Handles the clocks of the member `from`.
    pub(super) fn clock_received(
        &mut self,
        from: NodeKey,
        time: Instant,
        system: Instant,
        effects: &mut Vec<ManagerEffect>,
    ) {
        let Some(own) = self.clock_sync.own else { return };
        let is_member = self.roster().is_some_and(|roster| roster.member(from).is_some());
        if time.max(system) > Version(u64::MAX).instant() || !(is_member || self.is_joining()) {
            return;
        }
        if is_member {
            // The sender's own skew is free of network delay. If its time lags, as after a suspend,
            // that skew is too high, and the comparison with this node's time limits it.
            let seen = system.millis_after(own.time);
            let skew = system.millis_after(time).min(0).max(seen);
            self.clock_sync.origins.insert(from, origin_millis(&own) + skew);
        }
        let mut lead = own.time.millis_after(time);
        let limit = own.time.max(own.system).after(self.settings.membership.clocks_differ_max);
        if lead < -LAG_MILLIS_MAX && time <= limit {
            self.advance_clock(time, effects);
            lead = 0;
        }
        if self.is_joining() {
            self.approach_cluster_time(lead, &own, effects);
        }
    }

    /// Adjusts the time towards the system clocks, and reports skew. Called every round.
    pub(super) fn steer_clock(&mut self, effects: &mut Vec<ManagerEffect>) {
        let Some(own) = self.clock_sync.own else { return };
        let Some(roster) = self.roster().filter(|_| !self.is_joining()).cloned() else {
            return self.track_system_clock(&own, effects);
        };
        self.clock_sync.lead = None;
        self.clock_sync.origins.retain(|node, _| roster.member(*node).is_some());
        let skews = roster.members().iter().filter_map(|it| self.clock_skew_millis(it.key));
        let offset = majority_offset(skews.collect(), roster.members().len());
        let skew_max = self.settings.membership.clocks_differ_max;
        let since = self.clock_sync.far_behind_since.unwrap_or(own.uptime);
        let is_far_behind = offset > skew_max.as_millis() as i64;
        self.clock_sync.far_behind_since = is_far_behind.then_some(since);
        if is_far_behind && own.uptime >= since + STEP_DELAY {
            let time = own.time.after(Duration::from_millis(offset.unsigned_abs()));
            return self.advance_clock(time, effects);
        }
        effects.push(ManagerEffect::AdjustClock(ClockAdjustment::slew(offset)));
        self.warn_of_skew(own.skew_millis(), effects, |skew| {
            format!(
                "the system clock is {skew} the cluster time, by which keys expire: check NTP, \
                 because a node that is more than {} s off cannot rejoin",
                skew_max.as_secs()
            )
        });
    }

    fn is_joining(&self) -> bool {
        self.standing == Standing::New && !self.is_in_roster()
    }

    fn approach_cluster_time(
        &mut self,
        lead: i64,
        own: &ClockReading,
        effects: &mut Vec<ManagerEffect>,
    ) {
        let before = self.clock_sync.lead.replace((lead, own.uptime));
        if self.has_cluster_time() && before.is_none_or(|(lead, _)| lead.abs() > LEAD_MILLIS_MAX) {
            self.round_at = own.time;
        }
        slow_down(if lead > LEAD_MILLIS_MAX { lead } else { 0 }, effects);
        self.warn_of_skew(lead, effects, |lead| {
            format!("this node's time is {lead} the cluster time, and it joins when they agree: check NTP")
        });
    }

    /// Follows the system clocks while this node hears no member.
    fn track_system_clock(&mut self, own: &ClockReading, effects: &mut Vec<ManagerEffect>) {
        if self.clock_sync.lead.is_some_and(|(_, heard)| own.uptime < heard + MEMBER_TIMEOUT) {
            return;
        }
        self.clock_sync.origins.retain(|node, _| self.known.contains_key(node));
        let skew = self.offset_before_bootstrap();
        let skew_max = self.settings.membership.clocks_differ_max.as_millis() as i64;
        // Every node with a correct clock would refuse this one until its time had caught up.
        if skew < -skew_max && self.roster().is_none() && self.standing == Standing::New {
            self.ended = true;
            return effects.push(ManagerEffect::ClockSetBack);
        }
        if skew > DEAD_BAND_MILLIS {
            self.advance_clock(own.time.after(Duration::from_millis(skew.unsigned_abs())), effects);
        }
        if skew.abs() > DEAD_BAND_MILLIS {
            // The last comparison with a member no longer holds.
            self.clock_sync.lead.iter_mut().for_each(|(lead, _)| *lead = i64::MAX);
        }
        slow_down(if skew < -DEAD_BAND_MILLIS { -skew } else { 0 }, effects);
        self.warn_of_skew(skew.max(own.skew_millis()).min(0), effects, |skew| {
            format!(
                "the system clock is {skew} this node's time, which slows down until they agree: \
                 restart the node to apply the correction at once"
            )
        });
    }

    fn advance_clock(&mut self, time: Instant, effects: &mut Vec<ManagerEffect>) {
        effects.push(ManagerEffect::AdjustClock(ClockAdjustment::AdvanceTo(time)));
        let own = self.clock_sync.own.as_mut().expect("the caller has compared the clocks");
        let step = time.millis_after(std::mem::replace(&mut own.time, time));
        assert!(step > 0, "the time of a cluster node never goes back");
        if step > SKEW_WARNING_MILLIS {
            // Skipped time does not count as time spent waiting for other nodes.
            self.bootstrap.iter_mut().for_each(|bootstrap| *bootstrap = Bootstrap::new(time));
            warn(
                format!("this node's time steps forward by {:.1} s", step as f64 / 1000.0),
                effects,
            );
        }
    }

    /// Logs `text` of a large offset, at most once in [`WARNING_PERIOD`].
    fn warn_of_skew(
        &mut self,
        millis: i64,
        effects: &mut Vec<ManagerEffect>,
        text: impl FnOnce(String) -> String,
    ) {
        let ClockSync { own: Some(own), next_warning, .. } = &mut self.clock_sync else { return };
        if millis.abs() > SKEW_WARNING_MILLIS && own.uptime >= *next_warning {
            *next_warning = own.uptime + WARNING_PERIOD;
            let side = if millis > 0 { "ahead of" } else { "behind" };
            warn(text(format!("{:.1} s {side}", millis.abs() as f64 / 1000.0)), effects);
        }
    }
}

/// The node's time minus its uptime.
fn origin_millis(own: &ClockReading) -> i64 {
    own.time.as_millis() as i64 - own.uptime.as_millis() as i64
}

/// The furthest offset that the `skews` of a majority of the members reach; 0 if they disagree.
fn majority_offset(mut skews: Vec<i64>, member_count: usize) -> i64 {
    let majority = member_count / 2 + 1;
    let Some(spare) = skews.len().checked_sub(majority) else { return 0 };
    skews.sort_unstable();
    0.clamp(skews[spare], skews[majority - 1])
}

fn slow_down(millis: i64, effects: &mut Vec<ManagerEffect>) {
    let slew = ClockAdjustment::Slew { millis: -millis, percent: JOINING_SLOWDOWN_PERCENT };
    effects.push(ManagerEffect::AdjustClock(slew));
}

fn warn(text: String, effects: &mut Vec<ManagerEffect>) {
    let line = LogLine { warning: true, kind: LogKind::Clock, source: 0, text };
    effects.push(ManagerEffect::Log(line));
}

#[cfg(test)]
mod tests {
    use super::majority_offset;

    #[test]
    fn only_a_majority_of_the_members_moves_the_time() {
        assert_eq!(majority_offset(vec![0, 9000, 0], 3), 0);
        assert_eq!(majority_offset(vec![0, 9000, 7000], 3), 7000);
        assert_eq!(majority_offset(vec![-9000, -7000], 3), -7000);
        assert_eq!(majority_offset(vec![-9000, 7000], 2), 0);
        assert_eq!(majority_offset(vec![9000, 9000], 4), 0);
        assert_eq!(majority_offset(vec![9000], 1), 9000);
    }
}
