//! Runs long searches and removals (such as LPOS, LREM and ZREMRANGEBYSCORE) over many turns
//! (event-loop iterations) in a replicated shard.
//!
//! A cluster locks nothing, and a replica cannot make its coordinator wait for seconds. Such a
//! command therefore takes effect at once, except on the elements: the record gets its version, the
//! command is logged in the journal, and the command can be sent to replicas. The work on the
//! elements goes into the collection's *backlog*, which advances by a bounded amount per turn.
//! Commands that a replica receives for replay meanwhile queue up in the same backlog.
//!
//! Any operation that needs the elements first [finishes](Shard::finish_backlog) the backlog, so a
//! partly applied command is never visible. That makes for a long turn, which callers avoid by
//! waiting while the key [is busy](Shard::is_busy).
//!
//! The requester receives a ticket, as for the next part of a long reply, and polls with the ticket
//! until the reply is ready.
//!
//! Rejected alternative: splitting the command into several short writes, because a failure would
//! leave only some of them applied.

use super::FIRST_REPLY_BYTES;
use crate::Shard;
use crate::backlogs::{Backlog, Queued};
use crate::continuation::Continuation;
use crate::keyspace::{keyspace, naming};
use ringlane_memory::item::{self, Head};
use ringlane_types::call::{Arguments, Call};
use ringlane_types::command::Access;
use ringlane_types::data::{DataWriter, EncodedResp, NextPart};
use ringlane_types::hash::KeyHash;
use ringlane_types::request::{NEEDS_SLICES, ReplyLimit, Request, Response};
use ringlane_types::time::Instant;

/// The work budget per turn, and the minimum cost of a slice.
const WORK_MAX: u32 = 192;
const SLICE_WORK: u32 = 2;

const TOO_MANY: &[u8] = b"-OOM too many long commands are at work: try again\r\n";

impl Shard {
    /// Runs a collection command in a replicated shard.
    #[inline(never)]
    pub(crate) fn call_on_record(
        &mut self,
        request: &Request<'_>,
        call: &Call<'_>,
        now: Instant,
    ) -> Response<'_> {
        let (reply_limit, is_alone) = (call.reply_limit, self.collections.lent.is_none());
        let may_come_again = is_alone && reply_limit.is_limited() && !reply_limit.has_time();
        if may_come_again && self.items.is_busy(request.key, request.hash) {
            self.collections.replication.record_call(false, false);
            let value_bytes = FIRST_REPLY_BYTES | NEEDS_SLICES;
            return Response::ReplyTooLarge { value_bytes, request: &[] };
        }
        self.finish_backlog(request.key, request.hash, now);
        if !(is_alone && reply_limit.has_time() && call.function.may_be_queued()) {
            return self.call_collection(request, call, now);
        }
        match self.call_collection(request, call, now) {
            Response::ReplyTooLarge { .. } => {}
            Response::Data(_) => return Response::Data(EncodedResp(&self.scratch.reply)),
            Response::WrongType => return Response::WrongType,
            _ => return Response::OutOfMemory,
        }
        if self.items.backlogs().are_full() {
            return Response::Data(EncodedResp(TOO_MANY));
        }
        let ticket = self.observers.next_ticket(now);
        assert!(self.enqueue(request, call, Some(ticket)), "only a large collection takes long");
        self.reply_later(ticket)
    }

    /// Replays another replica's command, now or in the backlog. Returns false on failure.
    pub(crate) fn repeat(&mut self, request: &Request<'_>, call: &Call<'_>, now: Instant) -> bool {
        if self.items.is_busy(request.key, request.hash) {
            return !self.items.backlogs().are_full() && self.enqueue(request, call, None);
        }
        let reply_limit =
            if call.function.may_be_queued() { ReplyLimit::IN_SLICES } else { ReplyLimit::FULL };
        match self.call_collection(request, &Call { reply_limit, ..*call }, now) {
            Response::Data(data) => !data.is_error(),
            Response::ReplyTooLarge { .. } => self.enqueue(request, call, None),
            _ => false,
        }
    }

    /// Applies a command except for its work on the elements, which is queued. Returns false if the
    /// key holds no large collection of the command's type.
    fn enqueue(&mut self, request: &Request<'_>, call: &Call<'_>, ticket: Option<u64>) -> bool {
        let Some((_, head)) = self.items.find_any(request.key, request.hash) else { return false };
        let is_fit = self.items.type_of(&head) == call.function.value_type();
        let Some(chain) = head.chain(self.items.memory()).filter(|_| is_fit) else { return false };

        let (function, arguments) = (call.function, call.arguments.0.to_vec());
        let base = Some(head.version).filter(|version| *version != self.versions.next_version());
        self.items.backlogs_mut().push(
            request,
            chain,
            Queued { function, arguments, base, ticket },
        );
        let writes = function.access() != Access::Read;
        self.collections.replication.record_call(writes, false);
        if writes {
            self.items.begin_change();
            self.versions.count_changes(1);
            item::set_version(self.items.memory_mut(), head.item, self.versions.next_version());
            let call = Call::new(function, call.arguments);
            self.observers.journal_delta(request, Some(call), Some(head.version), &self.items);
        }
        true
    }

    /// Replies with an empty part and a `ticket` to poll with.
    fn reply_later(&mut self, ticket: u64) -> Response<'_> {
        self.scratch.reply.clear();
        DataWriter(&mut self.scratch.reply).make_part(Some(ticket));
        Response::Data(EncodedResp(&self.scratch.reply))
    }

    /// Returns the reply for `ticket` if it is ready, the ticket again if not, or a miss if the
    /// reply was lost. A requester that cannot wait is a transaction, which blocks other requests,
    /// so one slice runs for it at once.
    fn reply_to_queued(
        &mut self,
        ticket: u64,
        reply_limit: ReplyLimit,
        now: Instant,
    ) -> Response<'_> {
        if let Some(at) = self.items.backlogs().place_of(ticket).filter(|_| !reply_limit.has_time())
        {
            self.advance_backlog(at, now);
        }
        if let Some(reply) = self.items.backlogs_mut().fetch_reply(ticket) {
            self.scratch.reply = reply;
            return Response::Data(EncodedResp(&self.scratch.reply));
        }
        match self.items.backlogs().place_of(ticket) {
            Some(_) => self.reply_later(ticket),
            None => Response::Miss,
        }
    }

    /// Runs a key's backlog, if any, to completion.
    #[inline]
    pub(crate) fn finish_backlog(&mut self, key: &[u8], hash: KeyHash, now: Instant) {
        while self.items.has_backlogs()
            && let Some(at) = self.items.place_of_backlog(key, hash)
        {
            self.advance_backlog(at, now);
        }
    }

    /// Advances the backlogs for one turn. True if work remains.
    #[inline]
    pub fn advance_backlogs(&mut self, now: Instant) -> bool {
        let work = self.items.work();
        while self.items.has_backlogs() && self.items.work().wrapping_sub(work) < WORK_MAX {
            self.advance_backlog(0, now);
        }
        self.items.has_backlogs()
    }

    /// Runs one slice of a backlog, then requeues it.
    #[cold]
    fn advance_backlog(&mut self, at: usize, now: Instant) {
        let mut backlog = self.items.backlogs_mut().take(at);
        let next_cas = self.versions.next_version();
        self.items.add_work(SLICE_WORK);
        self.changing(|shard| {
            if shard.run_queued(&mut backlog, now) {
                shard.items.backlogs_mut().requeue(backlog);
            }
        });
        self.versions.set_next_version(next_cas);
    }

    /// Runs a slice of the first command of a backlog. False if that was the end of the backlog.
    fn run_queued(&mut self, backlog: &mut Backlog, now: Instant) -> bool {
        let Backlog { key, hash, chain, calls, long, .. } = backlog;
        let request = &naming((key, *hash));
        let is_it = |(_, head): &(_, Head)| {
            head.chain(self.items.memory()) == Some(*chain) && self.items.is_alive(head, now)
        };
        let Some((entry, head)) = self.items.find_any(key, *hash).filter(is_it) else {
            return false;
        };
        let call = Call::new(calls[0].function, Arguments(&calls[0].arguments));
        let mut collection = self.collections.take_collection(
            Some(head),
            self.items.type_of(&head),
            &mut self.items,
        );
        long.begin_slice(true, now, &mut self.scratch.reply);
        let has_changed = self.run_slice(&call, Some(head), &mut collection, long, now);
        let has_elements = collection.count() > 0;
        // An emptied collection becomes a tombstone of this version on every replica.
        self.versions.set_next_version(head.version);
        self.return_collection(request, Some((entry, head)), collection, has_changed, now);
        self.allocator.drain_inline(now, &mut keyspace!(self));
        long.end_slice(true, has_changed, &mut self.scratch.reply);
        if long.progress.is_paused() && has_elements {
            return true;
        }
        if long.progress.is_paused() {
            // The last slice of a removal may find nothing left to do.
            long.begin_slice(true, now, &mut self.scratch.reply);
        }
        let is_touched = std::mem::replace(long, Continuation::sliced()).has_changed;
        let done = backlog.pop();
        if EncodedResp(&self.scratch.reply).is_error() && done.function.access() != Access::Read {
            self.give_up_backlog(
                &naming((&backlog.key, backlog.hash)),
                done.base.filter(|_| !is_touched),
                now,
            );
            return false;
        }
        if let Some(ticket) = done.ticket {
            self.items.backlogs_mut().keep_reply(ticket, self.scratch.reply.clone());
        }
        has_elements && !backlog.calls.is_empty()
    }

    /// Handles a command that ran out of memory, so the elements cannot reach the record's version.
    /// The record reverts to `base` if they still match it; otherwise it is lost, as by eviction.
    fn give_up_backlog(&mut self, request: &Request<'_>, base: Option<u64>, now: Instant) {
        let Some((base, (_, head))) = base.zip(self.items.find_any(request.key, request.hash))
        else {
            return keyspace!(self).remove_record(request.key, request.hash);
        };
        self.observers.record_replica(
            request.key,
            request.hash,
            now,
            &mut self.items,
            &self.versions,
        );
        item::set_version(self.items.memory_mut(), head.item, base);
    }

    /// Returns the next part from the cursor that `call` names, or a miss if that cursor has ended.
    #[cold]
    pub(crate) fn read_on(&mut self, hash: KeyHash, call: &Call<'_>, now: Instant) -> Response<'_> {
        self.collections.take_unfinished_call();
        let number = NextPart::named_by(call.arguments).map_or(0, |next| next.number);
        match self.observers.write_next_part(number, hash, now, &mut self.scratch, &mut self.items)
        {
            true => Response::Data(EncodedResp(&self.scratch.reply)),
            false => self.reply_to_queued(number, call.reply_limit, now),
        }
    }
}
