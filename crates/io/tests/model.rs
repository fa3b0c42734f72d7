//! Model-checks the hand-over of a core between threads: loom runs the product's source files in
//! every interleaving, and with every order of memory operations that it can produce.

#![allow(dead_code, unreachable_pub, reason = "the included files belong to a library")]

#[path = "../src/core_set.rs"]
mod core_set;
#[path = "../src/placement.rs"]
mod placement;

mod sync {
    pub use loom::sync::Mutex;
    pub use loom::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering, fence};
}

use loom::cell::UnsafeCell;
use loom::sync::Arc;
use loom::thread;

use core_set::SharedCoreSet;
use placement::{Inboxes, Placement, SleepFlag};
use sync::{AtomicBool, Ordering::Relaxed};

/// The core that moves from its home to thread 0.
const CORE: usize = 1;

/// Stands for a shard: loom fails the test if two accesses are not ordered.
type Shard = Arc<UnsafeCell<()>>;

struct Node {
    placement: Placement,
    inboxes: Inboxes<Shard>,
    /// The cores that have published messages for [`CORE`].
    senders: SharedCoreSet,
    sleep: SleepFlag,
    /// Thread 0 has a wake-up pending, which ends its sleep.
    is_woken: AtomicBool,
}

impl Node {
    fn new() -> Arc<Self> {
        let (senders, sleep, is_woken) = Default::default();
        let (placement, inboxes) = (Placement::new(2), Inboxes::new(2));
        Arc::new(Self { placement, inboxes, senders, sleep, is_woken })
    }

    /// What the mesh does when core `from` publishes.
    fn publish(&self, from: usize) {
        if self.senders.insert(from) && self.placement.notify(CORE) == 0 {
            self.is_woken.fetch_or(self.sleep.take_sleeper(), Relaxed);
        }
    }

    /// What thread 0 does until it would sleep. Returns the number of messages that it has found.
    fn run(&self, has_arrived: bool) -> usize {
        let mut found = if has_arrived { self.senders.take().count() } else { 0 };
        loop {
            self.sleep.begin_sleep();
            if !self.placement.has_notified(0) {
                return found;
            }
            self.sleep.end_sleep();
            if self.placement.take_notified(0).contains(CORE) {
                found += self.senders.take().count();
            }
        }
    }
}

fn spawn<T: 'static>(node: &Arc<Node>, body: fn(&Node) -> T) -> thread::JoinHandle<T> {
    let node = node.clone();
    thread::spawn(move || body(&node))
}

fn send_core(node: &Node) -> usize {
    let shard = Shard::default();
    shard.with_mut(|_| ());
    node.inboxes.send(&node.placement, CORE, shard, 0)
}

#[test]
fn a_message_for_a_moving_core_is_found_or_wakes_its_new_thread() {
    loom::model(|| {
        let node = Node::new();
        let (publisher, old) = (spawn(&node, |node| node.publish(0)), spawn(&node, send_core));
        let mut arrived = node.inboxes.take(0);
        if arrived.is_empty() {
            // The notification may come first. The old thread's wake-up follows the core.
            node.placement.take_notified(0);
            old.join().unwrap();
            arrived = node.inboxes.take(0);
        }
        arrived[0].1.with_mut(|_| ());
        let found = node.run(true);
        publisher.join().unwrap();
        assert!(found == 1 || node.is_woken.load(Relaxed));
    });
}

#[test]
fn a_sender_that_leaves_the_notification_to_another_is_not_missed() {
    // Three threads with a loop have too many interleavings to try all.
    let mut model = loom::model::Builder::new();
    model.preemption_bound = Some(2);
    model.check(|| {
        let node = Node::new();
        send_core(&node);
        let publishers = [spawn(&node, |node| node.publish(0)), spawn(&node, |it| it.publish(2))];
        let found = node.run(false);
        publishers.into_iter().for_each(|publisher| publisher.join().unwrap());
        assert!(found == 2 || node.is_woken.load(Relaxed));
    });
}

#[test]
fn a_core_that_is_sent_to_an_ending_thread_is_not_lost() {
    loom::model(|| {
        let node = Node::new();
        let old = spawn(&node, send_core);
        let has_ended = node.inboxes.close(0);
        let thread = old.join().unwrap();
        assert_eq!(thread, if has_ended { CORE } else { 0 });
        assert_eq!(node.inboxes.take(thread).len(), 1);
        assert_eq!(node.placement.notify(CORE), thread);
    });
}
