//! Holds the recovery metadata of the data that a cluster node has loaded, until the node joins its
//! cluster.
//!
//! Recovery metadata says which cluster the data belongs to and how current it is. Each loader
//! (snapshot, write-ahead log, warm restart) records it here. Each core then adopts the metadata.
//! After the last core has done so, the node starts its cluster manager (the membership logic) with
//! that metadata.

use std::sync::{Arc, Mutex, MutexGuard};

use ringlane_cluster_types::recovery_metadata::RecoveryMetadata;
use ringlane_engine::Engine;
use ringlane_types::time::Instant;
use ringlane_types::wire::Reader;

/// The recovery metadata of all data that a node has loaded.
#[derive(Debug, Default)]
pub(crate) struct Recovered(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    recovery_metadata: Option<RecoveryMetadata>,
    /// Why the data cannot be used in any cluster.
    fault: Option<&'static str>,
    /// Some of the previous process's data was not loaded.
    is_partial: bool,
    /// The recovery metadata of persistent memory whose records were lost.
    lost: Option<RecoveryMetadata>,
    cores_done: usize,
    /// The highest link version that the data or a roster has had; 0 if neither is known.
    link_version: u16,
}

impl State {
    fn raise_link_version(&mut self, agreed: Option<u16>) -> u16 {
        let loaded = self.recovery_metadata.as_ref().map(|it| it.link_version);
        self.link_version = self.link_version.max(loaded.max(agreed).unwrap_or(0));
        self.link_version
    }
}

impl Recovered {
    /// Merges the recovery metadata that was saved with the loaded records.
    pub(crate) fn add(&self, bytes: &[u8]) {
        let mut state = self.state();
        let all =
            match (RecoveryMetadata::read(&mut Reader::new(bytes)), state.recovery_metadata.take())
            {
                (Ok(added), Some(before)) => before.and(&added),
                (added, _) => added.ok(),
            };
        if all.is_none() {
            state.fault = Some("it was not saved by a member of a cluster");
        }
        state.recovery_metadata = all;
    }

    /// Records the members that the cluster had after the loaded data was saved. Data that names only
    /// its own node would let that node bootstrap at once, and the others would have to follow it.
    pub(crate) fn record_later_members(&self, members: Vec<Arc<str>>) {
        if let Some(loaded) = &mut self.state().recovery_metadata
            && matches!(&loaded.members[..], [only] if members.contains(only))
        {
            loaded.members = members;
        }
    }

    /// Records that some saved records were not loaded.
    pub(crate) fn record_partial(&self) {
        self.state().is_partial = true;
    }

    /// Records that data with this recovery metadata is lost, and that nothing equally recent will
    /// be loaded.
    pub(crate) fn note_lost(&self, recovery_metadata: RecoveryMetadata) {
        self.state().lost = Some(recovery_metadata);
    }

    /// Replaces the recovery metadata with `marks` after the log has been replayed on top of the
    /// loaded data. The result lacks the tombstones that the loaded data lacked, and those before
    /// `horizon`.
    pub(crate) fn renew<'m>(&self, marks: impl Iterator<Item = &'m Vec<u8>>, horizon: Instant) {
        let before = std::mem::take(&mut *self.state()).recovery_metadata;
        marks.for_each(|mark| self.add(mark));
        if let Some(recovery_metadata) = &mut self.state().recovery_metadata {
            let before = before.filter(|it| it.lineage == recovery_metadata.lineage);
            recovery_metadata.horizon =
                recovery_metadata.horizon.max(before.map_or(horizon, |it| it.horizon.max(horizon)));
        }
    }

    /// Why [`Self::finish`] will drop the loaded records, if it will.
    pub(crate) fn rejection(&self) -> Option<&'static str> {
        let state = self.state();
        let is_unknown = state.recovery_metadata.is_none() && state.lost.is_none();
        state.fault.or(is_unknown.then_some("the cluster that it belongs to is unknown"))
    }

    /// Hands a core the recovery metadata of its loaded data. The core drops the data if it is
    /// unusable.
    pub(crate) fn finish(&self, engine: &mut Engine, now: Instant) {
        let mut state = self.state();
        let State { recovery_metadata, fault, is_partial, lost, cores_done, .. } = &mut *state;
        if let Some(lost) = lost.take() {
            *is_partial = true;
            // Without any records, the node still knows its cluster and whom to wait for.
            let loaded = recovery_metadata.get_or_insert_with(|| lost.clone());
            *loaded = loaded.clone().and(&lost).unwrap_or_else(|| loaded.clone());
        }
        recovery_metadata
            .iter_mut()
            .filter(|_| *is_partial)
            .for_each(RecoveryMetadata::mark_partial);
        recovery_metadata.take_if(|_| fault.is_some());
        if recovery_metadata.is_none() && engine.shard().record_count() > 0 {
            let why = fault.unwrap_or("the cluster that it belongs to is unknown");
            log::warn!(kind = "members"; "discarding the loaded data: {why}");
        }
        engine.restore(recovery_metadata.as_mut(), now);
        *cores_done += 1;
    }

    /// Replaces all that is known by the metadata in the last checkpoint of the replicated log.
    pub(crate) fn set_checkpoint(&self, recovery_metadata: Option<RecoveryMetadata>) {
        *self.state() = State { recovery_metadata, ..State::default() };
    }

    /// Records that a core of the replicated log, which needs no metadata, has loaded its data.
    pub(crate) fn record_core_done(&self) {
        self.state().cores_done += 1;
    }

    /// Refuses data whose versions are so far ahead of the clock that no node would accept them.
    ///
    /// # Errors
    /// A sentence that says why the node does not start.
    pub(crate) fn check_clock(&self, now: Instant) -> Result<(), String> {
        let state = self.state();
        let ahead =
            state.recovery_metadata.iter().chain(&state.lost).find(|it| it.is_ahead_of(now));
        let Some(recovery_metadata) = ahead else { return Ok(()) };
        let seconds = recovery_metadata.latest_time().since(now).as_secs();
        Err(format!(
            "the stored data is {seconds} s ahead of this node's time: correct the system clock and \
             start again; if the clock is right, wait that long, or move the data away to start empty"
        ))
    }

    /// Whether all `core_count` cores have finished loading.
    pub(crate) fn is_finished(&self, core_count: usize) -> bool {
        self.state().cores_done == core_count
    }

    /// Takes the recovery metadata of the cores' data, once the cores have finished loading.
    pub(crate) fn take(&self) -> Option<RecoveryMetadata> {
        let mut state = self.state();
        state.raise_link_version(None);
        state.recovery_metadata.take()
    }

    /// The highest link version of the loaded data and of all rosters, including the `agreed` one.
    pub(crate) fn link_version(&self, agreed: Option<u16>) -> u16 {
        self.state().raise_link_version(agreed)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().expect("a panic ends the process")
    }
}
