//! Formats and publishes Redis' keyspace notifications, and the JSON message that describes each
//! key change on the channel that `--change-channel` names.

use ringlane_metrics::stats::slot_map::SlotMap;
use ringlane_ring::slot_of;
use std::fmt::Write;
use std::sync::Arc;

use base64ct::{Base64, Encoding};

use crate::node::SharedNode;
use ringlane_config::notifications::Notifications;
use ringlane_coordinator::Coordinator;
use ringlane_pubsub::{Audience, ChangeOrigin, PubSub};
use ringlane_types::channel::ChannelKind;
use ringlane_types::key::{Database, Key};
use ringlane_types::key_event::{KeyChange, KeyEvent, KeyspaceEvents};
use ringlane_types::time::Instant;

/// The parameters for building keyspace notifications.
pub(super) struct Announcer<'s> {
    settings: &'s Notifications,
    events: KeyspaceEvents,
    millis: u64,
    /// The slots of the nodes, in a cluster that accepts Redis Cluster clients.
    slots: Option<Arc<SlotMap>>,
}

impl<'s> Announcer<'s> {
    pub(super) fn new(node: &'s SharedNode, now: Instant) -> Self {
        Self {
            settings: &node.config.notifications,
            events: node.keyspace_events(),
            millis: now.as_millis(),
            slots: node.reports_events().then(|| node.slot_map()).flatten(),
        }
    }

    /// Who hears of a change of `key`. A Redis Cluster client subscribes at all nodes, and gets from each the changes
    /// of its own slots. Any other client gets each change from its source.
    pub(super) fn audience(
        &self,
        key: Key<'_>,
        origin: ChangeOrigin,
        coordinator: Option<&Coordinator>,
    ) -> Option<Audience> {
        let is_own = self.slots.as_ref().is_none_or(|slots| match coordinator {
            // The slot's owner sees no changes while it copies the group.
            Some(coordinator) if coordinator.mode().routes_by_group() => coordinator.leads(key),
            _ => slots.is_own(slot_of(key.bytes)),
        });
        let is_heard_elsewhere = origin == ChangeOrigin::Replicated
            && !coordinator.is_some_and(Coordinator::lacks_event_sources);
        match (is_own && origin != ChangeOrigin::Remote, is_heard_elsewhere) {
            (true, false) => Some(Audience::All),
            (true, true) => Some(Audience::PerNode),
            (false, false) => Some(Audience::ExceptPerNode),
            (false, true) => None,
        }
    }

    /// Publishes a change to this core's subscribers. Returns the cost in requests.
    pub(super) fn announce(
        &self,
        key: Key<'_>,
        change: KeyChange,
        audience: Audience,
        pubsub: &mut PubSub,
    ) -> u32 {
        let mut reported = 0;
        let mut publish = |channel: &[u8], message: &[u8]| {
            let receivers = pubsub.publish_to(audience, ChannelKind::Channel, channel, message);
            reported += 1 + receivers + pubsub.pattern_requests();
        };
        let database = key.database.number();
        // Another event follows that of a new key alone.
        if let Some(channel) = &self.settings.change_channel
            && change.event != KeyEvent::New
        {
            let message = in_json(Some(&key), action(change), key.database, self.millis);
            publish(channel.as_bytes(), message.as_bytes());
        }
        for event in change.events().filter(|event| self.events.contain(*event)) {
            if self.events.are_by_key() {
                let mut channel = format!("__keyspace@{database}__:").into_bytes();
                channel.extend_from_slice(&key);
                publish(&channel, event.name().as_bytes());
            }
            if self.events.are_by_event() {
                let channel = format!("__keyevent@{database}__:{}", event.name());
                publish(channel.as_bytes(), &key);
            }
        }
        reported
    }
}

/// The action name of a change on the change channel.
fn action(change: KeyChange) -> &'static str {
    match change.event {
        _ if change.is_emptied => "delete",
        KeyEvent::Deleted | KeyEvent::RenameFrom | KeyEvent::MoveFrom => "delete",
        KeyEvent::Expire | KeyEvent::Persist => "touch",
        KeyEvent::Expired => "expire",
        KeyEvent::Evicted => "evict",
        _ => "set",
    }
}

/// Formats a change of a key, or of a whole database, as JSON. In a key that is not UTF-8, invalid
/// bytes become U+FFFD, and `key_base64` has the exact key.
pub(super) fn in_json(key: Option<&[u8]>, action: &str, database: Database, millis: u64) -> String {
    let mut text = String::from("{\"key\":");
    match key {
        None => text += "null",
        Some(key) => {
            text.push('"');
            for letter in String::from_utf8_lossy(key).chars() {
                match letter {
                    '"' | '\\' => text.extend(['\\', letter]),
                    _ if letter.is_control() => {
                        let _ = write!(text, "\\u{:04x}", u32::from(letter));
                    }
                    _ => text.push(letter),
                }
            }
            text.push('"');
            if str::from_utf8(key).is_err() {
                let _ = write!(text, ",\"key_base64\":\"{}\"", Base64::encode_string(key));
            }
        }
    }
    let database = database.number();
    let _ =
        write!(text, ",\"action\":\"{action}\",\"database\":{database},\"timestamp\":{millis}}}");
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_of_any_bytes_are_valid_json() {
        let json = |key| in_json(key, "set", Database::FIRST, 7);
        let rest = ",\"action\":\"set\",\"database\":0,\"timestamp\":7}";
        assert_eq!(json(Some(b"a\"b\\c\n")), format!("{{\"key\":\"a\\\"b\\\\c\\u000a\"{rest}"));
        assert_eq!(
            json(Some(b"\xff")),
            format!("{{\"key\":\"\u{fffd}\",\"key_base64\":\"/w==\"{rest}")
        );
        assert_eq!(json(None), format!("{{\"key\":null{rest}"));
    }
}
