//! Runs long searches and removals (such as LPOS, LREM and ZREMRANGEBYSCORE) over many turns in a
//! replicated shard.
//!
//! A cluster locks nothing, and a replica cannot make its coordinator wait for seconds. Such a
//! command therefore takes effect at once, except on the elements: the record gets its version, the
//! command is logged in the journal, and the command can be sent to replicas. The work on the
//! elements goes into the collection's *backlog*, which advances by one slice per turn. Commands
//! that a replica receives for replay meanwhile queue up in the same backlog.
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

use std::collections::VecDeque;

use super::{Continuation, FIRST_REPLY_BYTES};
use crate::Shard;
use crate::item::{self, Head};
use crate::record::naming;
use ringlane_collections::Pace;
use ringlane_types::call::{Arguments, Call, KeyCommand};
use ringlane_types::command::Access;
use ringlane_types::data::{DataWriter, EncodedResp};
use ringlane_types::hash::KeyHash;
use ringlane_types::request::{NEEDS_SLICES, ReplyLimit, Request, Response};
use ringlane_types::time::Instant;

/// Work of a turn, and what a slice counts at least.
const WORK_MAX: u32 = 192;
const SLICE_WORK: u32 = 2;
/// So many collections take turns. The others have not begun, and so hold nothing but their commands.
const BEGUN_MAX: usize = 8;
/// What the commands of all backlogs may take. Beyond it clients are refused, and a replica copies the collection.
const QUEUED_BYTES_MAX: usize = 16 << 20;
/// Limit on the bytes of replies that have not been fetched yet. Beyond it the oldest replies are
/// dropped.
const REPLY_BYTES_MAX: usize = 4 << 20;
/// Overhead charged per command or reply, in addition to its bytes.
const OVERHEAD_BYTES: usize = 256;

const TOO_MANY: &[u8] = b"-OOM too many long commands are at work: try again\r\n";

/// The backlogs of a shard.
#[derive(Default)]
pub(crate) struct Backlogs {
    all: VecDeque<Backlog>,
    /// Finished replies with their tickets, oldest first. `reply_bytes` is their charged size.
    replies: VecDeque<(u64, Vec<u8>)>,
    reply_bytes: usize,
}

/// What is still to be done to one collection.
struct Backlog {
    key: Vec<u8>,
    hash: KeyHash,
    chain: u32,
    calls: VecDeque<Queued>,
    /// What they count.
    bytes: usize,
    /// How far the first one has come.
    long: Continuation,
}

struct Queued {
    function: KeyCommand,
    arguments: Vec<u8>,
    /// The version that the elements have before it, unless it follows another command of the same write.
    base: Option<u64>,
    /// The ticket with which the reply is fetched, if a reply is expected.
    ticket: Option<u64>,
}

impl Backlogs {
    #[inline]
    pub(crate) fn are_none(&self) -> bool {
        self.all.is_empty()
    }

    /// Forgets that of a collection that is being freed.
    pub(crate) fn forget(&mut self, chain: u32) {
        self.all.retain(|backlog| backlog.chain != chain);
    }

    pub(super) fn forget_all(&mut self) {
        self.all.clear();
    }

    fn place_of(&self, ticket: u64) -> Option<usize> {
        // Only replicas line up behind others.
        self.all.iter().position(|backlog| backlog.calls[0].ticket == Some(ticket))
    }

    fn are_full(&self) -> bool {
        self.all.iter().map(|backlog| backlog.bytes).sum::<usize>() > QUEUED_BYTES_MAX
    }

    fn keep_reply(&mut self, ticket: u64, reply: Vec<u8>) {
        while self.reply_bytes > REPLY_BYTES_MAX {
            self.take_reply(0);
        }
        self.reply_bytes += OVERHEAD_BYTES + reply.len();
        self.replies.push_back((ticket, reply));
    }

    fn take_reply(&mut self, at: usize) -> Vec<u8> {
        let (_, reply) = self.replies.remove(at).expect("it is counted");
        self.reply_bytes -= OVERHEAD_BYTES + reply.len();
        reply
    }
}

impl Continuation {
    /// Prepares for a command that has a finite reply limit and targets a large replicated
    /// collection.
    pub(super) fn suit_record(&mut self, call: &Call<'_>) {
        let is_put_off = call.function.may_have_parts() && !call.reply_limit.has_time();
        if is_put_off || call.function.may_be_queued() {
            self.pace = Pace::IfShort;
        }
        self.sends_parts = call.reply_limit == ReplyLimit::IN_PARTS;
    }
}

impl Shard {
    /// Runs a command on a collection with replicas.
    #[inline(never)]
    pub(crate) fn call_on_record(
        &mut self,
        request: &Request<'_>,
        call: &Call<'_>,
        now: Instant,
    ) -> Response<'_> {
        let (reply_limit, is_alone) = (call.reply_limit, self.collections.lent.is_none());
        let may_come_again = is_alone && reply_limit.is_limited() && !reply_limit.has_time();
        if may_come_again && self.is_busy(request.key, request.hash) {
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
        if self.collections.backlogs.are_full() {
            return Response::Data(EncodedResp(TOO_MANY));
        }
        let ticket = self.collections.readings.next_number(now);
        assert!(self.enqueue(request, call, Some(ticket)), "only a large collection takes long");
        self.reply_later(ticket)
    }

    /// Repeats a command of another replica, now or in the backlog. False if that has failed.
    pub(super) fn repeat(&mut self, request: &Request<'_>, call: &Call<'_>, now: Instant) -> bool {
        if self.is_busy(request.key, request.hash) {
            return !self.collections.backlogs.are_full() && self.enqueue(request, call, None);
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
        let Some((_, head)) = self.find_any(request.key, request.hash) else { return false };
        let is_fit = self.type_of(&head) == call.function.value_type();
        let Some(chain) = head.chain(self.slab.memory()).filter(|_| is_fit) else { return false };
        let all = &mut self.collections.backlogs.all;
        let at = all.iter().position(|it| it.chain == chain).unwrap_or_else(|| {
            let (key, hash, long) = (request.key.to_vec(), request.hash, Continuation::sliced());
            let bytes = OVERHEAD_BYTES + key.len();
            all.push_back(Backlog { key, hash, chain, calls: VecDeque::new(), bytes, long });
            all.len() - 1
        });
        let (function, arguments) = (call.function, call.arguments.0.to_vec());
        let base = Some(head.version).filter(|version| *version != self.next_cas);
        all[at].bytes += OVERHEAD_BYTES + arguments.len();
        all[at].calls.push_back(Queued { function, arguments, base, ticket });
        let writes = function.access() != Access::Read;
        self.collections.replication.record_call(writes, false);
        if writes {
            self.begin_change();
            self.count_changes(1);
            item::set_version(self.slab.memory_mut(), head.item, self.next_cas);
            let call = Call::new(function, call.arguments);
            self.journal_delta(request, Some(call), Some(head.version));
        }
        true
    }

    /// An empty part, behind which `ticket` asks again.
    fn reply_later(&mut self, ticket: u64) -> Response<'_> {
        self.scratch.reply.clear();
        DataWriter(&mut self.scratch.reply).make_part(Some(ticket));
        Response::Data(EncodedResp(&self.scratch.reply))
    }

    /// Returns the reply for `ticket` if it is ready, the ticket again if not, or a miss if the
    /// reply was lost. A requester that cannot wait is a transaction, which blocks other requests,
    /// so one slice runs for it at once.
    pub(super) fn reply_to_queued(
        &mut self,
        ticket: u64,
        reply_limit: ReplyLimit,
        now: Instant,
    ) -> Response<'_> {
        if let Some(at) =
            self.collections.backlogs.place_of(ticket).filter(|_| !reply_limit.has_time())
        {
            self.advance_backlog(at, now);
        }
        let backlogs = &mut self.collections.backlogs;
        if let Some(at) = backlogs.replies.iter().position(|(other, _)| *other == ticket) {
            self.scratch.reply = backlogs.take_reply(at);
            return Response::Data(EncodedResp(&self.scratch.reply));
        }
        match backlogs.place_of(ticket) {
            Some(_) => self.reply_later(ticket),
            None => Response::Miss,
        }
    }

    /// Whether any collection has a backlog.
    #[inline]
    pub fn has_backlogs(&self) -> bool {
        !self.collections.backlogs.are_none()
    }

    /// Whether the collection of this key has one.
    #[inline]
    pub fn is_busy(&self, key: &[u8], hash: KeyHash) -> bool {
        self.has_backlogs() && self.place_of_backlog(key, hash).is_some()
    }

    fn place_of_backlog(&self, key: &[u8], hash: KeyHash) -> Option<usize> {
        let chain = self.find_any(key, hash)?.1.chain(self.slab.memory())?;
        self.collections.backlogs.all.iter().position(|backlog| backlog.chain == chain)
    }

    /// Does all that is left of the backlog of a key, if it has one.
    #[inline]
    pub(crate) fn finish_backlog(&mut self, key: &[u8], hash: KeyHash, now: Instant) {
        while self.has_backlogs()
            && let Some(at) = self.place_of_backlog(key, hash)
        {
            self.advance_backlog(at, now);
        }
    }

    /// Does a turn's share of the backlogs. True if there is more.
    #[inline]
    pub fn advance_backlogs(&mut self, now: Instant) -> bool {
        let work = self.work;
        while self.has_backlogs() && self.work.wrapping_sub(work) < WORK_MAX {
            self.advance_backlog(0, now);
        }
        self.has_backlogs()
    }

    /// Does a slice of one, which then lets some others go first.
    #[cold]
    fn advance_backlog(&mut self, at: usize, now: Instant) {
        let mut backlog = self.collections.backlogs.all.remove(at).expect("the caller has seen it");
        let next_cas = self.next_cas;
        self.work = self.work.wrapping_add(SLICE_WORK);
        self.changing(|shard| {
            if shard.run_queued(&mut backlog, now) {
                let all = &mut shard.collections.backlogs.all;
                all.insert(all.len().min(BEGUN_MAX - 1), backlog);
            }
        });
        self.next_cas = next_cas;
    }

    /// Runs a slice of the first command of a backlog. False if that was the end of the backlog.
    fn run_queued(&mut self, backlog: &mut Backlog, now: Instant) -> bool {
        let Backlog { key, hash, chain, calls, bytes, long } = backlog;
        let request = &naming((key, *hash));
        let is_it = |(_, head): &(_, Head)| {
            head.chain(self.slab.memory()) == Some(*chain) && self.is_alive(head, now)
        };
        let Some((entry, head)) = self.find_any(key, *hash).filter(is_it) else { return false };
        let call = Call::new(calls[0].function, Arguments(&calls[0].arguments));
        let mut collection = self.take_collection(Some(head), self.type_of(&head));
        long.begin_slice(true, now, &mut self.scratch.reply);
        let has_changed = self.run_slice(&call, Some(head), &mut collection, long, now);
        let has_elements = collection.count() > 0;
        // Without elements it becomes a tombstone of this version, on every replica.
        self.next_cas = head.version;
        self.return_collection(request, Some((entry, head)), collection, has_changed, now);
        self.drain_inline(now);
        long.end_slice(true, has_changed, &mut self.scratch.reply);
        if long.progress.is_paused() && has_elements {
            return true;
        }
        if long.progress.is_paused() {
            // The last slice of a removal may find nothing left to do.
            long.begin_slice(true, now, &mut self.scratch.reply);
        }
        let is_touched = std::mem::replace(long, Continuation::sliced()).has_changed;
        let done = calls.pop_front().expect("it has been run");
        *bytes -= OVERHEAD_BYTES + done.arguments.len();
        if EncodedResp(&self.scratch.reply).is_error() && done.function.access() != Access::Read {
            self.give_up_backlog(request, done.base.filter(|_| !is_touched), now);
            return false;
        }
        if let Some(ticket) = done.ticket {
            self.collections.backlogs.keep_reply(ticket, self.scratch.reply.clone());
        }
        has_elements && !calls.is_empty()
    }

    /// A command has found no memory, so the elements will never be those of the record's version. If they are still
    /// those of version `base`, the record gets that back; else it is lost, as by eviction.
    fn give_up_backlog(&mut self, request: &Request<'_>, base: Option<u64>, now: Instant) {
        let Some((base, (_, head))) = base.zip(self.find_any(request.key, request.hash)) else {
            return self.remove_record(request.key, request.hash);
        };
        self.record_replica(request.key, request.hash, now);
        item::set_version(self.slab.memory_mut(), head.item, base);
    }
}
