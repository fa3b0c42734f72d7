//! Borrows the cores of other threads, so that a command needs neither a message nor a wake-up.
//!
//! Between its turns, a thread leaves its cores on their [shelves](ringlane_io::Shelf). Another thread
//! borrows one in either of two ways:
//!
//! - **For one connection's input**, if the core is on its shelf. A plain request does that only if the
//!   owner is idle, and otherwise takes the mesh.
//! - **For a batch.** Transactions that have found a core in use wait for the next turn. Before that turn, the
//!   thread waits for their cores in ascending order, so there is no deadlock. It serves the tickets that the
//!   cores have issued so far, and then runs all transactions of the turn inline.
//!
//! A loan ends within its turn. The borrower logs the changes, and wakes the owner only if it has left work.
//!
//! Rejected alternative: sending each transaction to the cores of its keys. Every hop can be a wake-up, so that
//! remains only for long transactions and for cores that cannot be lent.

use std::mem;
use std::sync::Arc;
use std::time::Duration;

use super::ThreadCores;
use crate::lendable::LentCore;
use crate::node::SharedNode;
use crate::replication::store::single_core::heed_log;
use crate::tracking::track_changes;
use crate::turn::{Core, MAINTENANCE_PER_TURN};
use ringlane_engine::cluster::NoPeers;
use ringlane_engine::{Engine, Loan};
use ringlane_io::{CoreSet, IoRequest, Offer};
use ringlane_shard::Shard;
use ringlane_types::time::Instant;

/// A core that has this many changes to announce is left to its owner, before its change feed overflows.
const CHANGES_MAX: usize = 1024;

/// A thread's loans.
pub(super) struct Borrower {
    node: Arc<SharedNode>,
    /// By core number.
    loans: Box<[Option<Borrowed>]>,
    /// The numbers of the borrowed cores.
    borrowed: Vec<usize>,
    /// The cores of the next batch, and those of this turn's.
    wanted: Option<CoreSet>,
    batch: Option<CoreSet>,
    /// Whether the batch is still running, so that no further core may be borrowed.
    is_in_batch: bool,
    loan_count: u64,
}

struct Borrowed {
    core: LentCore,
    is_written: bool,
    /// The owner has work that no message announces.
    has_left_work: bool,
    /// The shard's counters when the loan began.
    fill_count: u64,
    touched_bytes: usize,
}

impl Borrowed {
    fn needs_owner(&self) -> bool {
        let LentCore { engine, .. } = &self.core;
        self.has_left_work
            || engine.shard().fill_count() != self.fill_count
            || engine.shard().changes_recorded() > 0
            || engine.shard().has_removed_streams()
            || engine.shard().touched_bytes() != self.touched_bytes
            || !engine.pubsub().is_idle()
    }
}

impl Borrower {
    pub(super) fn new(node: Arc<SharedNode>) -> Self {
        Self {
            loans: node.cores.iter().map(|_| None).collect(),
            borrowed: Vec::with_capacity(node.cores.len()),
            node,
            wanted: None,
            batch: None,
            is_in_batch: false,
            loan_count: 0,
        }
    }

    #[inline]
    pub(super) fn shard(&self, core: usize) -> Option<&Shard> {
        Some(self.loans[core].as_ref()?.core.engine.shard())
    }

    #[inline]
    pub(super) fn engine(&mut self, core: usize, writes: bool) -> Option<&mut Engine> {
        let loan = self.loans[core].as_mut()?;
        loan.is_written |= writes;
        Some(&mut loan.core.engine)
    }

    /// Borrows a core that is on its shelf.
    pub(super) fn try_borrow(&mut self, number: usize, is_urgent: bool, now: Instant) -> Loan {
        let shelf = &self.node.shelves[number];
        let found = match self.is_in_batch {
            true => Err(shelf.offer()),
            false => shelf.try_borrow(if is_urgent { Offer::Brief } else { Offer::Idle }),
        };
        match found {
            Err(Offer::Closed) => Loan::Refused,
            Err(_) => Loan::Later,
            Ok(mut core) => match self.prepare(&mut core, now) {
                true => self.keep(number, core),
                false => {
                    shelf.give_back(core);
                    Loan::Later
                }
            },
        }
    }

    /// Applies what a core would learn in a turn at `now`. False if its owner has to do that.
    fn prepare(&self, core: &mut LentCore, now: Instant) -> bool {
        let node = &*self.node;
        let is_current = core.now <= now && core.settings_news == node.settings_news();
        if !is_current || node.is_stopping() || core.engine.shard().changes_recorded() > CHANGES_MAX
        {
            return false;
        }
        if let Some(log) = &node.replication {
            heed_log(&mut core.engine, false, log);
        } else if let Some(journal) = &node.journal {
            if journal.is_failing() || journal.is_overrun() {
                return false;
            }
            core.engine.heed_journal(false, journal.is_holding());
        }
        core.now = now;
        track_changes(&mut core.engine, node, &mut core.mesh);
        core.engine.allows_shortcut()
    }

    fn keep(&mut self, number: usize, core: LentCore) -> Loan {
        let fill_count = core.engine.shard().fill_count();
        let touched_bytes = core.engine.shard().touched_bytes();
        let loan =
            Borrowed { core, is_written: false, has_left_work: false, fill_count, touched_bytes };
        assert!(self.loans[number].replace(loan).is_none(), "a core is borrowed once");
        self.borrowed.push(number);
        self.loan_count += 1;
        Loan::AtHand
    }

    /// Includes a core in the next batch, along with those of this turn's.
    pub(super) fn want(&mut self, core: usize) {
        self.wanted.get_or_insert_with(|| self.batch.clone().unwrap_or_default()).insert(core);
    }

    /// Has an `own` core hand the borrowed cores' changes to the log. The first hand-over counts the `opened`
    /// transactions.
    pub(super) fn log(&mut self, own: &mut Core, opened: &mut i32) {
        for &number in &self.borrowed {
            if let Some(Borrowed { core, is_written: true, .. }) = &mut self.loans[number] {
                core.engine.open_in_journal(mem::take(opened));
                own.append_for(core);
            }
        }
    }

    fn each(&mut self) -> impl Iterator<Item = &mut Borrowed> {
        let mut loans = self.loans.iter_mut();
        let mut passed = 0;
        self.borrowed.sort_unstable();
        self.borrowed.iter().filter_map(move |number| {
            loans.nth(number - mem::replace(&mut passed, number + 1))?.as_mut()
        })
    }
}

impl ThreadCores {
    /// How often the thread has borrowed a core.
    pub fn loan_count(&self) -> u64 {
        self.borrower.loan_count
    }

    /// Leaves the cores to other threads until [`ThreadCores::reclaim`], apart from the `kept` ones. Nothing
    /// but waiting may be done in between. The thread `is_idle` if it knows of no further work.
    #[inline]
    pub fn lend(&mut self, is_idle: bool, kept: &CoreSet) {
        if self.moves.member_count() < self.members.len() {
            self.lend_members(if is_idle { Offer::Idle } else { Offer::Brief }, kept);
        }
    }

    fn lend_members(&mut self, terms: Offer, kept: &CoreSet) {
        for number in self.cores() {
            let may_lend = !kept.contains(number) && !self.node.is_stopping();
            match may_lend.then(|| self.core_mut(number).lend()).flatten() {
                Some(core) => {
                    self.node.shelves[number].lend(core, terms);
                    self.lent.insert(number);
                }
                None => self.node.shelves[number].close(),
            }
        }
    }

    /// Takes back the cores that are lent. This waits for a borrower to end its turn.
    pub fn reclaim(&mut self) {
        mem::take(&mut self.lent).for_each(|number| self.reclaim_core(number));
    }

    fn reclaim_core(&mut self, number: usize) {
        let core = self.node.shelves[number].reclaim(self.thread);
        self.core_mut(number).reclaim(core);
    }

    /// Like [`ThreadCores::reclaim`], and borrows the cores of the next batch, each of which may take as long as
    /// `patience`. Call this after the completions of a turn have been collected, and then begin the turn.
    #[inline]
    pub fn gather(&mut self, patience: Duration) {
        if self.borrower.wanted.is_some() {
            self.gather_batch(patience);
        } else if !self.lent.is_empty() {
            self.reclaim();
        }
    }

    #[inline(never)]
    fn gather_batch(&mut self, patience: Duration) {
        let mut cores = self.borrower.wanted.take().unwrap_or_default();
        if self.moves.member_count() == self.members.len() || self.moves.member_count() == 0 {
            return self.reclaim();
        }
        cores |= &self.lent;
        for number in cores.clone() {
            if self.lent.contains(number) {
                self.lent.remove(number);
                self.reclaim_core(number);
            } else if !self.present.contains(number)
                && let Some(core) = self.node.shelves[number].borrow(self.thread, patience)
            {
                self.gathered.push((number, core));
            }
        }
        self.borrower.batch = Some(cores);
        self.borrower.is_in_batch = true;
    }

    /// Begins the batch of this turn, if it has one.
    #[inline]
    pub(super) fn begin_batch(&mut self) {
        if self.borrower.is_in_batch {
            self.run_batch();
        }
    }

    #[inline(never)]
    fn run_batch(&mut self) {
        while let Some((number, mut core)) = self.gathered.pop() {
            if self.borrower.prepare(&mut core, self.now) {
                self.borrower.keep(number, core);
            } else {
                self.node.shelves[number].close();
                self.node.shelves[number].give_back(core);
                self.io.extend(self.node.host.notify(number).map(IoRequest::Wake));
            }
        }
        self.cores().for_each(|number| _ = self.enter(number));
        let first = self.members.iter().flatten().next().expect("a waiting client has a core");
        let sequencer = first.core.sequencer();
        let own = self.members.iter_mut().flatten().map(|member| member.core.engine_mut());
        sequencer.begin_batch(own.chain(self.borrower.each().map(|it| &mut *it.core.engine)));
        self.serve_tickets();
        self.cores().for_each(|number| _ = self.core_mut(number).serve_cores());
        for number in self.cores() {
            let (core, mut neighbours) = self.enter(number);
            core.resume_waiting(&mut neighbours);
        }
        self.runnable |= &self.present;
    }

    /// Serves the borrowed cores' tickets that precede the batch.
    fn serve_tickets(&mut self) {
        for loan in self.borrower.each().filter(|it| it.core.engine.is_contended()) {
            loan.core.mesh.serve(&mut loan.core.engine, self.now, &mut NoPeers);
            loan.is_written = true;
            self.has_shared_writes = true;
        }
        self.log_shared_writes();
        for Borrowed { core, has_left_work, .. } in self.borrower.each().filter(|it| it.is_written)
        {
            // The notifications of a write do not trail its response.
            *has_left_work = core.engine.shard().is_followed()
                || core.mesh.publish()
                || core.mesh.has_arrivals()
                || core.engine.has_transactions();
            self.io.extend(std::iter::from_fn(|| core.mesh.next_sleeper()).map(IoRequest::Wake));
        }
    }

    /// Ends the batch of this turn, before the thread takes tickets. The waiting connections try again in the
    /// exchange, and name the cores that they still want.
    #[inline]
    pub(super) fn end_batch(&mut self) {
        self.borrower.wanted = None;
        if mem::take(&mut self.borrower.is_in_batch) {
            self.members.iter_mut().flatten().for_each(|it| it.core.engine_mut().end_batch());
            self.end_loans();
        } else {
            self.borrower.batch = None;
        }
    }

    /// Returns the borrowed cores, unless a batch is running.
    #[inline]
    pub(super) fn end_loans(&mut self) {
        if !self.borrower.borrowed.is_empty() && !self.borrower.is_in_batch {
            self.give_back();
        }
    }

    #[inline(never)]
    fn give_back(&mut self) {
        for Borrowed { core, has_left_work, .. } in self.borrower.each().filter(|it| it.is_written)
        {
            let shard = core.engine.shard_mut();
            *has_left_work |= shard.maintain(self.now, MAINTENANCE_PER_TURN) || shard.has_surplus();
            self.has_shared_writes = true;
        }
        self.log_shared_writes();
        while let Some(number) = self.borrower.borrowed.pop() {
            let mut loan = self.borrower.loans[number].take().expect("the core is borrowed");
            let needs_owner = loan.needs_owner();
            loan.core.engine.end_batch();
            self.node.shelves[number].give_back(loan.core);
            if needs_owner {
                self.io.extend(self.node.host.notify(number).map(IoRequest::Wake));
            }
        }
    }
}
