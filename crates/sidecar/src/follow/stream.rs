//! One stream of changes, from its start to its first error.

use std::cell::RefCell;
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::FutureExt;
use pgwire_replication::protocol::replication::ReplicationCopyData;
use tokio::sync::{Notify, watch};
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval, sleep};

use crate::config::Config;
use crate::failure::{Failure, Kind};
use crate::follow::backlog::{Backlog, SPACING, Status};
use crate::follow::changes::Changes;
use crate::follow::nodes::{Invalidator, Nodes};
use crate::follow::pgoutput;
use crate::follow::publication::publish;
use crate::follow::server::{Server, Source};
use crate::follow::slot::Slot;
use crate::follow::tables::Table;
use crate::retry::warn_rarely;

/// The longest time between two confirmations, and between two looks at the catalog.
const HEARTBEAT_MAX: Duration = Duration::from_millis(250);
/// The server is asked for a reply at each heartbeat, but may be busy with a large transaction.
const SILENCE_MAX: Duration = Duration::from_secs(60);
/// The pause between attempts to publish a table.
const PUBLISH_PAUSE: Duration = Duration::from_secs(2);
/// The longest delay of an invalidation for the sake of a load.
const SPACING_MAX: Duration = Duration::from_secs(2);
const BATCH_MESSAGES_MAX: usize = 1024;
/// Divides the size of a WAL page, however the server was built.
const PAGE_BYTES_MIN: u64 = 1024;

/// What the reader of the stream shares with the sender of invalidations.
struct Progress<'s> {
    backlog: RefCell<Backlog>,
    status: &'s watch::Sender<Status>,
    admitted: Notify,
}

impl Progress<'_> {
    /// Changes the backlog, and wakes the connections to the cores if they have news.
    fn update<T>(&self, change: impl FnOnce(&mut Backlog) -> T) -> T {
        let backlog = &mut *self.backlog.borrow_mut();
        let result = change(backlog);
        if *self.status.borrow() != backlog.status {
            self.status.send_replace(backlog.status.clone());
        }
        result
    }
}

/// Waits for the slot, and then follows the changes until an error.
pub async fn follow(
    config: &Arc<Config>,
    slot: &Slot,
    nodes: &Nodes,
    status: &watch::Sender<Status>,
) -> Result<!, Failure> {
    let server = Server::open(config).await?;
    let (source, tables) = slot.acquire(config, &server, status).await?;
    let spacing_max = SPACING_MAX.min(config.following.lag_max / 4);
    let backlog = RefCell::new(Backlog::new(RandomState::new().hash_one(0), spacing_max));
    let progress = Progress { backlog, status, admitted: Notify::new() };
    let reader = Reader {
        config,
        progress: &progress,
        server,
        source,
        tables,
        changes: Changes::new(config),
        publishing: JoinSet::new(),
        last_flushed: 0,
    };
    tokio::select! {
        result = reader.run() => result,
        never = send(Invalidator::new(config, nodes), &progress) => match never {},
    }
}

async fn send(mut invalidator: Invalidator<'_>, progress: &Progress<'_>) -> ! {
    loop {
        let began = Instant::now();
        let (request, is_idle) = progress.update(|it| (it.take(began), it.is_idle()));
        match request {
            Some(request) => {
                let missed = invalidator.deliver(&request).await;
                let confirmed = missed.is_some().then(|| began..Instant::now());
                progress.update(|backlog| {
                    missed.into_iter().flatten().for_each(|node| backlog.record_miss(node));
                    backlog.finish(request, confirmed);
                });
            }
            None => tokio::select! {
                () = progress.admitted.notified() => {}
                () = sleep(SPACING / 4), if !is_idle => {}
            },
        }
    }
}

struct Reader<'r> {
    config: &'r Arc<Config>,
    progress: &'r Progress<'r>,
    server: Server,
    source: Source,
    tables: Vec<Table>,
    changes: Changes<'r>,
    /// At most one attempt, which may wait for a lock.
    publishing: JoinSet<()>,
    last_flushed: u64,
}

impl Reader<'_> {
    async fn run(mut self) -> Result<!, Failure> {
        let mut heartbeats = interval(HEARTBEAT_MAX.min(self.config.following.lag_max / 8));
        heartbeats.set_missed_tick_behavior(MissedTickBehavior::Delay);
        heartbeats.tick().await;
        self.heartbeat().await?;
        // The pause before the next look at a batch that loads cannot see yet.
        let (mut pause, mut heard) = (None, Instant::now());
        loop {
            tokio::select! {
                _ = heartbeats.tick() => self.heartbeat().await?,
                () = sleep(pause.unwrap_or_default()), if pause.is_some() => heard = Instant::now(),
                message = self.source.replication.receive(), if pause.is_none() => {
                    self.read(message?).await?;
                    heard = Instant::now();
                }
            }
            if heard.elapsed() > SILENCE_MAX {
                return Err(Failure::new(Kind::Outage, "the stream has fallen silent"));
            }
            let longer = pause.map_or(Duration::ZERO, |it| (2 * it).max(SPACING / 10).min(SPACING));
            pause = (!self.release().await?).then_some(longer);
        }
    }

    /// Adds a message to the batch, and those that have arrived behind it.
    async fn read(&mut self, first: ReplicationCopyData) -> Result<(), Failure> {
        let mut is_reply_due = self.accept(first)?;
        for _ in 1..BATCH_MESSAGES_MAX {
            let Some(message) = self.source.replication.receive().now_or_never() else { break };
            is_reply_due |= self.accept(message?)?;
        }
        if is_reply_due { self.confirm().await } else { Ok(()) }
    }

    /// Returns whether the server asks for a reply.
    fn accept(&mut self, message: ReplicationCopyData) -> Result<bool, Failure> {
        match message {
            ReplicationCopyData::XLogData { data, .. } => {
                let malformed = || Failure::new(Kind::Outage, "a change is malformed");
                self.changes.accept(pgoutput::decode(&data).ok_or_else(malformed)?);
                Ok(false)
            }
            ReplicationCopyData::KeepAlive { wal_end, reply_requested, .. } => {
                self.changes.reach(wal_end.0);
                Ok(reply_requested)
            }
        }
    }

    /// Passes the batch on, unless a load could still find the old rows. A commit is in the stream
    /// before it is visible, for as long as it waits for a synchronous standby.
    async fn release(&mut self) -> Result<bool, Failure> {
        let transactions = &self.changes.batch.transactions;
        if !transactions.is_empty() {
            let began = Instant::now();
            let snapshot = self.server.snapshot().await?;
            self.progress.backlog.borrow_mut().database_delay = began.elapsed();
            if !transactions.iter().all(|&xid| snapshot.shows(xid)) {
                return Ok(false);
            }
        }
        let batch = std::mem::take(&mut self.changes.batch);
        if let Some(at) = self.progress.update(|backlog| backlog.admit(batch)) {
            let prefix = &self.config.mappings[at].prefix;
            warn_rarely!("dropping {prefix:?}, since too many of its rows have changed at once");
        }
        self.progress.admitted.notify_one();
        Ok(true)
    }

    /// Marks the present, and examines the tables.
    async fn heartbeat(&mut self) -> Result<(), Failure> {
        let now = Instant::now();
        let position = self.server.position_for(&self.source).await?;
        for table in &mut self.tables {
            if table.examine(&self.server, self.config).await? {
                self.changes.describe(table.prefix, table.description.clone());
                self.progress
                    .update(|it| it.drop_prefix(table.prefix).is_complete = table.is_complete());
            }
        }
        let received = self.progress.update(|backlog| {
            backlog.status.retained_wal_bytes = position.retained_bytes.unwrap_or_default();
            backlog.status.timeline = self.server.connection.timeline().unwrap_or_default();
            backlog.mark(now, position.flushed);
            backlog.received()
        });
        // An idle server may have flushed a page that ends within a record. The stream cannot get
        // there until a commit flushes the rest.
        let is_stuck = received < position.flushed && position.flushed == self.last_flushed;
        if is_stuck && position.flushed.is_multiple_of(PAGE_BYTES_MIN) {
            self.server.next_transaction().await?;
        }
        self.last_flushed = position.flushed;
        self.publish();
        self.confirm().await
    }

    /// Publishes the tables that are new, or have been removed from the publication.
    fn publish(&mut self) {
        while self.publishing.try_join_next().is_some() {}
        let tables: Vec<_> =
            self.tables.iter().flat_map(|it| it.description.publishable()).cloned().collect();
        if tables.is_empty() || !self.publishing.is_empty() {
            return;
        }
        let config = self.config.clone();
        self.publishing.spawn(async move {
            if let Err(failure) = publish(&config, tables).await {
                warn_rarely!("cannot publish the tables: {failure}");
            }
            sleep(PUBLISH_PAUSE).await;
        });
    }

    async fn confirm(&mut self) -> Result<(), Failure> {
        let covered = self.progress.backlog.borrow().covered();
        self.source.replication.confirm(covered).await
    }
}
