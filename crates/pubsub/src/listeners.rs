//! Tracks keyspace-notification subscribers, so that no events are built when there are none.

use crate::interest::{COMMAND_LISTENERS_SLOT, LISTENERS_SLOT};
use crate::{Audience, PubSub, SubscriberId};
use ringlane_types::channel::ChannelKind;

/// The prefix of Redis' keyspace notification channels.
const KEY_CHANNELS: &[u8] = b"__key";

/// Whether a channel or pattern can only match the events of expiry or eviction.
fn is_about_removals(name: &[u8]) -> bool {
    name.starts_with(b"__keyevent@") && (name.ends_with(b":expired") || name.ends_with(b":evicted"))
}

impl PubSub {
    /// Sets an additional channel that reports changed keys.
    pub fn set_change_channel(&mut self, name: Option<&str>) {
        self.change_channel = name.map(|name| name.as_bytes().into());
    }

    /// Whether any subscriber expects the keyspace notifications of all nodes.
    #[inline]
    pub fn has_cluster_listeners(&self) -> bool {
        self.cluster_listeners > 0
    }

    /// Whether this subscription may match keyspace notifications.
    pub fn hears_of_keys(&self, kind: ChannelKind, name: &[u8]) -> bool {
        match kind {
            ChannelKind::Channel => {
                name.starts_with(KEY_CHANNELS) || self.change_channel.as_deref() == Some(name)
            }
            // The pattern's literal prefix must agree with `__key` or the change channel.
            ChannelKind::Pattern => {
                let end = name.iter().position(|byte| b"*?[\\".contains(byte));
                let plain = &name[..end.unwrap_or(name.len()).min(KEY_CHANNELS.len())];
                KEY_CHANNELS.starts_with(plain)
                    || self.change_channel.as_deref().is_some_and(|own| own.starts_with(plain))
            }
            ChannelKind::Shard => false,
        }
    }

    /// Marks a subscriber as a listener if this subscription makes it one.
    pub(crate) fn record_listener(&mut self, id: SubscriberId, kind: ChannelKind, name: &[u8]) {
        let hears = self.hears_of_keys(kind, name);
        let subscriber = &mut self.subscribers[id.slot() as usize];
        if hears && !subscriber.hears_of_keys {
            subscriber.hears_of_keys = true;
            self.cluster_listeners += usize::from(!subscriber.is_per_node);
            self.table.interest.gain(LISTENERS_SLOT);
        }
        if hears && !subscriber.hears_of_commands && !is_about_removals(name) {
            subscriber.hears_of_commands = true;
            self.table.interest.gain(COMMAND_LISTENERS_SLOT);
        }
    }

    /// Unmarks a listener that leaves.
    pub(crate) fn end_listening(&mut self, id: SubscriberId) {
        let subscriber = &mut self.subscribers[id.slot() as usize];
        if std::mem::take(&mut subscriber.hears_of_keys) {
            self.cluster_listeners -= usize::from(!subscriber.is_per_node);
            self.table.interest.lose(LISTENERS_SLOT);
        }
        if std::mem::take(&mut subscriber.hears_of_commands) {
            self.table.interest.lose(COMMAND_LISTENERS_SLOT);
        }
    }

    /// Disconnects those of the `audience` that may receive keyspace notifications, because some were lost.
    /// The clients can then read the keys again. Returns their number.
    #[cold]
    pub fn end_listeners(&mut self, audience: Audience) -> usize {
        let hears = |(id, it): (usize, &crate::Subscriber)| {
            (it.hears_of_keys && !it.is_gone && audience.includes(it)).then_some(id as u32)
        };
        let listeners: Vec<u32> = self.subscribers.iter().filter_map(hears).collect();
        listeners.iter().for_each(|id| self.end(*id));
        listeners.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_subscriber_to_expiry_and_eviction_hears_of_no_commands() {
        let mut pubsub = PubSub::default();
        let id = pubsub.join(5);
        for (kind, name, begins_to_hear) in [
            (ChannelKind::Channel, "__keyevent@0__:expired", false),
            (ChannelKind::Pattern, "__keyevent@*__:evicted", false),
            (ChannelKind::Channel, "__keyspace@0__:jobs:expired", true),
        ] {
            pubsub.subscribe(id, kind, name.as_bytes()).expect("room");
            let slots = Vec::from_iter(std::iter::from_fn(|| pubsub.next_change()));
            assert_eq!(slots.contains(&(COMMAND_LISTENERS_SLOT, true)), begins_to_hear, "{name}");
        }
        pubsub.leave(id);
        let slots = Vec::from_iter(std::iter::from_fn(|| pubsub.next_change()));
        assert!(slots.contains(&(COMMAND_LISTENERS_SLOT, false)));
    }

    #[test]
    fn who_may_hear_of_keys_is_known() {
        for (kind, name, hears) in [
            (ChannelKind::Channel, "__keyspace@0__:a", true),
            (ChannelKind::Channel, "changes", true),
            (ChannelKind::Channel, "news", false),
            (ChannelKind::Channel, "*", false),
            (ChannelKind::Shard, "__keyspace@0__:a", false),
            (ChannelKind::Pattern, "*", true),
            (ChannelKind::Pattern, "__key*", true),
            (ChannelKind::Pattern, "_?", true),
            (ChannelKind::Pattern, "__keyevent@*__:expired", true),
            (ChannelKind::Pattern, "ch*", true),
            (ChannelKind::Pattern, "changes*", true),
            (ChannelKind::Pattern, "news*", false),
            (ChannelKind::Pattern, "__kez*", false),
        ] {
            let mut pubsub = PubSub::default();
            pubsub.set_change_channel(Some("changes"));
            let id = pubsub.join(5);
            pubsub.subscribe(id, kind, name.as_bytes()).expect("room");
            let slots: Vec<_> = std::iter::from_fn(|| pubsub.next_change()).collect();
            assert_eq!(slots.contains(&(LISTENERS_SLOT, true)), hears, "{name}");
            pubsub.end_listeners(Audience::All);
            assert_eq!(pubsub.next_ended().is_some(), hears, "{name}");
            pubsub.leave(id);
            let slots: Vec<_> = std::iter::from_fn(|| pubsub.next_change()).collect();
            assert_eq!(slots.contains(&(LISTENERS_SLOT, false)), hears, "{name}");
        }
    }
}
