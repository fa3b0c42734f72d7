//! Anti-entropy: two replicas compare their records in the background and exchange the differences.
//!
//! Hints and repairs are bounded and kept only in memory, so both can fail to deliver a write. A
//! core therefore compares the records it shares with each other node in turn, pausing between
//! nodes. The hash ring is split into segments, and each side sums the digests of its records per
//! segment. Only segments whose digests differ are listed, as keys with versions. The core then
//! sends the records that are newer locally and requests the records that are newer on the peer.
//!
//! ```text
//! A: Compare (digests) -> B: Compared, or Listing -> A: Merge ..., Want -> B: Merge ...
//! ```
//!
//! The node with the smaller `NodeKey` starts the round. All scans are incremental. The newest writes
//! are skipped, since they may be in progress. Tombstones that are about to expire are skipped too:
//! replicas drop them at different times and would send them back and forth.

use std::time::Duration;

use crate::local_replica::digest;
use crate::records::{Records, Scanned};
use crate::state::key_map::KeyMap;
use crate::state::topology::Topology;
use crate::{Effects, Shared, Timer, Turn};
use ringlane_cluster::message::NodeMessage;
use ringlane_cluster_types::identity::Boot;
use ringlane_cluster_types::link::Peer;
use ringlane_cluster_types::version::Version;
use ringlane_ring::Point;
use ringlane_types::key::{Key, KeyBuf, is_intent};
use ringlane_types::time::Instant;
use ringlane_types::wire::{Reader, Writer};

/// Segments of the hash ring.
const SEGMENTS: usize = 64;
const SEGMENT_SHIFT: u32 = 32 - SEGMENTS.trailing_zeros();
/// Writes younger than this are left out.
const SETTLE_FOR: Duration = Duration::from_secs(3);
/// A round is abandoned after this long without a reply.
const ROUND_FOR: Duration = Duration::from_secs(20);
/// Records examined in one step, and the time until the next.
const STEP_RECORDS: usize = 256;
const STEP_EVERY: Duration = Duration::from_millis(2);
/// Bytes of keys and versions in one listing, and of requested keys.
const LISTING_BYTES: usize = 256 << 10;
/// Bytes of records sent in one step.
const SEND_BYTES: usize = 256 << 10;
/// Maximum number of peers' rounds served at a time. Further rounds are ignored, and the peers
/// restart them later.
const REPLIES_MAX: usize = 8;

const _: () = {
    assert!(SEGMENTS == u64::BITS as usize, "differing segments are the bits of a number");
    assert!(SEGMENTS.is_power_of_two(), "a segment is found by the upper bits of a point");
    assert!(STEP_EVERY.as_millis() < ROUND_FOR.as_millis());
};

/// Which records a round covers.
#[derive(Clone, Copy, Debug)]
struct Scope {
    with: Peer,
    boot: Boot,
    stamp: u64,
    cutoff: Version,
    horizon: Version,
}

/// A round started by this core.
#[derive(Debug)]
struct Round {
    number: u64,
    scope: Scope,
    phase: Phase,
    until: Instant,
}

#[derive(Debug)]
enum Phase {
    /// Sums digests.
    Adding { cursor: u64, segments: Box<[u64; SEGMENTS]> },
    /// The digests have been sent; waits for the peer's reply.
    Waiting,
    /// Compares with the other side's listing.
    Reconciling { cursor: u64, listed: Listed },
}

/// What the other side holds in some segments.
#[derive(Debug)]
struct Listed {
    segments: u64,
    versions: KeyMap<Version>,
}

/// A round started by another core.
#[derive(Debug)]
struct ReplyRound {
    number: u64,
    scope: Scope,
    theirs: [u64; SEGMENTS],
    ours: [u64; SEGMENTS],
    cursor: u64,
    /// The differing segments, once known; they are then being listed.
    differing: Option<u64>,
    entries: Vec<u8>,
    until: Instant,
}

/// The anti-entropy state of one core.
#[derive(Debug, Default)]
pub(crate) struct AntiEntropy {
    round: Option<Round>,
    replies: Vec<ReplyRound>,
    rounds: u64,
    /// The peer of the last round, for round-robin selection.
    last: Option<Peer>,
    next_at: Instant,
    step_at: Instant,
    /// Tombstones before this version are on all replicas, which are about to drop them.
    released: Version,
}

fn segment(point: Point) -> usize {
    (point.0 >> SEGMENT_SHIFT) as usize
}

impl AntiEntropy {
    /// The time of the next step or timeout.
    fn next_deadline(&self) -> Instant {
        let adds = |round: &Round| !matches!(round.phase, Phase::Waiting);
        if !self.replies.is_empty() || self.round.as_ref().is_some_and(adds) {
            return self.step_at;
        }
        self.round.as_ref().map_or(self.next_at, |round| round.until)
    }

    fn set_timer(&self, shared: &mut Shared<'_>) {
        if shared.settings.copies().replicas() > 1 {
            shared.timers.set(Timer::AntiEntropy, Some(self.next_deadline()));
        }
    }

    /// Leaves deletions before `version` out of the rounds that this core begins.
    pub(crate) fn skip_deletions_before(&mut self, version: Version) {
        self.released = self.released.max(version);
    }

    /// Ends all comparisons: the view has changed.
    pub(crate) fn stop(&mut self, shared: &mut Shared<'_>) {
        self.round = None;
        self.replies.clear();
        self.set_timer(shared);
    }

    /// Continues the comparisons in progress, and starts one when it is time.
    pub(crate) fn tick<S: Records, O: Effects>(
        &mut self,
        shared: &mut Shared<'_>,
        turn: &mut Turn<'_, S, O>,
    ) {
        if !shared.timers.is_due(Timer::AntiEntropy, turn.now) {
            return;
        }
        assert!(
            shared.settings.copies().replicas() > 1,
            "a sole replica has nobody to compare with"
        );
        self.step_at = turn.now.after(STEP_EVERY);
        match self.round.take() {
            Some(round) if round.until > turn.now => self.continue_round(round, shared, turn),
            Some(_) => self.next_at = turn.now.after(shared.settings.compare_every),
            None if self.next_at <= turn.now => self.begin_round(shared, turn.now),
            None => {}
        }
        self.replies.retain_mut(|reply| reply.until > turn.now && !reply.advance(shared, turn));
        self.set_timer(shared);
    }

    /// Handles a message of a comparison.
    pub(crate) fn on_message<S: Records, O: Effects>(
        &mut self,
        from: Peer,
        message: &NodeMessage<'_>,
        shared: &mut Shared<'_>,
        turn: &mut Turn<'_, S, O>,
    ) {
        match *message {
            NodeMessage::Compare { .. } => self.on_compare(from, message, shared, turn.now),
            NodeMessage::Listing { .. } => self.on_listing(from, message, shared),
            NodeMessage::Compared { round } => self.on_compared(from, round),
            NodeMessage::Want { keys, .. } => send_wanted(from, keys, shared, turn),
            _ => unreachable!("the caller has looked"),
        }
        self.set_timer(shared);
    }

    /// Chooses the next core of another node, in turn.
    fn begin_round(&mut self, shared: &mut Shared<'_>, now: Instant) {
        assert!(self.round.is_none(), "one round at a time");
        self.next_at = now.after(shared.settings.compare_every);
        let topology = &*shared.topology;
        let Some(placement) = &topology.placement else { return };
        if !placement.transfers.is_empty() || shared.settings.router_zone.is_some() {
            return;
        }
        let mut peers: Vec<Peer> = Vec::new();
        for member in placement.view.roster().members() {
            if member.key > topology.me
                && topology.is_present(member.key, member.boot)
                && let Some(facts) = topology.facts(member.key)
            {
                peers.extend((0..facts.core_count).map(|core| Peer { node: member.key, core }));
            }
        }
        peers.sort_unstable();
        let next = peers.iter().find(|peer| self.last.is_none_or(|last| **peer > last));
        let Some(with) = next.or(peers.first()).copied() else { return };
        let Some(facts) = topology.facts(with.node) else { return };
        let tombstone = shared.settings.retention.tombstone;
        let version = |back: Duration| {
            let millis = now.as_millis().saturating_sub(back.as_millis() as u64);
            Version::at(Instant::from_millis(millis))
        };
        let scope = Scope {
            with,
            boot: facts.boot,
            stamp: placement.view.stamp(),
            cutoff: version(SETTLE_FOR),
            horizon: version(tombstone).max(self.released),
        };
        self.last = Some(with);
        assert!(with.node > topology.me, "of two nodes the smaller begins");
        self.rounds += 1;
        self.round = Some(Round {
            number: self.rounds,
            scope,
            phase: Phase::Adding { cursor: 0, segments: Box::new([0; SEGMENTS]) },
            until: now.after(ROUND_FOR),
        });
    }

    fn continue_round<S: Records, O: Effects>(
        &mut self,
        mut round: Round,
        shared: &mut Shared<'_>,
        turn: &mut Turn<'_, S, O>,
    ) {
        let scope = round.scope;
        match &mut round.phase {
            Phase::Waiting => {}
            Phase::Adding { cursor, segments } => {
                round.until = turn.now.after(ROUND_FOR);
                match add_up(&scope, *cursor, segments, shared.topology, turn) {
                    Some(next) => *cursor = next,
                    None => {
                        let Some(out) = turn.effects.buffer_for(scope.with) else { return };
                        let mut bytes = Vec::with_capacity(SEGMENTS * 8);
                        segments.iter().for_each(|digest| bytes.put_u64(*digest));
                        let Scope { stamp, cutoff, horizon, .. } = scope;
                        let round = round.number;
                        let segments = &bytes[..];
                        NodeMessage::Compare { round, stamp, cutoff, horizon, segments }.write(out);
                        let until = turn.now.after(ROUND_FOR);
                        let phase = Phase::Waiting;
                        self.round = Some(Round { number: round, scope, phase, until });
                        return;
                    }
                }
            }
            Phase::Reconciling { cursor, listed } => {
                round.until = turn.now.after(ROUND_FOR);
                match reconcile(&scope, *cursor, listed, round.number, shared, turn) {
                    Some(next) => *cursor = next,
                    None => return,
                }
            }
        }
        self.round = Some(round);
    }

    /// Handles a peer's request to compare digests.
    fn on_compare(
        &mut self,
        from: Peer,
        message: &NodeMessage<'_>,
        shared: &mut Shared<'_>,
        now: Instant,
    ) {
        let NodeMessage::Compare { round, stamp, cutoff, horizon, segments } = *message else {
            return;
        };
        let too_late = shared.clock.observe(cutoff, now).is_err() || horizon > cutoff;
        let agrees = !too_late
            && shared.topology.placement.as_ref().is_some_and(|placement| {
                placement.view.stamp() == stamp && placement.transfers.is_empty()
            });
        let Some(facts) = shared.topology.facts(from.node) else { return };
        let mut theirs = [0; SEGMENTS];
        let mut reader = Reader::new(segments);
        let whole = theirs.iter_mut().all(|digest| reader.u64().map(|n| *digest = n).is_ok());
        self.replies.retain(|reply| reply.scope.with != from);
        if !agrees || !whole || self.replies.len() >= REPLIES_MAX {
            return;
        }
        self.replies.push(ReplyRound {
            number: round,
            scope: Scope { with: from, boot: facts.boot, stamp, cutoff, horizon },
            theirs,
            ours: [0; SEGMENTS],
            cursor: 0,
            differing: None,
            entries: Vec::new(),
            until: now.after(ROUND_FOR),
        });
    }

    /// Handles the peer's listing of its records in the differing segments.
    fn on_listing(&mut self, from: Peer, message: &NodeMessage<'_>, shared: &Shared<'_>) {
        let NodeMessage::Listing { round, segments, complete, entries } = *message else { return };
        let expected = |ours: &&mut Round| ours.number == round && ours.scope.with == from;
        let Some(ours) = self.round.as_mut().filter(expected) else { return };
        let Ok(segments) = <[u8; 8]>::try_from(segments) else { return };
        let hasher = shared.settings.hash_secret.table_hasher();
        let mut versions = KeyMap::new(hasher);
        let mut reader = Reader::new(entries);
        while reader.left() > 0 {
            let (Ok(key), Ok(version)) = (reader.key(), reader.u64()) else { break };
            versions.insert(key, Version(version));
        }
        // A truncated listing proves nothing about keys it does not name.
        let segments = if complete { u64::from_le_bytes(segments) } else { 0 };
        let listed = Listed { segments, versions };
        ours.phase = Phase::Reconciling { cursor: 0, listed };
    }

    /// Ends the round, because both sides hold the same records.
    fn on_compared(&mut self, from: Peer, round: u64) {
        self.round.take_if(|ours| ours.number == round && ours.scope.with == from);
    }
}

impl ReplyRound {
    /// Advances the reply to a peer's round. Returns true when the round is finished.
    fn advance<S: Records, O: Effects>(
        &mut self,
        shared: &Shared<'_>,
        turn: &mut Turn<'_, S, O>,
    ) -> bool {
        let scope = self.scope;
        if shared.topology.view().is_none_or(|view| view.stamp() != scope.stamp) {
            return true;
        }
        self.until = turn.now.after(ROUND_FOR);
        let Some(differing) = self.differing else {
            if let Some(next) = add_up(&scope, self.cursor, &mut self.ours, shared.topology, turn) {
                self.cursor = next;
                return false;
            }
            let pairs = self.theirs.iter().zip(&self.ours).zip(0..);
            let differing =
                pairs.filter(|((a, b), _)| a != b).fold(0u64, |all, (_, at)| all | 1 << at);
            if differing == 0 {
                if let Some(out) = turn.effects.buffer_for(scope.with) {
                    NodeMessage::Compared { round: self.number }.write(out);
                }
                return true;
            }
            self.differing = Some(differing);
            self.cursor = 0;
            return false;
        };
        let now = turn.now;
        let entries = &mut self.entries;
        let next = turn.store.scan(self.cursor, STEP_RECORDS, now, &mut |scanned| {
            if let Some(point) = common_point(&scope, scanned.key, shared.topology)
                && differing >> segment(point) & 1 == 1
                && is_compared(&scope, &scanned, now)
            {
                entries.put_key(scanned.key);
                entries.put_u64(scanned.record.version.0);
            }
        });
        if entries.len() > LISTING_BYTES && differing.count_ones() > 1 {
            // Too much for one round: half of the segments now, the rest in a later one.
            let kept = lower_half(differing);
            assert!(kept.count_ones() < differing.count_ones(), "it ends with one segment");
            self.differing = Some(kept);
            self.cursor = 0;
            self.entries.clear();
            return false;
        }
        if let Some(next) = next.filter(|_| self.entries.len() <= 4 * LISTING_BYTES) {
            self.cursor = next;
            return false;
        }
        if let Some(out) = turn.effects.buffer_for(scope.with) {
            let segments = differing.to_le_bytes();
            let round = self.number;
            let complete = next.is_none();
            let entries = &self.entries[..];
            NodeMessage::Listing { round, segments: &segments, complete, entries }.write(out);
        }
        true
    }
}

/// Adds the records of one step to the digests.
fn add_up<S: Records, O: Effects>(
    scope: &Scope,
    cursor: u64,
    segments: &mut [u64; SEGMENTS],
    topology: &Topology,
    turn: &mut Turn<'_, S, O>,
) -> Option<u64> {
    let now = turn.now;
    turn.store.scan(cursor, STEP_RECORDS, now, &mut |scanned| {
        if let Some(point) = common_point(scope, scanned.key, topology)
            && is_compared(scope, &scanned, now)
        {
            let digest = digest(scanned.key, scanned.record.version);
            let sum = &mut segments[segment(point)];
            *sum = sum.wrapping_add(digest);
        }
    })
}

/// The point of a key that both sides of a round hold; `None` for others.
fn common_point(scope: &Scope, key: Key<'_>, topology: &Topology) -> Option<Point> {
    if topology.peer(scope.with.node, key)? != scope.with || is_intent(key.bytes) {
        return None;
    }
    let view = topology.view()?;
    let point = view.ring().point_of(topology.placed_as(key));
    let both = view.holds(topology.me, topology.boot, point)
        && view.holds(scope.with.node, scope.boot, point);
    both.then_some(point)
}

/// Sends the records that are newer here, in steps, and requests the rest at the end.
fn reconcile<S: Records, O: Effects>(
    scope: &Scope,
    cursor: u64,
    listed: &mut Listed,
    round: u64,
    shared: &mut Shared<'_>,
    turn: &mut Turn<'_, S, O>,
) -> Option<u64> {
    let now = turn.now;
    let mut newer_here: Vec<KeyBuf> = Vec::new();
    let next = turn.store.scan(cursor, STEP_RECORDS, now, &mut |scanned| {
        let ours = scanned.record.version;
        match listed.versions.get(scanned.key) {
            Some(theirs) if *theirs > ours => {}
            Some(theirs) => {
                if *theirs < ours {
                    newer_here.push(scanned.key.into());
                }
                listed.versions.remove(scanned.key);
            }
            None => {
                if let Some(point) = common_point(scope, scanned.key, shared.topology)
                    && listed.segments >> segment(point) & 1 == 1
                    && is_compared(scope, &scanned, now)
                {
                    newer_here.push(scanned.key.into());
                }
            }
        }
    });
    for key in newer_here {
        if shared.send_record(scope.with.node, key.get(), turn) {
            shared.counters.compared_records += 1;
        }
    }
    if next.is_none() && !listed.versions.is_empty() {
        let mut keys = Vec::new();
        for (key, _) in listed.versions.iter() {
            // A full store would have to evict one key to gain another.
            if turn.store.has_capacity() || turn.held(key).is_some() {
                keys.put_key(key);
            }
        }
        turn.effects.send(scope.with, |out| NodeMessage::Want { round, keys: &keys }.write(out));
    }
    next
}

/// Sends the records of `keys`, which the peer lacks or holds in older versions.
fn send_wanted<S: Records, O: Effects>(
    from: Peer,
    keys: &[u8],
    shared: &mut Shared<'_>,
    turn: &mut Turn<'_, S, O>,
) {
    let mut reader = Reader::new(keys);
    let mut sent = 0;
    while let (true, Ok(key)) = (sent < SEND_BYTES, reader.key()) {
        let bytes = turn.held(key).map_or(0, |held| held.value_bytes);
        if shared.send_record(from.node, key, turn) {
            shared.counters.compared_records += 1;
        }
        sent += bytes + key.len();
    }
}

/// Whether a record is compared: it is old enough, and not a tombstone about to expire.
fn is_compared(scope: &Scope, scanned: &Scanned<'_>, now: Instant) -> bool {
    let version = scanned.record.version;
    version <= scope.cutoff && (version >= scope.horizon || scanned.record.visible(now).is_some())
}

/// The lower half of the set bits.
fn lower_half(bits: u64) -> u64 {
    let mut left = bits;
    let mut kept = 0;
    for _ in 0..bits.count_ones().div_ceil(2) {
        let lowest = left.isolate_lowest_one();
        kept |= lowest;
        left &= !lowest;
    }
    assert!(kept & !bits == 0 && (bits == 0 || kept != 0), "some of them stay");
    kept
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn half_of_the_segments_are_kept_and_one_stays() {
        assert_eq!(lower_half(0b1011_0100), 0b0001_0100);
        assert_eq!(lower_half(u64::MAX), u64::from(u32::MAX));
        assert_eq!(lower_half(1 << 63), 1 << 63);
    }

    #[test]
    fn every_place_has_a_segment() {
        assert_eq!((segment(Point(0)), segment(Point(u32::MAX))), (0, SEGMENTS - 1));
    }
}
