//! Encodes the queries that a core sends to the cores of other nodes, and executes those that it
//! receives.
//!
//! ```text
//! query  tag u8 | the fields of the query
//! reply  count u64 | next position + 1, or 0, u64 | bytes; empty if the core cannot reply now
//! ```

use std::sync::Arc;

use super::{NodeCommands, PeerQuery, channel_queries, keys};
use crate::context::CoreContext;
use crate::core_message::{ChannelsQuery, CoreQuery, KeySlots, KeysQuery, Slice};
use crate::links::LinkTable;
use ringlane_cluster::message::NodeMessage;
use ringlane_coordinator::{Listers, PeerTicket};
use ringlane_ring::NodeIndex;
use ringlane_types::ValueType;
use ringlane_types::channel::ChannelKind;
use ringlane_types::key::Database;
use ringlane_types::wire::{CodecError, Reader, Writer};

/// The owners of this core's queries: a walk, or the sharing of scripts.
pub(crate) const OF_WALK: u32 = 0;
pub(crate) const OF_SCRIPTS: u32 = 1;

const KEYS: u8 = 0;
const CHANNELS: u8 = 1;
const SUBSCRIBERS: u8 = 2;
/// The tag of a query whose rest is for [`Scripts::merge`](ringlane_scripts::Scripts::merge).
pub(crate) const SCRIPTS: u8 = 3;
/// The tag of a query about a [share](crate::node::shared_backups). Link version 18 may not know it, and then cannot reply.
const BACKUP: u8 = 4;

/// Replies to a query of another node.
pub(crate) fn reply_to_peer(links: &mut LinkTable, to: PeerTicket, body: &[u8]) {
    if let Some(out) = links.buffer_for(to.peer) {
        NodeMessage::QueryReply { ticket: to.ticket, body }.write(out);
    }
}

impl NodeCommands {
    /// Sends the queries of walks and backups to other nodes. True if there were any.
    pub(crate) fn send_queries(&mut self, cx: &mut CoreContext<'_>, links: &mut LinkTable) -> bool {
        let has_queries = !self.unsent.is_empty();
        for (number, to, query) in self.unsent.drain(..) {
            let body = match query {
                PeerQuery::Core(query) => write_query(&query),
                PeerQuery::Share(step) => [&[BACKUP], &step[..]].concat(),
            };
            cx.engine.query_peer(OF_WALK, number, to, &body, cx.now, links);
        }
        has_queries
    }
}

/// Encodes the query of a walk that covers other nodes.
fn write_query(query: &CoreQuery) -> Vec<u8> {
    let mut out = Vec::new();
    let put_pattern = |out: &mut Vec<u8>, pattern: &Option<Vec<u8>>| {
        out.put_long(pattern.as_deref().unwrap_or(b"*"));
    };
    match query {
        CoreQuery::Keys(query @ KeysQuery { slots: KeySlots::Listed(listers), .. }) => {
            let value_type = query.value_type.map_or(u8::MAX, |it| it as u8);
            out.put(&[KEYS, query.database.index() as u8, value_type, query.counts_all.into()]);
            out.put_u64(query.position);
            out.put_u64(query.share.map_or(u64::MAX, u64::from));
            out.put_u32(query.limit);
            out.put_u32(query.bytes_max as u32);
            put_pattern(&mut out, &query.pattern);
            out.put_u64(listers.stamp);
            listers.nodes.iter().for_each(|node| out.put_u16(node.0));
        }
        CoreQuery::Channels(query) => {
            out.put(&[CHANNELS, query.kind as u8]);
            out.put_u64(query.from as u64);
            put_pattern(&mut out, &query.pattern);
        }
        CoreQuery::Subscribers(kind, names) => {
            out.put(&[SUBSCRIBERS, *kind as u8]);
            out.put(names);
        }
        other => unreachable!("{other:?} concerns one node"),
    }
    out
}

/// Executes a query of another node. Returns the encoded reply, unless `hold` keeps its slice of keys.
pub(crate) fn execute(
    cx: &mut CoreContext<'_>,
    query: &[u8],
    hold: impl FnOnce(&mut CoreContext<'_>, Slice) -> Option<Slice>,
) -> Option<Vec<u8>> {
    if let [SCRIPTS, changes @ ..] = query {
        let scripts = cx.node.scripts.as_ref();
        return Some(scripts.map_or_else(Vec::new, |it| it.merge(changes, cx.now.as_millis())));
    }
    if let [BACKUP, step @ ..] = query {
        let reply = cx.node.backups.serve(step, cx.now).ok();
        return Some(write_slice(reply.map(|bytes| Slice { bytes, count: 0, next: None })));
    }
    Some(write_slice(match slice_for(cx, &mut Reader::new(query)) {
        Ok(Some(slice)) if query[0] == KEYS => Some(hold(cx, slice)?),
        other => other.unwrap_or(None),
    }))
}

/// Encodes the reply to a walk's query.
pub(super) fn write_slice(slice: Option<Slice>) -> Vec<u8> {
    let mut out = Vec::new();
    if let Some(slice) = slice {
        out.put_u64(slice.count as u64);
        out.put_u64(slice.next.map_or(0, |next| next + 1));
        out.put(&slice.bytes);
    }
    out
}

fn slice_for(cx: &CoreContext<'_>, query: &mut Reader<'_>) -> Result<Option<Slice>, CodecError> {
    let (tag, second, pubsub) = (query.u8()?, query.u8()?, cx.engine.pubsub());
    let kind =
        ChannelKind::ALL.into_iter().find(|it| *it as u8 == second).ok_or(CodecError::Unknown);
    Ok(match tag {
        KEYS => {
            let database = Database::new(second).ok_or(CodecError::Unknown)?;
            keys::list_keys(cx.engine, cx.now, &read_keys_query(database, query)?)
        }
        CHANNELS => {
            let (from, pattern) = (query.u64()? as usize, Some(query.long()?.to_vec()));
            Some(channel_queries::list(pubsub, &ChannelsQuery { kind: kind?, pattern, from }))
        }
        SUBSCRIBERS => {
            let counts = channel_queries::count_subscribers(pubsub, kind?, query.rest());
            Some(channel_queries::slice_of(&counts))
        }
        _ => None,
    })
}

fn read_keys_query(database: Database, query: &mut Reader<'_>) -> Result<KeysQuery, CodecError> {
    Ok(KeysQuery {
        value_type: ValueType::ALL.get(usize::from(query.u8()?)).copied(),
        counts_all: query.u8()? == 1,
        position: query.u64()?,
        share: query.u64()?.try_into().ok(),
        limit: query.u32()?,
        bytes_max: query.u32()? as usize,
        pattern: Some(query.long()?.to_vec()),
        slots: KeySlots::Listed(Arc::new(Listers {
            stamp: query.u64()?,
            nodes: std::iter::from_fn(|| query.u16().ok().map(NodeIndex)).collect(),
        })),
        ..KeysQuery::all(database)
    })
}

/// Decodes the reply to a walk's query.
pub(crate) fn read_slice(reply: &[u8]) -> Option<Slice> {
    let mut reply = Reader::new(reply);
    let (count, next) = (reply.u64().ok()? as usize, reply.u64().ok()?.checked_sub(1));
    Some(Slice { bytes: reply.rest().to_vec(), count, next })
}
