//! The blocking client: a pool of connections, whose I/O runs on the callers' threads.
//!
//! A thread holds the lock only to use the state machine. It takes the sockets that are lent to its
//! call out of the table, and returns them together with the bytes that it has read. No thread reads
//! in the background, so idle connections are checked before a write and before a near cache hit.

mod link;
mod renewer;

use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::thread::{self, Thread};
use std::time::{Duration, Instant};

use smallvec::SmallVec;

use crate::commands::{self, Batch, Cache, Command, Key, Loaded, Pipeline, Replies};
use crate::config::{Config, IntoConfig};
use crate::driver;
use crate::error::{BoxError, Error, ErrorKind, Result};
use crate::machine::{
    ConnectionId, Counters, Event, LoadOptions, Machine, NodeInfo, Progress, Request, Results,
    Sharing, Ticket,
};
use crate::value::{FromValue, ToValue};
use link::{Link, SLICE};
use renewer::Renewer;

/// How recently idle connections must have been checked for invalidations, and for their end.
const SWEEP_FOR_NEAR: Duration = Duration::from_millis(1);
const SWEEP_FOR_WRITE: Duration = Duration::from_millis(10);
/// The most reads of one idle connection in a sweep.
const SWEEP_ROUNDS: usize = 64;

/// A client for threads. Its commands are those of [`Cache`], and end with `execute()`.
///
/// After `fork`, the child must create its own client. It may drop the inherited one.
pub type Client = Cache<Pool>;

/// The driver of the blocking [`Client`].
#[derive(Clone, Debug)]
pub struct Pool(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    state: Mutex<State>,
    config: Arc<Config>,
    origin: Instant,
    interrupt: OnceLock<fn() -> Result<()>>,
}

#[derive(Debug)]
struct State {
    machine: Machine,
    /// By the index of the connection. The link is missing while a thread uses it.
    links: Vec<Option<(ConnectionId, Option<Box<Link>>)>>,
    /// The threads that wait, by the index of their tickets.
    parked: Vec<Option<Thread>>,
    swept_at: Duration,
    must_resolve: bool,
}

impl State {
    fn handle_events(&mut self) {
        while let Some(event) = self.machine.next_event() {
            match event {
                Event::Connect(id, target) => {
                    let link = Link::new(target, self.machine.config());
                    self.links.resize_with(self.links.len().max(id.index() + 1), || None);
                    self.links[id.index()] = Some((id, Some(Box::new(link))));
                }
                Event::Write(id) if self.machine.is_idle(id) => {
                    if let Some((_, Some(link))) = &mut self.links[id.index()] {
                        self.machine.take_output(id, link.transport.requests());
                        link.flush();
                    }
                }
                Event::Close(id) => self.links[id.index()] = None,
                Event::Ready(ticket) => {
                    let parked = self.parked.get_mut(ticket.index()).and_then(Option::take);
                    parked.iter().for_each(Thread::unpark);
                }
                Event::Resolve => self.must_resolve = true,
                Event::Write(_) | Event::Alarm(_) => {}
            }
        }
    }

    /// Handles the events, and whatever is due.
    #[inline]
    fn catch_up(&mut self, now: Duration) {
        self.handle_events();
        if self.machine.alarm().is_some_and(|alarm| alarm <= now) {
            self.sweep(now);
            self.machine.tick(now);
            self.handle_events();
        }
    }

    fn take_link(&mut self, id: ConnectionId) -> Option<Box<Link>> {
        self.links[id.index()].as_mut().filter(|slot| slot.0 == id)?.1.take()
    }

    fn deliver(&mut self, id: ConnectionId, read: Result<&[u8]>, now: Duration) {
        match read {
            Ok([]) => {}
            Ok(bytes) => self.machine.receive(id, bytes, now),
            Err(error) => self.machine.lost(id, &error, now),
        }
    }

    fn put_back(&mut self, id: ConnectionId, link: Box<Link>) {
        if let Some(slot) = self.links[id.index()].as_mut().filter(|slot| slot.0 == id) {
            slot.1 = Some(link);
        }
        self.handle_events();
    }

    /// Reads the pushes, late replies and ends that have arrived on idle connections.
    fn sweep(&mut self, now: Duration) {
        self.swept_at = now;
        for _ in 0..SWEEP_ROUNDS {
            let slots = self.links.iter().flatten().filter(|slot| self.machine.is_idle(slot.0));
            let idle = slots.filter_map(|(id, link)| Some((*id, link.as_deref()?)));
            let events = link::wait(idle.clone().map(|(_, link)| link), Duration::ZERO);
            let ready: Vec<_> = idle.zip(events).filter(|it| it.1).map(|((id, _), _)| id).collect();
            if ready.is_empty() {
                return;
            }
            for id in ready {
                if let Some(mut link) = self.take_link(id) {
                    link.flush();
                    self.deliver(id, link.read(false), now);
                    self.put_back(id, link);
                }
            }
        }
    }
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no thread panics with the lock")
    }

    /// Locks the state for a new call, and returns the time.
    fn enter(&self, has_write: bool) -> (MutexGuard<'_, State>, Duration) {
        let (mut now, mut state) = (self.origin.elapsed(), self.lock());
        if std::mem::take(&mut state.must_resolve) {
            drop(state);
            let seeds = driver::resolve(&self.config).unwrap_or_default();
            (now, state) = (self.origin.elapsed(), self.lock());
            state.machine.set_seeds(seeds);
        }
        let age = now.saturating_sub(state.swept_at);
        if has_write && age >= SWEEP_FOR_WRITE
            || self.config.near_cache.is_some() && age >= SWEEP_FOR_NEAR
        {
            state.sweep(now);
        }
        (state, now)
    }

    fn run(
        &self,
        mut requests: impl AsMut<[Request]> + IntoIterator<Item = Request>,
    ) -> Result<Results> {
        requests.as_mut().iter_mut().for_each(|request| request.compress(&self.config));
        let (mut state, now) = self.enter(requests.as_mut().iter().any(|it| !it.is_read()));
        let ticket = state.machine.submit(requests, now)?;
        let (mut state, _) = self.drive(state, ticket, now)?;
        Ok(state.machine.take(ticket).expect("the call is done"))
    }

    fn load(
        self: &Arc<Self>,
        keys: Vec<Vec<u8>>,
        options: LoadOptions,
        mut loader: impl FnMut(&[usize]) -> Loaded,
    ) -> Result<Results> {
        let (mut state, mut now) = self.enter(false);
        let ticket = state.machine.load(keys, options, now)?;
        loop {
            let (mut driven, progress) = self.drive(state, ticket, now)?;
            let Progress::Load(positions) = progress else {
                return Ok(driven.machine.take(ticket).expect("the call is done"));
            };
            let interval = driven.machine.renewal_interval(ticket);
            drop(driven);
            let guard = Unwinding { shared: self, ticket };
            let renewer = interval.and_then(|interval| Renewer::start(self, ticket, interval));
            let process = std::process::id();
            let values = loader(&positions);
            drop(renewer);
            std::mem::forget(guard);
            if process != std::process::id() {
                let message = "the loader forked, and the load belongs to the parent";
                return Err(values.err().unwrap_or_else(|| Error::new(ErrorKind::Closed, message)));
            }
            (state, now) = self.enter(true);
            state.machine.loaded(ticket, values, now);
        }
    }

    /// Does a call's I/O until it is done or needs its loader.
    fn drive<'s>(
        &'s self,
        mut state: MutexGuard<'s, State>,
        ticket: Ticket,
        mut now: Duration,
    ) -> Result<(MutexGuard<'s, State>, Progress)> {
        let mut checked_at = now;
        loop {
            state.catch_up(now);
            match state.machine.progress(ticket) {
                Progress::Pending => {}
                progress => return Ok((state, progress)),
            }
            if let Some(check) = self.interrupt.get().filter(|_| now >= checked_at + SLICE) {
                drop(state);
                let checked = check();
                (now, state) = (self.origin.elapsed(), self.lock());
                if let Err(error) = checked {
                    state.machine.cancel(ticket, now);
                    state.handle_events();
                    return Err(error);
                }
                checked_at = now;
                continue;
            }
            (state, now) = self.wait(state, ticket, now);
        }
    }

    /// Does one round of a call's I/O, or waits for a connection. Returns the new time.
    #[inline]
    fn wait<'s>(
        &'s self,
        mut state: MutexGuard<'s, State>,
        ticket: Ticket,
        now: Duration,
    ) -> (MutexGuard<'s, State>, Duration) {
        let limit = state.machine.alarm().map_or(SLICE, |alarm| alarm.saturating_sub(now));
        let mut links = SmallVec::<[(ConnectionId, Box<Link>); 2]>::new();
        for at in 0..state.machine.borrowed(ticket).len() {
            let id = state.machine.borrowed(ticket)[at];
            if let Some(mut link) = state.take_link(id) {
                state.machine.take_output(id, link.transport.requests());
                links.push((id, link));
            }
        }
        if !links.is_empty() {
            drop(state);
            return self.exchange(links, limit);
        }
        let count = state.parked.len().max(ticket.index() + 1);
        state.parked.resize(count, None);
        state.parked[ticket.index()] = Some(thread::current());
        drop(state);
        thread::park_timeout(limit.min(5 * SLICE));
        let (now, mut state) = (self.origin.elapsed(), self.lock());
        state.parked[ticket.index()] = None;
        (state, now)
    }

    /// Writes, waits for at most about `limit`, and reads. `links` is not empty.
    fn exchange(
        &self,
        mut links: SmallVec<[(ConnectionId, Box<Link>); 2]>,
        limit: Duration,
    ) -> (MutexGuard<'_, State>, Duration) {
        links.iter_mut().for_each(|(_, link)| link.flush());
        // An alarm may be up to a slice late, which spares the usual request a system call.
        let waits = matches!(&links[..], [(_, link)] if link.only_reads());
        let ready =
            if waits { Vec::new() } else { link::wait(links.iter().map(|it| &*it.1), limit) };
        let mut last = None;
        for (at, (id, mut link)) in links.into_iter().enumerate() {
            drop(last);
            let read = if waits || ready[at] { link.read(waits) } else { Ok(&[][..]) };
            let (now, mut state) = (self.origin.elapsed(), self.lock());
            state.deliver(id, read, now);
            state.put_back(id, link);
            last = Some((state, now));
        }
        last.expect("there is a link")
    }
}

/// Releases the leases of a loader that panics.
struct Unwinding<'s> {
    shared: &'s Shared,
    ticket: Ticket,
}

impl Drop for Unwinding<'_> {
    fn drop(&mut self) {
        loop {
            let (mut state, now) = self.shared.enter(true);
            let error = Error::new(ErrorKind::Loader, "the loader panicked");
            state.machine.loaded(self.ticket, Err(error), now);
            let Ok((mut state, _)) = self.shared.drive(state, self.ticket, now) else { return };
            if state.machine.take(self.ticket).is_some() {
                return;
            }
        }
    }
}

impl Cache<Pool> {
    /// Connects to the first node that responds, and learns the cluster from it.
    pub fn connect(config: impl IntoConfig) -> Result<Self> {
        let client = Self::new(config)?;
        commands::connected(client.ping().execute()).map(|()| client)
    }

    /// Resolves the addresses, and leaves connecting to the first request.
    pub fn new(config: impl IntoConfig) -> Result<Self> {
        let machine = driver::machine(config.into_config()?, Sharing::Pooled)?;
        let (config, links, parked) = (machine.config().clone(), Vec::new(), Vec::new());
        let state = State { machine, links, parked, swept_at: Duration::ZERO, must_resolve: false };
        let (state, interrupt) = (Mutex::new(state), OnceLock::new());
        let shared = Shared { state, config, origin: Instant::now(), interrupt };
        Ok(Self { driver: Pool(Arc::new(shared)) })
    }

    /// Makes each waiting call run `check` at least every 100 ms, without the client's lock. An
    /// error cancels the call and becomes its result. Only the first `check` of a client applies.
    pub fn with_interrupt(self, check: fn() -> Result<()>) -> Self {
        self.driver.0.interrupt.get_or_init(|| check);
        self
    }

    /// The settings.
    pub fn config(&self) -> &Config {
        &self.driver.0.config
    }

    /// The client's statistics.
    pub fn counters(&self) -> Counters {
        self.driver.0.lock().machine.counters()
    }

    /// The nodes that the client knows.
    pub fn nodes(&self) -> Vec<NodeInfo> {
        self.driver.0.lock().machine.nodes()
    }

    /// Returns a cached value, or loads and stores it. One caller in all processes runs its loader,
    /// and the others wait for that value.
    pub fn get_or_load<T: ToValue + FromValue, E: Into<BoxError>>(
        &self,
        key: impl Key,
        options: impl Into<LoadOptions>,
        loader: impl FnOnce() -> Result<T, E>,
    ) -> Result<T> {
        commands::present(self.get_or_load_optional(key, options, || loader().map(Some))?)
    }

    /// Like [`Self::get_or_load`], for a loader that may find nothing.
    pub fn get_or_load_optional<T: ToValue + FromValue, E: Into<BoxError>>(
        &self,
        key: impl Key,
        options: impl Into<LoadOptions>,
        loader: impl FnOnce() -> Result<Option<T>, E>,
    ) -> Result<Option<T>> {
        let mut loader = Some(loader);
        let once = |_: &[usize]| commands::loaded_one(loader.take().expect("a key loads once")());
        let results = self.driver.0.load(vec![key.as_ref().to_vec()], options.into(), once)?;
        Ok(commands::values(results)?.pop().flatten())
    }

    /// Like [`Self::get_or_load`], for many keys. The loader gets the missing keys and returns the
    /// pairs that it finds. It runs again if another caller gives up a key.
    pub fn get_or_load_many<K, T, I, E>(
        &self,
        keys: &[K],
        options: impl Into<LoadOptions>,
        mut loader: impl FnMut(Vec<K>) -> Result<I, E>,
    ) -> Result<Vec<Option<T>>>
    where
        K: Key + Clone,
        T: ToValue + FromValue,
        I: IntoIterator<Item = (K, T)>,
        E: Into<BoxError>,
    {
        let names = keys.iter().map(|key| key.as_ref().to_vec()).collect();
        commands::values(self.driver.0.load(names, options.into(), |positions| {
            let missing = positions.iter().map(|&at| keys[at].clone()).collect();
            commands::loaded_many(keys, positions, loader(missing))
        })?)
    }

    /// Like [`Self::get_or_load_many`], with whole responses, for bindings to other languages. The
    /// loader gets positions in `keys`, and returns a value or `None` for each.
    pub fn load_responses(
        &self,
        keys: Vec<Vec<u8>>,
        options: LoadOptions,
        loader: impl FnMut(&[usize]) -> Result<Vec<Option<Vec<u8>>>>,
    ) -> Result<Results> {
        self.driver.0.load(keys, options, loader)
    }

    /// Executes requests as a pipeline and returns whole responses, for bindings to other languages.
    pub fn execute_requests(&self, requests: Vec<Request>) -> Result<Results> {
        self.driver.0.run(requests)
    }
}

impl<T> Command<'_, Pool, T> {
    /// Sends the command and waits for its result.
    pub fn execute(self) -> Result<T> {
        (self.decode)(commands::only(self.driver.0.run([self.request?])?)?)
    }
}

impl<T> Batch<'_, Pool, T> {
    /// Sends the requests and waits for their results.
    pub fn execute(self) -> Result<T> {
        (self.decode)(self.driver.0.run(self.requests?)?)
    }
}

impl Pipeline<'_, Pool> {
    /// Sends the commands and waits for their results.
    pub fn execute(self) -> Result<Replies> {
        self.into_batch().execute()
    }
}
