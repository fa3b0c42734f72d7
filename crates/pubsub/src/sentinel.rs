//! Subscribers to Redis Sentinel's events.
//!
//! The subscriptions of a Sentinel port are in a table of their own. No message of an application
//! reaches them, and a pattern such as `*` there adds no work to `PUBLISH` or to writes.

use crate::{PubSub, SubscriberId, frame};
use ringlane_types::channel::ChannelKind;

/// The one event that subscribers on other ports receive too.
pub const SWITCH_MASTER: &str = "+switch-master";

impl PubSub {
    /// Like [`PubSub::join`], for a client of the Sentinel port.
    pub fn join_sentinel(&mut self, connection: u32) -> SubscriberId {
        let id = self.join(connection);
        self.subscribers[id.slot() as usize].is_sentinel = true;
        id
    }

    /// Queues an event of Sentinel for its subscribers.
    pub fn publish_sentinel_event(&mut self, channel: &str, message: &str) {
        let (channel, message) = (channel.as_bytes(), message.as_bytes());
        let table = &self.sentinel_table;
        let exact = table.find(ChannelKind::Channel, channel);
        let exact = exact.map(|id| (id, frame::message(ChannelKind::Channel, channel, message)));
        let matching = table.patterns().iter().filter(|(_, pattern)| pattern.matches(channel));
        let matching =
            matching.map(|(id, _)| (*id, frame::matched(table.name(*id), channel, message)));
        for (id, frame) in Vec::from_iter(exact.into_iter().chain(matching)) {
            let subscribers = self.sentinel_table.subscribers(id).to_vec();
            self.queue(&subscribers, &frame);
        }
        if channel == SWITCH_MASTER.as_bytes() {
            self.publish(ChannelKind::Channel, channel, message);
        }
        self.bound_waiting();
    }

    /// Whether any subscriber may receive an event of Sentinel.
    pub fn wants_sentinel_events(&self) -> bool {
        ChannelKind::ALL.iter().any(|kind| self.sentinel_table.count(*kind) > 0)
            || self.receiver_count(ChannelKind::Channel, SWITCH_MASTER.as_bytes()) > 0
    }

    /// Whether a subscription that may match an event of Sentinel has begun since the last call.
    #[inline]
    pub fn take_sentinel_subscription(&mut self) -> bool {
        std::mem::take(&mut self.has_sentinel_subscription)
    }
}
