//! Connections: sharing and lending, the handshake, sending, silence and loss.
//!
//! A *retired* connection takes no new requests, and is closed once no caller waits for it.

use std::collections::VecDeque;
use std::time::Duration;

use ringlane_protocol::compact::{Opcode, features::TRACKING};

use super::dispatch::Reach;
use super::message::Operation;
use super::slots::Key;
use super::{ConnectionId, Event, Machine, Sharing, State, StepRef, Target, Ticket, redis, wire};
use crate::address::Address;
use crate::error::{Error, ErrorKind};
use crate::value::Reply;

/// A connection is retired if this many replies have overtaken one that is missing.
const EXPECTED_MAX: usize = 1 << 20;

/// What a reply is for.
#[derive(Clone, Copy, Debug)]
pub(super) enum Expected {
    Step(StepRef, Opcode),
    Hello,
    /// A reply that must succeed before requests are sent.
    Setup,
    Ignored,
    /// The reply has arrived before an earlier one.
    Arrived,
}

#[derive(Debug)]
pub(super) struct Connection {
    pub(super) node: usize,
    pub(super) core: usize,
    pub(super) address: Address,
    pub(super) speaks_redis: bool,
    pub(super) is_ready: bool,
    pub(super) features: u32,
    pub(super) item_bytes_max: u32,
    pub(super) is_retired: bool,
    is_pooled: bool,
    borrower: Option<Key>,
    /// Whether a blocking command explains any silence.
    may_block: bool,
    queued: Vec<StepRef>,
    /// The requests from sequence number `first` on. A request's opaque is its sequence number.
    pub(super) expected: VecDeque<Expected>,
    pub(super) first: u64,
    /// The driver has taken the requests below this sequence number.
    taken: u64,
    /// The number of replies that steps are owed.
    pub(super) owed: usize,
    /// The last time that bytes arrived, or that the wait for a reply began.
    pub(super) heard_at: Duration,
    pub(super) output: Vec<u8>,
    pub(super) input: Vec<u8>,
    /// The bytes of an overlong value that are still to be dropped.
    pub(super) skip: usize,
    pub(super) scanner: redis::Scanner,
    /// The statistics received so far, and their size.
    pub(super) statistics: (Vec<Reply>, usize),
}

impl Connection {
    fn next_sequence(&self) -> u64 {
        self.first + self.expected.len() as u64
    }

    fn is_idle(&self) -> bool {
        self.borrower.is_none()
    }
}

impl Machine {
    /// Appends to `out` the bytes that the driver must write to a connection.
    #[inline]
    pub fn take_output(&mut self, id: ConnectionId, out: &mut Vec<u8>) {
        let Some(connection) = self.connections.get_mut(id.0) else { return };
        connection.taken = connection.next_sequence();
        self.counters.bytes_sent += connection.output.len() as u64;
        match out.is_empty() {
            true => std::mem::swap(out, &mut connection.output),
            false => out.append(&mut connection.output),
        }
    }

    /// Whether [`Self::take_output`] has bytes for a connection.
    #[inline]
    pub fn has_output(&self, id: ConnectionId) -> bool {
        self.connections.get(id.0).is_some_and(|connection| !connection.output.is_empty())
    }

    /// Reports that a connection could not be opened or has ended.
    pub fn lost(&mut self, id: ConnectionId, error: &Error, now: Duration) {
        self.set_time(now);
        let Some(connection) = self.connections.get(id.0) else { return };
        let (node, address) = (connection.node, &connection.address);
        let error = Error::new(error.kind(), format!("{address}: {error}"));
        // Servers may close idle connections.
        if !connection.expected.is_empty() && !connection.is_retired {
            self.record_failure(node);
        }
        self.fail_connection(id.0, &error);
        // The pool's other connections have probably ended too, and nobody reads them.
        for other in self.nodes.all[node].pool.clone() {
            if self.connections[other].is_idle() {
                self.fail_connection(other, &error);
            }
        }
        self.run_deferred();
    }

    /// Whether the connection exists.
    #[inline]
    pub fn is_open(&self, id: ConnectionId) -> bool {
        self.connections.get(id.0).is_some()
    }

    /// Whether the connection is in a pool and not lent. Any thread may then do its I/O, under the
    /// lock that protects the machine.
    pub fn is_idle(&self, id: ConnectionId) -> bool {
        self.connections.get(id.0).is_some_and(|it| it.is_pooled && it.is_idle())
    }

    /// Puts a step on a connection to a core, or in the queue of the node's pool.
    #[inline]
    pub(super) fn assign(&mut self, step: StepRef, node: usize, core: usize) {
        let request = &self.calls[step.call].steps[step.at].request;
        let (speaks_redis, may_block) = (request.is_command(), request.may_block());
        let core = if speaks_redis { 0 } else { core };
        let key = if self.sharing == Sharing::Pooled || may_block {
            let Some(key) = self.borrow(step.call, node, core, speaks_redis) else {
                return self.wait_for_pool(step, node);
            };
            key
        } else {
            let slot = if speaks_redis { 0 } else { core + 1 };
            match self.nodes.all[node].shared.get(slot) {
                Some(&Some(key)) => key,
                _ => {
                    let key = self.open(node, core, speaks_redis, false);
                    let shared = &mut self.nodes.all[node].shared;
                    shared.resize(shared.len().max(slot + 1), None);
                    *shared[slot].insert(key)
                }
            }
        };
        let connection = &mut self.connections[key];
        if connection.is_ready {
            self.send(key, step);
            self.release(key);
        } else {
            connection.queued.push(step);
            self.step(step).state = State::Queued(key);
        }
    }

    /// Lends a connection to `call`: one to the right core if possible, else any to the node.
    fn borrow(&mut self, call: Key, node: usize, core: usize, speaks_redis: bool) -> Option<Key> {
        let (owner, all) = (&self.nodes.all[node], &self.connections);
        let find = |borrower: Option<Key>, is_exact: bool| {
            owner.pool.iter().copied().find(|&key| {
                let it = &all[key];
                (it.borrower, it.speaks_redis, it.is_retired) == (borrower, speaks_redis, false)
                    && (it.core == core || !is_exact)
            })
        };
        if let Some(key) = find(Some(call), true) {
            return Some(key);
        }
        let mut found = find(None, true);
        if found.is_none() && owner.pool.len() >= self.config.pool_size.max(owner.endpoints.len()) {
            // Always the earliest loan, so that the requests for one key stay on one connection.
            let is_usable = |&key: &Key| {
                (all[key].node, all[key].speaks_redis, all[key].is_retired)
                    == (node, speaks_redis, false)
            };
            if let Some(key) = self.calls[call].borrowed.iter().map(|id| id.0).find(is_usable) {
                return Some(key);
            }
            let count = |core, speaks_redis| {
                let is_like =
                    |key: &&Key| (all[**key].core, all[**key].speaks_redis) == (core, speaks_redis);
                owner.pool.iter().filter(is_like).count()
            };
            let idle = || owner.pool.iter().copied().filter(|&key| all[key].is_idle());
            // A core without a connection gets one from a core that has several.
            let spare = idle().find(|&key| count(all[key].core, all[key].speaks_redis) > 1);
            let spare = spare.filter(|_| count(core, speaks_redis) == 0);
            found = find(None, false).filter(|_| spare.is_none());
            if found.is_none() {
                let replaced = spare.or_else(|| idle().next())?;
                self.remove(replaced);
            }
        }
        let key = found.unwrap_or_else(|| self.open(node, core, speaks_redis, true));
        self.connections[key].borrower = Some(call);
        self.calls[call].borrowed.push(ConnectionId(key));
        if self.sharing == Sharing::Pooled {
            self.events.push_back(Event::Ready(Ticket(call)));
        }
        Some(key)
    }

    fn wait_for_pool(&mut self, step: StepRef, node: usize) {
        let (call, waiters) = (&mut self.calls[step.call], &mut self.nodes.all[node].waiters);
        call.steps[step.at].state = State::Waiting(node);
        let since = *call.waits_since.get_or_insert(self.now);
        let limit = since.saturating_add(self.config.pool_timeout.saturating_sub(call.waited));
        while waiters.front().is_some_and(|&first| self.calls.get(first).is_none()) {
            waiters.pop_front();
        }
        if waiters.back() != Some(&step.call) {
            waiters.push_back(step.call);
        }
        self.arm(limit);
    }

    /// Gives a pool's free capacity to the calls that have waited longest.
    pub(super) fn serve_waiters(&mut self, node: usize) {
        loop {
            let owner = &mut self.nodes.all[node];
            let has_capacity = owner.pool.len() < self.config.pool_size.max(owner.endpoints.len())
                || owner.pool.iter().any(|&key| self.connections[key].is_idle());
            let Some(key) = has_capacity.then(|| owner.waiters.pop_front()).flatten() else {
                return;
            };
            let Some(call) = self.calls.get_mut(key) else { continue };
            // The request's timeout does not run while it waits.
            let waited = call.waits_since.map_or(Duration::ZERO, |since| self.now - since);
            (call.waited, call.deadline) =
                (call.waited + waited, call.deadline.saturating_add(waited));
            call.waits_since = None;
            for at in 0..call.steps.len() {
                match self.calls[key].steps[at].state {
                    State::Waiting(on) if on == node => self.dispatch(StepRef { call: key, at }),
                    State::Waiting(_) => self.calls[key].waits_since = Some(self.now),
                    _ => {}
                }
            }
            self.arm(self.calls[key].deadline);
        }
    }

    #[cold]
    fn open(&mut self, node: usize, core: usize, speaks_redis: bool, is_pooled: bool) -> Key {
        let owner = &mut self.nodes.all[node];
        let target = Target { address: owner.endpoints[core].clone(), name: owner.name.clone() };
        let key = self.connections.insert(Connection {
            node,
            core,
            address: target.address.clone(),
            speaks_redis,
            is_ready: false,
            features: 0,
            item_bytes_max: 0,
            is_retired: false,
            is_pooled,
            borrower: None,
            may_block: false,
            queued: Vec::new(),
            expected: VecDeque::new(),
            first: 0,
            taken: 0,
            owed: 0,
            heard_at: self.now,
            output: Vec::new(),
            input: Vec::new(),
            skip: 0,
            scanner: redis::Scanner::default(),
            statistics: (Vec::new(), 0),
        });
        owner.connections += 1;
        owner.pool.extend(is_pooled.then_some(key));
        self.counters.connections_opened += 1;
        self.events.push_back(Event::Connect(ConnectionId(key), Box::new(target)));
        let config = self.config.clone();
        if speaks_redis {
            if let Some(login) = &config.login {
                let words = ["AUTH", &login.user, &login.password];
                self.write(key, Expected::Setup, |_, out| redis::encode(&words, out));
            }
            let words = ["SELECT", &config.database.to_string()];
            let words = if config.database == 0 { &["PING"][..] } else { &words };
            self.write(key, Expected::Setup, |_, out| redis::encode(words, out));
        } else {
            let login = config.login.as_ref();
            self.write(key, Expected::Hello, |opaque, out| wire::hello(login, opaque, out));
        }
        key
    }

    /// Appends one request to a connection's output, and returns its sequence number.
    #[inline]
    pub(super) fn write(
        &mut self,
        key: Key,
        expected: Expected,
        encode: impl FnOnce(u32, &mut Vec<u8>),
    ) -> u64 {
        let sequence = self.expect(key, expected);
        encode(sequence as u32, &mut self.connections[key].output);
        sequence
    }

    /// Registers a request that the caller then appends to the output.
    #[inline]
    fn expect(&mut self, key: Key, expected: Expected) -> u64 {
        let connection = &mut self.connections[key];
        if connection.output.is_empty() {
            self.events.push_back(Event::Write(ConnectionId(key)));
        }
        let sequence = connection.next_sequence();
        connection.expected.push_back(expected);
        if connection.expected.len() == 1 {
            connection.heard_at = self.now;
            self.arm(self.now.saturating_add(self.silence_limit(key)));
        }
        sequence
    }

    fn silence_limit(&self, key: Key) -> Duration {
        match self.connections[key].is_ready {
            true => self.config.attempt_timeout.min(self.config.timeout / 3),
            false => self.config.connect_timeout.min(self.config.timeout / 2),
        }
    }

    /// Ends the handshake, and sends the requests that have waited for it.
    pub(super) fn make_ready(&mut self, key: Key) {
        let connection = &mut self.connections[key];
        connection.is_ready = true;
        let (node, speaks_redis) = (connection.node, connection.speaks_redis);
        let queued = std::mem::take(&mut connection.queued);
        self.arm(self.now.saturating_add(self.silence_limit(key)));
        for step in queued {
            if matches!(self.state(step), Some(&State::Queued(on)) if on == key) {
                self.send(key, step);
            }
        }
        if self.nodes.all[node].is_seed() && !speaks_redis {
            self.retire(key);
        }
        self.release(key);
    }

    #[inline]
    fn send(&mut self, key: Key, at: StepRef) {
        let connection = &self.connections[key];
        let (features, speaks_redis) = (connection.features, connection.speaks_redis);
        if !speaks_redis && self.take_refresh() {
            self.write(key, Expected::Hello, |opaque, out| wire::hello(None, opaque, out));
        }
        let step = &self.calls[at.call].steps[at.at];
        let fills = step.near_mark.is_some();
        let is_tracked = fills && self.tracks(features);
        let opcode = match wire::opcode(&step.request, is_tracked, features) {
            Ok(opcode) => opcode,
            Err(error) => return self.fail(at, error),
        };
        if is_tracked && step.request.operation != Operation::Get {
            let name = step.request.key().to_vec();
            self.write(key, Expected::Ignored, |opaque, out| wire::track(&name, opaque, out));
        }
        let sequence = self.expect(key, Expected::Step(at, opcode));
        let (connection, step) =
            (&mut self.connections[key], &mut self.calls[at.call].steps[at.at]);
        step.state = State::Sent(key, sequence);
        connection.owed += 1;
        if speaks_redis {
            connection.may_block |= step.request.may_block();
            connection.output.extend_from_slice(&step.request.value);
        } else {
            let consistency = step.request.consistency.unwrap_or(self.config.consistency);
            let out = &mut connection.output;
            wire::encode(&step.request, opcode, sequence as u32, consistency, fills, out);
        }
        if connection.expected.len() > EXPECTED_MAX {
            self.retire(key);
        }
    }

    /// Whether near cache entries are tracked on a connection with these features.
    pub(super) fn tracks(&self, features: u32) -> bool {
        features & TRACKING != 0
            && self.near.as_ref().is_some_and(|near| near.settings.invalidations)
    }

    /// Sends NOOP on a quiet connection that the near cache relies on, so that its loss is noticed.
    pub(super) fn check_alive(&mut self, key: Key) {
        let Some(connection) = self.connections.get(key) else { return };
        let quiet_until = connection.heard_at.saturating_add(self.silence_limit(key));
        if connection.expected.is_empty() && self.now >= quiet_until {
            self.write(key, Expected::Ignored, wire::noop);
        }
    }

    /// The steps that still wait for a connection, and how far each got.
    fn steps_on(&self, key: Key) -> impl Iterator<Item = (StepRef, Reach)> + '_ {
        let connection = &self.connections[key];
        let sent = (connection.first..).zip(&connection.expected).filter_map(move |(at, it)| {
            let &Expected::Step(step, _) = it else { return None };
            let reach = if at < connection.taken { Reach::Unknown } else { Reach::Unsent };
            self.is_sent(step, key, at).then_some((step, reach))
        });
        let queued = connection.queued.iter().map(|&step| (step, Reach::Unsent));
        sent.chain(queued.filter(move |(step, _)| self.is_on(*step, key)))
    }

    #[inline]
    pub(super) fn is_sent(&self, step: StepRef, key: Key, sequence: u64) -> bool {
        matches!(self.state(step), Some(&State::Sent(on, at)) if (on, at) == (key, sequence))
    }

    fn is_on(&self, step: StepRef, key: Key) -> bool {
        matches!(self.state(step), Some(&State::Queued(on) | &State::Sent(on, _)) if on == key)
    }

    /// Returns a connection to its pool, or closes a retired one, if no step needs it.
    #[inline]
    pub(super) fn release(&mut self, key: Key) {
        let Some(connection) = self.connections.get_mut(key) else { return };
        if connection.is_retired {
            if self.steps_on(key).next().is_none() {
                self.remove(key);
            }
        } else if connection.owed == 0 && connection.is_ready && connection.borrower.is_some() {
            connection.may_block = false;
            let (node, borrower) = (connection.node, connection.borrower.take());
            self.end_loan(key, node, borrower);
        }
    }

    fn end_loan(&mut self, key: Key, node: usize, borrower: Option<Key>) {
        if let Some(call) = borrower.and_then(|call| self.calls.get_mut(call)) {
            call.borrowed.retain(|id| id.0 != key);
        }
        if !self.nodes.all[node].waiters.is_empty() {
            self.freed.push(node);
        }
    }

    pub(super) fn retire(&mut self, key: Key) {
        let connection = &mut self.connections[key];
        connection.is_retired = true;
        let shared = self.nodes.all[connection.node].shared.iter_mut();
        shared.filter(|slot| **slot == Some(key)).for_each(|slot| *slot = None);
        if let Some(near) = &mut self.near {
            near.expire_tracked_by(key, self.now);
        }
        self.release(key);
    }

    fn remove(&mut self, key: Key) {
        let Some(connection) = self.connections.remove(key) else { return };
        let node = &mut self.nodes.all[connection.node];
        node.connections -= 1;
        node.pool.retain(|&other| other != key);
        node.shared.iter_mut().filter(|slot| **slot == Some(key)).for_each(|slot| *slot = None);
        self.end_loan(key, connection.node, connection.borrower);
        if let Some(near) = &mut self.near {
            near.expire_tracked_by(key, self.now);
        }
        self.events.push_back(Event::Close(ConnectionId(key)));
    }

    /// Closes the connections of a call that has stopped waiting for their replies.
    pub(super) fn close_borrowed(&mut self, call: Key) {
        for id in std::mem::take(&mut self.calls[call].borrowed) {
            self.remove(id.0);
        }
    }

    /// Closes a connection, and retries or fails its steps.
    #[cold]
    pub(super) fn fail_connection(&mut self, key: Key, error: &Error) {
        let Some(node) = self.connections.get(key).map(|it| it.node) else { return };
        let steps: Vec<_> = self.steps_on(key).collect();
        self.remove(key);
        for (step, reach) in steps {
            if self.is_on(step, key) {
                self.retry(step, node, reach, error.clone());
            }
        }
    }

    /// Retires a connection that has been silent for too long. Its steps that can be repeated move
    /// to other nodes, and the others wait for their replies until their timeouts.
    pub(super) fn check_silence(&mut self, key: Key) {
        let (connection, limit) = (&self.connections[key], self.silence_limit(key));
        let (node, due) = (connection.node, connection.heard_at.saturating_add(limit));
        if connection.expected.is_empty() || connection.may_block {
            return;
        } else if self.now < due {
            return self.arm(due);
        }
        let message = format!("{} did not respond within {limit:?}", connection.address);
        let (error, is_ready) = (Error::new(ErrorKind::Timeout, message), connection.is_ready);
        match (connection.is_retired, is_ready) {
            (true, _) => {}
            (false, true) => self.record_delay(node),
            (false, false) => self.record_failure(node),
        }
        if !is_ready {
            return self.fail_connection(key, &error);
        }
        // Even an unsent request counts as sent, because the connection may stay open.
        for (step, _) in self.steps_on(key).collect::<Vec<_>>() {
            if self.may_retry(step, Reach::Unknown) {
                self.retry(step, node, Reach::Unknown, error.clone());
            }
        }
        self.retire(key);
        if self.connections.get(key).is_some() {
            self.arm(self.now.saturating_add(limit));
        }
    }
}
