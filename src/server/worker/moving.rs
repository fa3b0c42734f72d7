//! Sends the cores that leave a thread to their new threads, and adopts those that arrive.

#![allow(unsafe_code)]

use super::{CoreEdge, Worker, edge};
use ringlane_core::Core;

/// A core between two threads.
pub(in crate::server) struct MovingCore {
    core: DetachedCore,
    edge: Box<CoreEdge>,
}

/// A core that [`ThreadCores::depart`](ringlane_core::ThreadCores::depart) has returned.
struct DetachedCore(Box<Core>);

// SAFETY: a core is not `Send` because its connections share `Rc`s, and because its buffers point
// into its shard. All clones of those `Rc`s move together: `run_core` keeps none, and `depart` has
// dropped the one that the core shared with its thread. Other cores get none, because the compiler
// checks that mesh messages and the engines that neighbours lend each other are `Send`. The old
// thread's back end holds no buffer or memory of the core, since `depart` waits until nothing is in
// flight. Lua interpreters check their thread themselves.
unsafe impl Send for DetachedCore {}

impl Worker {
    /// Starts to run a core.
    pub(super) fn adopt(&mut self, core: Box<Core>, mut edge: Box<CoreEdge>) {
        let number = core.number();
        if core.has_stopped() {
            assert_eq!(number, self.thread, "a stopped core goes home");
            self.stopped = Some((core, edge));
            return;
        }
        edge.acceptors.start(&mut self.net);
        self.edges[number] = Some(edge);
        self.minding_snapshots.insert(number);
        self.group.add(core);
        self.affinity.set_has_guests(self.group.member_count() > 1);
    }

    /// Advances departures and arrivals, between two turns.
    #[inline]
    pub(super) fn move_cores(&mut self) {
        if !self.suspended.is_empty() || !self.group.leaving().is_empty() {
            self.send_cores();
        }
        if std::mem::take(&mut self.checks_inbox) {
            for (_, MovingCore { core, edge }) in self.inboxes.take(self.thread) {
                self.adopt(core.0, edge);
            }
        }
    }

    #[cold]
    fn send_cores(&mut self) {
        for number in self.suspended.clone() {
            if !self.group.leaving().contains(number) {
                self.suspended.remove(number);
                edge(&mut self.edges, number).acceptors.start(&mut self.net);
            }
        }
        for number in self.group.leaving().clone() {
            let acceptors = &mut edge(&mut self.edges, number).acceptors;
            if self.suspended.insert(number) {
                acceptors.suspend(&mut self.net);
            }
            if acceptors.are_idle()
                && let Some((core, thread)) = self.group.depart(number)
            {
                let moving = MovingCore { core: DetachedCore(core), edge: self.take_edge(number) };
                let host = &self.node.host;
                host.wake_thread(self.inboxes.send(host.placement(), number, moving, thread));
                self.affinity.set_has_guests(self.group.member_count() > 1);
            }
        }
    }

    fn take_edge(&mut self, number: usize) -> Box<CoreEdge> {
        self.suspended.remove(number);
        self.minding_snapshots.remove(number);
        self.edges[number].take().expect("the core was on this thread")
    }

    /// Returns the thread's own core if it has stopped, and no other core is here or can come.
    #[cold]
    pub(super) fn take_stopped(&mut self) -> Option<(Box<Core>, Box<CoreEdge>)> {
        let own = self.group.core(self.thread);
        let is_done = match self.group.member_count() {
            0 => self.stopped.is_some(),
            count => count == 1 && own.is_some_and(Core::has_stopped),
        };
        if !is_done || !self.inboxes.close(self.thread) {
            return None;
        }
        self.stopped
            .take()
            .or_else(|| Some((self.group.remove(self.thread), self.take_edge(self.thread))))
    }
}
