//! Gets the replication slot, and starts its stream.
//!
//! The slot is temporary, so it cannot outlive its sidecar and fill the disk. Its name is the lock
//! that lets one sidecar stream.
//!
//! A new slot waits for the transactions that are writing. It retains WAL meanwhile, and the server
//! may not notice that the sidecar is gone. So the sidecar first waits for them without a slot.
//! The slot's own wait, for those that have begun since, has a limit and is cancelled when the
//! sidecar gives it up.

use std::time::Duration;

use tokio::sync::{Mutex, watch};
use tokio::time::sleep;
use tokio_postgres::types::Type;

use crate::config::Config;
use crate::connection::{Connection, Query};
use crate::failure::{Failure, Kind};
use crate::follow::backlog::Status;
use crate::follow::catalog::{LIMITS, publishable};
use crate::follow::publication::{has_publication, publish};
use crate::follow::server::{Server, Source};
use crate::follow::sql;
use crate::follow::tables::Table;
use crate::retry::{Backoff, warn_rarely, within};

/// The interval at which a sidecar looks whether it can create the slot.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The interval at which it reports that it waits for transactions.
const REPORT_INTERVAL: Duration = Duration::from_secs(2);
/// How long the first attempt to create the slot waits for a transaction. Each further attempt waits
/// twice as long, since a server may never be without long transactions.
const WAIT_MIN: Duration = Duration::from_secs(10);
const WAIT_MAX: Duration = Duration::from_secs(3600);

/// This sidecar's claim to the slot.
#[derive(Default)]
pub struct Slot {
    creation: Mutex<Option<Creation>>,
}

/// A connection whose command to create the slot has not ended.
struct Creation {
    source: Source,
    /// The id of the server's process. The open connection keeps that from being used again.
    process: i32,
}

impl Slot {
    /// Returns the stream, and the tables as they were before it.
    pub async fn acquire(
        &self,
        config: &Config,
        server: &Server,
        status: &watch::Sender<Status>,
    ) -> Result<(Source, Vec<Table>), Failure> {
        let mut wait_max = WAIT_MIN;
        loop {
            let source = Source::open(config).await?;
            if server.position_for(&source).await?.retained_bytes.is_some() {
                drop(source);
                status.send_replace(Status::default());
                stand_by(config, server).await?;
                continue;
            }
            prepare_publication(config, server).await?;
            let created = tokio::select! {
                created = self.create(config, server, source, wait_max) => created,
                Err(failure) = report_wait(config, server, status) => Err(failure),
            };
            match created {
                Ok(Some(started)) => return Ok(started),
                Ok(None) => {}
                Err(failure) if failure.kind == Kind::Locked => {
                    wait_max = (2 * wait_max).min(WAIT_MAX);
                }
                Err(failure) => return Err(failure),
            }
        }
    }

    /// Returns `None` if another sidecar has come first.
    async fn create(
        &self,
        config: &Config,
        server: &Server,
        mut source: Source,
        wait_max: Duration,
    ) -> Result<Option<(Source, Vec<Table>)>, Failure> {
        let barrier = server.next_transaction().await?;
        let mut backoff = Backoff::up_to(POLL_INTERVAL);
        loop {
            if server.position().await?.retained_bytes.is_some() {
                return Ok(None);
            } else if server.snapshot().await?.oldest > barrier {
                break;
            }
            sleep(backoff.delay()).await;
        }
        let mut tables = Vec::new();
        for (prefix, _) in config.followed() {
            tables.push(Table::before_stream(prefix, server, config).await?);
        }
        let process = within(LIMITS.reply(), source.replication.process()).await?;
        let mut creation = self.creation.lock().await;
        let replication = &mut creation.insert(Creation { source, process }).source.replication;
        let following = &config.following;
        let started = replication.start(&following.slot, &following.publication, wait_max).await;
        let source = creation.take().expect("it is locked").source;
        started.map(|()| Some((source, tables)))
    }

    /// Ends a creation that was in progress when [`Self::acquire`] failed or was dropped.
    pub async fn cancel(&self, config: &Config) {
        let mut creation = self.creation.lock().await;
        if let Some(Creation { process, .. }) = *creation
            && let Err(failure) = cancel_process(config, process).await
        {
            log::warn!("cannot cancel the creation of the slot: {failure}");
        }
        *creation = None;
    }
}

async fn cancel_process(config: &Config, process: i32) -> Result<(), Failure> {
    let connection = Connection::open(config.replication_database(), LIMITS).await?;
    let query = Query::unnamed(sql::CANCEL, &[Type::TEXT, Type::INT4]);
    let slot = &config.following.slot;
    connection.limited(connection.execute(&query, &[slot, &process])).await.map(drop)
}

async fn stand_by(config: &Config, server: &Server) -> Result<(), Failure> {
    log::info!("standing by while another sidecar has the slot {}", config.following.slot);
    while server.position().await?.retained_bytes.is_some() {
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

/// A table that cannot be published must not stop the others. The stream tries it again.
async fn prepare_publication(config: &Config, server: &Server) -> Result<(), Failure> {
    let connection = &server.connection;
    let published = publish(config, publishable(connection, config).await?).await;
    if connection.limited(has_publication(connection, &config.following.publication)).await? {
        return Ok(());
    }
    published.and(Err(Failure::new(Kind::Setup, "no table can be published")))
}

/// Keeps the nodes' metric of retained WAL true, until the server fails.
async fn report_wait(
    config: &Config,
    server: &Server,
    status: &watch::Sender<Status>,
) -> Result<!, Failure> {
    loop {
        sleep(REPORT_INTERVAL).await;
        let retained_wal_bytes = server.position().await?.retained_bytes.unwrap_or_default();
        let mut current = status.borrow().clone();
        // Without a generation, the nodes ignore the number.
        if current.prefixes.is_empty() {
            current = Status::dropping(config.followed().map(|(prefix, _)| prefix));
        }
        current.retained_wal_bytes = retained_wal_bytes;
        if current != *status.borrow() {
            status.send_replace(current);
        }
        let slot = &config.following.slot;
        warn_rarely!("the new slot {slot} waits until older transactions have ended");
    }
}
