//! Catch-up: fetches a newer version of a large collection that this core cannot derive from its
//! own copy.
//!
//! Reads, repairs, hints, anti-entropy and range transfers carry only the version of a large
//! collection. A core whose copy is older pulls from the sender, one reply at a time (`exports`).
//! The core receives the missing deltas if the sender still has them. Otherwise it receives a
//! point-in-time copy of the collection in pieces, followed by the deltas since that copy.
//!
//! ```text
//! Want (held) -> Records (deltas) -> Want (held) -> ...
//! Want (held) -> Piece 0 -> Want 1 -> ... -> last Piece -> Want (its version) -> Records -> ...
//! ```
//!
//! Received data is merged like a repair and acknowledges no write: the write is resent and checked
//! as usual. A record of any size that would replace an undecided transaction's is also fetched
//! this way, once that transaction is decided.
//!
//! Rejected alternative: pushing the pieces, which needs a second kind of flow control besides the
//! receiver's pace.

use std::time::Duration;

use super::super::link::Peer;
use super::super::message::{CollectionMessage, IntentMessage, Message};
use super::super::record::Record;
use super::super::store::{Merged, ReplicaStore};
use super::super::version::Version;
use super::background_tasks::BackgroundTasks;
use super::catch_up_queue::{
    ASK_AGAIN_AFTER, CatchUp, CatchUpTarget, PATIENCE, RUNNING_MAX, Staging, URGENT_MAX,
};
use super::operation::Operation;
use super::phase::Phase;
use super::range_transfer::Arrival;
use super::replicas::{Replicas, State};
use super::{CHECK_EVERY, Coordinator, Effects, Timer, Turn};
use ringlane_types::key::Key;
use ringlane_types::time::Instant;

/// A source that has sent no piece yet is given up sooner.
const FIRST_PATIENCE: Duration = Duration::from_secs(1);
/// A collection that has found no memory is left alone for this long.
const REST: Duration = Duration::from_secs(10);

/// The next step of a catch-up after a reply.
enum Next {
    Piece,
    StartOver,
    /// The record would replace an intent, so it is requested again after a pause.
    Postpone,
    /// The source has nothing more.
    Done,
    /// It cannot be stored.
    Rest,
}

impl Coordinator {
    /// Handles a message of a catch-up.
    #[cold]
    pub(super) fn collection_message<S: ReplicaStore, O: Effects>(
        &mut self,
        from: Peer,
        bytes: &[u8],
        turn: &mut Turn<'_, S, O>,
    ) {
        let message = match CollectionMessage::read(bytes) {
            Ok(CollectionMessage::Want { ticket, piece, held, key }) => {
                return self.send_wanted((from, ticket), piece, (key, held), bytes, turn);
            }
            Ok(message) => message,
            Err(_) => return self.counters.malformed += 1,
        };
        let has_reply = |it: &CatchUp| {
            it.lead.source == from
                && match message {
                    CollectionMessage::Piece { ticket, piece, .. } => {
                        (ticket, piece) == (it.ticket, it.piece)
                    }
                    CollectionMessage::Records { ticket, .. } => ticket == it.ticket,
                    CollectionMessage::Want { .. } => false,
                }
        };
        let Some(at) = self.catch_ups.running.iter().position(has_reply) else { return };
        let mut catch_up = self.catch_ups.running.swap_remove(at);
        catch_up.heard_at = turn.now;
        self.counters.caught_up_bytes += bytes.len() as u64;
        let next = match message {
            CollectionMessage::Piece { is_last, content, record, .. } => {
                self.take_piece(&mut catch_up, (&record, content, is_last), turn)
            }
            CollectionMessage::Records { has_more, records, .. } => {
                self.take_records(&mut catch_up, (records, has_more), turn)
            }
            CollectionMessage::Want { .. } => unreachable!("it is no answer"),
        };
        self.go_on(catch_up, next, bytes.len(), turn);
    }

    fn take_piece<S: ReplicaStore, O: Effects>(
        &mut self,
        catch_up: &mut CatchUp,
        (record, content, is_last): (&Record<'_>, &[u8], bool),
        turn: &mut Turn<'_, S, O>,
    ) -> Next {
        let key = catch_up.key.get();
        if self.clock.observe(record.version, turn.now).is_err() {
            return Next::Rest;
        }
        if turn.held_version(key) >= record.version && catch_up.stages != Some(Staging::Base) {
            (catch_up.needs_whole, catch_up.stages) = (false, None);
            return Next::StartOver;
        }
        let source = catch_up.lead.source;
        if catch_up.stages.is_none()
            && self.shared().would_bury_intent(source, (key, record.version), turn)
        {
            return Next::Postpone;
        }
        let Some(import) = turn.store.import(key, catch_up.import, content, turn.now) else {
            return Next::Rest;
        };
        catch_up.import = Some(import);
        if !is_last {
            return Next::Piece;
        }
        catch_up.needs_whole = false;
        self.counters.collections_copied += 1;
        if catch_up.stages.is_some() {
            self.keep_staged(catch_up, record, turn);
            return Next::Done;
        }
        match turn.store.merge_imported(key, import, record, turn.now) {
            Merged::Stored | Merged::Same => Next::StartOver,
            // It is flushed here, which the source does not know yet.
            Merged::Older(_) if record.version >= catch_up.lead.version => Next::Done,
            Merged::Older(_) => Next::StartOver,
            Merged::TooLarge | Merged::NoMemory | Merged::Behind => Next::Rest,
        }
    }

    fn take_records<S: ReplicaStore, O: Effects>(
        &mut self,
        catch_up: &mut CatchUp,
        (records, has_more): (&[u8], bool),
        turn: &mut Turn<'_, S, O>,
    ) -> Next {
        let key = catch_up.key.get();
        for record in CollectionMessage::records(records) {
            if self.clock.observe(record.version, turn.now).is_err() {
                return Next::Rest;
            }
            if catch_up.stages == Some(Staging::Base) {
                self.keep_staged(catch_up, &record, turn);
                return Next::Done;
            }
            if self.shared().would_bury_intent(catch_up.lead.source, (key, record.version), turn) {
                return Next::Postpone;
            }
            match turn.store.merge(key, &record, turn.now) {
                Merged::Stored => self.remember(key, &record, turn.now),
                Merged::Same | Merged::Older(_) => {}
                Merged::TooLarge | Merged::NoMemory => return Next::Rest,
                Merged::Behind => {
                    catch_up.needs_whole = true;
                    return Next::StartOver;
                }
            }
        }
        // The source may have received more writes since it replied.
        let lacks = catch_up.lead.version > catch_up.asked_for.max(turn.held_version(key));
        if has_more || lacks { Next::StartOver } else { Next::Done }
    }

    /// Sends the next request or ends the catch-up, and notifies the waiters on its key.
    fn go_on<S: ReplicaStore, O: Effects>(
        &mut self,
        mut catch_up: CatchUp,
        next: Next,
        bytes: usize,
        turn: &mut Turn<'_, S, O>,
    ) {
        let (key, lead) = (catch_up.key.clone(), catch_up.lead);
        if let Next::Piece = next {
            catch_up.piece += 1;
        } else {
            catch_up.import.take().into_iter().for_each(|import| turn.store.abandon(import));
            (catch_up.ticket, catch_up.piece) = (0, 0);
        }
        let is_over = matches!(next, Next::Done | Next::Rest);
        // A staged copy is not stored yet, so it completes no hint and no range transfer.
        let is_stored = is_over && catch_up.stages.is_none();
        if !matches!(next, Next::Piece) {
            self.wake_recovery(key.get());
        }
        if !is_over {
            match next {
                Next::Postpone => catch_up.due = turn.now.after(CHECK_EVERY),
                _ => self.ask_source(&mut catch_up, turn),
            }
            self.catch_ups.running.push(catch_up);
        } else if is_stored
            && lead.hint != 0
            && let Some(out) = turn.effects.buffer_for(lead.source)
        {
            Message::Merged { ticket: lead.hint }.write(out);
        }
        if let Next::Rest = next {
            let resting = &mut self.catch_ups.resting;
            if resting.front().is_some_and(|(_, until)| *until <= turn.now) {
                resting.pop_front();
            }
            resting.truncate(4 * URGENT_MAX);
            resting.push_back((key.clone(), turn.now.after(REST)));
        }
        let BackgroundTasks { transfers, mut shared, .. } = self.background_tasks();
        let arrival = Arrival { key: key.get(), bytes, ended: is_stored.then_some(lead) };
        transfers.on_arrival(arrival, &mut shared, turn);
        if lead.is_urgent && !matches!(next, Next::Piece) {
            let waits = |operation: &Operation| {
                matches!(operation.phase, Phase::Reading(_) | Phase::Fetching(_))
                    && operation.task.keys().any(|other| other == key.get())
            };
            self.recheck(waits, turn);
        }
        self.timers.bring_forward(Timer::CatchUps, turn.now);
    }

    fn ask_source<S: ReplicaStore, O: Effects>(
        &mut self,
        catch_up: &mut CatchUp,
        turn: &mut Turn<'_, S, O>,
    ) {
        if catch_up.ticket == 0 {
            (catch_up.ticket, catch_up.asked_for) =
                (self.clock.next(turn.now).0, catch_up.lead.version);
        }
        catch_up.due = turn.now.after(ASK_AGAIN_AFTER);
        let (key, CatchUp { ticket, piece, .. }) = (catch_up.key.get(), &*catch_up);
        let needs_whole = catch_up.needs_whole || catch_up.stages == Some(Staging::Base);
        let held = if needs_whole { Version::NONE } else { turn.held_version(key) };
        if let Some(out) = turn.effects.buffer_for(catch_up.lead.source) {
            let (ticket, piece) = (*ticket, *piece);
            match catch_up.stages {
                None | Some(Staging::Base) => {
                    CollectionMessage::Want { ticket, piece, held, key }.write(out)
                }
                Some(Staging::Result(version)) => {
                    IntentMessage::Stage { ticket, piece, version, key }.write(out)
                }
            }
        }
    }

    /// Begins catch-ups, asks again, and gives up those whose other side is silent.
    pub(super) fn run_catch_ups<S: ReplicaStore, O: Effects>(&mut self, turn: &mut Turn<'_, S, O>) {
        if !self.timers.is_due(Timer::CatchUps, turn.now) {
            return;
        }
        let now = turn.now;
        let is_lost = |it: &mut CatchUp| {
            let patience = if it.piece == 0 { FIRST_PATIENCE } else { PATIENCE };
            !self.topology.peers.is_present(it.lead.source.node)
                || now.since(it.heard_at) > patience
        };
        let lost = self.catch_ups.running.extract_if(.., is_lost);
        lost.filter_map(|it| it.import).for_each(|import| turn.store.abandon(import));
        while self.catch_ups.running.len() < RUNNING_MAX
            && let Some(key) = self.catch_ups.order.pop_front()
        {
            let lead = self.catch_ups.waiting.remove(key.get()).expect("it waits");
            if turn.held_version(key.get()) < lead.version {
                self.catch_ups.follow(key.get(), lead, now);
            }
        }
        let mut running = std::mem::take(&mut self.catch_ups.running);
        running.iter_mut().filter(|it| it.due <= now).for_each(|it| self.ask_source(it, turn));
        let due = running.iter().map(|it| it.due).chain(self.end_idle_exports(turn));
        let due = due.chain(self.expire_staged(turn)).min();
        self.catch_ups.running = running;
        self.timers.set(Timer::CatchUps, due);
    }

    /// Marks a replica as replied once its newer version has arrived. If that version is no longer
    /// being fetched, the replica is asked again.
    pub(super) fn record_arrivals<S: ReplicaStore, O: Effects>(
        &self,
        key: Key<'_>,
        replicas: &mut Replicas<Version>,
        turn: &mut Turn<'_, S, O>,
    ) {
        for replica in replicas.iter_mut() {
            let State::Arriving(version) = replica.state else { continue };
            if turn.held_version(key) >= version {
                replica.state = State::Replied(version);
            } else if !self.catch_ups.has(key) {
                replica.state = State::Unasked;
            }
        }
    }

    /// Requests a catch-up to the version that a replica has returned, and returns that replica's
    /// state.
    pub(super) fn await_arrival(
        &mut self,
        key: Key<'_>,
        lead: CatchUpTarget,
        now: Instant,
    ) -> State<Version> {
        self.shared().catch_up(key, lead, now);
        match self.catch_ups.has(key) {
            true => State::Arriving(lead.version),
            false if self.catch_ups.is_resting(key, now) => State::Failed,
            false => State::Unasked,
        }
    }

    /// Returns the number of large collections that this core is catching up on, and the bytes of
    /// retained deltas.
    pub fn catch_up_stats(&self) -> (usize, usize) {
        (self.catch_ups.len(), self.history.bytes())
    }
}
