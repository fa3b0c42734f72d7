//! Checks the database and the nodes, then keeps two lanes running for each core of each node, and
//! the stream of changes.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{join, join_all};
use ringlane_client::Client;
use ringlane_client::machine::Target;
use ringlane_protocol::compact::Opcode;
use ringlane_protocol::compact::work::WorkQuery;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::audit;
use crate::config::Config;
use crate::connection::Limits;
use crate::failure::{Failure, Kind};
use crate::follow::{self, Follower};
use crate::lane::{Lane, Shared};
use crate::link::{Link, Partition, unbacked};
use crate::retry::{Backoff, warn_rarely};
use crate::session::Session;

/// The interval at which the lanes are compared with the cluster's topology.
const TOPOLOGY_INTERVAL: Duration = Duration::from_millis(500);
/// The longest pause between two checks at start.
const START_BACKOFF_MAX: Duration = Duration::from_secs(2);
/// The longest wait at a stop for the jobs in progress.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);

/// Why the database is checked.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Purpose {
    CreateTables,
    Check,
    Serve,
}

/// Creates the tables that do not exist, and checks all.
pub async fn create_tables(config: &Arc<Config>) -> Result<(), Failure> {
    check_database(config, Purpose::CreateTables).await.map(drop)
}

/// Checks the file against the database and the nodes. Returns a client that knows the cluster.
pub async fn check(config: &Arc<Config>, purpose: Purpose) -> Result<Client, Failure> {
    let warnings = check_database(config, purpose).await?;
    let client = Client::connect(config.cache.clone()).await;
    let client = client.map_err(|error| Failure::from(error).of("cache"))?;
    let partitions = partitions(&client);
    let checks = partitions.iter().map(|partition| async move {
        let checked = check_node(config, &partition.target).await;
        checked.map_err(|failure| failure.of(format_args!("node {}", partition.id)))
    });
    let (mut backed, mut last_failure) = (Vec::new(), unbacked());
    for checked in join_all(checks).await {
        match checked {
            Ok(prefixes) => backed.extend(prefixes),
            Err(failure) if failure.kind == Kind::Setup => return Err(failure),
            // The other nodes need a sidecar all the same.
            Err(failure) => last_failure = failure,
        }
    }
    if backed.is_empty() {
        return Err(last_failure);
    }
    // Logged last, since a sidecar repeats the check while it waits for the nodes.
    for warning in warnings {
        log::warn!("{warning}");
    }
    // No error, because the sidecar must know a new prefix before the nodes restart with it.
    for mapping in &config.mappings {
        if !backed.iter().any(|prefix| mapping.prefix.starts_with(prefix)) {
            log::warn!("no node has the prefix {:?} in --backed", mapping.prefix);
        }
    }
    Ok(client)
}

/// Returns the warnings about the prefixes.
async fn check_database(config: &Arc<Config>, purpose: Purpose) -> Result<Vec<String>, Failure> {
    let checked = async {
        let limits = Limits { statement: config.timeout, lock: config.timeout };
        let mut session = Session::open(config, limits).await?;
        if session.is_pooled() {
            log::info!("the database is behind a connection pooler");
        }
        if purpose == Purpose::CreateTables {
            session.create_tables().await?;
        }
        for defect in session.check().await? {
            if purpose == Purpose::Check {
                return Err(defect);
            }
            // The application may only read this prefix, and the others need their sidecar.
            log::warn!("{defect}");
        }
        if config.follows_changes() {
            if config.database.may_keep_former_primary() {
                warn_rarely!(
                    "database has several hosts: add target_session_attrs=read-write, or a sidecar \
                     that starts while only a former primary replies serves its old rows"
                );
            }
            match follow::check_loads(config).await {
                // The other prefixes need their sidecar.
                Err(defect) if purpose == Purpose::Serve && defect.kind == Kind::Setup => {
                    log::warn!("{defect}");
                }
                checked => checked?,
            }
            match purpose {
                Purpose::CreateTables => follow::publish(config).await?,
                Purpose::Check => follow::check_stream(config).await?,
                // Rows can be loaded without the stream, which logs its own problems.
                Purpose::Serve => {}
            }
        }
        Ok(session.warnings())
    };
    checked.await.map_err(|failure| match failure.sqlstate() == Some("42P01") {
        true => failure.of("a table is missing (see --create-tables)"),
        false => failure.of("database"),
    })
}

/// Checks the sidecar's rights on a node, and that the file has the prefixes, which it returns.
async fn check_node(config: &Config, target: &Target) -> Result<Vec<String>, Failure> {
    let mut link = Link::open(&config.cache, target, 0).await?;
    for (_, prefix) in &link.backed {
        if !config.mappings.iter().any(|mapping| mapping.prefix.starts_with(prefix)) {
            let message =
                format!("the file has no section [prefixes.{prefix:?}], nor one within it");
            return Err(Failure::new(Kind::Setup, message));
        }
    }
    follow::check_node(&link, config)?;
    let followed = config.followed().map(|(_, mapping)| mapping.prefix.clone());
    let followed: Vec<_> = followed.collect();
    if !followed.is_empty() {
        link.call(Opcode::WorkFollow, &[], config.cache.timeout).await?;
    } else if !link.backed.is_empty() {
        link.call(
            Opcode::WorkTake,
            &WorkQuery { entries_max: 0, is_urgent: true, wants_conditions: false }.to_bytes(),
            config.cache.timeout,
        )
        .await?;
    }
    Ok(link.backed.into_iter().map(|(_, prefix)| prefix).chain(followed).collect())
}

/// Serves all nodes until the stop. At start it waits for the database and the nodes, and fails if
/// the file does not fit them.
pub async fn serve(shared: Arc<Shared>) -> Result<(), Failure> {
    let (mut stop, mut nodes) = (shared.stop.clone(), Vec::new());
    let follower = Follower::default();
    tokio::select! {
        failure = track(&shared, &follower, &mut nodes) => return Err(failure),
        never = follow::repair(&shared.config) => match never {},
        _ = stop.wait_for(|is_stopping| *is_stopping) => {}
    }
    let ends = join_all(nodes.into_iter().map(|(_, lanes)| lanes.join_all()));
    if timeout(STOP_TIMEOUT, join(ends, follower.stop(&shared.config))).await.is_err() {
        log::warn!("some work is unfinished; the nodes keep it for the next sidecar");
    }
    Ok(())
}

/// Returns only if the check at start fails.
async fn track(
    shared: &Arc<Shared>,
    follower: &Follower,
    nodes: &mut Vec<(Partition, JoinSet<()>)>,
) -> Failure {
    let mut backoff = Backoff::up_to(START_BACKOFF_MAX);
    let client = loop {
        match check(&shared.config, Purpose::Serve).await {
            Ok(client) => break client,
            Err(failure) if matches!(failure.kind, Kind::Setup | Kind::Refused) => return failure,
            Err(failure) => warn_rarely!("waiting to start: {failure}"),
        }
        sleep(backoff.delay()).await;
    };
    tokio::select! {
        never = follower.run(&shared.config) => match never {},
        never = follow::probe(&shared.config) => match never {},
        never = audit::run(shared, follower) => match never {},
        never = track_nodes(shared, &client, follower, nodes) => match never {},
    }
}

/// Starts and ends lanes as nodes come and go.
async fn track_nodes(
    shared: &Arc<Shared>,
    client: &Client,
    follower: &Follower,
    nodes: &mut Vec<(Partition, JoinSet<()>)>,
) -> ! {
    loop {
        let current = partitions(client);
        nodes.retain(|(partition, _)| {
            let stays = current.contains(partition);
            if !stays {
                log::info!("no longer serving node {}", partition.id);
            }
            stays
        });
        for partition in &current {
            if nodes.iter().all(|(served, _)| served != partition) {
                nodes.push((partition.clone(), start_lanes(shared, partition, follower)));
            }
        }
        shared.leadership.campaign(&current.iter().map(|it| &it.id[..]).collect::<Vec<_>>());
        follower.nodes.replace(current);
        sleep(TOPOLOGY_INTERVAL).await;
        // The client refreshes its topology only while it has requests.
        if let Err(error) = client.ping().await {
            warn_rarely!("cannot refresh the list of nodes: {error}");
        }
    }
}

fn start_lanes(shared: &Arc<Shared>, partition: &Partition, follower: &Follower) -> JoinSet<()> {
    let Partition { id, target, cores } = partition;
    log::info!("serving node {id} (address {}, cores {cores})", target.address);
    let lane =
        |core, is_urgent| Lane::new(shared.clone(), partition.clone(), core, is_urgent).run();
    let mut tasks: JoinSet<()> =
        (0..*cores).flat_map(|core| [lane(core, true), lane(core, false)]).collect();
    for core in (0..*cores).filter(|_| shared.config.follows_changes()) {
        let shared = shared.clone();
        let node = partition.clone();
        let status = follower.status.subscribe();
        tasks.spawn(async move {
            let mut stop = shared.stop.clone();
            tokio::select! {
                never = follow::inform(&shared.config, &node, core, status) => match never {},
                _ = stop.wait_for(|is_stopping| *is_stopping) => {}
            }
        });
    }
    tasks
}

/// The nodes that are not dead.
fn partitions(client: &Client) -> Vec<Partition> {
    let partitions = client.nodes().into_iter().filter_map(|node| {
        let target = Target { address: node.address?, name: node.tls_name };
        let id = if node.id.is_empty() { target.address.to_string() } else { node.id };
        Some(Partition { id, target, cores: node.cores.try_into().ok()? })
    });
    partitions.collect()
}
