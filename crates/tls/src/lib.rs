//! TLS for clients and the admin port, using rustls: holds the node's current certificates and
//! reloads them.
//!
//! A connection keeps the certificates that it was accepted with. New files replace the
//! certificates only as a whole, after validation. Reloading runs on its own thread, because a file
//! system can be slow to respond, and that thread polls the files every second. Rejected
//! alternative: inotify, which misses the swap of a symbolic link further up the path, as done by
//! Kubernetes and certbot.
//!
//! This crate is internal to Ringlane and has no stable API.

use std::sync::{Arc, Condvar, Mutex, MutexGuard};

use ringlane_config::tls::TlsConfig;
use ringlane_io::layer::{Layer, LayerAcceptor, Reload};
use ringlane_sys::secret_file::{Stamp, WATCH_PERIOD, stamp};

mod acceptor;
pub mod certificate;
pub mod pem_files;
mod session;
mod tickets;

use acceptor::Acceptor;
use certificate::Expiry;
pub use session::TlsSession;

/// The TLS state that all cores of a node share.
pub struct Tls {
    config: TlsConfig,
    state: Mutex<State>,
    reload_wanted: Condvar,
}

struct State {
    acceptor: Arc<Acceptor>,
    /// The files as they were just before they were last read.
    stamps: Vec<Option<Stamp>>,
    /// The last reload that was asked for.
    requested: Reload,
    /// The last reload that has ended, and whether it succeeded.
    ended: (Reload, bool),
}

impl Tls {
    /// Reads and checks the files.
    ///
    /// # Errors
    /// A sentence that names the unusable file and the fix.
    pub fn load(config: &TlsConfig) -> Result<Self, String> {
        let stamps = stamps(config);
        let acceptor = Arc::new(Acceptor::load(config, None)?);
        let state = State { acceptor, stamps, requested: Reload(0), ended: (Reload(0), true) };
        Ok(Self { config: config.clone(), state: Mutex::new(state), reload_wanted: Condvar::new() })
    }

    /// When the first of the node's certificates expires.
    pub fn expiry(&self) -> Expiry {
        self.state().acceptor.expiry
    }

    /// The server's side of a new connection.
    pub fn accept(&self) -> TlsSession {
        let acceptor = self.state().acceptor.clone();
        TlsSession::new(acceptor)
    }

    /// Requests a reload of the files, changed or not.
    pub fn request_reload(&self) -> Reload {
        let mut state = self.state();
        state.requested.0 += 1;
        self.reload_wanted.notify_one();
        state.requested
    }

    /// Whether the reload succeeded; `None` until the files have been read.
    pub fn has_succeeded(&self, reload: Reload) -> Option<bool> {
        let (ended, succeeded) = self.state().ended;
        (ended >= reload).then_some(succeeded)
    }

    /// Blocks until the files have changed or a reload is requested, and reads them. Returns when
    /// the new certificates expire.
    ///
    /// # Errors
    /// Why the old certificates stay in use.
    pub fn next_reload(&self) -> Result<Expiry, String> {
        let (reload, old) = self.wait_for_change();
        let new = Acceptor::load(&self.config, Some(&old)).and_then(|new| {
            // An expired certificate already in use must not block a new revocation list.
            match new.expiry.has_passed() && new.expiry != old.expiry {
                true => Err(format!("a certificate expired at {}: renew it", new.expiry)),
                false => Ok(new),
            }
        });
        let mut state = self.state();
        state.ended = (reload, new.is_ok());
        state.acceptor = Arc::new(new?);
        Ok(state.acceptor.expiry)
    }

    fn wait_for_change(&self) -> (Reload, Arc<Acceptor>) {
        let is_idle = |state: &mut State| state.requested == state.ended.0;
        loop {
            // Cores wait for the lock, so the files are looked at without it.
            drop(self.reload_wanted.wait_timeout_while(self.state(), WATCH_PERIOD, is_idle));
            let stamps = stamps(&self.config);
            let mut state = self.state();
            if stamps != state.stamps || !is_idle(&mut state) {
                state.stamps = stamps;
                return (state.requested, state.acceptor.clone());
            }
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("a panic ends the process")
    }
}

impl LayerAcceptor for Tls {
    fn accept(&self) -> Box<dyn Layer> {
        Box::new(Tls::accept(self))
    }

    fn request_reload(&self) -> Option<Reload> {
        Some(Tls::request_reload(self))
    }

    fn has_succeeded(&self, reload: Reload) -> Option<bool> {
        Tls::has_succeeded(self, reload)
    }

    fn expires_at(&self) -> Option<u64> {
        Some(self.expiry().unix_seconds())
    }
}

fn stamps(config: &TlsConfig) -> Vec<Option<Stamp>> {
    config.files().map(|path| stamp(path)).collect()
}
