//! Produces the output of Redis' MONITOR and memcached's `watch` for the requests of this core's
//! clients. The *watchers*, the clients that receive this output, may be on any core.
//!
//! A request is reported on its connection's core, because only that core knows the protocol, the
//! user and the responses of other nodes. A core has a [`Monitor`] only while there are watchers,
//! with one buffer of lines, a [`Tap`], per watcher. Filters apply first, and a full tap only
//! counts the lines that it drops, so a watcher that does not read costs less than one that does.
//!
//! Rejected alternative: making requests wait for a slow watcher.

use std::mem;
use std::sync::Arc;

use crate::ResponseHooks;
use ringlane_protocol::watch::{Stream, WatchFilter};
use ringlane_types::DatabaseMap;
use ringlane_types::users::DEFAULT_USER;

mod commands;
mod events;
mod line;

use events::AwaitedReplies;
use line::Line;

/// Maximum watchers per node; further ones are refused.
pub const WATCHERS_MAX: usize = Chosen::BITS as usize;
/// Maximum bytes of lines per watcher and turn; further lines are skipped.
const TURN_BYTES_MAX: usize = 512 << 10;

/// A bit for each tap that gets a line.
type Chosen = u16;

/// One core's filter and line buffer for one watcher.
#[derive(Debug)]
pub struct Tap {
    filter: Arc<WatchFilter>,
    lines: Vec<u8>,
    has_capacity: bool,
    /// Skipped lines that have not been reported to the watcher yet.
    unreported: u64,
    /// Lines skipped since the last [`Tap::take`].
    skipped: u64,
}

impl Tap {
    fn skip(&mut self, lines: u64) {
        self.unreported += lines;
        self.skipped += lines;
    }

    /// Whether the watcher wants `stream` events of this client, or of no client if `None`.
    fn wants(&self, stream: Stream, client: Option<&WatchedClient>) -> bool {
        let is_meant = |wanted| client.is_none_or(|it| it.user_name() == wanted);
        self.filter.has(stream) && self.filter.user.as_deref().is_none_or(is_meant)
    }

    /// Takes the lines of this turn, and the number of those that were skipped.
    pub fn take(&mut self) -> (Vec<u8>, u64) {
        (mem::take(&mut self.lines), mem::take(&mut self.skipped))
    }
}

/// The details of a connection that are reported to watchers.
#[derive(Debug, Default)]
pub struct WatchedClient {
    descriptor: i32,
    /// `HOST:PORT`, or `unix:PATH`.
    address: String,
    user: Option<Box<[u8]>>,
    /// The closing of the connection has been reported.
    is_closed: bool,
}

impl WatchedClient {
    /// Creates a client with this descriptor and address (`HOST:PORT` or `unix:PATH`).
    pub fn new(descriptor: i32, address: String) -> Self {
        Self { descriptor, address, ..Self::default() }
    }

    fn user_name(&self) -> &[u8] {
        self.user.as_deref().unwrap_or(DEFAULT_USER)
    }
}

/// One core's state for MONITOR and `watch`.
#[derive(Debug, Default)]
pub struct Monitor {
    taps: Vec<Tap>,
    /// The connections that have been active since the first watcher arrived, by slot.
    clients: Vec<Option<Box<WatchedClient>>>,
    /// The slot of the connection whose requests are executing, if any.
    pub(crate) current: Option<u32>,
    awaited: AwaitedReplies,
    databases: DatabaseMap,
    /// When the turn began, in Unix microseconds.
    micros: u64,
    line: Line,
}

impl Monitor {
    /// Begins a turn at this Unix time. `has_capacity` says for each watcher whether it takes further lines.
    pub fn begin_turn(&mut self, micros: u64, has_capacity: impl Iterator<Item = bool>) {
        self.micros = micros;
        for (tap, has_capacity) in self.taps.iter_mut().zip(has_capacity) {
            tap.has_capacity = has_capacity;
            if has_capacity && tap.unreported > 0 {
                let line = &mut self.line;
                let count = mem::take(&mut tap.unreported);
                match tap.filter.has(Stream::Commands) {
                    true => line.skipped_commands(micros, count),
                    false => line.skipped_events(count),
                }
                tap.lines.extend_from_slice(line.bytes());
            }
        }
    }

    /// Attributes subsequent requests to the connection in `slot`, or to none.
    pub(crate) fn attribute_to(&mut self, slot: Option<u32>, databases: DatabaseMap) {
        self.current = slot;
        self.databases = databases;
    }

    /// The taps, in the order of their watchers.
    pub fn taps(&mut self) -> &mut [Tap] {
        &mut self.taps
    }

    /// Records the `user` of the connection in `slot`. Calls `describe` for a new connection.
    pub fn meet(
        &mut self,
        slot: u32,
        user: Option<&[u8]>,
        describe: impl FnOnce() -> WatchedClient,
    ) {
        if self.clients.len() <= slot as usize {
            self.clients.resize_with(slot as usize + 1, || None);
        }
        let client = self.clients[slot as usize].get_or_insert_with(|| Box::new(describe()));
        if client.user.as_deref() != user {
            client.user = user.map(Box::from);
        }
    }

    /// Forgets the connection in `slot`, which has gone.
    pub fn forget(&mut self, slot: u32) {
        if self.clients.get_mut(slot as usize).and_then(Option::take).is_some() {
            self.awaited.forget(slot);
        }
    }

    /// Selects the taps that get a line about the connection in `slot`, or about no connection, and
    /// whose filters `pass`. A full tap counts the line as skipped.
    fn choose(
        &mut self,
        stream: Stream,
        slot: Option<u32>,
        pass: impl Fn(&WatchFilter) -> bool,
    ) -> Chosen {
        let client = slot.map(|slot| client(&self.clients, slot));
        let mut chosen = 0;
        for (number, tap) in self.taps.iter_mut().enumerate() {
            if tap.wants(stream, client) && pass(&tap.filter) {
                chosen |= Chosen::from(tap.has_capacity) << number;
                tap.skip(u64::from(!tap.has_capacity));
            }
        }
        chosen
    }

    /// Appends the line just formatted to the chosen taps.
    fn report(&mut self, chosen: Chosen) {
        for (_, tap) in self.taps.iter_mut().enumerate().filter(|(at, _)| chosen >> at & 1 == 1) {
            tap.lines.extend_from_slice(self.line.bytes());
            tap.has_capacity = tap.lines.len() < TURN_BYTES_MAX;
        }
    }
}

fn client(clients: &[Option<Box<WatchedClient>>], slot: u32) -> &WatchedClient {
    clients[slot as usize].as_deref().expect("it was met before anything is told of it")
}

/// Returns a predicate that tests a filter's pattern against this key.
fn has_key(key: &[u8]) -> impl Fn(&WatchFilter) -> bool {
    move |filter| filter.pattern.as_ref().is_none_or(|pattern| pattern.matches(key))
}

impl ResponseHooks {
    /// Replaces the watchers' filters. Call this between two turns.
    ///
    /// # Panics
    /// If there are more than [`WATCHERS_MAX`].
    pub(crate) fn set_watchers(&mut self, filters: &[Arc<WatchFilter>]) {
        assert!(filters.len() <= WATCHERS_MAX, "{} watchers", filters.len());
        let mut monitor = self.monitor.take().unwrap_or_default();
        let before = mem::take(&mut monitor.taps);
        monitor.taps.extend(filters.iter().map(|filter| {
            let same = before.iter().find(|tap| Arc::ptr_eq(&tap.filter, filter));
            let unreported = same.map_or(0, |tap| tap.unreported);
            Tap {
                filter: filter.clone(),
                lines: Vec::new(),
                has_capacity: false,
                unreported,
                skipped: 0,
            }
        }));
        self.monitor = (!filters.is_empty()).then_some(monitor);
    }

    /// Returns the monitor, if there are watchers.
    #[inline]
    pub(crate) fn monitor(&mut self) -> Option<&mut Monitor> {
        self.monitor.as_deref_mut()
    }
}
