//! The client as a state machine over bytes and a given time.
//!
//! A [`Machine`] opens no socket, resolves no name and reads no clock, and its randomness is seeded.
//! A driver passes in calls, received bytes, lost connections and the time. After each input it
//! handles all [`Event`]s. Time is a monotonic `Duration` since any origin.
//!
//! A *call* is one request, a pipeline or a load, and a [`Ticket`] names it. Multi-key commands are
//! pipelines of single-key requests, so each key has its own route, retries and result.
//!
//! Timeouts cost no timer per request: the machine asks for one [`Event::Alarm`] at a time, and
//! [`Machine::tick`] scans calls and connections for whatever is due.

mod absences;
mod connections;
mod dispatch;
mod health;
mod loads;
mod message;
mod near;
mod nodes;
mod order;
mod redis;
mod refreshes;
mod replies;
mod slots;
#[cfg(test)]
mod tests;
mod wire;

use std::collections::VecDeque;
use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::Duration;

use smallvec::SmallVec;

pub use loads::LoadOptions;
pub use message::{Delta, Operation, Outcome, Request, Response};
pub use nodes::NodeInfo;

use crate::address::Address;
use crate::compression::flags;
use crate::config::Config;
use crate::error::{Error, ErrorKind, Result};
use slots::{Key, Slots};

/// Names a call until it is taken or cancelled.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Ticket(Key);

/// Names a connection until it is closed or lost. Inputs for an earlier connection are ignored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct ConnectionId(Key);

impl Ticket {
    /// A small number that no other current call has, for a driver's table.
    pub fn index(self) -> usize {
        self.0.index as usize
    }
}

impl ConnectionId {
    /// A small number that no other open connection has, for a driver's table.
    pub fn index(self) -> usize {
        self.0.index as usize
    }
}

/// The destination of a connection.
#[derive(Clone, Debug, PartialEq)]
pub struct Target {
    /// The socket's address.
    pub address: Address,
    /// The name that the node's TLS certificate must have.
    pub name: String,
}

/// How calls use connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sharing {
    /// All calls share one connection per core. Only blocking Redis commands borrow from a pool.
    Multiplexed,
    /// Each call borrows connections from a pool, so that its own thread can do their I/O.
    Pooled,
}

/// What a driver must do.
#[derive(Debug)]
pub enum Event {
    /// Open a connection, then write its [output](Machine::take_output).
    Connect(ConnectionId, Box<Target>),
    /// The connection has new [output](Machine::take_output).
    Write(ConnectionId),
    /// Close the socket. This event also follows [`Machine::lost`].
    Close(ConnectionId),
    /// The call's [progress](Machine::progress) or its [connections](Machine::borrowed) changed.
    Ready(Ticket),
    /// Call [`Machine::tick`] at this time. It replaces any earlier alarm.
    Alarm(Duration),
    /// No node responds: resolve the configured names again, for [`Machine::set_seeds`]. A driver
    /// may ignore this event.
    Resolve,
}

/// The state of a call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Progress {
    /// Wait for [`Event::Ready`].
    Pending,
    /// Run the loader for the keys at these positions, then call [`Machine::loaded`].
    Load(Vec<usize>),
    /// Call [`Machine::take`].
    Done,
}

/// The client's statistics since its start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Counters {
    /// Requests begun, including those of loads and those that the near cache served.
    pub requests: u64,
    /// Reads that found a value.
    pub hits: u64,
    /// Reads that found none.
    pub misses: u64,
    /// Requests that failed.
    pub errors: u64,
    /// Requests that were tried again.
    pub retries: u64,
    /// Requests that reached their timeout.
    pub timeouts: u64,
    /// Requests that got no pooled connection in time.
    pub pool_exhausted: u64,
    /// Connections begun.
    pub connections_opened: u64,
    /// Connections that failed or fell silent.
    pub connections_failed: u64,
    /// Times that a circuit breaker opened.
    pub breakers_opened: u64,
    /// Changes of the routes.
    pub topology_changes: u64,
    /// Reads that the near cache served.
    pub near_hits: u64,
    /// Reads that the near cache served as stale.
    pub stale_hits: u64,
    /// Invalidations received.
    pub invalidations: u64,
    /// Keys that were given to a loader.
    pub loads: u64,
    /// Keys that got the result of another caller in this client.
    pub loads_joined: u64,
    /// Bytes of requests.
    pub bytes_sent: u64,
    /// Bytes of replies.
    pub bytes_received: u64,
}

/// The results of a call, in the order of its requests or keys. Iterating expands compressed values,
/// so a driver does that after releasing its lock.
#[derive(Debug)]
pub struct Results {
    steps: smallvec::IntoIter<[Step; 1]>,
    bytes_max: usize,
}

impl Iterator for Results {
    type Item = Result<Response>;

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        Some(match self.steps.next()?.state {
            State::Done(Ok(response)) if response.flags & flags::RESERVED != 0 => {
                response.expand(self.bytes_max)
            }
            State::Done(result) => result,
            _ => unreachable!("only finished calls are taken"),
        })
    }
}

#[derive(Debug)]
struct Call {
    steps: SmallVec<[Step; 1]>,
    unfinished: usize,
    held: order::Held,
    began: Duration,
    deadline: Duration,
    /// Since when a step waits for the pool, and how long steps have waited before.
    waits_since: Option<Duration>,
    waited: Duration,
    borrowed: SmallVec<[ConnectionId; 2]>,
    /// Whether reads may go to other nodes than the owner, because no write must precede them.
    spreads_reads: bool,
    /// Scales all backoffs, so that the steps of a pipeline stay in order.
    jitter: u32,
    load: Option<Box<loads::Load>>,
}

/// One request of a call.
#[derive(Debug)]
struct Step {
    request: Request,
    state: State,
    /// The node of each failed attempt.
    tried: SmallVec<[u32; 4]>,
    last_error: Option<Error>,
    /// Whether an earlier attempt of this write may have been executed.
    is_uncertain: bool,
    /// Whether a later step conflicts with it, so that a repeat would reorder the two.
    is_pinned: bool,
    near_mark: Option<NonZeroU64>,
    detour: Option<Box<absences::Detour>>,
    /// Whether a detour has ended with a repeat of the request.
    is_repeated: bool,
}

#[derive(Debug)]
enum State {
    /// Waits for the earlier stages of its pipeline.
    Held,
    /// Waits for this time.
    Due(Duration),
    /// Waits for a connection of this node's pool.
    Waiting(usize),
    /// Waits for the handshake of this connection.
    Queued(Key),
    /// Has this connection and this sequence number.
    Sent(Key, u64),
    Done(Result<Response>),
}

/// Names a step. The step's state shows whether the reference still applies.
#[derive(Clone, Copy, Debug)]
struct StepRef {
    call: Key,
    at: usize,
}

impl Step {
    #[inline]
    fn new(request: Request, state: State) -> Self {
        Self {
            request,
            state,
            tried: SmallVec::new(),
            last_error: None,
            is_uncertain: false,
            is_pinned: false,
            near_mark: None,
            detour: None,
            is_repeated: false,
        }
    }
}

/// The client without I/O.
#[derive(Debug)]
pub struct Machine {
    config: Arc<Config>,
    sharing: Sharing,
    now: Duration,
    alarm: Option<Duration>,
    random: u64,
    events: VecDeque<Event>,
    calls: Slots<Call>,
    connections: Slots<connections::Connection>,
    nodes: nodes::Nodes,
    /// Nodes whose pools have gained capacity.
    freed: Vec<usize>,
    /// Calls whose next stage can begin.
    staged: Vec<Key>,
    near: Option<near::Near>,
    loads: loads::Loads,
    counters: Counters,
    is_closed: bool,
}

impl Machine {
    /// A client that first contacts `seeds`, which stand for the addresses of `config`.
    pub fn new(config: Config, seeds: Vec<Target>, sharing: Sharing, seed: u64) -> Result<Self> {
        config.check()?;
        if seeds.is_empty() {
            return Err(Error::new(ErrorKind::Invalid, "the client needs an address"));
        }
        let mut machine = Self {
            near: config.near_cache.map(near::Near::new),
            config: Arc::new(config),
            sharing,
            now: Duration::ZERO,
            alarm: None,
            random: seed,
            events: VecDeque::new(),
            calls: Slots::new(),
            connections: Slots::new(),
            nodes: nodes::Nodes::default(),
            freed: Vec::new(),
            staged: Vec::new(),
            loads: loads::Loads::default(),
            counters: Counters::default(),
            is_closed: false,
        };
        machine.set_seeds(seeds);
        Ok(machine)
    }

    /// The settings.
    pub fn config(&self) -> &Arc<Config> {
        &self.config
    }

    /// The statistics.
    pub fn counters(&self) -> Counters {
        self.counters
    }

    /// The number of calls that have been neither taken nor cancelled.
    pub fn calls(&self) -> usize {
        self.calls.len()
    }

    /// The time of the last [`Event::Alarm`], unless [`Self::tick`] has served it.
    pub fn alarm(&self) -> Option<Duration> {
        self.alarm
    }

    /// The next thing that the driver must do.
    #[inline]
    pub fn next_event(&mut self) -> Option<Event> {
        self.events.pop_front()
    }

    /// Begins a request or a pipeline. Its requests for one key execute in order.
    #[inline]
    pub fn submit(
        &mut self,
        requests: impl IntoIterator<Item = Request>,
        now: Duration,
    ) -> Result<Ticket> {
        let call = self.admit(now)?;
        self.begin(call, requests);
        self.run_deferred();
        Ok(Ticket(call))
    }

    #[inline]
    fn admit(&mut self, now: Duration) -> Result<Key> {
        self.set_time(now);
        if self.is_closed {
            return Err(closed());
        } else if self.calls.len() >= self.config.calls_max {
            return Err(Error::new(ErrorKind::Overloaded, "too many calls are in progress"));
        }
        let jitter = self.next_random() as u32;
        Ok(self.calls.insert(Call {
            steps: SmallVec::new(),
            unfinished: 0,
            held: Vec::new(),
            began: self.now,
            deadline: self.now,
            waits_since: None,
            waited: Duration::ZERO,
            borrowed: SmallVec::new(),
            spreads_reads: true,
            jitter,
            load: None,
        }))
    }

    /// Starts the requests of a call, or the next ones of a load.
    #[inline]
    fn begin(&mut self, key: Key, requests: impl IntoIterator<Item = Request>) {
        let (call, mut timeout) = (&mut self.calls[key], Duration::ZERO);
        call.spreads_reads = true;
        for mut request in requests {
            request.compress(&self.config);
            call.spreads_reads &= request.is_read();
            timeout = timeout.max(request.timeout.unwrap_or(self.config.timeout));
            call.steps.push(Step::new(request, State::Due(self.now)));
        }
        let (count, deadline) = (call.steps.len(), self.now.saturating_add(timeout));
        (call.unfinished, call.began, call.deadline) = (count, self.now, deadline);
        (call.waits_since, call.waited) = (None, Duration::ZERO);
        if count > 1 && !call.spreads_reads {
            call.held = order::plan(&mut call.steps, self.nodes.member_count());
        }
        self.counters.requests += count as u64;
        self.arm(deadline);
        for at in 0..count {
            let step = StepRef { call: key, at };
            if !matches!(self.step(step).state, State::Held) {
                self.start(step);
            }
        }
    }

    /// The state of a call. A call that no longer exists is pending forever.
    #[inline]
    pub fn progress(&self, ticket: Ticket) -> Progress {
        match self.calls.get(ticket.0) {
            Some(Call { load: Some(load), .. }) => load.progress(),
            Some(Call { unfinished: 0, .. }) => Progress::Done,
            _ => Progress::Pending,
        }
    }

    /// Ends a call and returns its results, if it is done.
    #[inline]
    pub fn take(&mut self, ticket: Ticket) -> Option<Results> {
        self.calls.get(ticket.0).filter(|call| call.unfinished == 0 && call.load.is_none())?;
        let steps = self.calls.remove(ticket.0)?.steps.into_iter();
        Some(Results { steps, bytes_max: self.config.value_bytes_max })
    }

    /// Ends a call without its results. Requests that are already encoded may still execute.
    ///
    /// A multiplexed load releases its leases in the background. A pooled one lets them expire.
    pub fn cancel(&mut self, ticket: Ticket, now: Duration) {
        self.set_time(now);
        if self.calls.get(ticket.0).is_some() && !self.abandon_load(ticket.0) {
            self.close_borrowed(ticket.0);
            self.calls.remove(ticket.0);
        }
        self.run_deferred();
    }

    /// The connections that are lent to a call. Only that call's thread may use their sockets.
    pub fn borrowed(&self, ticket: Ticket) -> &[ConnectionId] {
        self.calls.get(ticket.0).map_or(&[], |call| &call.borrowed)
    }

    /// Handles all timeouts, retries and waits that are due. Calling it early does nothing.
    pub fn tick(&mut self, now: Duration) {
        self.set_time(now);
        if self.alarm.take_if(|alarm| *alarm <= self.now).is_none() {
            return;
        }
        for connection in self.connections.keys() {
            self.check_silence(connection);
        }
        for call in self.calls.keys() {
            self.tick_call(call);
        }
        self.run_deferred();
    }

    /// Fails all calls, now and later, and closes all connections.
    pub fn close(&mut self) {
        self.is_closed = true;
        for connection in self.connections.keys() {
            self.fail_connection(connection, &closed());
        }
        for call in self.calls.keys() {
            for at in 0..self.calls[call].steps.len() {
                if !matches!(self.calls[call].steps[at].state, State::Done(_)) {
                    self.fail(StepRef { call, at }, closed());
                }
            }
            self.loads.runnable.push_back(call);
        }
        self.run_deferred();
    }

    /// Does the work that was put off to avoid recursion. Every input ends with it.
    #[inline]
    fn run_deferred(&mut self) {
        loop {
            if let Some(node) = self.freed.pop() {
                self.serve_waiters(node);
            } else if let Some(call) = self.staged.pop() {
                self.begin_stage(call);
            } else if let Some(call) = self.loads.runnable.pop_front() {
                self.advance_load(call);
            } else {
                return;
            }
        }
    }

    /// Threads read the clock before they take the lock, so a given time may be slightly old.
    #[inline]
    fn set_time(&mut self, now: Duration) {
        self.now = self.now.max(now);
    }

    #[inline]
    fn arm(&mut self, at: Duration) {
        if self.alarm.is_none_or(|alarm| at < alarm) {
            self.alarm = Some(at);
            match self.events.back_mut() {
                Some(Event::Alarm(earlier)) => *earlier = at,
                _ => self.events.push_back(Event::Alarm(at)),
            }
        }
    }

    /// SplitMix64.
    #[inline]
    fn next_random(&mut self) -> u64 {
        self.random = self.random.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.random ^ self.random >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ mixed >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ mixed >> 31
    }

    #[inline]
    fn step(&mut self, step: StepRef) -> &mut Step {
        &mut self.calls[step.call].steps[step.at]
    }

    #[inline]
    fn state(&self, step: StepRef) -> Option<&State> {
        Some(&self.calls.get(step.call)?.steps.get(step.at)?.state)
    }
}

/// `duration` times `fraction` / 2^32.
fn part_of(duration: Duration, fraction: u32) -> Duration {
    let nanos = (duration.as_nanos().min(u64::MAX.into()) * u128::from(fraction)) >> 32;
    Duration::from_nanos(nanos as u64)
}

fn closed() -> Error {
    Error::new(ErrorKind::Closed, "the client is closed")
}
