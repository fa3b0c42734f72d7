//! Quorum reads: finds the newest record in a read quorum and stores it locally.
//!
//! If a write will be computed from the record, the replicas also promise the write's version; see
//! [`promises`](ringlane_cluster::promises).
//!
//! The request carries the local version, and a replica sends its record only if the version
//! differs. A newer record is merged into the local store at once, so in the end the local record
//! is the newest, and the request is executed on it. Replicas that returned an older record are
//! sent the newest (read repair). In a strict cluster, the reply waits for that (`write_back`).
//!
//! A core that cannot store the newest record leaves the request to another replica.
//!
//! If read and write quorums need not intersect, a key that the read quorum lacks may still exist
//! on a replica that was not asked, while this node substitutes for a dead node or has just
//! returned. All other replicas are therefore asked before such a read ends without a record.
//!
//! Rejected alternative: remembering which replicas are complete. That would save a message per
//! miss, but be wrong after every write that a replica missed.

use std::time::Duration;

use super::catch_up::CatchUpTarget;
use crate::reads::read_cache::with_repaired_mark;
use crate::records::{Merged, Records};
use crate::state::ack_count::AckCount;
use crate::state::congested::Sent;
use crate::state::operation::{Ending, Kind, Operation, Origin, Step, Task};
use crate::state::phase::{Phase, Read};
use crate::state::replicas::{Replica, Replicas, State};
use crate::{Coordinator, Effects, Members, Turn};
use ringlane_cluster::message::{Message, OperationId, ReadOutcome};
use ringlane_cluster_types::breaker::BreakerState;
use ringlane_cluster_types::link::Peer;
use ringlane_cluster_types::version::Version;
use ringlane_ring::REPLICAS_MAX;
use ringlane_types::codec;
use ringlane_types::data::EncodedResp;
use ringlane_types::key::Key;
use ringlane_types::request::Response;
use ringlane_types::time::Instant;

/// How long a miss waits for a silent replica that could have a copy.
const SEARCH_PATIENCE: Duration = Duration::from_millis(250);
/// The first link version that has [`Marks::REPAIRED`](ringlane_types::request::Marks::REPAIRED).
const REPAIRED_LINK_VERSION: u16 = 18;

/// This core cannot store another node's record of this version.
struct DoesNotFit(Version);

impl Coordinator {
    /// Starts reading from `members`, of which `needed` must take part.
    pub(crate) fn begin_read<S: Records, O: Effects>(
        &mut self,
        operation: &mut Operation,
        members: &Members,
        needed: u8,
        turn: &mut Turn<'_, S, O>,
    ) -> Step {
        assert!(needed >= 1, "a quorum is never empty");
        assert!(!operation.task.replied, "what nobody waits for is not read");
        assert!(self.topology.is_among(members), "a replica reads for itself");
        let task = &mut operation.task;
        task.begin_round();
        task.have_replicas_differed = false;
        let promise = match task.asked.kind.is_guarded(&self.settings) {
            true => self.replica.promise_own(task, &mut self.clock, turn),
            false => Version::NONE,
        };
        if let Some(transaction) = &mut task.transaction {
            transaction.begin_read(self.topology.stamp(), turn);
        }
        let known = turn.held_version(task.key.get());
        assert!(promise == Version::NONE || promise > known, "what is promised is yet to come");
        let replicas = Replicas::new(members, self.topology.me, known);
        let present = self.topology.present(members);
        if present < needed as usize {
            return Step::End(Ending::Short { needed, reached: present as u8 });
        }
        assert!(replicas.replied() == 1 && replicas.asked() == 0, "this node knows what it holds");
        operation.phase = Phase::Reading(Read {
            stamp: self.topology.stamp(),
            needed,
            known,
            promise,
            replicas,
            searches_since: None,
            repaired: 0,
            is_write_back: false,
        });
        self.read(operation, 0, turn)
    }

    /// Starts reading again, from the same replicas.
    pub(crate) fn read_again<S: Records, O: Effects>(
        &mut self,
        operation: &mut Operation,
        turn: &mut Turn<'_, S, O>,
    ) -> Step {
        let (_, read) = operation.reading();
        let members = read.replicas.members().collect();
        let needed = read.needed;
        self.begin_read(operation, &members, needed, turn)
    }

    /// Asks as many replicas as are still needed, plus up to `more`, and ends the phase when enough
    /// have replied. Stalled replicas are asked last.
    pub(crate) fn read<S: Records, O: Effects>(
        &mut self,
        operation: &mut Operation,
        more: usize,
        turn: &mut Turn<'_, S, O>,
    ) -> Step {
        let (task, read) = operation.reading();
        let wanted = read.needed as usize + more;
        let mut under_way = read.replicas.replied() + read.replicas.asked();
        for stalled in [false, true] {
            if under_way >= wanted {
                break;
            }
            for replica in read.replicas.iter_mut() {
                let Replica { node, boot, state } = *replica;
                let key = task.key.get();
                if state != State::Unasked
                    || under_way >= wanted
                    || !self.topology.is_present(node, boot)
                    || self.topology.is_stalled(node, key, turn.now) != stalled
                    || !self.topology.peers.admits(node, turn.now)
                {
                    continue;
                }
                let Read { stamp, known, promise, .. } = *read;
                let operation = task.round_id();
                let write = |out: &mut _| match &task.transaction {
                    None => Message::Read { operation, stamp, known, promise, key }.write(out),
                    Some(transaction) => transaction.read_message(operation, promise).write(out),
                };
                match self.send(task.id, node, key, write, turn) {
                    Sent::Yes => {
                        replica.state = State::Asked(turn.now);
                        under_way += 1;
                    }
                    Sent::Later => {
                        replica.state = State::Congested;
                        self.topology.peers.not_sent(node, turn.now);
                    }
                    Sent::No => self.topology.peers.failed(node, turn.now),
                }
            }
        }
        assert!(read.replicas.replied() >= 1, "this node has answered itself");
        if read.is_complete() { self.end_read(operation, turn) } else { Step::Wait }
    }

    /// Ends the read phase once enough replicas have replied.
    fn end_read<S: Records, O: Effects>(
        &mut self,
        operation: &mut Operation,
        turn: &mut Turn<'_, S, O>,
    ) -> Step {
        let (task, read) = operation.reading();
        assert!(read.is_complete(), "a read ends with a quorum");
        if read.is_write_back {
            return self.end_write_back(task, turn);
        }
        let promised = self.settings.copies().reads_for(task.asked.consistency);
        assert!(read.replicas.replied() >= promised as usize, "answered by a read quorum");
        let held = turn.held_version(task.key.get());
        let guarded = read.promise != Version::NONE;
        assert!(guarded == task.asked.kind.is_guarded(&self.settings));
        assert!(!guarded || read.promise == task.version, "what was promised is written");
        let promised_since =
            guarded && self.replica.promise_against(task.key.get(), read.promise).is_some();
        let transaction = task.transaction.as_deref();
        if self.legacy.delays(task, &self.topology, turn) {
            return Step::Wait;
        }
        if read.is_outdated(held) || promised_since {
            return Step::Read;
        }
        if task.asked.kind == Kind::AckCount {
            return self.count_replicas(operation, held, turn);
        }
        let matters = task.asked.kind != Kind::Overwrite;
        let mut lacks_record = || match transaction {
            None => held == Version::NONE,
            Some(_) => task.keys().any(|key| turn.held(key).is_none()),
        };
        if matters && self.settings.copies().may_miss_writes(read.needed) && lacks_record() {
            let Some(since) = read.searches_since else {
                read.searches_since = Some(turn.now);
                return self.read(operation, REPLICAS_MAX, turn);
            };
            if self.may_be_found(task.key.get(), read, since, turn.now) {
                return Step::Wait;
            }
        }
        assert!(!guarded || held < read.promise, "a computed write is newer than its base");
        if transaction.is_none() {
            task.have_replicas_differed = self.repair(task.key.get(), read, held, turn);
            task.has_repaired |= read.repaired != 0;
        }
        Step::Execute
    }

    /// Whether a replica that has not replied yet may have a copy of `key`. The read does not wait
    /// until its deadline for a silent replica: that replica may have no copy, and a miss is cheap
    /// for a cache.
    fn may_be_found(&self, key: Key<'_>, read: &Read, since: Instant, now: Instant) -> bool {
        let is_patient = now.since(since) < SEARCH_PATIENCE;
        let before = now.before(SEARCH_PATIENCE);
        let moves = |node| {
            let peer = self.topology.peer(node, key);
            peer.is_some_and(|peer| self.topology.peers.is_moving(peer, before))
        };
        let peers = &self.topology.peers;
        // Other requests have already waited that long for the replica.
        let was_awaited = |node| {
            let peer = self.topology.peer(node, key);
            peer.is_some_and(|peer| peers.is_stalled_for(peer, SEARCH_PATIENCE, now))
        };
        read.replicas.iter().any(|&Replica { node, boot, state }| {
            // A replica that has just been reported alive will have a link soon.
            !matches!(state, State::Replied(_) | State::Failed)
                && peers.is_alive(node, boot)
                && peers.breaker(node, now) != Some(BreakerState::Open)
                && (is_patient && !was_awaited(node)
                    || moves(node)
                    || matches!(state, State::Arriving(_)))
        })
    }

    /// Handles a replica's reply to a read, or a former holder's reply to a fetch.
    pub(crate) fn read_replied<S: Records, O: Effects>(
        &mut self,
        from: Peer,
        id: OperationId,
        outcome: &ReadOutcome<'_>,
        turn: &mut Turn<'_, S, O>,
    ) {
        self.topology.peers.succeeded(from.node, turn.now);
        self.with(id, turn, |this, operation, turn| {
            let key = operation.task.key.get();
            match &mut operation.phase {
                _ if id != operation.task.round_id() => Step::Wait,
                Phase::Reading(read) if read.replicas.has_asked(from.node) => {
                    if read.is_write_back {
                        return this.on_write_back_reply(operation, from.node, outcome, turn);
                    }
                    let is_newer = matches!(outcome, ReadOutcome::Record(record)
                        if record.version > turn.held_version(key));
                    let Ok(state) = this.take_over(from, key, read.known, outcome, turn) else {
                        return this.decline(&mut operation.task);
                    };
                    operation.task.has_repaired |= is_newer && matches!(state, State::Replied(_));
                    read.replicas.on_reply(from.node, state);
                    // A retry waits for the next check, when the views may agree.
                    match state {
                        State::Unasked | State::Arriving(_) => Step::Wait,
                        _ => this.read(operation, 0, turn),
                    }
                }
                Phase::Fetching(fetch) if fetch.holders.has_asked(from.node) => {
                    let state = match this.take_over(from, key, Version::NONE, outcome, turn) {
                        Ok(state) => state,
                        Err(DoesNotFit(version)) if turn.count_as_evicted(key, version) => {
                            State::Replied(version)
                        }
                        Err(DoesNotFit(_)) => return this.decline(&mut operation.task),
                    };
                    fetch.holders.on_reply(from.node, state);
                    match state {
                        State::Unasked => Step::Wait,
                        _ => this.continue_fetch(operation, turn.now),
                    }
                }
                _ => Step::Wait,
            }
        });
    }

    /// Merges a replica's record into the own store, and returns the resulting state of the
    /// replica; `known` is the version that the request named.
    fn take_over<S: Records, O: Effects>(
        &mut self,
        from: Peer,
        key: Key<'_>,
        known: Version,
        outcome: &ReadOutcome<'_>,
        turn: &mut Turn<'_, S, O>,
    ) -> Result<State<Version>, DoesNotFit> {
        Ok(match *outcome {
            ReadOutcome::Record(record) => {
                let lead = CatchUpTarget::urgent(from, record.version);
                let shared = &mut shared!(self);
                let Some(merged) = self.catch_ups.merge(key, &record, lead, shared, turn) else {
                    return Ok(State::Failed);
                };
                self.legacy.record_sighting(key, record.version, from, &self.topology);
                match merged {
                    Merged::Stored | Merged::Same | Merged::Older(_) => {
                        State::Replied(record.version)
                    }
                    Merged::TooLarge | Merged::NoMemory => return Err(DoesNotFit(record.version)),
                    Merged::Behind if self.catch_ups.is_resting(key, turn.now) => {
                        return Err(DoesNotFit(record.version));
                    }
                    Merged::Behind => {
                        self.catch_ups.await_arrival(key, lead, &mut self.timers, turn.now)
                    }
                }
            }
            ReadOutcome::Same => State::Replied(known),
            ReadOutcome::Nothing => State::Replied(Version::NONE),
            ReadOutcome::NotReady | ReadOutcome::OtherView(_) => State::Unasked,
            ReadOutcome::Older(version) | ReadOutcome::Promised(version) => {
                match self.clock.observe(version, turn.now) {
                    Ok(()) => State::Replied(version),
                    Err(_) => State::Failed,
                }
            }
        })
    }

    /// Read repair: sends the local record, which is the newest, to the replicas that returned an
    /// older record. Returns whether there are any.
    fn repair<S: Records, O: Effects>(
        &mut self,
        key: Key<'_>,
        read: &mut Read,
        newest: Version,
        turn: &mut Turn<'_, S, O>,
    ) -> bool {
        let mut has_older = false;
        for replica in read.replicas.iter() {
            let State::Replied(version) = replica.state else { continue };
            assert!(version <= newest, "the newest is here when a read ends");
            if replica.node == self.topology.me || version == newest {
                continue;
            }
            has_older = true;
            if shared!(self).send_record(replica.node, key, turn) {
                self.counters.read_repairs += 1;
                read.repaired |= read.replicas.bit_of(replica.node);
            }
        }
        has_older
    }

    /// Marks the hit of a read that has repaired a replica, unless its requester is too old for that.
    #[cold]
    pub(crate) fn report_repair(&self, task: &mut Task) {
        let is_local = matches!(task.asked.origin, Origin::Client(_));
        if (is_local || self.topology.has_link_version(REPAIRED_LINK_VERSION))
            && let Some(marked) = with_repaired_mark(&task.response, true)
        {
            task.response = marked;
        }
    }

    /// Continues an ack count whose replicas have returned nothing newer than `held`.
    #[cold]
    fn count_replicas<S: Records, O: Effects>(
        &mut self,
        operation: &mut Operation,
        held: Version,
        turn: &mut Turn<'_, S, O>,
    ) -> Step {
        let (task, read) = operation.reading();
        let Some(since) = read.searches_since else {
            read.searches_since = Some(turn.now);
            return self.read(operation, REPLICAS_MAX, turn);
        };
        let asked = AckCount::asked_by(task);
        let has_met = !self.settings.copies().may_miss_writes(read.replicas.replied() as u8);
        // The remembered version may be newer than all records: the request changed nothing, or its
        // item is gone.
        let floor = match (asked.floor, has_met) {
            (Version::NONE, true) => Some(held),
            (Version::NONE, false) => None,
            (floor, true) => Some(floor.min(held)),
            (floor, false) => Some(floor),
        };
        let holders = read.replicas.iter().filter(|replica| match replica.state {
            _ if replica.node == self.topology.me => floor.is_some_and(|floor| held >= floor),
            State::Replied(version) => floor.is_some_and(|floor| version >= floor),
            _ => false,
        });
        let replicas = holders.count() as u8;
        if replicas < asked.replicas && self.may_be_found(task.key.get(), read, since, turn.now) {
            return Step::Wait;
        }
        self.repair(task.key.get(), read, held, turn);
        let counted = AckCount { floor: floor.unwrap_or(Version::NONE), replicas }.to_bytes();
        task.response.clear();
        codec::append_response(&Response::Data(EncodedResp(&counted)), &mut task.response);
        Step::End(Ending::Executed)
    }
}
