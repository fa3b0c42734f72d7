//! Transactions on all keys of the node: flushes (FLUSHALL, FLUSHDB, `flush_all`) and SWAPDB.
//!
//! Such a transaction visits all cores in ascending order (the *way up*), and then in descending
//! order (the *way down*). On the way up it waits at each core until no transaction holds locks
//! there, and closes the core to further transactions. On the way down each core is flushed and
//! reopened. Any other transaction therefore finishes everywhere before the first core is flushed,
//! or starts on a core that has been flushed. The same holds for SWAPDB.
//!
//! There is no deadlock, because cores are visited in the same order as by all transactions. Plain
//! requests do not wait, and may find one core flushed before another. A client sees all keys of
//! swapped databases in either the old or the new database, because the client's own core holds the
//! mapping.
//!
//! A delayed flush waits on the first core, which dispatches it when it is due.
//!
//! Rejected alternative: flushing all cores at once and marking the data that transactions carry.
//! That requires ordering each transaction before or after the flush when some of its cores have
//! already decided.

use super::Participant;
use super::{Pause, Transaction};
use ringlane_cluster::coordinator::ClientRef;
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
        matches!(self.on_all_keys, Some(OnAllKeys::Flush(_, Begins::AsRecorded)))
    }
}

impl Participant<'_> {
    /// Closes this core to further transactions, once no transaction holds locks here.
    pub(super) fn close_for(&mut self, what: OnAllKeys) -> Result<(), Pause> {
        if matches!(what, OnAllKeys::Flush(_, Begins::At(_))) {
            return Ok(());
        }
        if !self.transactions.locks.are_none() {
            return Err(Pause::Locked);
        }
        self.transactions.locks.close();
        Ok(())
    }

    /// Executes or schedules the flush or swap on this core, and reopens the core.
    pub(super) fn execute_on_all_keys(&mut self, what: OnAllKeys) {
        match what {
            OnAllKeys::Flush(databases, Begins::At(at)) => {
                let recorded = &mut self.transactions.recorded_flushes;
                return recorded.extend(databases.iter().map(|database| (database, at)));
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
        self.transactions.locks.reopen();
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
            let nobody = ClientRef::default();
            let cores = self.router.config().core_count;
            self.transactions.locking.push_back(Transaction::on_all_keys(nobody, flush, cores));
        }
    }
}
