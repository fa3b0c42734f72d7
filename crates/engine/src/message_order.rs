//! Gives the Pub/Sub messages of a standalone node with several cores one order.
//!
//! **All subscribers get the same order.** A message takes a number on each core that may have
//! subscribers, in one step, and each core queues messages by their numbers.
//!
//! **That order agrees with the order of commands.** A transaction or script that may publish locks
//! [`MESSAGES_KEY`] along with its keys, and counts as a [`Publisher`] until it has finished. While
//! there is one, `PUBLISH` takes that lock too. Without the lock, a pipeline could wait for the
//! transaction on one shard and precede a later message on another.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Mutex};

use crate::Engine;
use ringlane_types::key::{Database, Key};

/// The key whose lock orders the transactions that publish. Nothing is stored under it.
pub(crate) const MESSAGES_KEY: Key<'static> =
    Key { database: Database::FIRST, bytes: b"\0messages" };

/// The numbers of a node's messages.
#[derive(Debug)]
pub(crate) struct MessageOrder {
    cores: Box<[Counts]>,
    /// Held while a message takes its numbers.
    numbering: Mutex<()>,
    publishers: AtomicUsize,
}

/// The messages for one core, in a cache line of their own.
#[derive(Debug, Default)]
#[repr(align(64))]
struct Counts {
    numbered: AtomicU64,
    queued: AtomicU64,
}

/// The place of a message, or of all messages of a transaction, on one core.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Place {
    pub(crate) core: u32,
    /// `None` on a node whose messages are not numbered.
    pub(crate) number: Option<u64>,
}

/// Counts a transaction or script that may publish, until it is dropped.
#[derive(Debug)]
pub(crate) struct Publisher(Arc<MessageOrder>);

impl Drop for Publisher {
    fn drop(&mut self) {
        self.0.publishers.fetch_sub(1, SeqCst);
    }
}

/// One core's access to the order. A cluster and a node with one core have none.
#[derive(Debug, Default)]
pub(crate) struct CoreMessageOrder {
    shared: Option<Arc<MessageOrder>>,
    core: usize,
}

impl MessageOrder {
    pub(crate) fn new(core_count: usize) -> Self {
        let cores = (0..core_count).map(|_| Counts::default()).collect();
        Self { cores, numbering: Mutex::default(), publishers: AtomicUsize::new(0) }
    }
}

impl CoreMessageOrder {
    pub(crate) fn new(shared: &Arc<MessageOrder>, core: u32) -> Self {
        Self { shared: (shared.cores.len() > 1).then(|| Arc::clone(shared)), core: core as usize }
    }

    /// Whether the node numbers its messages.
    #[inline]
    pub(crate) fn is_active(&self) -> bool {
        self.shared.is_some()
    }

    /// Registers a transaction that may publish. Call this before it claims any key.
    #[inline]
    pub(crate) fn add_publisher(&self) -> Option<Publisher> {
        let shared = self.shared.as_ref()?;
        shared.publishers.fetch_add(1, SeqCst);
        Some(Publisher(Arc::clone(shared)))
    }

    pub(crate) fn has_publishers(&self) -> bool {
        self.shared.as_ref().is_some_and(|it| it.publishers.load(SeqCst) > 0)
    }

    /// Takes a place on each of the `cores`. Each must be used, or its core queues no later message.
    pub(crate) fn take_places(&self, cores: impl Iterator<Item = u32>) -> Vec<Place> {
        let mut places = Vec::from_iter(cores.map(|core| Place { core, number: None }));
        if let Some(shared) = &self.shared {
            let _numbering =
                (places.len() > 1).then(|| shared.numbering.lock().expect("it does not panic"));
            for Place { core, number } in &mut places {
                *number = Some(shared.cores[*core as usize].numbered.fetch_add(1, SeqCst));
            }
        }
        places
    }

    /// The number of the message that this core queues next.
    fn next_number(&self) -> Option<u64> {
        Some(self.shared.as_ref()?.cores[self.core].queued.load(SeqCst))
    }

    /// Whether all messages before this `place` of this core have been queued.
    pub(crate) fn is_next(&self, place: Place) -> bool {
        place.number == self.next_number()
    }

    /// Whether a message has a number of this core, and has not been queued.
    #[inline]
    pub(crate) fn has_pending(&self) -> bool {
        let numbered = self.shared.as_ref().map(|it| it.cores[self.core].numbered.load(SeqCst));
        numbered != self.next_number()
    }

    /// Records that this core has queued the messages of the next place.
    pub(crate) fn record_queued(&self) {
        self.shared.iter().for_each(|it| _ = it.cores[self.core].queued.fetch_add(1, SeqCst));
    }
}

impl Engine {
    /// The number of the message that this core must queue next, if the node numbers them.
    pub fn next_message_number(&self) -> Option<u64> {
        self.router.message_order.next_number()
    }

    /// Records that the message with that number has been queued for the subscribers.
    pub fn record_queued_message(&self) {
        self.router.message_order.record_queued();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_core_queues_its_messages_by_their_numbers() {
        let shared = Arc::new(MessageOrder::new(2));
        let [first, second] = [0, 1].map(|core| CoreMessageOrder::new(&shared, core));
        let (earlier, later) = (first.take_places(0..2), second.take_places(1..2));
        assert!(first.is_next(earlier[0]) && second.is_next(earlier[1]));
        assert!(!second.is_next(later[0]));
        [&first, &second].into_iter().for_each(CoreMessageOrder::record_queued);
        assert!(!first.has_pending() && second.has_pending() && second.is_next(later[0]));

        let publisher = first.add_publisher();
        assert!(second.has_publishers());
        drop(publisher);
        assert!(!second.has_publishers());
    }
}
