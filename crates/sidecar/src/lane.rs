//! Moves the work of one core to the database, and the outcomes back.
//!
//! Each core has two lanes with a connection each. The *urgent* lane reacts to pushes and takes
//! only what clients wait for. The *batch* lane takes everything, one batch at a time. A node
//! replies in order, so on one connection a write-through would wait for a batch's reports.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use ringlane_protocol::compact::Opcode;
use ringlane_protocol::compact::client::Frame;
use ringlane_protocol::compact::work::{RESPONSE_BYTES, WorkQuery, read_entries};
use ringlane_types::backing::{WorkKind, WriteMode};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use crate::config::Config;
use crate::database::{Database, Report};
use crate::failure::Failure;
use crate::leader::DrainElection;
use crate::link::{Link, Message, Partition, malformed, silent, unbacked};
use crate::retry::{Backoff, warn_rarely};
use crate::schedule::Schedule;
use crate::work::{Action, Job, Outcome, Record, SOLE_DELIVERY, printable, sort_writes};

/// The longest wait for a core's work, which follows the acknowledgements of the last batch.
const TAKE_TIMEOUT: Duration = Duration::from_secs(15);
/// The longest pause between attempts to connect to a node.
const RECONNECT_MAX: Duration = Duration::from_secs(1);
/// The most entries that the urgent lane takes at once.
const URGENT_ENTRIES_MAX: u32 = 256;
/// The most records that wait for their locks. Others wait until the node hands them out again.
const LOCKED_MAX: usize = 16;

/// What all lanes share.
pub struct Shared {
    pub config: Arc<Config>,
    pub database: Database,
    pub leadership: DrainElection,
    /// Becomes true when the sidecar must stop.
    pub stop: watch::Receiver<bool>,
}

pub struct Lane {
    shared: Arc<Shared>,
    partition: Partition,
    core: u16,
    is_urgent: bool,
    schedule: Schedule,
    /// Jobs outlive a connection, and are reported on the next one.
    jobs: JoinSet<(Job, Vec<Record>, Report)>,
    /// Records that wait for their locks, while the lane takes more work.
    locked: JoinSet<(Record, Outcome)>,
    /// The keys of the write-behind records among them. Batches omit these keys, so
    /// that a later write cannot overtake one that waits.
    locked_behind: HashSet<Vec<u8>>,
    has_batch: bool,
    /// The time of the last request for work.
    taken_at: Instant,
    /// The keys and versions of urgent jobs. A node hands a slow one out again.
    in_progress: HashSet<(Vec<u8>, u64)>,
}

impl Lane {
    pub fn new(shared: Arc<Shared>, partition: Partition, core: u16, is_urgent: bool) -> Self {
        let schedule = Schedule::new(shared.config.interval, Instant::now());
        let (jobs, in_progress) = (JoinSet::new(), HashSet::new());
        Self {
            shared,
            partition,
            core,
            is_urgent,
            schedule,
            jobs,
            locked: JoinSet::new(),
            locked_behind: HashSet::new(),
            has_batch: false,
            taken_at: Instant::now(),
            in_progress,
        }
    }

    /// Serves the core until the sidecar stops.
    pub async fn run(mut self) {
        let (shared, mut backoff) = (self.shared.clone(), Backoff::up_to(RECONNECT_MAX));
        while !*shared.stop.borrow() {
            let began = Instant::now();
            let Err(failure) = self.connect_and_serve().await else { return };
            warn_rarely!("node {}, core {}: {failure}", self.partition.id, self.core);
            if began.elapsed() > RECONNECT_MAX {
                backoff.reset();
            }
            sleep(backoff.delay()).await;
        }
    }

    async fn connect_and_serve(&mut self) -> Result<(), Failure> {
        let config = self.shared.config.clone();
        let mut link = Link::open(&config.cache, &self.partition.target, self.core).await?;
        if !crate::follow::declare(&mut link, &config).await? && link.backed.is_empty() {
            return Err(unbacked());
        }
        self.serve(&mut link).await
    }

    async fn serve(&mut self, link: &mut Link) -> Result<(), Failure> {
        let (mut stop, mut recoveries) =
            (self.shared.stop.clone(), self.shared.database.recoveries());
        // The time at which the reply to `WORK_TAKE` is overdue.
        let mut awaited: Option<Instant> = None;
        // The first request registers the connection for pushes.
        self.schedule.pushed();
        loop {
            let (now, is_stopping) = (Instant::now(), *stop.borrow_and_update());
            if is_stopping && awaited.is_none() && self.jobs.is_empty() && self.locked.is_empty() {
                return link.call(Opcode::Noop, &[], TAKE_TIMEOUT).await.map(drop);
            }
            let has_capacity = !self.has_batch && self.jobs.len() < self.shared.config.connections;
            let wait = match awaited {
                Some(end) => Some(end.checked_duration_since(now).ok_or_else(silent)?),
                None => (has_capacity && !is_stopping).then(|| self.schedule.wait(now)),
            };
            // Even a timer of zero would take up to a millisecond.
            if awaited.is_none() && wait == Some(Duration::ZERO) {
                self.take(link, now);
                awaited = Some(now + TAKE_TIMEOUT);
                continue;
            }
            tokio::select! {
                message = link.receive() => match message? {
                    Message::Urgent if self.is_urgent => self.schedule.pushed(),
                    Message::Urgent => {}
                    Message::Reply(_, entries) => {
                        awaited = None;
                        self.dispatch(link, &entries)?;
                    }
                },
                Some(ended) = self.jobs.join_next() => {
                    let (job, records, report) = ended.expect("a job does not panic");
                    self.finish(link, job, records, report);
                }
                Some(ended) = self.locked.join_next() => {
                    let (record, outcome) = ended.expect("a job does not panic");
                    if record.action != Action::Load {
                        self.locked_behind.remove(&record.key);
                    }
                    link.report(&record, outcome, &self.shared.config.mappings[record.mapping]);
                }
                _ = recoveries.changed() => self.schedule.recovered(),
                _ = stop.changed() => {}
                () = sleep(wait.unwrap_or_default()), if wait.is_some() => {}
            }
        }
    }

    fn entries_max(&self) -> u32 {
        if self.is_urgent { URGENT_ENTRIES_MAX } else { self.shared.config.batch_size }
    }

    fn take(&mut self, link: &mut Link, now: Instant) {
        let is_urgent = self.is_urgent || !self.shared.leadership.drains(&self.partition.id);
        let entries_max = self.entries_max();
        let value = WorkQuery { entries_max, is_urgent, wants_conditions: true }.to_bytes();
        self.taken_at = now;
        link.send(Frame { value: &value, ..Frame::new(Opcode::WorkTake, 0) });
        self.schedule.requested(now);
    }

    /// Starts a job for each kind of entry in a reply to `WORK_TAKE`.
    fn dispatch(&mut self, link: &mut Link, reply: &[u8]) -> Result<(), Failure> {
        let entries = read_entries(reply).ok_or_else(|| malformed(Opcode::WorkTake))?;
        if entries.len() >= self.entries_max() as usize || reply.len() >= RESPONSE_BYTES {
            self.schedule.has_more(Instant::now());
        }
        let (mut batch, mut through, mut loads) = (Vec::new(), Vec::new(), Vec::new());
        for entry in entries {
            let action = match entry.kind {
                WorkKind::Store => Action::Store(entry.value.to_vec()),
                WorkKind::Delete => Action::Delete,
                WorkKind::Load => Action::Load,
            };
            let Some(mapping) = self.shared.config.mapping_of(entry.key) else {
                warn_rarely!("the file maps no prefix of the key {}", printable(entry.key));
                if action == Action::Load {
                    link.reject(
                        entry.key,
                        entry.version,
                        "ringlane-store does not map this prefix",
                    );
                }
                continue;
            };
            let record = Record {
                key: entry.key.to_vec(),
                version: entry.version,
                flags: entry.flags,
                action,
                mapping,
                condition: entry.condition,
                sole_until: (!entry.is_repeated).then(|| self.taken_at.into_std() + SOLE_DELIVERY),
            };
            match record.action {
                Action::Load => loads.push(record),
                _ if link.mode_of(&record.key) == Some(WriteMode::Through) => through.push(record),
                _ => batch.push(record),
            }
        }
        self.start(Job::Load, loads);
        self.start(Job::WriteThrough, through);
        self.start(Job::Batch, batch);
        Ok(())
    }

    fn start(&mut self, job: Job, mut records: Vec<Record>) {
        match job {
            Job::Load => records.sort_by_key(|record| record.mapping),
            Job::Batch | Job::WriteThrough => sort_writes(&mut records),
        }
        if job == Job::Batch {
            records.retain(|record| !self.locked_behind.contains(&record.key));
        } else {
            records.retain(|record| self.in_progress.insert((record.key.clone(), record.version)));
        }
        if records.is_empty() {
            return;
        }
        self.has_batch |= job == Job::Batch;
        let shared = self.shared.clone();
        self.jobs.spawn(async move {
            let report = shared.database.execute(job, &mut records).await;
            (job, records, report)
        });
    }

    fn finish(&mut self, link: &mut Link, job: Job, records: Vec<Record>, report: Report) {
        match report.is_outage {
            true => self.schedule.failed(Instant::now()),
            false => self.schedule.recovered(),
        }
        self.has_batch &= job != Job::Batch;
        for (record, outcome) in records.into_iter().zip(report.outcomes) {
            if outcome == Outcome::Locked && self.locked.len() < LOCKED_MAX {
                self.locked_behind.extend((job == Job::Batch).then(|| record.key.clone()));
                let (shared, mut record) = (self.shared.clone(), record.clone());
                self.locked.spawn(async move {
                    let outcome = shared.database.execute_locked(job, &mut record).await;
                    (record, outcome)
                });
            }
            link.report(&record, outcome, &self.shared.config.mappings[record.mapping]);
            if job != Job::Batch {
                self.in_progress.remove(&(record.key, record.version));
            }
        }
    }
}
