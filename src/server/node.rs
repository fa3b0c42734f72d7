//! The state that all threads of a node share: the cores' common state, plus the wake-up eventfds,
//! the TLS certificates and the status of the stored data.

use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::AtomicU16;

use super::linux::Linux;
use super::scripts;
use super::stored_data::StoredData;
use super::stored_data::live_limits::LiveLimits;
use super::stored_data::recovered::Recovered;
use super::threads::consolidation::Consolidation;
use ringlane_cluster_types::link;
use ringlane_cluster_types::mode::Mode;
use ringlane_config::{Config, NodeConfig, ShardLayout};
use ringlane_core::{NodeParts, SharedNode};
use ringlane_engine::Engine;
use ringlane_io::layer::LayerAcceptor;
use ringlane_journal::JournalReplay;
use ringlane_metrics::stats::ProcessStats;
use ringlane_replication::checkpoint::Checkpoint;
use ringlane_replication::shared::LogLimits;
use ringlane_sys::doorbell::Doorbell;
use ringlane_sys::host::HostFacts;
use ringlane_tls::Tls;

/// The value 0 keeps a debug build without groups, so that tests can form a cluster that is not migrated.
const GROUPS_VARIABLE: &str = "RINGLANE_TEST_GROUPS";
const BACKLOG_BYTES_MIN: u64 = 4 << 20;

/// Whether the node runs the replicated log, at once or after a migration.
pub(super) fn may_run_log(config: &Config) -> bool {
    let keeps_coordinators =
        cfg!(debug_assertions) && std::env::var_os(GROUPS_VARIABLE).is_some_and(|it| it == "0");
    match config.mode() {
        Mode::Store => true,
        Mode::ShardedStore => !keeps_coordinators,
        Mode::Single | Mode::Cache | Mode::Legacy => false,
    }
}

/// The backlog always fills up, so it gets at most a quarter of the memory that the items leave on the `host`.
fn log_limits(config: &Config, host: &HostFacts) -> LogLimits {
    let mut limits = LogLimits::of(config);
    let spare_bytes = host.memory_bytes.saturating_sub(config.memory_bytes);
    let backlog_bytes = &mut limits.replica.backlog_bytes_max;
    *backlog_bytes = (spare_bytes / 4).max(BACKLOG_BYTES_MIN).min(*backlog_bytes);
    limits
}

/// A node's shared state.
pub struct Node {
    /// The part that the cores use.
    pub(super) state: Arc<SharedNode>,
    /// One doorbell per core's home thread, followed by the control executor's.
    pub doorbells: Arc<[Doorbell]>,
    /// The certificates, if any port is encrypted.
    pub tls: Option<Arc<Tls>>,
    /// In a cluster, the recovery metadata of the loaded data.
    pub(super) recovered: Recovered,
    /// The databases in which each core may have keys from the disk.
    pub(super) loaded_databases: Box<[AtomicU16]>,
    /// The stored data that the node could not use.
    pub(super) stored: StoredData,
    pub(super) live_limits: LiveLimits,
    pub(super) log_sync: scripts::LogSync,
    /// Chooses the number of threads, if the cores may share threads.
    pub(super) consolidation: Option<Consolidation>,
}

impl Node {
    /// The shared state of a node that is about to start.
    pub fn new(
        config: NodeConfig,
        doorbells: Arc<[Doorbell]>,
        tls: Option<Tls>,
        other_files: u64,
        layout: ShardLayout,
    ) -> Self {
        let host = Linux::host(doorbells.clone());
        let tls = tls.map(Arc::new);
        let layers = tls.clone().map(|tls| tls as Arc<dyn LayerAcceptor>);
        // The unit tests run nodes without certificates, where the scrambler replaces TLS.
        #[cfg(test)]
        let layers = layers.or_else(|| Some(Arc::new(super::layer_tests::Scramblers)));
        let scripts = scripts::of(&config, host.system_time().as_micros() as u64);
        let replicated_log =
            may_run_log(&config).then(|| log_limits(&config, &HostFacts::gather()));
        let parts = NodeParts { host, layers, scripts, other_files, layout, replicated_log };
        let state = SharedNode::new(config, parts);
        scripts::load(&state);
        state.backups.state().is_enabled = true;
        let (recovered, stored, log_sync) = Default::default();
        let consolidation = Consolidation::of(&state.config);
        let loaded_databases = state.config.cpus.iter().map(|_| AtomicU16::new(0)).collect();
        Self {
            state: Arc::new(state),
            doorbells,
            tls,
            recovered,
            loaded_databases,
            stored,
            live_limits: LiveLimits::default(),
            log_sync,
            consolidation,
        }
    }

    /// Gives the replicator and the cluster manager the checkpoint of the loaded keys.
    pub(super) fn restore_replica(&self, checkpoint: Checkpoint, replay: JournalReplay) {
        self.recovered.set_checkpoint(checkpoint.metadata.clone());
        self.running_log().expect("the node runs the log").restore(checkpoint, replay);
    }

    /// Whether this replica of the log is copying its keys, so that no snapshot can hold them.
    pub(super) fn is_copying(&self) -> bool {
        self.running_log().is_some_and(|log| log.status().is_copying)
    }

    /// Records that a core has loaded all its data. After the last core the node may join its cluster.
    pub(super) fn end_loading(&self, engine: &mut Engine) {
        if engine.shard().has_unbacked_conditions() {
            log::warn!(kind = "start";
                "the stored data has writes for a database whose keys --backed no longer names: they \
                 are ordinary keys now, and may never reach it"
            );
        }
        if self.config.cluster.is_some() {
            match self.running_log() {
                Some(_) => self.recovered.record_core_done(),
                None => self.recovered.finish(engine, self.clock.now()),
            }
            self.wake_control();
        }
        if let Some(consolidation) = &self.consolidation {
            consolidation.record_loaded(engine.config().core as usize, self);
        }
    }

    /// The release whose formats snapshots and the log get. Until a cluster's upgrade is finalized, that is the
    /// previous one, and the requests that need later formats are refused.
    pub(super) fn formats(&self) -> Formats {
        let agreed = self.members().and_then(|view| view.link_version);
        match self.recovered.link_version(agreed) {
            _ if self.config.cluster.is_none() => Formats::Current,
            link::MODULES_VERSION.. => Formats::Current,
            _ if self.running_log().is_some() => Formats::ReplicatedLog,
            link::VERSION.. => Formats::Quorums,
            _ => Formats::First,
        }
    }

    /// The statistics of the process, including those that need disk access, for which no core may wait.
    pub(super) fn process_stats(&self) -> ProcessStats {
        let set_aside_bytes = self.stored.sets().iter().map(|set| set.bytes).sum();
        ProcessStats { set_aside_bytes, ..self.host.process_stats() }
    }

    /// The doorbell of the control executor.
    pub fn control_bell(&self) -> &Doorbell {
        self.doorbells.last().expect("one for each executor")
    }
}

/// The formats that all nodes of a cluster can read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Formats {
    /// Those of 0.1.0.
    First,
    /// Those of a cache in 0.2.0 and 0.3.0.
    Quorums,
    /// Those of a store or sharded store in 0.3.0.
    ReplicatedLog,
    Current,
}

impl Deref for Node {
    type Target = SharedNode;

    fn deref(&self) -> &SharedNode {
        &self.state
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_backlog_fits_beside_the_items() {
        let config = Config { memory_bytes: 896 << 20, ..Config::default() };
        let backlogs = [896, 1024, 2048].map(|mebibytes: u64| {
            let host = HostFacts { memory_bytes: mebibytes << 20, ..HostFacts::gather() };
            log_limits(&config, &host).replica.backlog_bytes_max >> 20
        });
        assert_eq!(backlogs, [4, 32, 112]);
    }
}
