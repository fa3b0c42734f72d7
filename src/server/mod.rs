//! The server's I/O: threads, executors, sockets, clocks and signal handling. The `ringlane-*`
//! crates hold the logic that this module drives.

use std::backtrace::{Backtrace, BacktraceStatus};
use std::fmt;
use std::io::{self, Write};
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::rc::Rc;
use std::sync::{Arc, mpsc};

use ringlane_config::{Config, LogFormat, NodeConfig};
use ringlane_core::Core;
use ringlane_engine::{LoadingState, ScriptHost};
use ringlane_io::Inboxes;
use ringlane_sys::prefault::{self, PrefaultSender, Prefaulter};
use ringlane_sys::process;
use ringlane_sys::random::{draw_secret, random_seed};
use ringlane_types::hash::HashSecret;

mod admin;
mod back_end;
mod cluster;
pub(crate) mod control;
mod control_executor;
mod etcd;
mod journal;
#[cfg(test)]
mod layer_tests;
mod linux;
mod listener;
pub mod log_writer;
pub mod mesh;
mod node;
mod owned_path;
pub mod preflight;
#[doc(hidden)]
pub mod program;
mod reloading;
mod running_node;
#[cfg(test)]
mod scratch;
mod scripts;
pub mod signals;
pub mod snapshots;
mod stored_data;
pub(crate) mod threads;
mod warm;
mod worker;

pub use ringlane_core::core_message;
pub use ringlane_core::node::quota;
pub use ringlane_sys::{doorbell, host};

/// A thread's io_uring for sockets, and the types of its operations.
pub mod net_ring {
    pub use ringlane_sys::net_ring::*;

    /// The ring. Its caller must keep each descriptor open until the operation has completed.
    #[deprecated = "its safe methods take descriptors that they do not own; use the `io-uring` crate"]
    pub type NetRing = ringlane_sys::net_ring::NetRing;
}

/// Files that hold secrets.
pub mod secret_file {
    pub use ringlane_sys::secret_file::{read, read_key};
}

/// TLS certificates and their files.
pub mod tls {
    pub use ringlane_tls::{Tls, certificate, pem_files};
}

/// The file of users.
pub mod users_file {
    pub use ringlane_sys::users_file::{hash_password, read_users};
}

use doorbell::Doorbell;
use listener::Listener;
use log_writer::LogWriter;
use mesh::{Mesh, MessageLane};
use node::Node;
use owned_path::pid_file::{self, PidFileError};
use ringlane_core::node::Dismissal;
use signals::Signals;
use snapshots::{Backups, CoreSnapshots, SnapshotWriter};
use threads::executor::CoreThread;
use threads::pinning::Affinity;
use tls::Tls;
use warm::{Beginning, CoreMemory, WarmMemory};
use worker::accepting::Acceptors;
use worker::{CoreEdge, MovingCore, Worker};

const CLOCK_SET_BACK: &str =
    "the system clock was set back before this node could join its cluster: start the node again";

/// Why the server could not start or had to stop.
#[derive(Debug)]
pub enum ServerError {
    /// An address or path cannot be listened on.
    Listen {
        /// The address or path.
        address: String,
        /// The cause.
        error: io::Error,
    },
    /// A core could not start.
    Core {
        /// Its CPU.
        cpu: usize,
        /// The cause.
        reason: String,
    },
    /// A file of the TLS settings cannot be used; this sentence says why.
    Tls(String),
    /// A snapshot cannot be loaded or saved; this sentence says why.
    Snapshot(String),
    /// The persistent memory cannot be used; this sentence says why.
    Memory(String),
    /// Signals cannot be received.
    Signals(io::Error),
    /// An eventfd cannot be created.
    Doorbell(io::Error),
    /// The kernel provides no random numbers.
    Random(io::Error),
    /// The control executor could not start.
    Control(io::Error),
    /// The prefault thread could not start.
    Prefault(io::Error),
    /// The process id cannot be written.
    PidFile(PidFileError),
    /// Another process has taken this node's place in its cluster.
    Superseded {
        /// The id that both use.
        node_id: String,
        /// The address of the other process.
        by: SocketAddr,
    },
}

impl ServerError {
    /// The exit code of the process. A place in the cluster may become free later, so this code
    /// differs from that of errors that a restart does not fix.
    pub fn exit_code(&self) -> u8 {
        match self {
            ServerError::Superseded { .. } => 3,
            // A further variant would break the programs that match on this type.
            ServerError::Snapshot(sentence) if sentence == CLOCK_SET_BACK => 3,
            _ => 1,
        }
    }
}

impl fmt::Display for ServerError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ServerError::Listen { address, error } => {
                write!(f, "cannot listen on {address}: {error}")
            }
            ServerError::Core { cpu, reason } => {
                write!(f, "cannot start a core on CPU {cpu}: {reason}")
            }
            ServerError::Tls(sentence)
            | ServerError::Memory(sentence)
            | ServerError::Snapshot(sentence) => f.write_str(sentence),
            ServerError::Signals(error) => write!(f, "cannot receive signals: {error}"),
            ServerError::Doorbell(error) => write!(f, "cannot create an eventfd: {error}"),
            ServerError::Random(error) => {
                write!(f, "cannot get random hash keys from the kernel: {error}")
            }
            ServerError::Control(error) => {
                write!(f, "cannot start the control executor: {error}")
            }
            ServerError::Prefault(error) => write!(
                f,
                "cannot start the prefault thread ({error}): raise the limit with `ulimit -u` or \
                 TasksMax of the systemd unit"
            ),
            ServerError::PidFile(error) => write!(f, "{error}"),
            ServerError::Superseded { node_id, by } => write!(
                f,
                "another process runs as node {node_id} at {by}: stop it, or give one of the two \
                 another --node-id"
            ),
        }
    }
}

impl std::error::Error for ServerError {}

/// Runs a node until a signal (see [`signals`]) or a client stops it. Log lines go to `log` through
/// the `log` crate.
///
/// # Errors
/// If it cannot start. Once it runs, a failing core ends the process.
pub fn run(config: Config, signals: Signals, log: &LogWriter) -> Result<(), ServerError> {
    run_node(config.into(), signals, log)
}

fn run_node(mut config: NodeConfig, signals: Signals, log: &LogWriter) -> Result<(), ServerError> {
    if let Some(note) = back_end::choose(config.released_mut()) {
        log::info!(kind = "start"; "{note}");
    }
    end_process_on_panic(log.clone(), config.log_format);
    process::keep_long_buffers_apart();
    if config.has_secrets() {
        process::forbid_core_dumps();
    }
    let core_count = config.core_count();
    let listeners = (0..core_count)
        .map(|core| listener::open(&config, core))
        .collect::<Result<Vec<_>, _>>()
        .map_err(|(address, error)| ServerError::Listen { address, error })?;
    let admin =
        admin::open(&config).map_err(|(address, error)| ServerError::Listen { address, error })?;
    let others = cluster::sockets::open(&config)
        .map_err(|(address, error)| ServerError::Listen { address, error })?;
    let StartedCores { node, handles, lanes, snapshot_writer, backups, hash_seed, memory } =
        start_cores(config, listeners, random_seed())?;
    let pid_file = node.config.pid_file.as_deref().map(pid_file::write);
    let pid_file = pid_file.transpose().map_err(ServerError::PidFile)?;
    let control = control_executor::start(node.clone(), lanes, admin, others, hash_seed)
        .map_err(ServerError::Control)?;
    let listening = signals.deliver_to(node.clone()).map_err(ServerError::Signals)?;
    let keeping = snapshot_writer.map_or(Ok(None), |snapshot_writer| {
        snapshot_writer.start(node.clone(), hash_seed, memory.as_deref())
    });
    let backing_up = backups.start(&node);
    if keeping.is_err() || backing_up.is_err() {
        node.stop();
    } else if !node.is_stopping() {
        announce(&node);
        control::service_manager::report_ready();
    }
    handles.into_iter().for_each(CoreThread::join);
    // A node that is stopped while it loads saves nothing.
    let saves = matches!(keeping, Ok(Some(_)));
    let kept = keeping.and_then(|it| it.map_or(Ok(()), |it| it.join().expect("panics end it all")));
    node.live_limits.record(&node);
    node.end();
    let _ = control.join();
    listening.end();
    drop(pid_file);
    kept.and(backing_up).map_err(ServerError::Snapshot)?;
    memory.iter().filter(|_| saves).for_each(|memory| memory.record_saved(&node));
    node.stored.refusal().cloned().map_or(Ok(()), Err).map_err(ServerError::Snapshot)?;
    log::info!(kind = "stop"; "stopped after running for {:.1} s", node.clock.uptime().as_secs_f64());
    match (node.dismissal(), &node.config.cluster) {
        (Some(Dismissal::ClockSetBack), _) => Err(ServerError::Snapshot(CLOCK_SET_BACK.into())),
        (Some(Dismissal::Superseded(by)), Some(cluster)) => {
            Err(ServerError::Superseded { node_id: cluster.node_id.clone(), by })
        }
        _ => Ok(()),
    }
}

/// The cores of a node.
struct StartedCores {
    node: Arc<Node>,
    handles: Vec<CoreThread>,
    /// The control executor's lanes to the cores.
    lanes: Vec<MessageLane>,
    /// The snapshot writer, if the node takes snapshots. The cores wait for it.
    snapshot_writer: Option<SnapshotWriter>,
    /// Serves SYNC, once the data has been loaded.
    backups: Backups,
    /// The seed of the hash that maps keys to cores.
    hash_seed: u64,
    /// The cores' persistent memory, if configured.
    memory: Option<Arc<WarmMemory>>,
}

/// Starts the cores, each with its listeners. A warm restart may override `hash_seed`.
fn start_cores(
    config: NodeConfig,
    listeners: Vec<Vec<Listener>>,
    hash_seed: u64,
) -> Result<StartedCores, ServerError> {
    let core_count = config.core_count();
    let doorbells = (0..=core_count)
        .map(|_| eventfd().map(Doorbell::new))
        .collect::<io::Result<Arc<[_]>>>()
        .map_err(ServerError::Doorbell)?;
    process::reserve_descriptors(doorbells[0].eventfd(), preflight::files_needed(&config));
    let secret = draw_secret().map_err(ServerError::Random)?;
    let tls = config.tls.as_ref().map(Tls::load).transpose().map_err(ServerError::Tls)?;
    let (snapshot_writer, backups, mut snapshots) =
        SnapshotWriter::open(&config).map_err(ServerError::Snapshot)?;
    let hash_seed = snapshot_writer
        .as_ref()
        .map_or(hash_seed, |snapshot_writer| snapshot_writer.persistent_seed(hash_seed));
    let Beginning { hash_seed, hash_secret, memory, cores: mut memories, layout } =
        warm::begin(&config, hash_seed, secret).map_err(ServerError::Memory)?;
    let other_files = preflight::files_besides_connections(core_count, &config);
    let node = Arc::new(Node::new(config, doorbells, tls, other_files, layout));
    node.live_limits.inherit(&node.state).map_err(ServerError::Snapshot)?;
    let ring_bytes = node.config.queues.mesh_ring_bytes as usize;
    let (meshes, lanes) = ringlane_core::mesh::build(core_count, ring_bytes, &node.host);
    let inboxes = Arc::new(Inboxes::new(core_count));
    let kept =
        node.scripts.iter().try_for_each(|it| scripts::keep(&node.state, it, &node.log_sync));
    kept.map_err(ServerError::Snapshot)?;
    let scripts = ringlane_core::setup::script_host(&node.state, &meshes[0], hash_secret.clone());
    let (prefault_sender, _) = prefault::start().map_err(ServerError::Prefault)?;
    let (started, starts) = mpsc::channel();
    let mut handles = Vec::new();
    for ((core, mesh), listeners) in (0..core_count).zip(meshes).zip(listeners) {
        let cpu = node.config.cpus[core];
        let parts = CoreParts {
            core,
            mesh,
            listeners,
            hash_seed,
            hash_secret: hash_secret.clone(),
            scripts: scripts.clone(),
            node: node.clone(),
            prefault_sender: prefault_sender.clone(),
            inboxes: inboxes.clone(),
        };
        let snapshots = snapshots.next().expect("each core has one");
        let memory = memories.next();
        let started = started.clone();
        let run = move || run_core(parts, snapshots, memory, started);
        let handle = CoreThread::start(format!("core-{core}"), node.config.io, run)
            .map_err(|error| ServerError::Core { cpu, reason: thread_refusal(&error) })?;
        handles.push(handle);
    }
    drop((started, prefault_sender));
    for (core, outcome) in starts.iter().take(core_count) {
        outcome.map_err(|error: io::Error| ServerError::Core {
            cpu: node.config.cpus[core],
            reason: error.to_string(),
        })?;
    }
    node.stored.refusal().cloned().map_or(Ok(()), Err).map_err(ServerError::Memory)?;
    node.stored.scan(&node.config);
    Ok(StartedCores { node, handles, lanes, snapshot_writer, backups, hash_seed, memory })
}

struct CoreParts {
    core: usize,
    mesh: Mesh,
    listeners: Vec<Listener>,
    hash_seed: u64,
    hash_secret: HashSecret,
    scripts: Option<Arc<ScriptHost>>,
    node: Arc<Node>,
    prefault_sender: PrefaultSender,
    inboxes: Arc<Inboxes<MovingCore>>,
}

fn run_core(
    parts: CoreParts,
    mut snapshots: CoreSnapshots,
    mut memory: Option<CoreMemory>,
    started: mpsc::Sender<(usize, io::Result<()>)>,
) {
    let CoreParts { core, mesh, listeners, hash_seed, hash_secret, scripts, node, .. } = parts;
    let config = &node.config;
    // First, so that the shard's memory comes from the NUMA node of its CPU.
    let affinity = Affinity::apply(config, core);
    let mut engine = ringlane_core::setup::engine(&node, core, hash_seed, Rc::new(hash_secret));
    scripts.into_iter().for_each(|host| engine.allow_scripts(host));
    memory.iter_mut().for_each(|memory| memory.move_in(&mut engine, &node));
    if config.lock_memory {
        engine.shard_mut().keep_free_pages();
    }
    let mut prefaulter = Prefaulter::new(engine.shard().memory(), parts.prefault_sender);
    prefaulter.is_shared = memory.is_some();
    if memory.is_none() && !config.lock_memory {
        prefaulter.begin_with_small_pages();
    }
    prefaulter.prefer_huge_pages(engine.shard());
    if config.lock_memory
        && let Err(error) = prefaulter.lock_all()
    {
        let error = io::Error::other(format!("cannot lock memory: {error}"));
        let _ = started.send((core, Err(error)));
        return;
    }
    memory.into_iter().for_each(|memory| memory.finish(&mut engine, &node, &mut prefaulter));
    if node.stored.refusal().is_some() {
        return;
    }
    if node.settings_news() > 0 {
        ringlane_core::setup::apply_limits(&mut engine, &node.settings());
    }
    let net = match back_end::open(&node, core) {
        Ok(net) => net,
        Err(error) => {
            let _ = started.send((core, Err(error)));
            return;
        }
    };
    let _ = started.send((core, Ok(())));
    drop(started);
    if node.snapshots.is_none() || snapshots.load(&mut engine, &node, &mut prefaulter) {
        if engine.service() == LoadingState::Full {
            node.end_loading(&mut engine);
        }
        let listening = listeners.iter().map(Listener::stats).collect();
        let edge = CoreEdge { acceptors: Acceptors::new(core, listeners), prefaulter, snapshots };
        let worker = Worker::new(core, net, affinity, node.clone(), parts.inboxes);
        let (mut engine, snapshots) =
            worker.run(Core::new(engine, node.state.clone(), mesh, listening), edge);
        snapshots.finish(&mut engine, &node);
        engine.keep_recovery_metadata();
        engine.into_shard().close(node.clock.now());
    }
}

/// Why a core's thread could not be started, with the fix if there is one.
fn thread_refusal(error: &io::Error) -> String {
    match error.kind() {
        io::ErrorKind::WouldBlock => {
            "the thread limit is reached: raise it with `ulimit -u` or TasksMax of the systemd \
             unit, or use fewer --cores"
                .into()
        }
        _ => error.to_string(),
    }
}

/// A panicking core must not leave a silently dead shard behind.
fn end_process_on_panic(log: LogWriter, format: LogFormat) {
    std::panic::set_hook(Box::new(move |panic| {
        let thread = std::thread::current();
        let name = thread.name().unwrap_or("<unnamed>");
        let mut report = format!("thread '{name}' {panic}\n");
        let trace = Backtrace::capture();
        if trace.status() == BacktraceStatus::Captured {
            report += &trace.to_string();
        }
        if format == LogFormat::Json {
            report = log_writer::json_line(log::Level::Error, &("kind", "fault"), report);
        }
        // Write through the log thread: the standard library's hook would block on a full stderr,
        // and the process would neither exit nor serve.
        let _ = log.clone().write_all(report.as_bytes());
        log::error!(kind = "fault"; "a core failed; the process exits rather than serve only part of the keys");
        log.flush_within_patience();
        std::process::exit(101);
    }));
}

fn eventfd() -> io::Result<OwnedFd> {
    rustix::event::eventfd(0, rustix::event::EventfdFlags::CLOEXEC).map_err(io::Error::from)
}

fn announce(node: &Node) {
    let config = &node.config;
    let addresses: Vec<String> = config
        .main_addresses()
        .map(|address| address.to_string())
        .chain(config.redis_port.iter().map(|port| format!("port {port} for Redis clients")))
        .chain(config.sentinel_port().map(|port| format!("port {port} as a Sentinel")))
        .chain(config.replica_port().map(|port| format!("port {port} as a replica")))
        .chain(config.http_port.iter().map(|port| format!("port {port} for HTTP")))
        .chain(config.tls_port().map(|port| format!("port {port} with TLS")))
        .chain(config.unix_socket.iter().map(|unix| unix.path.display().to_string()))
        .collect();
    let cores = config.core_count();
    let is_encrypted = config.tls.as_ref().is_some_and(|tls| tls.on_admin_port);
    let scheme = if is_encrypted { "https" } else { "http" };
    let console = config.admin.map(|address| format!("; console at {scheme}://{address}/"));
    log::info!(kind = "ready";
        "ringlane {} ready on {}: {cores} core{}, {} MiB, set-up {}{}",
        env!("CARGO_PKG_VERSION"),
        addresses.join(", "),
        if cores == 1 { "" } else { "s" },
        config.memory_bytes >> 20,
        config.mode().set_up(),
        console.unwrap_or_default()
    );
    match node.tls.as_deref().map(Tls::expiry) {
        Some(at) if at.has_passed() => {
            log::error!(kind = "certificates"; "a TLS certificate expired at {at}: renew it")
        }
        Some(at) => log::info!(kind = "certificates"; "TLS certificates are valid until {at}"),
        None => {}
    }
}
