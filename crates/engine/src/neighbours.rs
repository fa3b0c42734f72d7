//! Executes a connection's requests directly on the shard of a *neighbour*: another core of the
//! same thread, or one that is borrowed from an idle thread. So a lightly loaded node costs what one core costs.
//!
//! This is only a shortcut. A request takes the mesh whenever the neighbour's other state could
//! matter: locks, earlier tickets, loading, watchers, change notifications, a cluster, or a reply
//! that has to wait for memory.

use arrayvec::ArrayVec;

use crate::defer::{COPIED_BYTES_MAX, Copied};
use crate::output::write_reply;
use crate::storage::STANDALONE;
use crate::{
    BATCH, Batch, BoundedOutput, Engine, LoadingState, Loan, Outbox, ParsedRequest, WORK_WEIGHT,
    quantum,
};
use ringlane_protocol::pipeline::{Claim, Pipeline};
use ringlane_protocol::{ReplyContext, encode};
use ringlane_types::request::{Operation, ReplyLimit, Request, Response};
use ringlane_types::time::Instant;

/// Longest value that is copied from a neighbour's item straight to a connection's output.
const COPIED_LONG_BYTES_MAX: u32 = 1 << 20;

impl Engine {
    /// Whether this core may take the shortcut, as a client's core or as a neighbour.
    #[inline]
    pub fn allows_shortcut(&self) -> bool {
        self.storage.cluster.is_none()
            && self.storage.hooks.is_idle()
            && self.admission.loading() == LoadingState::Full
            && !self.storage.shard.is_followed()
            && self.pubsub.trackers() == 0
    }

    /// Borrows these cores, up to the first whose thread is not idle.
    #[inline(never)]
    pub(crate) fn borrow_idle(&self, cores: impl Iterator<Item = u32>, outbox: &mut impl Outbox) {
        let mut others = cores.filter(|core| *core != self.router.core());
        _ = self.allows_shortcut() && others.all(|core| outbox.borrow(core, false) == Loan::AtHand);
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

    /// The engine of core `owner`, if that is a neighbour which can serve `request` at once.
    #[inline]
    pub(crate) fn free_neighbour<'o>(
        &self,
        owner: u32,
        request: &Request<'_>,
        outbox: &'o mut impl Outbox,
    ) -> Option<&'o mut Engine> {
        let neighbour = outbox.neighbour(owner, request.operation.may_change())?;
        let is_free = !neighbour.is_contended() && !neighbour.yields_to_blocked(request);
        (is_free && neighbour.allows_shortcut() && self.allows_shortcut()).then_some(neighbour)
    }

    /// Executes a request for another core's key, if that core is a neighbour and can serve it at
    /// once. Returns the work of its shard. The connection must have no request in flight.
    #[inline]
    pub(crate) fn execute_on_neighbour(
        &mut self,
        ParsedRequest { request, reply_context, owner }: &mut ParsedRequest<'_>,
        pipeline: &mut Pipeline,
        now: Instant,
        out: &mut impl BoundedOutput,
        outbox: &mut impl Outbox,
    ) -> Option<u32> {
        let neighbour = self.free_neighbour(*owner, request, outbox)?;
        // A value cannot be sent from its item, which only its own core may pin.
        let limit = request.operation.reply_limit();
        let former = limit.map(|limit| std::mem::replace(limit, ReplyLimit(COPIED_BYTES_MAX)));
        let before = neighbour.storage.shard.work();
        let mut long_bytes = None;
        neighbour.storage.execute_here::<STANDALONE>(request, now, true, |response| {
            if let Response::ReplyTooLarge { value_bytes, .. } = response {
                long_bytes = Some(*value_bytes);
                return;
            }
            self.commands.call(&reply_context.form);
            self.commands.end_with(&reply_context.form, response);
            write_reply(reply_context, response, pipeline, now, &mut Copied(out));
        });
        if let Some(value_bytes) = long_bytes {
            *request.operation.reply_limit().expect("only these are put off") = former?;
            let asked = (&*request, &*reply_context, *owner);
            return self.copy_from_neighbour(asked, value_bytes, now, out, outbox);
        }
        neighbour.traffic.served += 1;
        Some(neighbour.storage.shard.work().wrapping_sub(before))
    }

    /// Serves a plain read of a neighbour's value of `value_bytes`, if there is memory for a copy.
    /// The mesh would copy it twice. Returns the work.
    #[cold]
    fn copy_from_neighbour(
        &mut self,
        (request, reply_context, owner): (&Request<'_>, &ReplyContext<'_>, u32),
        value_bytes: u32,
        now: Instant,
        out: &mut impl BoundedOutput,
        outbox: &mut impl Outbox,
    ) -> Option<u32> {
        let is_plain = matches!(request.operation, Operation::Get(_))
            && !request.operation.may_change()
            && !reply_context.form.copies_value();
        let fits = value_bytes <= COPIED_LONG_BYTES_MAX && !out.is_full();
        (is_plain && fits && outbox.reserve(value_bytes as usize, Claim::Usual)).then_some(())?;
        let neighbour = outbox.neighbour(owner, false)?;
        neighbour.traffic.served += 1;
        neighbour.storage.execute(request, now, |response| {
            self.commands.call(&reply_context.form);
            self.commands.end_with(&reply_context.form, response);
            encode(reply_context, response, now, &mut Copied(out));
        });
        Some(quantum::of_input(value_bytes as usize) / WORK_WEIGHT)
    }
}
