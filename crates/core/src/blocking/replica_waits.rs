//! The WAIT command: blocks a client until enough replicas hold its writes.
//!
//! The client's core asks the owner of each written key for an [ack count](AckCount), the number of
//! replicas that hold the write, and asks again, at growing intervals, for keys with too few
//! replicas. The reply is the smallest count minus one, since Redis does not count the master.
//!
//! The replicated log needs no keys: the count is that of the replicas which hold all earlier entries.

use std::time::Duration;

use super::UNBLOCKED;
use crate::clients::wait_queue::WaitQueue;
use crate::connection::{Life, List};
use crate::context::{CoreContext, encoded};
use crate::core_message::{CensusMessage, CoreMessage, ReplyTo};
use crate::links::LinkTable;
use crate::mesh::Mesh;
use ringlane_cluster_types::status::Health;
use ringlane_coordinator::AckCount;
use ringlane_engine::{AckCountRequester, Engine};
use ringlane_io::Token;
use ringlane_protocol::Decoder;
use ringlane_protocol::resp::WRITTEN_BYTES_KEPT;
use ringlane_replication::commits::{Commits, LogPoint};
use ringlane_types::call::Arguments;
use ringlane_types::data::DataWriter;
use ringlane_types::key::KeyBuf;
use ringlane_types::time::Instant;

/// Longest pause between two ack counts of a key.
const PAUSE_MAX: Duration = Duration::from_millis(500);
/// Maximum keys recounted per review. The rest wait for the next review.
const KEYS_PER_REVIEW: usize = 256;

/// The condition that a `WAIT` blocks on.
pub(crate) struct ReplicaQuery {
    /// The keys that the client has written; none with the replicated log.
    keys: Vec<KeyBuf>,
    /// The number of replicas that must hold each key.
    wanted: u8,
    /// The timeout, at which the client gets the count even if it is too low.
    until: Option<Instant>,
}

/// This core's clients blocked in `WAIT`, at most one wait per connection.
#[derive(Default)]
pub(crate) struct ReplicaWaits {
    /// A client is due when its keys are to be counted again, or without keys at its timeout.
    waiters: WaitQueue<u32, ReplicaWaiter>,
    /// The last wait id issued.
    last: u32,
}

impl ReplicaWaits {
    /// The number of blocked clients.
    pub(crate) fn len(&self) -> usize {
        self.waiters.len()
    }

    pub(crate) fn next_due(&self) -> Option<Instant> {
        self.waiters.next_due()
    }

    /// Blocks a client until `query` is satisfied or times out.
    pub(crate) fn await_replicas(
        &mut self,
        cx: &mut CoreContext<'_>,
        to: ReplyTo,
        query: ReplicaQuery,
        mesh: &mut Mesh,
    ) {
        let connection = cx.clients.at(to.token.index);
        connection.input.await_node();
        assert!(connection.lists.enter(List::Blocked), "a client has one wait at a time");
        self.last = self.last.wrapping_add(1);
        while self.waiters.get_mut(self.last).is_some() {
            self.last = self.last.wrapping_add(1);
        }
        let (id, counted) = (self.last, vec![AckCount::default(); query.keys.len().max(1)]);
        let timeout = query.until.filter(|_| query.keys.is_empty());
        let client = ReplicaWaiter {
            to,
            query,
            counted,
            asked: 0,
            since: cx.now,
            has_counts: false,
            point: LogPoint::Now,
        };
        self.waiters.insert(id, client);
        self.waiters.schedule(id, timeout);
        self.ask_for_ack_counts(cx.engine, id, mesh);
    }

    /// Requests ack counts for the keys with too few known replicas. Returns their number.
    fn ask_for_ack_counts(&mut self, engine: &Engine, wait: u32, mesh: &mut Mesh) -> usize {
        let core = engine.config().core as u16;
        let ReplicaWaiter { query, counted, asked, .. } = self.waiters.at(wait);
        for ((key, known), at) in query.keys.iter().zip(counted).zip(0..) {
            if known.replicas < query.wanted {
                let ack_count = AckCount { replicas: query.wanted, ..*known };
                let requester = AckCountRequester { core, wait, key: at };
                let question = CensusMessage::Ask(requester, key.clone(), ack_count);
                mesh.send(engine.core_of(key.get()), CoreMessage::Census(question));
                *asked += 1;
            }
        }
        *asked
    }

    /// Starts an ack count for a key of this core, or records the result of an ack count.
    pub(crate) fn on_ack_count(
        &mut self,
        cx: &mut CoreContext<'_>,
        message: CensusMessage,
        links: &mut LinkTable,
    ) {
        match message {
            CensusMessage::Ask(requester, key, ack_count) => {
                cx.engine.begin_ack_count(requester, key.get(), ack_count, cx.now, links);
            }
            CensusMessage::Counted(requester, ack_count) => {
                self.record_ack_count(cx, requester, ack_count)
            }
        }
    }

    fn record_ack_count(
        &mut self,
        cx: &mut CoreContext<'_>,
        requester: AckCountRequester,
        ack_count: AckCount,
    ) {
        let Some(client) = self.waiters.get_mut(requester.wait) else { return };
        let known = &mut client.counted[requester.key as usize];
        if ack_count.replicas >= known.replicas {
            *known = ack_count;
        }
        client.asked -= 1;
        if client.replicas() >= client.query.wanted {
            self.end_replica_wait(cx, requester.wait, None);
        } else if client.asked == 0 {
            let pause = (cx.now.since(client.since) / 4).min(PAUSE_MAX);
            client.has_counts = true;
            self.waiters.schedule(requester.wait, Some(cx.now.after(pause)));
        }
    }

    /// Ends the waits of timed-out and disconnected clients, and repeats the due ack counts.
    pub(crate) fn review(&mut self, cx: &mut CoreContext<'_>, mesh: &mut Mesh) {
        let mut over = Vec::new();
        for (id, client) in self.waiters.iter_mut() {
            // A count of 0 would only mean that the first ack counts take longer than the client's
            // timeout.
            if client.has_counts && client.is_over(cx) {
                over.push(id);
            }
        }
        over.into_iter().for_each(|id| self.end_replica_wait(cx, id, None));
        let mut keys = 0;
        while keys < KEYS_PER_REVIEW
            && let Some(id) = self.waiters.take_due(cx.now)
        {
            keys += self.ask_for_ack_counts(cx.engine, id, mesh);
        }
    }

    /// Ends the waits that the replicated log has satisfied, or that are over.
    pub(crate) fn count_in_log(&mut self, cx: &mut CoreContext<'_>, commits: &mut Commits) {
        while self.waiters.take_due(cx.now).is_some() {}
        let mut ended = Vec::new();
        for (id, client) in self.waiters.iter_mut() {
            if let Some(replicas) = commits.replicas_with(&mut client.point) {
                client.counted[0].replicas = replicas;
                ended.extend((replicas >= client.query.wanted || client.is_over(cx)).then_some(id));
            }
        }
        ended.into_iter().for_each(|id| self.end_replica_wait(cx, id, None));
    }

    /// Ends the wait of a connection, if it has one.
    pub(crate) fn unblock(
        &mut self,
        cx: &mut CoreContext<'_>,
        token: Token,
        is_error: bool,
    ) -> bool {
        let found = self.waiters.iter_mut().find(|(_, client)| client.to.token == token);
        let Some((id, _)) = found else { return false };
        self.end_replica_wait(cx, id, is_error.then_some(UNBLOCKED));
        true
    }

    /// [Restarts](CoreContext::restart_wait) all waits.
    pub(crate) fn restart_waits(&mut self, cx: &mut CoreContext<'_>) {
        for id in Vec::from_iter(self.waiters.iter_mut().map(|(id, _)| id)) {
            let (ReplicaWaiter { to, query, .. }, mut others) = (self.remove(cx, id), Vec::new());
            Arguments::push(&mut others, (query.wanted - 1).to_string().as_bytes());
            cx.restart_wait(to, Arguments(&others), query.until);
        }
    }

    fn remove(&mut self, cx: &mut CoreContext<'_>, id: u32) -> ReplicaWaiter {
        let client = self.waiters.remove(id).expect("the client is waiting");
        if let Some(connection) = cx.clients.named(client.to.token) {
            connection.lists.leave(List::Blocked);
        }
        client
    }

    fn end_replica_wait(&mut self, cx: &mut CoreContext<'_>, id: u32, error: Option<&[u8]>) {
        let client = self.remove(cx, id);
        let count = encoded(|data| data.integer(client.replicas().saturating_sub(1).into()));
        cx.reply_data(client.to, error.unwrap_or(&count));
    }
}

struct ReplicaWaiter {
    to: ReplyTo,
    query: ReplicaQuery,
    /// The best known ack count of each key.
    counted: Vec<AckCount>,
    /// The number of outstanding ack counts.
    asked: usize,
    since: Instant,
    /// Whether the first ack counts of all keys have arrived.
    has_counts: bool,
    point: LogPoint,
}

impl ReplicaWaiter {
    fn is_over(&self, cx: &mut CoreContext<'_>) -> bool {
        cx.clients.named(self.to.token).is_none_or(|it| it.life > Life::Open)
            || self.query.until.is_some_and(|until| until <= cx.now)
    }

    fn replicas(&self) -> u8 {
        self.counted.iter().map(|ack_count| ack_count.replicas).min().expect("a wait has a key")
    }
}

/// Returns the condition for a WAIT of the connection in slot `index`, or else the immediate
/// reply.
pub(crate) fn replica_query(
    cx: &mut CoreContext<'_>,
    index: u32,
    others: u8,
    millis: u64,
) -> Result<ReplicaQuery, Vec<u8>> {
    let copies = cx.node.config.cluster.as_ref().map_or(1, |it| it.replication.replicas());
    let has_log = cx.node.config.mode().leads_all_keys();
    let keys = match &mut cx.clients.at(index).session.decoder {
        Decoder::Resp(decoder) if copies > 1 && !has_log => decoder.written_keys().distinct(),
        _ => Some(Vec::new()),
    };
    let mut reply = Vec::new();
    match keys {
        None => DataWriter(&mut reply).error(&format!(
            "ERR WAIT knows only of writes whose keys have at most {WRITTEN_BYTES_KEPT} bytes"
        )),
        // As in Redis, if the client has written nothing, every live replica counts.
        Some(keys) if keys.is_empty() && !has_log => {
            let view = cx.node.members().unwrap_or_default();
            let alive = view.ring_nodes.iter().filter(|it| it.health == Health::Alive).count();
            DataWriter(&mut reply).integer(alive.clamp(1, copies.into()) as i64 - 1);
        }
        Some(keys) => {
            // More replicas than exist would never acknowledge. For 0, the client gets the
            // current count.
            let wanted = if others == 0 { copies } else { others.saturating_add(1).min(copies) };
            let patience = Duration::from_millis(if others == 0 { 0 } else { millis });
            let until = (others == 0 || millis > 0).then(|| cx.now.after(patience));
            return Ok(ReplicaQuery { keys, wanted, until });
        }
    }
    Err(reply)
}
