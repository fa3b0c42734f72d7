//! The WAIT command: blocks a client until enough replicas hold its writes.
//!
//! The client's core asks the owner of each written key for an [ack count](AckCount), and asks
//! again, at growing intervals, for keys with too few replicas. The reply is the smallest count
//! minus one, since Redis does not count the master.

use std::collections::BTreeMap;
use std::time::Duration;

use super::CoreState;
use super::blocking::UNBLOCKED;
use crate::connection::{Life, List};
use crate::core_message::{CensusMessage, CoreMessage};
use crate::links::LinkTable;
use crate::mesh::Mesh;
use ringlane_cluster::coordinator::AckCount;
use ringlane_cluster::membership::Health;
use ringlane_engine::AckCountRequester;
use ringlane_io::Token;
use ringlane_protocol::Decoder;
use ringlane_protocol::resp::WRITTEN_BYTES_KEPT;
use ringlane_types::data::DataWriter;
use ringlane_types::key::KeyBuf;
use ringlane_types::time::Instant;

/// Longest time between two questions about a key.
const PAUSE_MAX: Duration = Duration::from_millis(500);
/// Keys that one review asks about again. Further ones wait for the next.
const KEYS_PER_REVIEW: usize = 256;

/// What a client waits for.
pub(super) struct ReplicaQuery {
    /// The keys that it has written.
    keys: Vec<KeyBuf>,
    /// How many replicas are to hold each of them.
    wanted: u8,
    /// The timeout, at which the client gets the count even if it is too low.
    until: Option<Instant>,
}

/// The clients of this core that wait, one per connection at most.
#[derive(Default)]
pub(super) struct ReplicaWaits {
    clients: BTreeMap<u32, Waiting>,
    /// The number of the last one.
    last: u32,
}

impl ReplicaWaits {
    /// How many there are.
    pub(super) fn len(&self) -> usize {
        self.clients.len()
    }
}

struct Waiting {
    token: Token,
    sequence: u32,
    query: ReplicaQuery,
    /// What is known of each key.
    counted: Vec<AckCount>,
    /// The number of outstanding ack counts.
    asked: usize,
    since: Instant,
    /// When to ask again; `None` until the first ack counts have arrived.
    ask_at: Option<Instant>,
}

impl Waiting {
    fn replicas(&self) -> u8 {
        self.counted.iter().map(|ack_count| ack_count.replicas).min().expect("it has a key")
    }
}

impl CoreState {
    /// Returns the condition for a WAIT of the connection in slot `index`, or else the immediate
    /// reply.
    pub(super) fn replica_query(
        &mut self,
        index: u32,
        others: u8,
        millis: u64,
    ) -> Result<ReplicaQuery, Vec<u8>> {
        let copies = self.node.config.cluster.as_ref().map_or(1, |it| it.replication.replicas());
        let keys = match &mut self.connections.at(index).session.decoder {
            Decoder::Resp(decoder) if copies > 1 => decoder.written_keys().distinct(),
            _ => Some(Vec::new()),
        };
        let mut reply = Vec::new();
        match keys {
            None => DataWriter(&mut reply).error(&format!(
                "ERR WAIT knows only of writes whose keys have at most {WRITTEN_BYTES_KEPT} bytes"
            )),
            // As in Redis, if the client has written nothing, every live replica counts.
            Some(keys) if keys.is_empty() => {
                let view = self.node.members().unwrap_or_default();
                let alive = view.ring_nodes.iter().filter(|it| it.health == Health::Alive).count();
                DataWriter(&mut reply).integer(alive.clamp(1, copies.into()) as i64 - 1);
            }
            Some(keys) => {
                // More replicas than exist would never acknowledge. For 0, the client gets the
                // current count.
                let wanted =
                    if others == 0 { copies } else { others.saturating_add(1).min(copies) };
                let patience = Duration::from_millis(if others == 0 { 0 } else { millis });
                let until = (others == 0 || millis > 0).then(|| self.now.after(patience));
                return Ok(ReplicaQuery { keys, wanted, until });
            }
        }
        Err(reply)
    }

    /// Has a client wait.
    pub(super) fn await_replicas(
        &mut self,
        (token, sequence): (Token, u32),
        query: ReplicaQuery,
        mesh: &mut Mesh,
    ) {
        let connection = self.connection_at(token.index);
        connection.input.await_node();
        assert!(connection.lists.enter(List::Blocked), "a client has one wait at a time");
        let waits = &mut self.replica_waits;
        waits.last = waits.last.wrapping_add(1);
        while waits.clients.contains_key(&waits.last) {
            waits.last = waits.last.wrapping_add(1);
        }
        let (id, counted) = (waits.last, vec![AckCount::default(); query.keys.len()]);
        let client =
            Waiting { token, sequence, query, counted, asked: 0, since: self.now, ask_at: None };
        waits.clients.insert(id, client);
        self.ask_for_ack_counts(id, mesh);
    }

    /// Asks about the keys that too few are known to hold. Returns their number.
    fn ask_for_ack_counts(&mut self, wait: u32, mesh: &mut Mesh) -> usize {
        let core = self.engine.config().core as u16;
        let Waiting { query, counted, asked, .. } =
            self.replica_waits.clients.get_mut(&wait).expect("it waits");
        for ((key, known), at) in query.keys.iter().zip(counted).zip(0..) {
            if known.replicas < query.wanted {
                let ack_count = AckCount { replicas: query.wanted, ..*known };
                let requester = AckCountRequester { core, wait, key: at };
                let question = CensusMessage::Ask(requester, key.clone(), ack_count);
                mesh.send(self.engine.core_of(key.get()), CoreMessage::Census(question));
                *asked += 1;
            }
        }
        *asked
    }

    /// Starts an ack count for a key of this core, or records the result of an ack count.
    pub(crate) fn on_ack_count(&mut self, message: CensusMessage, links: &mut LinkTable) {
        match message {
            CensusMessage::Ask(requester, key, ack_count) => {
                self.engine.begin_ack_count((requester, key.get(), ack_count), self.now, links);
            }
            CensusMessage::Counted(requester, ack_count) => {
                self.record_ack_count(requester, ack_count)
            }
        }
    }

    fn record_ack_count(&mut self, requester: AckCountRequester, ack_count: AckCount) {
        let Some(client) = self.replica_waits.clients.get_mut(&requester.wait) else { return };
        let known = &mut client.counted[requester.key as usize];
        if ack_count.replicas >= known.replicas {
            *known = ack_count;
        }
        client.asked -= 1;
        if client.replicas() >= client.query.wanted {
            self.end_replica_wait(requester.wait, None);
        } else if client.asked == 0 {
            let pause = (self.now.since(client.since) / 4).min(PAUSE_MAX);
            client.ask_at = Some(self.now.after(pause));
        }
    }

    /// Ends the waits that have lasted long enough and those of clients that have left, and asks again for others.
    pub(crate) fn review_replica_waits(&mut self, mesh: &mut Mesh) {
        let (mut over, mut due) = (Vec::new(), Vec::new());
        for (&id, client) in &self.replica_waits.clients {
            // A count of 0 would only mean that the first ack counts take longer than the client's
            // timeout.
            let Some(ask_at) = client.ask_at else { continue };
            let has_left =
                self.connections.named(client.token).is_none_or(|it| it.life > Life::Open);
            if has_left || client.query.until.is_some_and(|until| until <= self.now) {
                over.push(id);
            } else if client.asked == 0 && ask_at <= self.now {
                due.push((ask_at, id));
            }
        }
        over.into_iter().for_each(|id| self.end_replica_wait(id, None));
        due.sort_unstable();
        let (mut due, mut keys) = (due.into_iter(), 0);
        while keys < KEYS_PER_REVIEW
            && let Some((_, id)) = due.next()
        {
            keys += self.ask_for_ack_counts(id, mesh);
        }
    }

    /// Ends the wait of a connection, if it has one.
    pub(super) fn unblock_replica_wait(&mut self, token: Token, is_error: bool) -> bool {
        let found = self.replica_waits.clients.iter().find(|(_, client)| client.token == token);
        let Some((&id, _)) = found else { return false };
        self.end_replica_wait(id, is_error.then_some(UNBLOCKED));
        true
    }

    fn end_replica_wait(&mut self, id: u32, error: Option<&[u8]>) {
        let client = self.replica_waits.clients.remove(&id).expect("it waits");
        if let Some(connection) = self.connection(client.token) {
            connection.lists.leave(List::Blocked);
        }
        let mut count = Vec::new();
        DataWriter(&mut count).integer(client.replicas().saturating_sub(1).into());
        self.reply_data(client.token, client.sequence, error.unwrap_or(&count));
    }
}
