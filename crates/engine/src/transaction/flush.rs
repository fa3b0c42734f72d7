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
    /// Those of these databases become misses.
    Flush(Databases, Begins),
    /// Those of two databases change places.
    Swap([Database; 2]),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Begins {
    /// At once: the client waits for it.
    Now,
    /// The same, even while the write-ahead log refuses writes.
    Forced,
    /// At this time: the client waits until that is noted.
    At(Instant),
    /// Immediately, because the recorded time has come. No client waits.
    AsRecorded,
}

impl Transaction {
    /// One that makes everything in `databases` a miss, at once or `at` a later time, on the cores below
    /// `core_count`. It goes to core 0 first. A later one for a database replaces one that is not due yet.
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

    /// Whether it is a [forced flush](Self::forced_flush).
    pub(super) fn is_forced(&self) -> bool {
        matches!(self.on_all_keys, Some(OnAllKeys::Flush(_, Begins::Forced)))
    }

    /// One that exchanges the keys of two databases on the cores below `core_count`. It goes to core 0 first.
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

    /// Whether it has all keys. Its client awaits nothing but its end.
    pub fn has_all_keys(&self) -> bool {
        self.on_all_keys.is_some()
    }

    /// Whether no client waits for the transaction to finish.
    pub(super) fn is_unasked(&self) -> bool {
        matches!(self.on_all_keys, Some(OnAllKeys::Flush(_, Begins::AsRecorded)))
    }
}

impl Participant<'_> {
    /// Closes this core to further transactions, once none has keys here.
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

    /// Does what there is to do here to all keys, and opens this core again.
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

    /// Flushes databases here, in place of flushes that are due later.
    pub(super) fn flush_now(&mut self, databases: Databases) {
        self.transactions.recorded_flushes.retain(|database, _| !databases.contains(*database));
        self.storage.shard.flush(self.router.databases().stored_in(databases));
    }

    /// Gives each database the keys of the one that `order` names for it.
    pub(super) fn rearrange_databases(&mut self, order: &DatabaseMap) {
        if !order.is_identity() {
            let mut databases = *self.router.databases();
            databases.rearrange(order);
            self.router.set_databases(databases);
            self.has_swapped = true;
        }
    }

    /// Sends off the flushes that have become due.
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
