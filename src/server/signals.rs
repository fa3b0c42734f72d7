//! Signal handling.
//!
//! | signal | what happens |
//! | --- | --- |
//! | SIGTERM, SIGINT, SIGUSR1 | the node leaves its cluster and stops |
//! | SIGHUP | the configuration file, the users of `--auth-file` and the TLS files are read again |
//! | SIGUSR2 | a snapshot is taken; without `--snapshot-dir` only a log line |
//! | SIGPIPE, SIGXFSZ | ignored |
//! | SIGQUIT | the kernel's default: the process ends at once with a core dump, its purpose |
//!
//! A second stop signal skips the wait for other nodes. SIGUSR1 is memcached's graceful stop.

use std::io;
use std::sync::Arc;
use std::thread::JoinHandle;

use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM, SIGUSR1, SIGUSR2, SIGXFSZ};
use signal_hook::iterator;
use signal_hook::low_level::signal_name;

use super::node::Node;
use super::reloading::Reloading;
pub use ringlane_config::reload::{FileChanges, SettingsFile};

/// What a signal asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SignalAction {
    /// A graceful stop.
    Stop,
    /// Reading settings, users and certificates again.
    Reload,
    /// A snapshot.
    Save,
}

/// All handled signals.
const HANDLED: [(i32, SignalAction); 5] = [
    (SIGTERM, SignalAction::Stop),
    (SIGINT, SignalAction::Stop),
    (SIGUSR1, SignalAction::Stop),
    (SIGHUP, SignalAction::Reload),
    (SIGUSR2, SignalAction::Save),
];

/// The process's signal handlers. Once they are installed, no handled signal kills the process;
/// signals that arrive before the node runs are queued.
pub struct Signals(iterator::Signals, Option<Box<dyn SettingsFile>>);

impl Signals {
    /// Installs the handlers.
    ///
    /// # Errors
    /// If the process has no file descriptors left.
    pub fn install() -> io::Result<Self> {
        // With a handler, a write beyond `ulimit -f` fails like one to a full disk.
        signal_hook::flag::register(SIGXFSZ, Arc::default())?;
        iterator::Signals::new(HANDLED.map(|(signal, _)| signal)).map(|it| Self(it, None))
    }

    /// Makes SIGHUP reload `file`.
    pub fn read_on_hangup(&mut self, file: Box<dyn SettingsFile>) {
        self.1 = Some(file);
    }

    /// Delivers signals to `node` from now on.
    ///
    /// # Errors
    /// If no thread can be started.
    pub fn deliver_to(self, node: Arc<Node>) -> io::Result<SignalThread> {
        let Self(mut signals, file) = self;
        let files = Reloading::start(&node, file)?;
        let handle = signals.handle();
        let thread = std::thread::Builder::new().name("signals".into()).spawn(move || {
            let mut earlier = 0;
            for signal in signals.forever() {
                act(signal, &mut earlier, &node, &files);
            }
        })?;
        Ok(SignalThread { handle, thread })
    }
}

/// The thread that waits for signals.
#[derive(Debug)]
pub struct SignalThread {
    handle: iterator::Handle,
    thread: JoinHandle<()>,
}

impl SignalThread {
    /// Stops the thread. Signals are ignored from then on.
    pub fn end(self) {
        self.handle.close();
        let _ = self.thread.join();
    }
}

/// Handles `signal`; `earlier` counts previous requests to stop.
fn act(signal: i32, earlier: &mut u32, node: &Node, files: &Reloading) {
    let name = signal_name(signal).unwrap_or("a signal");
    let action = HANDLED.into_iter().find(|&(taken, _)| taken == signal).map(|(_, action)| action);
    match action {
        Some(SignalAction::Stop) if *earlier == 0 => {
            log::info!(kind = "signal"; "{name}: shutting down");
            node.leave();
        }
        Some(SignalAction::Stop) => {
            log::warn!(kind = "signal"; "{name} again: shutting down without waiting for other nodes");
            node.hurry();
        }
        Some(SignalAction::Reload) => files.request(node),
        Some(SignalAction::Save) => match &node.snapshots {
            Some(snapshots) => snapshots.request(),
            None => log::warn!(kind = "signal"; "{name} ignored: there is no --snapshot-dir"),
        },
        None => log::warn!(kind = "signal"; "{name} ignored"),
    }
    *earlier += u32::from(action == Some(SignalAction::Stop));
}
