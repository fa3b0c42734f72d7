//! Delivers the Pub/Sub messages of a transaction or script on a standalone node.
//!
//! After its last command, and before it unlocks, the transaction visits each core that may have
//! subscribers and queues its messages there. One that is rolled back publishes nothing.
//!
//! On each core, the messages wait for the [earlier messages](crate::message_order) and keyspace
//! notifications that are on their way there.

use super::{Participant, Pause, Planner, Transaction};
use crate::channels::MESSAGES_PER_REQUEST;
use crate::message_order::{MESSAGES_KEY, Place, Publisher};
use ringlane_pubsub::{PubSub, slot_of};
use ringlane_types::Budget;
use ringlane_types::channel::{ChannelKind, Publication};

/// With more messages, a core is visited without a check of its subscriptions.
const CHECKED_MAX: usize = 64;

/// The notifications that precede a transaction's messages on one core.
#[derive(Clone, Copy, Debug, Default)]
enum EarlierEvents {
    #[default]
    Unknown,
    /// The core sends some of its own at the end of this turn.
    Unsent,
    /// They are in the first so many lists that the cores have sent to it.
    InLists(u64),
}

/// The messages of a transaction.
#[derive(Debug, Default)]
pub(super) struct Publications {
    messages: Vec<Message>,
    bytes: usize,
    /// Counts the transaction as a publisher, unless it is just one PUBLISH command.
    pub(super) publisher: Option<Publisher>,
    /// Whether the transaction locks [`MESSAGES_KEY`] for its PUBLISH commands.
    has_lock: bool,
    /// Once the delivery has begun, the cores that have yet to get the messages, the next one last.
    places: Option<Vec<Place>>,
    /// The number of messages that the next core has.
    delivered: usize,
    earlier: EarlierEvents,
    /// The index from which the replies of PUBLISH commands have not been written.
    read: usize,
}

#[derive(Debug)]
struct Message {
    publication: Publication,
    /// The programs that precede the message, or that publish it.
    programs: usize,
    /// A script has counted the receivers of its own messages.
    is_from_script: bool,
    receivers: u32,
}

impl Publications {
    pub(super) fn bytes(&self) -> usize {
        self.bytes + size_of_val(&self.messages[..])
    }

    /// Adds the messages of the script that is program `number`.
    pub(super) fn insert_script(&mut self, number: usize, publications: Vec<Publication>) {
        self.bytes += publications.iter().map(Publication::bytes).sum::<usize>();
        let place = self.messages.partition_point(|it| it.programs <= number);
        let message = |publication| Message {
            publication,
            programs: number,
            is_from_script: true,
            receivers: 0,
        };
        self.messages.splice(place..place, publications.into_iter().map(message));
    }
}

impl Planner<'_> {
    /// Adds a PUBLISH command. Unless that `is_alone`, the transaction counts as a publisher.
    pub(super) fn plan_publication(
        &self,
        transaction: &mut Transaction,
        publication: Publication,
        is_alone: bool,
    ) {
        if transaction.plan.is_none() {
            transaction.begin_shared_stage();
        }
        let (order, plan) = (&self.router.message_order, transaction.plan.as_mut().expect("set"));
        let (programs, publications) = (plan.programs.count(), &mut plan.publications);
        publications.bytes += publication.bytes();
        let message = Message { publication, programs, is_from_script: false, receivers: 0 };
        publications.messages.push(message);
        if order.is_active() && !std::mem::replace(&mut publications.has_lock, true) {
            publications.publisher = if is_alone { None } else { order.add_publisher() };
            let databases = plan.databases;
            self.claim(transaction, MESSAGES_KEY, &databases);
        } else if transaction.parts.is_empty() {
            transaction.part(self.router.core());
        }
    }
}

impl Transaction {
    /// Makes a planned transaction count as a `publisher`, or with `None` no longer.
    pub(super) fn set_publisher(&mut self, publisher: Option<Publisher>) {
        if let Some(plan) = &mut self.plan {
            plan.publications.publisher = publisher;
        }
    }

    /// Returns the receivers of the next PUBLISH command, if the transaction has published it.
    pub(super) fn next_receivers(&mut self) -> Option<u32> {
        if let Some(messages) = &mut self.messages {
            return messages.next_receivers();
        }
        let Publications { messages, read, .. } = &mut self.plan.as_mut()?.publications;
        *read += 1 + messages[*read..].iter().position(|it| !it.is_from_script)?;
        Some(messages[*read - 1].receivers)
    }
}

/// Queues a message for a core's subscribers. Returns their number, and the cost in requests.
pub(super) fn deliver(
    pubsub: &mut PubSub,
    kind: ChannelKind,
    channel: &[u8],
    message: &[u8],
) -> (u32, u32) {
    let receivers = pubsub.publish(kind, channel, message);
    (receivers, 1 + receivers / MESSAGES_PER_REQUEST + pubsub.pattern_requests())
}

impl Participant<'_> {
    /// Delivers a transaction's messages. Returns the core on which that continues, if any.
    pub(super) fn publish(
        &mut self,
        publications: &mut Publications,
        budget: &mut Budget,
    ) -> Result<Option<u32>, Pause> {
        let Publications { messages, places, delivered, earlier, .. } = publications;
        if messages.is_empty() {
            return Ok(None);
        }
        let (order, here) = (&self.router.message_order, self.router.core());
        let is_wanted = |core: &u32| *core == here || self.may_subscribe(*core, messages);
        let cores = (0..self.router.config().core_count).rev().filter(is_wanted);
        let places = places.get_or_insert_with(|| order.take_places(cores));
        while let Some(&place) = places.last() {
            if place.core != here {
                return Ok(Some(place.core));
            }
            if self.router.orders_events && self.may_subscribe(here, messages) {
                self.await_events(earlier)?;
            }
            order.is_next(place).then_some(()).ok_or(Pause)?;
            while let Some(message) = messages.get_mut(*delivered) {
                if budget.is_spent() {
                    return Err(Pause);
                }
                let sent = &message.publication;
                let (receivers, cost) =
                    deliver(self.pubsub, sent.kind, sent.channel(), sent.message());
                message.receivers += receivers;
                budget.spend(cost);
                *delivered += 1;
            }
            order.record_queued();
            places.pop();
            (*delivered, *earlier) = (0, EarlierEvents::Unknown);
        }
        self.pubsub.counters.messages_published += messages.len() as u64;
        Ok(None)
    }

    /// Pauses until this core's subscribers have the `earlier` notifications.
    fn await_events(&self, earlier: &mut EarlierEvents) -> Result<(), Pause> {
        let Some(subscriptions) = &self.transactions.subscriptions else { return Ok(()) };
        let sent = subscriptions.lists_sent(self.router.core());
        let announced = subscriptions.lists_announced(self.router.core());
        *earlier = match *earlier {
            EarlierEvents::Unknown if self.storage.shard.changes_recorded() > 0 => {
                EarlierEvents::Unsent
            }
            EarlierEvents::Unknown | EarlierEvents::Unsent => EarlierEvents::InLists(sent),
            known => known,
        };
        match *earlier {
            EarlierEvents::InLists(count) if count <= announced => Ok(()),
            _ => Err(Pause),
        }
    }

    fn may_subscribe(&self, core: u32, messages: &[Message]) -> bool {
        let Some(subscriptions) = &self.transactions.subscriptions else { return true };
        let is_wanted =
            |it: &Message| subscriptions.of(core).wants(slot_of(it.publication.channel()));
        messages.len() > CHECKED_MAX || messages.iter().any(is_wanted)
    }
}
