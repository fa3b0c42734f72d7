//! Follows PostgreSQL's logical replication, and invalidates the rows that change.
//!
//! ```text
//! replication -> pgoutput -> changes -> (visible to loads?) -> backlog -> nodes: WORK_INVALIDATE
//!                 tables: DDL, by polling the catalog -------------^  `-> nodes: WORK_FOLLOW
//! ```
//!
//! Only keys are taken from the stream; rows always come from a [load](loader). Safety does not
//! depend on this process: a core drops a prefix unless it keeps hearing that the stream is up to
//! date, and whenever the prefix's *generation* changes. Each stream begins with new generations, so
//! a lost slot, a failover and a new sidecar need no handling of their own.

mod backlog;
mod catalog;
mod changes;
mod key;
mod loader;
mod login;
mod nodes;
mod pgoutput;
mod publication;
mod replication;
mod server;
mod slot;
mod sql;
mod stream;
mod tables;

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Notify, watch};
use tokio::task::JoinSet;
use tokio::time::sleep;
use tokio_postgres::types::Type;

pub use self::backlog::Status;
use self::catalog::{Description, LIMITS};
pub use self::loader::Loader;
use self::nodes::Nodes;
pub use self::nodes::{check_node, declare, inform};
use self::publication::Publisher;
use self::server::{Server, Source};
use self::slot::Slot;
use crate::config::Config;
use crate::connection::{Connection, Query};
use crate::connector::Connected;
use crate::failure::{Failure, Kind};
use crate::retry::{Backoff, warn_rarely};

/// The longest pause between two attempts to start a stream, or to repair the publication.
const RESTART_MAX: Duration = Duration::from_secs(1);
/// The longest pause between two checks of where a new connection leads.
const PROBE_PAUSE_MAX: Duration = Duration::from_secs(5);

/// What the stream of changes shares with the rest of the sidecar.
#[derive(Default)]
pub struct Follower {
    pub status: watch::Sender<Status>,
    pub nodes: Nodes,
    slot: Slot,
    restarts: Notify,
}

impl Follower {
    /// Follows the changes whenever this sidecar can have the slot.
    pub async fn run(&self, config: &Arc<Config>) -> ! {
        if !config.follows_changes() {
            std::future::pending::<!>().await;
        }
        let mut backoff = Backoff::up_to(RESTART_MAX);
        let mut departures = config.database.primary.departures();
        let drop_all = || {
            let prefixes = config.followed().map(|(prefix, _)| prefix);
            self.status.send_replace(Status::dropping(prefixes));
        };
        loop {
            tokio::select! {
                Err(failure) = stream::follow(config, &self.slot, &self.nodes, &self.status) => {
                    let last = self.status.borrow().clone();
                    // A drop may not have reached all cores yet.
                    if !last.only_drops() {
                        self.status.send_replace(Status::default());
                    }
                    if last.confirmed.is_some() {
                        log::warn!("the stream of changes has ended: {failure}");
                        backoff.reset();
                    } else {
                        warn_rarely!(
                            "cannot follow changes, so rows are cached only for max-lag: {failure}"
                        );
                    }
                }
                () = self.restarts.notified() => {
                    drop_all();
                    backoff.reset();
                }
                // Even without the slot, this sidecar may have loaded that server's old rows.
                _ = departures.changed() => {
                    log::warn!("the primary has changed or restarted: dropping the prefixes");
                    drop_all();
                    backoff.reset();
                }
            }
            self.slot.cancel(config).await;
            sleep(backoff.delay()).await;
        }
    }

    /// Makes the nodes drop all prefixes at once, and replaces the stream.
    pub fn restart(&self) {
        self.restarts.notify_waiters();
    }

    /// Leaves no slot behind. Call it after [`Self::run`] was dropped.
    pub async fn stop(&self, config: &Config) {
        self.slot.cancel(config).await;
    }
}

/// Keeps opening connections, since only a new one shows where a name, an address or a proxy leads
/// now. The others [follow it](crate::primary).
pub async fn probe(config: &Arc<Config>) -> ! {
    if !config.follows_changes() {
        std::future::pending::<!>().await;
    }
    let pause = PROBE_PAUSE_MAX.min(config.following.lag_max / 2);
    // At most one search, since it waits for each silent host.
    let mut search = JoinSet::new();
    loop {
        search.try_join_next();
        match config.database.connect("").await {
            Ok(Connected { route, candidate, .. }) if search.is_empty() => {
                let config = config.clone();
                search.spawn(async move { config.database.find_rival(route, candidate).await });
            }
            Ok(_) => {}
            Err(failure) => warn_rarely!("cannot check which server is the primary: {failure}"),
        }
        sleep(pause).await;
    }
}

/// Keeps the publication from making the application's writes fail. It does that whether or not
/// there is a stream, so this needs neither the slot nor a node.
pub async fn repair(config: &Config) -> ! {
    if !config.follows_changes() {
        std::future::pending::<!>().await;
    }
    loop {
        let Err(failure) = publication::watch(config).await;
        // Loads and the stream report an outage.
        if failure.kind != Kind::Outage {
            warn_rarely!("cannot repair the publication, which may make updates fail: {failure}");
        }
        sleep(RESTART_MAX).await;
    }
}

/// Fails if a table of the mode `follow` cannot be loaded.
pub async fn check_loads(config: &Config) -> Result<(), Failure> {
    let connection = Connection::open(&config.database, LIMITS).await?;
    for (_, mapping) in config.followed().filter(|(_, mapping)| mapping.is_followed()) {
        let checked = loader::check(&connection, mapping.followed_table().expect("it is followed"));
        checked.await.map_err(|it| it.of(format_args!("prefix {:?}", mapping.prefix)))?;
    }
    Ok(())
}

/// Publishes the followed tables that can be published.
pub async fn publish(config: &Config) -> Result<(), Failure> {
    let connection = Connection::open(&config.database, LIMITS).await?;
    publication::publish(config, catalog::publishable(&connection, config).await?).await
}

/// Fails with all that keeps the changes from being streamed.
pub async fn check_stream(config: &Config) -> Result<(), Failure> {
    let server = Server::open(config).await?;
    let Connected { route, candidate, .. } = config.database.connect("").await?;
    config.database.find_rival(route, candidate).await;
    let (mut problems, mut tables) = (Vec::new(), Vec::new());
    let streamed = async { server.position_for(&Source::open(config).await?).await };
    problems.extend(streamed.await.err().map(|failure| failure.to_string()));
    for (_, mapping) in config.followed() {
        let description = Description::read(&server.connection, config, mapping).await?;
        let named = |obstacle: &String| format!("prefix {:?}: {obstacle}", mapping.prefix);
        problems.extend(description.obstacles.iter().map(named));
        tables.extend_from_slice(description.publishable());
        let table = mapping.followed_table().expect("it is followed").to_string();
        let query = Query::unnamed(sql::BLOCKED, &[Type::TEXT]);
        let connection = &server.connection;
        for statement in connection.limited(catalog::texts(connection, &query, &[&table])).await? {
            log::warn!("PostgreSQL refuses {statement} while the table is published");
        }
    }
    match Publisher::open(config).await?.statements(tables).await {
        Ok(statements) if statements.is_empty() => {}
        Ok(statements) => log::info!("the sidecar will execute {}", statements.join("; ")),
        Err(failure) => problems.push(failure.to_string()),
    }
    match problems.is_empty() {
        true => Ok(()),
        false => Err(Failure::new(Kind::Setup, problems.join("; ")).of("cannot follow changes")),
    }
}
