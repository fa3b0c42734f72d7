//! Queues the invalidations that CLIENT TRACKING with REDIRECT sends to another connection.
//!
//! The queue is separate from the tracking client's own messages, since an invalidation must not
//! wait for that client to read. If the queue exceeds its limit, its contents are replaced by one
//! push per client that invalidates all keys.

use std::collections::VecDeque;
use std::sync::Arc;

use crate::{PubSub, SubscriberId, frame};

/// Maximum bytes queued. The limit is low, since the whole queue is scanned when a client leaves.
const BYTES_MAX: usize = 1 << 20;

/// A push for another connection.
#[derive(Debug)]
pub struct Redirected {
    /// The connection that has read the key.
    pub from: u32,
    /// The id of the target connection, which may be on any core.
    pub to: i64,
    /// The push for the target connection.
    pub push: Arc<[u8]>,
}

/// The pushes of one core, each with the subscriber that has redirected it.
#[derive(Debug, Default)]
pub(crate) struct Redirects {
    waiting: VecDeque<(u32, Arc<[u8]>)>,
    /// The bytes that copies of the pushes will use.
    bytes: usize,
}

impl Redirects {
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    fn push(&mut self, id: u32, push: &Arc<[u8]>) {
        self.waiting.push_back((id, push.clone()));
        self.bytes += bytes_of(push);
    }
}

fn bytes_of(push: &[u8]) -> usize {
    size_of::<(u32, Arc<[u8]>)>() + push.len()
}

impl PubSub {
    /// Redirects a subscriber's invalidations to the connection with the id `to`; 0 for the
    /// subscriber itself.
    pub fn set_redirect(&mut self, id: SubscriberId, to: i64) {
        let former = std::mem::replace(&mut self.subscribers[id.slot() as usize].redirect, to);
        if former != 0 && to == 0 {
            // The subscriber's id may soon be reused by another client.
            let Redirects { waiting, bytes } = &mut self.redirects;
            waiting.retain(|(other, _)| *other != id.slot());
            *bytes = waiting.iter().map(|(_, push)| bytes_of(push)).sum();
        }
    }

    pub(crate) fn redirect(&mut self, clients: &[u32], push: &Arc<[u8]>) {
        clients.iter().for_each(|id| self.redirects.push(*id, push));
        // Add space for the one push per client that would remain after an overflow.
        let bytes_max = BYTES_MAX.min(self.limits.waiting_bytes_max) + 64 * self.trackers;
        if self.redirects.bytes > bytes_max {
            let lost = std::mem::take(&mut self.redirects).waiting;
            let mut clients: Vec<u32> = lost.into_iter().map(|(id, _)| id).collect();
            clients.sort_unstable();
            clients.dedup();
            let all = frame::invalidation(None);
            clients.into_iter().for_each(|id| self.redirects.push(id, &all));
        }
    }

    /// The next push for another connection.
    pub fn next_redirected(&mut self) -> Option<Redirected> {
        let (id, push) = self.redirects.waiting.pop_front()?;
        self.redirects.bytes -= bytes_of(&push);
        if self.redirects.is_empty() {
            self.redirects.waiting.shrink_to(crate::ENTRIES_KEPT);
        }
        let subscriber = &self.subscribers[id as usize];
        Some(Redirected { from: subscriber.connection, to: subscriber.redirect, push })
    }

    /// Queues a push that another client has redirected to a subscriber.
    pub fn queue_redirected(&mut self, id: SubscriberId, push: &[u8], version3: bool) {
        if let Some(frame) = frame::redirected(push, version3) {
            self.queue(&[id.slot()], &frame);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::PubSubLimits;

    #[test]
    fn too_many_pushes_become_one_for_all_keys_and_those_of_who_has_left_go_nowhere() {
        let limits = PubSubLimits { waiting_bytes_max: 10_000, ..PubSubLimits::default() };
        let mut pubsub = PubSub::new(limits);
        let [stays, leaves] = [1, 2].map(|connection| pubsub.join(connection));
        for id in [stays, leaves] {
            pubsub.start_tracking(id, 0);
            pubsub.track_prefix(id, b"").unwrap();
            pubsub.set_redirect(id, 77);
        }
        (0..1000).for_each(|key| _ = pubsub.invalidate(format!("key:{key}").as_bytes(), 0));
        assert!(pubsub.redirects.bytes <= 10_128 && !pubsub.has_messages(stays));
        pubsub.leave(leaves);
        // It would get the number of the one that has left.
        let next = pubsub.join(3);
        pubsub.set_redirect(next, 99);
        let sent: Vec<_> = std::iter::from_fn(|| pubsub.next_redirected()).collect();
        assert!(sent.iter().all(|it| (it.from, it.to) == (1, 77)));
        assert_eq!(sent[0].push, frame::invalidation(None));
        assert!(sent.last().unwrap().push.ends_with(b"key:999\r\n"));
    }
}
