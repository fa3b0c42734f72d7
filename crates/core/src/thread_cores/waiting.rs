//! Decides when a thread needs its next turn, and whether it polls or sleeps until then.
//!
//! Polling halves the latency of a single connection but only wastes CPU with fifty connections, so
//! a thread polls while few connections are active and most arrivals come before the polling would
//! end.

use std::time::Duration;

use super::ThreadCores;
use super::member::Member;
use ringlane_io::{CoreSet, IoEvent, IoRequest};

/// How long an idle thread waits for other threads to complete a batch of replies before it sends
/// the available replies. About one turn of a busy thread: one send instead of two.
const DEFERRAL: Duration = Duration::from_micros(200);
/// A heartbeat may come this much early, to share a wake-up with the heartbeats of other cores.
const HEARTBEAT_SLACK: Duration = Duration::from_millis(1);
/// Maximum heartbeats in one turn. Further cores get theirs a millisecond later.
const HEARTBEATS_MAX: usize = 16;

/// How to wait for the next turn. A completion or a message from another core ends any wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IdlePlan {
    /// Sleep for this long, and call [`ThreadCores::end_deferrals`] if nothing has arrived.
    Defer(Duration),
    /// Poll for this long, and then sleep.
    Poll(Duration),
    /// Sleep.
    Sleep,
}

/// What the cores of a thread wait for, apart from events.
#[derive(Default)]
pub(super) struct Timers {
    /// The cores whose replies wait for the rest of their batch.
    deferring: CoreSet,
    /// The cores that have a [`Member::due_at`], and an uptime before which none is due.
    timed: CoreSet,
    first_due: Option<Duration>,
    /// Whether the back end's timer runs.
    is_armed: bool,
}

impl Timers {
    /// Records what a core waits for after the turn that began at `uptime`.
    #[inline]
    pub(super) fn record(&mut self, member: &mut Member, uptime: Duration) {
        let core = &mut member.core;
        if core.has_deferred() {
            self.deferring.insert(core.number());
        }
        member.due_at = core.due_in().map(|time| uptime.saturating_add(time));
        if let Some(at) = member.due_at {
            self.timed.insert(core.number());
            self.first_due = Some(self.first_due.map_or(at, |first| first.min(at)));
        }
        if core.heartbeat_at.is_none() {
            core.heartbeat_at =
                Some(uptime + Duration::from_millis(core.heartbeat_millis().into()));
        }
    }

    pub(super) fn remove(&mut self, core: usize) {
        self.deferring.remove(core);
        self.timed.remove(core);
    }
}

impl ThreadCores {
    /// Includes the cores in this turn that defer replies, or whose time has come.
    #[inline]
    pub(super) fn schedule_due(&mut self) {
        self.runnable |= &std::mem::take(&mut self.timers.deferring);
        if self.timers.first_due.take_if(|at| *at <= self.uptime).is_none() {
            return;
        }
        for number in std::mem::take(&mut self.timers.timed) {
            let due_at = self.member(number).due_at;
            match due_at {
                Some(at) if at > self.uptime => {
                    self.timers.timed.insert(number);
                    self.timers.first_due = self.timers.first_due.into_iter().chain([at]).min();
                }
                Some(_) => self.schedule(number),
                None => {}
            }
        }
    }

    /// Handles the back end's timer: gives the cores that are due their heartbeat.
    pub(super) fn heartbeat(&mut self) {
        self.timers.is_armed = false;
        let until = self.uptime + HEARTBEAT_SLACK;
        let mut left = HEARTBEATS_MAX;
        self.event_loop.borrow_mut().turns.timer().find_timer();
        self.event_loop.borrow_mut().turns.timer().forget_timer();
        for number in self.cores() {
            if left > 0 && self.core_mut(number).heartbeat_at.take_if(|at| *at <= until).is_some() {
                self.deliver(number, IoEvent::Timer);
                left -= 1;
            }
        }
    }

    /// Starts the back end's timer for the first heartbeat, unless it runs.
    #[inline]
    pub(super) fn arm_timer(&mut self) {
        if !self.timers.is_armed
            && let Some(at) =
                self.members.iter().flatten().filter_map(|it| it.core.heartbeat_at).min()
        {
            let millis = at.saturating_sub(self.uptime).as_micros().div_ceil(1000).max(1) as u32;
            self.io.push_back(IoRequest::Timer(millis));
            self.timers.is_armed = true;
            let due = self.node.clock.micros().wrapping_add(1000 * millis);
            self.event_loop.borrow_mut().turns.timer().expect_timer(due);
        }
    }

    /// Whether the next turn is due at once.
    #[inline]
    pub fn has_work(&self) -> bool {
        !self.runnable.is_empty()
            || self.node.host.placement().has_notified(self.thread)
            || self.moves.are_under_way()
    }

    /// How the back end should wait after a turn that has left no work.
    #[inline]
    pub fn idle_plan(&self) -> IdlePlan {
        let limit = self.busy_poll();
        if !self.timers.deferring.is_empty() {
            IdlePlan::Defer(DEFERRAL)
        } else if !limit.is_zero() && self.may_poll() {
            IdlePlan::Poll(limit)
        } else {
            IdlePlan::Sleep
        }
    }

    /// Only a thread on a dedicated CPU polls for other threads and nodes, whose messages do not
    /// show how many clients they serve.
    #[inline]
    fn may_poll(&self) -> bool {
        let policy = &self.event_loop.borrow().poll_policy;
        policy.may_poll() && (policy.has_clients(self.now) || !self.node.config.consolidate)
    }

    #[inline]
    fn busy_poll(&self) -> Duration {
        let core = self.present.first().and_then(|number| self.core(number));
        core.map_or(Duration::ZERO, |core| core.settings().busy_poll)
    }

    /// The uptime at which a blocked or throttled client is due, which bounds every sleep.
    #[inline]
    pub fn next_deadline(&self) -> Option<Duration> {
        self.timers.first_due
    }

    /// Makes the next turn send the replies that wait for the rest of their batch.
    pub fn end_deferrals(&mut self) {
        self.timers.deferring.clone().for_each(|number| self.core_mut(number).end_deferrals());
    }

    /// Stops timing the turn, because the back end begins to wait. Returns the uptime.
    #[inline]
    pub fn begin_wait(&mut self) -> Duration {
        let uptime = self.node.clock.uptime();
        self.event_loop.borrow_mut().turns.end_turn(&self.node, uptime.as_micros() as u32);
        uptime
    }

    /// Records how long the back end has polled, and whether something arrived.
    #[inline]
    pub fn record_polled(&mut self, time: Duration, has_arrived: bool) {
        self.event_loop.borrow_mut().poll_policy.record_polled(time, has_arrived);
    }

    /// Records how long the back end has slept instead of polling.
    #[inline]
    pub fn record_slept(&mut self, time: Duration) {
        self.event_loop.borrow_mut().poll_policy.record_slept(time, self.busy_poll());
    }

    /// How many connections were active in the last whole millisecond.
    #[inline]
    pub fn active_connections(&self) -> u32 {
        self.event_loop.borrow().poll_policy.active_connections(self.now)
    }
}
