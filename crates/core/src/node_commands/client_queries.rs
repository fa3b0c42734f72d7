//! CLIENT LIST, CLIENT INFO and CLIENT KILL, over the connections of all cores and all protocols.
//!
//! Each core is queried for a few connections at a time.

use ringlane_types::scan_cursor::KeyCursor;
use std::fmt::Write;
use std::sync::Arc;

use super::walks::{Collected, Frame, Walk};
use crate::clients::client_id;
use crate::connection::{Connection, Life};
use crate::context::{CoreContext, encoded};
use crate::core_message::{ClientsQuery, CoreQuery, Slice};
use ringlane_engine::Engine;
use ringlane_protocol::Decoder;
use ringlane_protocol::resp::{ClientAction, ClientFilter, ClientKind};
use ringlane_types::data::DataWriter;
use ringlane_types::time::Instant;
use ringlane_types::users::DEFAULT_USER;

/// Connections examined per slice. Each address costs a system call.
const CLIENTS_AT_ONCE: usize = 64;
/// Slots scanned per slice, since most slots may be empty.
const SLOTS_AT_ONCE: usize = 4096;

/// CLIENT LIST or KILL.
pub(super) struct ClientsWalk(ClientsQuery);

impl ClientsWalk {
    pub(super) fn new(action: ClientAction, filter: ClientFilter, requester: i64) -> Self {
        Self(ClientsQuery { action, filter: Arc::new(filter), asker: requester, from: 0 })
    }
}

impl Walk for ClientsWalk {
    fn query(&self, _: usize) -> CoreQuery {
        CoreQuery::Clients(self.0.clone())
    }

    fn record(&mut self, slice: &mut Slice) {
        self.0.from = slice.next.unwrap_or(0) as usize;
    }

    fn reply(&self, collected: &Collected, next: Option<KeyCursor>) -> Frame {
        let mut bytes = Vec::new();
        let mut reply = DataWriter(&mut bytes);
        match self.0.action {
            _ if next.is_some() => {
                reply.error("ERR too many clients for one answer: use ID, ADDR or TYPE");
            }
            ClientAction::List => {
                reply.begin_bytes(collected.bytes);
                return Frame::Around(bytes, b"\r\n");
            }
            ClientAction::Kill => reply.integer(collected.count as i64),
            ClientAction::KillAddress if collected.count == 0 => {
                reply.error("ERR No such client");
            }
            ClientAction::KillAddress => reply.word("OK"),
        }
        Frame::Instead(bytes)
    }
}

/// Describes or closes some of this core's connections.
pub(crate) fn visit_clients(cx: &mut CoreContext<'_>, query: &ClientsQuery) -> Slice {
    let slots = cx.clients.table().slots() as usize;
    let end = slots.min(query.from + SLOTS_AT_ONCE);
    let (mut lines, mut count, mut looked_at, mut next) = (String::new(), 0, 0, query.from);
    while next < end && looked_at < CLIENTS_AT_ONCE {
        let index = next as u32;
        next += 1;
        let Some(connection) = cx.clients.table().get(index) else { continue };
        let id = client_id(cx.engine.config().core, connection.token);
        if !query.filter.ids.is_empty() && !query.filter.ids.contains(&id) {
            continue;
        }
        looked_at += 1;
        let is_requester = id == query.asker;
        if connection.life >= Life::Draining
            || !is_meant(cx.engine, cx.now, connection, is_requester, &query.filter)
        {
            continue;
        }
        count += 1;
        match query.action {
            ClientAction::List => describe_client(cx.engine, cx.now, connection, &mut lines),
            // A client that kills its own connection gets the reply first.
            _ if is_requester => cx.clients.at(index).life.advance(Life::Draining),
            _ => {
                cx.clients.abort(index);
            }
        }
    }
    let next = (next < slots).then_some(next as u64);
    Slice { bytes: lines.into_bytes(), count, next }
}

/// CLIENT INFO.
pub(super) fn client_info(cx: &CoreContext<'_>, index: u32) -> Vec<u8> {
    let mut line = String::new();
    if let Some(connection) = cx.clients.table().get(index) {
        describe_client(cx.engine, cx.now, connection, &mut line);
    }
    encoded(|data| data.bytes(line.as_bytes()))
}

fn is_meant(
    engine: &Engine,
    now: Instant,
    connection: &Connection,
    is_requester: bool,
    filter: &ClientFilter,
) -> bool {
    let id = client_id(engine.config().core, connection.token);
    let is_kind = |kind| match kind {
        ClientKind::Normal => !is_subscriber(engine, connection),
        ClientKind::PubSub => is_subscriber(engine, connection),
        ClientKind::Server => false,
    };
    let age = connection.age_seconds(now);
    let addresses = || connection.addresses();
    let is_at = |wanted: &Option<Vec<u8>>, which: usize| {
        wanted.as_ref().is_none_or(|wanted| addresses()[which].as_bytes() == &wanted[..])
    };
    !(is_requester && filter.skips_requester)
        && (filter.ids.is_empty() || filter.ids.contains(&id))
        && filter.user.as_ref().is_none_or(|name| {
            name == connection.session.user().map_or(DEFAULT_USER, |user| &user.name)
        })
        && age >= filter.age_seconds_min
        && filter.kind.is_none_or(is_kind)
        && is_at(&filter.address, 0)
        && is_at(&filter.listen_address, 1)
}

fn is_subscriber(engine: &Engine, connection: &Connection) -> bool {
    engine.subscriptions(&connection.session).iter().any(|count| *count > 0)
}

/// Writes a line about a connection, with Redis' names.
fn describe_client(engine: &Engine, now: Instant, connection: &Connection, line: &mut String) {
    let [address, listen_address] = connection.addresses();
    let [channels, patterns, shard_channels] = engine.subscriptions(&connection.session);
    let decoder = match &connection.session.decoder {
        Decoder::Resp(decoder) => Some(decoder),
        _ => None,
    };
    let about = decoder.map(|decoder| decoder.about()).unwrap_or_default();
    let database = connection.session.decoder.database().number();
    let user = connection.session.user().map_or(DEFAULT_USER, |user| &user.name);
    let flags = match (is_subscriber(engine, connection), address.starts_with('/')) {
        (true, true) => "PU",
        (true, false) => "P",
        (false, true) => "U",
        (false, false) => "N",
    };
    let _ = write!(
        line,
        "id={} addr={address} laddr={listen_address} fd={} name={} age={} idle={} flags={flags} \
         db={database} sub={channels} psub={patterns} ssub={shard_channels} qbuf={} \
         qbuf-free=0 argv-mem=0 obl={} oll=0 omem={} tot-mem={} events={}",
        client_id(engine.config().core, connection.token),
        connection.fd(),
        String::from_utf8_lossy(&about.name),
        connection.age_seconds(now),
        now.since(connection.last_active).as_secs(),
        connection.pending.len(),
        connection.bytes_to_send(),
        connection.out.bytes_held(),
        size_of::<Connection>() + connection.bytes_held(),
        if connection.has_output() { "rw" } else { "r" },
    );
    if let Some(decoder) = decoder {
        let command = decoder.last_command().map_or("NULL", |command| command.spec().command.name);
        let _ = write!(
            line,
            " multi={} watch={} cmd={} user={} redir={} resp={} lib-name={} lib-ver={}",
            decoder.collected_count().map_or(-1, i64::from),
            decoder.watched_count(),
            command.to_lowercase(),
            user.escape_ascii(),
            decoder.redirect(),
            if decoder.is_version3() { 3 } else { 2 },
            String::from_utf8_lossy(&about.library),
            String::from_utf8_lossy(&about.library_version),
        );
    }
    line.push('\n');
}
