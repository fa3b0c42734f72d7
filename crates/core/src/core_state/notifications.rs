//! Delivers key changes to clients: invalidations for CLIENT TRACKING, and keyspace notifications.
//!
//! Each core records the changes in its shard and sends them to the cores that have interested
//! clients. Extra invalidations are harmless, so a core that cannot keep up invalidates all keys.
//! Subscribers must receive every change, so the requests of all clients wait for the delivery, as
//! they do while Redis writes its notifications. If notifications are lost all the same, their
//! subscribers are disconnected.

use std::fmt::Write;

use log::Level;

use base64ct::{Base64, Encoding};

use super::CoreState;
use crate::core_message::CoreMessage;
use crate::links::LinkTable;
use crate::mesh::Mesh;
use ringlane_cluster::coordinator::Coordinator;
use ringlane_config::notifications::Notifications;
use ringlane_pubsub::{BEHIND_SLOT, ChangedKey, ChangedKeys, PubSub};
use ringlane_shard::ShardChange;
use ringlane_types::channel::ChannelKind;
use ringlane_types::key::{Database, Databases, Key};
use ringlane_types::key_event::{KeyChange, KeyEvent, KeyspaceEvents};
use ringlane_types::log_limiter::LogKind;

/// Lists of changed keys that may wait for their turn, per core. With more, all keys are taken to have changed.
const LISTS_MAX: usize = 32;
/// Number of queued lists at which client requests are held back, if there are subscribers.
const LISTS_BEHIND: usize = 4;

impl CoreState {
    /// Tracks the shard's changes while any core has an interested client. Runs before requests are
    /// read, because their clients may already know of a listener.
    #[inline]
    pub(crate) fn track_changes(&mut self, mesh: &Mesh) {
        let events = self.node.reports_events();
        self.engine.reports_events = events;
        let is_wanted = self.engine.pubsub.trackers() > 0
            || mesh.want_changes(events)
            || self.engine.coordinator().is_some_and(Coordinator::has_trackers);
        if is_wanted != self.engine.shard.is_followed() {
            self.engine.shard.track_changes(is_wanted);
        }
        self.is_held_back = is_wanted && events && mesh.is_behind();
        if self.is_held_back {
            self.turn_left = i32::MIN / 2;
        }
    }

    /// Whether requests are held back until keyspace notifications are delivered.
    #[inline]
    pub(crate) fn is_held_back(&self) -> bool {
        self.is_held_back
    }

    /// Sends this shard's changes to the interested clients of all cores.
    #[inline]
    pub(crate) fn notify_changes(&mut self, mesh: &mut Mesh, links: Option<&mut LinkTable>) {
        if self.engine.shard.is_followed() {
            self.spread_changes(mesh, links);
        }
    }

    /// Requests invalidations from other nodes, and forwards them to all cores that have tracking
    /// clients.
    #[inline]
    pub(crate) fn track_other_nodes(&mut self, mesh: &mut Mesh, links: &mut LinkTable) {
        self.engine.ask_for_changes(self.now, links);
        let Some(invalidated) = self.engine.take_invalidated() else { return };
        let (here, tracks) = (self.engine.config().core, self.engine.pubsub.trackers() > 0);
        for core in 0..self.core_count() {
            if !(core == here && tracks || mesh.wants_changes(core, false)) {
                continue;
            }
            if invalidated.are_all {
                mesh.send(core, CoreMessage::Flushed(Databases::NONE));
            }
            for key in &invalidated.keys {
                mesh.notify_change(core, &ChangedKey { key: key.get(), author: 0, change: None });
            }
        }
    }

    #[cold]
    fn spread_changes(&mut self, mesh: &mut Mesh, links: Option<&mut LinkTable>) {
        let is_clustered = links.is_some();
        let (here, events) = (self.engine.config().core, self.engine.reports_events);
        let cores: Vec<u32> = (0..self.core_count())
            .filter(|core| *core == here || mesh.wants_changes(*core, events))
            .collect();
        let databases = *self.engine.databases();
        let mut flushed = Databases::NONE;
        self.engine.take_changes(self.now, links, |shown| match shown {
            ShardChange::Record { key, author, change, .. } => {
                let key = Key { database: databases.shown(key.database), ..key };
                let changed = ChangedKey { key, author, change };
                cores.iter().for_each(|core| mesh.notify_change(*core, &changed));
            }
            ShardChange::Unknown => cores.iter().for_each(|core| mesh.notify_all_changed(*core)),
            ShardChange::Flush { databases: gone, .. } => {
                flushed = gone.iter().map(|it| databases.shown(it)).fold(flushed, Databases::with);
            }
        });
        // The first core is flushed last. Until then clients can read old values there, whatever
        // invalidations their own cores have sent. In a cluster, cores are flushed in any order.
        if flushed != Databases::NONE && (here == 0 || is_clustered) {
            cores.iter().for_each(|core| mesh.send(*core, CoreMessage::Flushed(flushed)));
        }
    }

    /// Invalidates all keys for tracking clients, and notifies subscribers of the flushed
    /// databases.
    pub(super) fn notify_flush(&mut self, flushed: Databases) {
        let pubsub = &mut self.engine.pubsub;
        pubsub.invalidate_all();
        let Some(channel) = &self.node.config.notifications.change_channel else { return };
        for database in flushed.iter() {
            let message = in_json(None, "flush", database, self.now.as_millis());
            pubsub.publish(ChannelKind::Channel, channel.as_bytes(), message.as_bytes());
        }
    }

    /// Queues changed keys for delivery to clients.
    pub(super) fn take_changed_keys(&mut self, mut keys: ChangedKeys) {
        if self.changes.len() >= LISTS_MAX * self.core_count() as usize {
            self.changes.clear();
            keys.push_all();
        }
        self.changes.push_back(keys);
    }

    /// Notifies clients of changed keys, for about the time of `budget` requests.
    pub(super) fn notify_keys(&mut self, budget: u32, mesh: &Mesh) {
        let (node, mut reported) = (self.node.clone(), 0);
        let announcer = Announcer {
            settings: &node.config.notifications,
            events: node.keyspace_events(),
            millis: self.now.as_millis(),
        };
        let (pubsub, has_events) = (&mut self.engine.pubsub, self.engine.reports_events);
        while reported < budget
            && let Some(keys) = self.changes.front_mut()
        {
            if keys.take_all() {
                reported += pubsub.invalidate_all();
                if has_events {
                    pubsub.end_listeners();
                    let kind = LogKind::Subscriber;
                    let line = format_args!(
                        "disconnected the subscribers to keyspace notifications because some \
                         notifications were lost"
                    );
                    node.log(Level::Warn, kind, "changes", line);
                }
            }
            let Some(ChangedKey { key, author, change }) = keys.next_key() else {
                self.changes.pop_front();
                continue;
            };
            reported += pubsub.invalidate(key.bytes, author);
            if has_events && let Some(change) = change {
                reported += announcer.announce(key, change, pubsub);
            }
        }
        let is_behind = has_events && self.changes.len() >= LISTS_BEHIND;
        if is_behind != self.is_behind {
            self.is_behind = is_behind;
            mesh.record_interest(BEHIND_SLOT, is_behind);
        }
    }
}

/// The parameters for building keyspace notifications.
struct Announcer<'s> {
    settings: &'s Notifications,
    events: KeyspaceEvents,
    millis: u64,
}

impl Announcer<'_> {
    /// Publishes a change to the subscribers of this core. Returns for how many requests that counts.
    fn announce(&self, key: Key<'_>, change: KeyChange, pubsub: &mut PubSub) -> u32 {
        let mut reported = 0;
        let mut publish = |channel: &[u8], message: &[u8]| {
            let receivers = pubsub.publish(ChannelKind::Channel, channel, message);
            reported += 1 + receivers + pubsub.pattern_requests();
        };
        let database = key.database.number();
        if let Some(channel) = &self.settings.change_channel {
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

/// What the channel for changes calls a change.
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

/// What has become of a key, or of all keys of a database, in JSON. In a key that is not text, other bytes are
/// shown as U+FFFD, and `key_base64` has the exact key.
fn in_json(key: Option<&[u8]>, action: &str, database: Database, millis: u64) -> String {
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
