//! Decides whether a node runs the replicated log.

use ringlane_config::Config;

/// Makes a node run the replicated log, for tests and benchmarks. All nodes of a cluster need it.
pub(super) const LOG_VARIABLE: &str = "RINGLANE_TEST_REPLICATED_LOG";

/// Why such a node refuses to start with other data.
pub(super) const FOREIGN_DATA: &str = "the stored data was not written by the replicated log: move it \
    away, and the node copies its keys from the leader";

/// Whether the cluster is strict, and the environment asks for the log.
pub(super) fn runs_log(config: &Config) -> bool {
    config.cluster.as_ref().is_some_and(|it| it.replication.is_strict())
        && std::env::var_os(LOG_VARIABLE).is_some()
}
