//! Executes jobs on two pools of connections, so that batches cannot delay what clients wait for.

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant, UNIX_EPOCH};

use tokio::sync::{Semaphore, watch};

use crate::config::Config;
use crate::failure::{Failure, Kind};
use crate::retry::warn_rarely;
use crate::session::Session;
use crate::work::{Outcome, Record, Verdict, printable};

/// Nodes let a client wait this long, so an urgent statement gains nothing from more.
const URGENT_TIMEOUT: Duration = Duration::from_secs(5);
/// After a failed attempt to connect, jobs fail at once for this long.
const CONNECT_PAUSE: Duration = Duration::from_millis(100);

/// The kind of a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Job {
    Batch,
    WriteThrough,
    Load,
}

/// The result of a job.
pub struct Report {
    /// One for each record.
    pub outcomes: Vec<Outcome>,
    /// Whether the database could not be used.
    pub is_outage: bool,
}

struct Pool {
    permits: Semaphore,
    idle: Mutex<Vec<Session>>,
    timeout: Duration,
}

pub struct Database {
    config: Arc<Config>,
    urgent: Pool,
    batches: Pool,
    /// The last attempt to connect, if it has failed.
    failed: Mutex<Option<(Instant, Failure)>>,
    recoveries: watch::Sender<()>,
}

impl Database {
    pub fn new(config: Arc<Config>) -> Self {
        let permits = || Semaphore::new(config.connections);
        let pool = |timeout| Pool { permits: permits(), idle: Mutex::default(), timeout };
        let (urgent, batches) = (pool(config.timeout.min(URGENT_TIMEOUT)), pool(config.timeout));
        Self { config, urgent, batches, failed: Mutex::default(), recoveries: watch::channel(()).0 }
    }

    /// Changes when the database accepts connections again.
    pub fn recoveries(&self) -> watch::Receiver<()> {
        self.recoveries.subscribe()
    }

    /// Executes a job. Writes must be in the order of [`crate::work::sort_writes`].
    pub async fn execute(&self, job: Job, records: &[Record]) -> Report {
        let pool = if job == Job::Batch { &self.batches } else { &self.urgent };
        let _permit = pool.permits.acquire().await;
        let mut outcomes = vec![Outcome::Pending; records.len()];
        let executed = async {
            let mut session = self.session(pool).await?;
            match job {
                Job::Load => load(&mut session, records, &mut outcomes).await?,
                _ => write(&mut session, records, &mut outcomes).await?,
            }
            lock(&pool.idle).push(session);
            Ok::<(), Failure>(())
        };
        let failure = executed.await.err();
        if let Some(failure) = &failure {
            warn_rarely!("the database is unavailable, and writes will be retried: {failure}");
            // Readers are not left waiting.
            for outcome in outcomes.iter_mut().filter(|it| **it == Outcome::Pending) {
                if job == Job::Load {
                    *outcome = Outcome::Rejected("the database is unavailable".into());
                }
            }
        }
        Report { outcomes, is_outage: failure.is_some() }
    }

    async fn session(&self, pool: &Pool) -> Result<Session, Failure> {
        if let Some(session) =
            std::iter::from_fn(|| lock(&pool.idle).pop()).find(|it| !it.is_closed())
        {
            return Ok(session);
        }
        if let Some((at, failure)) = &*lock(&self.failed)
            && at.elapsed() < CONNECT_PAUSE
        {
            return Err(failure.clone());
        }
        let opened = Session::open(&self.config, pool.timeout).await;
        let failed = opened.as_ref().err().map(|failure| (Instant::now(), failure.clone()));
        if std::mem::replace(&mut *lock(&self.failed), failed).is_some() && opened.is_ok() {
            log::info!("the database accepts connections again");
            self.recoveries.send_replace(());
        }
        opened
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("no thread panics with the lock")
}

/// Commits the records together. If that fails, halves them until each refused row and each failing
/// prefix is alone, and commits the others. Returns an error only for an outage.
async fn write(
    session: &mut Session,
    records: &[Record],
    outcomes: &mut [Outcome],
) -> Result<(), Failure> {
    let (mut ranges, mut refused) = (vec![(0, records.len())], Vec::new());
    while let Some((start, end)) = ranges.pop() {
        let part = &records[start..end];
        let failure = match session.commit(part).await {
            Ok(versions) => {
                for (at, version) in (start..end).zip(versions) {
                    match judge(&records[at], version) {
                        Ok(outcome) => outcomes[at] = outcome,
                        Err(error) => refused.push((at, error)),
                    }
                }
                continue;
            }
            Err(failure) => failure,
        };
        let split = match failure.kind {
            Kind::Outage => return Err(failure),
            Kind::Refused => Some(part.len() / 2).filter(|&half| half > 0),
            Kind::Busy | Kind::Setup => {
                session.forget_statements();
                part.iter().position(|record| record.mapping != part[0].mapping)
            }
        };
        match split {
            Some(length) => ranges.extend([(start + length, end), (start, start + length)]),
            None if failure.kind == Kind::Refused => refused.push((start, failure.to_string())),
            None => warn_rarely!("cannot write {} yet: {failure}", printable(&part[0].key)),
        }
    }
    let Some((first, error)) = refused.first() else { return Ok(()) };
    let rejects: Vec<_> = refused.iter().map(|(at, error)| (&records[*at], &error[..])).collect();
    // A record leaves the cache only once the table of rejects has it.
    match session.reject(&rejects).await {
        Ok(()) => {
            let (count, key) = (refused.len(), printable(&records[*first].key));
            warn_rarely!("rejected rows: {count}, among them {key}: {error}");
            refused.into_iter().for_each(|(at, error)| outcomes[at] = Outcome::Rejected(error));
        }
        Err(failure) if failure.kind == Kind::Outage => return Err(failure),
        Err(failure) => warn_rarely!("refused rows stay dirty: {failure}"),
    }
    Ok(())
}

/// The outcome of a write that has left its row at `version`, or why it belongs among the rejects.
fn judge(record: &Record, version: u64) -> Result<Outcome, String> {
    let conflict = |how| format!("the row's version {version} {how}: check it and the clocks");
    match Verdict::of(record.version, version, UNIX_EPOCH.elapsed().unwrap_or_default()) {
        Verdict::Current => Ok(Outcome::Written(version)),
        Verdict::Outdated => {
            let message = conflict("is over a minute newer than the write");
            warn_rarely!("a write of {} is superseded: {message}", printable(&record.key));
            Ok(Outcome::Rejected(message))
        }
        Verdict::Blocked => Err(conflict("lies in the future")),
    }
}

/// Returns an error only for an outage.
async fn load(
    session: &mut Session,
    records: &[Record],
    outcomes: &mut [Outcome],
) -> Result<(), Failure> {
    let mut outcomes = outcomes.iter_mut();
    for run in records.chunk_by(|a, b| a.mapping == b.mapping) {
        let results = session.load(run).await.unwrap_or_else(|it| vec![Err(it); run.len()]);
        for ((record, result), outcome) in run.iter().zip(results).zip(&mut outcomes) {
            *outcome = match result {
                Ok(found) => Outcome::Loaded(found),
                Err(failure) if failure.kind == Kind::Outage => return Err(failure),
                Err(failure) => {
                    warn_rarely!("cannot load {}: {failure}", printable(&record.key));
                    if failure.kind == Kind::Setup {
                        session.forget_statements();
                    }
                    Outcome::Rejected(failure.to_string())
                }
            };
        }
    }
    Ok(())
}
