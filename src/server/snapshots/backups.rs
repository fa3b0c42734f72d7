//! Serves SYNC: makes an RDB file of one moment, for this node or for its whole cluster.
//!
//! The records of a snapshot first go to a temporary file, the `spool`, as fast as the disk takes them. They
//! are converted while the client reads. So a slow client delays no snapshot, and every reason for a refusal is
//! known before the first byte of the file. In a cluster that spreads its keys, each node saves its `share`, and
//! the client's node is `gathering` them.
//!
//! Rejected alternative: converting the records as the cores produce them. The client would set the pace of the
//! snapshot, and with it of all writes, and the header would have to name a version before any key is known.

use std::sync::{Arc, MutexGuard};

use super::collection::{Collection, CoreOrders};
use super::core::Order;
use super::replicated::ReplicaSnapshot;
use super::unsaved::Unsaved;
use super::{LOOK_EVERY, RETRIES};
use crate::server::node::Node;
use client::Client;
use ringlane_cli::exact_rdb::{Contents, ExactRdb, Visitor};
use ringlane_core::node::shared_backups::{BackupSource, Ending, State};
use ringlane_core::node::shared_snapshots::NO_COPY;
use ringlane_sys::prefault;
use ringlane_types::time::Instant;
use spool::{Spool, SpoolWriter};

mod balance;
mod client;
mod gathering;
mod share;
mod spool;

/// Makes a node's backups.
pub(in crate::server) struct Backups {
    orders: Arc<CoreOrders>,
}

/// What a thread needs to take a snapshot.
#[derive(Clone, Copy)]
struct Cores<'c> {
    node: &'c Node,
    orders: &'c CoreOrders,
}

/// The data of a backup.
struct Saved {
    moment: Instant,
    spool: Option<Spool>,
    /// The payload of FUNCTION DUMP.
    libraries: Option<Vec<u8>>,
}

/// Why a client gets no file.
enum Failure {
    /// Another attempt may succeed.
    Transient(String),
    /// The operator has to act.
    Permanent(String),
}

impl Failure {
    fn transient(why: &str) -> Self {
        Self::Transient(why.into())
    }

    /// The failure that another node has reported.
    fn from_reply(error: &str) -> Self {
        match error.strip_prefix("ERR ") {
            Some(why) => Self::Permanent(why.into()),
            None => Self::transient(error.trim_start_matches("TRYAGAIN ")),
        }
    }

    fn into_reason(self) -> String {
        let (Self::Transient(why) | Self::Permanent(why)) = self;
        why
    }

    /// The error reply.
    fn into_reply(self) -> String {
        match self {
            Self::Transient(why) => format!("TRYAGAIN {why}"),
            Self::Permanent(why) => format!("ERR {why}"),
        }
    }
}

impl From<Unsaved> for Failure {
    fn from(unsaved: Unsaved) -> Self {
        match unsaved {
            Unsaved::Overtaken => Self::transient("the node is stopping"),
            Unsaved::Overrun => {
                Self::transient("keys changed faster than their old values could be written")
            }
            Unsaved::Interrupted => Self::transient(super::replicated::INTERRUPTED),
            Unsaved::NoCopy => Self::transient(NO_COPY),
            Unsaved::Failed(why) => Self::Transient(why),
        }
    }
}

impl Backups {
    pub(super) fn new(orders: Arc<CoreOrders>) -> Self {
        Self { orders }
    }

    /// Spawns the threads, which end when the node stops.
    ///
    /// # Errors
    /// A sentence that says why the node does not start.
    pub(in crate::server) fn start(self, node: &Arc<Node>) -> Result<(), String> {
        let spawn = |name: &str, serve: fn(Cores<'_>)| {
            let (node, orders) = (node.clone(), self.orders.clone());
            let thread = std::thread::Builder::new().name(name.into()).spawn(move || {
                prefault::use_batch_scheduling();
                serve(Cores { node: &node, orders: &orders });
            });
            thread
                .map(drop)
                .map_err(|error| format!("cannot start the thread for backups: {error}"))
        };
        if node.config.mode().spreads_keys() {
            spawn("backup-shares", share::serve)?;
        }
        spawn("backups", serve_clients)
    }
}

impl<'c> Cores<'c> {
    /// Waits until `take` finds work; `None` when the node stops.
    fn await_work<W>(self, mut take: impl FnMut(&mut State) -> Option<W>) -> Option<W> {
        let mut state = self.node.backups.state();
        loop {
            match take(&mut state) {
                None if !self.node.is_stopping() => state = self.node.backups.wait(state),
                work => return work,
            }
        }
    }

    /// Waits until no other snapshot is running, for as long as `check` passes.
    fn lock(self, check: impl Fn() -> Result<(), Failure>) -> Result<MutexGuard<'c, ()>, Failure> {
        loop {
            check()?;
            match self.orders.try_lock() {
                Some(lock) => return Ok(lock),
                None => std::thread::sleep(LOOK_EVERY),
            }
        }
    }

    /// In a cluster with a leader, only that has all writes, and holds its replies until they are committed.
    fn check_leader(self) -> Result<(), Failure> {
        let log = self.node.running_log().filter(|_| self.node.config.mode().leads_all_keys());
        match log.is_none_or(|it| it.status().is_serving) {
            true => Ok(()),
            false => Err(Failure::transient("the cluster has no leader, or has changed it")),
        }
    }

    /// Takes a snapshot of a node that has all keys. `None` if writes have overrun it.
    fn save_all(self, client: &Client<'_>) -> Result<Option<Saved>, Failure> {
        let Self { node, orders } = self;
        let mut spool = SpoolWriter::create(node)?;
        let _saving = self.lock(|| client.keep_waiting())?;
        self.check_leader()?;
        let mut replica = ReplicaSnapshot::begin(node, false)?;
        let mut pause = replica.as_mut().and_then(|it| it.pause.take());
        let moment = node.clock.now();
        let mut collection = Collection::begin(node, orders, Order::Save);
        while !collection.is_complete() {
            client.keep_waiting()?;
            match collection.advance(LOOK_EVERY, |_, batch| spool.write(batch)) {
                Err(Unsaved::Overrun) => return Ok(None),
                outcome => outcome?,
            }
            pause.take_if(|_| collection.has_begun());
        }
        let mut summary = collection.summaries().next().expect("a node has a core");
        replica.map_or(Ok(()), |it| it.end(&mut summary))?;
        self.check_leader()?;
        let (spool, libraries) = (Some(spool.finish(summary)?), collection.start.libraries.take());
        Ok(Some(Saved { moment, spool, libraries }))
    }

    fn save(self, source: BackupSource, client: &Client<'_>) -> Result<Saved, Failure> {
        match source {
            BackupSource::Nowhere => self.check_leader().map(|()| Saved::without_keys(self.node)),
            BackupSource::Here => {
                let saved = (0..=RETRIES).find_map(|_| self.save_all(client).transpose());
                saved.unwrap_or_else(|| Err(Unsaved::Overrun.into()))
            }
            BackupSource::Shares(nodes, listers) => {
                gathering::gather(self.node, client, &nodes, &listers)
            }
        }
    }
}

impl Saved {
    fn without_keys(node: &Node) -> Self {
        let libraries = node.scripts.as_ref().map(|scripts| scripts.dump());
        Self { moment: node.clock.now(), spool: None, libraries }
    }
}

fn serve_clients(cores: Cores<'_>) {
    while let Some(request) = cores.await_work(|state| state.client.as_mut()?.request.take()) {
        let client = Client::new(cores.node, request.core);
        let outcome = cores.save(request.source, &client).and_then(|it| send(&it, &client));
        let Err(failure) = outcome else {
            client.end(Ending::Complete);
            continue;
        };
        let error = failure.into_reply();
        log::warn!(kind = "backup"; "SYNC has failed: {error}");
        let ending = if client.has_begun_file() { Ending::Broken } else { Ending::Refused(error) };
        client.end(ending);
    }
}

/// Converts the data, and passes all but the last bytes of the file to the client.
fn send(saved: &Saved, client: &Client<'_>) -> Result<(), Failure> {
    let records = |visit: &mut Visitor<'_>| {
        let between_batches = || client.keep_waiting().map_err(Failure::into_reason);
        saved.spool.iter().try_for_each(|it| it.read(saved.moment, between_batches, &mut *visit))
    };
    let contents =
        Contents { moment: saved.moment, libraries: saved.libraries.as_deref(), records: &records };
    let file = ExactRdb::measure(contents).map_err(Failure::Permanent)?;
    file.write(client.begin_file(file.bytes)).map_err(Failure::Permanent)?;
    let (keys, mebibytes) = (file.keys, file.bytes as f64 / f64::from(1 << 20));
    log::info!(kind = "backup"; "SYNC has sent {keys} keys ({mebibytes:.1} MiB)");
    if file.has_field_ttls() {
        log::warn!(kind = "backup";
            "the file has hashes with field TTLs, so it needs Redis 7.4 or later; for Valkey, convert \
             it with `ringlane snapshot import` and `ringlane snapshot export --format valkey-9`"
        );
    }
    if file.dirty_writes > 0 {
        log::warn!(kind = "backup";
            "{} writes of backed keys are not in the database yet, and the file cannot mark them: \
             back up the snapshots instead",
            file.dirty_writes
        );
    }
    if file.disputed_streams > 0 {
        log::warn!(kind = "backup";
            "{} streams in the file have a string that Redis 8.8 and Valkey 9.1 encode differently: \
             for those, convert it with `ringlane snapshot import` and `ringlane snapshot export`",
            file.disputed_streams
        );
    }
    Ok(())
}
