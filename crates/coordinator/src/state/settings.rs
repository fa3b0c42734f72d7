//! The settings in effect on a core, and the mode that follows from them.

use std::ops::Deref;
use std::time::Duration;

use ringlane_cluster::roster::Roster;
use ringlane_cluster_types::mode::Mode;
use ringlane_cluster_types::quorum::Replication;
use ringlane_cluster_types::settings::CoordinatorSettings;

/// The longest lease on a hot key of a group. With its margins, it fits into half of the leader's own lease.
const GROUP_LEASE_MAX: Duration = Duration::from_millis(14);

/// The configured settings, as changed by the roster and the operator since.
#[derive(Clone, Debug)]
pub(crate) struct Settings {
    pub values: CoordinatorSettings,
    /// `Cache`, `ShardedStore` or `Legacy`. It changes at most once, from `Legacy` to `ShardedStore`.
    mode: Mode,
    configured: Replication,
}

impl Settings {
    pub(crate) fn new(values: CoordinatorSettings) -> Self {
        Self { mode: Mode::of_quorums(values.replication), configured: values.replication, values }
    }

    #[inline]
    pub(crate) fn mode(&self) -> Mode {
        self.mode
    }

    /// The copies and quorums that clients get, whatever copies the keys.
    #[inline]
    pub(crate) fn quorums(&self) -> Replication {
        self.values.replication
    }

    /// The copies that the coordinator makes itself. Where the log copies the keys, that is one: the leader's.
    #[inline]
    pub(crate) fn copies(&self) -> Replication {
        if self.mode.runs_log() { Replication::default() } else { self.quorums() }
    }

    /// Applies the quorums of a new roster.
    pub(crate) fn agree_on(&mut self, roster: &Roster) {
        self.values.replication = roster.replication(self.configured);
    }

    /// Leaves the keys to the replicated log for good.
    pub(crate) fn adopt_groups(&mut self) {
        self.mode = Mode::ShardedStore;
        self.values.leases.duration = self.leases.duration.min(GROUP_LEASE_MAX);
    }
}

impl Deref for Settings {
    type Target = CoordinatorSettings;

    #[inline]
    fn deref(&self) -> &CoordinatorSettings {
        &self.values
    }
}
