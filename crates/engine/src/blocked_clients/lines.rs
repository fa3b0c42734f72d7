//! Queues the blocked XREADGROUP clients of each consumer group, so that only the head of a queue
//! is woken.
//!
//! All consumers of a group would get the same entries, so if the head finds nothing, neither would
//! the others. When the head leaves, for any reason, the next consumer tries.

use std::collections::{BTreeMap, BTreeSet};

use ringlane_cluster::message::Waiter;

/// The consumer queues of one stream, by group hash.
#[derive(Debug, Default)]
pub(super) struct Lines {
    by_group: BTreeMap<u64, Line>,
    groups: BTreeMap<Waiter, u64>,
}

#[derive(Debug)]
struct Line {
    head: Waiter,
    others: BTreeSet<Waiter>,
}

impl Lines {
    pub(super) fn is_empty(&self) -> bool {
        self.groups.is_empty()
    }

    /// Whether another consumer is at the head of this group's queue.
    pub(super) fn is_behind(&self, waiter: Waiter, group: u64) -> bool {
        self.by_group.get(&group).is_some_and(|line| line.head != waiter)
    }

    /// Whether a client is the consumer of a group.
    pub(super) fn contains(&self, waiter: Waiter) -> bool {
        self.groups.contains_key(&waiter)
    }

    pub(super) fn join(&mut self, waiter: Waiter, group: u64) {
        self.groups.insert(waiter, group);
        let line =
            self.by_group.entry(group).or_insert(Line { head: waiter, others: BTreeSet::new() });
        line.others.extend((line.head != waiter).then_some(waiter));
    }

    /// Removes a client from its queue, if it is in one. Returns the new head if the head has
    /// changed.
    pub(super) fn leave(&mut self, waiter: Waiter) -> Option<Waiter> {
        let group = self.groups.remove(&waiter)?;
        let line = self.by_group.get_mut(&group)?;
        if line.head != waiter {
            line.others.remove(&waiter);
            return None;
        }
        let next = line.others.pop_first();
        match next {
            Some(next) => line.head = next,
            None => _ = self.by_group.remove(&group),
        }
        next
    }
}
