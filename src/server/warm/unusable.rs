//! Decides what happens when a warm restart cannot take over all of the previous process's memory
//! file: the node discards the file, preserves it for the operator, or refuses to start.
//!
//! A preserved file occupies RAM, so the node preserves it only with `--allow-partial-load`.
//! Otherwise the node refuses to start, unless the items are also on disk, or they are stale and
//! the eviction policy may evict any key.

use super::holder::Holder;
use super::marks;
use crate::server::stored_data::{self, OVERRIDE, standalone_data};
use ringlane_config::{Config, MemoryPlace};
use ringlane_snapshot::{MemoryHeader, MemoryRefusal, MemoryTerms, RunMark};
use ringlane_sys::log_directory::has_log;
use ringlane_sys::mapping::MappedFile;
use ringlane_sys::snapshot_directory::DataLimits;

/// Whether a snapshot or the log holds the items of the process `mark`. If the memory's header is
/// unreadable, the last process that used those directories is assumed.
pub(super) fn is_on_disk(config: &Config, mark: Option<RunMark>) -> bool {
    let Some(last) = marks::read(config).pop() else { return false };
    let mark = mark.unwrap_or(last);
    let is_logged = config.journal.as_ref().is_some_and(|it| has_log(&it.directory));
    marks::has_final_snapshot(config, mark) || is_logged && last == mark
}

/// What the operator can do about `refusal`; `None` if the memory may be discarded.
pub(super) fn remedy(config: &Config, refusal: &MemoryRefusal) -> Option<&'static str> {
    Some(match refusal {
        MemoryRefusal::Unfinished => return None,
        MemoryRefusal::Overtaken | MemoryRefusal::TooOld(_) if config.eviction.evicts_any_key() => {
            return None;
        }
        MemoryRefusal::Overtaken => "check --snapshot-dir and --log-dir",
        MemoryRefusal::TooOld(_) => "raise that limit",
        MemoryRefusal::Damaged => "restore a backup",
        MemoryRefusal::OtherFormat(_) => "run the release that wrote it",
        MemoryRefusal::OtherNode => "restore the previous --node-id and cluster settings",
        MemoryRefusal::OtherTerms => "restore the previous settings and check the clock",
        MemoryRefusal::NotLevelWithLog => {
            "start and stop the node once with --snapshot-dir and without --log-dir"
        }
    })
}

/// The remedy if this is a cluster node, and the memory with `header` is that of a standalone node.
pub(super) fn distribution(config: &Config, header: &MemoryHeader) -> Option<String> {
    let MemoryTerms { cores, memory_bytes, item_bytes_max, databases, .. } = header.terms;
    let warm = config.warm.as_ref().filter(|_| config.cluster.is_some());
    let MemoryPlace::Directory(path) = &warm.filter(|_| header.terms.node_id.is_empty())?.place
    else {
        return Some(
            "to distribute it, start the service with its former settings, start the cluster \
             beside it, and run `ringlane warm --peer SERVICE --address NODE` with their addresses"
                .into(),
        );
    };
    let mut flags = format!(" --cores {cores}{}", standalone_data::flag("--memory-dir", path));
    // The file may be the only copy, and must not be discarded for its age.
    flags += " --memory-max-age 3650d";
    // A cache does without that policy, which discards all shards if a crash has damaged one.
    if !config.eviction.evicts_any_key() {
        flags += " --eviction none";
    }
    // The function libraries are in the snapshot directory, if the standalone node has had one.
    if let Some(snapshots) = &config.snapshots
        && marks::read(config).contains(&header.mark)
    {
        flags += &standalone_data::flag("--snapshot-dir", &snapshots.directory);
    }
    let limits = DataLimits {
        memory_bytes: memory_bytes * u64::from(cores),
        item_bytes: item_bytes_max.into(),
        databases: databases.into(),
    };
    Some(standalone_data::remedy(config, &flags, limits))
}

/// Whether a conversion from `old` to `new` may lose items other than by ordinary eviction.
pub(super) fn may_not_fit(config: &Config, old: &MemoryTerms, new: &MemoryTerms) -> bool {
    // Each core's share is rounded down.
    let mebibytes = |it: &MemoryTerms| (it.memory_bytes * u64::from(it.cores)).div_ceil(1 << 20);
    mebibytes(new) < mebibytes(old)
        || new.item_bytes_max < old.item_bytes_max
        || new.databases < old.databases
        || !config.eviction.evicts_any_key()
}

/// Continues without the old memory: empties its `file`, or sets it aside if there is a `remedy`.
///
/// # Errors
/// A sentence that says why the node does not start.
pub(super) fn give_up(
    config: &Config,
    holder: &Holder,
    file: MappedFile,
    problem: &str,
    remedy: Option<&str>,
) -> Result<(), String> {
    if let Some(remedy) = remedy {
        return set_aside(config, holder, problem, remedy);
    }
    log::warn!(kind = "memory"; "{} {problem}: skipping the warm restart", holder.name());
    file.discard();
    Ok(())
}

/// Sets the old memory aside, if that is allowed and possible. `problem` follows its name.
///
/// # Errors
/// A sentence that says why the node does not start.
pub(super) fn set_aside(
    config: &Config,
    holder: &Holder,
    problem: &str,
    remedy: &str,
) -> Result<(), String> {
    let reason = format!("{} {problem}", holder.name());
    let Holder::Directory { file, .. } = holder else {
        return Err(format!("{reason}: {remedy}, or stop the service to discard that memory"));
    };
    let capacity = holder.free_bytes().map(|free| free + holder.unpublished_bytes());
    if capacity.is_some_and(|capacity| capacity < super::needed_bytes(config)) {
        return Err(format!("{reason}: {remedy}, or move or remove that file"));
    }
    if !config.allows_partial_load {
        return Err(format!("{reason}: {remedy}, remove that file, {OVERRIDE}"));
    }
    let directory = file.parent().expect("the file is in --memory-dir");
    stored_data::preserve(directory, std::slice::from_ref(file), None, &reason)
}
