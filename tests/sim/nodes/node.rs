//! One server process of the whole-node simulation: real cores, each with an in-memory replacement
//! for io_uring.

use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use ringlane_config::{ClusterConfig, Config, ListenerKind, ListenerReach};
use ringlane_core::core_message::{CoreCommand, CoreEvent, CoreMessage};
use ringlane_core::mesh::{self, MessageLane};
use ringlane_core::{Core, IdlePlan, NodeParts, SharedNode, TurnOutcome, setup};
use ringlane_engine::ScriptHost;
use ringlane_io::IoEvent;
use ringlane_scripts::{ScriptSettings, Scripts};
use ringlane_testing::back_end::MemoryBackEnd;
use ringlane_testing::network::MemoryNet;
use ringlane_types::hash::HashSecret;

use super::control::Control;

pub const OPERATION_TIMEOUT: Duration = Duration::from_millis(800);

/// The size of a world, and what is not the default in its nodes.
#[derive(Clone, Copy, Debug)]
pub struct Shape {
    /// One for a standalone node.
    pub nodes: usize,
    pub cores: usize,
    /// Small receive buffers split requests anywhere.
    pub buffer_bytes: usize,
}

pub fn address(node: usize) -> SocketAddr {
    SocketAddr::from(([127, 0, 0, node as u8 + 1], 7946))
}

fn config(number: usize, shape: Shape) -> Config {
    let cluster = ClusterConfig {
        node_id: format!("n{number}"),
        join: (0..shape.nodes).map(|node| address(node).into()).collect(),
        replication: ClusterConfig::replication(3, 2, 2).expect("valid"),
        points_per_weight: 8,
        probe_period: Duration::from_millis(200),
        dead_after: Duration::from_millis(600),
        operation_timeout: OPERATION_TIMEOUT,
        ..ClusterConfig::new(address(number))
    };
    Config {
        cpus: vec![0; shape.cores],
        memory_bytes: shape.cores as u64 * (16 << 20),
        cluster: (shape.nodes > 1).then_some(cluster),
        ..Config::default()
    }
}

pub struct SimCore {
    pub core: Core,
    back_end: MemoryBackEnd,
    accepted: Vec<OwnedFd>,
    /// When the core has work without any event.
    due: Option<Duration>,
    is_deferring: bool,
    /// The core runs no turn before this time.
    pub stalled_until: Duration,
}

pub struct SimNode {
    pub state: Arc<SharedNode>,
    pub cores: Vec<SimCore>,
    pub control: Option<Control>,
    lanes: Vec<MessageLane>,
    woken: Arc<AtomicU64>,
    pub paused_until: Duration,
}

impl SimNode {
    pub fn start(number: usize, shape: Shape, clock_ahead: Duration, net: &MemoryNet) -> Self {
        let (config, woken) = (config(number, shape), Arc::new(AtomicU64::new(u64::MAX)));
        let host = net.host_with(clock_ahead, woken.clone());
        let (hash_seed, secret) = (host.random(), HashSecret::of_seed(host.random()));
        let scripts = Arc::new(Scripts::new(ScriptSettings {
            memory_bytes: config.scripts.memory_bytes as usize,
            instructions_max: config.scripts.instructions_max,
            time_limit: config.scripts.time_limit,
            clock: || Duration::ZERO,
            seed: host.random(),
        }));
        let script_host = Arc::new(ScriptHost::new(
            scripts.clone(),
            config.limits(),
            secret.clone(),
            shape.cores,
        ));
        let (meshes, lanes) =
            mesh::build(shape.cores, config.queues.mesh_ring_bytes as usize, &host);
        let parts = NodeParts { host, layers: None, scripts: Some(scripts), other_files: 0 };
        let state = Arc::new(SharedNode::new(config, parts));
        let cores = meshes.into_iter().enumerate().map(|(core, mesh)| {
            let mut engine = setup::engine(&state, core, hash_seed, Rc::new(secret.clone()));
            engine.allow_scripts(script_host.clone());
            SimCore {
                core: Core::new(engine, state.clone(), mesh, Vec::new()),
                back_end: MemoryBackEnd::new(net.clone(), shape.buffer_bytes),
                accepted: Vec::new(),
                due: None,
                is_deferring: false,
                stalled_until: Duration::ZERO,
            }
        });
        let control = (shape.nodes > 1).then(|| Control::new(&state, address(number), hash_seed));
        Self { cores: cores.collect(), state, control, lanes, woken, paused_until: Duration::ZERO }
    }

    /// Has the listener of `core` accept a client's connection.
    pub fn accept(&mut self, core: usize, socket: OwnedFd) {
        self.cores[core].accepted.push(socket);
        self.state.host.wake(core);
    }

    /// Sends a command of the control executor to a core.
    pub fn command(&mut self, core: usize, command: CoreCommand) {
        self.lanes[core].waiting().push_back(CoreMessage::Command(command));
        self.lanes[core].publish();
        self.state.host.wake(core);
    }

    /// Takes the cores' reports to the control executor.
    pub fn take_events(&mut self) -> Vec<CoreEvent> {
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

    /// When a core will run its next turn. A core that nobody wakes sleeps, as in the server.
    pub fn turn_at(&self, number: usize) -> Option<Duration> {
        let core = &self.cores[number];
        let at = match self.woken.load(Relaxed) >> number & 1 {
            1 => Duration::ZERO,
            _ => core.back_end.ready_at().into_iter().chain(core.due).min()?,
        };
        Some(at.max(core.stalled_until).max(self.paused_until))
    }

    pub fn turn(&mut self, number: usize, now: Duration) {
        self.woken.fetch_and(!(1 << number), Relaxed);
        let SimCore { core, back_end, accepted, due, is_deferring, .. } = &mut self.cores[number];
        let completions = back_end.reap(core.engine_mut().shard_mut().memory_mut());
        if *is_deferring && completions.is_empty() && !core.has_arrivals() {
            core.end_deferrals();
        }
        core.begin_turn();
        for socket in accepted.drain(..) {
            core.handle(IoEvent::Accepted {
                socket,
                reach: ListenerReach::Node,
                kind: ListenerKind::PLAIN,
            });
        }
        for completion in completions {
            completion.deliver(|event| assert!(core.handle(event), "a completion is expected"));
        }
        let is_busy = core.end_turn() == TurnOutcome::Busy || core.has_arrivals();
        std::iter::from_fn(|| core.poll_output()).for_each(|request| back_end.submit(request));
        let plan = core.idle_plan();
        let pause = match plan {
            _ if is_busy => Some(Duration::ZERO),
            IdlePlan::Defer(time) | IdlePlan::Pause(time) => Some(time),
            IdlePlan::Poll(_) | IdlePlan::Sleep => None,
        };
        *is_deferring = !is_busy && matches!(plan, IdlePlan::Defer(_));
        *due = pause.into_iter().chain(core.next_deadline()).min().map(|time| now + time);
        core.begin_wait();
    }
}
