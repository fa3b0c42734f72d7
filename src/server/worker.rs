//! A thread's event loop: runs one iteration (*turn*) of its cores after another, and
//! sleeps when they are idle.
//!
//! With io_uring, the operations of a turn are submitted with one system call, which also waits for the next
//! completions.

use std::mem;
use std::sync::Arc;
use std::time::Duration;

use super::node::Node;
use super::snapshots::CoreSnapshots;
use super::threads::consolidation::LoadMeter;
use super::threads::pinning::Affinity;
use accepting::Acceptors;
use ringlane_core::{Core, ThreadCores};
use ringlane_engine::Engine;
use ringlane_io::{CoreSet, Inboxes};
use ringlane_sys::net::Net;
use ringlane_sys::net_ring::NetEvent;
use ringlane_sys::prefault::Prefaulter;
use wakeup_coalescing::{Effort, WakeupCoalescing};

pub(crate) mod accepting;
mod idling;
mod moving;
mod ring_io;
mod saving;
pub(crate) mod wakeup_coalescing;

pub(super) use moving::MovingCore;

/// With fewer events in a turn, prefetching has too little to overlap.
const PREFETCHED_EVENTS_MIN: usize = 4;
/// How long a batch waits for another thread's core: a few turns full of scripts. After that, it uses the mesh.
const LOAN_PATIENCE: Duration = Duration::from_millis(20);

/// The parts of the back end that belong to one core, and move with it.
pub(super) struct CoreEdge {
    /// The core's listeners.
    pub acceptors: Acceptors,
    /// Prefaults the shard's memory.
    pub prefaulter: Prefaulter,
    /// The core's side of snapshots and backups.
    pub snapshots: CoreSnapshots,
}

/// A thread's cores with their back end.
pub(super) struct Worker {
    /// Dropped first, because its drop waits until the kernel has released the cores' memory.
    net: Net,
    group: ThreadCores,
    /// By core number.
    edges: Box<[Option<Box<CoreEdge>>]>,
    /// The thread's own core, once it has stopped.
    stopped: Option<(Box<Core>, Box<CoreEdge>)>,
    thread: usize,
    node: Arc<Node>,
    inboxes: Arc<Inboxes<MovingCore>>,
    /// The doorbell has rung, so cores may have arrived.
    checks_inbox: bool,
    /// The cores whose accepts are cancelled.
    suspended: CoreSet,
    /// The cores that save or load a snapshot, or may have an order.
    minding_snapshots: CoreSet,
    events: Vec<NetEvent>,
    wakeup_coalescing: WakeupCoalescing,
    affinity: Box<Affinity>,
    load: LoadMeter,
}

impl Worker {
    /// The worker of the home thread of core `thread`, without any core.
    pub(super) fn new(
        thread: usize,
        net: Net,
        affinity: Box<Affinity>,
        node: Arc<Node>,
        inboxes: Arc<Inboxes<MovingCore>>,
    ) -> Self {
        let gather =
            if node.config.cluster.is_some() { Duration::ZERO } else { node.config.gather };
        Self {
            net,
            group: ThreadCores::new(thread, node.state.clone()),
            edges: node.cores.iter().map(|_| None).collect(),
            stopped: None,
            thread,
            node,
            inboxes,
            checks_inbox: true,
            suspended: CoreSet::default(),
            minding_snapshots: CoreSet::default(),
            events: Vec::with_capacity(256),
            wakeup_coalescing: WakeupCoalescing::new(gather),
            affinity,
            load: LoadMeter::new(thread),
        }
    }

    /// Runs, at first with the thread's own core, until the node shuts down and everything due has
    /// been sent. Returns what that core needs for its last snapshot.
    ///
    /// It never yields to a glommio executor, which has no other task and might not resume it: see
    /// [`super::threads::executor`].
    pub(super) fn run(mut self, core: Core, edge: CoreEdge) -> (Engine, CoreSnapshots) {
        self.node.doorbells[self.thread].set_ring(self.net.address());
        self.adopt(Box::new(core), Box::new(edge));
        let (core, edge) = loop {
            // The measurement costs a system call or two, so it runs only with debug logging.
            let is_measured = log::max_level() >= log::LevelFilter::Debug;
            let begun = is_measured.then(|| self.group.busy_time());
            self.turn();
            self.queue_requests();
            self.minding_snapshots.clone().for_each(|core| self.save(core));
            self.move_cores();
            if self.node.is_stopping()
                && let Some(stopped) = self.take_stopped()
            {
                break stopped;
            }
            let is_busy = self.group.has_work();
            let is_idle = !is_busy && !self.net.has_work();
            self.group.lend(is_idle, &self.minding_snapshots);
            if is_busy || is_measured {
                self.submit();
            }
            if let Some(begun) = begun {
                self.group.record_turn_time(begun);
            }
            if !is_busy {
                self.wait_for_work();
            }
        };
        self.node.doorbells[self.thread].set_ring(-1);
        drop(self.net);
        (core.into_engine(), edge.snapshots)
    }

    fn turn(&mut self) {
        // Reaped first, so that the turn sees every change of the node that preceded a request.
        let mut events = mem::take(&mut self.events);
        self.net.reap(&mut events);
        self.group.gather(LOAN_PATIENCE);
        self.minding_snapshots |= &self.group.begin_turn();
        self.prefetch(&events);
        for event in events.drain(..) {
            self.handle(event);
        }
        self.events = events;
        self.group.end_turn();
        let (now, uptime) = self.group.now();
        for core in self.group.ran() {
            let shard = self.group.core_mut(core).engine_mut().shard_mut();
            if edge(&mut self.edges, core).prefaulter.follow(shard, now) {
                self.group.schedule(core);
            }
        }
        if let Some(consolidation) = &self.node.consolidation
            && self.load.is_due(uptime)
        {
            self.load.report(&self.group, &self.affinity, consolidation, &self.node);
        }
    }

    /// Starts loading the items of each arrival's first request. Most clients send one request at a
    /// time, and the cache misses of several such clients can overlap like those of a pipeline.
    #[inline]
    fn prefetch(&self, events: &[NetEvent]) {
        let engine = |core: usize| self.group.core(core).map(Core::engine);
        if events.len() >= PREFETCHED_EVENTS_MIN
            && let Some(own) = engine(self.thread)
        {
            let inputs = events.iter().filter_map(|event| match event {
                NetEvent::Received { buffer, .. } => Some(self.net.bytes(buffer)),
                _ => None,
            });
            own.prefetch_inputs(inputs, |core| engine(core as usize).map(Engine::shard));
        }
    }

    /// The back end's periodic work: reviews its policies and resumes paused listeners.
    fn heartbeat(&mut self) {
        let (now, _) = self.group.now();
        self.affinity.review();
        self.group.set_stale_completions(self.net.stale_completions());
        let mut shared_requests = 0;
        for core in self.group.cores() {
            let (edge, engine) =
                (edge(&mut self.edges, core), self.group.core_mut(core).engine_mut());
            if !self.node.is_stopping() {
                edge.acceptors.resume(&mut self.net, now);
            }
            edge.prefaulter.trim(engine.shard_mut().untouched_mut(), now);
            edge.prefaulter.collapse_filled(|range| engine.shard().is_filled(range));
            shared_requests += engine.traffic().forwarded + engine.traffic().served;
        }
        if self.group.member_count() == self.edges.len() {
            shared_requests = 0;
        }
        if self.wakeup_coalescing.is_enabled() {
            let busy = self.group.busy_time();
            self.wakeup_coalescing.review(Effort { at: now, busy, shared_requests });
        }
    }

    fn submit(&mut self) {
        if let Err(error) = self.net.submit() {
            panic!("the kernel refuses the core's I/O: {error}");
        }
    }
}

#[inline]
fn edge(edges: &mut [Option<Box<CoreEdge>>], core: usize) -> &mut CoreEdge {
    edges[core].as_mut().expect("the core is on this thread")
}
