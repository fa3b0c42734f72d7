//! Reads several snapshots as one set of keys, for a merge or an export, and finds the reasons for which
//! that set may differ from what their nodes have served.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{File, TryLockError};
use std::path::Path;
use std::time;

use super::verifying::{later_log, outdated_warning, require_all_groups, require_copy};
use crate::transfer::{REPORT_EVERY, libraries};
use ringlane_cluster_types::flushed::Flushed;
use ringlane_cluster_types::link::VERSION_MIN;
use ringlane_cluster_types::recovery_metadata::{CHECKPOINT_SIGNATURE, RecoveryMetadata};
use ringlane_replication::checkpoint::Checkpoint;
use ringlane_snapshot::{
    LoadSelection, LoadVerdict, MergeChoice, SavedItem, SavedRecord, SnapshotManifest,
    SnapshotOrigin,
};
use ringlane_sys::snapshot_directory::Generation;
use ringlane_types::key::{Database, is_intent};
use ringlane_types::time::Instant;
use ringlane_types::wire::Reader;

/// Snapshots, oldest first.
pub(super) struct Sources(Vec<Source>);

struct Source {
    generation: Generation,
    manifest: SnapshotManifest,
    /// `Some` for a member of a cluster that spreads its keys.
    metadata: Option<RecoveryMetadata>,
    /// `Some` if that cluster runs several groups.
    checkpoint: Option<Checkpoint>,
}

/// Reports on standard error how far the two passes over the snapshots are.
struct Progress {
    items: u64,
    /// The items of both passes so far.
    read: u64,
    reported: time::Instant,
}

impl Progress {
    fn count(&mut self, record: &SavedRecord<'_>) {
        self.read += u64::from(record.item.is_some_and(|item| item.is_last));
        if self.reported.elapsed() >= REPORT_EVERY {
            eprintln!("{} % of {} items", (self.read * 50 / self.items.max(1)).min(99), self.items);
            self.reported = time::Instant::now();
        }
    }
}

impl Sources {
    pub(super) fn open(generations: Vec<Generation>) -> Result<Self, String> {
        let mut all = generations.into_iter().map(Source::open).collect::<Result<Vec<_>, _>>()?;
        // The snapshots of all nodes include those of the spares.
        let copies = all.iter().map(|it| require_copy(&it.generation, &it.manifest));
        copies.reduce(Result::or).transpose()?;
        all.sort_by_key(|source| source.manifest.ended);
        Ok(Self(all))
    }

    /// When the first of them was begun.
    pub(super) fn begun(&self, now: Instant) -> Instant {
        self.0.iter().map(|source| source.manifest.begun).min().unwrap_or(now)
    }

    /// The newest code of each function library, by its name.
    pub(super) fn libraries(&self) -> Result<BTreeMap<String, Vec<u8>>, String> {
        let mut all = BTreeMap::new();
        for source in &self.0 {
            all.extend(source.libraries()?);
        }
        Ok(all)
    }

    /// Visits the records of the newest version of each key that has not expired. Returns a line for
    /// each warning, apart from the [`Self::gaps`].
    pub(super) fn visit_newest(
        &self,
        now: Instant,
        mut visit: impl FnMut(&SavedRecord<'_>) -> Result<(), String>,
    ) -> Result<String, String> {
        let items = self.0.iter().map(|it| it.manifest.total(|file| file.summary.items));
        let items = items.fold(0, u64::saturating_add);
        let mut progress = Progress { items, read: 0, reported: time::Instant::now() };
        let are_members = self.0.iter().all(|source| !source.manifest.origin.node.is_empty());
        let (mut choice, mut has_intents) = (MergeChoice::new(are_members), false);
        for (from, source) in self.0.iter().enumerate() {
            let mut flushed = Flushed::NOTHING;
            self.cluster_of(source).for_each(|member| _ = flushed.add(&member.flushed));
            let checkpoints = self.0.iter().flat_map(|it| &it.checkpoint);
            let superseded =
                source.checkpoint.as_ref().and_then(|it| it.superseded_by(checkpoints));
            source.read(now, &mut progress, |number, record| {
                let versions = 1..=flushed.upto(record.key.database).0;
                let is_flushed = |item: SavedItem| versions.contains(&item.version);
                if source.metadata.is_some() && is_intent(record.key.bytes) {
                    has_intents |= record.item.is_some();
                } else if !record.item.is_some_and(is_flushed)
                    && superseded.as_ref().is_none_or(|it| !it.contains(record.key))
                {
                    choice.record((from, number), record);
                }
                Ok(())
            })?;
        }
        for (from, source) in self.0.iter().enumerate() {
            source.read(now, &mut progress, |number, record| {
                match choice.keeps((from, number), record, now) {
                    true => visit(record),
                    false => Ok(()),
                }
            })?;
        }
        let mut warnings = BTreeSet::from_iter(self.0.iter().flat_map(|it| self.warnings_of(it)));
        // Later keys win over those of an outdated snapshot, and a missing member is one of the gaps.
        let outdated = self.0.iter().map(|it| outdated_warning(&it.generation));
        warnings.extend(outdated.collect::<Option<Vec<_>>>().unwrap_or_default());
        // With the first link version, each node has its own libraries.
        let shares_libraries =
            |it: &Source| it.metadata.as_ref().is_some_and(|it| it.link_version > VERSION_MIN);
        if self.0.iter().all(shares_libraries)
            && self.0.iter().map(Source::libraries).collect::<Result<BTreeSet<_>, _>>()?.len() > 1
        {
            warnings.insert(
                "the function libraries differ, so deleted or replaced ones may return".into(),
            );
        }
        if has_intents {
            warnings.insert("some transactions were undecided, and may be applied in part".into());
        }
        if self.0.iter().filter(|it| is_of_replica(&it.manifest) && it.checkpoint.is_none()).count()
            > 1
        {
            let text = "the snapshots of a cluster with a leader record no deletions, so deleted keys \
                        may return: use only the newest";
            warnings.insert(text.into());
        }
        Ok(warnings.into_iter().map(|text| format!("warning: {text}\n")).collect())
    }

    /// The metadata of all snapshots from the same cluster as `source`.
    fn cluster_of(&self, source: &Source) -> impl Iterator<Item = &RecoveryMetadata> {
        let lineage = source.metadata.as_ref().map(|it| it.lineage);
        self.0.iter().flat_map(|it| &it.metadata).filter(move |it| Some(it.lineage) == lineage)
    }

    fn warnings_of(&self, source: &Source) -> Vec<String> {
        let (path, mut warnings) = (&source.generation.path, Vec::new());
        warnings.extend(require_copy(&source.generation, &source.manifest).err());
        warnings.extend(require_all_groups(&source.generation).err());
        if let Some(home) = source.later_log() {
            warnings.extend(is_in_use(home).then(|| only_in_log(home)));
        } else if !source.manifest.is_final && source.manifest.origin != SnapshotOrigin::default() {
            let path = path.display();
            warnings
                .push(format!("{path} was taken while its node served, and lacks later writes"));
        }
        let Some(metadata) = &source.metadata else { return warnings };
        // Groups are compared by their positions, and keep no tombstones for the snapshots of coordinators.
        if source.checkpoint.is_none()
            && self
                .cluster_of(source)
                .any(|other| other.is_of_groups() || metadata.is_outdated_by(other))
        {
            warnings.push(format!(
                "{} is older than the tombstones of another snapshot, so deleted keys may return",
                path.display()
            ));
        }
        warnings
    }

    /// The reasons for which writes from before the snapshots' nodes have stopped may be missing.
    pub(super) fn gaps(&self) -> BTreeSet<String> {
        let mut gaps = BTreeSet::new();
        for source in &self.0 {
            // Any snapshot of a running node lacks its later writes.
            if let Some(home) = source.later_log().filter(|home| !is_in_use(home)) {
                gaps.insert(format!("{}: start and stop its node once", only_in_log(home)));
            }
            for id in source.metadata.iter().flat_map(|it| &it.members) {
                if self.cluster_of(source).all(|other| other.node != *id) {
                    gaps.insert(format!(
                        "no snapshot has all data of the member {id}, so writes may be missing"
                    ));
                }
            }
        }
        gaps
    }
}

fn only_in_log(home: &Path) -> String {
    format!("writes that are only in the log of {} are left out", home.display())
}

/// Whether a node runs on this directory of snapshots.
fn is_in_use(home: &Path) -> bool {
    let is_locked = |lock: File| matches!(lock.try_lock_shared(), Err(TryLockError::WouldBlock));
    File::open(home.join("lock")).is_ok_and(is_locked)
}

impl Source {
    fn open(generation: Generation) -> Result<Self, String> {
        let manifest = generation.manifest()?;
        let cores = manifest.files.iter().filter(|_| !is_of_replica(&manifest)).map(|file| {
            RecoveryMetadata::read(&mut Reader::new(&file.summary.recovery_metadata)).ok()
        });
        let checkpoint = Checkpoint::decode(&manifest.files[0].summary.recovery_metadata)
            .filter(Checkpoint::is_of_groups);
        let metadata = match &checkpoint {
            Some(checkpoint) => checkpoint.metadata.clone(),
            None => cores.reduce(|all, core| all?.and(&core?)).flatten(),
        };
        Ok(Self { generation, manifest, metadata, checkpoint })
    }

    fn later_log(&self) -> Option<&Path> {
        later_log(&self.generation, &self.manifest)
    }

    fn libraries(&self) -> Result<BTreeMap<String, Vec<u8>>, String> {
        // Imports, merges and earlier releases have the file only beside their snapshots.
        let mut places = self.generation.path.ancestors().take(2);
        places
            .find(|it| libraries::file(it).exists())
            .map_or(Ok(Vec::new()), libraries::read)
            .map(BTreeMap::from_iter)
    }

    /// Visits the records that a node would load, in the databases where clients would find them. Each
    /// comes with its number in its file.
    fn read(
        &self,
        now: Instant,
        progress: &mut Progress,
        mut visit: impl FnMut(u64, &SavedRecord<'_>) -> Result<(), String>,
    ) -> Result<(), String> {
        let Self { generation, manifest, .. } = self;
        let selection = LoadSelection::new(manifest, u64::MAX, Database::COUNT_MAX as u8, now);
        let flush_due = manifest.files[0].summary.flush_due;
        for file in 0..manifest.files.len() {
            let mut outcome = Ok(());
            let take = |number, mut record: SavedRecord<'_>| {
                progress.count(&record);
                if let LoadVerdict::Take(database) = selection.judge(file, number, &record)
                    && outcome.is_ok()
                {
                    record.key.database = database;
                    // A flush that is still to come concerns only the items of its own node.
                    if let Some(item) = &mut record.item {
                        item.deadline = item.deadline.min(flush_due[database.index()]);
                    }
                    outcome = visit(number, &record);
                }
            };
            generation.read(manifest, file, |_| true, take)?;
            outcome?;
        }
        Ok(())
    }
}

/// Whether a node that runs the replicated log has written the snapshot.
fn is_of_replica(manifest: &SnapshotManifest) -> bool {
    manifest.files[0].summary.recovery_metadata.starts_with(CHECKPOINT_SIGNATURE)
}
