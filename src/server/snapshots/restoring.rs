//! Orders the steps of a start from disk: loads the snapshot, replays the write-ahead log, checks
//! for missing data, and only then writes to the data directories.
//!
//! A node that refuses to start therefore changes no stored data.

use std::sync::Arc;

use super::SnapshotWriter;
use super::replicated::Loaded;
use super::verdict::{Cause, Omission};
use crate::server::node::Node;
use crate::server::scripts;
use ringlane_metrics::stats::persistence::LoadTally;
use ringlane_replication::checkpoint::Checkpoint;
use ringlane_snapshot::SnapshotManifest;

/// The result of loading so far.
#[derive(Debug, Default)]
pub(super) struct Restored {
    /// The snapshot whose items the cores hold.
    pub(super) manifest: Option<SnapshotManifest>,
    /// The number of the newest snapshot that could be read, or 0.
    pub(super) number: u64,
    pub(super) tally: LoadTally,
    pub(super) omissions: Vec<Omission>,
}

impl SnapshotWriter {
    /// Fills the cores from the disk and opens the log.
    ///
    /// # Errors
    /// A sentence that says why the node does not start.
    pub(super) fn restore(&mut self, node: &Arc<Node>) -> Result<(), String> {
        self.find_log_time(node)?;
        let mut restored = self.load(node)?;
        let replayed = if node.is_stopping() { None } else { self.replay(node, &mut restored)? };
        if node.is_stopping() {
            return Ok(());
        }
        if node.config.cluster.is_some() && node.running_log().is_none() {
            node.recovered.check_clock(node.clock.now())?;
        }
        let Restored { manifest, number, tally, mut omissions } = restored;
        let config = &*node.settings();
        let log = replayed.as_ref().map(|it| it.tally);
        let written = self.directory.limits();
        let misfit = Omission::of_capacity(config, written, tally, log.unwrap_or_default());
        let is_whole = manifest.is_some() && misfit.is_none();
        self.retention.trust_through(number.saturating_sub((!is_whole).into()));
        let has_gap = replayed.is_some() && omissions.iter().any(|it| it.cause != Cause::Skipped);
        let is_complete = misfit.is_none() && !has_gap;
        let has_misfit = misfit.is_some();
        omissions.extend(misfit);
        let (replay, has_items) =
            (replayed.as_ref().map(|it| &it.replay), log.unwrap_or(tally).items > 0);
        let loaded = Loaded { manifest: manifest.as_ref(), replay, has_items, is_complete };
        if node.running_log().is_some() {
            self.restore_replica(node, loaded)?;
        } else if config.cluster.is_some() && has_items && loaded.checkpoint().is_some() {
            return Err(Checkpoint::UNEXPECTED.into());
        } else if config.cluster.is_some() && (has_items || has_misfit) && loaded.is_standalone() {
            let text = "the stored data was not saved by a member of a cluster, but by a standalone \
                        node, an import or a merge";
            omissions.insert(0, Omission { cause: Cause::Standalone(written), text: text.into() });
        } else if config.cluster.is_some()
            && has_items
            && let Some(why) = node.recovered.rejection()
        {
            let text = format!("a cluster node cannot use the stored data ({why})");
            omissions.push(Omission { cause: Cause::Unwanted, text });
        }
        let is_alone =
            config.cluster.is_none() || config.mode().leads_all_keys() && self.is_adopting(loaded);
        omissions.iter().try_for_each(|omission| omission.check_as(is_alone, config))?;
        if !omissions.is_empty() {
            let texts: Vec<_> = omissions.into_iter().map(|omission| omission.text).collect();
            node.stored.set_aside(config, number, false, &texts.join("; "))?;
        }
        if let Some(dump) = replayed.as_ref().and_then(|it| it.libraries()) {
            let home = &self.config.directory;
            node.scripts
                .iter()
                .for_each(|scripts| scripts::load_from_log(node, scripts, dump, home));
        } else if manifest.is_some() {
            self.restore_libraries(
                node,
                number,
                replayed.as_ref().is_some_and(|it| it.has_segments()),
            );
        }
        replayed.map_or(Ok(()), |replayed| self.resume_journal(node, replayed))
    }

    /// Loads the function libraries of snapshot `number`, unless a log goes with newer ones.
    fn restore_libraries(&self, node: &Node, number: u64, has_log: bool) {
        let home = &self.config.directory;
        let snapshots = super::directory::generations(home).unwrap_or_default();
        if let Some(scripts) = &node.scripts
            && let Some(snapshot) = snapshots.iter().find(|it| it.number == number)
            && !(has_log && home.join(scripts::LIBRARIES).exists())
        {
            scripts::load_from_snapshot(node, scripts, &snapshot.path, home);
        }
    }
}
