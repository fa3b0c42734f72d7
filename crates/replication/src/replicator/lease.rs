//! A follower's side of the leader's lease, under which reads need no round trip.
//!
//! A leader whose entry or round is confirmed has the lease from the time at which it sent that. Each
//! replica that has received it follows no other leader for a quarter longer. Every later term needs
//! one of those replicas. The times are monotonic, so only the rates of the clocks matter.

use std::time::Duration;

use crate::protocol::Body;
use ringlane_cluster_types::term::NodeId;

/// The lease that this node may have granted.
#[derive(Clone, Copy, Debug)]
pub(crate) struct GrantedLease {
    length: Duration,
    /// `None` after a start: an earlier process may have granted it to any node.
    holder: Option<NodeId>,
    until: Duration,
    /// Another leader waits for its end, so it must not be extended.
    is_contested: bool,
}

impl GrantedLease {
    /// The state of a process that starts at `uptime`, whose leaders have leases of this `length`.
    pub(crate) fn new(length: Duration, uptime: Duration) -> Self {
        let length = length + length / 4;
        Self { length, holder: None, until: uptime + length, is_contested: true }
    }

    /// The lease for the keys of two groups together.
    pub(crate) fn and(self, other: Self, uptime: Duration) -> Self {
        let (earlier, later) = if self.until < other.until { (self, other) } else { (other, self) };
        let holder =
            later.holder.filter(|it| earlier.until <= uptime || earlier.holder == Some(*it));
        Self { holder, ..later }
    }

    /// Records a message of the current term, before the replica replies to it.
    pub(crate) fn on_message(&mut self, from: NodeId, body: &Body<'_>, uptime: Duration) {
        if matches!(body, Body::Confirm(_) | Body::Entry { .. } | Body::Accept { .. }) {
            self.holder = Some(from);
            self.until = uptime + self.length;
        }
    }

    /// Whether the replica may follow a later term of `leader` now. If not, it has to [wait](Self::wait).
    pub(crate) fn admits(&mut self, leader: NodeId, uptime: Duration) -> bool {
        self.is_contested |= self.holder != Some(leader);
        self.wait(uptime).is_none()
    }

    pub(crate) fn is_contested(&self) -> bool {
        self.is_contested
    }

    /// How long the replica must get no message and no term.
    pub(crate) fn wait(&mut self, uptime: Duration) -> Option<Duration> {
        self.is_contested &= uptime < self.until;
        self.is_contested.then(|| self.until - uptime)
    }
}
