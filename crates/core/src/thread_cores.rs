//! The cores that one thread runs, and that thread's turns.
//!
//! A wake-up costs more than ten requests, and a request for another thread's key needs up to
//! three. A node therefore runs its cores on as few threads as its load needs. A core executes
//! simple requests directly on the shards of its neighbours, the other cores of its thread. All
//! other work uses the mesh, and a turn repeats the cores' exchanges until every request has its
//! response, so the turn costs one system call and no wake-up. A busy node gives each core a thread
//! of its own.
//!
//! A turn visits only the cores that have work. `borrowing` uses the cores of other threads for a
//! moment, `moving` hands cores over for good, and `waiting` decides how the thread waits between turns.

use std::cell::RefCell;
use std::mem;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use crate::lendable::LentCore;
use crate::links::LinkTable;
use crate::node::SharedNode;
use crate::stats::event_loop::EventLoop;
use crate::turn::{Core, TurnOutcome};
use borrowing::Borrower;
use member::{Member, ends_operation};
use moving::Moves;
use neighbours::OtherMembers;
use ringlane_io::{CoreSet, IoEvent, IoQueue, IoRequest, SendOutcome};
use ringlane_types::time::Instant;
use waiting::Timers;

mod borrowing;
mod member;
mod moving;
mod neighbours;
#[cfg(test)]
pub(crate) mod tests;
mod waiting;

pub use waiting::IdlePlan;

/// Maximum rounds of exchanges in a turn. A pipeline of transactions needs a few for each.
const ROUNDS_MAX: u32 = 256;
/// The same while other threads have cores: their messages would prolong the turn without end.
const SHARED_ROUNDS_MAX: u32 = 4;
/// The length of a turn after which no further round begins, apart from the first few.
const ROUNDS_TIME: Duration = Duration::from_micros(500);

/// The cores of one thread.
///
/// A back end calls [`ThreadCores::begin_turn`], then [`ThreadCores::handle`] for each completion, then
/// [`ThreadCores::end_turn`], and carries out what [`ThreadCores::poll_output`] returns.
pub struct ThreadCores {
    node: Arc<SharedNode>,
    thread: usize,
    /// By core number.
    members: Box<[Option<Member>]>,
    present: CoreSet,
    /// The cores that need a turn, or in this turn an exchange.
    runnable: CoreSet,
    /// The cores that have begun this turn.
    running: CoreSet,
    /// The cores that may have requests for the back end.
    with_output: CoreSet,
    /// The thread's own requests.
    io: IoQueue,
    now: Instant,
    /// The uptime at the start of the turn.
    uptime: Duration,
    event_loop: Rc<RefCell<EventLoop>>,
    timers: Timers,
    moves: Moves,
    borrower: Borrower,
    /// The cores that are left to other threads.
    lent: CoreSet,
    /// The cores that have been borrowed for the next turn.
    gathered: Vec<(usize, LentCore)>,
    /// A core has written to a neighbour's shard since the cores last logged together.
    has_shared_writes: bool,
    received_bytes: u64,
}

impl ThreadCores {
    /// The thread that is the home of core `thread`, without any core.
    pub fn new(thread: usize, node: Arc<SharedNode>) -> Self {
        let (now, uptime) = node.clock.now_with_uptime();
        Self {
            members: node.cores.iter().map(|_| None).collect(),
            borrower: Borrower::new(node.clone()),
            lent: CoreSet::default(),
            gathered: Vec::new(),
            node,
            thread,
            present: CoreSet::default(),
            runnable: CoreSet::default(),
            running: CoreSet::default(),
            with_output: CoreSet::default(),
            io: IoQueue::new(),
            now,
            uptime,
            event_loop: Rc::default(),
            timers: Timers::default(),
            moves: Moves::default(),
            has_shared_writes: false,
            received_bytes: 0,
        }
    }

    /// The numbers of the thread's cores.
    #[inline]
    pub fn cores(&self) -> CoreSet {
        self.present.clone()
    }

    /// The core with this number, if it is on the thread.
    #[inline]
    pub fn core(&self, number: usize) -> Option<&Core> {
        self.members[number].as_ref().map(|member| &*member.core)
    }

    /// The core with this number.
    ///
    /// # Panics
    /// If it is not on the thread.
    #[inline]
    pub fn core_mut(&mut self, number: usize) -> &mut Core {
        &mut self.member(number).core
    }

    #[inline]
    fn member(&mut self, number: usize) -> &mut Member {
        self.members[number].as_mut().expect("the core is on the thread")
    }

    /// The time and the uptime at the start of the latest turn.
    #[inline]
    pub fn now(&self) -> (Instant, Duration) {
        (self.now, self.uptime)
    }

    /// The bytes that the cores have received from clients and other nodes.
    pub fn received_bytes(&self) -> u64 {
        self.received_bytes
    }

    /// The cores that have taken part in the latest turn.
    #[inline]
    pub fn ran(&self) -> CoreSet {
        self.running.clone()
    }

    /// Includes a core in the next turn.
    #[inline]
    pub fn schedule(&mut self, core: usize) {
        self.runnable.insert(core);
    }

    /// Begins a turn at the node's current time. Returns the cores that
    /// [`Host::wake`](ringlane_io::Host::wake) has woken.
    #[inline]
    pub fn begin_turn(&mut self) -> CoreSet {
        let before = self.now;
        let (now, uptime) = self.node.clock.now_with_uptime();
        self.now = now;
        self.uptime = uptime;
        let micros = self.uptime.as_micros() as u32;
        self.event_loop.borrow_mut().turns.begin_turn(&self.node, micros, self.now != before);
        self.running = CoreSet::default();
        let rung = self.node.host.placement().take_rung(self.thread) & &self.present;
        self.runnable |= &rung;
        self.schedule_due();
        if self.node.is_stopping() {
            self.runnable |= &self.present;
        }
        self.begin_batch();
        rung
    }

    /// A core, which begins its turn unless it has, and its neighbours.
    #[inline]
    fn enter(&mut self, number: usize) -> (&mut Core, OtherMembers<'_>) {
        let now = self.now;
        let micros = self.uptime.as_micros() as u32;
        let (below, rest) = self.members.split_at_mut(number);
        let [Some(member), above @ ..] = rest else { unreachable!("the core is on the thread") };
        if self.running.insert(number) {
            member.core.begin_turn(now, micros);
        }
        let running = &mut self.running;
        let borrower = &mut self.borrower;
        let has_shared_writes = &mut self.has_shared_writes;
        (
            &mut member.core,
            OtherMembers { below, above, running, has_shared_writes, borrower, now, micros },
        )
    }

    /// Passes an event to a core, which then needs an exchange.
    #[inline]
    fn deliver(&mut self, number: usize, event: IoEvent<'_>) -> bool {
        self.runnable.insert(number);
        let (core, mut neighbours) = self.enter(number);
        let has_matched = core.handle(event, &mut neighbours);
        self.end_loans();
        has_matched
    }

    /// Handles a completion of a connection or link, or of the timer. False if it matches no
    /// operation in flight, which is a defect.
    #[inline]
    pub fn handle(&mut self, event: IoEvent<'_>) -> bool {
        let Some(token) = event.token() else {
            assert!(matches!(event, IoEvent::Timer), "a new connection needs a core");
            self.heartbeat();
            return true;
        };
        let number = token.core();
        let Some(Some(member)) = self.members.get_mut(number) else { return false };
        self.received_bytes += member.count_completion(&event) as u64;
        let is_link = LinkTable::own(&event);
        match event {
            // Most sends end like this, and leave nothing to do that would be worth a turn.
            IoEvent::Sent { output, outcome: SendOutcome::Whole, .. }
                if !is_link && output.pinned.is_empty() =>
            {
                if member.core.sent_whole(token, output) {
                    self.runnable.insert(number);
                }
                true
            }
            event => {
                let is_last = ends_operation(&event);
                let has_matched = self.deliver(number, event);
                if !has_matched && is_last {
                    self.member(number).uncount_stale();
                }
                has_matched
            }
        }
    }

    /// Handles a connection that a listener of `core` has accepted.
    pub fn accept(&mut self, core: usize, event: IoEvent<'_>) {
        self.deliver(core, event);
    }

    /// Ends a turn: lets the cores exchange their messages and end their turns.
    pub fn end_turn(&mut self) -> TurnOutcome {
        self.end_batch();
        self.log_shared_writes();
        self.exchange();
        if self.node.logs_changes {
            // A reply waits for the log up to its latest record, which may be a neighbour's.
            self.running.clone().for_each(|number| self.core_mut(number).append_to_journal());
        }
        let mut outcome = TurnOutcome::Idle;
        for number in self.running.clone() {
            let member = self.members[number].as_mut().expect("no core leaves within a turn");
            let ended = member.core.end_turn();
            if ended == TurnOutcome::Busy || member.core.has_arrivals() {
                self.runnable.insert(number);
            }
            self.timers.record(member, self.uptime);
            outcome = outcome.max(ended);
        }
        self.with_output |= &self.running;
        self.arm_timer();
        let mut event_loop = self.event_loop.borrow_mut();
        let timer = event_loop.turns.timer();
        timer.has_worked = outcome != TurnOutcome::Idle;
        timer.has_left_work = outcome == TurnOutcome::Busy;
        drop(event_loop);
        self.review_placement();
        outcome
    }

    /// Runs rounds of exchanges until the cores have no messages for each other, or a limit is met.
    #[inline]
    fn exchange(&mut self) {
        let mut due = mem::take(&mut self.runnable);
        let is_alone = self.moves.member_count() == 1;
        let mut exhausted = CoreSet::default();
        for round in 1.. {
            due |= &(self.node.host.placement().take_notified(self.thread) & &self.present);
            if due.is_empty() {
                break;
            }
            for number in mem::take(&mut due) {
                let (core, mut neighbours) = self.enter(number);
                if round > 1 && (exhausted.contains(number) || !core.has_arrivals()) {
                    continue;
                }
                if !core.exchange(&mut neighbours) {
                    exhausted.insert(number);
                }
                self.end_loans();
                if !is_alone {
                    self.log_shared_writes();
                    if self.core_mut(number).publish_early() {
                        due.insert(number);
                    }
                }
            }
            if !self.has_time_after(round) {
                break;
            }
        }
    }

    /// Logs the cores' records as one transaction, if a pipeline may have written to several shards.
    /// This must precede any core's own hand-over to the log.
    #[inline]
    fn log_shared_writes(&mut self) {
        if self.node.logs_changes && mem::take(&mut self.has_shared_writes) {
            let mut cores = self.running.clone().peekable();
            let mut opened = 1;
            if let Some(own) = cores.peek().and_then(|number| self.members[*number].as_mut()) {
                self.borrower.log(&mut own.core, &mut opened);
            }
            while let Some(number) = cores.next() {
                opened -= i32::from(cores.peek().is_none());
                let core = self.core_mut(number);
                core.engine_mut().open_in_journal(mem::take(&mut opened));
                core.append_to_journal();
            }
        }
    }

    #[inline]
    fn has_time_after(&self, round: u32) -> bool {
        match self.moves.member_count() {
            1 => false,
            _ if round < SHARED_ROUNDS_MAX => true,
            count if count < self.members.len() => false,
            _ => round < ROUNDS_MAX && self.node.clock.uptime() - self.uptime < ROUNDS_TIME,
        }
    }

    /// The next operation for the back end.
    #[inline]
    pub fn poll_output(&mut self) -> Option<IoRequest> {
        while let Some(number) = self.with_output.first() {
            match self.member(number).poll_output() {
                None => self.with_output.remove(number),
                request => return request,
            }
        }
        self.io.pop_front()
    }

    /// Records the back end's count of completions that matched no operation.
    pub fn set_stale_completions(&mut self, count: u64) {
        self.event_loop.borrow_mut().stale_completions = count;
    }

    /// The CPU time that the calling thread has used, without polling.
    pub fn busy_time(&self) -> Duration {
        self.event_loop.borrow().busy(&self.node.host)
    }

    /// Records the CPU time of a turn that began at the [`ThreadCores::busy_time`] `begun`.
    pub fn record_turn_time(&mut self, begun: Duration) {
        self.event_loop.borrow_mut().poll_policy.record_turn(begun, &self.node.host);
    }
}
