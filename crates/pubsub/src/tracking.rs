//! Client-side caching (CLIENT TRACKING): records which keys clients have read, and sends
//! invalidations when the keys change.
//!
//! A tracked key is a subscription of the client that read the key, and ends with the invalidation.
//! When the table is full, another key is invalidated as if it had changed, and its clients read it
//! again when they need it. No invalidation is therefore lost, however little memory there is.

use std::sync::Arc;

use crate::interest::TRACKERS_SLOT;
use crate::{PubSub, PubSubLimits, Refused, Subscriber, SubscriberId, frame};
use ringlane_types::channel::ChannelKind;

impl PubSub {
    /// Enables tracking for a subscriber. Changes by the client `silent_for` are not reported; 0
    /// excludes no client.
    pub fn start_tracking(&mut self, id: SubscriberId, silent_for: u64) {
        let subscriber = &mut self.subscribers[id.slot() as usize];
        subscriber.silent_for = silent_for;
        if !subscriber.is_tracking {
            subscriber.is_tracking = true;
            self.trackers += 1;
            self.table.interest.gain(TRACKERS_SLOT);
        }
    }

    /// Disables tracking. Tracked keys are removed when they change or the subscriber leaves.
    pub fn end_tracking(&mut self, id: SubscriberId) {
        self.set_redirect(id, 0);
        let subscriber = &mut self.subscribers[id.slot() as usize];
        if subscriber.is_tracking {
            subscriber.is_tracking = false;
            self.trackers -= 1;
            self.table.interest.lose(TRACKERS_SLOT);
        }
        while let Some(prefix) = subscriber.tracked.of(ChannelKind::Pattern).last().copied() {
            self.tracked.remove_at((id.slot(), &mut subscriber.tracked), prefix);
        }
    }

    /// Whether the subscriber has tracking enabled.
    pub fn is_tracking(&self, id: SubscriberId) -> bool {
        self.subscribers[id.slot() as usize].is_tracking
    }

    /// Number of clients that have tracking enabled.
    #[inline]
    pub fn trackers(&self) -> usize {
        self.trackers
    }

    /// Number of keys that at least one client tracks.
    pub fn tracked_keys(&self) -> usize {
        self.tracked.count(ChannelKind::Channel)
    }

    /// Registers a subscriber for an invalidation on the next change of a key.
    pub fn track(&mut self, id: SubscriberId, key: &[u8]) {
        let limits = self.tracked_limits();
        loop {
            let tracked = &mut self.subscribers[id.slot() as usize].tracked;
            let name = (ChannelKind::Channel, key);
            match self.tracked.add((id.slot(), tracked), name, &limits) {
                Ok(()) => return,
                Err(Refused::TableFull) => {
                    let Some(other) = self.tracked.any_channel() else {
                        return self.decline_to_track(id, key);
                    };
                    let other = self.tracked.name(other).clone();
                    self.invalidate_key(&other, 0);
                }
                Err(_) => return self.decline_to_track(id, key),
            }
        }
    }

    /// Whether a subscriber gets an invalidation on the next change of a key.
    pub fn tracks(&self, id: SubscriberId, key: &[u8]) -> bool {
        self.tracked.contains(id.slot(), ChannelKind::Channel, key)
    }

    /// Sends an immediate invalidation, so that a subscriber does not cache the value that it has
    /// read.
    pub fn decline_to_track(&mut self, id: SubscriberId, key: &[u8]) {
        self.queue_for(&[id.slot()], 0, &frame::invalidation(Some(key)));
    }

    /// Registers a subscriber for invalidations of all keys that begin with `prefix`.
    ///
    /// # Errors
    /// If the prefix is too long, or there are too many prefixes.
    pub fn track_prefix(&mut self, id: SubscriberId, prefix: &[u8]) -> Result<(), Refused> {
        let mut pattern = Vec::with_capacity(prefix.len() + 1);
        for byte in prefix {
            if b"*?[]\\".contains(byte) {
                pattern.push(b'\\');
            }
            pattern.push(*byte);
        }
        pattern.push(b'*');
        let limits = self.tracked_limits();
        let tracked = &mut self.subscribers[id.slot() as usize].tracked;
        self.tracked.add((id.slot(), tracked), (ChannelKind::Pattern, &pattern), &limits)
    }

    fn tracked_limits(&self) -> PubSubLimits {
        PubSubLimits { table_bytes_max: self.limits.tracked_bytes_max, ..self.limits }
    }

    /// Notifies clients that a key has changed. Returns the cost of the work, counted in requests.
    pub fn invalidate(&mut self, key: &[u8], author: u64) -> u32 {
        let mut reported = 1 + self.invalidate_key(key, author);
        for at in 0..self.tracked.patterns().len() {
            let (id, pattern) = &self.tracked.patterns()[at];
            if pattern.matches(key) {
                let clients = self.tracked.subscribers(*id).to_vec();
                reported += clients.len() as u32;
                self.queue_for(&clients, author, &frame::invalidation(Some(key)));
            }
        }
        reported + self.tracked.pattern_requests()
    }

    /// Invalidates all keys for all tracking clients. Returns the number of clients.
    pub fn invalidate_all(&mut self) -> u32 {
        if self.trackers == 0 {
            return 0;
        }
        let tracking = |(id, it): (usize, &Subscriber)| it.is_tracking.then_some(id as u32);
        let clients: Vec<u32> = self.subscribers.iter().filter_map(tracking).collect();
        self.queue_for(&clients, 0, &frame::invalidation(None));
        clients.len() as u32
    }

    /// Notifies the clients that have read a key. Returns their number.
    fn invalidate_key(&mut self, key: &[u8], author: u64) -> u32 {
        let Some(channel) = self.tracked.find(ChannelKind::Channel, key) else { return 0 };
        let mut clients = self.tracked.subscribers(channel).to_vec();
        // Changes are reported at the end of a turn, so their author may have read the key again since.
        clients.retain(|id| author == 0 || self.subscribers[*id as usize].silent_for != author);
        for &id in &clients {
            self.tracked.remove_at((id, &mut self.subscribers[id as usize].tracked), channel);
        }
        self.queue_for(&clients, author, &frame::invalidation(Some(key)));
        clients.len() as u32
    }

    /// Queues `frame` for the clients, except those that have opted out of changes by `author`.
    fn queue_for(&mut self, clients: &[u32], author: u64, frame: &Arc<[u8]>) {
        let hears = |id: &u32| {
            let Subscriber { is_tracking, silent_for, .. } = self.subscribers[*id as usize];
            is_tracking && (author == 0 || silent_for != author)
        };
        let is_reported = |id: &u32| self.subscribers[*id as usize].redirect == 0;
        let (reported, redirecting): (Vec<u32>, Vec<u32>) =
            clients.iter().copied().filter(hears).partition(is_reported);
        self.queue(&reported, frame);
        self.redirect(&redirecting, frame);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::NAME_BYTES_MAX;

    /// What waits for a client.
    fn reported(pubsub: &mut PubSub, id: SubscriberId) -> Vec<String> {
        let frames = std::iter::from_fn(|| pubsub.next_message(id));
        frames.map(|frame| String::from_utf8_lossy(&frame[21..]).replace("\r\n", " ")).collect()
    }

    #[test]
    fn a_change_is_told_once_to_all_who_have_read_the_key() {
        let mut pubsub = PubSub::new(PubSubLimits::default());
        let [one, two, three] = [1, 2, 3].map(|connection| pubsub.join(connection));
        pubsub.start_tracking(one, 0);
        pubsub.start_tracking(two, 77);
        for id in [one, two, three, one] {
            pubsub.track(id, b"a");
        }
        pubsub.invalidate(b"b", 0);
        assert!(reported(&mut pubsub, one).is_empty());
        pubsub.invalidate(b"a", 77);
        assert_eq!(reported(&mut pubsub, one), ["*1 $1 a "]);
        assert!(reported(&mut pubsub, two).is_empty(), "it has changed the key itself");
        assert!(reported(&mut pubsub, three).is_empty(), "it does not want to hear of any");
        pubsub.invalidate(b"a", 0);
        assert!(reported(&mut pubsub, one).is_empty());
        assert_eq!(reported(&mut pubsub, two), ["*1 $1 a "], "it may have read its own change");
        assert_eq!(pubsub.tracked_keys(), 0);
    }

    #[test]
    fn whatever_the_table_has_no_room_for_is_told_as_changed() {
        let limits = PubSubLimits { tracked_bytes_max: 10_000, ..PubSubLimits::default() };
        let mut pubsub = PubSub::new(limits);
        let id = pubsub.join(1);
        pubsub.start_tracking(id, 0);
        (0..1000).for_each(|key| pubsub.track(id, format!("key:{key}").as_bytes()));
        let (kept, reported_of) = (pubsub.tracked_keys(), reported(&mut pubsub, id).len());
        assert!(kept > 25 && kept + reported_of == 1000, "{kept} kept, {reported_of} told");
        pubsub.track(id, &[b'k'; NAME_BYTES_MAX + 1]);
        assert_eq!(reported(&mut pubsub, id).len(), 1, "a long key is not kept");
        pubsub.leave(id);
        while pubsub.maintain() {}
        assert_eq!((pubsub.tracked_keys(), pubsub.trackers()), (0, 0));
    }

    #[test]
    fn what_waits_for_clients_that_read_nothing_is_bounded() {
        let limits = PubSubLimits { waiting_bytes_max: 100_000, ..PubSubLimits::default() };
        let mut pubsub = PubSub::new(limits);
        let clients: Vec<_> = (0..100).map(|connection| pubsub.join(connection)).collect();
        clients.iter().for_each(|id| pubsub.start_tracking(*id, 0));
        for round in 0..1000 {
            match round % 2 {
                0 => _ = pubsub.invalidate_all(),
                _ => pubsub.track(clients[0], &[b'k'; NAME_BYTES_MAX + 1]),
            }
            pubsub.bound_waiting();
            assert!(pubsub.bytes_held().1 <= 100_000, "{:?} after {round}", pubsub.bytes_held());
        }
    }

    #[test]
    fn prefixes_count_for_each_client_that_keeps_a_copy() {
        let limits = PubSubLimits { tracked_bytes_max: 100_000, ..PubSubLimits::default() };
        let mut pubsub = PubSub::new(limits);
        let prefix = [b'p'; 500];
        let clients: Vec<_> = (0..1000).map(|connection| pubsub.join(connection)).collect();
        let kept = clients.iter().filter(|id| pubsub.track_prefix(**id, &prefix).is_ok()).count();
        assert!((100..200).contains(&kept), "{kept}");
        clients.into_iter().for_each(|id| pubsub.leave(id));
        while pubsub.maintain() {}
        assert_eq!(pubsub.tracked.bytes(), 0);
    }
}
