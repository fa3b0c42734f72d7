//! One server process of the whole-node simulation: real cores, on threads that each have an
//! in-memory replacement for io_uring.

use std::os::fd::OwnedFd;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use ringlane_config::{ListenerKind, ListenerReach};
use ringlane_core::core_message::{CoreCommand, CoreEvent, CoreMessage};
use ringlane_core::mesh::{self, MessageLane};
use ringlane_core::{Core, IdlePlan, NodeParts, SharedNode, ThreadCores, setup};
use ringlane_io::{CoreSet, Inboxes, IoEvent, Token};
use ringlane_metrics::stats::health::{self, NodeStatus};
use ringlane_replication::shared::LogStatus;
use ringlane_scripts::{ScriptSettings, Scripts};
use ringlane_testing::back_end::{Completion, MemoryBackEnd};
use ringlane_testing::network::MemoryNet;
use ringlane_testing::power_cuts::FaultyDisk;
use ringlane_types::hash::HashSecret;

use crate::control::Control;
use crate::disk::LogWriter;
use crate::shape::{Shape, address};

/// What a machine keeps when its node restarts.
pub(crate) struct Host {
    /// The error of its system clock when the node starts.
    pub(crate) millis_ahead: i64,
    pub(crate) disk: FaultyDisk,
    /// Its last process has left the roster, and has handed its keys over to enough nodes.
    pub(crate) is_drained: bool,
}

struct SimThread {
    thread_cores: ThreadCores,
    back_end: MemoryBackEnd,
    /// When the thread has work without any event.
    due: Option<Duration>,
    is_deferring: bool,
    /// The thread runs no turn before this time.
    stalled_until: Duration,
}

/// A node that runs.
pub struct SimNode {
    /// What its threads share.
    pub state: Arc<SharedNode>,
    /// The threads whose instructions the cost check counts.
    pub counted_threads: std::ops::Range<usize>,
    /// Whether it also counts the work of the thread that writes the write-ahead log.
    pub counts_log_writer: bool,
    threads: Vec<SimThread>,
    /// For each core, the connections in its listener's queue.
    accepted: Vec<Vec<OwnedFd>>,
    inboxes: Inboxes<Box<Core>>,
    log: Option<LogWriter>,
    pub(crate) control: Option<Control>,
    lanes: Vec<MessageLane>,
    woken: Arc<AtomicU64>,
    pub(crate) paused_until: Duration,
    /// The current error of the system clock.
    pub(crate) millis_ahead: Arc<AtomicI64>,
}

impl SimNode {
    pub(crate) fn start(number: usize, shape: &Shape, machine: &Host, net: &MemoryNet) -> Self {
        let (config, woken) = (shape.config_of(number), Arc::new(AtomicU64::new(u64::MAX)));
        let cores = shape.cores_of(number);
        let millis_ahead = Arc::new(AtomicI64::new(machine.millis_ahead));
        let host = net.host_with(cores, millis_ahead.clone(), woken.clone());
        let (hash_seed, secret) = (host.random(), HashSecret::of_seed(host.random()));
        let scripts = Arc::new(Scripts::new(ScriptSettings {
            memory_bytes: config.scripts.memory_bytes as usize,
            instructions_max: config.scripts.instructions_max,
            time_limit: config.scripts.time_limit,
            clock: || Duration::ZERO,
            seed: host.random(),
        }));
        let (meshes, lanes) = mesh::build(cores, config.queues.mesh_ring_bytes as usize, &host);
        let parts = NodeParts {
            host,
            layers: None,
            scripts: Some(scripts),
            other_files: 0,
            layout: ringlane_config::ShardLayout {
                is_pooled: true,
                has_overdraft: shape.replicated_log.is_some(),
            },
            replicated_log: shape.replicated_log,
        };
        let mut config = ringlane_config::NodeConfig::from(config);
        config.later = shape.later.clone();
        let state = Arc::new(SharedNode::new(config, parts));
        let script_host = setup::script_host(&state, &meshes[0], secret.clone());
        let mut engines = Vec::from_iter((0..cores).map(|core| {
            let mut engine = setup::engine(&state, core, hash_seed, Rc::new(secret.clone()));
            engine.allow_scripts(script_host.clone().expect("the node runs scripts"));
            engine
        }));
        let (log, recovered) = (shape.has_disk())
            .then(|| LogWriter::recover(&state, machine.disk.clone(), &mut engines))
            .unzip();
        let threads = meshes.into_iter().zip(engines).enumerate().map(|(core, (mesh, engine))| {
            let mut thread_cores = ThreadCores::new(core, state.clone());
            thread_cores.add(Box::new(Core::new(engine, state.clone(), mesh, Vec::new())));
            SimThread {
                thread_cores,
                back_end: MemoryBackEnd::new(net.clone(), shape.buffer_bytes),
                due: None,
                is_deferring: false,
                stalled_until: Duration::ZERO,
            }
        });
        let control = (shape.is_cluster())
            .then(|| Control::new(&state, address(number), hash_seed, recovered.flatten()));
        Self {
            counted_threads: 0..cores,
            counts_log_writer: false,
            threads: threads.collect(),
            accepted: (0..cores).map(|_| Vec::new()).collect(),
            inboxes: Inboxes::new(cores),
            state,
            log,
            control,
            lanes,
            woken,
            paused_until: Duration::ZERO,
            millis_ahead,
        }
    }

    /// How often one of its threads has borrowed a core, or has passed a batch of messages to one.
    pub fn handover_count(&self) -> u64 {
        let loans: u64 = self.threads.iter().map(|it| it.thread_cores.loan_count()).sum();
        loans + self.cores().map(Core::batches_sent).sum::<u64>()
    }

    /// Its cores, in no particular order.
    pub fn cores(&self) -> impl Iterator<Item = &Core> {
        self.threads
            .iter()
            .flat_map(|it| it.thread_cores.cores().filter_map(|core| it.thread_cores.core(core)))
    }

    /// The first line of `ringlane cluster status`; `None` until it has a cluster.
    pub fn summary(&self) -> Option<String> {
        self.state.members()?.summary(self.state.config.cluster.as_ref()?.replication)
    }

    /// Whether its `/safe-to-stop` passes.
    pub fn is_safe_to_stop(&self) -> bool {
        let (Some(view), Some(cluster)) = (self.state.members(), &self.state.config.cluster) else {
            return false;
        };
        let known = Some((&*view, cluster.replication));
        let (status, _) = health::report(self.is_leaving(), known, self.state.clock.now());
        status == NodeStatus::Ok && health::stop_hazard(&view, cluster.replication).is_none()
    }

    /// Its part in the replicated log, if it runs that.
    pub fn log_status(&self) -> Option<LogStatus> {
        self.state.running_log().map(|it| it.status().clone())
    }

    /// A core, on whichever thread it runs.
    pub fn core_mut(&mut self, core: usize) -> &mut Core {
        let thread = self.threads.iter_mut().find(|it| it.thread_cores.core(core).is_some());
        thread.expect("every core has a thread").thread_cores.core_mut(core)
    }

    /// Has the listener of `core` accept a client's connection.
    pub(crate) fn accept(&mut self, core: usize, socket: OwnedFd) {
        self.accepted[core].push(socket);
        self.state.host.wake(core);
    }

    /// Sends a command of the control executor to a core.
    pub(crate) fn command(&mut self, core: usize, command: CoreCommand) {
        self.lanes[core].waiting().push_back(CoreMessage::Command(command));
        self.lanes[core].publish();
        self.state.host.wake(core);
    }

    pub(crate) fn control(&mut self) -> &mut Control {
        let control = self.control.as_mut().expect("a cluster node");
        control.deadline.take();
        control
    }

    pub(crate) fn is_leaving(&self) -> bool {
        self.control.as_ref().is_some_and(|control| control.leaves_at.is_some())
    }

    pub(crate) fn command_all(&mut self, command: impl Fn() -> CoreCommand) {
        (0..self.state.config.core_count()).for_each(|core| self.command(core, command()));
    }

    /// Takes the cores' reports to the control executor.
    pub(crate) fn take_events(&mut self) -> Vec<CoreEvent> {
        let mut events = Vec::new();
        for (core, lane) in self.lanes.iter_mut().enumerate() {
            while let Some(CoreMessage::Event(event)) = lane.take() {
                events.push(event);
            }
            if lane.publish() {
                self.state.host.wake(core);
            }
        }
        events
    }

    /// Keeps a thread from running before `until`.
    pub(crate) fn stall(&mut self, thread: usize, until: Duration) {
        self.threads[thread].stalled_until = until;
    }

    /// See [`LogWriter::delay_syncs`].
    pub(crate) fn delay_syncs(&mut self, delay: Duration, until: Duration) {
        self.log.iter_mut().for_each(|log| log.delay_syncs(delay, until));
    }

    /// When any part of the node has work.
    pub(crate) fn due(&self, now: Duration) -> Option<Duration> {
        let turns = (0..self.threads.len()).filter_map(|thread| self.turn_at(thread));
        let log = self.log.as_ref().and_then(LogWriter::due);
        let control = self.control.as_ref().and_then(|it| it.wait(self.state.clock.now()));
        let control = control.map(|wait| now + wait).into_iter().chain(self.review_at());
        Some(turns.chain(log).chain(control).min()?.max(self.paused_until))
    }

    /// When a node of the replicated log looks for stalls next. Other nodes review only at their manager's ticks.
    pub(crate) fn review_at(&self) -> Option<Duration> {
        self.state.replication.as_ref().and(self.control.as_ref()).map(|it| it.review_at)
    }

    pub(crate) fn run_disk(&mut self, now: Duration) {
        if let Some(log) = &mut self.log {
            log.run(&self.state, now, |work| run(self.counts_log_writer, work));
        }
    }

    /// When a thread will run its next turn. A thread that nobody wakes sleeps, as in the server.
    pub(crate) fn turn_at(&self, number: usize) -> Option<Duration> {
        let thread = &self.threads[number];
        let at = match self.woken.load(Relaxed) >> number & 1 {
            1 => Duration::ZERO,
            _ => thread.back_end.ready_at().into_iter().chain(thread.due).min()?,
        };
        Some(at.max(thread.stalled_until).max(self.paused_until))
    }

    /// Runs a turn of a thread, which can borrow the cores of the `lenders`. Returns the number of cores that
    /// have left it.
    pub(crate) fn turn(&mut self, number: usize, lenders: &[usize], now: Duration) -> usize {
        for &lender in lenders {
            let is_idle = self.turn_at(lender).is_none_or(|at| at > now);
            self.threads[lender].thread_cores.lend(is_idle, &CoreSet::default());
        }
        let leaving = self.run_turn(number, now);
        lenders.iter().for_each(|lender| self.threads[*lender].thread_cores.reclaim());
        let count = leaving.len();
        leaving.into_iter().for_each(|(core, to)| self.send(core, to));
        count
    }

    /// Returns the cores that leave the thread, each with its destination.
    fn run_turn(&mut self, number: usize, now: Duration) -> Vec<(Box<Core>, usize)> {
        self.woken.fetch_and(!(1 << number), Relaxed);
        let SimThread { thread_cores, back_end, due, is_deferring, .. } = &mut self.threads[number];
        let completions = back_end.reap(|token: Token, at, bytes: &[u8]| {
            let core = thread_cores.core_mut(token.core());
            core.receive_target(token, at..at + bytes.len()).copy_from_slice(bytes);
        });
        if *is_deferring && completions.is_empty() && !thread_cores.has_work() {
            thread_cores.end_deferrals();
        }
        let is_counted = self.counted_threads.contains(&number);
        run(is_counted, || run_cores(thread_cores, &mut self.accepted, completions));
        thread_cores
            .cores()
            .filter_map(|core| thread_cores.core(core))
            .for_each(Core::check_invariants);
        std::iter::from_fn(|| thread_cores.poll_output())
            .for_each(|request| back_end.submit(request));
        let leaving = Vec::from_iter(
            thread_cores.leaving().clone().filter_map(|core| thread_cores.depart(core)),
        );
        let (is_busy, plan) = (thread_cores.has_work(), thread_cores.idle_plan());
        let pause = match plan {
            _ if is_busy => Some(Duration::ZERO),
            IdlePlan::Defer(time) => Some(time),
            IdlePlan::Poll(_) | IdlePlan::Sleep => None,
        };
        *is_deferring = !is_busy && matches!(plan, IdlePlan::Defer(_));
        let uptime = thread_cores.begin_wait();
        let deadline = thread_cores.next_deadline().map(|at| at.saturating_sub(uptime));
        *due = pause.into_iter().chain(deadline).min().map(|time| now + time);
        leaving
    }

    /// Moves a core to a thread at once, so that checks always find it. The thread may be stalled.
    fn send(&mut self, core: Box<Core>, thread: usize) {
        let host = &self.state.host;
        host.wake_thread(self.inboxes.send(host.placement(), core.number(), core, thread));
        for (_, core) in self.inboxes.take(thread) {
            self.threads[thread].thread_cores.add(core);
        }
    }
}

/// Runs `work`, which the cost checks see if it `is_counted`.
fn run(is_counted: bool, work: impl FnOnce()) {
    let mut work = Some(work);
    let work = &mut || work.take().expect("it runs once")();
    if is_counted { run_counted(work) } else { work() }
}

/// The cost checks count the instructions of this function, and find it by name.
#[inline(never)]
fn run_counted(work: &mut dyn FnMut()) {
    work();
    // Keeps the call above from becoming a jump.
    std::hint::black_box(());
}

/// The product's part of a turn.
#[inline(never)]
fn run_cores(
    thread_cores: &mut ThreadCores,
    accepted: &mut [Vec<OwnedFd>],
    completions: Vec<Completion>,
) {
    thread_cores.gather(Duration::ZERO);
    thread_cores.begin_turn();
    for core in thread_cores.cores() {
        for socket in accepted[core].drain(..) {
            let (reach, kind) = (ListenerReach::Node, ListenerKind::PLAIN);
            thread_cores.accept(core, IoEvent::Accepted { socket, reach, kind });
        }
    }
    for completion in completions {
        completion.deliver(|event| assert!(thread_cores.handle(event), "a completion is expected"));
    }
    thread_cores.end_turn();
}
