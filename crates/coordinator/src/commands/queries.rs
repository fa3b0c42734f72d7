//! Queries to the cores of other nodes, for commands that cover the whole cluster: SCAN, PUBSUB,
//! the subscriber count of PUBLISH, SCRIPT LOAD and others.
//!
//! This module matches replies to queries and gives up on silent nodes. It does not interpret the
//! queries. A client's query ends with exactly one call of [`Effects::end_query`].

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::time::Duration;

use crate::state::timer::Timer;
use crate::{CHECK_EVERY, ClientRef, Coordinator, Effects};
use ringlane_cluster::message::{NodeMessage, OperationId};
use ringlane_cluster_types::identity::{Boot, NodeKey};
use ringlane_cluster_types::link::{Peer, PeerBuffer, PeerFacts};
use ringlane_ring::NodeIndex;
use ringlane_types::channel::ChannelKind;
use ringlane_types::time::Instant;

/// How long a query waits for its reply.
const REPLY_TIMEOUT: Duration = Duration::from_millis(500);
/// How long a node that has missed a reply counts as unreachable, unless it replies earlier.
const SILENCE: Duration = Duration::from_secs(2);
/// The link version that introduced [`NodeMessage::Query`].
const QUERY_LINK_VERSION: u16 = 18;

/// Identifies a query of another node, for the reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PeerTicket {
    /// The core that waits for the reply.
    pub peer: Peer,
    /// That core's number for the query.
    pub ticket: u64,
}

/// A member of the cluster that can be queried.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReachableMember {
    /// The member's position in the view.
    pub index: NodeIndex,
    /// The member's key and number of cores; `None` for this node.
    pub remote: Option<(NodeKey, u16)>,
}

/// The queries of one core that await a reply. Each holds a slot of a client's pipeline or belongs
/// to an operation or a background task, which bounds their number.
#[derive(Debug, Default)]
pub(crate) struct Queries {
    by_ticket: BTreeMap<u64, Query>,
    last_ticket: u64,
    /// The nodes that have missed a reply, with the end of their [`SILENCE`].
    silent: BTreeMap<NodeKey, Instant>,
}

/// Who gets the reply to a query.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Requester {
    Client(ClientRef),
    /// An operation that has published a message, and the one of its counts to which the receivers are added.
    Transaction {
        operation: OperationId,
        count: Option<usize>,
    },
}

#[derive(Debug)]
struct Query {
    requester: Requester,
    to: Peer,
    sent_at: Instant,
}

impl Coordinator {
    /// The members that can be queried, in the order of the view. `None` if there is no view, or if
    /// a member is too old for queries.
    pub fn reachable_members(&self, now: Instant) -> Option<Vec<ReachableMember>> {
        let topology = &self.topology;
        let view = topology.view().filter(|_| topology.has_link_version(QUERY_LINK_VERSION))?;
        let members = view.roster().members().iter().zip(0..).filter_map(|(member, index)| {
            let remote = match (member.key, member.boot) == (topology.me, topology.boot) {
                true => None,
                false if !topology.is_present(member.key, member.boot) => return None,
                false if self.is_silent(member.key, now) => return None,
                false => Some((member.key, topology.facts(member.key)?.core_count)),
            };
            Some(ReachableMember { index: NodeIndex(index), remote })
        });
        Some(members.collect())
    }

    /// The other nodes that can be queried but are no members, each with its number of cores.
    pub fn reachable_outsiders(&self, now: Instant) -> Vec<(NodeKey, u16)> {
        let mut nodes = self.topology.outsiders();
        let takes_queries = self.topology.has_link_version(QUERY_LINK_VERSION);
        nodes.retain(|(node, _)| takes_queries && !self.is_silent(*node, now));
        nodes
    }

    /// Whether this boot of another node has a link and is not known to be dead.
    pub fn is_linked(&self, node: NodeKey, boot: Boot) -> bool {
        self.topology.is_present(node, boot)
    }

    fn is_silent(&self, node: NodeKey, now: Instant) -> bool {
        self.queries.silent.get(&node).is_some_and(|until| now < *until)
    }

    /// Sends a query to a core of a [reachable member](Self::reachable_members).
    pub fn query(
        &mut self,
        requester: ClientRef,
        to: Peer,
        body: &[u8],
        now: Instant,
        effects: &mut impl Effects,
    ) {
        let Some(out) = effects.buffer_for(to) else { return effects.end_query(requester, None) };
        NodeMessage::Query { ticket: self.open_query(Requester::Client(requester), to, now), body }
            .write(out);
    }

    /// The number of nodes whose subscribers [`Self::publish`] can count.
    pub fn counting_nodes(&self, now: Instant) -> usize {
        self.topology.linked().filter(|(node, _)| self.counts_subscribers(*node, now)).count()
    }

    pub(crate) fn counts_subscribers(&self, node: NodeKey, now: Instant) -> bool {
        self.topology.peers.is_present(node)
            && self.topology.has_link_version(QUERY_LINK_VERSION)
            && !self.is_silent(node, now)
    }

    /// Sends a message once to each other node, for that node's subscribers. `requesters` is empty,
    /// or has an entry for each [counting node](Self::counting_nodes) that gets its count.
    ///
    /// All messages of this core take the same link to a node, so a client's messages stay in order,
    /// except that shorter messages overtake a message long enough to be sent in pieces
    /// ([`LONG_BYTES`](ringlane_cluster_types::link::LONG_BYTES)). A node whose link queue is full misses the
    /// message.
    pub fn publish(
        &mut self,
        kind: ChannelKind,
        channel: &[u8],
        message: &[u8],
        mut requesters: impl Iterator<Item = ClientRef>,
        now: Instant,
        effects: &mut impl Effects,
    ) {
        let is_shard = kind == ChannelKind::Shard;
        let peer = |(node, facts)| self.recipient_of_messages(node, facts);
        for to in self.topology.linked().map(peer).collect::<Vec<_>>() {
            let requester = self.counts_subscribers(to.node, now).then(|| requesters.next());
            match (effects.request_buffer(to, channel.len() + message.len()), requester.flatten()) {
                (PeerBuffer::Open(out), requester) => {
                    self.counters.messages_published += 1;
                    match requester
                        .map(|client| self.open_query(Requester::Client(client), to, now))
                    {
                        Some(ticket) => {
                            NodeMessage::CountedPublish { ticket, is_shard, channel, message }
                        }
                        None => NodeMessage::Publish { is_shard, channel, message },
                    }
                    .write(out);
                }
                (buffer, requester) => {
                    self.counters.messages_dropped += u64::from(matches!(buffer, PeerBuffer::Full));
                    requester.into_iter().for_each(|client| effects.end_query(client, None));
                }
            }
        }
    }

    /// The core of `node` that receives what this core's clients publish.
    pub(crate) fn recipient_of_messages(&self, node: NodeKey, facts: &PeerFacts) -> Peer {
        Peer { node, core: self.settings.core % facts.core_count }
    }

    pub(crate) fn open_query(&mut self, requester: Requester, to: Peer, now: Instant) -> u64 {
        self.timers.bring_forward(Timer::Queries, now.after(CHECK_EVERY));
        self.queries.last_ticket += 1;
        let ticket = self.queries.last_ticket;
        self.queries.by_ticket.insert(ticket, Query { requester, to, sent_at: now });
        ticket
    }

    pub(crate) fn on_query_reply(
        &mut self,
        PeerTicket { peer, ticket }: PeerTicket,
        body: &[u8],
        effects: &mut impl Effects,
    ) {
        self.queries.silent.remove(&peer.node);
        if let Entry::Occupied(query) = self.queries.by_ticket.entry(ticket)
            && query.get().to == peer
        {
            let requester = query.remove().requester;
            self.end_query(requester, Some(body), effects);
        }
    }

    /// Reports how many of this node's subscribers have got the message with this ticket.
    pub fn report_receivers(&mut self, to: PeerTicket, receivers: u32, effects: &mut impl Effects) {
        let body = &receivers.to_le_bytes();
        if to.peer.node == self.topology.me {
            self.on_query_reply(to, body, effects);
        } else if let Some(out) = effects.buffer_for(to.peer) {
            NodeMessage::QueryReply { ticket: to.ticket, body }.write(out);
        }
    }

    fn end_query(
        &mut self,
        requester: Requester,
        reply: Option<&[u8]>,
        effects: &mut impl Effects,
    ) {
        let (id, count) = match requester {
            Requester::Client(requester) => return effects.end_query(requester, reply),
            Requester::Transaction { operation, count } => (operation, count),
        };
        let Some(transaction) =
            self.operations.get_mut(id).and_then(|operation| operation.task.transaction.as_mut())
        else {
            return;
        };
        let receivers =
            reply.and_then(<[u8]>::first_chunk).map_or(0, |bytes| u32::from_le_bytes(*bytes));
        if let Some((counts, at)) = transaction.messages.counts.as_mut().zip(count) {
            counts[at] = counts[at].saturating_add(receivers);
        }
        transaction.messages.awaited -= 1;
        if transaction.messages.awaited == 0 {
            self.chains.woken.push_back(id);
            self.timers.bring_forward(Timer::Queries, Instant::default());
        }
    }

    /// Ends the queries whose node is gone or has not replied in time.
    pub(crate) fn expire_queries(&mut self, now: Instant, effects: &mut impl Effects) {
        if !self.timers.is_due(Timer::Queries, now) {
            return;
        }
        let Queries { by_ticket, silent, .. } = &mut self.queries;
        silent.retain(|_, until| now < *until);
        let mut failed = Vec::new();
        by_ticket.retain(|_, query| {
            let is_late = now.distance(query.sent_at) >= REPLY_TIMEOUT;
            if is_late {
                silent.insert(query.to.node, now.after(SILENCE));
            }
            let has_failed = is_late
                || query.to.node != self.topology.me
                    && !self.topology.peers.is_present(query.to.node);
            failed.extend(has_failed.then_some(query.requester));
            !has_failed
        });
        self.timers.set(Timer::Queries, (!by_ticket.is_empty()).then(|| now.after(CHECK_EVERY)));
        failed.into_iter().for_each(|requester| self.end_query(requester, None, effects));
    }
}
