//! `ringlane snapshot merge`: combines the items of several snapshots into one snapshot.

use std::path::Path;

use crate::transfer::wall_time;
use ringlane_snapshot::{
    LoadSelection, LoadVerdict, MergeChoice, RecordPlace, SavedRecord, SnapshotManifest,
};
use ringlane_sys::snapshot_builder::SnapshotBuilder;
use ringlane_sys::snapshot_directory::Generation;
use ringlane_types::key::Database;
use ringlane_types::time::Instant;

/// Snapshots with their manifests, oldest first.
pub(super) struct Sources(Vec<(Generation, SnapshotManifest)>);

/// Writes the items of `sources` as the newest snapshot in `directory`.
pub(super) fn merge(directory: &Path, sources: Vec<Generation>) -> Result<String, String> {
    let sources = Sources::open(sources)?;
    let (mut builder, now) = (SnapshotBuilder::new(directory)?, wall_time());
    sources.visit_newest(now, |record| builder.put(record))?;
    let (path, items) = builder.finish(sources.begun(now), now)?;
    Ok(format!("merged {items} items of {} snapshots into {}\n", sources.0.len(), path.display()))
}

impl Sources {
    pub(super) fn open(generations: Vec<Generation>) -> Result<Self, String> {
        let with_manifest = |it: Generation| it.manifest().map(|manifest| (it, manifest));
        let mut all = generations.into_iter().map(with_manifest).collect::<Result<Vec<_>, _>>()?;
        all.sort_by_key(|(_, manifest)| manifest.ended);
        Ok(Self(all))
    }

    /// When the first of them was begun.
    pub(super) fn begun(&self, now: Instant) -> Instant {
        self.0.iter().map(|(_, manifest)| manifest.begun).min().unwrap_or(now)
    }

    /// Visits the records of the newest version of each key that has not expired.
    pub(super) fn visit_newest(
        &self,
        now: Instant,
        mut visit: impl FnMut(&SavedRecord<'_>) -> Result<(), String>,
    ) -> Result<(), String> {
        let mut choice = MergeChoice::new(self.0.iter().all(|(_, it)| !it.origin.node.is_empty()));
        read_all(&self.0, now, |place, record| {
            choice.record(place, record);
            Ok(())
        })?;
        read_all(&self.0, now, |place, record| match choice.keeps(place, record, now) {
            true => visit(record),
            false => Ok(()),
        })
    }
}

/// Shows the records that a node would load, in the databases where clients would find them.
fn read_all(
    sources: &[(Generation, SnapshotManifest)],
    now: Instant,
    mut render: impl FnMut(RecordPlace, &SavedRecord<'_>) -> Result<(), String>,
) -> Result<(), String> {
    for (from, (generation, manifest)) in sources.iter().enumerate() {
        let selection = LoadSelection::new(manifest, u64::MAX, Database::COUNT_MAX as u8, now);
        let flush_due = manifest.files[0].summary.flush_due;
        for file in 0..manifest.files.len() {
            let mut outcome = Ok(());
            let take = |number, mut record: SavedRecord<'_>| {
                if let LoadVerdict::Take(database) = selection.judge(file, number, &record)
                    && outcome.is_ok()
                {
                    record.key.database = database;
                    // A flush that is still to come concerns only the items of its own node.
                    if let Some(item) = &mut record.item {
                        item.deadline = item.deadline.min(flush_due[database.index()]);
                    }
                    outcome = render((from, number), &record);
                }
            };
            generation.read(manifest, file, |_| true, take)?;
            outcome?;
        }
    }
    Ok(())
}
