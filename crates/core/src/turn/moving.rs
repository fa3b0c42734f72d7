//! What a core does to leave one thread and to join another.

use std::cell::RefCell;
use std::rc::Rc;

use super::Core;
use crate::stats::event_loop::EventLoop;
use ringlane_io::IoQueue;

impl Core {
    /// Makes the core a part of a thread's event loop.
    pub(crate) fn attach(&mut self, event_loop: &Rc<RefCell<EventLoop>>, thread: usize) {
        self.core.event_loop().attach(self.number, event_loop, thread);
    }

    /// Whether the core can leave its thread. A script that has begun runs on that thread to its
    /// end, unless the core has stopped.
    pub(crate) fn may_leave(&self) -> bool {
        self.has_stopped || !self.engine().has_running_script()
    }

    /// Requests the end of every operation on the core's sockets. The core starts each one again.
    pub(crate) fn cancel_io(&mut self, io: &mut IoQueue) {
        self.core.context().clients.cancel_io(io);
        self.cluster.iter().for_each(|cluster| cluster.links.cancel_io(io));
        self.replicating.iter().flat_map(|it| &it.tunnels).for_each(|it| it.links.cancel_io(io));
    }

    /// Puts requests back that the back end has not been given, ahead of the later ones.
    pub(crate) fn return_requests(&mut self, mut requests: IoQueue) {
        requests.append(&mut self.io);
        self.io = requests;
    }

    /// Releases everything that ties the core to its thread.
    pub(crate) fn detach(&mut self) {
        self.engine().drop_interpreters();
        let host = self.node().host.clone();
        self.core.event_loop().detach(&host);
    }
}
