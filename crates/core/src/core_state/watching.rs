//! `watch` and MONITOR: sends the engine's monitor lines to the watchers on all cores, and writes
//! them out to this core's watchers.

use std::io::Write;
use std::mem;
use std::sync::Arc;

use super::CoreState;
use super::commands::clients::addresses;
use crate::connection::{Life, List};
use crate::watchers::Watcher;
use ringlane_engine::WatchedClient;
use ringlane_protocol::watch::{Stream, WatchFilter};
use ringlane_protocol::{AdminReply, Decoder};

/// Bytes after which no further lines are added to a send.
const SEND_BYTES: usize = 32 << 10;

/// A core's part in being watched.
#[derive(Default)]
pub(super) struct MonitorClients {
    /// Of the node's watchers, when `all` was copied.
    revision: u64,
    /// In the order of the engine's taps.
    all: Vec<Arc<Watcher>>,
    pub(super) own: Vec<OwnWatcher>,
}

/// A watcher whose connection is this core's.
pub(super) struct OwnWatcher {
    index: u32,
    watcher: Arc<Watcher>,
    /// Whose right it uses.
    user: Option<Box<[u8]>>,
    /// Events that it has been sent.
    events: u64,
}

impl CoreState {
    /// Has a connection be sent what passes `filter`, in place of what it has watched so far.
    pub(super) fn begin_watch(&mut self, index: u32, filter: Option<WatchFilter>) -> AdminReply {
        if !self.node.config.permissions.watch {
            return AdminReply::WatchNotAllowed;
        }
        let Some(mut filter) = filter else { return AdminReply::Unknown };
        self.end_watch(index);
        let connection = self.connections.at(index);
        let user = connection.session.user();
        filter.hides_channels =
            user.is_some_and(|it| it.rights().check_channel_pattern(b"*").is_err());
        let Some(watcher) = self.node.watchers.add(filter, self.engine.config().core) else {
            return AdminReply::TooManyWatchers;
        };
        let user = user.map(|user| user.name.clone());
        self.watching.own.push(OwnWatcher { index, watcher, user, events: 0 });
        let _ = connection.lists.enter(List::Watching);
        if let Decoder::Resp(decoder) = &mut connection.session.decoder {
            decoder.begin_monitor();
        }
        AdminReply::Done
    }

    fn end_watch(&mut self, index: u32) {
        if let Some(at) = self.watching.own.iter().position(|own| own.index == index) {
            self.node.watchers.remove(&self.watching.own.swap_remove(at).watcher);
        }
        if let Some(connection) = self.connections.get_mut(index) {
            connection.lists.leave(List::Watching);
        }
    }

    /// Updates the list of watchers. Runs before requests are read, because their clients may
    /// already know of a watcher.
    #[inline]
    pub(crate) fn poll_watchers(&mut self) {
        let revision = self.node.watchers.revision();
        if revision != self.watching.revision || !self.watching.all.is_empty() {
            self.begin_watched_turn(revision);
        }
    }

    #[cold]
    fn begin_watched_turn(&mut self, revision: u64) {
        let watching = &mut self.watching;
        if mem::replace(&mut watching.revision, revision) != revision {
            watching.all = self.node.watchers.all().clone();
            let filters: Vec<_> = watching.all.iter().map(|it| it.filter.clone()).collect();
            self.engine.set_watchers(&filters);
        }
        if let Some(monitor) = self.engine.monitor() {
            let has_capacity = watching.all.iter().map(|watcher| watcher.has_capacity());
            monitor.begin_turn(self.node.clock.unix_micros(), has_capacity);
        }
    }

    /// Attributes the commands that the engine executes next to this connection, or to no
    /// connection of this core.
    #[inline]
    pub(super) fn attribute_to(&mut self, index: Option<u32>) {
        if self.engine.monitor().is_some() {
            index.into_iter().for_each(|index| self.introduce(index));
            self.engine.attribute_to(index);
        }
    }

    #[cold]
    fn introduce(&mut self, index: u32) {
        let Some(monitor) = self.engine.monitor() else { return };
        let connection = &*self.connections.at(index);
        monitor.meet(index, connection.session.user().map(|user| &*user.name), || {
            let [address, _] = addresses(connection);
            let address = match address.rsplit_once(':') {
                Some((path, _)) if address.parse::<std::net::SocketAddr>().is_err() => {
                    format!("unix:{path}")
                }
                _ => address,
            };
            WatchedClient::new(connection.fd(), address)
        });
    }

    /// Notifies watchers that a connection has opened, or is closing for a `reason`.
    pub(crate) fn monitor_connection(&mut self, index: u32, reason: Option<&str>) {
        if self.engine.monitor().is_some_and(|monitor| monitor.shows_connections()) {
            self.introduce(index);
            self.engine.monitor().expect("it is there").monitor_connection(index, reason);
        }
    }

    /// Notifies watchers that a connection has closed.
    pub(crate) fn monitor_disconnect(&mut self, index: u32) {
        let reason = match self.connections.at(index).life {
            _ if self.node.is_stopping() => "shutdown",
            Life::Aborted => "error",
            _ => "normal",
        };
        self.monitor_connection(index, Some(reason));
    }

    /// Forgets a connection that is removed.
    pub(super) fn forget_watched(&mut self, index: u32) {
        self.end_watch(index);
        if let Some(monitor) = self.engine.monitor() {
            monitor.forget(index);
        }
    }

    /// Hands the lines that were made to their watchers, and writes those that wait for this core's.
    #[inline]
    pub(crate) fn notify_watchers(&mut self) {
        if !self.watching.all.is_empty() {
            self.hand_over_lines();
            (0..self.watching.own.len()).rev().for_each(|at| self.write_lines(at));
        }
    }

    /// Hands over the lines about connections that the sends of a turn have closed. True if a watcher of this
    /// core needs another turn for them.
    #[inline]
    pub(crate) fn notify_watchers_late(&mut self) -> bool {
        !self.watching.all.is_empty() && self.hand_over_lines()
    }

    #[cold]
    fn hand_over_lines(&mut self) -> bool {
        self.engine.monitor_evictions(self.now);
        let here = self.engine.config().core;
        let Some(monitor) = self.engine.monitor() else { return false };
        let mut is_any_own = false;
        for (tap, watcher) in monitor.taps().iter_mut().zip(&self.watching.all) {
            let (lines, skipped) = tap.take();
            self.counters.log_watcher_skipped += skipped;
            if !lines.is_empty() && watcher.push(lines) {
                is_any_own |= watcher.core == here;
                if watcher.core != here {
                    self.node.host.wake(watcher.core as usize);
                }
            }
        }
        is_any_own
    }

    /// Writes lines for a watcher that has been sent everything so far: the end of that send brings a turn.
    #[cold]
    fn write_lines(&mut self, at: usize) {
        let own = &mut self.watching.own[at];
        let (index, connection) = (own.index, self.connections.at(own.index));
        let (session, out) = (&connection.session, &mut connection.out);
        let (is_reset, is_within_list) = match &session.decoder {
            Decoder::Resp(decoder) => (!decoder.is_monitor(), decoder.is_within_list()),
            _ => (false, false),
        };
        if is_reset || session.user().map(|user| &user.name) != own.user.as_ref() {
            return self.end_watch(index);
        }
        let is_amid_reply =
            is_within_list || !session.pipeline.is_empty() || session.has_transaction();
        if is_amid_reply || out.is_sending() || connection.life != Life::Open {
            return;
        }
        let before = out.bytes_to_send();
        while out.bytes_to_send() < SEND_BYTES
            && let Some(lines) = own.watcher.pop()
        {
            out.ensure_buffer(&mut self.spare_outputs);
            self.counters.log_watcher_sent += memchr::memchr_iter(b'\n', &lines).count() as u64;
            match own.watcher.filter.has(Stream::Commands) {
                true => out.output.buffer.extend_from_slice(&lines),
                false => number_events(&lines, &mut own.events, &mut out.output.buffer),
            }
        }
        if out.bytes_to_send() > before {
            self.mark_dirty(index);
        }
    }
}

/// Copies lines, and gives each event its `gid` behind its time.
fn number_events(lines: &[u8], events: &mut u64, out: &mut Vec<u8>) {
    let mut begin = 0;
    for end in memchr::memchr_iter(b'\n', lines) {
        let mut line = &lines[mem::replace(&mut begin, end + 1)..=end];
        if let Some(blank) = memchr::memchr(b' ', line) {
            *events += 1;
            out.extend_from_slice(&line[..blank]);
            write!(out, " gid={events}").expect("a vector takes everything");
            line = &line[blank..];
        }
        out.extend_from_slice(line);
    }
}
