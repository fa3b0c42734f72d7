//! Executes jobs on three pools of connections, so that batches cannot delay what clients wait for,
//! and locked rows can delay neither.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use tokio::sync::{Semaphore, watch};
use tokio::time::timeout;

use crate::config::Config;
use crate::connection::Limits;
use crate::failure::{Failure, Kind};
use crate::retry::warn_rarely;
use crate::session::Session;
use crate::waits::Waits;
use crate::work::{CLIENT_WAIT, Job, Outcome, Record, printable};
use crate::writer::{Writer, lock};

/// The longest wait for a lock while other rows wait too.
const LOCK_TIMEOUT: Duration = Duration::from_millis(20);
/// The longest wait of a locked row for a connection, and then for its lock. Its node hands it out
/// again after this time.
const LOCKED_ROW_TIMEOUT: Duration = Duration::from_secs(2);
/// The most attempts within that time. One ends early if the lock's holder changes the row.
const LOCKED_ROW_ATTEMPTS: usize = 8;
/// After a failed attempt to connect, jobs fail at once for this long.
const CONNECT_PAUSE: Duration = Duration::from_millis(100);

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
    limits: Limits,
}

pub struct Database {
    config: Arc<Config>,
    urgent: Pool,
    batches: Pool,
    locked: Pool,
    waits: Mutex<Waits>,
    /// The last attempt to connect, if it has failed.
    failed: Mutex<Option<(Instant, Failure)>>,
    recoveries: watch::Sender<()>,
}

impl Database {
    pub fn new(config: Arc<Config>) -> Self {
        let permits = || Semaphore::new(config.connections);
        let pool = |statement, lock| Pool {
            permits: permits(),
            idle: Mutex::default(),
            limits: Limits { statement, lock },
        };
        Self {
            urgent: pool(config.timeout.min(CLIENT_WAIT), LOCK_TIMEOUT),
            batches: pool(config.timeout, LOCK_TIMEOUT),
            locked: pool(config.timeout, LOCKED_ROW_TIMEOUT),
            waits: Mutex::new(Waits::new(config.interval, Instant::now())),
            failed: Mutex::default(),
            recoveries: watch::channel(()).0,
            config,
        }
    }

    /// Changes when the database accepts connections again.
    pub fn recoveries(&self) -> watch::Receiver<()> {
        self.recoveries.subscribe()
    }

    /// Executes a job. Writes must be in the order of [`crate::work::sort_writes`], and may be
    /// reordered.
    pub async fn execute(&self, job: Job, records: &mut [Record]) -> Report {
        let pool = if job == Job::Batch { &self.batches } else { &self.urgent };
        let _permit = pool.permits.acquire().await;
        self.execute_on(pool, job, records).await
    }

    /// Executes one record whose outcome was [`Outcome::Locked`], and waits for its lock.
    pub async fn execute_locked(&self, job: Job, record: &mut Record) -> Outcome {
        let Ok(_permit) = timeout(LOCKED_ROW_TIMEOUT, self.locked.permits.acquire()).await else {
            return Outcome::Locked;
        };
        let (began, records) = (Instant::now(), std::slice::from_mut(record));
        for _ in 0..LOCKED_ROW_ATTEMPTS {
            let outcome = self.execute_on(&self.locked, job, records).await.outcomes.remove(0);
            if outcome != Outcome::Locked || began.elapsed() >= LOCKED_ROW_TIMEOUT {
                return outcome;
            }
        }
        Outcome::Locked
    }

    async fn execute_on(&self, pool: &Pool, job: Job, records: &mut [Record]) -> Report {
        let mut outcomes = vec![Outcome::Pending; records.len()];
        let idle = std::iter::from_fn(|| lock(&pool.idle).pop()).find(|it| !it.is_closed());
        // The server of an idle connection may have been replaced, and a load can be repeated.
        let may_repeat = idle.is_some() && job == Job::Load;
        let mut failure = self.attempt(pool, idle, job, records, &mut outcomes).await.err();
        if failure.is_some() && may_repeat {
            failure = self.attempt(pool, None, job, records, &mut outcomes).await.err();
        }
        if let Some(failure) = &failure {
            warn_rarely!("the database is unavailable, and writes will be retried: {failure}");
            lock(&self.waits).conflicting.restart_from(0, Instant::now());
            // Readers are not left waiting.
            for outcome in outcomes.iter_mut().filter(|it| **it == Outcome::Pending) {
                if job == Job::Load {
                    *outcome = Outcome::Rejected("the database is unavailable".into());
                }
            }
        }
        Report { outcomes, is_outage: failure.is_some() }
    }

    /// Executes a job on an idle session or a new one. Returns an error only for an outage.
    async fn attempt(
        &self,
        pool: &Pool,
        idle: Option<Session>,
        job: Job,
        records: &mut [Record],
        outcomes: &mut [Outcome],
    ) -> Result<(), Failure> {
        let mut session = match idle {
            Some(session) => session,
            None => self.open_session(pool).await?,
        };
        let executed = match job {
            Job::Load => load(&mut session, records, outcomes).await,
            Job::Batch | Job::WriteThrough => {
                let writer = Writer::new(job, records, outcomes, &self.waits);
                writer.run(&mut session, self.config.constraint_wait).await
            }
        };
        match executed {
            Ok(()) => lock(&pool.idle).push(session),
            // Each of the others would wait for a silent server again.
            Err(_) => self.close_idle(),
        }
        executed
    }

    /// Closes the idle connections, whose server may no longer be the right one.
    pub fn close_idle(&self) {
        for pool in [&self.urgent, &self.batches, &self.locked] {
            lock(&pool.idle).clear();
        }
    }

    async fn open_session(&self, pool: &Pool) -> Result<Session, Failure> {
        if let Some((at, failure)) = &*lock(&self.failed)
            && at.elapsed() < CONNECT_PAUSE
        {
            return Err(failure.clone());
        }
        let opened = Session::open(&self.config, pool.limits).await;
        let failed = opened.as_ref().err().map(|failure| (Instant::now(), failure.clone()));
        if std::mem::replace(&mut *lock(&self.failed), failed).is_some() && opened.is_ok() {
            log::info!("the database accepts connections again");
            self.recoveries.send_replace(());
        }
        opened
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
                Err(failure) if failure.kind == Kind::Locked => Outcome::Locked,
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
