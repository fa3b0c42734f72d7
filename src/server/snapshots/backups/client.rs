//! The backup thread's end of a client's connection.

use std::cell::{Cell, RefCell};
use std::io::{self, Write};
use std::sync::mpsc::{self, Receiver};
use std::time::{Duration, Instant};

use super::{Failure, LOOK_EVERY, Unsaved};
use crate::server::node::Node;
use ringlane_cluster_types::identity::NodeKey;
use ringlane_core::node::shared_backups::{BackupQuery, ClientBackup, Ending, Question};

/// The file is passed to the core in pieces of this size, of which so many may wait.
const PIECE_BYTES: usize = 64 << 10;
const PIECES_MAX: usize = 4;
/// A client that takes no piece for this long is disconnected, as after Redis' default `repl-timeout`.
const STALL_MAX: Duration = Duration::from_secs(60);
/// How often a client gets a newline until the file begins, as from Redis.
const KEEP_ALIVE: Duration = Duration::from_secs(1);

/// The client that has sent SYNC.
pub(super) struct Client<'c> {
    node: &'c Node,
    core: usize,
    kept_alive: Cell<Instant>,
    has_begun_file: Cell<bool>,
    /// The next piece. The last one leaves with the ending, so that a client with a whole file can begin another.
    piece: RefCell<Vec<u8>>,
}

impl<'c> Client<'c> {
    pub(super) fn new(node: &'c Node, core: usize) -> Self {
        let (has_begun_file, piece) = Default::default();
        Self { node, core, kept_alive: Cell::new(Instant::now()), has_begun_file, piece }
    }

    /// Fails if the client is gone or the node stops. Before the file, also shows the client that the node works.
    pub(super) fn keep_waiting(&self) -> Result<(), Failure> {
        if self.node.is_stopping() {
            return Err(Unsaved::Overtaken.into());
        }
        if !self.has_begun_file() && self.kept_alive.get().elapsed() >= KEEP_ALIVE {
            self.kept_alive.set(Instant::now());
            self.change(|it| it.output.extend(it.output.is_empty().then(|| b"\n".to_vec())));
        }
        match self.node.backups.state().client.as_ref().is_some_and(|it| it.is_gone) {
            true => Err(Failure::transient("the client has disconnected")),
            false => Ok(()),
        }
    }

    /// Has the client's core ask a core of any node.
    pub(super) fn ask(
        &self,
        node: Option<NodeKey>,
        core: u32,
        question: Question,
    ) -> Receiver<Vec<u8>> {
        let (reply, replied) = mpsc::channel();
        self.change(|it| it.queries.push(BackupQuery { to: (node, core), question, reply }));
        replied
    }

    /// Announces a file of this length, and returns the place for it.
    pub(super) fn begin_file(&self, bytes: u64) -> impl Write {
        self.has_begun_file.set(true);
        self.piece.replace(format!("${bytes}\r\n").into_bytes());
        self
    }

    pub(super) fn has_begun_file(&self) -> bool {
        self.has_begun_file.get()
    }

    pub(super) fn end(self, ending: Ending) {
        let last = matches!(ending, Ending::Complete).then(|| self.piece.take());
        self.change(|backup| {
            backup.output.extend(last);
            backup.ending = Some(ending);
        });
    }

    /// Passes the piece on, as soon as there is space.
    fn send_piece(&self) -> Result<(), Failure> {
        let (backups, since) = (&self.node.backups, Instant::now());
        loop {
            self.keep_waiting()?;
            let state = backups.state();
            if state.client.as_ref().is_none_or(|it| it.output.len() < PIECES_MAX) {
                break;
            } else if since.elapsed() > STALL_MAX {
                return Err(Failure::transient("the client has stopped reading"));
            }
            drop(backups.wait_timeout(state, LOOK_EVERY));
        }
        self.change(|it| it.output.push_back(self.piece.replace(Vec::with_capacity(PIECE_BYTES))));
        Ok(())
    }

    fn change(&self, change: impl FnOnce(&mut ClientBackup)) {
        change(self.node.backups.state().client.as_mut().expect("it lasts until its ending"));
        self.node.host.wake(self.core);
    }
}

impl Write for &Client<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.piece.borrow().len() == PIECE_BYTES {
            self.send_piece().map_err(|failure| io::Error::other(failure.into_reason()))?;
        }
        let mut piece = self.piece.borrow_mut();
        let taken = bytes.len().min(PIECE_BYTES - piece.len());
        piece.extend_from_slice(&bytes[..taken]);
        Ok(taken)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
