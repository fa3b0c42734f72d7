//! Sends a large collection to a replica that is catching up: as deltas from the history, or else
//! as a full copy in pieces.

use super::super::link::Peer;
use super::super::message::CollectionMessage;
use super::super::record::{Record, RecordBuf};
use super::super::store::ReplicaStore;
use super::super::version::Version;
use super::catch_up_queue::PATIENCE;
use super::commit::Clearance;
use super::{Coordinator, Effects, Timer, Turn};
use ringlane_types::key::{Key, KeyBuf};
use ringlane_types::time::Instant;

/// Maximum number of collections exported at a time. Further requesters must retry.
const EXPORTS_MAX: usize = 8;
/// Maximum number of deltas per reply, so that replaying them takes only part of a turn.
const DELTAS_MAX: usize = 256;
/// The history has this part of the memory for operations, and all of it while a collection is sent: its receiver
/// will need all that happens meanwhile.
const HISTORY_PART: usize = 8;

/// The requesting peer and its ticket.
type Requester = (Peer, u64);

/// A collection that is being sent.
#[derive(Debug)]
struct Export {
    requester: Requester,
    key: KeyBuf,
    /// The store's number for it.
    number: u64,
    record: RecordBuf,
    /// How many pieces have been made, and the last one, which may be asked for again.
    pieces: u32,
    content: Vec<u8>,
    asked_at: Instant,
}

/// The exports of one core.
#[derive(Debug, Default)]
pub(super) struct Exports {
    running: Vec<Export>,
    /// The time until which a receiver may request the deltas written during an export.
    needs_history_until: Instant,
}

impl Coordinator {
    /// Adds `record`, which was just stored, to the history if it is a delta.
    pub(super) fn remember(&mut self, key: Key<'_>, record: &Record<'_>, now: Instant) {
        let part = if self.exports.needs_history_until > now { 1 } else { HISTORY_PART };
        self.history.add(key, record, self.settings.operation_bytes_max / part);
    }

    /// Sends a further piece of an export. False if the request is the first of its ticket.
    fn continue_export<S: ReplicaStore, O: Effects>(
        &mut self,
        requester: Requester,
        piece: u32,
        key: Key<'_>,
        turn: &mut Turn<'_, S, O>,
    ) -> bool {
        let is_replaced = |it: &mut Export| {
            it.requester.0 == requester.0 && it.requester.1 < requester.1 && it.key.get() == key
        };
        let replaced = self.exports.running.extract_if(.., is_replaced);
        replaced.for_each(|export| turn.store.abandon(export.number));
        match self.exports.running.iter().position(|it| it.requester == requester) {
            Some(at) => self.send_piece(at, piece, turn),
            None if piece > 0 => send_records(requester, true, b"", turn),
            None => return false,
        }
        true
    }

    /// Sends a piece of exactly `version` of a large collection, for a replica to stage.
    pub(super) fn send_staged<S: ReplicaStore, O: Effects>(
        &mut self,
        requester: Requester,
        piece: u32,
        key: Key<'_>,
        version: Version,
        turn: &mut Turn<'_, S, O>,
    ) {
        if self.continue_export(requester, piece, key, turn) {
            return;
        }
        let record = self.attempts.replicate(key, turn.store, turn.now);
        match record.filter(|record| record.version == version && record.is_large()) {
            Some(record) => self.begin_export(requester, key, RecordBuf::copied(&record), turn),
            None => send_records(requester, false, b"", turn),
        }
    }

    /// Replies to the `message` of a core that holds version `held` of `key`, or all before `piece`
    /// of a copy.
    pub(super) fn send_wanted<S: ReplicaStore, O: Effects>(
        &mut self,
        requester: Requester,
        piece: u32,
        (key, held): (Key<'_>, Version),
        message: &[u8],
        turn: &mut Turn<'_, S, O>,
    ) {
        if self.continue_export(requester, piece, key, turn) {
            return;
        }
        // The deltas that precede an intent are sent at once: the intent may need them to commit.
        let (point, stored) = (self.point_of(key), turn.held_version(key));
        let has_decided_part = held != Version::NONE
            && turn.held(key).is_some_and(|it| it.is_large)
            && self.is_undecided(point, stored)
            && (self.history.between(key, held, stored).and_then(|mut all| all.next()))
                .is_some_and(|first| !self.is_undecided(point, first.version));
        if !has_decided_part
            && self.clear_message(requester.0, message, [(key, held)], turn) != Clearance::Proceed
        {
            return;
        }
        let record = self.attempts.disclose(key, turn.store, turn.now);
        let (mut records, mut has_more) = (Vec::new(), false);
        match record.filter(|record| record.version > held) {
            None => {}
            Some(record) if !record.is_large() => {
                CollectionMessage::add_record(&record, &mut records);
            }
            Some(record) => {
                let record = RecordBuf::copied(&record);
                // A requester that holds nothing, or cannot apply deltas, gets a copy instead of
                // the collection's whole history.
                let is_amendable = held != Version::NONE;
                let Some(deltas) =
                    self.history.between(key, held, record.version()).filter(|_| is_amendable)
                else {
                    return self.begin_export(requester, key, record, turn);
                };
                for (count, delta) in deltas.enumerate() {
                    // As a short message it is not overtaken by the writes that follow it.
                    let bytes = records.len() + delta.value_bytes();
                    has_more = count == DELTAS_MAX
                        || self.is_undecided(point, delta.version)
                        || count > 0 && bytes > self.settings.long_bytes * 7 / 8;
                    if has_more {
                        break;
                    }
                    CollectionMessage::add_record(&delta, &mut records);
                }
            }
        }
        if has_more && self.exports.needs_history_until > turn.now {
            self.exports.needs_history_until = turn.now.after(PATIENCE);
        }
        send_records(requester, has_more, &records, turn);
    }

    fn begin_export<S: ReplicaStore, O: Effects>(
        &mut self,
        requester: Requester,
        key: Key<'_>,
        record: RecordBuf,
        turn: &mut Turn<'_, S, O>,
    ) {
        let running = &mut self.exports.running;
        if running.len() < EXPORTS_MAX
            && let Some(number) = turn.store.begin_export(key, turn.now)
        {
            let (key, content, asked_at) = (key.into(), Vec::new(), turn.now);
            running.push(Export { requester, key, number, record, pieces: 0, content, asked_at });
            self.timers.bring_forward(Timer::CatchUps, turn.now.after(PATIENCE));
            self.send_piece(self.exports.running.len() - 1, 0, turn);
        }
    }

    /// Sends the next piece of an export, or the last one again.
    fn send_piece<S: ReplicaStore, O: Effects>(
        &mut self,
        at: usize,
        piece: u32,
        turn: &mut Turn<'_, S, O>,
    ) {
        let export = &mut self.exports.running[at];
        let ((to, ticket), mut is_last) = (export.requester, false);
        if piece == export.pieces {
            export.content.clear();
            let bytes = 2 * self.settings.long_bytes;
            let Some(has_more) = turn.store.export(export.number, bytes, &mut export.content)
            else {
                self.exports.running.swap_remove(at);
                return send_records((to, ticket), true, b"", turn);
            };
            (export.pieces, is_last) = (piece + 1, !has_more);
        } else if piece != export.pieces - 1 {
            return;
        }
        export.asked_at = turn.now;
        self.exports.needs_history_until = turn.now.after(PATIENCE);
        if let Some(out) = turn.effects.buffer_for(to) {
            let (content, record) = (&export.content[..], export.record.get());
            CollectionMessage::Piece { ticket, piece, is_last, content, record }.write(out);
        }
        if is_last {
            self.exports.running.swap_remove(at);
        }
    }

    /// Ends the exports that are no longer being requested. Returns the time of the next check.
    pub(super) fn end_idle_exports<S: ReplicaStore, O: Effects>(
        &mut self,
        turn: &mut Turn<'_, S, O>,
    ) -> Option<Instant> {
        let (running, now) = (&mut self.exports.running, turn.now);
        let idle = running.extract_if(.., |export| export.asked_at.after(PATIENCE) <= now);
        idle.for_each(|export| turn.store.abandon(export.number));
        running.iter().map(|export| export.asked_at.after(PATIENCE)).min()
    }
}

fn send_records<S, O: Effects>(
    (to, ticket): Requester,
    has_more: bool,
    records: &[u8],
    turn: &mut Turn<'_, S, O>,
) {
    if let Some(out) = turn.effects.buffer_for(to) {
        CollectionMessage::Records { ticket, has_more, records }.write(out);
    }
}
