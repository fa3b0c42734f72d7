//! Decides the order in which connections get connection memory for long replies.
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
    /// It has sent or received much already.
    Proven,
    /// It has not, and holds nothing that others could have.
    New,
    /// It has not, and holds some connection memory.
    Holding,
}

/// How many standings there are.
const STANDINGS: usize = Standing::Holding as usize + 1;

/// The connections that wait for connection memory for a reply.
#[derive(Debug, Default)]
pub(super) struct CapacityQueue {
    /// By standing, in the order in which they came.
    queues: [VecDeque<u32>; STANDINGS],
    /// Whether it is the turn of the last one of a queue, not of the first.
    last_first: [bool; STANDINGS],
    /// The queue to serve next; if it is empty, the next non-empty queue is served.
    turn: usize,
}

impl CapacityQueue {
    pub(super) fn is_empty(&self) -> bool {
        self.queues.iter().all(VecDeque::is_empty)
    }

    pub(super) fn push(&mut self, index: u32, standing: Standing) {
        self.queues[standing as usize].push_back(index);
    }

    /// The connection whose turn it is.
    pub(super) fn next(&self) -> Option<u32> {
        let at = self.queue_in_turn()?;
        let queue = &self.queues[at];
        if self.last_first[at] { queue.back() } else { queue.front() }.copied()
    }

    /// Removes the connection whose turn it is. If it `went_on`, another queue and the other end of this one
    /// are next.
    pub(super) fn pop(&mut self, went_on: bool) {
        let Some(at) = self.queue_in_turn() else { return };
        let queue = &mut self.queues[at];
        let _ = if self.last_first[at] { queue.pop_back() } else { queue.pop_front() };
        if went_on {
            self.last_first[at] = !self.last_first[at];
            self.turn = (at + 1) % STANDINGS;
        }
    }

    /// Removes a connection that went on out of turn.
    pub(super) fn remove(&mut self, index: u32) {
        self.queues.iter_mut().for_each(|queue| queue.retain(|at| *at != index));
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
    fn whoever_has_shown_that_it_reads_is_not_in_the_midst_of_a_crowd() {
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
