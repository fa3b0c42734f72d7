//! Tracks keyspace-notification subscribers, so that no events are built when there are none.

use crate::interest::{
    COMMAND_LISTENERS_SLOT, LISTENERS_SLOT, database_slot, key_slot, prefix_slots,
};
use crate::{Audience, PubSub, SubscriberId};
use ringlane_types::channel::ChannelKind;
use ringlane_types::key::{Database, Databases};

/// The prefix of Redis' keyspace notification channels.
const KEY_CHANNELS: &[u8] = b"__key";

/// Whether a channel or pattern can only match the events of expiry or eviction.
fn is_about_removals(name: &[u8]) -> bool {
    name.starts_with(b"__keyevent@") && (name.ends_with(b":expired") || name.ends_with(b":evicted"))
}

/// The bytes that everything which matches a pattern begins with.
fn literal_prefix(pattern: &[u8]) -> &[u8] {
    let end = pattern.iter().position(|byte| b"*?[\\".contains(byte));
    &pattern[..end.unwrap_or(pattern.len())]
}

/// The slot of the one database, key or prefix of keys that a channel or pattern names, if it does.
fn named_slot(kind: ChannelKind, name: &[u8]) -> Option<usize> {
    let by_key = name.strip_prefix(b"__keyspace@");
    let rest = by_key.or_else(|| name.strip_prefix(b"__keyevent@"))?;
    let (digits, rest) = rest.split_at(rest.iter().position(|byte| !byte.is_ascii_digit())?);
    let database = Database::new(str::from_utf8(digits).ok()?.parse().ok()?)?;
    let key = rest.strip_prefix(b"__:")?;
    let slot = by_key.and_then(|_| match kind {
        ChannelKind::Channel => Some(key_slot(key)),
        _ => prefix_slots(literal_prefix(key)).last(),
    });
    Some(slot.unwrap_or(database_slot(database)))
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
                let plain = literal_prefix(&name[..name.len().min(KEY_CHANNELS.len())]);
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
        if !hears || is_about_removals(name) {
            return;
        }
        if subscriber.heard_slots.is_empty() {
            self.table.interest.gain(COMMAND_LISTENERS_SLOT);
        }
        let mut add = |slot: usize| {
            if let Err(place) = subscriber.heard_slots.binary_search(&(slot as u16)) {
                subscriber.heard_slots.insert(place, slot as u16);
                self.table.interest.gain(slot);
            }
        };
        // The change channel reports every key, whatever it is called.
        let is_ambiguous =
            self.change_channel.as_ref().is_some_and(|own| own.starts_with(KEY_CHANNELS));
        match named_slot(kind, name).filter(|_| !is_ambiguous) {
            Some(slot) => add(slot),
            None => Databases::ALL.iter().map(database_slot).for_each(add),
        }
    }

    /// Unmarks a listener that leaves.
    pub(crate) fn end_listening(&mut self, id: SubscriberId) {
        let subscriber = &mut self.subscribers[id.slot() as usize];
        if std::mem::take(&mut subscriber.hears_of_keys) {
            self.cluster_listeners -= usize::from(!subscriber.is_per_node);
            self.table.interest.lose(LISTENERS_SLOT);
        }
        if !subscriber.heard_slots.is_empty() {
            self.table.interest.lose(COMMAND_LISTENERS_SLOT);
        }
        subscriber.heard_slots.drain(..).for_each(|slot| self.table.interest.lose(slot.into()));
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
    use crate::Interests;
    use ringlane_types::key::Key;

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
    fn a_subscriber_may_hear_of_the_database_or_the_key_that_it_names() {
        let keys = [(0, "a"), (0, "b"), (9, "b")]
            .map(|(at, key)| Key { database: Database::new(at).unwrap(), bytes: key.as_bytes() });
        for (kind, name, expected) in [
            (ChannelKind::Channel, "__keyspace@0__:a", [true, false, false]),
            (ChannelKind::Channel, "__keyevent@0__:set", [true, true, false]),
            (ChannelKind::Channel, "__keyevent@0__:expired", [false; 3]),
            (ChannelKind::Channel, "changes", [true; 3]),
            (ChannelKind::Pattern, "__keyspace@0__:?", [true, true, false]),
            (ChannelKind::Pattern, "__keyspace@0__:a*", [true, false, false]),
            (ChannelKind::Pattern, "__keyspace@0__:a", [true, false, false]),
            (ChannelKind::Pattern, "__keyspace@0__:ab*", [false; 3]),
            (ChannelKind::Pattern, "__keyspace@0__:\\a*", [true, true, false]),
            (ChannelKind::Pattern, "__keyevent@0__:s*", [true, true, false]),
            (ChannelKind::Pattern, "__keyspace@9__:*", [false, false, true]),
            (ChannelKind::Pattern, "__keyspace@1*__:a", [true; 3]),
            (ChannelKind::Pattern, "__key*", [true; 3]),
        ] {
            let (mut pubsub, interests) = (PubSub::default(), Interests::new(2));
            let heard = |pubsub: &mut PubSub| {
                while let Some((slot, is_wanted)) = pubsub.next_change() {
                    interests.set(1, slot, is_wanted);
                }
                keys.map(|key| interests.may_hear_of(key))
            };
            pubsub.set_change_channel(Some("changes"));
            let id = pubsub.join(5);
            pubsub.subscribe(id, kind, name.as_bytes()).expect("room");
            assert_eq!(heard(&mut pubsub), expected, "{name}");
            pubsub.leave(id);
            assert_eq!(heard(&mut pubsub), [false; 3], "{name}");
        }
    }

    #[test]
    fn a_prefix_of_any_length_covers_its_keys() {
        let key = Vec::from_iter((b'a'..=b'z').cycle().take(50));
        for length in 1..=key.len() {
            let pattern = [b"__keyspace@0__:", &key[..length], b"*"].concat();
            let slot = named_slot(ChannelKind::Pattern, &pattern).expect("it names a prefix");
            assert!(prefix_slots(&key).any(|other| other == slot), "{length}");
        }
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
