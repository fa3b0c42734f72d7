//! `ringlane snapshot verify`: reads snapshots in full, and counts their keys.

use std::collections::{HashMap, HashSet};
use std::fmt;
use std::path::Path;

use crate::transfer::{libraries, wall_time};
use ringlane_replication::checkpoint::Checkpoint;
use ringlane_snapshot::{
    LoadSelection, LoadVerdict, SavedRecord, SnapshotManifest, SnapshotOrigin,
};
use ringlane_sys::log_directory::has_log_beyond;
use ringlane_sys::snapshot_directory::{Generation, INCOMPLETE, NO_LIBRARIES, OUTDATED};
use ringlane_types::backing::is_condition;
use ringlane_types::key::{Database, KeyBuf, is_intent};
use ringlane_types::time::{Deadline, Instant};

/// The keys of a snapshot.
#[derive(Default)]
pub(super) struct KeyCount {
    /// Those that a node would load now.
    alive: u64,
    expired: u64,
}

impl KeyCount {
    fn add(&mut self, deadline: Deadline, now: Instant) {
        match deadline {
            // A cluster's tombstone.
            Deadline::PAST => {}
            _ if deadline.is_past(now) => self.expired += 1,
            _ => self.alive += 1,
        }
    }
}

impl fmt::Display for KeyCount {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.alive, if self.alive == 1 { "key" } else { "keys" })?;
        if self.expired > 0 {
            write!(f, ", not counting {} expired", self.expired)?;
        }
        Ok(())
    }
}

/// Runs the command, and returns its output.
pub(super) fn verify(all: &[Generation]) -> Result<String, String> {
    let check = |generation: &Generation| {
        let keys = count_keys(generation)?;
        match outdated_warning(generation) {
            Some(warning) => Err(format!("{warning}; it is undamaged, and has {keys}")),
            None => Ok(format!("{} is sound: {keys}", generation.path.display())),
        }
    };
    let outcomes: Vec<Result<String, String>> = all.iter().map(check).collect();
    let is_sound = outcomes.iter().all(Result::is_ok);
    let mut lines = Vec::from_iter(outcomes.into_iter().map(|it| it.unwrap_or_else(|fault| fault)));
    lines.extend(all.last().and_then(log_warning));
    if is_sound { Ok(lines.join("\n") + "\n") } else { Err(lines.join("\nringlane: ")) }
}

/// The snapshot's directory, if the write-ahead log there may have later changes.
pub(super) fn later_log<'g>(
    generation: &'g Generation,
    manifest: &SnapshotManifest,
) -> Option<&'g Path> {
    let home = generation.path.parent()?;
    let home = if home.as_os_str().is_empty() { Path::new(".") } else { home };
    has_log_beyond(home, manifest.id).then_some(home)
}

/// The warning for a snapshot that has a [`later_log`].
pub(super) fn log_warning(generation: &Generation) -> Option<String> {
    let home = later_log(generation, &generation.manifest().ok()?)?.display();
    let path = generation.path.display();
    Some(format!("warning: the write-ahead log in {home} may have writes that {path} lacks"))
}

/// The warning for the snapshot of a node that was not up to date with a leader.
pub(super) fn outdated_warning(generation: &Generation) -> Option<String> {
    let path = generation.path.display();
    let is_outdated = generation.path.join(OUTDATED).exists();
    is_outdated.then(|| {
        format!("{path} may lack writes, because its node was not up to date with a leader")
    })
}

/// Fails for the snapshot of a node that had only some of its groups.
pub(super) fn require_all_groups(generation: &Generation) -> Result<(), String> {
    if !generation.path.join(INCOMPLETE).exists() {
        return Ok(());
    }
    Err(format!(
        "{} is incomplete, because its node was stopped while it copied keys: use an earlier \
         snapshot, or merge it with those of the other nodes",
        generation.path.display()
    ))
}

/// Fails if the file of the function libraries is damaged, or if the snapshot had one and has lost it.
fn check_libraries(generation: &Generation, manifest: &SnapshotManifest) -> Result<(), String> {
    let is_earlier = ["0.1.", "0.2.", "0.3."].iter().any(|it| manifest.release.starts_with(it));
    let may_lack = is_earlier
        || manifest.origin == SnapshotOrigin::default()
        || generation.path.join(NO_LIBRARIES).exists();
    let file = libraries::file(&generation.path);
    if !may_lack && !file.exists() {
        return Err(format!(
            "{} is missing: copy the snapshot again, or rescue its keys with `ringlane snapshot merge`",
            file.display()
        ));
    }
    libraries::read(&generation.path).map(drop)
}

/// Fails for the snapshot of a node that had no copy of its cluster's keys.
pub(super) fn require_copy(
    generation: &Generation,
    manifest: &SnapshotManifest,
) -> Result<(), String> {
    match Checkpoint::decode(&manifest.files[0].summary.recovery_metadata) {
        Some(checkpoint) if !checkpoint.has_keys() => Err(format!(
            "{} is no backup, because its node was a spare or had yet to copy the keys: use a \
             snapshot of a replica",
            generation.path.display()
        )),
        _ => Ok(()),
    }
}

/// Reads a snapshot in full.
///
/// # Errors
/// A sentence that says why it is no backup.
pub(super) fn count_keys(generation: &Generation) -> Result<KeyCount, String> {
    let manifest = generation.manifest()?;
    require_copy(generation, &manifest)?;
    require_all_groups(generation)?;
    check_libraries(generation, &manifest)?;
    let now = wall_time();
    let selection = LoadSelection::new(&manifest, u64::MAX, Database::COUNT_MAX as u8, now);
    let is_of_member = !manifest.origin.node.is_empty();
    // Only the keys with a deletion are held in memory. A second pass finds their last records.
    let mut deleted = HashSet::<KeyBuf>::new();
    loop {
        let known = deleted.len();
        let mut count = KeyCount::default();
        let mut rewritten = HashMap::new();
        for core in 0..manifest.files.len() {
            let visit = |number, record: SavedRecord<'_>| match record.item {
                _ if matches!(selection.judge(core, number, &record), LoadVerdict::Void) => {}
                _ if is_of_member && is_intent(record.key.bytes) => {}
                None => {
                    rewritten.remove(&KeyBuf::from(record.key));
                    deleted.insert(record.key.into());
                }
                Some(item) if !item.is_last || is_condition(item.value_type, item.marks) => {}
                Some(item) if known > 0 && deleted.contains(&KeyBuf::from(record.key)) => {
                    rewritten.insert(KeyBuf::from(record.key), item.deadline);
                }
                Some(item) => count.add(item.deadline, now),
            };
            generation.read(&manifest, core, |_| true, visit)?;
        }
        if deleted.len() == known {
            rewritten.into_values().for_each(|deadline| count.add(deadline, now));
            return Ok(count);
        }
    }
}
