//! Lets a subscriber on any node hear each keyspace event of the cluster once.
//!
//! One core is the *source* of each change: the one that has executed the request, or for an expiry
//! that of the key's first replica. A core with subscribers listens to all cores of the other nodes, and renews that
//! regularly. Its subscribers are disconnected whenever they may have missed an event.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::Duration;

use crate::{Coordinator, Effects};
use ringlane_cluster::message::KeyEventMessage;
use ringlane_cluster_types::identity::NodeKey;
use ringlane_cluster_types::link::Peer;
use ringlane_types::key::Key;
use ringlane_types::key_event::{KeyChange, KeyEvent, KeyspaceEvents};
use ringlane_types::time::Instant;

/// How often a core renews its request for events, and how long one lasts.
const RENEW_EVERY: Duration = Duration::from_secs(1);
const LISTENS_FOR: Duration = Duration::from_secs(30);
/// How long the first subscription waits for the other nodes.
const PATIENCE: Duration = Duration::from_millis(500);
/// How far from a change of the roster an expiry may find no core that takes itself for its source.
const HANDOVER: Duration = Duration::from_secs(2);

/// What a core hears of the other nodes' keyspace events.
#[derive(Clone, Copy, Debug)]
pub enum RemoteEvent<'k> {
    /// A further core has begun to send its events.
    Confirmed,
    /// A key has changed.
    Changed(Key<'k>, KeyChange),
    /// Some events may be missing.
    Missed,
}

/// The cores that this one listens to, and those that listen to it. The links bound both.
#[derive(Debug, Default)]
pub(crate) struct KeyEvents {
    /// The classes of events that this node announces; none if it announces nothing.
    classes: KeyspaceEvents,
    listening_since: Option<Instant>,
    renew_at: Instant,
    /// The cores that have replied, and whether each sends its events.
    sources: BTreeMap<Peer, bool>,
    listeners: BTreeMap<Peer, Listener>,
    buffer: Vec<u8>,
    /// From the first to the last change of the roster whose handover has not ended.
    roster_changes: Option<RangeInclusive<Instant>>,
    /// When a key last expired here whose source is another core.
    foreign_expiry_at: Option<Instant>,
}

#[derive(Debug)]
struct Listener {
    classes: KeyspaceEvents,
    until: Instant,
}

impl KeyEvents {
    #[inline]
    pub(crate) fn has_listeners(&self) -> bool {
        !self.listeners.is_empty()
    }

    fn stop_listening(&mut self) {
        self.listening_since = None;
        self.renew_at = Instant::default();
        self.sources.clear();
    }

    /// Handles a change of the roster.
    pub(crate) fn on_view(&mut self, now: Instant) {
        let going_on = self.roster_changes.take().filter(|it| now < it.end().after(2 * HANDOVER));
        self.roster_changes = Some(going_on.map_or(now, |it| *it.start())..=now);
    }

    /// Handles a new link to `node`, which `has_restarted` since the last.
    pub(crate) fn on_link_up(&mut self, node: NodeKey, has_restarted: bool) {
        self.sources.retain(|peer, _| peer.node != node || !has_restarted);
        self.renew_at = Instant::default();
    }

    /// Handles a member that has stopped responding.
    pub(crate) fn on_unreachable(&self, node: NodeKey, effects: &mut impl Effects) {
        if self.sources.iter().any(|(peer, sends)| peer.node == node && *sends) {
            effects.notify_event(RemoteEvent::Missed);
        }
    }

    /// Handles the loss of a link. A node that `has_left` the roster has sent all its events.
    pub(crate) fn on_link_down(&mut self, peer: Peer, has_left: bool, effects: &mut impl Effects) {
        self.listeners.remove(&peer);
        if has_left {
            self.sources.remove(&peer);
        } else if self.sources.get(&peer) == Some(&true) {
            effects.notify_event(RemoteEvent::Missed);
        }
    }
}

impl Coordinator {
    /// Sets the `classes` of events that this node announces.
    #[inline]
    pub fn set_event_classes(&mut self, classes: KeyspaceEvents) {
        let events = &mut self.key_events;
        if std::mem::replace(&mut events.classes, classes) != classes {
            events.renew_at = Instant::default();
            if classes.bits() == 0 {
                events.stop_listening();
            }
        }
        // Subscribers expect an event for each write.
        self.clients.batches().is_disabled = classes.bits() != 0 || events.has_listeners();
    }

    /// Asks the other nodes for their events, if a renewal is due. Must be called often while clients subscribe.
    pub fn listen(&mut self, now: Instant, effects: &mut impl Effects) {
        let events = &mut self.key_events;
        if now < events.renew_at || events.classes.bits() == 0 {
            return;
        }
        events.renew_at = now.after(RENEW_EVERY);
        events.listening_since.get_or_insert(now);
        for peer in self.topology.linked_cores() {
            if let Some(out) = effects.buffer_for(peer) {
                KeyEventMessage::Listen(events.classes).write(&mut events.buffer, out);
            }
        }
    }

    /// Begins to listen for the core's first subscriber. True while that has to wait, because it would miss events.
    pub fn begin_listening(&mut self, now: Instant, effects: &mut impl Effects) -> bool {
        if now >= self.key_events.renew_at.after(RENEW_EVERY) && !self.is_beginning(now) {
            self.key_events.stop_listening();
        }
        self.listen(now, effects);
        let is_awaited = |peer: Peer| {
            self.topology.peers.is_present(peer.node)
                && !self.key_events.sources.contains_key(&peer)
        };
        self.is_beginning(now) && self.topology.linked_cores().any(is_awaited)
    }

    fn is_beginning(&self, now: Instant) -> bool {
        self.key_events.listening_since.is_some_and(|since| now < since.after(PATIENCE))
    }

    /// Whether some node sends no events, so that subscribers depend on those of this node's replicas.
    pub fn lacks_event_sources(&self) -> bool {
        self.key_events.sources.values().any(|sends| !sends)
    }

    /// Whether this core is the source of the expiry or eviction of `key`.
    pub fn is_first_replica(&self, key: Key<'_>) -> bool {
        if self.mode().routes_by_group() {
            return self.leads(key);
        }
        let members = self.topology.members(self.point_of(key));
        self.topology.is_among(&members) && !self.topology.is_first_elsewhere(&members)
    }

    /// Records that a key has expired here whose source is another core.
    pub fn record_foreign_expiry(&mut self, now: Instant) {
        self.key_events.foreign_expiry_at = Some(now);
    }

    /// True once after a change of the roster during which subscribers may have missed an expiry.
    pub fn take_missed_expiry(&mut self, now: Instant) -> bool {
        let events = &mut self.key_events;
        let Some(changes) = events.roster_changes.take_if(|it| now >= it.end().after(HANDOVER))
        else {
            return false;
        };
        let mut classes = events.listeners.values().map(|it| it.classes).chain([events.classes]);
        events.foreign_expiry_at.is_some_and(|at| at.after(HANDOVER) >= *changes.start())
            && classes.any(|it| it.contain(KeyEvent::Expired))
    }

    /// Sends the listeners a change whose source is this core. `None` says that some changes are unknown.
    pub fn send_event(
        &mut self,
        event: Option<(Key<'_>, KeyChange)>,
        now: Instant,
        effects: &mut impl Effects,
    ) {
        let KeyEvents { listeners, buffer, .. } = &mut self.key_events;
        // A listener that is dropped finds that out with its next renewal.
        listeners.retain(|&peer, listener| {
            let message = match event {
                _ if listener.until <= now => return false,
                None => KeyEventMessage::Missed,
                Some((key, change)) if change.events().any(|it| listener.classes.contain(it)) => {
                    KeyEventMessage::Event(key, change)
                }
                Some(_) => return true,
            };
            effects.request_buffer(peer, 0).open().map(|out| message.write(buffer, out)).is_some()
        });
    }

    pub(crate) fn on_key_event_message(
        &mut self,
        from: Peer,
        message: KeyEventMessage<'_>,
        now: Instant,
        effects: &mut impl Effects,
    ) {
        let events = &mut self.key_events;
        match message {
            KeyEventMessage::Listen(classes) => {
                if let Some(out) = effects.buffer_for(from) {
                    let listener = Listener { classes, until: now.after(LISTENS_FOR) };
                    let is_new = events.listeners.insert(from, listener).is_none();
                    KeyEventMessage::Listening { is_new }.write(&mut events.buffer, out);
                }
            }
            _ if events.listening_since.is_none() => {}
            KeyEventMessage::Listening { is_new } => {
                let was_source = events.sources.insert(from, true).is_some();
                let is_late = !self.is_beginning(now) && self.is_member(from.node);
                if is_new && (was_source || is_late) {
                    effects.notify_event(RemoteEvent::Missed);
                } else if !was_source {
                    effects.notify_event(RemoteEvent::Confirmed);
                }
            }
            KeyEventMessage::Unsupported => {
                events.sources.insert(from, false);
                effects.notify_event(RemoteEvent::Confirmed);
            }
            KeyEventMessage::Event(key, change) => {
                effects.notify_event(RemoteEvent::Changed(key, change));
            }
            KeyEventMessage::Missed => effects.notify_event(RemoteEvent::Missed),
        }
    }

    /// Whether the roster lists the process of `node` that is linked, so that it may have executed requests.
    fn is_member(&self, node: NodeKey) -> bool {
        let linked = self.view().zip(self.topology.facts(node));
        linked.is_some_and(|(view, facts)| view.roster().has(node, facts.boot))
    }
}
