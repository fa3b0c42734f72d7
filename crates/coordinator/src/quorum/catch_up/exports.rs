//! Sending side of replica catch-up: sends a lagging replica the writes to a large collection that
//! the replica has missed (deltas), or else a full copy in pieces.

use super::{CatchUps, PATIENCE};
use crate::records::Records;
use crate::state::transaction_keys::Clearance;
use crate::{Effects, Shared, Timer, Turn};
use ringlane_cluster::message::CollectionMessage;
use ringlane_cluster_types::link::Peer;
use ringlane_cluster_types::record::RecordBuf;
use ringlane_cluster_types::version::Version;
use ringlane_types::key::{Key, KeyBuf};
use ringlane_types::time::Instant;

/// Maximum number of collections exported at a time. Further requesters must retry.
const EXPORTS_MAX: usize = 8;
/// Maximum number of deltas per reply, so that replaying them takes only part of a turn.
const DELTAS_MAX: usize = 256;
/// A longer reply, which holds one long element, is not added to a full link. Its transfer can take
/// so long that the request is repeated, and copies of the reply would accumulate.
const QUEUED_BYTES_MAX: usize = 1 << 20;

/// The requesting peer and its ticket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Requester {
    pub peer: Peer,
    pub ticket: u64,
}

/// A collection that is being sent.
#[derive(Debug)]
pub(super) struct Export {
    requester: Requester,
    key: KeyBuf,
    /// The store's id for the export.
    number: u64,
    record: RecordBuf,
    /// The number of pieces so far, and the last piece, which may be requested again.
    pieces: u32,
    content: Vec<u8>,
    is_last: bool,
    asked_at: Instant,
}

impl CatchUps {
    /// Sends a further piece of an export. False if the request is the first of its ticket.
    pub(super) fn continue_export<S: Records, O: Effects>(
        &mut self,
        requester: Requester,
        piece: u32,
        key: Key<'_>,
        shared: &mut Shared<'_>,
        turn: &mut Turn<'_, S, O>,
    ) -> bool {
        let is_replaced = |export: &mut Export| {
            export.requester.peer == requester.peer
                && export.requester.ticket < requester.ticket
                && export.key.get() == key
        };
        let replaced = self.exports.extract_if(.., is_replaced);
        replaced.for_each(|export| turn.store.abandon(export.number));
        match self.exports.iter().position(|export| export.requester == requester) {
            Some(at) => self.send_piece(at, piece, shared, turn),
            None if piece > 0 => send_records(requester, true, b"", turn),
            None => return false,
        }
        true
    }

    /// Sends a piece of exactly `version` of a large collection, for a replica to stage.
    pub(crate) fn send_staged<S: Records, O: Effects>(
        &mut self,
        requester: Requester,
        piece: u32,
        key: Key<'_>,
        version: Version,
        shared: &mut Shared<'_>,
        turn: &mut Turn<'_, S, O>,
    ) {
        if self.continue_export(requester, piece, key, shared, turn) {
            return;
        }
        let record = shared.replica.attempts().replicate(key, turn.store, turn.now);
        match record.filter(|record| record.version == version && record.is_large()) {
            Some(record) => {
                self.begin_export(requester, key, RecordBuf::copied(&record), shared, turn)
            }
            None => send_records(requester, false, b"", turn),
        }
    }

    /// Replies to the `message` of a core that holds version `held` of `key`.
    pub(super) fn send_wanted<S: Records, O: Effects>(
        &mut self,
        requester: Requester,
        key: Key<'_>,
        held: Version,
        message: &[u8],
        shared: &mut Shared<'_>,
        turn: &mut Turn<'_, S, O>,
    ) {
        // The deltas that precede an intent are sent at once: the intent may need them to commit.
        let point = shared.topology.point_of(key);
        let stored = turn.held_version(key);
        let has_decided_part = held != Version::NONE
            && turn.held(key).is_some_and(|it| it.is_large)
            && shared.legacy.is_undecided(point, stored)
            && (shared.replica.history().between(key, held, stored).and_then(|mut all| all.next()))
                .is_some_and(|first| !shared.legacy.is_undecided(point, first.version));
        let from = requester.peer;
        let settings = shared.settings;
        if !has_decided_part
            && shared.legacy.clear_message(from, message, [(key, held)], settings, turn)
                != Clearance::Proceed
        {
            return;
        }
        let record = shared.replica.attempts().disclose(key, turn.store, turn.now);
        let mut records = Vec::new();
        let mut has_more = false;
        match record.filter(|record| record.version > held) {
            None => {}
            Some(record) if !record.is_large() => {
                CollectionMessage::add_record(&record, &mut records);
            }
            Some(record) => {
                let record = RecordBuf::copied(&record);
                // A requester that holds nothing, or cannot apply deltas, gets a copy instead of
                // the collection's whole history.
                let deltas = shared.replica.history().between(key, held, record.version());
                let Some(deltas) = deltas.filter(|_| held != Version::NONE) else {
                    return self.begin_export(requester, key, record, shared, turn);
                };
                for (count, delta) in deltas.enumerate() {
                    // Keep the message short, so that later writes do not overtake it.
                    let bytes = records.len() + delta.value_bytes();
                    has_more = count == DELTAS_MAX
                        || shared.legacy.is_undecided(point, delta.version)
                        || count > 0 && bytes > shared.settings.long_bytes * 7 / 8;
                    if has_more {
                        break;
                    }
                    CollectionMessage::add_record(&delta, &mut records);
                }
            }
        }
        if has_more && shared.replica.needs_history(turn.now) {
            shared.replica.keep_history(turn.now.after(PATIENCE));
        }
        send_records(requester, has_more, &records, turn);
    }

    fn begin_export<S: Records, O: Effects>(
        &mut self,
        requester: Requester,
        key: Key<'_>,
        record: RecordBuf,
        shared: &mut Shared<'_>,
        turn: &mut Turn<'_, S, O>,
    ) {
        let running = &mut self.exports;
        if running.len() < EXPORTS_MAX
            && let Some(number) = turn.store.begin_export(key, turn.now)
        {
            running.push(Export {
                requester,
                key: key.into(),
                number,
                record,
                pieces: 0,
                content: Vec::new(),
                is_last: false,
                asked_at: turn.now,
            });
            shared.timers.bring_forward(Timer::CatchUps, turn.now.after(PATIENCE));
            self.send_piece(self.exports.len() - 1, 0, shared, turn);
        }
    }

    /// Sends the next piece of an export, or the last one again.
    fn send_piece<S: Records, O: Effects>(
        &mut self,
        at: usize,
        piece: u32,
        shared: &mut Shared<'_>,
        turn: &mut Turn<'_, S, O>,
    ) {
        let export = &mut self.exports[at];
        let Requester { peer: to, ticket } = export.requester;
        if piece == export.pieces {
            export.content.clear();
            let bytes = 2 * shared.settings.long_bytes;
            let Some(has_more) = turn.store.export(export.number, bytes, &mut export.content)
            else {
                self.exports.swap_remove(at);
                return send_records(Requester { peer: to, ticket }, true, b"", turn);
            };
            export.pieces = piece + 1;
            export.is_last = !has_more;
        } else if piece != export.pieces - 1 {
            return;
        }
        export.asked_at = turn.now;
        shared.replica.keep_history(turn.now.after(PATIENCE));
        let is_last = export.is_last;
        if let Some(out) = buffer_for_reply(to, export.content.len(), turn.effects) {
            let content = &export.content[..];
            let record = export.record.get();
            CollectionMessage::Piece { ticket, piece, is_last, content, record }.write(out);
        }
        if is_last {
            self.exports.swap_remove(at);
        }
    }

    /// Ends the exports that are no longer being requested. Returns the time of the next check.
    pub(super) fn end_idle_exports<S: Records, O: Effects>(
        &mut self,
        turn: &mut Turn<'_, S, O>,
    ) -> Option<Instant> {
        let running = &mut self.exports;
        let now = turn.now;
        let idle = running.extract_if(.., |export| export.asked_at.after(PATIENCE) <= now);
        idle.for_each(|export| turn.store.abandon(export.number));
        running.iter().map(|export| export.asked_at.after(PATIENCE)).min()
    }
}

fn send_records<S, O: Effects>(
    Requester { peer: to, ticket }: Requester,
    has_more: bool,
    records: &[u8],
    turn: &mut Turn<'_, S, O>,
) {
    if let Some(out) = buffer_for_reply(to, records.len(), turn.effects) {
        CollectionMessage::Records { ticket, has_more, records }.write(out);
    }
}

/// The link's buffer, if it takes a reply of this many `bytes`.
fn buffer_for_reply(to: Peer, bytes: usize, effects: &mut impl Effects) -> Option<&mut Vec<u8>> {
    (bytes <= QUEUED_BYTES_MAX || effects.takes_long_reply(to)).then(|| effects.buffer_for(to))?
}
