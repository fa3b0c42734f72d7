//! Stores the keys of the first load over several connections, while the next keys are read.
//!
//! Each connection has a thread and at most one batch. A batch returns with its outcomes, so the
//! thread that has allocated the items also frees them.

use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread::Scope;

use crate::client::Port;
use crate::transfer::node::Node;
use crate::transfer::{Destination, Fate, Item};
use ringlane_types::ValueType;
use ringlane_types::time::Deadline;

const WRITER_COUNT: usize = 4;
/// A batch is full with this many keys or bytes.
const BATCH_KEYS: usize = 2000;
const BATCH_BYTES: usize = 512 << 10;
/// A batch with a longer value travels alone. Such a value may need a transaction, and much of the
/// node's connection memory.
const SHORT_BYTES: usize = 64 << 10;

/// A key travels with its remaining TTL, which must not overflow if it arrives a minute late.
const DEADLINE_MILLIS_MAX: u64 = i64::MAX as u64 - 60_000;

/// Caps the deadline of an item, since programs use the greatest number to mean "never".
pub(super) fn with_storable_deadline(mut item: Item) -> Item {
    if !item.deadline.is_never() && item.deadline.as_millis() > DEADLINE_MILLIS_MAX {
        item.deadline = Deadline::from_millis(DEADLINE_MILLIS_MAX);
    }
    item
}

struct Outcome {
    items: Vec<Item>,
    fates: Result<Vec<Fate>, String>,
}

struct Writer {
    batches: Sender<Vec<Item>>,
    outcomes: Receiver<Outcome>,
    is_busy: bool,
}

/// Each method passes the items that are done to `count`.
pub(super) struct Writers {
    /// The first is the next to get a batch.
    writers: [Writer; WRITER_COUNT],
    batch: Vec<Item>,
    batch_bytes: usize,
    /// The last batch had a long value.
    was_long: bool,
}

impl Writer {
    fn start<'s>(scope: &'s Scope<'s, '_>, port: Port<'s>) -> Self {
        let ((batches, inbox), (outbox, outcomes)) = (channel::<Vec<Item>>(), channel());
        scope.spawn(move || {
            let mut node = Node::new(port);
            for mut items in inbox {
                // A node with several cores is slow at RESTORE commands that alternate with SET.
                items.sort_by_key(|it| (it.key.database, it.value.value_type != ValueType::String));
                let fates = node.store(&items);
                // After an error, nobody waits for it.
                let _ = outbox.send(Outcome { items, fates });
            }
        });
        Self { batches, outcomes, is_busy: false }
    }

    fn finish(&mut self, count: &mut impl FnMut(&Item, Fate)) -> Result<(), String> {
        if std::mem::take(&mut self.is_busy) {
            let Outcome { items, fates } = self.outcomes.recv().expect("the thread does not panic");
            items.iter().zip(fates?).for_each(|(item, fate)| count(item, fate));
        }
        Ok(())
    }
}

impl Writers {
    /// The threads end when this is dropped.
    pub(super) fn start<'s>(scope: &'s Scope<'s, '_>, port: Port<'s>) -> Self {
        let writers = std::array::from_fn(|_| Writer::start(scope, port));
        Self { writers, batch: Vec::new(), batch_bytes: 0, was_long: false }
    }

    pub(super) fn add(
        &mut self,
        item: Item,
        count: &mut impl FnMut(&Item, Fate),
    ) -> Result<(), String> {
        self.batch_bytes += item.key.bytes.len() + item.value.content.len();
        self.batch.push(with_storable_deadline(item));
        let is_full = self.batch.len() >= BATCH_KEYS || self.batch_bytes >= BATCH_BYTES;
        if is_full { self.send(count) } else { Ok(()) }
    }

    /// Hands over the batch, full or not.
    pub(super) fn send(&mut self, count: &mut impl FnMut(&Item, Fate)) -> Result<(), String> {
        let is_long = self.batch.iter().any(|item| item.value.content.len() > SHORT_BYTES);
        let awaited = if is_long || self.was_long { WRITER_COUNT } else { 1 };
        self.writers[..awaited].iter_mut().try_for_each(|writer| writer.finish(count))?;
        let next = Vec::with_capacity(self.batch.len());
        let batch = std::mem::replace(&mut self.batch, next);
        self.writers[0].batches.send(batch).expect("the thread does not panic");
        self.writers[0].is_busy = true;
        self.writers.rotate_left(1);
        (self.batch_bytes, self.was_long) = (0, is_long);
        Ok(())
    }

    /// Waits until every item is done.
    pub(super) fn finish(mut self, count: &mut impl FnMut(&Item, Fate)) -> Result<(), String> {
        self.send(count)?;
        self.writers.iter_mut().try_for_each(|writer| writer.finish(count))
    }
}
