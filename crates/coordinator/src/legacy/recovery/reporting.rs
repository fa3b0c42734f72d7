//! Replica side of transaction recovery: reports the local versions of an in-doubt transaction's
//! keys, and fences those keys so that the transaction cannot be applied afterwards.

use crate::Shared;
use crate::quorum::range_transfer::RangeTransfers;

use crate::records::Records;
use crate::{Effects, Turn};
use ringlane_cluster::message::{Entry, IntentMessage, KeyReport, ReplicaReport};
use ringlane_cluster::view::Source;
use ringlane_cluster_types::link::Peer;
use ringlane_ring::Point;

/// Replies to an inquiry, regardless of this core's view.
pub(crate) fn send_report<S: Records, O: Effects>(
    to: Peer,
    ticket: u64,
    entries: &[u8],
    transfers: &RangeTransfers,
    shared: &mut Shared<'_>,
    turn: &mut Turn<'_, S, O>,
) {
    let Some(Entry { key: first, .. }) = Entry::all(entries).next() else { return };
    if !shared.replica.fence(entries, shared.clock, turn) {
        return;
    }
    let point = shared.topology.point_of(first);
    let mut report = ReplicaReport { stamp: shared.topology.stamp(), ..ReplicaReport::default() };
    let is_lacking = |key| transfers.must_fetch_key(key, point, 0..u64::MAX, shared.topology, turn);
    if Entry::all(entries).map(|entry| entry.key).all(is_lacking) {
        add_sources(point, &mut report, shared);
    }
    let intents = shared.legacy.intents();
    report.sightings = intents.map(|intents| intents.sightings_of(entries)).unwrap_or_default();
    let tag = intents.and_then(|intents| intents.tag(point));
    let bases = tag.map(|tag| tag.bases()).unwrap_or_default();
    let held = tag.iter().flat_map(|tag| tag.iter()).filter(|intent| !intent.is_discarded);
    report.intents.extend(held.map(|intent| intent.version));
    for Entry { key, .. } in Entry::all(entries) {
        // The asking node may restore its record from this one, so it must not be undone.
        shared.replica.attempts().expose(key);
        let stored = turn.held_version(key);
        let base = bases.get(&key.into()).filter(|_| shared.legacy.is_undecided(point, stored));
        report.keys.push(KeyReport { stored, decided: base.copied().unwrap_or(stored) });
    }
    turn.effects.send(to, |out| IntentMessage::Report { ticket, key: first, report }.write(out));
}

/// Adds the former holders from which this core still has to copy the keys at `point`.
fn add_sources(point: Point, report: &mut ReplicaReport, shared: &Shared<'_>) {
    let Some(transfer) = shared.topology.pending_transfer(point, 0) else { return };
    let holders = transfer.holders(point, shared.settings.copies());
    report.sources_needed = holders.needed.saturating_sub(holders.copied) as u8;
    for node in holders.nodes {
        if transfer.sources[node.0 as usize] == Source::Missing {
            let member = transfer.before.member(node);
            report.sources.push((member.key, member.boot));
        }
    }
}
