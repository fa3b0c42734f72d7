//! A core's event loop on io_uring: runs one iteration (*turn*) after another, and sleeps when
//! idle.
//!
//! The operations of a turn are submitted with one system call, which also waits for the next
//! completions.

use std::mem;
use std::sync::Arc;
use std::time::Duration;

use super::accepting::Acceptors;
use super::listener::Listener;
use super::mesh::Mesh;
use super::node::Node;
use super::pinning::AutoPin;
use super::snapshots::CoreSnapshots;
use super::wakeup_coalescing::{Effort, WakeupCoalescing};
use ringlane_core::{Core, TurnOutcome};
use ringlane_engine::Engine;
use ringlane_sys::net_ring::{NetEvent, NetRing};
use ringlane_sys::prefault::Prefaulter;

mod idling;
mod ring_io;
mod saving;

/// With fewer events in a turn, prefetching has too little to overlap.
const PREFETCHED_EVENTS_MIN: usize = 4;

/// A core with its back end.
pub(super) struct Worker {
    /// Dropped first, because its drop waits until the kernel has released the core's memory.
    net: NetRing,
    core: Core,
    node: Arc<Node>,
    acceptors: Acceptors,
    events: Vec<NetEvent>,
    wakeup_coalescing: WakeupCoalescing,
    doorbell: usize,
    /// A snapshot is being saved or loaded, or an order may have come.
    minds_snapshots: bool,
    prefaulter: Prefaulter,
    pin: Option<Box<AutoPin>>,
}

/// The parts of a worker.
pub(super) struct WorkerParts {
    /// The core's io_uring.
    pub net: NetRing,
    /// The core's ends of the queues between cores.
    pub mesh: Mesh,
    /// The core's engine.
    pub engine: Engine,
    /// State shared by all cores of the node.
    pub node: Arc<Node>,
    /// The core's listeners.
    pub listeners: Vec<Listener>,
    /// Prefaults the shard's memory.
    pub prefaulter: Prefaulter,
    /// The CPU pin, under `--pin auto`.
    pub pin: Option<Box<AutoPin>>,
}

impl Worker {
    /// A worker that has not started.
    pub(super) fn new(parts: WorkerParts) -> Self {
        let WorkerParts { net, mesh, engine, node, listeners, prefaulter, pin } = parts;
        let gather =
            if node.config.cluster.is_some() { Duration::ZERO } else { node.config.gather };
        let listening = listeners.iter().map(Listener::stats).collect();
        Self {
            net,
            doorbell: engine.config().core as usize,
            core: Core::new(engine, node.state.clone(), mesh, listening),
            node,
            acceptors: Acceptors::new(listeners),
            events: Vec::with_capacity(256),
            wakeup_coalescing: WakeupCoalescing::new(gather),
            minds_snapshots: true,
            prefaulter,
            pin,
        }
    }

    /// Runs until the node shuts down and everything due has been sent. Returns its engine.
    ///
    /// It never yields to its executor, which has no other task and might not resume it: see
    /// [`super::executor`].
    pub(super) fn run(mut self, snapshots: &mut Option<CoreSnapshots>) -> Engine {
        self.node.doorbells[self.doorbell].set_ring(self.net.fd());
        self.acceptors.start(&mut self.net);
        loop {
            // The measurement costs a system call or two, so it runs only with debug logging.
            let is_measured = log::max_level() >= log::LevelFilter::Debug;
            let begun = is_measured.then(|| self.core.busy_time());
            let outcome = self.turn();
            let has_stopped = self.core.stop_if_due(outcome);
            self.queue_requests();
            if has_stopped {
                break;
            }
            let saves = self.minds_snapshots && self.save(snapshots);
            let is_busy = outcome == TurnOutcome::Busy || saves || self.core.has_arrivals();
            if is_busy || is_measured {
                self.submit();
            }
            if let Some(begun) = begun {
                self.core.record_turn_time(begun);
            }
            if !is_busy {
                self.wait_for_work();
            }
        }
        self.node.doorbells[self.doorbell].set_ring(-1);
        drop(self.net);
        self.core.into_engine()
    }

    fn turn(&mut self) -> TurnOutcome {
        // Reaped first, so that the turn sees every change of the node that preceded a request.
        let mut events = mem::take(&mut self.events);
        self.net.reap(&mut events);
        self.core.begin_turn();
        self.prefetch(&events);
        for event in events.drain(..) {
            self.handle(event);
        }
        self.events = events;
        let (outcome, now) = (self.core.end_turn(), self.core.now());
        let prefaults = self.prefaulter.follow(self.core.engine_mut().shard_mut(), now);
        if prefaults { TurnOutcome::Busy } else { outcome }
    }

    /// Starts loading the items of each arrival's first request. Most clients send one request at a
    /// time, and the cache misses of several such clients can overlap like those of a pipeline.
    #[inline]
    fn prefetch(&self, events: &[NetEvent]) {
        if events.len() >= PREFETCHED_EVENTS_MIN {
            self.core.engine().prefetch_inputs(events.iter().filter_map(|event| match event {
                NetEvent::Received { buffer, .. } => Some(self.net.bytes(buffer)),
                _ => None,
            }));
        }
    }

    /// The back end's periodic work: reviews its policies and resumes paused listeners.
    fn heartbeat(&mut self) {
        let now = self.core.now();
        self.pin.iter_mut().for_each(|pin| pin.review());
        self.acceptors.resume(&mut self.net, now);
        self.core.set_stale_completions(self.net.stale_completions());
        self.prefaulter.trim(self.core.engine_mut().shard_mut().untouched_mut(), now);
        let traffic = &self.core.engine().traffic();
        let shared_requests = traffic.forwarded + traffic.served;
        self.wakeup_coalescing.review(Effort {
            at: now,
            busy: self.core.busy_time(),
            shared_requests,
        });
    }

    fn submit(&mut self) {
        let wanted = self.net.queue.has_submissions()
            || self.net.queue.is_flagged()
            || self.net.queue.has_work();
        if wanted && let Err(error) = self.net.queue.submit() {
            panic!("io_uring_enter failed for good: {error}");
        }
    }
}
