//! A queue of waiting clients, each with an optional deadline for a timeout or retry.
//!
//! Blocking commands, WAIT and rate limits keep their clients in such a queue.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::time::Duration;

use ringlane_types::time::Instant;

/// Waiters of type `T` by id, and the order in which they become due.
pub(crate) struct WaitQueue<Id, T> {
    /// Each waiter, with its entry in `due`.
    waiters: BTreeMap<Id, (T, Option<Instant>)>,
    due: BTreeSet<(Instant, Id)>,
}

impl<Id, T> Default for WaitQueue<Id, T> {
    fn default() -> Self {
        Self { waiters: BTreeMap::new(), due: BTreeSet::new() }
    }
}

impl<Id: Copy + Ord, T> WaitQueue<Id, T> {
    pub(crate) fn len(&self) -> usize {
        self.waiters.len()
    }

    /// Adds a waiter that is not due at any time.
    pub(crate) fn insert(&mut self, id: Id, waiter: T) {
        assert!(self.waiters.insert(id, (waiter, None)).is_none(), "an id has one waiter");
    }

    pub(crate) fn remove(&mut self, id: Id) -> Option<T> {
        let (waiter, due) = self.waiters.remove(&id)?;
        if let Some(at) = due {
            self.due.remove(&(at, id));
        }
        Some(waiter)
    }

    pub(crate) fn get_mut(&mut self, id: Id) -> Option<&mut T> {
        self.waiters.get_mut(&id).map(|(waiter, _)| waiter)
    }

    /// The waiter `id`, which must be in the queue.
    pub(crate) fn at(&mut self, id: Id) -> &mut T {
        self.get_mut(id).expect("the client is waiting")
    }

    /// All waiters, in the order of their ids.
    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = (Id, &mut T)> {
        self.waiters.iter_mut().map(|(id, (waiter, _))| (*id, waiter))
    }

    /// Replaces the time at which the waiter `id` is due.
    pub(crate) fn schedule(&mut self, id: Id, at: Option<Instant>) {
        let (_, due) = self.waiters.get_mut(&id).expect("the client is waiting");
        if let Some(before) = mem::replace(due, at) {
            self.due.remove(&(before, id));
        }
        self.due.extend(at.map(|at| (at, id)));
    }

    /// The earliest time at which a waiter is due.
    #[inline]
    pub(crate) fn next_due(&self) -> Option<Instant> {
        self.due.first().map(|(at, _)| *at)
    }

    /// Unschedules and returns the waiter that has been due the longest. It stays in the queue.
    pub(crate) fn take_due(&mut self, now: Instant) -> Option<Id> {
        let &(_, id) = self.due.first().filter(|(at, _)| *at <= now)?;
        self.schedule(id, None);
        Some(id)
    }

    /// Moves all times back with a clock that was set back by `step`.
    pub(crate) fn rewind(&mut self, step: Duration) {
        self.due = self.due.iter().map(|(at, id)| (at.before(step), *id)).collect();
        self.waiters.values_mut().for_each(|(_, due)| *due = due.map(|at| at.before(step)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waiters_become_due_once_and_at_their_latest_time() {
        let (mut queue, at) = (WaitQueue::default(), Instant::from_millis);
        for (id, millis) in [(1, 5000), (2, 3000), (3, 2000), (4, 4000)] {
            queue.insert(id, ());
            queue.schedule(id, Some(at(millis)));
        }
        queue.rewind(Duration::from_secs(1));
        queue.remove(3);
        queue.schedule(4, Some(at(9000)));
        let due: Vec<u32> = std::iter::from_fn(|| queue.take_due(at(4000))).collect();
        assert_eq!((due, queue.len(), queue.next_due()), (vec![2, 1], 3, Some(at(9000))));
    }
}
