//! Delivers the Pub/Sub messages of a transaction or script on a standalone node.
//!
//! After its last command, and before it unlocks, the transaction visits each core that may have
//! subscribers and queues its messages there. Transactions that share a key therefore publish in the
//! order in which they took effect. One that is rolled back publishes nothing.
//!
//! On each core, the messages wait for the keyspace notifications that are on their way there.

use super::{Participant, Pause, Transaction};
use crate::channels::MESSAGES_PER_REQUEST;
use ringlane_pubsub::{PubSub, slot_of};
use ringlane_types::Budget;
use ringlane_types::channel::Publication;

/// With more messages, a core is visited without a check of its subscriptions.
const CHECKED_MAX: usize = 64;

/// Knows which cores of a node may have subscribers.
pub trait Subscriptions: Send + Sync {
    /// Whether `core` may have receivers for a channel of this [slot](slot_of).
    fn may_subscribe(&self, core: u32, slot: usize) -> bool;
    /// The lists of keyspace notifications for `core`.
    fn event_lists(&self, core: u32) -> EventLists;
}

/// How many lists of keyspace notifications there have been for a core.
#[derive(Clone, Copy, Debug)]
pub struct EventLists {
    /// The lists that any core has sent, or is about to send.
    pub sent: u64,
    /// The first so many have been queued for the subscribers.
    pub announced: u64,
}

/// The notifications that precede a transaction's messages on one core.
#[derive(Clone, Copy, Debug, Default)]
enum EarlierEvents {
    #[default]
    Unknown,
    /// The core sends some of its own at the end of this turn.
    Unsent,
    /// They are in the first so many [lists](EventLists).
    InLists(u64),
}

/// The messages of a transaction.
#[derive(Debug, Default)]
pub(super) struct Publications {
    messages: Vec<Message>,
    bytes: usize,
    /// The core that gets the messages next, and how many of them it has.
    core: u32,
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

    /// Adds the message of a PUBLISH command that follows this many programs.
    pub(super) fn push_command(&mut self, programs: usize, publication: Publication) {
        self.bytes += publication.bytes();
        self.messages.push(Message { publication, programs, is_from_script: false, receivers: 0 });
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

impl Transaction {
    /// Returns the receivers of the next PUBLISH command, if the transaction has published it.
    pub(super) fn next_receivers(&mut self) -> Option<u32> {
        let Publications { messages, read, .. } = &mut self.plan.as_mut()?.publications;
        *read += 1 + messages[*read..].iter().position(|it| !it.is_from_script)?;
        Some(messages[*read - 1].receivers)
    }
}

/// Queues a message for a core's subscribers. Returns their number, and the cost in requests.
pub(super) fn deliver(pubsub: &mut PubSub, message: &Publication) -> (u32, u32) {
    let receivers = pubsub.publish(message.kind, message.channel(), message.message());
    (receivers, 1 + receivers / MESSAGES_PER_REQUEST + pubsub.pattern_requests())
}

impl Participant<'_> {
    /// Delivers a transaction's messages. Returns the core on which that continues, if any.
    pub(super) fn publish(
        &mut self,
        publications: &mut Publications,
        budget: &mut Budget,
    ) -> Result<Option<u32>, Pause> {
        let Publications { messages, core, delivered, earlier, .. } = publications;
        while !messages.is_empty() && *core < self.router.config().core_count {
            if *core == self.router.core() {
                if self.router.orders_events && self.may_subscribe(*core, messages) {
                    self.await_events(earlier)?;
                }
                while let Some(message) = messages.get_mut(*delivered) {
                    if budget.is_spent() {
                        return Err(Pause);
                    }
                    let (receivers, cost) = deliver(self.pubsub, &message.publication);
                    message.receivers += receivers;
                    budget.spend(cost);
                    *delivered += 1;
                }
            } else if self.may_subscribe(*core, messages) {
                return Ok(Some(*core));
            }
            (*core, *delivered, *earlier) = (*core + 1, 0, EarlierEvents::Unknown);
        }
        self.pubsub.counters.messages_published += messages.len() as u64;
        Ok(None)
    }

    /// Pauses until this core's subscribers have the `earlier` notifications.
    fn await_events(&self, earlier: &mut EarlierEvents) -> Result<(), Pause> {
        let Some(subscriptions) = &self.transactions.subscriptions else { return Ok(()) };
        let EventLists { sent, announced } = subscriptions.event_lists(self.router.core());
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
            |it: &Message| subscriptions.may_subscribe(core, slot_of(it.publication.channel()));
        messages.len() > CHECKED_MAX || messages.iter().any(is_wanted)
    }
}
