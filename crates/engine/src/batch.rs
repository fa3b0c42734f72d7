//! Parses a batch of requests while prefetching their items, then executes the requests in order.

use arrayvec::ArrayVec;

use crate::execute::CLUSTERED;
use crate::{BATCH, Batch, BoundedOutput, Engine, EngineConfig, Outbox, ParsedRequest, Session};
use ringlane_protocol::command_stats::CommandStats;
use ringlane_protocol::pipeline::Pipeline;
use ringlane_protocol::{Context, ReplyContext, Step, probable_key};
use ringlane_types::hash::{KeyHash, core_of};
use ringlane_types::request::{Request, Response};
use ringlane_types::time::Instant;

/// Input bytes after which a batch ends even if it is not full. A long value may evict its own size
/// in small items, and that work is only counted after the batch.
const BATCH_BYTES: usize = 16 << 10;

/// Inputs whose first keys are prefetched together. More would push each other out of the caches.
const INPUTS_AHEAD_MAX: usize = 128;
/// A shard that has used less memory is in the caches anyway.
const CACHED_BYTES_MAX: usize = 4 << 20;

impl Engine {
    /// Prefetches for the first request of each of these inputs, which are about to be fed. It is a guess, and one
    /// for database 0: nothing is known of their connections.
    #[inline(never)]
    pub fn prefetch_inputs<'b>(&self, inputs: impl Iterator<Item = &'b [u8]>) {
        if self.shard.touched_bytes() <= CACHED_BYTES_MAX {
            return;
        }
        let EngineConfig { core, core_count, hash_seed, ref hash_secret, .. } = self.config;
        let keys = inputs.take(INPUTS_AHEAD_MAX).filter_map(probable_key);
        let own = keys.filter(|key| core_of(key, hash_seed, core_count) == core);
        let hashes: ArrayVec<_, INPUTS_AHEAD_MAX> =
            own.map(|key| KeyHash::of(key, hash_secret)).collect();
        self.prefetch(hashes.iter().copied());
    }

    /// Parses at most `capacity` requests into `batch` until it is full or a step is not a request;
    /// that step is returned unconsumed. Prefetches the data of the batch.
    #[inline]
    pub(super) fn parse<'b>(
        &mut self,
        session: &mut Session,
        input: &'b [u8],
        at: &mut usize,
        capacity: usize,
        context: &Context<'b>,
        batch: &mut Batch<'b>,
    ) -> Option<Step<'b>> {
        debug_assert!((1..=BATCH).contains(&capacity));
        let end = input.len().min(*at + BATCH_BYTES);
        let beyond = loop {
            let rest = &input[*at..];
            let plain = session.decoder.next_plain(
                rest,
                context,
                #[inline(always)]
                |consumed, request, reply_context| {
                    self.add_to_batch(batch, request, reply_context);
                    consumed
                },
            );
            if let Some(consumed) = plain {
                *at += consumed;
            } else {
                match session.decoder.next_other(rest, context) {
                    Step::Request { consumed, request, reply_context, skip } => {
                        *at += consumed;
                        if skip > 0 {
                            *at += session.drop_body(skip, input.len() - *at);
                        }
                        self.add_to_batch(batch, request, reply_context);
                    }
                    step => break Some(step),
                }
                // Looked at where it is: a copy would cost each request fifty instructions.
                if batch.last().is_some_and(ParsedRequest::may_take_long) {
                    break None;
                }
            }
            if batch.len() == capacity || *at >= end {
                break None;
            }
        };
        if batch.len() > 1 {
            let own = batch.iter().filter(|asked| asked.owner == self.config.core);
            self.shard.prefetch_items(own.map(|asked| asked.request.hash));
        }
        beyond
    }

    #[inline(always)]
    fn add_to_batch<'b>(
        &self,
        batch: &mut Batch<'b>,
        request: Request<'b>,
        reply_context: ReplyContext<'b>,
    ) {
        let owner = self.usual_owner(&request);
        if owner == self.config.core {
            self.shard.prefetch_bucket(request.hash);
        }
        batch.push(ParsedRequest { request, reply_context, owner });
    }

    #[cold]
    #[inline(never)]
    pub(super) fn execute_clustered(
        &mut self,
        batch: &mut Batch<'_>,
        session: &mut Session,
        now: Instant,
        out: &mut impl BoundedOutput,
        outbox: &mut impl Outbox,
    ) {
        self.record_writes(session, batch);
        self.execute_batch::<CLUSTERED>(batch, &mut session.pipeline, now, out, outbox);
    }

    /// Executes or forwards the batch's requests in order.
    #[inline]
    pub(super) fn execute_batch<const IS_CLUSTERED: bool>(
        &mut self,
        batch: &mut Batch<'_>,
        pipeline: &mut Pipeline,
        now: Instant,
        out: &mut impl BoundedOutput,
        outbox: &mut impl Outbox,
    ) {
        let points = if IS_CLUSTERED { self.points_of(batch) } else { ArrayVec::new() };
        let mut points = points.iter();
        let is_finished = self.response_hooks.is_idle();
        self.traffic.taken += batch.len() as u64;
        for asked in batch {
            let ParsedRequest { request, reply_context, owner } = &*asked;
            let is_own = *owner == self.config.core;
            let point = if IS_CLUSTERED && is_own { points.next() } else { None };
            let is_here = is_own && point.is_none_or(|point| self.is_sole_replica(point));
            self.traffic.forwarded += u64::from(!is_own);
            if is_here
                && pipeline.is_empty()
                && self.shard.may_pin()
                && !reply_context.form.is_part()
                // As for other cores' keys, a long value is copied only when there is memory for
                // the copy.
                && !(request.operation.returns_copy() || reply_context.form.copies_value())
            {
                let reply = |response: &Response<'_>, commands: &mut CommandStats| {
                    if !matches!(response, Response::Hit(_)) {
                        commands.end_with(&reply_context.form, response);
                    }
                    commands.call_and_encode(reply_context, response, now, out);
                };
                self.execute_here::<IS_CLUSTERED>(request, now, is_finished, reply);
                out.pin_values(&mut self.shard);
                continue;
            }
            self.execute_in_order(asked, (is_here, point), pipeline, now, out, outbox);
        }
    }
}
