//! Transactions on all keys of the node: flushes (FLUSHALL, FLUSHDB, `flush_all`), SWAPDB, and the
//! start of a snapshot.
//!
//! Such a transaction locks each core entirely. On its way down each core is flushed
//! and unlocked, so no client finds one core flushed and another not. A client sees all keys of
//! swapped databases in either the old or the new database, because the client's own core holds the
//! mapping.
//!
//! A delayed flush waits on the first core, which dispatches it when it is due.
//!
//! Rejected alternative: flushing all cores at once and marking the data that transactions carry.
//! That requires ordering each transaction before or after the flush when some of its cores have
//! already decided.

use super::{Participant, Phase, Transaction, Transactions};
use ringlane_coordinator::ClientRef;
use ringlane_types::DatabaseMap;
use ringlane_types::key::{Database, Databases};
use ringlane_types::time::Instant;

/// What is done to all keys.
#[derive(Clone, Copy, Debug)]
pub(super) enum OnAllKeys {
    /// Flushes these databases.
    Flush(Databases, Begins),
    /// Swaps two databases.
    Swap([Database; 2]),
    /// Begins the snapshot with this number.
    Snapshot(u64),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Begins {
    /// Immediately; the client waits for the flush.
    Now,
    /// Immediately, even while the write-ahead log refuses writes.
    Forced,
    /// At this time; the client waits only until the flush is scheduled.
    At(Instant),
    /// Immediately, because the recorded time has come. No client waits.
    AsRecorded,
}

impl OnAllKeys {
    /// Whether the transaction changes keys, instead of only scheduling a flush.
    pub(super) fn needs_locks(self) -> bool {
        !matches!(self, Self::Flush(_, Begins::At(_)))
    }
}

impl Transactions {
    /// The databases of the delayed flushes that are due, and wait for their first lock.
    pub(super) fn waiting_flushes(&self) -> impl Iterator<Item = Database> {
        let databases =
            self.iter().filter(|it| it.phase == Phase::Locking).filter_map(|it| {
                match it.on_all_keys? {
                    OnAllKeys::Flush(databases, Begins::AsRecorded) => Some(databases),
                    _ => None,
                }
            });
        databases.flat_map(|databases| databases.iter())
    }

    /// Begins a transaction on all `cores` for which no client waits. This must be the first core.
    pub(super) fn begin_unasked(&mut self, what: OnAllKeys, cores: u32) {
        self.unasked = self.unasked.wrapping_add(1);
        let nobody = ClientRef { sequence: self.unasked, ..ClientRef::default() };
        self.admit(Transaction::on_all_keys(nobody, what, cores));
    }
}

impl Transaction {
    /// Creates a flush of `databases`, now or `at` a later time, on the cores below `core_count`.
    /// It goes to core 0 first. A later flush of a database replaces a pending one.
    pub fn flush(
        client: ClientRef,
        databases: Databases,
        at: Option<Instant>,
        core_count: u32,
    ) -> Box<Self> {
        let begins = at.map_or(Begins::Now, Begins::At);
        let cores = if at.is_some() { 1 } else { core_count };
        Self::on_all_keys(client, OnAllKeys::Flush(databases, begins), cores)
    }

    /// An immediate flush that executes even while the write-ahead log refuses writes.
    pub fn forced_flush(client: ClientRef, databases: Databases, core_count: u32) -> Box<Self> {
        Self::on_all_keys(client, OnAllKeys::Flush(databases, Begins::Forced), core_count)
    }

    /// Whether this is a [forced flush](Self::forced_flush).
    pub(super) fn is_forced(&self) -> bool {
        matches!(self.on_all_keys, Some(OnAllKeys::Flush(_, Begins::Forced)))
    }

    /// Creates a swap of two databases on the cores below `core_count`. It goes to core 0 first.
    pub fn swap(client: ClientRef, databases: [Database; 2], core_count: u32) -> Box<Self> {
        Self::on_all_keys(client, OnAllKeys::Swap(databases), core_count)
    }

    fn on_all_keys(client: ClientRef, what: OnAllKeys, cores: u32) -> Box<Self> {
        let mut transaction = Box::new(Self::new(client));
        transaction.on_all_keys = Some(what);
        for core in 0..cores {
            transaction.part(core);
        }
        transaction
    }

    /// Whether this is a flush or a swap, whose client waits only for completion.
    pub fn has_all_keys(&self) -> bool {
        self.on_all_keys.is_some()
    }

    /// Whether no client waits for the transaction to finish.
    pub(super) fn is_unasked(&self) -> bool {
        matches!(
            self.on_all_keys,
            Some(OnAllKeys::Flush(_, Begins::AsRecorded) | OnAllKeys::Snapshot(_))
        )
    }
}

impl Participant<'_> {
    /// Executes or schedules the flush or swap on this core.
    pub(super) fn execute_on_all_keys(&mut self, what: OnAllKeys, now: Instant) {
        match what {
            OnAllKeys::Snapshot(number) => self.begin_snapshot(number, now),
            OnAllKeys::Flush(databases, Begins::At(at)) => {
                let recorded = &mut self.transactions.recorded_flushes;
                recorded.extend(databases.iter().map(|database| (database, at)));
            }
            OnAllKeys::Flush(databases, Begins::Now | Begins::Forced) => self.flush_now(databases),
            OnAllKeys::Flush(databases, Begins::AsRecorded) => {
                self.storage.shard.flush(self.router.databases().stored_in(databases));
            }
            OnAllKeys::Swap(databases) => {
                let mut order = DatabaseMap::default();
                order.swap(databases);
                self.rearrange_databases(&order);
            }
        }
    }

    /// Flushes `databases` on this core, and cancels their delayed flushes.
    pub(super) fn flush_now(&mut self, databases: Databases) {
        self.transactions.recorded_flushes.retain(|database, _| !databases.contains(*database));
        self.storage.shard.flush(self.router.databases().stored_in(databases));
    }

    /// Permutes the databases: each gets the keys of the database that `order` maps it to.
    pub(super) fn rearrange_databases(&mut self, order: &DatabaseMap) {
        if !order.is_identity() {
            let mut databases = *self.router.databases();
            let swapped = Databases::ALL.iter().filter(|it| order.stored(*it) != *it);
            self.storage.shard.count_swap(swapped.map(|it| databases.stored(it)));
            databases.rearrange(order);
            let former = self.router.databases();
            self.storage.shard.renumber_changes(0, |it| databases.stored(former.shown(it)));
            self.router.set_databases(databases);
            self.has_swapped = true;
        }
    }

    /// Dispatches the delayed flushes that are due.
    pub(super) fn begin_recorded_flushes(&mut self, now: Instant) {
        let mut due = Databases::NONE;
        self.transactions.recorded_flushes.retain(|database, at| {
            let is_due = *at <= now;
            due = if is_due { due.with(*database) } else { due };
            !is_due
        });
        if due != Databases::NONE {
            let flush = OnAllKeys::Flush(due, Begins::AsRecorded);
            self.transactions.begin_unasked(flush, self.router.config().core_count);
        }
    }
}
