//! A long command on a collection travels as a transaction of its own: its key is locked, so that it can be
//! performed in slices and nobody sees a part of it.
//!
//! Only its shard can tell that it is long, and hands it back. It waits until it is the oldest of its connection,
//! which therefore has one on its way at most. Unlike EXEC it keeps its place in the pipeline.

use super::{OWN, Transaction, Verdict, decoded};
use crate::defer::encoded;
use crate::{Engine, Outbox, Session};
use ringlane_protocol::pipeline::{Allowed, Claim};
use ringlane_types::DatabaseMap;
use ringlane_types::codec;
use ringlane_types::hash::KeyHash;
use ringlane_types::key::Key;
use ringlane_types::request::{NEEDS_SLICES, Response};

impl Engine {
    /// Sends off the oldest request of a connection, which needs slices. False if there is no room for it yet.
    #[cold]
    pub(crate) fn send_off_lone(
        &mut self,
        session: &mut Session,
        outbox: &mut impl Outbox,
    ) -> bool {
        let deferred = session.pipeline.deferred(0);
        let bytes = deferred.value_bytes.expect("it was handed back") & !NEEDS_SLICES;
        // The request is held already, and stays on the account while it travels.
        let reserved = bytes.saturating_add(deferred.request.len() as u32);
        if !outbox.reserve(bytes as usize, Claim::Known) {
            return false;
        }
        let (sequence, deferred) =
            session.pipeline.undefer(0, Allowed { bytes, reserved, alone: true }, true);
        let mut request = codec::decode_request(&deferred.request).expect(OWN);
        if self.owner(&request) == self.config.core {
            self.note_awaited(sequence, &request);
        }
        let database = self.databases().shown(request.hash.database());
        request.hash =
            KeyHash::of_key(Key { database, bytes: request.key }, &self.config.hash_secret);
        let mut transaction = Box::new(Transaction::new(outbox.asker(sequence), false));
        transaction.is_lone = true;
        transaction.push(self.owner(&request), &request);
        transaction.start(bytes as usize);
        assert!(!std::mem::replace(&mut session.is_lone_away, true), "one at a time");
        outbox.transact(self.owner(&request), transaction);
        true
    }
}

impl Transaction {
    /// Whether it is a single request, to be answered by [`Transaction::answer_lone`].
    pub fn is_lone(&self) -> bool {
        self.is_lone
    }

    /// Passes on the answer of one that has come home, as if it came from another core.
    pub fn answer_lone(&mut self, databases: DatabaseMap, answer: impl FnOnce(&Response<'_>)) {
        assert!(self.is_lone && self.is_done());
        if self.has_failed() {
            return answer(&codec::decode_response(&self.failure).expect(OWN));
        }
        let Verdict::NeedsRoom(bytes) = self.verdict else {
            return answer(&self.next_answer(self.parts[0].core));
        };
        // A little more, since the collection may grow meanwhile, or other elements be drawn.
        let value_bytes = (bytes + bytes / 8) as u32 | NEEDS_SLICES;
        let (message, _) = self.parts[0].requests.at(0).expect("its only request");
        answer(&Response::OverAllowance {
            value_bytes,
            request: &encoded(&decoded(message, &databases)),
        });
    }
}
