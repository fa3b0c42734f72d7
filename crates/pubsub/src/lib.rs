//! One core's part of Redis Pub/Sub: the subscriptions of the core's connections, and their queued
//! messages.
//!
//! A message is encoded once, in its wire format, and shared by the queues of its subscribers. A
//! slow subscriber does not delay other clients: its queue grows up to a limit, and then the
//! subscriber is disconnected. Everything is bounded; see [`PubSubLimits`].
//!
//! Rejected alternative: copying a message into each subscriber's output immediately. Ten thousand
//! subscribers would need ten thousand times the message's length before the first byte is sent.
//!
//! This crate is internal to Ringlane and has no stable API.

#![deny(missing_docs, unreachable_pub)]

use std::collections::VecDeque;
use std::mem;
use std::num::NonZeroU32;
use std::sync::Arc;

use ringlane_types::channel::ChannelKind;
use ringlane_types::time::Instant;
use slab::Slab;

mod changed_keys;
mod frame;
mod interest;
mod listeners;
mod node_interests;
mod parted_map;
mod redirects;
mod sentinel;
mod soft_limit;
mod table;
#[cfg(test)]
mod tests;
mod tracking;

pub use changed_keys::{ChangeOrigin, ChangedKey, ChangedKeys};
pub use frame::{invalidated_key, is_invalidation};
pub use interest::{
    BEHIND_SLOT, COMMAND_LISTENERS_SLOT, INTEREST_SLOTS, LISTENERS_SLOT, PATTERNS_SLOT,
    TRACKERS_SLOT, slot_of,
};
pub use node_interests::{Interest, Interests};
pub use redirects::Redirected;
use redirects::Redirects;
pub use sentinel::SWITCH_MASTER;
pub use soft_limit::SoftLimit;
pub use table::Refused;
use table::{Names, Table};

/// Longest name of a channel, and longest pattern, in bytes.
pub const NAME_BYTES_MAX: usize = 64 << 10;
/// The overhead of a message in a queue, in bytes.
const ENTRY_BYTES: usize = size_of::<Arc<[u8]>>();
/// The capacity, in messages, that an empty queue keeps.
const ENTRIES_KEPT: usize = 16;
/// Maximum number of a closed connection's subscriptions that are removed at a time.
const REMOVED_AT_ONCE: usize = 1024;
/// Maximum number of messages that are dropped at a time from disconnected subscribers' queues.
const DROPPED_AT_ONCE: usize = 16 << 10;

/// Bounds of one core, each with what happens at the bound.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PubSubLimits {
    /// Bytes for channel names, patterns and their subscriber lists. Further subscriptions are
    /// rejected.
    pub table_bytes_max: usize,
    /// Bytes for the keys that clients cache. At the limit, other tracked keys are invalidated.
    pub tracked_bytes_max: usize,
    /// Maximum distinct patterns, of 64 bytes on average. Every message is matched against each of
    /// them. Further patterns are refused.
    pub patterns_max: usize,
    /// Maximum bytes queued for one subscriber. A subscriber that exceeds it is disconnected.
    pub subscriber_bytes_max: usize,
    /// Maximum bytes queued for all subscribers, with shared messages counted once. Beyond it, the
    /// subscribers with the largest backlogs are disconnected.
    pub waiting_bytes_max: usize,
}

impl Default for PubSubLimits {
    fn default() -> Self {
        Self {
            table_bytes_max: 16 << 20,
            tracked_bytes_max: 16 << 20,
            patterns_max: 1024,
            subscriber_bytes_max: 8 << 20,
            waiting_bytes_max: 16 << 20,
        }
    }
}

ringlane_types::counters! {
    /// What has become of messages.
    pub struct MessageCounters {
        /// Messages published by clients of this core.
        messages_published,
        /// Messages queued for subscribers, once for each.
        messages_queued,
        /// Messages of other nodes that were dropped because too many waited.
        messages_dropped,
        /// Subscriptions refused because of their name, or for lack of capacity.
        subscriptions_refused,
        /// Subscribers closed because they read too slowly.
        subscribers_ended,
    }
}

/// A connection that has subscribed to something, until it leaves.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct SubscriberId(NonZeroU32);

impl SubscriberId {
    fn of(slot: u32) -> Self {
        Self(NonZeroU32::new(slot + 1).expect("above zero"))
    }

    fn slot(self) -> u32 {
        self.0.get() - 1
    }
}

/// The subscriptions of one core's connections.
#[derive(Debug)]
pub struct PubSub {
    limits: PubSubLimits,
    /// The backlog of the [`SoftLimit`] that was last enforced.
    soft_bytes: usize,
    table: Table,
    /// The subscriptions of the Sentinel port.
    sentinel_table: Table,
    /// See [`PubSub::take_sentinel_subscription`].
    has_sentinel_subscription: bool,
    /// The keys that tracking clients have read, and the tracked prefixes.
    tracked: Table,
    /// The number of subscribers that have tracking enabled.
    trackers: usize,
    /// The number of subscribers that expect the keyspace notifications of all nodes.
    cluster_listeners: usize,
    /// Invalidations that are redirected to other connections.
    redirects: Redirects,
    /// A channel that reports changed keys, in addition to Redis' keyspace channels.
    change_channel: Option<Box<[u8]>>,
    subscribers: Slab<Subscriber>,
    /// Bytes of all waiting messages, shared ones counted once, and of their places in the queues.
    waiting_bytes: usize,
    /// Subscribers for which messages have arrived.
    due: VecDeque<u32>,
    /// Connections to close.
    ended: Vec<u32>,
    /// Subscribers that have left, but whose subscriptions are not all removed yet.
    leaving: Vec<u32>,
    /// Queues of disconnected subscribers: one message may end many, each with 100,000 entries.
    dropped: Vec<VecDeque<Arc<[u8]>>>,
    /// Statistics of messages and subscribers.
    pub counters: MessageCounters,
}

#[derive(Debug, Default)]
struct Subscriber {
    connection: u32,
    names: Names,
    /// The keys and prefixes that the subscriber tracks.
    tracked: Names,
    is_tracking: bool,
    /// Whether any subscription may match keyspace notifications.
    hears_of_keys: bool,
    /// The slots of the databases and keys whose commands it may hear of, in ascending order.
    heard_slots: Vec<u16>,
    /// Whether the subscriber expects keyspace notifications only for the slots of this node.
    is_per_node: bool,
    /// Whether the subscriber is a client of the Sentinel port.
    is_sentinel: bool,
    /// A client whose changes are not reported to this subscriber (NOLOOP); 0 for none.
    silent_for: u64,
    /// The id of the connection that receives the invalidations instead; 0 for none.
    redirect: i64,
    waiting: VecDeque<Arc<[u8]>>,
    waiting_bytes: usize,
    /// Since when the backlog has been at the [`SoftLimit`].
    behind_since: Option<Instant>,
    is_due: bool,
    /// Whether the subscriber has left or was disconnected, and so gets no more messages.
    is_gone: bool,
}

/// The subscribers that a message is meant for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Audience {
    /// Every subscriber.
    All,
    /// The subscribers that are not [per node](PubSub::set_per_node).
    ExceptPerNode,
    /// Those that are.
    PerNode,
}

impl Audience {
    fn includes(self, subscriber: &Subscriber) -> bool {
        self == Self::All || subscriber.is_per_node == (self == Self::PerNode)
    }
}

/// The bytes that are freed when a message leaves a queue.
fn bytes_freed(frame: &Arc<[u8]>) -> usize {
    ENTRY_BYTES + if Arc::strong_count(frame) == 1 { frame.len() } else { 0 }
}

impl Default for PubSub {
    fn default() -> Self {
        Self::new(PubSubLimits::default())
    }
}

impl PubSub {
    /// Changes the bytes that may be queued for one subscriber.
    pub fn set_subscriber_limit(&mut self, bytes: usize) {
        self.limits.subscriber_bytes_max = bytes;
    }

    /// An empty table with these limits.
    pub fn new(limits: PubSubLimits) -> Self {
        Self {
            limits,
            soft_bytes: usize::MAX,
            table: Table::default(),
            sentinel_table: Table::private(),
            has_sentinel_subscription: false,
            tracked: Table::private(),
            trackers: 0,
            cluster_listeners: 0,
            redirects: Redirects::default(),
            change_channel: None,
            subscribers: Slab::new(),
            waiting_bytes: 0,
            due: VecDeque::new(),
            ended: Vec::new(),
            leaving: Vec::new(),
            dropped: Vec::new(),
            counters: MessageCounters::default(),
        }
    }

    /// Makes a connection a subscriber, until [`PubSub::leave`] is called.
    pub fn join(&mut self, connection: u32) -> SubscriberId {
        let subscriber = Subscriber { connection, ..Subscriber::default() };
        SubscriberId::of(self.subscribers.insert(subscriber) as u32)
    }

    /// Subscribes to a name. Does nothing if the subscription exists.
    pub fn subscribe(
        &mut self,
        id: SubscriberId,
        kind: ChannelKind,
        name: &[u8],
    ) -> Result<(), Refused> {
        let Subscriber { names, is_sentinel, .. } = &mut self.subscribers[id.slot() as usize];
        let table = if *is_sentinel { &mut self.sentinel_table } else { &mut self.table };
        let added = table.add((id.slot(), names), (kind, name), &self.limits);
        self.counters.subscriptions_refused += u64::from(added.is_err());
        self.has_sentinel_subscription |=
            *is_sentinel || kind == ChannelKind::Pattern || name == SWITCH_MASTER.as_bytes();
        if added.is_ok() && !*is_sentinel {
            self.record_listener(id, kind, name);
        }
        added
    }

    /// Ends a subscription. Harmless if there is none.
    pub fn unsubscribe(&mut self, id: SubscriberId, kind: ChannelKind, name: &[u8]) {
        let Subscriber { names, is_sentinel, .. } = &mut self.subscribers[id.slot() as usize];
        let table = if *is_sentinel { &mut self.sentinel_table } else { &mut self.table };
        table.remove((id.slot(), names), kind, name);
    }

    /// The number of the subscriber's subscriptions of this kind.
    pub fn count(&self, id: SubscriberId, kind: ChannelKind) -> usize {
        self.subscribers[id.slot() as usize].names.of(kind).len()
    }

    /// Returns any one name of this kind to which the subscriber has subscribed.
    pub fn any_name(&self, id: SubscriberId, kind: ChannelKind) -> Option<Arc<[u8]>> {
        let Subscriber { names, is_sentinel, .. } = &self.subscribers[id.slot() as usize];
        let table = if *is_sentinel { &self.sentinel_table } else { &self.table };
        Some(table.name(*names.of(kind).last()?).clone())
    }

    /// Removes a subscriber. Its id is reused later.
    pub fn leave(&mut self, id: SubscriberId) {
        self.end_tracking(id);
        self.end_listening(id);
        self.drop_waiting(id.slot());
        self.leaving.push(id.slot());
        self.maintain();
    }

    /// Removes a batch of the subscriptions and messages of subscribers that have left. Returns
    /// true if more remain.
    pub fn maintain(&mut self) -> bool {
        self.drop_messages();
        let mut left = REMOVED_AT_ONCE;
        while let Some(&id) = self.leaving.last() {
            let Subscriber { names, tracked, is_sentinel, .. } = &mut self.subscribers[id as usize];
            let table = if *is_sentinel { &mut self.sentinel_table } else { &mut self.table };
            for (table, names) in [(table, names), (&mut self.tracked, tracked)] {
                while let Some(channel) = names.last() {
                    if left == 0 {
                        return true;
                    }
                    left -= 1;
                    table.remove_at((id, &mut *names), channel);
                }
            }
            self.leaving.pop();
            // A stale entry would be attributed to the next subscriber with this id.
            if self.subscribers[id as usize].is_due {
                self.due.retain(|due| *due != id);
            }
            self.subscribers.remove(id as usize);
        }
        !self.dropped.is_empty()
    }

    /// The cost of matching a published message against all patterns, in requests.
    #[inline]
    pub fn pattern_requests(&self) -> u32 {
        self.table.pattern_requests()
    }

    /// Whether enough memory was freed since this was last true to be worth returning to the
    /// operating system.
    pub fn should_trim(&mut self) -> bool {
        self.table.should_trim()
    }

    /// Queues a message for all subscribers of its channel and of patterns that match it. Returns their
    /// number.
    pub fn publish(&mut self, kind: ChannelKind, channel: &[u8], message: &[u8]) -> u32 {
        self.publish_to(Audience::All, kind, channel, message)
    }

    /// Marks a subscriber as a client of Redis' cluster mode, which subscribes at every node.
    pub fn set_per_node(&mut self, id: SubscriberId, is_per_node: bool) {
        let subscriber = &mut self.subscribers[id.slot() as usize];
        if !subscriber.hears_of_keys {
            subscriber.is_per_node = is_per_node;
        }
    }

    /// Like [`PubSub::publish`], for some of the subscribers.
    pub fn publish_to(
        &mut self,
        audience: Audience,
        kind: ChannelKind,
        channel: &[u8],
        message: &[u8],
    ) -> u32 {
        assert_ne!(kind, ChannelKind::Pattern, "nobody publishes to a pattern");
        if channel.len() > NAME_BYTES_MAX {
            return 0;
        }
        let mut receivers = 0;
        if let Some(found) = self.table.find(kind, channel) {
            receivers +=
                self.queue_for_all(audience, found, &frame::message(kind, channel, message));
        }
        if kind == ChannelKind::Channel {
            for at in 0..self.table.patterns().len() {
                let (id, pattern) = &self.table.patterns()[at];
                if pattern.matches(channel) {
                    let frame = frame::matched(self.table.name(*id), channel, message);
                    receivers += self.queue_for_all(audience, *id, &frame);
                }
            }
        }
        self.bound_waiting();
        receivers
    }

    /// Disconnects subscribers if the total backlog exceeds its limit. Publishing calls this method
    /// itself; for notifications about keys it runs once per turn.
    pub fn bound_waiting(&mut self) {
        if self.waiting_bytes > self.limits.waiting_bytes_max {
            self.drop_messages();
            // No subscriber is disconnected while the backlog includes messages for subscribers
            // that are gone.
            if self.dropped.is_empty() {
                self.end_the_slowest();
            }
        }
    }

    /// Queues a message for the subscribers of a channel or pattern. Returns their number.
    fn queue_for_all(&mut self, audience: Audience, channel: u32, frame: &Arc<[u8]>) -> u32 {
        if audience != Audience::All {
            let mut subscribers = self.table.subscribers(channel).to_vec();
            subscribers.retain(|id| audience.includes(&self.subscribers[*id as usize]));
            return self.queue(&subscribers, frame);
        }
        let subscribers = mem::take(self.table.subscribers_mut(channel));
        let receivers = self.queue(&subscribers, frame);
        *self.table.subscribers_mut(channel) = subscribers;
        receivers
    }

    fn queue(&mut self, subscribers: &[u32], frame: &Arc<[u8]>) -> u32 {
        let (bytes, mut receivers) = (frame.len() + ENTRY_BYTES, 0);
        let mut behind = Vec::new();
        for &id in subscribers {
            let subscriber = &mut self.subscribers[id as usize];
            if subscriber.is_gone {
                continue;
            }
            receivers += 1;
            let held = subscriber.waiting_bytes;
            if held > 0 && held + bytes > self.limits.subscriber_bytes_max {
                behind.push(id);
                continue;
            }
            subscriber.waiting.push_back(frame.clone());
            subscriber.waiting_bytes += bytes;
            if !subscriber.is_due {
                subscriber.is_due = true;
                self.due.push_back(id);
            }
        }
        let queued = receivers as usize - behind.len();
        self.counters.messages_queued += queued as u64;
        self.waiting_bytes += queued * ENTRY_BYTES + if queued > 0 { frame.len() } else { 0 };
        behind.into_iter().for_each(|id| self.end(id));
        receivers
    }

    /// Disconnects a subscriber that has fallen too far behind.
    #[cold]
    fn end(&mut self, id: u32) {
        self.drop_waiting(id);
        self.ended.push(self.subscribers[id as usize].connection);
        self.counters.subscribers_ended += 1;
    }

    fn drop_waiting(&mut self, id: u32) {
        let subscriber = &mut self.subscribers[id as usize];
        subscriber.is_gone = true;
        subscriber.waiting_bytes = 0;
        let waiting = mem::take(&mut subscriber.waiting);
        if !waiting.is_empty() {
            self.dropped.push(waiting);
        }
    }

    /// Drops a batch of the messages of disconnected subscribers.
    fn drop_messages(&mut self) {
        let mut left = DROPPED_AT_ONCE;
        while let Some(queue) = self.dropped.last_mut() {
            let count = queue.len().min(left);
            self.waiting_bytes -=
                queue.drain(..count).map(|frame| bytes_freed(&frame)).sum::<usize>();
            left -= count;
            if !queue.is_empty() {
                return;
            }
            self.dropped.pop();
        }
    }

    /// Disconnects the subscribers with the largest backlogs, until enough is free or about to be.
    #[cold]
    fn end_the_slowest(&mut self) {
        while self.waiting_bytes > self.limits.waiting_bytes_max && self.dropped.is_empty() {
            let most = self.subscribers.iter().map(|(_, other)| other.waiting_bytes).max();
            let Some(most) = most.filter(|most| *most > 0) else { break };
            let slow = |(id, other): (usize, &Subscriber)| {
                (other.waiting_bytes > most / 2).then_some(id as u32)
            };
            let slowest: Vec<u32> = self.subscribers.iter().filter_map(slow).collect();
            slowest.into_iter().for_each(|id| self.end(id));
            self.drop_messages();
        }
    }

    /// Returns a connection for which messages have arrived since it was last returned.
    #[inline]
    pub fn next_due(&mut self) -> Option<u32> {
        loop {
            let id = self.due.pop_front()?;
            let subscriber = &mut self.subscribers[id as usize];
            subscriber.is_due = false;
            // The connection number of a subscriber that has left may have been reused.
            if !subscriber.is_gone {
                return Some(subscriber.connection);
            }
        }
    }

    /// Whether no work is pending.
    #[inline]
    pub fn is_idle(&self) -> bool {
        self.due.is_empty()
            && self.ended.is_empty()
            && !self.has_sentinel_subscription
            && self.redirects.is_empty()
            && self.leaving.is_empty()
            && self.dropped.is_empty()
            && self.table.interest.is_settled()
    }

    /// Whether [`PubSub::next_due`] or [`PubSub::next_redirected`] may return something.
    #[inline]
    pub fn has_due(&self) -> bool {
        !self.due.is_empty() || !self.redirects.is_empty()
    }

    /// A connection that has to be closed because it reads too slowly.
    #[inline]
    pub fn next_ended(&mut self) -> Option<u32> {
        self.ended.pop()
    }

    /// Whether messages are queued for the subscriber.
    #[inline]
    pub fn has_messages(&self, id: SubscriberId) -> bool {
        !self.subscribers[id.slot() as usize].waiting.is_empty()
    }

    /// Returns the next message for a subscriber, encoded as RESP3. RESP2 differs in the first
    /// byte, which is `*` there.
    pub fn next_message(&mut self, id: SubscriberId) -> Option<Arc<[u8]>> {
        let subscriber = &mut self.subscribers[id.slot() as usize];
        let frame = subscriber.waiting.pop_front()?;
        subscriber.waiting_bytes -= frame.len() + ENTRY_BYTES;
        if subscriber.waiting_bytes < self.soft_bytes {
            subscriber.behind_since = None;
        }
        if subscriber.waiting.is_empty() {
            subscriber.waiting.shrink_to(ENTRIES_KEPT);
        }
        self.waiting_bytes -= bytes_freed(&frame);
        Some(frame)
    }

    /// The next change of what this core is interested in: a slot, and whether a channel of that slot
    /// has subscribers now. See [`slot_of`].
    #[inline]
    pub fn next_change(&mut self) -> Option<(usize, bool)> {
        self.table.interest.next_change()
    }

    /// Calls `visit` with a batch of the names of a kind, each with its number of subscribers.
    /// `from` is a cursor that starts at 0. Returns the next cursor.
    pub fn some_names(
        &self,
        kind: ChannelKind,
        from: usize,
        visit: impl FnMut(&[u8], usize),
    ) -> Option<usize> {
        self.table.some_names(kind, from, visit)
    }

    /// The number of subscribers that [`PubSub::publish`] would reach.
    pub fn receiver_count(&self, kind: ChannelKind, channel: &[u8]) -> usize {
        let patterns = self.table.patterns().iter().filter(|_| kind == ChannelKind::Channel);
        let matching = patterns.filter(|(_, pattern)| pattern.matches(channel));
        let count =
            |(id, _): &(_, _)| self.subscriber_count(ChannelKind::Pattern, self.table.name(*id));
        self.subscriber_count(kind, channel) + matching.map(count).sum::<usize>()
    }

    /// The number of names of a kind that have subscribers.
    pub fn name_count(&self, kind: ChannelKind) -> usize {
        self.table.count(kind)
    }

    /// The number of subscribers to a name.
    pub fn subscriber_count(&self, kind: ChannelKind, name: &[u8]) -> usize {
        self.table.find(kind, name).map_or(0, |found| self.table.subscribers(found).len())
    }

    /// Bytes of the table, and of the messages that wait.
    pub fn bytes_held(&self) -> (usize, usize) {
        (self.table.bytes() + self.sentinel_table.bytes(), self.waiting_bytes)
    }

    /// Number of connections that have subscribed to something.
    pub fn subscribers(&self) -> usize {
        self.subscribers.iter().filter(|(_, it)| it.names.last().is_some()).count()
    }
}
