//! Commits the writes of one job, so that a row that fails holds up no other.
//!
//! The records are committed together. A part that fails is split, first by prefix and then in
//! halves, until each failing row is alone. The pieces go to the end of a queue, so that the good
//! rows are stored early, and parents before the next attempt of their children.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::sync::{Mutex, MutexGuard};
use std::time::{Duration, Instant, UNIX_EPOCH};

use ringlane_cluster_types::version::Version;
use ringlane_types::backing::RowCondition;

use crate::failure::{Failure, Kind};
use crate::judge::Effect;
use crate::retry::warn_rarely;
use crate::session::Session;
use crate::waits::{Id, Waits};
use crate::work::{CLIENT_WAIT, Job, Outcome, Record, SOLE_DELIVERY, Verdict, printable};

/// The lock timeouts after which a job leaves its remaining rows dirty. They suffice to isolate
/// one row of the largest batch.
const LOCK_TIMEOUTS_MAX: usize = 24;

const CHANGED: &str = "the row has changed since the cache has read it";
const UNCHECKED: &str = "no node is left that knows which row the write was computed from";
const MAY_BE_STORED: &str = "; the write may have been stored before that";

pub struct Writer<'j> {
    job: Job,
    records: &'j [Record],
    outcomes: &'j mut [Outcome],
    waits: &'j Mutex<Waits>,
    /// The position of the first record whose row was locked in an earlier job.
    first_locked: usize,
    parts: VecDeque<Range<usize>>,
    lock_timeouts: usize,
    /// Positions, with their errors.
    conflicting: Vec<(usize, String)>,
    refused: Vec<(usize, String)>,
    /// The rows' versions for those refused records that end as [`Outcome::Changed`].
    changed: BTreeMap<usize, Option<u64>>,
}

impl<'j> Writer<'j> {
    /// Moves the records whose rows were locked to the end, the least recently attempted first.
    pub fn new(
        job: Job,
        records: &'j mut [Record],
        outcomes: &'j mut [Outcome],
        waits: &'j Mutex<Waits>,
    ) -> Self {
        let locked = &lock(waits).locked;
        if !locked.is_empty() {
            records.sort_by_cached_key(|it| locked.started(Id::of_key(it)));
        }
        let first_locked = records.partition_point(|it| locked.started(Id::of_key(it)).is_none());
        let mut parts = VecDeque::from([0..first_locked, first_locked..records.len()]);
        parts.retain(|part| !part.is_empty());
        let (lock_timeouts, conflicting, refused) = (0, Vec::new(), Vec::new());
        Self {
            job,
            records,
            outcomes,
            waits,
            first_locked,
            parts,
            lock_timeouts,
            conflicting,
            refused,
            changed: BTreeMap::new(),
        }
    }

    /// Returns an error only for an outage.
    pub async fn run(
        mut self,
        session: &mut Session,
        constraint_wait: Duration,
    ) -> Result<(), Failure> {
        self.commit_parts(session).await?;
        if self.outcomes.iter().any(|it| matches!(it, Outcome::Written { .. })) {
            // In the order of the writes, a chain of references needs only one more pass.
            self.conflicting.sort_by_key(|(at, _)| self.records[*at].version);
            self.parts.extend(self.conflicting.drain(..).map(|(at, _)| at..at + 1));
            self.commit_parts(session).await?;
        }
        self.expire_conflicts(constraint_wait);
        self.reject(session).await
    }

    async fn commit_parts(&mut self, session: &mut Session) -> Result<(), Failure> {
        while let Some(part) = self.parts.pop_front() {
            if self.lock_timeouts >= LOCK_TIMEOUTS_MAX {
                part.for_each(|at| self.mark_locked(at));
                continue;
            }
            match session.commit(&self.records[part.clone()]).await {
                Ok(effects) => part.zip(effects).for_each(|(at, effect)| self.apply(at, effect)),
                Err(failure) if failure.kind == Kind::Outage => return Err(failure),
                Err(failure) => {
                    if matches!(failure.kind, Kind::Busy | Kind::Setup) {
                        session.forget_statements();
                    }
                    self.split(part, &failure);
                }
            }
        }
        Ok(())
    }

    fn split(&mut self, part: Range<usize>, failure: &Failure) {
        let (Range { start, end }, records) = (part.clone(), &self.records[part.clone()]);
        let runs = records.chunk_by(|a, b| a.mapping == b.mapping).scan(start, |next, run| {
            *next += run.len();
            Some(*next - run.len()..*next)
        });
        let (runs, key) = (runs.collect::<Vec<_>>(), printable(&records[0].key));
        self.lock_timeouts += usize::from(failure.kind == Kind::Locked);
        match failure.kind {
            Kind::Locked if part.len() > 1 && start >= self.first_locked => {
                self.parts.extend(part.map(|at| at..at + 1));
            }
            _ if runs.len() > 1 => self.parts.extend(runs),
            Kind::Busy | Kind::Setup | Kind::Outage => {
                warn_rarely!("cannot write {key} yet: {failure}");
            }
            _ if part.len() > 1 => {
                let middle = start.midpoint(end);
                self.parts.extend([start..middle, middle..end]);
            }
            Kind::Locked => {
                warn_rarely!("the write of {key} waits for a lock");
                lock(self.waits).locked.stop(Id::of_key(&records[0]));
                self.mark_locked(start);
            }
            Kind::Conflict => self.conflicting.push((start, failure.to_string())),
            Kind::Refused => self.refused.push((start, failure.to_string())),
        }
    }

    fn mark_locked(&mut self, at: usize) {
        lock(self.waits).locked.run(Id::of_key(&self.records[at]), Instant::now());
        self.outcomes[at] = Outcome::Locked;
    }

    fn apply(&mut self, at: usize, effect: Effect) {
        if at >= self.first_locked {
            lock(self.waits).locked.stop(Id::of_key(&self.records[at]));
        }
        match effect {
            Effect::Stored(digest) => {
                self.outcomes[at] = Outcome::Written { version: self.records[at].version, digest };
            }
            Effect::Presumed if self.job == Job::WriteThrough => {
                self.outcomes[at] = Outcome::Changed(None)
            }
            // A rejection would also cost the later writes of the key, after every lost report.
            Effect::Presumed => {
                let Record { ref key, version, .. } = self.records[at];
                warn_rarely!(
                    "the write of {} counts as stored, since its row has the value; only a version \
                     statement can show that no other program has written that",
                    printable(key)
                );
                self.outcomes[at] = Outcome::Written { version, digest: None };
            }
            // The client still waits, and its node executes the command again.
            Effect::Changed(version) if self.job == Job::WriteThrough => {
                self.outcomes[at] = Outcome::Changed(version);
            }
            Effect::Changed(version) => {
                let doubt = if version.is_none() { MAY_BE_STORED } else { "" };
                let is_unknown = self.records[at].condition == Some(RowCondition::UNKNOWN);
                let cause = if is_unknown { UNCHECKED } else { CHANGED };
                self.refused.push((at, format!("{cause}{doubt}")));
                self.changed.insert(at, version);
            }
            Effect::Superseded(version) => match self.superseded(&self.records[at], version) {
                Ok(outcome) => self.outcomes[at] = outcome,
                Err(error) => self.refused.push((at, error)),
            },
            Effect::Raced => self.mark_locked(at),
            Effect::Unmatched => self.refused.push((at, "the statement has changed no row".into())),
        }
    }

    /// The outcome of a write whose row has the newer `version`, or why it is among the rejects.
    fn superseded(&self, record: &Record, version: u64) -> Result<Outcome, String> {
        let conflict = |how| format!("the row's version {version} {how}: check it and the clocks");
        let dropped = |message: String| {
            warn_rarely!("a write of {} is superseded: {message}", printable(&record.key));
            Ok(Outcome::Rejected(message))
        };
        let is_batch = self.job == Job::Batch;
        match Verdict::of(record.version, version, UNIX_EPOCH.elapsed().unwrap_or_default()) {
            Verdict::Outdated if !is_batch => {
                return dropped(conflict("is over a minute newer than the write"));
            }
            Verdict::Blocked => return Err(conflict("lies in the future")),
            Verdict::Current | Verdict::Outdated => {}
        }
        let (timers, id) = (&mut lock(self.waits).superseded, Id::of_write(record));
        // Of two plain writes in one millisecond, either may count as the first. A write with a
        // condition meets such a row if another program has raised the version after its commit.
        if Version(version).millis() == Version(record.version).millis()
            && (record.condition.is_none() || record.may_be_stored())
            && timers.started(id).is_none()
        {
            return Ok(Outcome::Written { version, digest: None });
        }
        // The row may hold a later write of the cache, which includes this one. Its report then
        // ends this write too, and a refusal would be false. Otherwise the node hands it out again.
        match timers.run(id, Instant::now()) {
            waited if is_batch && waited > SOLE_DELIVERY => {
                Err(conflict("is newer than the write"))
            }
            waited if waited > CLIENT_WAIT => dropped(conflict("is newer than the write")),
            _ => Ok(Outcome::Pending),
        }
    }

    /// Leaves write-behind records dirty while the rows that they need may be on their way from
    /// other cores. The wait counts from the last sight of an older write that could be such a row.
    fn expire_conflicts(&mut self, wait: Duration) {
        let (timers, now) = (&mut lock(self.waits).conflicting, Instant::now());
        let mut versions: Vec<_> = self.records.iter().map(|it| Some(it.version)).collect();
        self.conflicting.iter().chain(&self.refused).for_each(|(at, _)| versions[*at] = None);
        if let Some(oldest) = versions.into_iter().flatten().min() {
            timers.restart_from(oldest, now);
        }
        for (at, error) in self.conflicting.drain(..) {
            let (id, key) = (Id::of_write(&self.records[at]), &self.records[at].key);
            if self.job == Job::Batch && timers.run(id, now) < wait {
                warn_rarely!("the write of {} waits for other rows: {error}", printable(key));
            } else {
                timers.stop(id);
                self.refused.push((at, error));
            }
        }
    }

    async fn reject(self, session: &Session) -> Result<(), Failure> {
        let Self { records, outcomes, refused, changed, .. } = self;
        let Some((first, error)) = refused.first() else { return Ok(()) };
        let rejects: Vec<_> =
            refused.iter().map(|(at, error)| (&records[*at], &error[..])).collect();
        // A record leaves the cache only once the table of rejects has it.
        match session.reject(&rejects).await {
            Ok(()) => {
                let (count, key) = (refused.len(), printable(&records[*first].key));
                warn_rarely!("rejected rows: {count}, among them {key}: {error}");
                for (at, error) in refused {
                    let version = changed.get(&at).copied();
                    outcomes[at] = version.map_or(Outcome::Rejected(error), Outcome::Changed);
                }
            }
            Err(failure) if failure.kind == Kind::Outage => return Err(failure),
            Err(failure) => warn_rarely!("refused rows stay dirty: {failure}"),
        }
        Ok(())
    }
}

pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("no thread panics with the lock")
}
