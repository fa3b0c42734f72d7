//! Delivers key changes to clients: invalidations for CLIENT TRACKING, and keyspace notifications.
//!
//! Each core records the changes in its shard and sends them to the cores that have interested
//! clients. Extra invalidations are harmless, so a core that cannot keep up invalidates all keys.
//! Notification subscribers must receive every change, so the requests of all clients wait for the
//! delivery, as they do in Redis. If notifications are lost nevertheless, their subscribers are
//! disconnected.
//!
//! Subscribers get the notifications in the order in which the changes took effect. A core numbers
//! each list of changes before it sends anything that could cause a later change, and the receiving
//! core announces the lists in that order. See also [`Engine::order_events`].

use std::collections::{BTreeMap, VecDeque};

use log::Level;

use crate::context::CoreContext;
use crate::core_message::CoreMessage;
use crate::links::LinkTable;
use crate::mesh::Mesh;
use crate::node::SharedNode;
use keyspace_events::{Announcer, in_json};
use ringlane_coordinator::Coordinator;
use ringlane_engine::Engine;
use ringlane_pubsub::{Audience, BEHIND_SLOT, ChangeOrigin, ChangedKey, ChangedKeys, PubSub};
use ringlane_shard::ShardChange;
use ringlane_types::channel::ChannelKind;
use ringlane_types::key::{Databases, Key};
use ringlane_types::key_event::{KeyChange, KeyEvent};
use ringlane_types::log_limiter::LogKind;
use ringlane_types::time::Instant;

mod keyspace_events;
pub(crate) mod redirects;

/// Maximum queued lists of changed keys, per core. With more, all keys count as changed.
const LISTS_MAX: usize = 32;
/// Number of queued lists at which client requests are held back, if there are subscribers.
const LISTS_BEHIND: usize = 4;
/// The same two limits for the lists that wait for one with a lower number.
const EARLY_MAX: usize = 1024;
const EARLY_BEHIND: usize = 64;

/// The changed keys that are still to be reported to this core's clients.
#[derive(Default)]
pub(crate) struct KeyChanges {
    lists: VecDeque<ChangedKeys>,
    /// The number of the next list, and the later lists that have arrived before it.
    next: u64,
    early: BTreeMap<u64, ChangedKeys>,
    /// Whether other cores know that this one cannot keep up.
    is_behind: bool,
}

impl KeyChanges {
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.lists.is_empty() && self.early.len() < EARLY_BEHIND
    }

    /// Queues changed keys for delivery to clients.
    pub(crate) fn take_changed_keys(&mut self, engine: &Engine, mut keys: ChangedKeys) {
        let Some(number) = keys.number().filter(|number| *number >= self.next) else {
            return self.queue(engine, keys);
        };
        if self.early.len() >= EARLY_MAX {
            let last = self.early.last_key_value().map_or(number, |(last, _)| number.max(*last));
            self.early.clear();
            self.next = last + 1;
            keys.push_all();
            return self.queue(engine, keys);
        }
        self.early.insert(number, keys);
        while let Some(keys) = self.early.remove(&self.next) {
            self.next += 1;
            self.queue(engine, keys);
        }
    }

    /// Queues the keyspace events of other nodes. True if there were any news.
    #[inline]
    pub(crate) fn take_remote_events(&mut self, cx: &mut CoreContext<'_>) -> bool {
        let Some(events) = cx.engine.take_remote_events() else { return false };
        events.changes.into_iter().for_each(|keys| self.queue(cx.engine, keys));
        if events.are_incomplete {
            end_listeners(cx.engine.pubsub_mut(), Audience::ExceptPerNode, cx.node);
        }
        true
    }

    fn queue(&mut self, engine: &Engine, mut keys: ChangedKeys) {
        if self.lists.back_mut().is_some_and(|last| last.append(&keys)) {
            return;
        }
        if self.lists.len() >= LISTS_MAX * engine.config().core_count as usize {
            self.lists.clear();
            keys.push_all();
        }
        self.lists.push_back(keys);
    }

    /// Notifies clients of changed keys, for about the time of `budget` requests.
    pub(crate) fn notify_keys(&mut self, cx: &mut CoreContext<'_>, budget: u32, mesh: &Mesh) {
        let (announcer, mut reported) = (Announcer::new(cx.node, cx.now), 0);
        let has_events = mesh.reports_events();
        while reported < budget
            && let Some(keys) = self.lists.front_mut()
        {
            let pubsub = cx.engine.pubsub_mut();
            if keys.take_all() {
                reported += pubsub.invalidate_all();
                if has_events {
                    end_listeners(pubsub, Audience::All, cx.node);
                }
            }
            let Some(ChangedKey { key, author, change, origin }) = keys.next_key() else {
                self.lists.pop_front();
                continue;
            };
            reported += match origin {
                ChangeOrigin::Remote => 1,
                _ => pubsub.invalidate(key.bytes, author),
            };
            if has_events
                && let Some(change) = change
                && let Some(audience) = announcer.audience(key, origin, cx.engine.coordinator())
            {
                reported += announcer.announce(key, change, audience, cx.engine.pubsub_mut());
            }
        }
        let announced = self.lists.iter().find_map(ChangedKeys::number).unwrap_or(self.next);
        mesh.interests.record_announced(cx.engine.config().core, announced);
        let is_behind =
            has_events && self.lists.len() >= LISTS_BEHIND || self.early.len() >= EARLY_BEHIND;
        if is_behind != self.is_behind {
            self.is_behind = is_behind;
            mesh.record_interest(BEHIND_SLOT, is_behind);
        }
    }
}

#[cold]
fn end_listeners(pubsub: &mut PubSub, audience: Audience, node: &SharedNode) {
    if pubsub.end_listeners(audience) > 0 {
        let line = format_args!(
            "disconnected the subscribers to keyspace notifications because some notifications \
             were lost"
        );
        node.log(Level::Warn, LogKind::Subscriber, "changes", line);
    }
}

/// Tracks the shard's changes while any core has an interested client. Runs before requests are
/// read, because their clients may already know of a listener. Returns whether requests must
/// wait until keyspace notifications are delivered.
#[inline]
pub(crate) fn track_changes(engine: &mut Engine, node: &SharedNode, mesh: &mut Mesh) -> bool {
    let events = node.reports_events();
    mesh.set_reports_events(events);
    engine.coordinator_mut().into_iter().for_each(|it| it.set_event_classes(node.event_classes()));
    engine
        .order_events(events && mesh.interests.have_command_listeners() && node.reports_commands());
    let is_wanted = engine.pubsub().trackers() > 0
        || mesh.want_changes(events)
        || engine.coordinator().is_some_and(Coordinator::has_trackers);
    if is_wanted != engine.shard().is_followed() {
        engine.shard_mut().track_changes(is_wanted);
    }
    is_wanted && events && mesh.is_behind()
}

/// Publishes this core's new and ended subscriptions.
#[inline]
pub(crate) fn record_interests(engine: &mut Engine, mesh: &Mesh) {
    while let Some((slot, is_wanted)) = engine.pubsub_mut().next_change() {
        mesh.record_interest(slot, is_wanted);
    }
}

/// Sends this shard's changes to the interested clients of all cores.
#[inline]
pub(crate) fn notify_changes(
    engine: &mut Engine,
    now: Instant,
    mesh: &mut Mesh,
    links: Option<&mut LinkTable>,
) {
    if engine.shard().is_followed() {
        spread_changes(engine, now, mesh, links);
    }
}

/// Requests invalidations from other nodes, and forwards them to all cores that have tracking
/// clients.
#[inline]
pub(crate) fn track_other_nodes(
    engine: &mut Engine,
    now: Instant,
    mesh: &mut Mesh,
    links: &mut LinkTable,
) {
    engine.ask_for_changes(now, links);
    let Some(invalidated) = engine.take_invalidated() else { return };
    for core in 0..engine.config().core_count {
        if !has_trackers(core, engine, mesh) {
            continue;
        }
        if invalidated.are_all {
            mesh.send(core, CoreMessage::Flushed(Databases::NONE));
        }
        for key in &invalidated.keys {
            let origin = ChangeOrigin::Replicated;
            mesh.notify_change(
                core,
                &ChangedKey { key: key.get(), author: 0, change: None, origin },
            );
        }
    }
}

/// Whether `core` may have tracking clients.
fn has_trackers(core: u32, engine: &Engine, mesh: &Mesh) -> bool {
    core == engine.config().core && engine.pubsub().trackers() > 0
        || mesh.wants_changes(core, false)
}

/// Invalidates all keys for the tracking clients of all cores.
#[cold]
pub(crate) fn invalidate_all(engine: &Engine, mesh: &mut Mesh) {
    for core in 0..engine.config().core_count {
        if has_trackers(core, engine, mesh) {
            mesh.send(core, CoreMessage::Flushed(Databases::NONE));
        }
    }
}

#[cold]
fn spread_changes(
    engine: &mut Engine,
    now: Instant,
    mesh: &mut Mesh,
    links: Option<&mut LinkTable>,
) {
    let is_clustered = links.is_some();
    let (here, events) = (engine.config().core, mesh.reports_events());
    let cores: Vec<u32> = (0..engine.config().core_count)
        .filter(|core| *core == here || mesh.wants_changes(*core, events))
        .collect();
    // A client may have subscribed in this turn.
    record_interests(engine, mesh);
    let trackers =
        Vec::from_iter(cores.iter().copied().filter(|it| has_trackers(*it, engine, mesh)));
    let databases = *engine.databases();
    let mut flushed = Databases::NONE;
    engine.take_changes(now, links, |shown, origin| match shown {
        ShardChange::Record { key, author, change, .. } => {
            let key = Key { database: databases.shown(key.database), ..key };
            let changed = ChangedKey { key, author, change, origin };
            let is_removal =
                |it: KeyChange| matches!(it.event, KeyEvent::Expired | KeyEvent::Evicted);
            let is_heard = change.is_some_and(is_removal) || mesh.interests.may_hear_of(key);
            let receivers = if is_heard { &cores } else { &trackers };
            receivers.iter().for_each(|core| mesh.notify_change(*core, &changed));
        }
        ShardChange::Unknown => cores.iter().for_each(|core| mesh.notify_all_changed(*core)),
        ShardChange::Flush { databases: gone, .. } => {
            flushed = gone.iter().map(|it| databases.shown(it)).fold(flushed, Databases::with);
        }
    });
    if !is_clustered {
        mesh.number_changes(&cores);
    }
    // The first core is flushed last. Until then clients can read old values there, whatever
    // invalidations their own cores have sent. In a cluster, cores are flushed in any order.
    if flushed != Databases::NONE && (here == 0 || is_clustered) {
        cores.iter().for_each(|core| mesh.send(*core, CoreMessage::Flushed(flushed)));
    }
}

/// Invalidates all keys for tracking clients, and notifies subscribers of the flushed
/// databases.
pub(crate) fn notify_flush(cx: &mut CoreContext<'_>, flushed: Databases) {
    let pubsub = cx.engine.pubsub_mut();
    pubsub.invalidate_all();
    let Some(channel) = &cx.node.config.notifications.change_channel else { return };
    for database in flushed.iter() {
        let message = in_json(None, "flush", database, cx.now.as_millis());
        pubsub.publish(ChannelKind::Channel, channel.as_bytes(), message.as_bytes());
    }
}

#[cfg(test)]
mod tests {
    use ringlane_testing::node::{NodeSettings, TestNode};

    use super::*;

    #[test]
    fn too_many_lists_behind_a_missing_one_count_as_a_change_of_all_keys() {
        let (node, mut changes) = (TestNode::new(NodeSettings::default()), KeyChanges::default());
        for number in 1..=EARLY_MAX as u64 + 1 {
            assert!(changes.lists.is_empty(), "list 0 is missing");
            let mut keys = ChangedKeys::default();
            keys.push(&ChangedKey {
                key: Key::from(b"key"),
                author: 0,
                change: None,
                origin: ChangeOrigin::Own,
            });
            keys.set_number(number);
            changes.take_changed_keys(&node.engines[0], keys);
        }
        assert!(changes.early.is_empty() && changes.lists[0].take_all());
    }
}
