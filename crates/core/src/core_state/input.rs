//! The request path: feeds a connection's input to the engine, or buffers it when the connection
//! has to wait.

use std::mem;

use super::{COMMAND_REQUESTS, CoreState};
use crate::clients::assert_item_free;
use crate::connection::{Connection, Input, Life, List, Outgoing};
use crate::context::CoreContext;
use crate::monitors::attribute_to;
use crate::outbound::{ConnectionOutbox, Outbound};
use ringlane_engine::{Engine, Outbox, Progress, Session, Stop};
use ringlane_io::connection_memory::UNCOUNTED_BYTES;
use ringlane_metrics::latency::StallCause;
use ringlane_protocol::Context;
use ringlane_protocol::resp::ends_pause;

/// How many bytes of input count as one request: of a value, which is copied, and of an incomplete
/// line, which is also scanned.
const VALUE_BYTES_PER_REQUEST: usize = 256;
const LINE_BYTES_PER_REQUEST: usize = 32;
/// Input up to this length is processed even if the turn is already long.
const SHORT_INPUT_BYTES: usize = 12 << 10;
/// A longer line counts as an upload while it arrives.
pub(super) const LONG_LINE_BYTES: usize = 64 << 10;

impl CoreState {
    /// Handles bytes received for a connection.
    pub(super) fn input(&mut self, index: u32, bytes: &[u8], outbound: &mut Outbound<'_>) {
        self.clients.number(index, self.view.node());
        if self.scheduler.is_paused(self.view.now()) {
            return self.hold_input(index, bytes, outbound);
        }
        let connection = self.clients.at(index);
        if connection.life >= Life::Draining {
            return;
        }
        let is_first = connection.pending.is_empty();
        // Short input can cause much work, so it waits too once the turn is twice its budget.
        let can_wait =
            !is_first || bytes.len() > SHORT_INPUT_BYTES || self.scheduler.is_overdrawn();
        if is_first && !connection.is_stalled() && (!can_wait || self.scheduler.has_time()) {
            let consumed = self.process(index, bytes, outbound);
            let rest = &bytes[consumed..];
            if !self.admits_input(index, rest.len()) {
                return self.close_for_memory(index);
            }
            self.clients.at(index).pending.extend(rest);
            self.charge_input(index, bytes.len());
            self.hold_back_line(index);
        } else {
            if !self.admits_input(index, bytes.len())
                && !self.refuse_waiting_upload(index, outbound)
            {
                return self.close_for_memory(index);
            }
            let connection = self.clients.at(index);
            connection.pending.extend(bytes);
            if !connection.is_stalled() {
                if self.scheduler.has_time() {
                    self.process_pending(index, outbound);
                    self.charge_input(index, bytes.len());
                    self.hold_back_line(index);
                } else if is_first && bytes.len() <= SHORT_INPUT_BYTES {
                    self.clients.run_first(index);
                    self.scheduler.record_backlog();
                } else {
                    self.yield_turn(index);
                }
            }
        }
        self.clients.mark_dirty(index);
    }

    /// Buffers input while clients are paused, unless the input ends the pause.
    #[cold]
    fn hold_input(&mut self, index: u32, bytes: &[u8], outbound: &mut Outbound<'_>) {
        let connection = self.clients.at(index);
        if connection.life >= Life::Draining {
            return;
        }
        let is_its_turn = connection.input != Input::AwaitingNode
            && connection.pending.is_empty()
            && !connection.lists.has_place_in_queue();
        if is_its_turn && ends_pause(bytes) {
            connection.input.release();
            let consumed = self.process(index, bytes, outbound);
            self.clients.at(index).pending.extend(&bytes[consumed..]);
            return self.clients.mark_dirty(index);
        }
        if !self.admits_input(index, bytes.len()) {
            return self.close_for_memory(index);
        }
        let connection = self.clients.at(index);
        connection.pending.extend(bytes);
        if !connection.is_stalled() {
            connection.input.hold_back();
            self.clients.wake(index);
        }
        self.clients.mark_dirty(index);
    }

    /// Reschedules a connection for a later turn, after the others.
    fn yield_turn(&mut self, index: u32) {
        self.clients.at(index).input.hold_back();
        self.clients.wake(index);
        self.scheduler.record_backlog();
    }

    /// Whether `bytes` more input may be queued for a connection. The client sent them before it
    /// could notice any backpressure, so the limit is generous.
    fn admits_input(&self, index: u32, bytes: usize) -> bool {
        let connection = self.clients.table().get(index).expect("the connection is open");
        let waiting_bytes = connection.pending.len() + bytes;
        waiting_bytes <= UNCOUNTED_BYTES || self.clients.memory().admits_excess(bytes)
    }

    /// Closes a connection that has sent more than there is memory for.
    #[cold]
    pub(super) fn close_for_memory(&mut self, index: u32) {
        self.clients.abort(index);
        self.clients.counters.uploads_refused += 1;
    }

    /// Holds back a connection in the middle of a long line if there is no memory for more of the
    /// line.
    #[inline]
    pub(super) fn hold_back_line(&mut self, index: u32) {
        let (connection, memory) = self.clients.with_memory(index);
        if !connection.has_long_line() || connection.session.decoder.is_unauthenticated() {
            return;
        }
        if memory.admits(index, connection.next_receive_bytes()) {
            // Charge now: other connections may request memory in the same turn.
            self.clients.reconcile(index);
        } else {
            self.scheduler.await_upload_capacity(connection);
        }
    }

    /// Charges the turn for input that is not counted as requests.
    pub(super) fn charge_input(&mut self, index: u32, bytes: usize) {
        let connection = self.clients.at(index);
        let requests = if connection.session.is_receiving_value() {
            bytes / VALUE_BYTES_PER_REQUEST
        } else if connection.pending.is_empty() || connection.is_stalled() {
            // The input consisted of whole requests.
            return;
        } else {
            bytes.min(connection.pending.len()) / LINE_BYTES_PER_REQUEST
        };
        self.scheduler.charge(requests as u32);
    }

    /// Resumes with buffered input.
    pub(super) fn process_pending(&mut self, index: u32, outbound: &mut Outbound<'_>) {
        let Some(connection) = self.clients.get_mut(index) else { return };
        let mut pending = mem::take(&mut connection.pending);
        let consumed = self.process(index, pending.bytes(), outbound);
        pending.consume(consumed);
        self.clients.at(index).pending = pending;
        self.clients.mark_dirty(index);
    }

    /// Executes or forwards the requests in `input`. Returns the number of consumed bytes.
    fn process(&mut self, index: u32, input: &[u8], outbound: &mut Outbound<'_>) -> usize {
        let (limits, scratch, now) = (self.view.limits(), self.scratch.clone(), self.view.now());
        let secret = self.hash_secret.clone();
        if self.engine.is_follower() {
            let id = self.clients.table().id_of(index);
            self.engine.tunnels().record_client(index, id, || self.clients.tcp_address(index));
        }
        let mut connection = self.clients.writable(index);
        let mut at = 0;
        connection.session.quantum = self.scheduler.quantum();
        let context = Context { limits: &limits, now, hash_secret: &secret, scratch: &scratch };
        loop {
            attribute_to(&mut self.engine, &mut self.clients, Some(index));
            let fed = self.feed(index, &input[at..], &context, outbound);
            attribute_to(&mut self.engine, &mut self.clients, None);
            connection = self.clients.at(index);
            at += fed.consumed;
            match fed.stop {
                Stop::QuantumUsed => {
                    self.yield_turn(index);
                    return at;
                }
                Stop::NeedInput => {
                    if connection.session.is_receiving_value() {
                        self.uploads.record(&mut self.clients, index);
                    }
                    self.bound_transaction(index);
                    self.list_if_deferred(index);
                    return at;
                }
                Stop::HeldBack => {
                    connection.input.hold_back();
                    // A connection held back by its own limits is resumed by its next reply or
                    // send.
                    if outbound.mesh.is_full() || self.engine.is_saturated() {
                        self.clients.wake(index);
                    }
                    self.list_if_deferred(index);
                    return at;
                }
                Stop::MakingSpace => {
                    connection.input.hold_back();
                    self.scheduler.await_item(connection);
                    return at;
                }
                Stop::LacksMemory(bytes) => {
                    if !self.find_upload_memory(index, bytes, outbound) {
                        return at;
                    }
                }
                Stop::Admin { command, reply_context } => {
                    self.scheduler.charge(COMMAND_REQUESTS);
                    self.begin_rare_part();
                    self.begin_command(index, command, &reply_context, outbound.mesh);
                    self.end_part(StallCause::NodeCommand);
                    connection = self.clients.at(index);
                    if connection.is_stalled() {
                        return if connection.life >= Life::Draining { input.len() } else { at };
                    }
                }
                Stop::Close => {
                    connection.life.advance(Life::Draining);
                    self.list_if_deferred(index);
                    return input.len();
                }
            }
        }
    }

    /// Feeds `input` to the engine until the engine stops, and accounts for the work.
    #[inline]
    fn feed<'b>(
        &mut self,
        index: u32,
        input: &'b [u8],
        context: &Context<'b>,
        outbound: &mut Outbound<'_>,
    ) -> Progress<'b> {
        let (connection, memory) = self.clients.with_memory(index);
        let is_metered = connection.lists.contains(List::Metered);
        // A running transaction finishes regardless of the quota; later input is checked.
        let shown = if is_metered && connection.session.has_transaction() { &[] } else { input };
        if is_metered {
            self.rate_limiters.before_feed(connection, self.engine.traffic().of_users, context.now);
        }
        let (token, core) = (connection.token, self.engine.config().core);
        let Connection { session, out, charge, .. } = connection;
        assert_item_free(session);
        let quantum = session.quantum;
        let stopwatch = self.request_timer.stopwatch();
        let node = self.view.node();
        let mut outbox =
            ConnectionOutbox { outbound, node, token, core, memory, charge, stopwatch };
        let sample = self.statistics.begin_sample(&self.engine, &self.view);
        let recorded = self.engine.shard().changes_recorded();
        let mut fed = self.engine.feed(session, shown, context, out, &mut outbox);
        self.engine.set_change_origin(session, recorded, || outbox.requester(0));
        if let Some(sample) = sample {
            sample.end(self.engine.commands_mut(), &self.view.node().host);
        }
        self.scheduler.charge(session.quantum.spent_since(quantum));
        if is_metered {
            if matches!(fed.stop, Stop::NeedInput) && shown.len() < input.len() {
                fed.stop = Stop::QuantumUsed;
            }
            let requests = self.engine.traffic().of_users;
            let waits =
                self.rate_limiters.after_feed(connection, &mut fed.stop, requests, context.now);
            self.clients.counters.quota_waits += u64::from(waits);
        }
        fed
    }

    /// Lets `act` decode commands.
    pub(crate) fn with_decoding_context<R>(
        &mut self,
        act: impl FnOnce(&mut CoreContext<'_>, &Context<'_>) -> R,
    ) -> R {
        let (limits, now) = (&self.view.limits(), self.view.now());
        let context =
            Context { limits, now, hash_secret: &self.hash_secret, scratch: &self.scratch };
        act(&mut CoreContext::new(&mut self.engine, &mut self.clients, &self.view), &context)
    }

    /// Lets `act` call the engine for a connection's earlier requests.
    #[inline]
    pub(super) fn with_session<F, R>(
        &mut self,
        index: u32,
        outbound: &mut Outbound<'_>,
        act: F,
    ) -> R
    where
        F: FnOnce(&mut Engine, &mut Session, &mut Outgoing, &mut ConnectionOutbox<'_, '_>) -> R,
    {
        attribute_to(&mut self.engine, &mut self.clients, Some(index));
        self.clients.writable(index);
        let (connection, memory) = self.clients.with_memory(index);
        let (token, core) = (connection.token, self.engine.config().core);
        let Connection { session, out, charge, .. } = connection;
        let stopwatch = self.request_timer.stopwatch();
        let node = self.view.node();
        let mut outbox =
            ConnectionOutbox { outbound, node, token, core, memory, charge, stopwatch };
        let outcome = act(&mut self.engine, session, out, &mut outbox);
        attribute_to(&mut self.engine, &mut self.clients, None);
        outcome
    }

    /// Lists a connection whose oldest request was deferred, or waits for memory or a transaction:
    /// no other event may arrive for it.
    fn list_if_deferred(&mut self, index: u32) {
        let is_contended = self.engine.is_contended();
        let connection = self.clients.at(index);
        let session = &connection.session;
        let is_deferred = session.pipeline.next_deferred(0) == Some(0)
            || session.awaits_capacity()
            || (is_contended && session.is_receiving_value() && !session.is_amid_value());
        if is_deferred && !connection.lists.contains(List::AwaitingCapacity) {
            self.clients.wake(index);
            self.scheduler.record_backlog();
        }
    }

    /// Discards a connection's queued MULTI commands if they are long and connection memory is used
    /// up, or if usage is far beyond the limit.
    fn bound_transaction(&mut self, index: u32) {
        let bytes = self.clients.at(index).session.transaction_bytes();
        let fits = bytes <= UNCOUNTED_BYTES
            || self.clients.memory().admits_excess(0)
                && (bytes <= LONG_LINE_BYTES || self.clients.memory().admits(index, 0));
        if !fits {
            self.clients.at(index).session.drop_transaction();
        }
    }
}
