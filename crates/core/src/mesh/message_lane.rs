//! A two-way queue between two threads, for messages other than item requests.
//!
//! Messages that do not fit wait at the sender, in order. That backlog needs no limit of its own,
//! since the senders bound each kind of message. A connection is handed over once, and has at most
//! one transaction or node-wide command, such as INFO, in flight. A client has a bounded number of
//! publications in flight, and publications from other nodes are dropped if too many wait. Messages
//! about other nodes are bounded by the number of nodes.

use std::collections::VecDeque;

use rtrb::{Consumer, Producer, PushError, RingBuffer};

use crate::core_message::CoreMessage;

/// Maximum messages in transit in one direction.
const MESSAGES: usize = 64;
/// The same for all lanes to one core together, so that memory grows slowly with the pairs of cores.
const CORE_MESSAGES: usize = 2048;

/// One executor's end of a lane.
#[derive(Debug)]
pub struct MessageLane {
    outgoing: Producer<CoreMessage>,
    waiting: VecDeque<CoreMessage>,
    incoming: Consumer<CoreMessage>,
    /// The other end may have a backlog, and the queue has space for it again.
    has_made_space: bool,
}

impl MessageLane {
    /// Both ends of a new lane.
    pub fn pair() -> (Self, Self) {
        Self::pair_among(1)
    }

    /// Both ends of a lane between two of `core_count` cores.
    pub(super) fn pair_among(core_count: usize) -> (Self, Self) {
        let capacity = (CORE_MESSAGES / core_count).min(MESSAGES);
        let (there, there_in) = RingBuffer::new(capacity);
        let (back, back_in) = RingBuffer::new(capacity);
        (Self::new(there, back_in), Self::new(back, there_in))
    }

    fn new(outgoing: Producer<CoreMessage>, incoming: Consumer<CoreMessage>) -> Self {
        Self { outgoing, waiting: VecDeque::new(), incoming, has_made_space: false }
    }

    /// The mutable queue of messages that wait for [`MessageLane::publish`].
    pub fn waiting(&mut self) -> &mut VecDeque<CoreMessage> {
        &mut self.waiting
    }

    /// Sends as much of the backlog as fits. True if the other end must poll: messages have arrived
    /// there, or its own backlog can proceed.
    #[inline]
    pub fn publish(&mut self) -> bool {
        let mut has_news = std::mem::take(&mut self.has_made_space);
        while let Some(message) = self.waiting.pop_front() {
            if let Err(PushError::Full(message)) = self.outgoing.push(message) {
                self.waiting.push_front(message);
                break;
            }
            has_news = true;
        }
        has_news
    }

    /// Whether messages are waiting for space in the queue.
    #[inline]
    pub fn is_behind(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Whether messages have arrived.
    #[inline]
    pub fn has_arrivals(&self) -> bool {
        !self.incoming.is_empty()
    }

    /// Takes the oldest message that has arrived.
    #[inline]
    pub fn take(&mut self) -> Option<CoreMessage> {
        if self.incoming.is_empty() {
            return None;
        }
        self.has_made_space |= self.incoming.slots() == self.incoming.buffer().capacity();
        self.incoming.pop().ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core_message::CoreReply;

    fn numbers(lane: &mut MessageLane) -> Vec<u32> {
        let number = |message| match message {
            CoreMessage::Reply(number, _) => number,
            message => panic!("not sent: {message:?}"),
        };
        std::iter::from_fn(|| lane.take()).map(number).collect()
    }

    #[test]
    fn what_does_not_fit_follows_in_order_once_there_is_room() {
        let (mut near, mut far) = MessageLane::pair();
        let sent: Vec<u32> = (0..2 * MESSAGES as u32 + 1).collect();
        near.waiting().extend(sent.iter().map(|n| CoreMessage::Reply(*n, CoreReply::Done)));
        let mut taken = Vec::new();
        while near.publish() {
            assert!(far.has_arrivals());
            taken.extend(numbers(&mut far));
            // The sender is notified of free space exactly when it may be waiting for some.
            assert_eq!(far.publish(), taken.len() % MESSAGES == 0);
        }
        assert_eq!(taken, sent);
        assert!(!near.is_behind() && !far.has_arrivals());
    }
}
