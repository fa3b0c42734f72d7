//! With several groups, the leader of a transaction's keys publishes its messages, in the order of their commits.
//!
//! All messages of a hash tag go to the core of each node that has this tag, so one leader's stay in order. That core
//! drops a former leader's message which arrives after one of a later leader. The reply waits until the nodes have the messages,
//! so that the client's next one cannot overtake them.

use std::collections::{BTreeMap, VecDeque};

use crate::commands::queries::Requester;
use crate::state::operation::{Ending, Operation, Origin, Step, Task};
use crate::state::phase::{Commit, Phase};
use crate::state::transaction_keys::Messages;
use crate::{Coordinator, Effects, PeerTicket, Turn};
use ringlane_cluster::message::{MessageOrigin, NodeMessage, OperationId};
use ringlane_cluster_types::link::{LONG_BYTES, Peer, PeerBuffer};
use ringlane_ring::Point;
use ringlane_types::channel::{ChannelKind, Publication};
use ringlane_types::codec;
use ringlane_types::data::EncodedResp;
use ringlane_types::key::Key;
use ringlane_types::request::Response;
use ringlane_types::time::Instant;
use ringlane_types::transaction::{Receivers, StepMessage, TransactionOutcome, push_reply};

/// A core remembers the last leader of at least this many hash tags, those with the latest messages.
const TAGS_MAX: usize = 16 << 10;

/// One core's state of the order of messages.
#[derive(Debug, Default)]
pub(crate) struct Publishing {
    /// The committed operations whose messages are unsent, in order.
    due: VecDeque<(Point, OperationId)>,
    /// The term of each tag's last message. The second map has older tags, and is dropped when the first is full.
    terms: [BTreeMap<Point, u64>; 2],
}

impl Publishing {
    /// Gives the messages of a `task` their place, if it has any.
    #[inline]
    pub(crate) fn on_committed(&mut self, task: &mut Task) {
        if task.unsent_messages().is_some() {
            self.due.push_back((task.asked.point, task.id));
        }
    }

    fn next_at(&self, point: Point) -> Option<OperationId> {
        self.due.iter().find(|(at, _)| *at == point).map(|(_, id)| *id)
    }

    /// Records a message. False if a later leader's has come before it.
    fn admit(&mut self, MessageOrigin { point, term }: MessageOrigin) -> bool {
        let last = self.terms.iter().find_map(|terms| terms.get(&point).copied()).unwrap_or(0);
        if self.terms[0].len() == TAGS_MAX {
            self.terms[1] = std::mem::take(&mut self.terms[0]);
        }
        self.terms[0].insert(point, term.max(last));
        term >= last
    }
}

impl Task {
    #[inline]
    pub(crate) fn unsent_messages(&mut self) -> Option<&mut Messages> {
        Some(&mut self.transaction.as_mut()?.messages).filter(|it| !it.unsent.is_empty())
    }
}

impl Coordinator {
    /// Whether a message for a channel with a hash tag goes through the leader of `channel`. Without a quorum
    /// there is no order to keep, and this node publishes it like any other.
    pub fn orders_messages_of(&self, channel: Key<'_>) -> bool {
        self.mode().routes_by_group() && !self.lacks_write_quorum(self.point_of(channel))
    }

    /// Whether such a message waits, because this node has just started and may belong to groups.
    pub fn holds_messages(&self, now: Instant) -> bool {
        let started = Instant::from_millis(self.topology.boot.0);
        self.is_unsure_of_groups() && now.distance(started) < self.settings.retention.operation
    }

    /// Publishes the messages of a committed operation, if it has any, and replies when the nodes have them.
    #[inline]
    pub(crate) fn await_messages<S, O: Effects>(
        &mut self,
        operation: &mut Operation,
        turn: &mut Turn<'_, S, O>,
    ) -> Step {
        let task = &mut operation.task;
        let Some(Messages { unsent, counts, awaited, is_last_long, .. }) =
            task.transaction.as_ref().map(|it| &it.messages)
        else {
            return Step::End(Ending::Executed);
        };
        if unsent.is_empty() && counts.is_none() {
            return Step::End(Ending::Executed);
        }
        operation.phase = Phase::Committing(Commit::Messages);
        // The reply has to arrive before the client's node gives up.
        let is_late = turn.now.after(self.settings.retention.operation / 4) >= task.asked.until;
        let is_sent = unsent.is_empty();
        let is_delivered = *awaited == 0 || is_late;
        self.publishing.due.retain(|(_, id)| *id == task.id || self.operations.get(*id).is_some());
        let is_next = self.publishing.next_at(task.asked.point) == Some(task.id);
        if is_next && is_sent && (is_delivered || !is_last_long) {
            self.publishing.due.retain(|(_, id)| *id != task.id);
            self.chains.woken.extend(self.publishing.next_at(task.asked.point));
        } else if is_next && is_delivered {
            self.send_messages(task, turn);
            self.chains.woken.push_back(task.id);
        }
        if !is_sent || !is_delivered {
            return Step::Wait;
        }
        let counts = task.transaction.as_mut().and_then(|it| it.messages.counts.take());
        append_counts(&counts.expect("they are sent"), &mut task.response);
        Step::End(Ending::Executed)
    }

    /// Sends the messages up to the next long one, which those behind it would overtake on a link.
    #[cold]
    fn send_messages<S, O: Effects>(&mut self, task: &mut Task, turn: &mut Turn<'_, S, O>) {
        let own = Peer { node: self.topology.me, core: self.settings.core };
        let client_node =
            if let Origin::Node(peer, _) = task.asked.origin { peer.node } else { own.node };
        let others =
            self.topology.linked().filter_map(|(node, _)| self.topology.peer(node, task.key.get()));
        let peers = Vec::from_iter(others.chain([own]));
        let messages = &mut task.transaction.as_mut().expect("it has messages").messages;
        let origin = MessageOrigin { point: task.asked.point, term: messages.term };
        let long =
            messages.unsent.iter().position(|message| message.publication.bytes() > LONG_BYTES / 2);
        let unsent = Vec::from_iter(
            messages.unsent.drain(..long.map_or(messages.unsent.len(), |at| at + 1)),
        );
        let counts = messages.counts.get_or_insert_default();
        messages.is_last_long = long.is_some();
        for (number, StepMessage { publication, receivers }) in (1..).zip(&unsent) {
            for &to in &peers {
                let is_counted = *receivers == Receivers::All
                    || *receivers == Receivers::OfClientNode && to.node == client_node;
                let requester = Requester::Transaction {
                    operation: task.id,
                    count: is_counted.then_some(counts.len()),
                };
                let requester = (is_counted || number == unsent.len()).then_some(requester);
                messages.awaited +=
                    usize::from(self.send_message(publication, origin, to, requester, turn));
            }
            counts.extend((*receivers != Receivers::None).then_some(0));
        }
    }

    /// True if the `requester` gets a reply.
    fn send_message<S, O: Effects>(
        &mut self,
        publication: &Publication,
        origin: MessageOrigin,
        to: Peer,
        requester: Option<Requester>,
        turn: &mut Turn<'_, S, O>,
    ) -> bool {
        if to.node == self.topology.me {
            let is_admitted = self.publishing.admit(origin);
            if is_admitted {
                let ticket = requester.map(|requester| PeerTicket {
                    peer: to,
                    ticket: self.open_query(requester, to, turn.now),
                });
                turn.effects.publish(publication.clone(), ticket);
            }
            self.counters.messages_dropped += u64::from(!is_admitted);
            return is_admitted && requester.is_some();
        }
        // The operation waits for a node that replies, which bounds the messages for that.
        let replies = self.counts_subscribers(to.node, turn.now);
        let has_capacity = replies
            || !matches!(turn.effects.request_buffer(to, publication.bytes()), PeerBuffer::Full);
        self.counters.messages_dropped += u64::from(!has_capacity);
        let Some(out) = turn.effects.buffer_for(to).filter(|_| has_capacity) else { return false };
        let ticket =
            requester.filter(|_| replies).map(|requester| self.open_query(requester, to, turn.now));
        let channel = publication.channel();
        let message = publication.message();
        let is_shard = publication.kind == ChannelKind::Shard;
        NodeMessage::OrderedPublish { origin, ticket, is_shard, channel, message }.write(out);
        self.counters.messages_published += 1;
        ticket.is_some()
    }

    /// Handles the message of another leader.
    pub(crate) fn on_ordered_message(
        &mut self,
        publication: Publication,
        origin: MessageOrigin,
        ticket: Option<PeerTicket>,
        effects: &mut impl Effects,
    ) {
        if self.publishing.admit(origin) {
            return effects.publish(publication, ticket);
        }
        self.counters.messages_dropped += 1;
        ticket.into_iter().for_each(|ticket| self.report_receivers(ticket, 0, effects));
    }
}

/// Adds the reply with the `counts` to the encoded `response` of an executed transaction.
fn append_counts(counts: &[u32], response: &mut Vec<u8>) {
    let outcome = TransactionOutcome::of(&codec::decode_response(response).expect("of this core"));
    let Some(TransactionOutcome::Executed(replies)) = outcome else {
        unreachable!("it has messages")
    };
    let mut replies = replies.to_vec();
    let counts = Vec::from_iter(counts.iter().flat_map(|it| it.to_le_bytes()));
    push_reply(&mut replies, &Response::Data(EncodedResp(&counts)));
    response.clear();
    codec::append_response(
        &Response::Data(EncodedResp(&TransactionOutcome::Executed(&replies).to_data())),
        response,
    );
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_leaders_of_the_latest_tags_are_remembered() {
        let mut publishing = Publishing::default();
        let mut admit =
            |tag: usize, term| publishing.admit(MessageOrigin { point: Point(tag as u32), term });
        assert!((0..3 * TAGS_MAX).all(|tag| admit(tag, 2)));
        assert!(!admit(2 * TAGS_MAX, 1) && admit(2 * TAGS_MAX, 2));
        assert!(admit(0, 1));
    }
}
