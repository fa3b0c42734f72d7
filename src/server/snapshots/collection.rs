//! Instructs the cores, and collects the records of their snapshot: for the snapshot writer, or for a backup.

use std::io;
use std::sync::mpsc::{self, Receiver, Sender};
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use super::core::{Handover, Order, emptied};
use super::unsaved::Unsaved;
use crate::server::node::Node;
use ringlane_coordinator::ListedKeys;
use ringlane_engine::SaveStart;
use ringlane_snapshot::CoreSummary;

/// One channel to each core.
pub(super) struct CoreOrders {
    senders: Vec<Sender<Order>>,
    /// A shard takes one snapshot at a time.
    saving: Mutex<()>,
}

impl CoreOrders {
    pub(super) fn new(senders: Vec<Sender<Order>>) -> Self {
        Self { senders, saving: Mutex::default() }
    }

    pub(super) fn len(&self) -> usize {
        self.senders.len()
    }

    pub(super) fn send(&self, node: &Node, core: usize, order: Order) {
        // A core that is gone has stopped, or has ended the process.
        let _ = self.senders[core].send(order);
        node.host.wake(core);
    }

    pub(super) fn send_all(&self, node: &Node, order: impl Fn() -> Order) {
        (0..self.len()).for_each(|core| self.send(node, core, order()));
    }

    /// Waits until no snapshot is running, and lets no other thread begin one.
    pub(super) fn lock(&self) -> MutexGuard<'_, ()> {
        self.saving.lock().expect("a panic ends the process")
    }

    /// Like [`Self::lock`], without waiting.
    pub(super) fn try_lock(&self) -> Option<MutexGuard<'_, ()>> {
        self.saving.try_lock().ok()
    }
}

/// A snapshot that the cores are taking. If it is dropped before it is complete, they abandon it.
pub(super) struct Collection<'c> {
    node: &'c Node,
    orders: &'c CoreOrders,
    handovers: Receiver<Handover>,
    /// The number of cores that have begun, and of those that are still scanning their keys.
    begun: usize,
    walking: usize,
    summaries: Vec<Option<CoreSummary>>,
    /// What the cores knew at first.
    pub(super) start: SaveStart,
    /// After [`Order::SaveShare`], the keys of the share.
    pub(super) listed: Option<ListedKeys>,
}

impl<'c> Collection<'c> {
    /// Gives each core the `order` to begin. The caller has [locked](CoreOrders::lock) the orders.
    pub(super) fn begin(
        node: &'c Node,
        orders: &'c CoreOrders,
        order: impl Fn(Sender<Handover>) -> Order,
    ) -> Self {
        let (sender, handovers) = mpsc::channel();
        orders.send_all(node, || order(sender.clone()));
        Self {
            node,
            orders,
            handovers,
            begun: 0,
            walking: orders.len(),
            summaries: vec![None; orders.len()],
            start: SaveStart { changes: 0, libraries: None },
            listed: None,
        }
    }

    pub(super) fn has_begun(&self) -> bool {
        self.begun == self.orders.len()
    }

    pub(super) fn is_complete(&self) -> bool {
        self.summaries.iter().all(Option::is_some)
    }

    /// The summary of each core, once the snapshot is complete.
    pub(super) fn summaries(&self) -> impl Iterator<Item = CoreSummary> {
        self.summaries.iter().flatten().cloned()
    }

    /// Handles the next message of a core, if it comes within the `timeout`. `write` gets a core and its records.
    pub(super) fn advance(
        &mut self,
        timeout: Duration,
        write: impl FnOnce(usize, &[u8]) -> io::Result<()>,
    ) -> Result<(), Unsaved> {
        match self.handovers.recv_timeout(timeout) {
            Ok(Handover::Batch(core, batch)) => {
                write(core, &batch)?;
                self.orders.send(self.node, core, Order::Written(emptied(batch)));
            }
            Ok(Handover::Listed(listed)) => {
                let unlisted = || Unsaved::Failed("keys are moving, or have no leader".into());
                self.listed = Some(listed.ok_or_else(unlisted)?);
            }
            Ok(Handover::Begun(SaveStart { changes, libraries })) => {
                self.begun += 1;
                self.start.changes += changes;
                self.start.libraries = self.start.libraries.take().or(libraries);
            }
            Ok(Handover::Walked) => {
                self.walking -= 1;
                if self.walking == 0 {
                    self.orders.send_all(self.node, || Order::Close);
                }
            }
            Ok(Handover::Closed(core, summary)) => self.summaries[core] = Some(*summary),
            Ok(Handover::Overrun) => return Err(Unsaved::Overrun),
            Err(_) => {}
        }
        Ok(())
    }
}

impl Drop for Collection<'_> {
    fn drop(&mut self) {
        if !self.is_complete() {
            self.orders.send_all(self.node, || Order::Abandon);
        }
    }
}
