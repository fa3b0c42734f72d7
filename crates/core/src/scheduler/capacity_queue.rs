//! Decides the order in which connections get connection memory for long replies and uploads.
//!
//! A client that sends a request and never reads keeps its memory for a second before it is closed,
//! and hundreds may do so at once. A reading client that arrives among them must not wait until
//! half of them are closed. Which clients will read is unknown, but clients that have read before
//! get a queue of their own. The queues are served in rotation, and each queue alternates between
//! its oldest and its newest entry. So every connection is served eventually, and a new connection
//! does not wait for all earlier ones.

use std::collections::VecDeque;

/// What is known of a connection when it begins to wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Standing {
    /// The connection has already transferred much data.
    Proven,
    /// The connection is unproven, and holds no connection memory.
    New,
    /// The connection is unproven, and holds some connection memory.
    Holding,
}

/// How many standings there are.
const STANDINGS: usize = Standing::Holding as usize + 1;

/// A queue of connections that serves its oldest and its newest entry alternately.
#[derive(Debug, Default)]
pub(crate) struct AlternatingQueue {
    slots: VecDeque<u32>,
    is_newest_next: bool,
}

impl AlternatingQueue {
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.slots.is_empty()
    }

    pub(super) fn push(&mut self, index: u32) {
        self.slots.push_back(index);
    }

    fn next(&self) -> Option<u32> {
        if self.is_newest_next { self.slots.back() } else { self.slots.front() }.copied()
    }

    /// Removes the connection whose turn it is.
    pub(crate) fn pop(&mut self) -> Option<u32> {
        if self.is_newest_next { self.slots.pop_back() } else { self.slots.pop_front() }
    }

    /// Gives the turn to the other end, after a connection was served.
    pub(crate) fn alternate(&mut self) {
        self.is_newest_next = !self.is_newest_next;
    }

    /// Returns the turn to a connection that was popped and has just been pushed again.
    pub(crate) fn keep_turn(&mut self) {
        if !self.is_newest_next {
            self.slots.rotate_right(1);
        }
    }

    /// Gives the turn to a connection, if it is in the queue.
    pub(crate) fn promote(&mut self, index: u32) {
        if let Some(at) = self.slots.iter().position(|waiting| *waiting == index) {
            self.slots.remove(at);
            self.slots.push_front(index);
            self.is_newest_next = false;
        }
    }
}

/// The connections that wait for connection memory for a reply.
#[derive(Debug, Default)]
pub(crate) struct CapacityQueue {
    /// One queue per standing.
    queues: [AlternatingQueue; STANDINGS],
    /// The queue to serve next; if it is empty, the next non-empty queue is served.
    turn: usize,
}

impl CapacityQueue {
    pub(crate) fn is_empty(&self) -> bool {
        self.queues.iter().all(AlternatingQueue::is_empty)
    }

    pub(super) fn push(&mut self, index: u32, standing: Standing) {
        self.queues[standing as usize].push(index);
    }

    /// The connection whose turn it is.
    pub(crate) fn next(&self) -> Option<u32> {
        self.queues[self.queue_in_turn()?].next()
    }

    /// Removes the connection whose turn it is. If it resumed (`went_on`), the next queue and the
    /// other end of this queue get the turn.
    pub(crate) fn pop(&mut self, went_on: bool) {
        let Some(at) = self.queue_in_turn() else { return };
        self.queues[at].pop();
        if went_on {
            self.queues[at].alternate();
            self.turn = (at + 1) % STANDINGS;
        }
    }

    /// Removes a connection that resumed out of turn.
    pub(crate) fn remove(&mut self, index: u32) {
        self.queues.iter_mut().for_each(|queue| queue.slots.retain(|at| *at != index));
    }

    fn queue_in_turn(&self) -> Option<usize> {
        (self.turn..self.turn + STANDINGS)
            .map(|at| at % STANDINGS)
            .find(|&at| !self.queues[at].is_empty())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// How many go on until `index` does.
    fn turns_until(queue: &mut CapacityQueue, index: u32) -> usize {
        let mut turns = 1;
        while queue.next().expect("it waits") != index {
            queue.pop(true);
            turns += 1;
        }
        queue.pop(true);
        turns
    }

    #[test]
    fn a_proven_reader_does_not_wait_behind_a_crowd() {
        for turns_before in 0..6 {
            let mut queue = CapacityQueue::default();
            (0..100).for_each(|index| queue.push(index, Standing::New));
            (100..200).for_each(|index| queue.push(index, Standing::Holding));
            (0..turns_before).for_each(|_| queue.pop(true));
            queue.push(1000, Standing::Proven);
            (200..300).for_each(|index| queue.push(index, Standing::New));
            assert!(turns_until(&mut queue, 1000) <= STANDINGS, "after {turns_before}");
        }
    }

    #[test]
    fn the_first_and_the_last_of_each_standing_go_on_soon() {
        for index in [0, 99, 100, 199, 200, 299] {
            let mut queue = CapacityQueue::default();
            (0..100).for_each(|index| queue.push(index, Standing::Proven));
            (100..200).for_each(|index| queue.push(index, Standing::New));
            (200..300).for_each(|index| queue.push(index, Standing::Holding));
            assert!(turns_until(&mut queue, index) <= 2 * STANDINGS, "{index}");
        }
    }

    #[test]
    fn those_that_are_gone_take_no_turn() {
        let mut queue = CapacityQueue::default();
        (0..4).for_each(|index| queue.push(index, Standing::New));
        queue.pop(false);
        assert_eq!(queue.next(), Some(1));
        queue.remove(1);
        assert_eq!(queue.next(), Some(2));
        queue.pop(true);
        queue.pop(true);
        assert!(queue.is_empty() && queue.next().is_none());
    }
}
