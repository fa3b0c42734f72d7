//! `ringlane snapshot merge`: combines the items and functions of several snapshots into one snapshot.

use std::path::Path;

use super::sources::Sources;
use crate::transfer::{libraries, wall_time};
use ringlane_sys::snapshot_builder::SnapshotBuilder;
use ringlane_sys::snapshot_directory::Generation;

/// Writes the items of `sources` as the newest snapshot in `directory`.
pub(super) fn merge(directory: &Path, sources: Vec<Generation>) -> Result<String, String> {
    let (count, sources) = (sources.len(), Sources::open(sources)?);
    // Before the builder locks a directory, which may be that of a source.
    let gaps = sources.gaps();
    let (mut builder, now) = (SnapshotBuilder::new(directory)?, wall_time());
    let mut warnings = sources.visit_newest(now, |record| builder.put(record))?;
    warnings.extend(gaps.iter().map(|gap| format!("warning: {gap}\n")));
    let finish = || builder.finish(sources.begun(now), now);
    let (path, items) = libraries::add_with(directory, sources.libraries()?, finish)?;
    Ok(format!("merged {items} items of {count} snapshots into {}\n{warnings}", path.display()))
}
