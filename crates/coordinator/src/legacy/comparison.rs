//! Makes the other replicas of a core's keys equal to it, and finds out when they are.
//!
//! Each key is compared once, and again after each change. It stays pending until all its replicas agree within one
//! *round*. A record that is sent in between needs no acknowledgement, since the next round shows whether it has arrived.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::records::Records;
use crate::{Effects, Shared, Turn};
use ringlane_cluster::message::{MigrationMessage, NodeMessage};
use ringlane_cluster_types::link::Peer;
use ringlane_cluster_types::version::Version;
use ringlane_types::key::{Key, KeyBuf, is_intent};
use ringlane_types::time::Instant;
use ringlane_types::wire::{CodecError, Reader, Writer};

/// The records that one round scans, and the [size](size_of_key) of the keys that it compares.
const SCANNED_MAX: usize = 256;
const ROUND_BYTES: usize = 96 << 10;
/// How long a round waits for its replies, and a key that has differed for its next round.
const REPLY_TIMEOUT: Duration = Duration::from_millis(500);
const RETRY_AFTER: Duration = Duration::from_millis(20);

/// After the scan, the pending keys have to become fewer within this time.
const PATIENCE: Duration = Duration::from_secs(5);

/// What a replica holds of a key.
#[derive(Clone, Copy, Debug)]
struct KeyState {
    version: Version,
    is_live: bool,
    /// Whether the replica has no record, and may have evicted it.
    may_be_evicted: bool,
}

impl KeyState {
    fn of<S: Records, O>(key: Key<'_>, turn: &mut Turn<'_, S, O>) -> Self {
        let is_evicting = turn.store.is_evicting();
        let record = turn.store.read(key, turn.now);
        let version = record.map_or(Version::NONE, |it| it.version);
        Self {
            version,
            is_live: record.is_some_and(|it| it.visible(turn.now).is_some()),
            may_be_evicted: is_evicting && version == Version::NONE,
        }
    }

    fn write(self, out: &mut Vec<u8>) {
        out.put_u64(self.version.0);
        out.put_u8(self.is_live.into());
        out.put_u8(self.may_be_evicted.into());
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, CodecError> {
        Ok(Self {
            version: Version(reader.u64()?),
            is_live: reader.u8()? != 0,
            may_be_evicted: reader.u8()? != 0,
        })
    }

    /// What all replicas have to agree on; `None` if this one may lack the key.
    fn visible(self) -> Option<Version> {
        (!self.may_be_evicted).then_some(if self.is_live { self.version } else { Version::NONE })
    }
}

#[derive(Debug)]
struct ComparedKey {
    key: KeyBuf,
    own: KeyState,
    agreed: Option<Version>,
    differs: bool,
}

#[derive(Debug)]
struct Round {
    keys: Vec<ComparedKey>,
    /// The cores that have yet to reply, each with the positions of its keys.
    awaited: BTreeMap<Peer, Vec<usize>>,
    until: Instant,
}

/// One core's comparison.
#[derive(Debug, Default)]
pub(crate) struct Comparison {
    cursor: u64,
    has_scanned: bool,
    pending: BTreeSet<KeyBuf>,
    /// The keys that become pending at `retry_at`.
    differing: Vec<KeyBuf>,
    retry_at: Instant,
    /// The size of both.
    bytes: usize,
    /// Their least size at the end of a round since the scan, and when they had it.
    bytes_min: usize,
    progressed_at: Instant,
    round: Option<Round>,
    ticket: u64,
}

/// The memory that a pending key takes.
fn size_of_key(key: &KeyBuf) -> usize {
    key.bytes.len() + 64
}

impl Comparison {
    pub(crate) fn add(&mut self, key: KeyBuf) {
        let bytes = size_of_key(&key);
        self.bytes += if self.pending.insert(key) { bytes } else { 0 };
    }

    /// The memory of the keys that wait for a round.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Whether a few rounds would do, if no more keys changed.
    pub(crate) fn is_nearly_done(&self) -> bool {
        self.has_scanned && self.bytes <= 4 * ROUND_BYTES
    }

    pub(crate) fn is_stuck(&self, now: Instant) -> bool {
        !self.is_nearly_done() && now.since(self.progressed_at) > PATIENCE
    }

    pub(crate) fn is_done(&self) -> bool {
        self.has_scanned && self.bytes == 0 && self.round.is_none()
    }

    /// Ends the round that is complete or late, and begins the next.
    pub(crate) fn advance<S: Records, O: Effects>(
        &mut self,
        shared: &mut Shared<'_>,
        turn: &mut Turn<'_, S, O>,
    ) {
        let now = turn.now;
        if now >= self.retry_at {
            self.retry_at = now.after(RETRY_AFTER);
            self.bytes -= self.differing.iter().map(size_of_key).sum::<usize>();
            std::mem::take(&mut self.differing).into_iter().for_each(|key| self.add(key));
        }
        if let Some(Round { keys, awaited, .. }) =
            self.round.take_if(|round| round.awaited.is_empty() || round.until <= now)
        {
            for compared in
                keys.into_iter().filter(|compared| compared.differs || !awaited.is_empty())
            {
                self.bytes += size_of_key(&compared.key);
                self.differing.push(compared.key);
            }
        }
        if self.round.is_some() {
            return;
        }
        if !self.has_scanned || self.bytes < self.bytes_min {
            self.bytes_min = if self.has_scanned { self.bytes } else { usize::MAX };
            self.progressed_at = now;
        }
        if !self.has_scanned {
            let next = turn.store.scan(self.cursor, SCANNED_MAX, now, &mut |scanned| {
                if scanned.record.visible(now).is_some() && !is_intent(scanned.key.bytes) {
                    self.add(scanned.key.into());
                }
            });
            self.cursor = next.unwrap_or(0);
            self.has_scanned = next.is_none();
        }
        if !self.pending.is_empty() {
            self.round = Some(self.begin_round(shared, turn));
        }
    }

    fn begin_round<S: Records, O: Effects>(
        &mut self,
        shared: &Shared<'_>,
        turn: &mut Turn<'_, S, O>,
    ) -> Round {
        let topology = &shared.topology;
        let rest = self.bytes.saturating_sub(ROUND_BYTES);
        let mut round = Round {
            keys: Vec::new(),
            awaited: BTreeMap::new(),
            until: turn.now.after(REPLY_TIMEOUT),
        };
        while self.bytes > rest
            && let Some(key) = self.pending.pop_first()
        {
            self.bytes -= size_of_key(&key);
            let members = topology.members(topology.point_of(key.get()));
            // A former replica keeps its records for a while.
            if !topology.is_among(&members) {
                continue;
            }
            let own = KeyState::of(key.get(), turn);
            let mut differs = false;
            for &(node, boot) in members.iter().filter(|(node, _)| *node != topology.me) {
                match topology.peer(node, key.get()).filter(|_| topology.is_present(node, boot)) {
                    Some(peer) => round.awaited.entry(peer).or_default().push(round.keys.len()),
                    None => differs = true,
                }
            }
            round.keys.push(ComparedKey { key, own, agreed: own.visible(), differs });
        }
        self.ticket += 1;
        for (peer, positions) in &round.awaited {
            let mut entries = Vec::new();
            for ComparedKey { key, own, .. } in positions.iter().map(|at| &round.keys[*at]) {
                entries.put_key(key.get());
                own.write(&mut entries);
            }
            send(
                *peer,
                MigrationMessage::Compare { ticket: self.ticket, entries: &entries },
                shared,
                turn.effects,
            );
        }
        round
    }

    /// Handles a reply, and sends the records that are newer here.
    pub(crate) fn on_held<S: Records, O: Effects>(
        &mut self,
        from: Peer,
        ticket: u64,
        states: &[u8],
        shared: &mut Shared<'_>,
        turn: &mut Turn<'_, S, O>,
    ) -> Result<(), CodecError> {
        let Some(round) = self.round.as_mut().filter(|_| ticket == self.ticket) else {
            return Ok(());
        };
        if states.is_empty() {
            round.until = turn.now;
            return Ok(());
        }
        let mut reader = Reader::new(states);
        for &at in round.awaited.get(&from).into_iter().flatten() {
            let theirs = KeyState::read(&mut reader)?;
            let ComparedKey { key, own, agreed, differs } = &mut round.keys[at];
            if theirs.visible().is_some_and(|version| *agreed.get_or_insert(version) != version) {
                *differs = true;
                if own.version > theirs.version {
                    shared.send_record(from.node, key.get(), turn);
                }
            }
        }
        round.awaited.remove(&from);
        Ok(())
    }
}

/// Replies to the round of another core, and sends it the records that are newer here.
pub(crate) fn reply_to_round<S: Records, O: Effects>(
    from: Peer,
    ticket: u64,
    entries: &[u8],
    shared: &mut Shared<'_>,
    turn: &mut Turn<'_, S, O>,
) -> Result<(), CodecError> {
    let mut reader = Reader::new(entries);
    let mut states = Vec::new();
    while reader.left() > 0 {
        let key = reader.key()?;
        let theirs = KeyState::read(&mut reader)?;
        let own = KeyState::of(key, turn);
        own.write(&mut states);
        if own.version > theirs.version && !theirs.may_be_evicted {
            shared.send_record(from.node, key, turn);
        }
    }
    send(from, MigrationMessage::Held { ticket, states: &states }, shared, turn.effects);
    Ok(())
}

fn send(to: Peer, message: MigrationMessage<'_>, shared: &Shared<'_>, effects: &mut impl Effects) {
    if let Some(out) = effects.buffer_for(to) {
        NodeMessage::Migration { stamp: shared.topology.stamp(), message }.write(out);
    }
}
