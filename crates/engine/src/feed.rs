//! The request path: parses a connection's input in batches while prefetching their items, and
//! executes the requests in order.

use arrayvec::ArrayVec;

use crate::micro_clock::with_micros;
use crate::multi_key::MultiKey;
use crate::neighbours::LONG_REPLY_BYTES;
use crate::observers::timing;
use crate::sequencer::awaited_keys::is_same_push;
use crate::storage::{CLUSTERED, STANDALONE};
use crate::transaction::execution::Obstacle;
use crate::tunnel::Next;
use crate::{
    BATCH, Batch, BoundedOutput, CACHED_BYTES_MAX, Engine, EngineConfig, InputState, Outbox,
    ParsedRequest, Progress, Session, Stop, WORK_WEIGHT, quantum,
};
use ringlane_protocol::command_stats::CommandId;
use ringlane_protocol::pipeline::{Pipeline, REPLY_LIMIT_BYTES_MIN};
use ringlane_protocol::resp::TransactionCommand;
use ringlane_protocol::{
    AdminCommand, Context, ImmediateReply, ReplyContext, ReplyForm, Step, probable_key,
};
use ringlane_ring::Point;
use ringlane_shard::Shard;
use ringlane_types::hash::{KeyHash, core_of};
use ringlane_types::request::{NEEDS_SLICES, Request, Response};
use ringlane_types::time::Instant;

/// Input bytes after which a batch ends even if it is not full. A long value may evict its own size
/// in small items, and that work is only counted after the batch.
const BATCH_BYTES: usize = 16 << 10;

/// An input up to this length passes a full outbox, so that SCRIPT KILL and PING get through while
/// requests pile up behind a script.
const BRIEF_INPUT_BYTES: usize = 32;

/// Maximum inputs whose first keys are prefetched together; more would thrash the CPU caches.
const INPUTS_AHEAD_MAX: usize = 128;

impl Engine {
    /// Processes complete requests from `input` until the input ends or processing must stop, and
    /// writes the replies that are due to `out`.
    #[expect(clippy::too_many_lines, reason = "one arm per kind of step")]
    #[inline]
    pub fn feed<'b>(
        &mut self,
        session: &mut Session,
        input: &'b [u8],
        context: &Context<'b>,
        out: &mut impl BoundedOutput,
        outbox: &mut impl Outbox,
    ) -> Progress<'b> {
        let mut at = 0;
        let mut parts_at_once = 0;
        loop {
            if !matches!(session.upcoming, InputState::Request)
                && let Some(stop) =
                    self.take_upcoming(session, input, &mut at, context, out, outbox)
            {
                return Progress { consumed: at, stop };
            }
            let mut requests_max = usize::MAX;
            if self.has_adjustments && (self.admission.is_follower() || session.has_tunnel()) {
                match self.forward(session, input, &mut at, context, out, outbox) {
                    Next::Again => continue,
                    Next::OneStep => requests_max = 1,
                    Next::Stop(stop) => return Progress { consumed: at, stop },
                }
            }
            if at == input.len() {
                let stop = if session.decoder.has_ended() { Stop::Close } else { Stop::NeedInput };
                return Progress { consumed: at, stop };
            }
            let quantum = requests_max.min(session.quantum.left() as usize);
            let mut capacity = self.pipeline_capacity(&session.pipeline, outbox).min(quantum);
            if capacity == 0 || out.is_full() || outbox.is_full() {
                let is_brief = input.len() <= BRIEF_INPUT_BYTES && session.pipeline.is_empty();
                if !session.is_amid_split() && (capacity == 0 || out.is_full() || !is_brief) {
                    let stop = if quantum == 0 { Stop::QuantumUsed } else { Stop::HeldBack };
                    return Progress { consumed: at, stop };
                }
                capacity = 1;
            }
            if session.pipeline.usual_reply_limit(usize::MAX) > LONG_REPLY_BYTES
                && self.awaits_long_value(session, &input[at..], outbox)
            {
                return Progress { consumed: at, stop: Stop::QuantumUsed };
            }
            if self.has_adjustments {
                match self.admission.is_paused_write(session, &input[at..]) {
                    Some(true) => return Progress { consumed: at, stop: Stop::HeldBack },
                    Some(false) => capacity = 1,
                    None => {}
                }
            }
            // The parts of a command share no batch with the requests after it, which may have to wait.
            let is_cleared = parts_at_once > 0;
            if is_cleared {
                std::hint::cold_path();
                capacity = capacity.min(parts_at_once);
            }
            let begun = at;
            let mut batch = Batch::new();
            let mut beyond = self.parse(session, input, &mut at, capacity, context, &mut batch);
            if is_cleared {
                std::hint::cold_path();
                parts_at_once -= batch.len();
            }
            if self.has_adjustments {
                self.storage.hooks.monitor_batch(&batch, &input[begun..]);
                self.admit(session, (&mut batch, &mut beyond), context.now, out, outbox);
            }
            let before = self.storage.shard.work();
            let timed = timing::before_batch(&self.commands, &batch, outbox);
            // One unit is always charged for a non-request step, even if there is none.
            let mut taken = batch.len() as u32 + 1 + quantum::of_input(at - begun);
            // First, because a ticket that a borrowed core has served must be seen as pending here.
            if self.router.config().core_count > 1 && !batch.is_empty() {
                self.borrow_for_batch(&batch, &session.pipeline, outbox);
            }
            if batch.is_empty() {
                // The step is a command of another kind.
            } else if !is_cleared && self.is_contended_for(session, &batch) {
                self.execute_contended(&mut batch, session, context.now, out, outbox);
            } else if self.storage.cluster.is_none() {
                let pipeline = &mut session.pipeline;
                let work = self.execute_batch::<STANDALONE>(
                    &mut batch,
                    is_cleared,
                    pipeline,
                    context.now,
                    out,
                    outbox,
                );
                taken += WORK_WEIGHT * work;
            } else {
                self.execute_clustered(&mut batch, session, context.now, out, outbox);
            }
            taken += WORK_WEIGHT * self.storage.shard.work().wrapping_sub(before);
            session.spend(taken);
            self.asked_keys.record(self.traffic.taken, &batch, context.now);
            if let Some((command, calls_before)) = timed {
                timing::report_batch(
                    &self.commands,
                    command,
                    calls_before,
                    &batch,
                    &session.pipeline,
                    outbox,
                );
            }
            match beyond {
                None => {}
                Some(Step::Request { .. }) => unreachable!("requests go into the batch"),
                Some(Step::Incomplete) => return Progress { consumed: at, stop: Stop::NeedInput },
                Some(Step::Close) => return Progress { consumed: at, stop: Stop::Close },
                Some(ref step @ Step::Reply { .. }) => {
                    at +=
                        self.write_immediate(session, step, &input[at..], context.now, out, outbox);
                }
                Some(Step::Channel { consumed, command, reply_context }) => {
                    let asked = (command, &reply_context);
                    if let Some(stop) = self.try_on_channel(session, asked, context, out, outbox) {
                        return session.stop_before(at, stop);
                    }
                    self.storage.hooks.monitor_step(
                        &session.decoder,
                        &input[at..],
                        &reply_context.form,
                        b"",
                    );
                    at += consumed;
                    self.commands.call(&reply_context.form);
                    timing::report_call(
                        CommandId::of(&reply_context.form),
                        b"",
                        &session.pipeline,
                        outbox,
                    );
                }
                Some(Step::Transaction { consumed, command, reply_context }) => {
                    if let TransactionCommand::MultiKey(command, arguments, count) = command {
                        let asked = MultiKey { command, arguments, count };
                        if (outbox.has_other_threads() || self.has_locks() || session.waits > 0)
                            && self
                                .caller(session, context, out, outbox)
                                .may_wait()
                                .awaits_cores_of(asked)
                        {
                            return session.stop_before(at, Stop::QuantumUsed);
                        } else if let Some(parts) = self.split(session, asked, context, outbox) {
                            parts_at_once = parts;
                            continue;
                        }
                    }
                    if !session.pipeline.is_empty() {
                        return session.stop_before(at, Stop::HeldBack);
                    }
                    let form = &reply_context.form;
                    self.storage.hooks.monitor_step(&session.decoder, &input[at..], form, b"");
                    let ReplyForm::Resp(redis_form) = *form else {
                        unreachable!("only Redis has transactions")
                    };
                    if !self
                        .caller(session, context, out, outbox)
                        .may_wait()
                        .begin(command, redis_form)
                    {
                        return session.stop_before(at, Stop::QuantumUsed);
                    }
                    at += consumed;
                    session.spend(quantum::of_input(consumed));
                    self.commands.call(form);
                    timing::report_single_call(None, form, &session.pipeline, outbox);
                }
                Some(ref step @ Step::Admin { consumed, command, reply_context }) => {
                    if !session.pipeline.is_empty() {
                        return session.stop_before(at, Stop::HeldBack);
                    }
                    if matches!(command, AdminCommand::BeginTracking) {
                        // The client has sent no such command, so it is not counted.
                        return Progress {
                            consumed: at,
                            stop: Stop::Admin { command, reply_context },
                        };
                    }
                    let form = &reply_context.form;
                    self.storage.hooks.monitor_admin(
                        &session.decoder,
                        &input[at..],
                        form,
                        &command,
                    );
                    let inline =
                        self.caller(session, context, out, outbox).may_wait().run_query(step);
                    if inline == Err(Obstacle::Waits) {
                        return session.stop_before(at, Stop::QuantumUsed);
                    }
                    at += consumed;
                    timing::report_single_call(Some(&command), form, &session.pipeline, outbox);
                    if self.caller(session, context, out, outbox).begins_tour(&command, *form) {
                        continue;
                    }
                    self.commands.call(form);
                    if inline.is_ok() {
                        continue;
                    }
                    if let AdminCommand::SetConsistency(consistency) = command {
                        session.pipeline.consistency = consistency;
                    }
                    return Progress { consumed: at, stop: Stop::Admin { command, reply_context } };
                }
                Some(Step::StoreHeader {
                    consumed,
                    request,
                    reply_context,
                    value_bytes,
                    trailer_bytes,
                }) => {
                    if session.pipeline.conflicts(self.order_of(&request, reply_context.form)) {
                        return session.stop_before(at, Stop::HeldBack);
                    }
                    self.storage.hooks.monitor_step(
                        &session.decoder,
                        &input[at..],
                        &reply_context.form,
                        request.key,
                    );
                    at += consumed;
                    self.commands.call(&reply_context.form);
                    let lengths = (value_bytes, trailer_bytes);
                    self.begin_value(session, &request, &reply_context, lengths, context.now);
                    let command = CommandId::of(&reply_context.form);
                    timing::report_call(command, request.key, &session.pipeline, outbox);
                }
            }
        }
    }

    /// Writes the reply of a [`Step::Reply`] at the start of `input`. Returns the consumed bytes.
    #[inline(always)]
    pub(crate) fn write_immediate(
        &mut self,
        session: &mut Session,
        step: &Step<'_>,
        input: &[u8],
        now: Instant,
        out: &mut impl BoundedOutput,
        outbox: &mut impl Outbox,
    ) -> usize {
        let Step::Reply { consumed, reply, skip } = *step else { unreachable!("it has no reply") };
        self.storage.hooks.monitor_replied(&session.decoder, input, reply);
        if let ImmediateReply::Bytes(bytes) = reply {
            session.spend(quantum::of_reply(consumed, bytes.len()));
            let called = self.commands.replied(&session.decoder, &input[..consumed], bytes);
            let bytes = with_micros(session.redis_decoder(), bytes, || self.micro_clock.read(now));
            session.reply(out, |out| out.bytes(&bytes));
            if let Some(command) = called {
                timing::report_call(command, b"", &session.pipeline, outbox);
            }
        }
        consumed + if skip > 0 { session.drop_body(skip, input.len() - consumed) } else { 0 }
    }

    /// How many requests the pipeline can accept.
    pub(crate) fn pipeline_capacity(&self, pipeline: &Pipeline, outbox: &impl Outbox) -> usize {
        if self.storage.is_saturated() {
            return 0;
        }
        let bytes_max = self.pipeline_bytes_max(outbox);
        // A batch can overshoot the limits, so batches shrink under memory pressure.
        let restrained = BATCH >> (2 * outbox.pressure_level()).min(4);
        pipeline.capacity(self.router.config().pipeline_requests_max, bytes_max).min(restrained)
    }

    #[inline]
    pub(crate) fn pipeline_bytes_max(&self, outbox: &impl Outbox) -> usize {
        self.router.config().pipeline_bytes_max >> outbox.pressure_level()
    }

    /// Prefetches the first key of each input that is about to be fed, if `shard_of` returns the
    /// shard of its core. The key is a guess and database 0 is assumed, because the connections'
    /// state is not known here.
    #[inline(never)]
    pub fn prefetch_inputs<'b, 's>(
        &self,
        inputs: impl Iterator<Item = &'b [u8]>,
        shard_of: impl Fn(u32) -> Option<&'s Shard>,
    ) {
        let EngineConfig { core_count, hash_seed, ref hash_secret, .. } = *self.router.config();
        if self.storage.shard.touched_bytes() * core_count as usize <= CACHED_BYTES_MAX {
            return;
        }
        let keys = inputs.take(INPUTS_AHEAD_MAX).filter_map(probable_key).filter_map(|key| {
            Some((shard_of(core_of(key, hash_seed, core_count))?, KeyHash::of(key, hash_secret)))
        });
        let keys: ArrayVec<_, INPUTS_AHEAD_MAX> = keys.collect();
        keys.iter().for_each(|(shard, hash)| shard.prefetch_bucket(*hash));
        for run in keys.chunk_by(|one, other| std::ptr::eq(one.0, other.0)) {
            run[0].0.prefetch_items(run.iter().map(|(_, hash)| *hash));
        }
    }

    /// Parses at most `capacity` requests into `batch` until it is full or a step is not a request;
    /// that step is returned unconsumed. Prefetches the data of the batch.
    #[inline]
    fn parse<'b>(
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
                // Inspected in place: a copy would cost each request fifty instructions.
                if batch.last().is_some_and(ParsedRequest::may_take_long) {
                    break None;
                }
            }
            if batch.len() == capacity || *at >= end {
                break None;
            }
        };
        if batch.len() > 1 {
            let own = batch.iter().filter(|asked| asked.owner == self.router.core());
            self.storage.shard.prefetch_items(own.map(|asked| asked.request.hash));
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
        let owner = self.router.usual_owner(&request);
        if owner == self.router.core() {
            self.storage.shard.prefetch_bucket(request.hash);
        }
        batch.push(ParsedRequest { request, reply_context, owner });
    }

    #[cold]
    #[inline(never)]
    fn execute_clustered(
        &mut self,
        batch: &mut Batch<'_>,
        session: &mut Session,
        now: Instant,
        out: &mut impl BoundedOutput,
        outbox: &mut impl Outbox,
    ) {
        let writes = batch.iter().filter(|asked| asked.request.operation.may_change());
        self.record_written(session, writes.map(|asked| asked.request.full_key()));
        self.execute_batch::<CLUSTERED>(batch, false, &mut session.pipeline, now, out, outbox);
    }

    /// Executes or forwards the batch's requests in order. Returns the work of neighbours' shards. If the batch
    /// `is_cleared`, its shards have been found free.
    #[inline]
    fn execute_batch<const IS_CLUSTERED: bool>(
        &mut self,
        batch: &mut Batch<'_>,
        is_cleared: bool,
        pipeline: &mut Pipeline,
        now: Instant,
        out: &mut impl BoundedOutput,
        outbox: &mut impl Outbox,
    ) -> u32 {
        if !IS_CLUSTERED && batch.len() > 1 && self.router.config().core_count > 1 {
            self.prefetch_neighbours(batch, outbox);
        }
        let mut neighbour_work = 0;
        let points = if IS_CLUSTERED { self.points_of(batch) } else { ArrayVec::new() };
        let mut points = points.iter();
        let is_finished = self.storage.hooks.is_idle();
        self.traffic.taken += batch.len() as u64;
        for asked in batch {
            let ParsedRequest { request, reply_context, owner } = &*asked;
            let is_own = *owner == self.router.core();
            let point = if IS_CLUSTERED && is_own { points.next() } else { None };
            let is_here = is_own && point.is_none_or(|point| self.storage.is_sole_replica(point));
            self.traffic.forwarded += u64::from(!is_own);
            if is_here
                && pipeline.is_empty()
                && self.storage.shard.may_pin()
                && !reply_context.form.is_part()
                // As for other cores' keys, a long value is copied only when there is memory for
                // the copy.
                && !(request.operation.returns_copy() || reply_context.form.copies_value())
                && !(IS_CLUSTERED && self.may_meet_backlog(request))
            {
                let commands = &mut self.commands;
                let reply = |response: &Response<'_>| {
                    if !matches!(response, Response::Hit(_)) {
                        commands.end_with(&reply_context.form, response);
                    }
                    commands.call_and_encode(reply_context, response, now, out);
                };
                self.storage.execute_here::<IS_CLUSTERED>(request, now, is_finished, reply);
                out.pin_values(&mut self.storage.shard);
                continue;
            }
            if !IS_CLUSTERED
                && !is_own
                && pipeline.is_empty()
                && let Some(neighbour) = self.free_neighbour(*owner, request, is_cleared, outbox)
                && let Some(work) = self.execute_on_neighbour(neighbour, asked, pipeline, now, out)
            {
                neighbour_work += work;
                continue;
            }
            self.execute_in_order(asked, (is_here, point), pipeline, now, out, outbox);
        }
        neighbour_work
    }

    /// Whether a request of the batch may have to wait for a lock, a ticket or a blocked client.
    #[inline]
    fn is_contended_for(&self, session: &Session, batch: &Batch<'_>) -> bool {
        let tickets = &self.transactions.tickets;
        self.has_locks()
            || tickets.are_pending()
                && (session.redis_decoder().is_some() || tickets.are_ordered_pending())
            || (self.awaited_keys())
                .is_some_and(|keys| batch.iter().any(|asked| keys.could_be_passed_by(asked)))
    }

    /// Executes a batch for which this core [is contended](Engine::is_contended_for).
    #[inline(never)]
    fn execute_contended(
        &mut self,
        batch: &mut Batch<'_>,
        session: &mut Session,
        now: Instant,
        out: &mut impl BoundedOutput,
        outbox: &mut impl Outbox,
    ) {
        let pipeline = &mut session.pipeline;
        let mut batch = batch.iter_mut().peekable();
        while let Some(asked) = batch.next() {
            let is_here = asked.owner == self.router.core();
            self.traffic.taken += 1;
            self.traffic.forwarded += u64::from(!is_here);
            let ParsedRequest { request, reply_context, .. } = &*asked;
            let locks = &self.transactions.locks;
            let order = self.order_of(request, reply_context.form);
            let value_bytes = if order.is_serial()
                && !reply_context.form.is_among_keys()
                && self.awaited_keys().is_some_and(|keys| keys.could_be_passed_by(asked))
                && !batch.peek().is_some_and(|next| is_same_push(request, &next.request))
            {
                if !is_here {
                    self.storage.hooks.record_awaited(pipeline.end(), request);
                }
                Some((REPLY_LIMIT_BYTES_MIN + request.key.len()) as u32 | NEEDS_SLICES)
            } else if is_here
                && locks.hold(request.hash)
                // Behind a script, requests wait in their connections, so that they fill no lane.
                && (!order.is_serial() || locks.are_all_taken())
            {
                None
            } else {
                let is_here = is_here && !self.must_queue_in(order, request.hash);
                self.execute_in_order(asked, (is_here, None), pipeline, now, out, outbox);
                continue;
            };
            self.commands.call(&reply_context.form);
            Self::defer(&self.router, pipeline, request, reply_context, order, value_bytes);
        }
    }

    /// The ring positions of this core's keys in `batch`.
    fn points_of(&self, batch: &Batch<'_>) -> ArrayVec<Point, BATCH> {
        let own = batch.iter().filter(|asked| asked.owner == self.router.core());
        let keys: ArrayVec<&[u8], BATCH> =
            own.map(|asked| asked.request.full_key().placed_as(self.router.pinned())).collect();
        self.storage.points(&keys)
    }

    /// Executes one admitted request of a batch that also contains refused requests.
    pub(crate) fn execute_admitted(
        &mut self,
        asked: ParsedRequest<'_>,
        session: &mut Session,
        now: Instant,
        out: &mut impl BoundedOutput,
        outbox: &mut impl Outbox,
    ) {
        let batch = &mut Batch::from_iter([asked]);
        match self.storage.cluster {
            Some(_) if !self.has_locks() => {
                self.execute_clustered(batch, session, now, out, outbox)
            }
            _ => self.execute_contended(batch, session, now, out, outbox),
        }
    }
}
