//! CLIENT LIST, CLIENT INFO and CLIENT KILL, over the connections of all cores and all protocols.
//!
//! Each core is queried for a few connections at a time.

use ringlane_types::scan_cursor::KeyCursor;
use std::fmt::Write;
use std::sync::Arc;

use super::walks::{Collected, Frame, Walk};
use crate::clients::Clients;
use crate::connection::{Connection, Life, List};
use crate::context::{CoreContext, encoded};
use crate::core_message::{ClientsQuery, CoreQuery, Slice};
use ringlane_engine::Engine;
use ringlane_protocol::Decoder;
use ringlane_protocol::resp::{ClientAction, ClientFilter, ClientKind, RespDecoder};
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
        cx.clients.number(index, cx.node);
        let Some(connection) = cx.clients.table().get(index) else { continue };
        let id = cx.clients.table().id_of(index);
        if !query.filter.ids.is_empty() && !query.filter.ids.contains(&id) {
            continue;
        }
        looked_at += 1;
        let is_requester = id == query.asker;
        let client = Client { engine: cx.engine, clients: cx.clients, now: cx.now, connection, id };
        let is_skipped = is_requester && query.filter.skips_requester;
        if connection.life >= Life::Draining || is_skipped || !client.matches(&query.filter) {
            continue;
        }
        count += 1;
        match query.action {
            ClientAction::List => client.describe(&mut lines),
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
        let id = cx.clients.table().id_of(index);
        Client { engine: cx.engine, clients: cx.clients, now: cx.now, connection, id }
            .describe(&mut line);
    }
    encoded(|data| data.bytes(line.as_bytes()))
}

/// A connection as CLIENT LIST shows it.
#[derive(Clone, Copy)]
struct Client<'c> {
    engine: &'c Engine,
    clients: &'c Clients,
    now: Instant,
    connection: &'c Connection,
    id: i64,
}

impl Client<'_> {
    fn decoder(&self) -> Option<&RespDecoder> {
        match &self.connection.session.decoder {
            Decoder::Resp(decoder) => Some(decoder),
            _ => None,
        }
    }

    fn is_subscriber(&self) -> bool {
        let session = &self.connection.session;
        self.engine.subscriptions(session).iter().any(|count| *count > 0)
            || matches!(&session.decoder, Decoder::Resp(decoder) if decoder.is_subscribed())
    }

    /// The client's flags, in Redis' order. `address` is the client's own.
    fn flags(&self, address: &str) -> String {
        let has = |flag: &char| match flag {
            'P' => self.is_subscriber(),
            'b' => {
                self.connection.lists.contains(List::Blocked)
                    || self.connection.session.may_block_at_leader()
            }
            'U' => address.starts_with('/'),
            _ => self.decoder().is_some_and(|decoder| decoder.has_flag(*flag as u8)),
        };
        let flags: String = "OPxbtRBUreT".chars().filter(has).collect();
        if flags.is_empty() { "N".into() } else { flags }
    }

    fn matches(&self, filter: &ClientFilter) -> bool {
        let Self { now, connection, id, .. } = *self;
        let is_kind = |kind| match kind {
            ClientKind::Normal => !self.is_subscriber(),
            ClientKind::PubSub => self.is_subscriber(),
            ClientKind::Server => false,
        };
        let is = |wanted: &Option<Vec<u8>>, found: &[u8]| {
            wanted.as_ref().is_none_or(|it| it == found && !it.is_empty())
        };
        let about = self.decoder().map(RespDecoder::about).unwrap_or_default();
        let is_at = || {
            let [address, listen_address] = self.clients.addresses(connection.token.index);
            let ip = address.rsplit_once(':').map_or("", |(ip, _)| ip.trim_matches(['[', ']']));
            let flags = self.flags(&address);
            is(&filter.address, address.as_bytes())
                && is(&filter.listen_address, listen_address.as_bytes())
                && is(&filter.ip, ip.as_bytes())
                && filter.flags.iter().all(|flag| flags.as_bytes().contains(flag))
        };
        let needs_address = filter.address.is_some()
            || filter.listen_address.is_some()
            || filter.ip.is_some()
            || !filter.flags.is_empty();
        (filter.ids.is_empty() || filter.ids.contains(&id))
            && is(&filter.user, connection.session.user().map_or(DEFAULT_USER, |user| &user.name))
            && is(&filter.name, &about.name)
            && is(&filter.library, &about.library)
            && is(&filter.library_version, &about.library_version)
            && filter.database.is_none_or(|it| it == connection.session.decoder.database().number())
            && (!filter.can_redirect || self.decoder().is_some_and(RespDecoder::can_redirect))
            && connection.age_seconds(now) >= filter.age_seconds_min
            && now.since(connection.last_active).as_secs() >= filter.idle_seconds_min
            && filter.kind.is_none_or(is_kind)
            && (!needs_address || is_at())
            && !filter.excluded.iter().any(|excluded| self.matches(excluded))
    }

    /// Writes a line about the connection, with Redis' names.
    fn describe(&self, line: &mut String) {
        let Self { engine, now, connection, id, .. } = *self;
        let [address, listen_address] = self.clients.addresses(connection.token.index);
        let [channels, patterns, shard_channels] = engine.subscriptions(&connection.session);
        let decoder = self.decoder();
        let about = decoder.map(|decoder| decoder.about()).unwrap_or_default();
        let database = connection.session.decoder.database().number();
        let user = connection.session.user().map_or(DEFAULT_USER, |user| &user.name);
        let flags = self.flags(&address);
        let _ = write!(
            line,
            "id={id} addr={address} laddr={listen_address} fd={} name={} age={} idle={} flags={flags} \
         db={database} sub={channels} psub={patterns} ssub={shard_channels} qbuf={} \
         qbuf-free=0 argv-mem=0 obl={} oll=0 omem={} tot-mem={} events={}",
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
            let command =
                decoder.last_command().map_or("NULL", |command| command.spec().command.name);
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
}
