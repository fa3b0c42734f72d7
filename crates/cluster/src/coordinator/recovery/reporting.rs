//! Replica side of transaction recovery: fences the keys of an inquiry against late writes and
//! reports their versions.

use super::super::{Coordinator, Effects, Turn};
use crate::link::Peer;
use crate::message::{Entry, IntentMessage, KeyReport, ReplicaReport, Sighting};
use crate::store::ReplicaStore;
use crate::version::Version;
use crate::view::Source;
use ringlane_ring::Point;
use ringlane_types::key::Key;

impl Coordinator {
    /// Refuses all further writes of each entry's key up to the entry's version. False if a version
    /// is too far ahead of the clock.
    pub(super) fn fence<S, O>(&mut self, entries: &[u8], turn: &Turn<'_, S, O>) -> bool {
        Entry::all(entries).all(|Entry { key, known, .. }| {
            let is_valid = self.clock.observe(known, turn.now).is_ok();
            if is_valid {
                self.fence_key(key, known);
            }
            is_valid
        })
    }

    pub(super) fn fence_key(&mut self, key: Key<'_>, version: Version) {
        let promised = self.promises.fence(self.hash(key).to_bits(), version);
        self.clock.pass(promised);
    }

    /// Replies to an inquiry, in whichever view this core is.
    pub(super) fn report<S: ReplicaStore, O: Effects>(
        &mut self,
        to: Peer,
        ticket: u64,
        entries: &[u8],
        turn: &mut Turn<'_, S, O>,
    ) {
        let Some(Entry { key: first, .. }) = Entry::all(entries).next() else { return };
        if !self.fence(entries, turn) {
            return;
        }
        let point = self.point_of(first);
        let mut report = ReplicaReport { stamp: self.topology.stamp(), ..ReplicaReport::default() };
        if Entry::all(entries).all(|it| self.must_fetch_key(it.key, point, 0..u64::MAX, turn)) {
            self.add_sources(point, &mut report);
        }
        report.sightings = self.sightings_of(entries);
        let tag = self.intents.tag(point);
        let bases = tag.map(|tag| tag.bases()).unwrap_or_default();
        let held = tag.iter().flat_map(|tag| tag.iter()).filter(|it| !it.is_discarded);
        report.intents.extend(held.map(|it| it.version));
        for Entry { key, .. } in Entry::all(entries) {
            // The asking node may restore its record from this one, so it must not be undone.
            self.attempts.expose(key);
            let stored = turn.held_version(key);
            let base = bases.get(&key.into()).filter(|_| self.is_undecided(point, stored));
            report.keys.push(KeyReport { stored, decided: base.copied().unwrap_or(stored) });
        }
        if let Some(out) = turn.effects.buffer_for(to) {
            IntentMessage::Report { ticket, key: first, report }.write(out);
        }
    }

    /// Notes that `holder` has a version of `key` whose write may not have reached this core.
    #[cold]
    pub(in crate::coordinator) fn record_sighting(
        &mut self,
        key: Key<'_>,
        version: Version,
        holder: Peer,
    ) {
        if self.has_atomic_commit() {
            self.evidence.record(self.hash(key), version, Some(holder.node));
        }
    }

    /// This core's evidence on the `entries` of an inquiry.
    pub(super) fn sightings_of(&self, entries: &[u8]) -> Vec<Sighting> {
        self.evidence.about(Entry::all(entries).map(|it| (self.hash(it.key), it.known)))
    }

    /// Adds the former holders from which this core still has to copy the keys at `point`.
    fn add_sources(&self, point: Point, report: &mut ReplicaReport) {
        let Some(transfer) = self.topology.pending_transfer(point, 0) else { return };
        let holders = transfer.holders(point, self.settings.replication);
        report.sources_needed = holders.needed.saturating_sub(holders.copied) as u8;
        for node in holders.nodes {
            if transfer.sources[node.0 as usize] == Source::Missing {
                let member = transfer.before.member(node);
                report.sources.push((member.key, member.boot));
            }
        }
    }
}
