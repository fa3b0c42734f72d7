//! The thread that writes the log, and what the keeper of snapshots has to do with it.
//!
//! While the disk fails, the writer tries the same bytes again and again, and cores refuse writes. A node of a cluster
//! stops instead: the others answer for it, which they would not as long as it is alive.

use std::io;
use std::sync::atomic::Ordering::{Relaxed, Release};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use super::node::Node;
use super::random_seed;
use super::shared_journal::{GROUP_BYTES, POISON, QUEUE_BYTES_MAX, SharedJournal};
use crate::config::Fsync;
use ringlane_journal::{JournalDisk, JournalGroup, JournalRecovery, JournalWriter, SegmentOrigin};

mod directory;

pub(super) use directory::{JournalDirectory, has_log};

/// Longest wait of a record for its write, while the disk keeps up.
const WRITE_EVERY: Duration = Duration::from_millis(20);
const SYNC_EVERY: Duration = Duration::from_secs(1);
/// Bytes that are synced before their second is over, since they are kept in memory until then.
const UNSYNCED_BYTES_MAX: u64 = 16 << 20;
const RETRY_EVERY: Duration = Duration::from_millis(250);
/// Between two looks at whether transactions have ended.
const SETTLE_EVERY: Duration = Duration::from_micros(200);

/// The writing end of a node's journal.
pub(super) struct JournalKeeper {
    node: Arc<Node>,
    shared: Arc<SharedJournal>,
    directory: JournalDirectory,
    /// Passed on the way to `writing`, so that a busy thread does not take that again and again.
    turnstile: Mutex<()>,
    writing: Mutex<Writing>,
}

struct Writing {
    writer: JournalWriter<JournalDirectory>,
    group: JournalGroup,
    synced_at: Instant,
    /// Bytes since the last snapshot was begun.
    grown_bytes: u64,
}

/// Why the journal is not synced up to now.
pub(super) enum Unsettled {
    /// The node stops, and a transaction has not ended.
    Stopping,
    /// For this reason.
    Failed(String),
}

impl JournalKeeper {
    /// Begins a segment behind those that `recovery` has found, and starts the thread that writes it.
    ///
    /// # Errors
    /// A sentence that says why the node does not start.
    pub(super) fn start(
        node: &Arc<Node>,
        directory: JournalDirectory,
        recovery: &JournalRecovery,
        base_bytes: u64,
    ) -> Result<Arc<Self>, String> {
        let shared = node.journal.clone().expect("it has a directory");
        let writer = JournalWriter::start(
            directory.share(shared.config.fsync != Fsync::Always),
            recovery,
            origin(node),
        );
        let writing = Writing {
            writer: writer.map_err(|error| directory.refusal(&error))?,
            group: JournalGroup::default(),
            synced_at: Instant::now(),
            grown_bytes: recovery.bytes(),
        };
        let (turnstile, writing) = (Mutex::new(()), Mutex::new(writing));
        let keeper = Arc::new(Self { node: node.clone(), shared, directory, turnstile, writing });
        keeper.note_sizes(base_bytes);
        let (thread, running) =
            (std::thread::Builder::new().name("journal".into()), keeper.clone());
        match thread.spawn(move || running.run()) {
            Ok(_) => Ok(keeper),
            Err(error) => Err(format!("cannot start the thread for the log: {error}")),
        }
    }

    /// Syncs all that the cores have handed over, and begins the segment of a snapshot.
    pub(super) fn rotate(&self, snapshot: u64) -> Result<(), Unsettled> {
        let mut writing = self.settled()?;
        writing
            .writer
            .rotate(snapshot, origin(&self.node))
            .map_err(|error| self.failure(&error))?;
        writing.grown_bytes = 0;
        self.shared.state().queue.repeat_layout();
        Ok(())
    }

    /// Syncs all that the cores have handed over.
    pub(super) fn settle(&self) -> Result<(), Unsettled> {
        self.settled().map(drop)
    }

    /// Removes the segments that these snapshots do not need. The newest has `base_bytes`.
    pub(super) fn prune(&self, snapshots: &[u64], base_bytes: u64) -> io::Result<()> {
        let mut directory = self.directory.share(false);
        let unneeded = JournalWriter::unneeded(&directory, snapshots);
        let outcome =
            unneeded.and_then(|all| all.into_iter().try_for_each(|it| directory.remove(it)));
        self.note_sizes(base_bytes);
        outcome
    }

    /// Why the node has stopped by itself, if it has.
    pub(super) fn fatal_failure(&self) -> Option<String> {
        let state = self.shared.state();
        (self.node.config.cluster.is_some() && state.status.failures > 0).then(|| {
            let directory = self.shared.config.directory.display();
            format!("stopped since the log in {directory} could not be written: mend the disk, or make room on it")
        })
    }

    fn run(&self) {
        let (mut is_holding, mut whole_at) = (false, Instant::now());
        while !self.node.has_ended() {
            self.await_work();
            let mut writing = self.writing();
            let syncs = match self.shared.config.fsync {
                Fsync::Always => true,
                Fsync::EverySecond => {
                    writing.synced_at.elapsed() >= SYNC_EVERY
                        || writing.writer.unsynced_bytes() >= UNSYNCED_BYTES_MAX
                }
                Fsync::No => false,
            };
            let _ = self.take_and_write(&mut writing, syncs);
            if writing.group.has_whole_position() || self.shared.is_failing() {
                whole_at = Instant::now();
            }
            // Transactions that overlap without end would keep everything from counting.
            self.shared.hold(&mut is_holding, whole_at.elapsed() >= WRITE_EVERY);
            self.rewrite_if_due(&mut writing);
        }
    }

    fn await_work(&self) {
        if self.shared.is_failing() {
            return std::thread::sleep(RETRY_EVERY);
        }
        let mut state = self.shared.state();
        if !self.shared.is_urgent(&state) {
            state.is_writer_idle = true;
            drop(self.shared.work.wait_timeout(state, WRITE_EVERY).expect(POISON));
        }
    }

    fn rewrite_if_due(&self, writing: &mut Writing) {
        let least = self.shared.config.rewrite_bytes;
        if writing.grown_bytes >= least
            && writing.grown_bytes >= self.shared.state().status.base_bytes
            && let Some(snapshots) = self.node.snapshots.as_ref().filter(|it| !it.is_busy())
        {
            writing.grown_bytes = 0;
            snapshots.request();
        }
    }

    fn writing(&self) -> MutexGuard<'_, Writing> {
        let _turn = self.turnstile.lock().expect(POISON);
        self.writing.lock().expect(POISON)
    }

    /// The writer, when all that it has got is synced and ends at a whole position.
    fn settled(&self) -> Result<MutexGuard<'_, Writing>, Unsettled> {
        let (mut writing, mut is_holding) = (self.writing(), false);
        let is_whole = loop {
            if let Err(error) = self.take_and_write(&mut writing, false) {
                break Err(self.failure(&error));
            }
            if writing.group.is_whole() || self.node.is_stopping() {
                break Ok(writing.group.is_whole());
            }
            self.shared.hold(&mut is_holding, true);
            // A core may wait for an earlier position, and has to go on with a transaction.
            if self.shared.owes_sync() {
                let _ = self.write(&mut writing, true);
            }
            std::thread::sleep(SETTLE_EVERY);
        };
        self.shared.hold(&mut is_holding, false);
        let is_whole = is_whole?;
        self.write(&mut writing, true).map_err(|error| self.failure(&error))?;
        if is_whole { Ok(writing) } else { Err(Unsettled::Stopping) }
    }

    /// Writes what waits, unless what was taken before still cannot be written.
    fn take_and_write(&self, writing: &mut Writing, syncs: bool) -> io::Result<()> {
        if self.shared.is_failing() {
            self.write(writing, true)?;
        }
        writing.group.shrink_to(4 * GROUP_BYTES);
        let mut state = self.shared.state();
        state.is_writer_idle = false;
        state.queue.take(&mut writing.group);
        drop(state);
        let grown = writing.writer.add(&writing.group);
        writing.grown_bytes += grown;
        let mut state = self.shared.state();
        state.status.bytes += grown;
        state.status.written_bytes += grown;
        drop(state);
        if grown > QUEUE_BYTES_MAX as u64 {
            self.shared.progress.notify_all();
        }
        self.write(writing, syncs)
    }

    /// Writes what was taken, and tells the cores how that has ended.
    fn write(&self, writing: &mut Writing, syncs: bool) -> io::Result<()> {
        let (begun, writer) = (Instant::now(), &mut writing.writer);
        let is_needed = syncs && writer.unsynced_bytes() > 0;
        let outcome = if syncs { writer.sync() } else { writer.write() };
        if self.shared.config.fsync == Fsync::No {
            writer.forget_written();
        }
        if syncs {
            writing.synced_at = begun;
        }
        let failure = outcome.as_ref().err().map(|error| self.sentence(error));
        let mut state = self.shared.state();
        if is_needed && failure.is_none() {
            state.status.syncs += 1;
            state.status.sync_time += begun.elapsed();
        }
        self.shared.synced.store(writing.writer.synced(), Release);
        let is_news = self.shared.is_failing.swap(failure.is_some(), Relaxed) != failure.is_some();
        state.status.failures += u64::from(is_news && failure.is_some());
        state.status.failure.clone_from(&failure);
        drop(state);
        if is_needed || is_news {
            self.shared.progress.notify_all();
        }
        if is_news {
            self.announce(failure);
        }
        outcome
    }

    fn announce(&self, failure: Option<String>) {
        match failure {
            Some(why) if self.node.config.cluster.is_some() => {
                log::error!(kind = "log"; "{why}: the node stops");
                self.node.stop();
            }
            Some(why) => log::error!(kind = "log"; "{why}: writes are refused until it can"),
            None => log::info!(kind = "log"; "the log can be written again"),
        }
        self.node.doorbells[..self.node.config.core_count()].iter().for_each(|bell| bell.ring());
    }

    fn note_sizes(&self, base_bytes: u64) {
        let bytes = self.directory.bytes();
        let status = &mut self.shared.state().status;
        (status.bytes, status.base_bytes) = (bytes, base_bytes);
    }

    fn failure(&self, error: &io::Error) -> Unsettled {
        Unsettled::Failed(self.sentence(error))
    }

    fn sentence(&self, error: &io::Error) -> String {
        format!("the log in {} cannot be written ({error})", self.shared.config.directory.display())
    }
}

fn origin(node: &Node) -> SegmentOrigin {
    SegmentOrigin { salt: random_seed(), now: node.clock.now() }
}
