//! Streamed replies whose size grows with the node: item dumps and `stats conns`.
//!
//! The cores are queried one after another, each for some lines at a time, and the lines go to the
//! client at once. So no core is held for long and the reply is never buffered whole. While the
//! client does not read, no further lines are requested.

use std::net::SocketAddr;

use super::{Gather, NodeCommands, PendingCommand, write_stat};
use crate::clients::Clients;
use crate::connection::{Connection, Input, Outgoing};
use crate::context::CoreContext;
use crate::core_message::{CoreMessage, CoreQuery, CoreReply, ItemsQuery, ReplyTo};
use crate::mesh::Mesh;
use ringlane_engine::Engine;
use ringlane_metrics::stats::{
    ConnectionAddress, ConnectionState, ConnectionStats, render_connections,
};
use ringlane_protocol::text::Dump;
use ringlane_protocol::{Output, ReplyContext, ReplyForm, encode_stats_end};
use ringlane_shard::ScanCursor;
use ringlane_types::key::Database;
use ringlane_types::request::Hit;
use ringlane_types::time::Instant;

pub(crate) mod big_keys;

/// Items that a core lists before it continues serving.
const ITEMS_AT_ONCE: u32 = 64;
/// Connections listed at a time: each costs about two microseconds, mostly in the kernel.
const CONNECTIONS_AT_ONCE: usize = 64;
/// Slots scanned at a time, since most slots may be empty.
const SLOTS_AT_ONCE: usize = 4096;

/// Maximum bytes of a reply to `stats cachedump`, as in memcached: tools request a whole slab class
/// to display one page.
const CACHE_DUMP_BYTES_MAX: usize = 2 << 20;

/// A list on its way to a client.
pub(crate) struct Listing {
    listed: Listed,
    /// The core being queried.
    core: u32,
}

/// What is listed, and where the next lines begin.
pub(super) enum Listed {
    Items {
        query: ItemsQuery,
        /// Maximum items still to be listed.
        left: u32,
        /// Bytes of the items listed so far.
        bytes: usize,
    },
    Connections {
        from: usize,
        form: ReplyForm,
    },
}

/// A batch of lines: the function that writes them, and whether it is the core's last batch.
struct Lines<'s> {
    write: &'s dyn Fn(&mut Outgoing),
    is_last: bool,
}

impl NodeCommands {
    /// Starts a list for a connection whose pipeline holds only this request.
    pub(super) fn begin_listing(
        &mut self,
        clients: &mut Clients,
        to: ReplyTo,
        listed: Listed,
        mesh: &mut Mesh,
    ) {
        clients.at(to.token.index).input.await_node();
        let kind = Gather::List(Listing { listed, core: 0 });
        let command = PendingCommand::new(to, kind, 1);
        let number = self.pending.insert(command) as u32;
        self.ask_for_lines(number, mesh);
    }

    fn listing(&mut self, number: u32) -> &mut Listing {
        let command = self.pending.get_mut(number as usize);
        match command.map(|command| &mut command.kind) {
            Some(Gather::List(listing)) => listing,
            _ => unreachable!("only lists ask for lines"),
        }
    }

    /// Asks the current core for the next lines.
    fn ask_for_lines(&mut self, number: u32, mesh: &mut Mesh) {
        let Listing { listed, core } = self.listing(number);
        let query = match listed {
            Listed::Items { query, left, .. } => {
                CoreQuery::Items(ItemsQuery { limit: ITEMS_AT_ONCE.min(*left), ..query.clone() })
            }
            Listed::Connections { from, .. } => CoreQuery::Connections { from: *from },
        };
        mesh.send(*core, CoreMessage::Query(number, query));
    }

    /// Handles some lines of a dump.
    pub(super) fn on_items(
        &mut self,
        cx: &mut CoreContext<'_>,
        number: u32,
        mut lines: &[u8],
        count: u32,
        next: Option<ScanCursor>,
        mesh: &mut Mesh,
    ) {
        let Listed::Items { query, left, bytes } = &mut self.listing(number).listed else {
            unreachable!("the listing has asked for items");
        };
        let is_last = next.is_none();
        query.cursor = next.unwrap_or_default();
        if count > *left {
            // A core lists whole index buckets.
            let ends = memchr::memchr_iter(b'\n', lines).take(*left as usize);
            lines = &lines[..ends.last().map_or(0, |end| end + 1)];
        }
        *left -= count.min(*left);
        let capacity = (CACHE_DUMP_BYTES_MAX - query.dump.closing().len()).saturating_sub(*bytes);
        if query.dump == Dump::Cache && lines.len() > capacity {
            lines = &lines[..memchr::memrchr(b'\n', &lines[..capacity]).map_or(0, |end| end + 1)];
            *left = 0;
        }
        *bytes += lines.len();
        self.on_lines(cx, number, Lines { write: &|out| out.bytes(lines), is_last }, mesh);
    }

    /// Handles some connections.
    pub(super) fn on_connections(
        &mut self,
        cx: &mut CoreContext<'_>,
        number: u32,
        connections: &[ConnectionStats],
        next: Option<usize>,
        mesh: &mut Mesh,
    ) {
        let Listed::Connections { from, form } = &mut self.listing(number).listed else {
            unreachable!("the listing has asked for connections");
        };
        *from = next.unwrap_or_default();
        let reply = ReplyContext { form: *form, key: b"", tail: b"" };
        let write = |out: &mut Outgoing| {
            render_connections(connections, &mut |name, value| {
                write_stat(&reply, name, value, out)
            });
        };
        self.on_lines(cx, number, Lines { write: &write, is_last: next.is_none() }, mesh);
    }

    /// Writes a batch of lines, then requests the next batch or waits for the client to read.
    fn on_lines(
        &mut self,
        cx: &mut CoreContext<'_>,
        number: u32,
        lines: Lines<'_>,
        mesh: &mut Mesh,
    ) {
        let cores = cx.engine.config().core_count;
        let listing = self.listing(number);
        listing.core += u32::from(lines.is_last);
        let done = listing.core == cores || matches!(listing.listed, Listed::Items { left: 0, .. });
        let PendingCommand { to, .. } = self.pending[number as usize];
        let Some(connection) = cx.clients.named(to.token) else {
            self.pending.remove(number as usize);
            return;
        };
        (lines.write)(&mut connection.out);
        let is_full = connection.is_output_full();
        cx.clients.mark_dirty(to.token.index);
        if done {
            let command = self.pending.remove(number as usize);
            let Gather::List(Listing { listed, .. }) = command.kind else {
                unreachable!("the command is a listing");
            };
            cx.finish(to, &|reply_context, mut out| match &listed {
                Listed::Items { query, .. } => out.bytes(query.dump.closing()),
                Listed::Connections { .. } => encode_stats_end(reply_context, &mut out),
            });
        } else if is_full {
            self.awaiting_reader.push(number);
        } else {
            self.ask_for_lines(number, mesh);
        }
    }

    /// Resumes the replies whose clients have read enough.
    pub(crate) fn resume_replies(&mut self, cx: &mut CoreContext<'_>, mesh: &mut Mesh) {
        for number in std::mem::take(&mut self.awaiting_reader) {
            let PendingCommand { to, kind, .. } = &self.pending[number as usize];
            if matches!(kind, Gather::Backup) {
                self.continue_backup(cx, number, mesh);
                continue;
            }
            let (to, is_collected) = (*to, matches!(kind, Gather::Delivery(_)));
            match cx.clients.named(to.token) {
                None => self.forget_command(cx.clients, number),
                Some(connection) if connection.is_output_full() => {
                    self.awaiting_reader.push(number);
                }
                Some(_) if is_collected => self.deliver_reply(cx, number),
                Some(_) => self.ask_for_lines(number, mesh),
            }
        }
    }
}

/// Lists a batch of this core's connections from slot `from`, preceded by its listeners if `from`
/// is 0. Also returns the slot to continue from.
pub(crate) fn list_connections(
    clients: &Clients,
    now: Instant,
    listeners: &[ConnectionStats],
    from: usize,
) -> (Vec<ConnectionStats>, Option<usize>) {
    let mut listed = if from == 0 { listeners.to_vec() } else { Vec::new() };
    let most = listed.len() + CONNECTIONS_AT_ONCE;
    let slots = clients.table().slots() as usize;
    let end = slots.min(from + SLOTS_AT_ONCE);
    let mut next = from;
    while next < end && listed.len() < most {
        let connection = clients.table().get(next as u32);
        listed.extend(connection.map(|connection| describe(now, connection)));
        next += 1;
    }
    (listed, (next < slots).then_some(next))
}

fn describe(now: Instant, connection: &Connection) -> ConnectionStats {
    ConnectionStats {
        id: connection.fd() as u64,
        address: address(connection.peer_address()),
        listen_address: Some(address(connection.local_address())),
        state: if connection.input == Input::AwaitingNode {
            ConnectionState::Parsing
        } else if connection.session.is_receiving_value() || waits_behind_a_line(connection) {
            // Input after a whole line waits for the rest of its data.
            ConnectionState::ReceivingValue
        } else if connection.out.is_sending() {
            ConnectionState::Sending
        } else {
            ConnectionState::Read
        },
        idle_seconds: now.since(connection.last_active).as_secs(),
    }
}

fn address(address: std::io::Result<ConnectionAddress>) -> ConnectionAddress {
    address.unwrap_or(ConnectionAddress::Tcp(SocketAddr::from(([0, 0, 0, 0], 0))))
}

/// Whether the waiting input begins with a whole line, as far as it is inspected.
fn waits_behind_a_line(connection: &Connection) -> bool {
    const LOOKED_AT_BYTES: usize = 4096;
    let pending = connection.pending.bytes();
    pending[..pending.len().min(LOOKED_AT_BYTES)].contains(&b'\n')
}

/// Formats some of this core's items for a dump.
pub(crate) fn list_items(engine: &Engine, now: Instant, query: ItemsQuery) -> CoreReply {
    let ItemsQuery { dump, classes, mut cursor, limit } = query;
    let (mut lines, mut count) = (Vec::new(), 0);
    let visit = |hit: &Hit<'_>| {
        if classes.include(hit.class) && !hit.deadline.is_past(now) {
            dump.item(hit, now, &mut lines);
            count += 1;
        }
    };
    let first = engine.databases().stored(Database::FIRST);
    let more = engine.shard().scan(first, &mut cursor, limit, now, visit);
    CoreReply::Items { lines, count, next: more.then_some(cursor) }
}
