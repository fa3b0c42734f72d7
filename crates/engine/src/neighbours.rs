//! Executes a connection's requests directly on the shard of a *neighbour*: another core of the
//! same thread, or one that is borrowed from an idle thread. So a lightly loaded node costs what one core costs.
//!
//! This is only a shortcut. A request takes the mesh whenever the neighbour's other state could
//! matter: locks, earlier tickets, loading, watchers, client tracking, a subscriber who hears of the write, a cluster, or a reply
//! that has to wait for memory.

use arrayvec::ArrayVec;

use crate::defer::COPIED_BYTES_MAX;
use crate::output::write_reply;
use crate::storage::STANDALONE;
use crate::{
    BATCH, Batch, BoundedOutput, Engine, LoadingState, Loan, Outbox, ParsedRequest, Session,
};
use ringlane_protocol::pipeline::Pipeline;
use ringlane_protocol::probable_key;
use ringlane_types::key::Key;
use ringlane_types::request::{Operation, ReplyLimit, Request, Response};
use ringlane_types::time::Instant;

/// A connection that expects longer replies borrows the cores of busy threads too, since the mesh would copy them.
pub(crate) const LONG_REPLY_BYTES: usize = 64 << 10;

impl Engine {
    /// Whether this core may take the shortcut, as a client's core or as a neighbour.
    #[inline]
    pub fn allows_shortcut(&self) -> bool {
        self.storage.cluster.is_none()
            && self.storage.hooks.is_idle()
            && self.admission.loading() == LoadingState::Full
            && !(self.storage.shard.is_followed() && self.may_be_tracked())
            && self.pubsub.trackers() == 0
    }

    /// Whether any core may have clients that track keys.
    #[cold]
    fn may_be_tracked(&self) -> bool {
        self.transactions.subscriptions.as_ref().is_none_or(|it| it.want_changes(false))
    }

    /// Whether a subscriber may hear of a command on `key`, which has the client's database number. Only
    /// the mesh and transactions keep the notifications of several cores in order.
    #[inline]
    pub(crate) fn is_heard(&self, key: Key<'_>) -> bool {
        self.router.orders_events
            && self.transactions.subscriptions.as_ref().is_none_or(|it| it.may_hear_of(key))
    }

    /// Whether a subscriber may hear of a request that has the shard's database number.
    #[inline]
    pub(crate) fn is_heard_write(&self, request: &Request<'_>) -> bool {
        self.router.orders_events && request.operation.may_change() && {
            let database = self.router.databases().shown(request.hash.database());
            self.is_heard(Key { database, bytes: request.key })
        }
    }

    /// The engine of another core, if this thread has it and may execute on it directly.
    #[inline]
    pub(crate) fn neighbour<'o>(
        &self,
        core: u32,
        writes: bool,
        outbox: &'o mut impl Outbox,
    ) -> Option<&'o mut Engine> {
        // A read can find that a key has expired, which its core has to announce.
        let neighbour = outbox.neighbour(core, writes || self.storage.shard.is_followed())?;
        (neighbour.allows_shortcut() && self.allows_shortcut()).then_some(neighbour)
    }

    /// Borrows these cores, up to the first that is in use or, unless it `is_urgent`, whose thread is not idle.
    #[inline(never)]
    pub(crate) fn borrow_cores(
        &self,
        cores: impl Iterator<Item = u32>,
        is_urgent: bool,
        outbox: &mut impl Outbox,
    ) -> Loan {
        let mut loans = cores.filter(|core| *core != self.router.core()).map(|core| {
            if self.allows_shortcut() { outbox.borrow(core, is_urgent) } else { Loan::Refused }
        });
        loans.find(|loan| *loan != Loan::AtHand).unwrap_or(Loan::AtHand)
    }

    /// Borrows the cores of the keys in `batch`, as far as their threads are idle.
    #[inline]
    pub(crate) fn borrow_for_batch(
        &self,
        batch: &Batch<'_>,
        pipeline: &Pipeline,
        outbox: &mut impl Outbox,
    ) {
        if outbox.has_other_threads() && pipeline.is_empty() && self.storage.cluster.is_none() {
            let is_urgent = pipeline.usual_reply_limit(usize::MAX) > LONG_REPLY_BYTES;
            self.borrow_cores(batch.iter().map(|asked| asked.owner), is_urgent, outbox);
        }
    }

    /// Borrows the core that the next request probably needs, for a connection that expects long replies. Returns
    /// whether that has to wait for a later turn.
    #[cold]
    #[inline(never)]
    pub(crate) fn awaits_long_value(
        &self,
        session: &Session,
        input: &[u8],
        outbox: &mut impl Outbox,
    ) -> bool {
        session.pipeline.is_empty()
            && !session.is_amid_split()
            && probable_key(input).is_some_and(|bytes| {
                let key = Key { database: session.decoder.database(), bytes };
                self.awaits_core(self.router.core_of(key), outbox)
            })
    }

    /// Borrows `core`, even from a busy thread. Returns whether that has to wait for a later turn.
    pub(crate) fn awaits_core(&self, core: u32, outbox: &mut impl Outbox) -> bool {
        self.borrow_cores([core].into_iter(), true, outbox) == Loan::Later
            && outbox.await_core(core)
    }

    /// Prefetches the buckets, and then the items, of the keys in `batch` that neighbours own.
    #[inline(never)]
    pub(crate) fn prefetch_neighbours(&self, batch: &Batch<'_>, outbox: &impl Outbox) {
        let foreign = batch.iter().filter(|asked| asked.owner != self.router.core());
        let keys =
            foreign.filter_map(|it| Some((outbox.neighbour_shard(it.owner)?, it.request.hash)));
        let keys: ArrayVec<_, BATCH> = keys.collect();
        keys.iter().for_each(|(shard, hash)| shard.prefetch_bucket(*hash));
        for run in keys.chunk_by(|one, other| std::ptr::eq(one.0, other.0)) {
            run[0].0.prefetch_items(run.iter().map(|(_, hash)| *hash));
        }
    }

    /// The engine of core `owner`, if that is a neighbour which can serve `request` at once, or `was_free` for its command.
    #[inline]
    pub(crate) fn free_neighbour<'o>(
        &self,
        owner: u32,
        request: &Request<'_>,
        was_free: bool,
        outbox: &'o mut impl Outbox,
    ) -> Option<&'o mut Engine> {
        if self.is_heard_write(request) && !was_free {
            return None;
        }
        let neighbour = self.neighbour(owner, request.operation.may_change(), outbox)?;
        let is_free =
            was_free || !neighbour.is_contended() && !neighbour.yields_to_blocked(request);
        is_free.then_some(neighbour)
    }

    /// Executes a request on a free `neighbour`, unless its reply is too long. Returns the work of its shard. The
    /// connection must have no request in flight.
    #[inline]
    pub(crate) fn execute_on_neighbour(
        &mut self,
        neighbour: &mut Engine,
        ParsedRequest { request, reply_context, .. }: &mut ParsedRequest<'_>,
        pipeline: &mut Pipeline,
        now: Instant,
        out: &mut impl BoundedOutput,
    ) -> Option<u32> {
        let is_sent_from_item = matches!(request.operation, Operation::Get(_))
            && !(request.operation.returns_copy() || reply_context.form.copies_value())
            && !reply_context.form.is_part();
        let limit = request.operation.reply_limit();
        let former = limit.map(|limit| std::mem::replace(limit, ReplyLimit(COPIED_BYTES_MAX)));
        let before = neighbour.storage.shard.work();
        loop {
            let mut long_bytes = None;
            neighbour.storage.execute_here::<STANDALONE>(request, now, true, |response| {
                if let Response::ReplyTooLarge { value_bytes, .. } = response {
                    return long_bytes = Some(*value_bytes);
                }
                self.commands.call(&reply_context.form);
                self.commands.end_with(&reply_context.form, response);
                write_reply(reply_context, response, pipeline, now, out);
            });
            let Some(bytes) = long_bytes else { break };
            let limit = request.operation.reply_limit().expect("only these are put off");
            neighbour.storage.shard.collect_loans();
            let fits = u64::from(bytes) <= neighbour.storage.shard.foreign_pin_bytes_max();
            if !is_sent_from_item || !fits || bytes <= limit.0 {
                *limit = former?;
                return None;
            }
            *limit = ReplyLimit(bytes);
            pipeline.record_reply(bytes as usize);
        }
        neighbour.storage.shard.pin_for_other_core(|shard| out.pin_values(shard));
        neighbour.traffic.served += 1;
        Some(neighbour.storage.shard.work().wrapping_sub(before))
    }
}
