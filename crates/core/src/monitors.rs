//! Redis' MONITOR and memcached's `watch`: passes the lines that this core produces to the
//! monitoring clients on all cores, and sends queued lines to this core's own monitoring clients.

use std::io::Write;
use std::mem;
use std::sync::Arc;

use crate::clients::Clients;
use crate::connection::{Life, List};
use crate::context::CoreContext;
use crate::node::SharedNode;
use crate::node::watchers::Watcher;
use ringlane_engine::{Engine, WatchedClient};
use ringlane_protocol::watch::{Stream, WatchFilter};
use ringlane_protocol::{AdminReply, Decoder};

/// Bytes after which no further lines are added to a send.
const SEND_BYTES: usize = 32 << 10;

/// A core's state for `MONITOR` and `watch`.
#[derive(Default)]
pub(crate) struct MonitorClients {
    /// The revision of the node's watchers when `all` was copied.
    revision: u64,
    /// All watchers of the node, in the order of the engine's taps.
    all: Vec<Arc<Watcher>>,
    own: Vec<OwnWatcher>,
}

/// A watcher whose connection is this core's.
struct OwnWatcher {
    index: u32,
    watcher: Arc<Watcher>,
    /// The user whose permission allowed the watch.
    user: Option<Box<[u8]>>,
    /// The number of events sent to the watcher.
    events: u64,
}

impl MonitorClients {
    /// The number of watchers among this core's clients.
    pub(crate) fn count(&self) -> usize {
        self.own.len()
    }

    /// Starts sending a connection the events that pass `filter`, replacing any previous watch.
    pub(crate) fn begin_watch(
        &mut self,
        cx: &mut CoreContext<'_>,
        index: u32,
        filter: Option<WatchFilter>,
    ) -> AdminReply {
        if !cx.node.config.permissions.watch {
            return AdminReply::WatchNotAllowed;
        }
        let Some(mut filter) = filter else { return AdminReply::Unknown };
        self.end_watch(cx.clients, cx.node, index);
        let connection = cx.clients.at(index);
        let user = connection.session.user();
        filter.hides_channels =
            user.is_some_and(|it| it.rights().check_channel_pattern(b"*").is_err());
        let Some(watcher) = cx.node.watchers.add(filter, cx.engine.config().core) else {
            return AdminReply::TooManyWatchers;
        };
        let user = user.map(|user| user.name.clone());
        self.own.push(OwnWatcher { index, watcher, user, events: 0 });
        let _ = connection.lists.enter(List::Watching);
        if let Decoder::Resp(decoder) = &mut connection.session.decoder {
            decoder.begin_monitor();
        }
        AdminReply::Done
    }

    fn end_watch(&mut self, clients: &mut Clients, node: &SharedNode, index: u32) {
        if let Some(at) = self.own.iter().position(|own| own.index == index) {
            node.watchers.remove(&self.own.swap_remove(at).watcher);
        }
        if let Some(connection) = clients.get_mut(index) {
            connection.lists.leave(List::Watching);
        }
    }

    /// Updates the list of watchers. Runs before requests are read, because their clients may
    /// already know of a watcher.
    #[inline]
    pub(crate) fn poll_watchers(&mut self, engine: &mut Engine, node: &SharedNode) {
        let revision = node.watchers.revision();
        if revision != self.revision || !self.all.is_empty() {
            self.begin_watched_turn(engine, node, revision);
        }
    }

    #[cold]
    fn begin_watched_turn(&mut self, engine: &mut Engine, node: &SharedNode, revision: u64) {
        if mem::replace(&mut self.revision, revision) != revision {
            self.all = node.watchers.all().clone();
            let filters: Vec<_> = self.all.iter().map(|it| it.filter.clone()).collect();
            engine.set_watchers(&filters);
        }
        if let Some(monitor) = engine.monitor() {
            let has_capacity = self.all.iter().map(|watcher| watcher.has_capacity());
            monitor.begin_turn(node.clock.unix_micros(), has_capacity);
        }
    }

    /// Forgets a connection that is removed.
    pub(crate) fn forget_watched(&mut self, cx: &mut CoreContext<'_>, index: u32) {
        self.end_watch(cx.clients, cx.node, index);
        if let Some(monitor) = cx.engine.monitor() {
            monitor.forget(index);
        }
    }

    /// Hands new lines to their watchers, and writes those queued for this core's watchers.
    #[inline]
    pub(crate) fn notify_watchers(&mut self, cx: &mut CoreContext<'_>) {
        if !self.all.is_empty() {
            self.hand_over_lines(cx);
            (0..self.own.len()).rev().for_each(|at| self.write_lines(cx.clients, cx.node, at));
        }
    }

    /// Hands over the lines about connections that the sends of a turn have closed. True if a
    /// watcher of this core needs another turn for them.
    #[inline]
    pub(crate) fn notify_watchers_late(&mut self, cx: &mut CoreContext<'_>) -> bool {
        !self.all.is_empty() && self.hand_over_lines(cx)
    }

    #[cold]
    fn hand_over_lines(&mut self, cx: &mut CoreContext<'_>) -> bool {
        cx.engine.monitor_evictions(cx.now);
        let here = cx.engine.config().core;
        let Some(monitor) = cx.engine.monitor() else { return false };
        let mut is_any_own = false;
        for (tap, watcher) in monitor.taps().iter_mut().zip(&self.all) {
            let (lines, skipped) = tap.take();
            cx.clients.counters.log_watcher_skipped += skipped;
            if !lines.is_empty() && watcher.push(lines) {
                is_any_own |= watcher.core == here;
                if watcher.core != here {
                    cx.node.host.wake(watcher.core as usize);
                }
            }
        }
        is_any_own
    }

    /// Writes lines for a watcher without a send in flight. The end of a send starts a turn.
    #[cold]
    fn write_lines(&mut self, clients: &mut Clients, node: &SharedNode, at: usize) {
        let own = &mut self.own[at];
        let (index, connection) = (own.index, clients.at(own.index));
        let (session, out) = (&connection.session, &connection.out);
        let (is_reset, is_within_list) = match &session.decoder {
            Decoder::Resp(decoder) => (!decoder.is_monitor(), decoder.is_within_list()),
            _ => (false, false),
        };
        if is_reset || session.user().map(|user| &user.name) != own.user.as_ref() {
            return self.end_watch(clients, node, index);
        }
        let is_amid_reply =
            is_within_list || !session.pipeline.is_empty() || session.has_transaction();
        if is_amid_reply || out.is_sending() || connection.life != Life::Open {
            return;
        }
        let before = out.bytes_to_send();
        let mut bytes = before;
        while bytes < SEND_BYTES
            && let Some(lines) = own.watcher.pop()
        {
            clients.counters.log_watcher_sent += memchr::memchr_iter(b'\n', &lines).count() as u64;
            let out = &mut clients.writable(index).out;
            match own.watcher.filter.has(Stream::Commands) {
                true => out.output.buffer.extend_from_slice(&lines),
                false => number_events(&lines, &mut own.events, &mut out.output.buffer),
            }
            bytes = out.bytes_to_send();
        }
        if bytes > before {
            clients.mark_dirty(index);
        }
    }
}

/// Attributes the commands that the engine executes next to this connection, or to no
/// connection of this core.
#[inline]
pub(crate) fn attribute_to(engine: &mut Engine, clients: &mut Clients, index: Option<u32>) {
    if engine.monitor().is_some() {
        index.into_iter().for_each(|index| introduce(engine, clients, index));
        engine.attribute_to(index);
    }
}

#[cold]
fn introduce(engine: &mut Engine, clients: &mut Clients, index: u32) {
    let Some(monitor) = engine.monitor() else { return };
    let Some(connection) = clients.table().get(index) else { return };
    monitor.meet(index, connection.session.user().map(|user| &*user.name), || {
        let [address, _] = clients.addresses(index);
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
pub(crate) fn monitor_connection(
    engine: &mut Engine,
    clients: &mut Clients,
    index: u32,
    reason: Option<&str>,
) {
    if engine.monitor().is_some_and(|monitor| monitor.shows_connections()) {
        introduce(engine, clients, index);
        engine.monitor().expect("the monitor was checked above").monitor_connection(index, reason);
    }
}

/// Notifies watchers that a connection has closed.
pub(crate) fn monitor_disconnect(cx: &mut CoreContext<'_>, index: u32) {
    let reason = match cx.clients.at(index).life {
        _ if cx.node.is_stopping() => "shutdown",
        Life::Aborted => "error",
        _ => "normal",
    };
    monitor_connection(cx.engine, cx.clients, index, Some(reason));
}

/// Copies lines, inserting each event's `gid` after its timestamp.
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
