//! The thread that writes the write-ahead log, and the handle through which the snapshot thread
//! controls it.
//!
//! While the disk fails, the thread keeps retrying the same bytes, and cores refuse writes. A
//! cluster node stops instead, so that the other nodes serve its keys, which they would not do
//! while the node is alive. For the same reason, a cluster node that starts on a full disk waits
//! for space before it joins.

use std::io;
use std::sync::atomic::Ordering::{Relaxed, Release, SeqCst};
use std::sync::atomic::{AtomicBool, fence};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use super::node::Formats;
use super::node::Node;
use super::threads::executor::thread_waker;
use ringlane_config::Fsync;
use ringlane_core::DRAIN_MAX;
use ringlane_core::node::shared_journal::{POISON, SharedJournal};
use ringlane_journal::{
    CLUSTER_FORMAT_VERSION, FORMAT_VERSION, FORMAT_VERSION_MIN, JournalDisk, JournalIntake,
    JournalRecovery, JournalWriter, REPLICA_FORMAT_VERSION, SegmentOrigin,
};
use ringlane_sys::log_directory::JournalDirectory;
use ringlane_sys::random::random_seed;
use ringlane_sys::snapshot_directory::{SnapshotDirectory, is_out_of_space};

/// Longest delay before a record is written, while the disk keeps up.
const WRITE_EVERY: Duration = Duration::from_millis(20);
const SYNC_EVERY: Duration = Duration::from_secs(1);
/// Unsynced bytes that trigger an early sync, since they stay in memory until synced.
const UNSYNCED_BYTES_MAX: u64 = 16 << 20;
const RETRY_EVERY: Duration = Duration::from_millis(250);
/// Polling interval while waiting for transactions to end.
const SETTLE_EVERY: Duration = Duration::from_micros(200);
/// How long [`JournalHandle::sync_handed`] waits for a cluster's transactions to end.
const TRANSACTION_PATIENCE: Duration = Duration::from_millis(100);

/// The writing end of a node's journal.
pub(super) struct JournalHandle {
    node: Arc<Node>,
    shared: Arc<SharedJournal>,
    directory: JournalDirectory,
    /// Locked before `writing`, so that a busy thread cannot starve the others.
    turnstile: Mutex<()>,
    writing: Mutex<Writing>,
}

struct Writing {
    writer: JournalWriter<JournalDirectory>,
    intake: JournalIntake,
    synced_at: Instant,
    /// Bytes since the last snapshot was begun.
    grown_bytes: u64,
}

/// Why the journal is not synced up to now.
pub(super) enum Unsettled {
    /// A transaction has not ended, and the node stops or the caller cannot wait.
    Stopping,
    /// Writing failed, for the given reason.
    Failed(String),
}

impl JournalHandle {
    /// Starts a segment after those that `recovery` found, and spawns the writer thread.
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
        let mut writer = JournalWriter::new(
            directory.share(shared.config.fsync != Fsync::Always),
            recovery,
            origin(node),
        );
        if let Err(error) = writer.write()
            && !is_out_of_space(&error)
        {
            return Err(directory.refusal(&error));
        }
        let writing = Writing {
            writer,
            intake: shared.intake.lock().expect(POISON).take().expect("it starts once"),
            synced_at: Instant::now(),
            grown_bytes: recovery.bytes(),
        };
        let (turnstile, writing) = (Mutex::new(()), Mutex::new(writing));
        let journal = Arc::new(Self { node: node.clone(), shared, directory, turnstile, writing });
        journal.record_sizes(base_bytes);
        let handle = Arc::downgrade(&journal);
        let sync = move || handle.upgrade().is_none_or(|it| it.sync_handed());
        node.log_sync.get_or_init(|| Box::new(sync));
        if node.config.cluster.is_some() {
            journal.await_space();
        }
        // The cores learn of a full disk before they serve.
        let _ = journal.write(&mut journal.writing(), false);
        let (thread, running) =
            (std::thread::Builder::new().name("journal".into()), journal.clone());
        match thread.spawn(move || running.run()) {
            Ok(_) => Ok(journal),
            Err(error) => Err(format!("cannot start the write-ahead log thread: {error}")),
        }
    }

    /// Waits until the first segment is created or the node stops.
    fn await_space(&self) {
        while !self.node.is_stopping() {
            let Err(error) = self.writing().writer.write() else { return };
            let why = self.sentence(&error);
            if self.shared.counted().failure.replace(why.clone()).is_none() {
                log::error!(kind = "log"; "{why}: the node joins its cluster when space is freed");
            }
            std::thread::sleep(RETRY_EVERY);
        }
    }

    /// Deletes all snapshots and the log before `position`, where a flush of all items starts.
    pub(super) fn discard_before(
        &self,
        position: u64,
        snapshots: &SnapshotDirectory,
    ) -> io::Result<()> {
        let mut guard = self.writing();
        let Writing { writer, intake, grown_bytes, .. } = &mut *guard;
        if intake.position() > position {
            // Space has returned, and the flush is logged as usual.
            return Ok(());
        }
        while intake.position() < position {
            writer.add(intake, position);
            std::thread::sleep(SETTLE_EVERY);
        }
        if !writer.is_whole() {
            return Err(io::Error::other("a transaction was executing"));
        }
        self.directory.begin_flush()?;
        let disk = self.directory.share(self.shared.config.fsync != Fsync::Always);
        writer.restart(disk, origin(&self.node));
        *grown_bytes = 0;
        self.directory.finish_flush(snapshots)?;
        self.record_sizes(0);
        log::warn!(kind = "log"; "a flush on a full disk deleted the snapshots and the log");
        // If the disk is still full, the log stays in its failing state.
        let _ = self.write(&mut guard, true);
        Ok(())
    }

    /// Makes the cores send or abandon the replies that waited for a flush on a full disk.
    pub(super) fn end_flush(&self) {
        self.shared.full_disk.end_flush();
        self.wake_cores();
    }

    /// Syncs all that the cores have handed over, and begins the segment of a snapshot.
    pub(super) fn rotate(&self, snapshot: u64) -> Result<(), Unsettled> {
        let mut writing = self.settled(Duration::MAX)?;
        writing
            .writer
            .rotate(snapshot, origin(&self.node))
            .map_err(|error| self.failure(&error))?;
        writing.grown_bytes = 0;
        Ok(())
    }

    /// Syncs all that the cores have handed over.
    pub(super) fn settle(&self) -> Result<(), Unsettled> {
        self.settled(Duration::MAX).map(drop)
    }

    /// Like `settle`. Returns whether the function libraries may be written now. A cluster's are no
    /// part of any transaction.
    fn sync_handed(&self) -> bool {
        if self.node.config.cluster.is_none() {
            // The cores of a node that stops still end their transactions.
            loop {
                match self.settle() {
                    Err(Unsettled::Stopping) if self.node.stopping_for() < DRAIN_MAX => {
                        std::thread::sleep(WRITE_EVERY);
                    }
                    outcome => return outcome.is_ok(),
                }
            }
        }
        drop(self.settled(TRANSACTION_PATIENCE));
        true
    }

    /// Removes the segments that `snapshots` do not need. `base_bytes` is the newest one's size.
    pub(super) fn prune(&self, snapshots: &[u64], base_bytes: u64) -> io::Result<()> {
        let mut directory = self.directory.share(false);
        let unneeded = JournalWriter::unneeded(&directory, snapshots);
        let outcome =
            unneeded.and_then(|all| all.into_iter().try_for_each(|it| directory.remove(it)));
        self.record_sizes(base_bytes);
        outcome
    }

    /// Whether every reply waits for the log, which then has all acknowledged writes.
    pub(super) fn syncs_always(&self) -> bool {
        self.shared.config.fsync == Fsync::Always
    }

    /// Why the node has stopped by itself, if it has.
    pub(super) fn fatal_failure(&self) -> Option<String> {
        (self.node.config.cluster.is_some() && self.shared.counted().failures > 0).then(|| {
            let directory = self.shared.config.directory.display();
            format!(
                "stopped because the write-ahead log in {directory} could not be written: \
                repair the disk or free space on it"
            )
        })
    }

    fn run(&self) {
        self.shared.writer.get_or_init(|| thread_waker(std::thread::current()));
        let (mut is_holding, mut whole_at) = (false, Instant::now());
        // Endlessly overlapping transactions would keep all writes from becoming durable, and
        // replies from being sent.
        let fsync = self.shared.config.fsync;
        let patience = if fsync == Fsync::Always { Duration::ZERO } else { WRITE_EVERY };
        while !self.node.has_ended() {
            let mut writing = self.writing();
            self.renew_format(&mut writing);
            let (whole, is_taken) = (writing.writer.whole(), self.take(&mut writing).is_ok());
            let is_stuck =
                is_taken && !writing.writer.is_whole() && writing.writer.whole() == whole;
            whole_at = if is_stuck { whole_at } else { Instant::now() };
            self.hold(&mut is_holding, is_stuck && whole_at.elapsed() >= patience);
            if is_taken {
                let syncs = match fsync {
                    Fsync::No => false,
                    _ if writing.writer.unsynced_bytes() >= UNSYNCED_BYTES_MAX => true,
                    Fsync::Always => !is_stuck,
                    Fsync::EverySecond => writing.synced_at.elapsed() >= SYNC_EVERY,
                };
                let _ = self.write(&mut writing, syncs);
            }
            self.rewrite_if_due(&mut writing);
            self.await_work(writing);
        }
    }

    /// Begins a segment of the current format once the cluster's upgrade is finalized.
    fn renew_format(&self, Writing { writer, .. }: &mut Writing) {
        // When the node stops, the last segment must be that of the final snapshot.
        if writer.format() < format_of(&self.node)
            && writer.is_whole()
            && !self.shared.is_failing()
            && !self.node.is_stopping()
        {
            // The old segment stays in use after an error, and the next write reports a faulty disk.
            let _ = writer.rotate(0, origin(&self.node));
        }
    }

    fn await_work(&self, mut writing: MutexGuard<'_, Writing>) {
        let shared = &self.shared;
        shared.is_writer_idle.store(true, Release);
        fence(SeqCst);
        let has_work = shared.is_urgent(shared.queued_bytes()) && writing.intake.has_next();
        drop(writing);
        if shared.is_failing() {
            std::thread::sleep(RETRY_EVERY);
        } else if !has_work {
            std::thread::park_timeout(WRITE_EVERY);
        }
        shared.is_writer_idle.store(false, Relaxed);
    }

    fn rewrite_if_due(&self, writing: &mut Writing) {
        let least = self.shared.config.rewrite_bytes;
        if writing.grown_bytes < least || writing.grown_bytes < self.shared.counted().base_bytes {
            return;
        }
        if let Some(log) = self.node.running_log()
            && log.status().is_between_copies()
        {
            writing.grown_bytes = 0;
            log.has_long_log.store(true, SeqCst);
        } else if !self.node.is_copying()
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

    /// Locks the writer once all handed-over records are synced and no transaction is half logged.
    /// Waits for transactions for `patience` at most.
    fn settled(&self, patience: Duration) -> Result<MutexGuard<'_, Writing>, Unsettled> {
        let (mut writing, mut is_holding) = (self.writing(), false);
        let (handed, begun) = (self.shared.queue.handed(), Instant::now());
        let is_whole = loop {
            if let Err(error) = self.take(&mut writing) {
                break Err(self.failure(&error));
            }
            let is_whole = writing.writer.is_whole();
            let gives_up = self.node.is_stopping() || begun.elapsed() > patience;
            if writing.intake.position() >= handed && (is_whole || gives_up) {
                break Ok(is_whole);
            }
            self.hold(&mut is_holding, true);
            // Replies may be waiting for an earlier position.
            let is_owed = writing.writer.whole() > writing.writer.synced();
            let syncs = is_owed && self.shared.config.fsync == Fsync::Always;
            if let Err(error) = self.write(&mut writing, syncs) {
                break Err(self.failure(&error));
            }
            std::thread::sleep(SETTLE_EVERY);
        };
        self.hold(&mut is_holding, false);
        let is_whole = is_whole?;
        self.write(&mut writing, true).map_err(|error| self.failure(&error))?;
        if is_whole { Ok(writing) } else { Err(Unsettled::Stopping) }
    }

    /// Takes the queued records, unless earlier records still cannot be written.
    fn take(&self, writing: &mut Writing) -> io::Result<()> {
        if self.shared.is_failing() {
            self.write(writing, true)?;
        }
        let grown = writing.writer.add(&mut writing.intake, self.shared.queue.handed());
        writing.grown_bytes += grown;
        if self.shared.record_taken(writing.intake.position()) {
            self.wake_cores();
        }
        let mut counted = self.shared.counted();
        counted.bytes += grown;
        counted.written_bytes += grown;
        Ok(())
    }

    /// Writes the collected records, and reports the outcome to the cores.
    fn write(&self, writing: &mut Writing, syncs: bool) -> io::Result<()> {
        let (begun, writer) = (Instant::now(), &mut writing.writer);
        let is_needed = syncs && writer.unsynced_bytes() > 0;
        let mut outcome = if syncs { writer.sync() } else { writer.write() };
        if self.shared.is_probe_due.load(Relaxed) {
            outcome = outcome.and_then(|()| writer.probe(self.shared.config.fsync != Fsync::No));
            self.shared.is_probe_due.store(false, Relaxed);
        }
        if self.shared.config.fsync == Fsync::No {
            writer.forget_written();
        }
        if syncs {
            writing.synced_at = begun;
        }
        self.shared.full_disk.set_full(outcome.as_ref().is_err_and(is_out_of_space));
        let failure = outcome.as_ref().err().map(|error| self.sentence(error));
        let mut counted = self.shared.counted();
        if is_needed && failure.is_none() {
            counted.syncs += 1;
            counted.sync_time += begun.elapsed();
        }
        let has_advanced = self.shared.synced.swap(writer.synced(), SeqCst) < writer.synced();
        let is_news = self.shared.is_failing.swap(failure.is_some(), Release) != failure.is_some();
        counted.failures += u64::from(is_news && failure.is_some());
        counted.failure.clone_from(&failure);
        drop(counted);
        if has_advanced {
            self.wake_waiting(&self.shared.awaits_sync);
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
            Some(why) => {
                log::error!(kind = "log"; "{why}: writes are refused until the log is writable again")
            }
            None => log::info!(kind = "log"; "the write-ahead log can be written again"),
        }
        self.wake_cores();
    }

    fn hold(&self, is_holding: &mut bool, wants: bool) {
        if self.shared.hold(is_holding, wants) {
            self.wake_waiting(&self.shared.awaits_admission);
        }
    }

    fn wake_waiting(&self, cores: &[AtomicBool]) {
        for (core, awaits) in cores.iter().enumerate() {
            if awaits.swap(false, SeqCst) {
                self.node.host.wake(core);
            }
        }
    }

    fn wake_cores(&self) {
        (0..self.node.config.core_count()).for_each(|core| self.node.host.wake(core));
    }

    fn record_sizes(&self, base_bytes: u64) {
        let bytes = self.directory.bytes();
        let status = &mut *self.shared.counted();
        (status.bytes, status.base_bytes) = (bytes, base_bytes);
    }

    fn failure(&self, error: &io::Error) -> Unsettled {
        Unsettled::Failed(self.sentence(error))
    }

    fn sentence(&self, error: &io::Error) -> String {
        format!("the log in {} cannot be written ({error})", self.shared.config.directory.display())
    }
}

/// The version of the format that the node may write now.
fn format_of(node: &Node) -> u32 {
    match node.formats() {
        Formats::Current => FORMAT_VERSION,
        Formats::ReplicatedLog => REPLICA_FORMAT_VERSION,
        Formats::Quorums => CLUSTER_FORMAT_VERSION,
        Formats::First => FORMAT_VERSION_MIN,
    }
}

fn origin(node: &Node) -> SegmentOrigin {
    SegmentOrigin { salt: random_seed(), now: node.clock.now(), format: format_of(node) }
}
