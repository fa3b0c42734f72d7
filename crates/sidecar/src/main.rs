//! `ringlane-store`, the sidecar that connects the nodes' backed keys to PostgreSQL.
//!
//! The nodes keep the queue, so the sidecar stores nothing and can be killed at any time. It takes
//! work from each core ([`lane`]), executes it ([`database`]) and reports each outcome. Work that
//! is not reported is handed out again. All of this runs on one thread, so a write-through passes
//! between no threads. It also [follows](follow) the changes that other programs make, and
//! [audits](audit) the result.

mod audit;
mod config;
mod connection;
mod connector;
mod conninfo;
mod database;
mod failure;
mod follow;
mod judge;
mod lane;
mod leader;
mod link;
mod parameter;
mod primary;
mod retry;
mod role;
mod schedule;
mod session;
mod sidecar;
mod sql;
mod statements;
mod tls;
mod waits;
mod work;
mod writer;

use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;

use clap::Parser;
use log::LevelFilter;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;

use crate::config::{Config, Mapping, Overrides, Rows};
use crate::database::Database;
use crate::lane::Shared;
use crate::leader::DrainElection;
use crate::sidecar::Purpose;

/// Connects Ringlane's nodes to PostgreSQL: loads rows, stores writes and follows changes
#[derive(Parser)]
#[command(version, after_help = "PGPASSWORD and other PG variables complete the database's URL.")]
struct Arguments {
    /// TOML file that maps prefixes to tables or statements
    #[arg(long, value_name = "FILE", required_unless_present = "follow")]
    config: Option<PathBuf>,
    /// Cache the rows of a table under a prefix, and follow their changes; can be repeated
    #[arg(long, value_name = "PREFIX=TABLE")]
    follow: Vec<String>,
    /// Create the tables that do not exist, publish the followed ones, and exit
    #[arg(long)]
    create_tables: bool,
    /// Check the file against the database and the nodes, and exit
    #[arg(long, conflicts_with = "create_tables")]
    check: bool,
    /// URL of any node, in place of the file's
    #[arg(long, value_name = "URL", env = "RINGLANE_STORE_CACHE", hide_env_values = true)]
    cache: Option<String>,
    /// URL of the database, in place of the file's
    #[arg(long, value_name = "URL", env = "RINGLANE_STORE_DATABASE", hide_env_values = true)]
    database: Option<String>,
    /// URL of the database for logical replication, in place of the file's
    #[arg(long, value_name = "URL", env = "RINGLANE_STORE_REPLICATION_DATABASE")]
    #[arg(hide_env_values = true)]
    replication_database: Option<String>,
    #[command(flatten)]
    etcd: ringlane_etcd::Options,
    /// What is logged: error, warn or info
    #[arg(long, value_name = "LEVEL", default_value = "info")]
    log: LevelFilter,
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    // Only this crate logs, because its dependencies would log parameters and passwords.
    let level = arguments.log.max(LevelFilter::Error);
    env_logger::Builder::new().filter_module(module_path!(), level).format_target(false).init();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let result = runtime.map_err(Into::into).and_then(|runtime| {
        let result = runtime.block_on(run(arguments));
        // A name lookup may still be blocked.
        runtime.shutdown_background();
        result
    });
    result
        .inspect_err(|error| log::error!("{error}"))
        .map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS)
}

async fn run(arguments: Arguments) -> Result<(), ringlane_client::BoxError> {
    let Arguments { cache, database, replication_database, follow, .. } = arguments;
    let environment = std::env::vars_os()
        .filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok()))
        .collect();
    let overrides = Overrides { cache, database, replication_database, follow, environment };
    let config = Arc::new(Config::read(arguments.config.as_deref(), overrides)?);
    let leadership = DrainElection::start(&arguments.etcd)?;
    if arguments.create_tables {
        sidecar::create_tables(&config).await?;
        log::info!("the tables exist");
    } else if arguments.check {
        sidecar::check(&config, Purpose::Check).await?;
        let is_writable = |it: &&Mapping| !matches!(it.rows, Rows::Followed(_));
        for mapping in
            config.mappings.iter().filter(is_writable).filter(|it| it.write_ttl.is_none())
        {
            log::warn!(
                "the keys that clients write under {:?} leave the cache after 1 h, and in 0.2.0 they stayed: set write-ttl to choose",
                mapping.prefix
            );
        }
        log::info!("the file fits the database and the nodes");
    } else {
        let (database, stop) = (Database::new(config.clone()), stop_signal()?);
        sidecar::serve(Arc::new(Shared { config, database, leadership, stop })).await?;
        log::info!("stopped");
    }
    Ok(())
}

/// Becomes true at SIGTERM or SIGINT.
fn stop_signal() -> std::io::Result<watch::Receiver<bool>> {
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let (sender, receiver) = watch::channel(false);
    tokio::spawn(async move {
        tokio::select! {
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
        }
        sender.send_replace(true);
        // A closed channel would wake its receivers without end.
        sender.closed().await;
    });
    Ok(receiver)
}
