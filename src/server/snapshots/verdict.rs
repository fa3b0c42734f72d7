//! Decides whether a node may start although part of its stored data could not be loaded.
//!
//! A node is *durable* if it has a write-ahead log or its eviction policy protects items. The node
//! refuses to start if another release wrote the data, if it is a cluster node and the data is a
//! standalone node's, if it is durable and its limits were lowered, if it is durable and standalone and
//! a file is damaged, or if it is standalone and protected items do not fit. Otherwise the node
//! preserves the files for the operator and continues. `--allow-partial-load` overrides these refusals;
//! `--snapshot-strict` refuses in more cases.

use crate::server::stored_data::{OVERRIDE, standalone_data};
use ringlane_config::Config;
use ringlane_metrics::stats::persistence::LoadTally;
use ringlane_sys::log_directory::has_log;
use ringlane_sys::snapshot_directory::DataLimits;

/// Why stored data was not loaded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Cause {
    /// Another release wrote it.
    Format,
    /// A file is damaged or missing.
    Damage,
    /// A snapshot is too old, or is damaged while the log holds all its changes.
    Skipped,
    /// The limits are lower than those with which it was written.
    LowerLimits,
    /// The data did not fit, although the limits are not known to be lower.
    NoSpace,
    /// A standalone node, an import or a merge wrote it with these limits, and this is a cluster node.
    Standalone(Option<DataLimits>),
    /// The node is expected to run without it.
    Unwanted,
}

/// Stored data that was not loaded.
#[derive(Debug)]
pub(super) struct Omission {
    pub(super) cause: Cause,
    /// Names the files and the problem.
    pub(super) text: String,
}

impl Omission {
    /// The items that did not fit, given the limits with which they were `written`.
    pub(super) fn of_capacity(
        config: &Config,
        written: Option<DataLimits>,
        snapshot: LoadTally,
        log: LoadTally,
    ) -> Option<Self> {
        let left_out = snapshot.left_out + log.left_out;
        let count = left_out + snapshot.evicted + log.evicted;
        // A full cache evicts during every replay, and then skips changes of the evicted items.
        let is_eviction =
            left_out == 0 || snapshot.left_out == 0 && config.eviction.evicts_any_key();
        let mut text = format!(
            "{count} stored items or changes exceed --memory, --max-item-size or --databases"
        );
        let cause = match written {
            _ if count == 0 => return None,
            Some(written) if written.max_each(limits(config)) != limits(config) => {
                let DataLimits { memory_bytes, item_bytes, databases } = written;
                let mebibytes = memory_bytes.div_ceil(1 << 20);
                text += &format!(
                    ", which were {mebibytes}MiB, {item_bytes} and {databases} when the data was written"
                );
                Cause::LowerLimits
            }
            Some(_) if is_eviction => return None,
            None if left_out == 0 => Cause::Unwanted,
            _ => Cause::NoSpace,
        };
        Some(Self { cause, text })
    }

    /// Checks that the node may start without the data.
    ///
    /// # Errors
    /// A sentence that says what to do.
    pub(super) fn check(&self, config: &Config) -> Result<(), String> {
        self.check_as(config.cluster.is_none(), config)
    }

    /// Like [`Self::check`], given whether this node `is_alone` in having the data.
    pub(super) fn check_as(&self, is_alone: bool, config: &Config) -> Result<(), String> {
        let protects_items = !config.eviction.evicts_any_key();
        let is_durable = protects_items || config.journal.is_some();
        let distribution;
        let (refuses, remedy) = match self.cause {
            Cause::Format => (true, "run the release that wrote it"),
            Cause::Damage => (is_durable && is_alone, "restore a backup"),
            Cause::Skipped => (false, "move that snapshot elsewhere"),
            Cause::LowerLimits => (is_durable, "raise that limit"),
            Cause::NoSpace => (protects_items && is_alone, "raise that limit"),
            Cause::Standalone(written) => {
                let needed = written.unwrap_or_default().max_each(limits(config));
                distribution = standalone_data::remedy(config, &loading_flags(config), needed);
                (true, distribution.as_str())
            }
            Cause::Unwanted => return Ok(()),
        };
        if config.snapshots.as_ref().is_some_and(|it| it.is_strict) {
            Err(format!("{}: {remedy}, or start without --snapshot-strict", self.text))
        } else if refuses && !config.allows_partial_load {
            Err(format!("{}: {remedy}, {OVERRIDE}", self.text))
        } else {
            Ok(())
        }
    }
}

/// The flags with which a standalone node loads all files of `config`, or else refuses to start.
fn loading_flags(config: &Config) -> String {
    let home = config.snapshots.as_ref().map(|it| &it.directory);
    let log = config.journal.iter().map(|it| &it.directory).chain(home).find(|it| has_log(it));
    let mut flags = String::from(" --eviction none");
    flags.extend(home.map(|it| standalone_data::flag("--snapshot-dir", it)));
    flags.extend(log.map(|it| standalone_data::flag("--log-dir", it)));
    flags
}

/// The limits in `config` that decide what fits.
pub(super) fn limits(config: &Config) -> DataLimits {
    DataLimits {
        memory_bytes: config.memory_bytes,
        item_bytes: config.value_bytes_max().into(),
        databases: config.databases.into(),
    }
}
