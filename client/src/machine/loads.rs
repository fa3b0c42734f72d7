//! The logic of `get_or_load`, for one key or many.
//!
//! A load alternates between a round of requests, its loader and waiting. Across processes, the
//! server's lease selects the one caller that loads. Within the client, the first caller that misses
//! a key leads a *flight*, and later callers follow it instead of polling the server.
//!
//! An item is stored for its TTL plus a *grace* period, in which it counts as expired but can still
//! be served during a refresh or after a failed load. The server does not time the lease of a
//! refresh, so a caller that finds it expired releases it in its holder's place.
//!
//! While a loader runs, its leases are renewed. Each renewal gives the item a new version, under
//! which the result is stored, so a write or deletion at any time during the load still wins.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use ringlane_types::request::Consistency;

use super::message::{Operation, Request, Response};
use super::refreshes::Refreshes;
use super::slots::Key;
use super::{Event, Machine, Progress, Sharing, State, Step, Ticket, closed, part_of};
use crate::compression::flags;
use crate::error::{Error, ErrorKind, Result};

/// The renewals within the time of one lease, so that one of them may fail.
const RENEWALS_PER_LEASE: u32 = 3;
/// The most renewals for one run of a loader, so that a hung one blocks no key forever.
const RENEWALS_MAX: u32 = 30 * RENEWALS_PER_LEASE;

/// The options of `get_or_load`. A `Duration` converts to the defaults with that TTL.
#[derive(Clone, Copy, Debug, PartialEq)]
#[non_exhaustive]
pub struct LoadOptions {
    /// The time for which a loaded value is fresh. Zero means forever.
    pub ttl: Duration,
    /// The time after which another caller may take over a load or a refresh. Default: 10 s.
    /// While the loader runs, the lease is renewed for up to 30 times as long.
    pub lease: Duration,
    /// The first wait for another process' load. It doubles up to 16 times this. Default: 100 ms.
    pub retry: Duration,
    /// How long a caller waits for other processes before it loads anyway, and then how long for
    /// its turn among the fallback loads. Default: 20 s.
    pub wait: Duration,
    /// Within this time before expiry, one caller reloads by a growing chance. Default: none.
    pub refresh_early: Duration,
    /// Within this time after expiry, others get the old value while one reloads. Default: none.
    pub stale_while_refresh: Duration,
    /// Within this time after expiry, a failed load returns the old value. Default: none.
    /// With it, `get_or_load` also returns a stale entry of the near cache while no node responds.
    pub stale_if_error: Duration,
    /// The time for which an absence is remembered. Default: not at all.
    pub absent_ttl: Duration,
    /// Each TTL is shortened by a random part of at most this fraction. Default: 0.
    pub jitter: f64,
    /// The consistency of all requests. Default: the client's.
    pub consistency: Option<Consistency>,
}

macro_rules! setters {
    ($($name:ident: $type:ty),*) => {$(
        #[doc = concat!("Sets [`", stringify!($name), "`](field@Self::", stringify!($name), ").")]
        pub fn $name(self, $name: $type) -> Self {
            Self { $name: $name.into(), ..self }
        }
    )*};
}

impl LoadOptions {
    /// The defaults with this TTL.
    pub fn new(ttl: Duration) -> Self {
        Self {
            ttl,
            lease: Duration::from_secs(10),
            retry: Duration::from_millis(100),
            wait: Duration::from_secs(20),
            refresh_early: Duration::ZERO,
            stale_while_refresh: Duration::ZERO,
            stale_if_error: Duration::ZERO,
            absent_ttl: Duration::ZERO,
            jitter: 0.0,
            consistency: None,
        }
    }

    setters!(lease: Duration, retry: Duration, wait: Duration, refresh_early: Duration);
    setters!(stale_while_refresh: Duration, stale_if_error: Duration, absent_ttl: Duration);
    setters!(jitter: f64, consistency: Consistency);

    fn grace(&self) -> Duration {
        self.stale_while_refresh.max(self.stale_if_error)
    }

    fn early(&self) -> Duration {
        self.refresh_early.min(self.ttl / 2)
    }

    /// The time since the item's freshness ended, if it has.
    fn overdue(&self, item: &Response) -> Option<Duration> {
        self.grace().checked_sub(item.ttl?).filter(|overdue| !overdue.is_zero())
    }
}

impl From<Duration> for LoadOptions {
    fn from(ttl: Duration) -> Self {
        Self::new(ttl)
    }
}

/// What the loads of one client share.
#[derive(Debug, Default)]
pub(super) struct Loads {
    pub(super) runnable: VecDeque<Key>,
    flights: BTreeMap<Vec<u8>, Flight>,
    refreshes: Refreshes,
    /// Orders the beginnings of calls, reads and loaders.
    clock: u64,
    fallbacks: usize,
    pub(super) fallback_queue: VecDeque<Key>,
}

/// A call and the position of one of its keys.
type Member = (Key, usize);

#[derive(Debug)]
struct Flight {
    leader: Member,
    followers: Vec<Member>,
    /// Nobody joins or keeps waiting after this time, so that a hung loader blocks no key forever.
    expires: Duration,
}

#[derive(Debug)]
pub(super) struct Load {
    options: LoadOptions,
    entries: Vec<Entry>,
    /// The entries that the current requests, or the loader, are for.
    round: Vec<usize>,
    is_loading: bool,
    /// The entries that the current requests renew.
    renewing: Vec<usize>,
    renewals_left: u32,
    began: u64,
    gives_up: Duration,
    wakes_at: Option<Duration>,
    has_permit: bool,
    is_queued: bool,
    is_abandoned: bool,
}

#[derive(Debug)]
struct Entry {
    key: Vec<u8>,
    phase: Phase,
    /// The version that a store must find.
    version: Option<u64>,
    /// The previous value, and when it was read.
    old: Option<(Response, Duration)>,
    is_renewable: bool,
    polls: u32,
    /// The result reflects all writes that ended before this time of [`Loads::clock`].
    as_of: u64,
}

#[derive(Debug)]
enum Phase {
    /// Sends LEASE_GET at this time.
    Ask(Duration),
    /// Waits for a flight until this time.
    Follow(Duration),
    /// Releases another caller's expired lease, and then asks again.
    Revoke(Option<Box<Request>>),
    /// Holds the lease.
    Won,
    /// Waits until this time for a turn among the fallback loads.
    Fallback(Duration),
    /// Sends a last request, and then has this result.
    Store(Option<Box<Request>>, Result<Response>),
    Done(Result<Response>),
}

impl Load {
    pub(super) fn progress(&self) -> Progress {
        if self.is_loading { Progress::Load(self.round.clone()) } else { Progress::Pending }
    }

    fn positions(&self, is_it: impl Fn(&Phase) -> bool) -> Vec<usize> {
        (0..self.entries.len()).filter(|&at| is_it(&self.entries[at].phase)).collect()
    }

    /// The entries of the running loader whose leases are to be renewed.
    fn renewable(&self) -> impl Iterator<Item = usize> + '_ {
        let round = if self.is_loading && self.renewals_left > 0 { &self.round[..] } else { &[] };
        round.iter().copied().filter(|&at| self.entries[at].is_renewable)
    }

    /// Applies the results of the renewals. The loader may have ended meanwhile.
    fn read_renewals(&mut self, steps: impl IntoIterator<Item = Step>) {
        for (at, step) in self.renewing.drain(..).zip(steps) {
            let entry = &mut self.entries[at];
            match step.state {
                State::Done(Ok(response)) if response.is_ok() && response.version.is_some() => {
                    entry.version = response.version;
                    if let Phase::Store(Some(request), _) = &mut entry.phase {
                        request.version = response.version;
                    }
                }
                State::Done(Err(error)) if error.is_transient() => {}
                // The key has been written, or the server cannot renew.
                _ => entry.is_renewable = false,
            }
        }
    }
}

impl Entry {
    /// Gives up the lease if the entry holds it.
    fn release(&self, now: Duration) -> Option<Box<Request>> {
        matches!(self.phase, Phase::Won).then(|| self.end_lease(now))?
    }

    /// The request after which the next caller wins the lease at once.
    fn end_lease(&self, now: Duration) -> Option<Box<Request>> {
        let version = self.version?;
        let mut request = Request::new(Operation::Delete, &self.key);
        match &self.old {
            None => {}
            Some((old, _)) if old.is_marked => request.operation = Operation::MarkStale,
            // A refresh is granted once per version, so the old value gets a new one.
            Some((old, read_at)) => {
                request.operation = Operation::Set;
                request.ttl =
                    Some(old.ttl?.checked_sub(now - *read_at).filter(|it| !it.is_zero())?);
                (request.value, request.flags) = (old.value.clone(), old.flags & !flags::RESERVED);
                request.reserved_flags = Some(old.flags & flags::RESERVED);
            }
        }
        request.version = Some(version);
        Some(Box::new(request))
    }

    /// The old value, if it may stand in for a failed load.
    fn fallback_value(&self, options: &LoadOptions) -> Option<Response> {
        let (old, _) = self.old.as_ref()?;
        let overdue = options.overdue(old).or(old.is_marked.then_some(Duration::from_nanos(1)));
        let is_usable = overdue.is_none_or(|overdue| overdue <= options.stale_if_error);
        is_usable.then(|| Response { is_stale: overdue.is_some(), ..old.clone() })
    }
}

impl Machine {
    /// Begins to get or load `keys`. An absent key's result has the outcome `NotFound`.
    pub fn load(
        &mut self,
        keys: Vec<Vec<u8>>,
        options: LoadOptions,
        now: Duration,
    ) -> Result<Ticket> {
        if options.lease.is_zero()
            || options.retry.is_zero()
            || !(0.0..1.0).contains(&options.jitter)
        {
            let message = "lease and retry must be above 0, and jitter from 0 to below 1";
            return Err(Error::new(ErrorKind::Invalid, message));
        }
        let call = self.admit(now)?;
        let phase = || Phase::Ask(Duration::ZERO);
        let entry = |key| Entry {
            key,
            phase: phase(),
            version: None,
            old: None,
            is_renewable: false,
            polls: 0,
            as_of: 0,
        };
        self.loads.clock += 1;
        self.calls[call].load = Some(Box::new(Load {
            options,
            entries: keys.into_iter().map(entry).collect(),
            round: Vec::new(),
            is_loading: false,
            renewing: Vec::new(),
            renewals_left: 0,
            began: self.loads.clock,
            gives_up: self.now.saturating_add(options.wait),
            wakes_at: None,
            has_permit: false,
            is_queued: false,
            is_abandoned: false,
        }));
        self.loads.runnable.push_back(call);
        self.run_deferred();
        Ok(Ticket(call))
    }

    /// Passes in the loader's result for [`Progress::Load`]: a value or `None` for each position.
    pub fn loaded(&mut self, ticket: Ticket, values: Result<Vec<Option<Vec<u8>>>>, now: Duration) {
        self.set_time(now);
        let call = ticket.0;
        let load = self.calls.get_mut(call).and_then(|call| call.load.as_deref_mut());
        let Some(load) = load.filter(|load| load.is_loading) else { return };
        load.is_loading = false;
        let (round, options) = (std::mem::take(&mut load.round), load.options);
        let mut values = values.map(Vec::into_iter);
        for at in round {
            let (random, now) = (self.next_random() as u32, self.now);
            let entry = self.entry((call, at));
            entry.phase = match values.as_mut().map(|values| values.next().flatten()) {
                Ok(value) => store(entry, value, &options, random),
                Err(error) => {
                    let result = entry.fallback_value(&options).ok_or_else(|| error.clone());
                    Phase::Store(entry.release(now), result)
                }
            };
        }
        self.return_permit(call);
        self.loads.runnable.push_back(call);
        self.run_deferred();
    }

    fn load_of(&mut self, call: Key) -> &mut Load {
        self.calls[call].load.as_deref_mut().expect("the call is a load")
    }

    fn entry(&mut self, (call, at): Member) -> &mut Entry {
        &mut self.load_of(call).entries[at]
    }

    /// Returns whether the call goes on in the background to release its leases.
    pub(super) fn abandon_load(&mut self, call: Key) -> bool {
        let Some(load) = self.calls[call].load.as_deref_mut() else { return false };
        (load.is_abandoned, load.is_loading) = (true, false);
        let count = load.entries.len();
        self.return_permit(call);
        if self.sharing == Sharing::Pooled {
            (0..count).for_each(|at| self.end_flight((call, at), None, false));
            return false;
        }
        self.loads.runnable.push_back(call);
        true
    }

    fn return_permit(&mut self, call: Key) {
        if std::mem::take(&mut self.load_of(call).has_permit) {
            self.loads.fallbacks -= 1;
            self.grant_permits();
        }
    }

    fn grant_permits(&mut self) {
        while self.loads.fallbacks < self.config.fallback_loads_max {
            let Some(call) = self.loads.fallback_queue.pop_front() else { return };
            if let Some(load) = self.calls.get_mut(call).and_then(|it| it.load.as_deref_mut()) {
                (load.is_queued, load.has_permit) = (false, true);
                self.loads.fallbacks += 1;
                self.loads.runnable.push_back(call);
            }
        }
    }

    pub(super) fn tick_load(&mut self, call: Key) {
        match self.calls[call].load.as_ref().and_then(|load| load.wakes_at) {
            Some(at) if at <= self.now => self.loads.runnable.push_back(call),
            Some(at) => self.arm(at),
            None => {}
        }
    }

    /// The time between the renewals of a call whose loader runs, if it has a lease to renew.
    pub(crate) fn renewal_interval(&self, ticket: Ticket) -> Option<Duration> {
        let load = self.calls.get(ticket.0)?.load.as_deref()?;
        load.renewable().next().map(|_| load.options.lease / RENEWALS_PER_LEASE)
    }

    /// Renews the leases of a pooled call. Its I/O must be done while it [`Self::is_renewing`].
    pub(crate) fn renew(&mut self, ticket: Ticket, now: Duration) {
        self.set_time(now);
        if self.renewal_interval(ticket).is_some() && !self.is_renewing(ticket) {
            self.send_renewals(ticket.0);
            self.run_deferred();
        }
    }

    pub(crate) fn is_renewing(&self, ticket: Ticket) -> bool {
        self.calls.get(ticket.0).is_some_and(|call| call.unfinished > 0)
    }

    /// Sends the renewals that are due, and sets the alarm for the next ones.
    fn renew_in_time(&mut self, call: Key) {
        let (now, interval) = (self.now, self.renewal_interval(Ticket(call)));
        let load = self.load_of(call);
        let is_due = load.wakes_at.is_some_and(|at| at <= now);
        let planned = load.wakes_at.filter(|_| !is_due);
        load.wakes_at = interval.map(|it| planned.unwrap_or(now.saturating_add(it)));
        match load.wakes_at {
            Some(_) if is_due => self.send_renewals(call),
            Some(at) => self.arm(at),
            None => {}
        }
    }

    fn send_renewals(&mut self, call: Key) {
        let load = self.load_of(call);
        load.renewing = load.renewable().collect();
        load.renewals_left -= 1;
        let requests = load.renewing.iter().map(|&at| {
            let (entry, refresh_below) = (&load.entries[at], Duration::ZERO);
            let mut request = Request::new(Operation::LeaseGet { refresh_below }, &entry.key);
            (request.ttl, request.version) = (Some(load.options.lease), entry.version);
            request.consistency = load.options.consistency;
            request
        });
        let requests = requests.collect();
        self.send_round(call, requests);
    }

    /// Takes the next action of a load that is running no requests.
    pub(super) fn advance_load(&mut self, call: Key) {
        let Some(running) = self.calls.get_mut(call).filter(|it| it.unfinished == 0) else {
            return;
        };
        let Some(load) = running.load.as_deref_mut() else { return };
        if !load.renewing.is_empty() {
            load.read_renewals(std::mem::take(&mut running.steps));
        }
        if load.is_loading {
            // Nobody does the I/O of a pooled call while its thread runs the loader.
            if self.sharing == Sharing::Multiplexed {
                self.renew_in_time(call);
            }
            return;
        }
        load.wakes_at = None;
        let (round, steps) = (std::mem::take(&mut load.round), std::mem::take(&mut running.steps));
        for (at, step) in round.into_iter().zip(steps) {
            if let State::Done(result) = step.state {
                self.read_result((call, at), step.request.operation, result);
            }
        }
        for at in 0..self.load_of(call).entries.len() {
            self.update_phase((call, at));
        }
        if self.send_stores(call) || self.run_loader(call) || self.send_reads(call) {
            return;
        }
        let load = self.load_of(call);
        let times = load.entries.iter().filter_map(|entry| match entry.phase {
            Phase::Ask(at) | Phase::Follow(at) | Phase::Fallback(at) => Some(at),
            _ => None,
        });
        load.wakes_at = times.min();
        match load.wakes_at {
            Some(at) => self.arm(at),
            None => self.finish_load(call),
        }
    }

    /// Applies what depends on the time, on flights, and on the caller having left.
    fn update_phase(&mut self, member: Member) {
        let (now, is_over) = (self.now, self.is_closed || self.load_of(member.0).is_abandoned);
        let is_queued = self.load_of(member.0).is_queued;
        let entry = self.entry(member);
        match entry.phase {
            Phase::Done(_) => {}
            Phase::Store(None, _) => {
                self.read_result(member, Operation::Noop, Ok(Response::default()))
            }
            Phase::Store(..) => {}
            _ if is_over => {
                entry.phase = Phase::Store(entry.release(now), Err(closed()));
                self.update_phase(member);
            }
            Phase::Fallback(limit) if now >= limit && is_queued => {
                let message = "the cache is unavailable, and too many loaders are running";
                self.resolve(member, Err(Error::new(ErrorKind::Overloaded, message)), false);
            }
            Phase::Ask(at) | Phase::Follow(at) if now >= at => {
                entry.phase = Phase::Ask(at);
                self.follow(member);
            }
            _ => {}
        }
    }

    /// Joins the key's flight, if another member leads one.
    fn follow(&mut self, (call, at): Member) -> bool {
        let load = self.calls[call].load.as_deref_mut().expect("the call is a load");
        let entry = &mut load.entries[at];
        let flight = self.loads.flights.get_mut(&entry.key);
        let Some(flight) = flight.filter(|it| it.leader != (call, at) && self.now < it.expires)
        else {
            return false;
        };
        flight.followers.push((call, at));
        entry.phase = Phase::Follow(flight.expires);
        true
    }

    /// Starts the key's flight, or takes it over with its followers.
    fn lead(&mut self, leader: Member, phase: Phase) {
        let lease = self.load_of(leader.0).options.lease;
        let (expires, entry) = (self.now.saturating_add(lease), self.entry(leader));
        entry.phase = phase;
        let key = entry.key.clone();
        let flight = Flight { leader, followers: Vec::new(), expires };
        let flight = self.loads.flights.entry(key).or_insert(flight);
        (flight.leader, flight.expires) = (leader, expires);
    }

    /// Applies the result of a member's request.
    fn read_result(&mut self, member: Member, operation: Operation, result: Result<Response>) {
        let now = self.now;
        let entry = self.entry(member);
        let is_unstorable =
            |error: &Error| matches!(error.kind(), ErrorKind::TooLarge | ErrorKind::OutOfMemory);
        match (std::mem::replace(&mut entry.phase, Phase::Ask(now)), operation) {
            // Other callers must not wait at the placeholder of a value that will not arrive.
            (Phase::Store(_, own), Operation::Set)
                if entry.old.is_none() && result.as_ref().is_err_and(is_unstorable) =>
            {
                entry.phase = Phase::Store(entry.end_lease(now), own);
            }
            (Phase::Store(_, own), _) => {
                // A rejected store means that the key was written or deleted during the load.
                let is_current = result.is_err() || result.is_ok_and(|response| response.is_ok());
                self.resolve(member, own, is_current);
            }
            (_, Operation::LeaseGet { refresh_below }) => {
                self.read_lease(member, refresh_below, result);
            }
            // After a revocation, the next LEASE_GET shows who has the lease.
            _ => {}
        }
    }

    fn read_lease(&mut self, member: Member, refresh_below: Duration, result: Result<Response>) {
        let load = self.calls[member.0].load.as_deref_mut().expect("the call is a load");
        let (now, options, gives_up) = (self.now, load.options, load.gives_up);
        let entry = &mut load.entries[member.1];
        let fallback = Phase::Fallback(now.saturating_add(options.wait));
        let response = match result {
            Ok(response) => response,
            Err(error) if error.is_transient() || error.kind() == ErrorKind::OutOfMemory => {
                entry.version = None;
                if !self.follow(member) {
                    self.lead(member, fallback);
                }
                return;
            }
            Err(error) => return self.resolve(member, Err(error), false),
        };
        entry.version = response.version;
        let (has_won, overdue) = (response.has_won, options.overdue(&response));
        // This request would have won a free lease.
        let is_due = response.is_marked || response.ttl.is_some_and(|ttl| ttl < refresh_below);
        let is_leased = response.is_ok() && is_due && !has_won && !response.is_stale;
        let item = (&entry.key[..], response.version.unwrap_or(0));
        if self.loads.refreshes.has_expired(item, is_leased, options.lease, now) {
            entry.old = Some((response, now));
            entry.phase =
                entry.end_lease(now).map_or(Phase::Ask(now), |it| Phase::Revoke(Some(it)));
            return;
        }
        let is_servable = response.is_ok()
            && (response.is_stale || overdue.is_none_or(|it| it <= options.stale_while_refresh));
        if is_servable && !has_won {
            let is_stale = response.is_stale || response.is_marked || overdue.is_some();
            return self.resolve(member, Ok(Response { is_stale, ..response }), false);
        }
        entry.old = response.is_ok().then_some((response, now));
        if has_won && is_servable {
            entry.phase = Phase::Won;
            self.end_flight(member, None, false);
        } else if has_won {
            self.lead(member, Phase::Won);
        } else {
            let due = now.saturating_add(options.retry.saturating_mul(1 << entry.polls.min(4)));
            entry.polls += 1;
            if !self.follow(member) {
                self.lead(
                    member,
                    if now < gives_up { Phase::Ask(due.min(gives_up)) } else { fallback },
                );
            }
        }
    }

    fn resolve(&mut self, member: Member, result: Result<Response>, is_current: bool) {
        let is_shared = !result.as_ref().is_err_and(|error| error.kind() == ErrorKind::Closed);
        self.end_flight(member, is_shared.then_some(&result), is_current);
        self.entry(member).phase = Phase::Done(result);
    }

    /// Gives `result` to the followers for which it is recent enough. If `member` leads the flight,
    /// the others start again.
    fn end_flight(&mut self, member: Member, result: Option<&Result<Response>>, is_current: bool) {
        let entry =
            &self.calls[member.0].load.as_ref().expect("the call is a load").entries[member.1];
        let Some((key, mut flight)) = self.loads.flights.remove_entry(&entry.key) else { return };
        let (is_leader, as_of) = (flight.leader == member, entry.as_of);
        let result =
            result.filter(|result| is_leader || result.as_ref().is_ok_and(|it| !it.is_stale));
        flight.followers.retain(|&(call, at)| {
            let load = self.calls.get_mut(call).and_then(|call| call.load.as_deref_mut());
            let Some(load) = load.filter(|it| matches!(it.entries[at].phase, Phase::Follow(_)))
            else {
                return false;
            };
            load.entries[at].phase = match result.filter(|_| is_current || load.began <= as_of) {
                Some(result) => {
                    self.counters.loads_joined += 1;
                    Phase::Done(result.clone())
                }
                None if is_leader => Phase::Ask(self.now),
                None => return true,
            };
            self.loads.runnable.push_back(call);
            false
        });
        if !is_leader {
            self.loads.flights.insert(key, flight);
        }
    }

    fn send_stores(&mut self, call: Key) -> bool {
        let load = self.load_of(call);
        load.round = load
            .positions(|phase| matches!(phase, Phase::Store(Some(_), _) | Phase::Revoke(Some(_))));
        let consistency = load.options.consistency;
        let requests = load.entries.iter_mut().filter_map(|entry| match &mut entry.phase {
            Phase::Store(request, _) | Phase::Revoke(request) => request.take(),
            _ => None,
        });
        let mut requests: Vec<Request> = requests.map(|request| *request).collect();
        requests.iter_mut().for_each(|request| request.consistency = consistency);
        self.send_round(call, requests)
    }

    fn send_reads(&mut self, call: Key) -> bool {
        let (now, clock, random) = (self.now, self.loads.clock, self.next_random() as u32);
        let load = self.load_of(call);
        load.round = load.positions(|phase| matches!(phase, Phase::Ask(at) if *at <= now));
        let options = load.options;
        let refresh_below = options.grace().saturating_add(part_of(options.early(), random));
        let requests = load.round.iter().map(|&at| {
            load.entries[at].as_of = clock;
            let mut request =
                Request::new(Operation::LeaseGet { refresh_below }, &load.entries[at].key);
            (request.ttl, request.consistency) = (Some(options.lease), options.consistency);
            request.accepts_stale = !options.stale_if_error.is_zero();
            request
        });
        let requests = requests.collect();
        self.send_round(call, requests)
    }

    fn send_round(&mut self, call: Key, requests: Vec<Request>) -> bool {
        let has_requests = !requests.is_empty();
        if has_requests {
            self.begin(call, requests);
        }
        has_requests
    }

    fn run_loader(&mut self, call: Key) -> bool {
        let load = self.load_of(call);
        if !load.entries.iter().any(|entry| matches!(entry.phase, Phase::Fallback(_))) {
            self.return_permit(call);
        } else if !load.has_permit && !std::mem::replace(&mut load.is_queued, true) {
            // While all loaders hang, nothing else removes the calls that have given up.
            let queue = &mut self.loads.fallback_queue;
            while queue.front().is_some_and(|&first| self.calls.get(first).is_none()) {
                queue.pop_front();
            }
            queue.push_back(call);
            self.grant_permits();
        }
        let (clock, load) = (self.loads.clock, self.load_of(call));
        let has_permit = load.has_permit;
        load.round = load.positions(|phase| match phase {
            Phase::Fallback(_) => has_permit,
            phase => matches!(phase, Phase::Won),
        });
        for &at in &load.round {
            let entry = &mut load.entries[at];
            entry.as_of = clock;
            entry.is_renewable = matches!(entry.phase, Phase::Won) && entry.version.is_some();
        }
        (load.is_loading, load.renewals_left) = (!load.round.is_empty(), RENEWALS_MAX);
        let count = load.round.len();
        if count > 0 {
            self.counters.loads += count as u64;
            // That sets the alarm for the first renewal.
            self.loads.runnable.push_back(call);
            self.events.push_back(Event::Ready(Ticket(call)));
        }
        count > 0
    }

    fn finish_load(&mut self, key: Key) {
        let call = &mut self.calls[key];
        let Some(load) = call.load.take().filter(|load| !load.is_abandoned) else {
            return drop(self.calls.remove(key));
        };
        call.steps.extend(load.entries.into_iter().map(|entry| match entry.phase {
            Phase::Done(result) => {
                Step::new(Request::new(Operation::Get, &[]), State::Done(result))
            }
            _ => unreachable!("every other phase has a request, a loader or a time"),
        }));
        self.events.push_back(Event::Ready(Ticket(key)));
    }
}

/// The phase that stores a loaded value or absence under the entry's version.
fn store(entry: &Entry, value: Option<Vec<u8>>, options: &LoadOptions, random: u32) -> Phase {
    let mut request = Request::new(Operation::Set, &entry.key);
    let mut response = Response::default();
    let (fresh, grace) = match value {
        Some(value) => {
            request.value.clone_from(&value);
            response.value = value;
            (options.ttl, options.grace())
        }
        None => {
            (request.reserved_flags, response.flags) = (Some(flags::ABSENT), flags::ABSENT);
            // Without the early period, a short absence would be refreshed by every caller.
            (options.absent_ttl, options.grace().saturating_add(options.early()))
        }
    };
    if response.flags == flags::ABSENT && fresh.is_zero() {
        request = Request::new(Operation::Delete, &entry.key);
    } else if fresh.is_zero() {
        request.ttl = Some(Duration::ZERO);
    } else {
        let cut = part_of(fresh, (f64::from(random) * options.jitter) as u32);
        request.ttl = Some((fresh - cut).saturating_add(grace));
    }
    request.version = entry.version;
    Phase::Store(entry.version.map(|_| Box::new(request)), Ok(response))
}
