//! A node's disk: replays the write-ahead log at the start, and then plays its writer thread.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::Duration;

use ringlane_cluster_types::recovery_metadata::RecoveryMetadata;
use ringlane_core::SharedNode;
use ringlane_core::node::shared_journal::{POISON, SharedJournal};
use ringlane_engine::Engine;
use ringlane_journal::{
    FORMAT_VERSION, JournalIntake, JournalLane, JournalRecord, JournalRecovery, JournalReplay,
    JournalWriter, Placement, SegmentOrigin,
};
use ringlane_replication::checkpoint::Checkpoint;
use ringlane_testing::power_cuts::FaultyDisk;
use ringlane_types::hash::core_of;
use ringlane_types::key::Key;
use ringlane_types::time::Instant;
use ringlane_types::wire::Reader;

/// The time between a write and the end of its sync. A power cut in between tears the write.
const SYNC_TIME: Duration = Duration::from_micros(300);
const SOUND: &str = "the disk has no fault";

/// The writing end of a node's log.
pub(crate) struct LogWriter {
    shared: Arc<SharedJournal>,
    writer: JournalWriter<FaultyDisk>,
    intake: JournalIntake,
    /// When the sync in progress ends.
    sync_at: Option<Duration>,
    /// The further time that each sync takes, and when the disk is fast again.
    delay: Duration,
    delayed_until: Duration,
    /// Whether new transactions wait, so that the log reaches a point between two of them.
    is_holding: bool,
}

impl LogWriter {
    /// Replays the log on `disk` into the engines and begins its next segment. Also returns what
    /// the log says about the cluster that its data belongs to.
    pub(crate) fn recover(
        node: &SharedNode,
        disk: FaultyDisk,
        engines: &mut [Engine],
    ) -> (Self, Option<RecoveryMetadata>) {
        let (shared, now) = (node.journal.clone().expect("the node has a log"), node.clock.now());
        let recovery = JournalRecovery::plan(&disk, None).expect(SOUND);
        assert!(recovery.fault.is_none(), "a power cut has damaged the log: {:?}", recovery.fault);
        let replay = replay(node, &disk, &recovery, engines);
        let origin = SegmentOrigin { salt: node.host.random(), now, format: FORMAT_VERSION };
        let writer = JournalWriter::start(disk, &recovery, origin).expect(SOUND);
        let intake = shared.intake.lock().expect(POISON).take().expect("the log starts once");
        let metadata = match node.running_log() {
            Some(replication) => {
                let checkpoint = Checkpoint::of(&replay).unwrap_or_default();
                let metadata = checkpoint.metadata.clone();
                replication.restore(checkpoint, replay);
                metadata
            }
            None => begin_journals(node, &shared, &replay, engines),
        };
        node.snapshots.iter().for_each(|it| it.state().status.loading_percent = None);
        let log = Self {
            shared,
            writer,
            intake,
            sync_at: None,
            delay: Duration::ZERO,
            delayed_until: Duration::ZERO,
            is_holding: false,
        };
        (log, metadata)
    }

    /// Makes each sync take longer by `delay`, but not beyond `until`.
    pub(crate) fn delay_syncs(&mut self, delay: Duration, until: Duration) {
        self.delay = delay;
        self.delayed_until = until;
    }

    /// When [`Self::run`] has work.
    pub(crate) fn due(&self) -> Option<Duration> {
        self.sync_at.or(self.has_work().then_some(Duration::ZERO))
    }

    fn has_work(&self) -> bool {
        self.shared.queued_bytes() > 0 || self.shared.is_probe_due.load(SeqCst)
    }

    /// Ends the sync in progress if it is due, and then writes what the cores have queued.
    /// `measure` runs the writer's own work, without that of the disk.
    pub(crate) fn run(
        &mut self,
        node: &SharedNode,
        now: Duration,
        measure: impl FnOnce(&mut dyn FnMut()),
    ) {
        let wake = |cores: &[AtomicBool]| {
            let waiting = (0..cores.len()).filter(|core| cores[*core].swap(false, SeqCst));
            waiting.for_each(|core| node.host.wake(core));
        };
        if self.sync_at.take_if(|at| *at <= now).is_some() {
            self.writer.sync().expect(SOUND);
            self.shared.synced.store(self.writer.synced(), SeqCst);
            self.shared.is_probe_due.store(false, SeqCst);
            wake(&self.shared.awaits_sync);
        }
        if self.sync_at.is_some() || !self.has_work() {
            return;
        }
        let synced_at = now + self.delay.min(self.delayed_until.saturating_sub(now)) + SYNC_TIME;
        if self.shared.queued_bytes() == 0 {
            // A probe.
            self.sync_at = Some(synced_at);
            return;
        }
        let whole = self.writer.whole();
        measure(&mut || {
            let grown = self.writer.add(&mut self.intake, self.shared.queue.handed());
            self.shared.counted().written_bytes += grown;
        });
        if self.shared.record_taken(self.intake.position()) {
            node.wake_all();
        }
        let is_stuck = !self.writer.is_whole() && self.writer.whole() == whole;
        if self.shared.hold(&mut self.is_holding, is_stuck) {
            wake(&self.shared.awaits_admission);
        }
        self.writer.write().expect(SOUND);
        self.sync_at = (!is_stuck).then_some(synced_at);
    }
}

/// Gives each logged change to the core that owns its key.
fn replay(
    node: &SharedNode,
    disk: &FaultyDisk,
    recovery: &JournalRecovery,
    engines: &mut [Engine],
) -> JournalReplay {
    let (pinned, hash_seed) = (node.config.databases_on_one_core(), engines[0].config().hash_seed);
    let (mut batches, count) = (vec![Vec::new(); engines.len()], engines.len() as u32);
    let owner = |key: Key<'_>| core_of(key.placed_as(pinned), hash_seed, count) as usize;
    let mut placement = Placement::default();
    let put = |change: &JournalRecord<'_>| _ = placement.put(change, owner, &mut batches);
    let replay = recovery.replay(disk, Default::default(), |_| true, put);
    let replay = replay.expect(SOUND);
    node.replication.iter().for_each(|it| it.expect_data(Checkpoint::of(&replay).as_ref()));
    let now = match node.running_log() {
        Some(_) => Checkpoint::of(&replay).map_or(Instant::default(), |it| it.time),
        None => node.clock.now(),
    };
    let mut left_out = 0;
    for (engine, batch) in engines.iter_mut().zip(batches) {
        engine.set_log_time(node.running_log().map(|_| now));
        left_out += engine.shard_mut().replay_changes(&batch, now);
    }
    for (key, holder) in placement.take_strays() {
        let records = engines[holder].shard_mut().take_stray(&key, now);
        left_out += engines[owner(key.get())].shard_mut().replay_changes(&records, now);
    }
    for engine in engines {
        let evicted = engine.shard_mut().end_loading(0, now);
        assert_eq!(left_out + evicted, 0, "the logged data does not fit into the memory");
        engine.shard_mut().end_replay(now);
    }
    replay
}

/// Has each core log its own changes. Returns the recovery metadata of the replayed ones.
fn begin_journals(
    node: &SharedNode,
    shared: &SharedJournal,
    replay: &JournalReplay,
    engines: &mut [Engine],
) -> Option<RecoveryMetadata> {
    let now = node.clock.now();
    let marks = replay.marks.values();
    let marks = marks.map(|bytes| RecoveryMetadata::read(&mut Reader::new(bytes)).ok());
    let mut metadata = marks.reduce(|all, next| all?.and(&next?)).flatten();
    for engine in engines {
        engine.take_replayed_layout(replay);
        engine.shard_mut().end_loading(replay.next_version, now);
        engine.begin_journal(false, replay.layout.due_flushes(now));
        engine.end_journal_turn(now, |turn| shared.append(&mut JournalLane::default(), turn));
        engine.shard_mut().reveal_loaded();
        if node.config.cluster.is_some() {
            engine.restore(metadata.as_mut(), now);
        }
    }
    metadata
}
