//! Starts and stops the execution of requests on a leader's cores, and commits their replies.
//!
//! ```text
//! Following -> Preparing -> Open -> Closing -> Sealing -> Confirming -> Following
//! ```
//!
//! The replica learns of another leader only in `Following`. By then every change to the shards is in
//! an entry, so the log knows which keys to take back.
//!
//! The phases are those of the whole node. It passes through all of them to add or give up any group.

use std::collections::VecDeque;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use super::batch::{Batch, Turn};
use super::divider::Divider;
use super::group::{Goal, Group, GroupContext};
use super::groups::Groups;
use crate::commits::StoredIndexes;
use crate::shared_replication::{Confirmed, GroupKey, Order, Report};
use ringlane_cluster::succession::Grouping;
use ringlane_replication::{Barrier, Outcome, Replica};
use ringlane_types::scan_cursor::KeyCursor;
use ringlane_types::time::Instant;

/// How long an uncommitted entry delays the next. Meanwhile turns gather, and share its system calls.
const GATHER_MAX: Duration = Duration::from_millis(1);
/// A long entry has one second more for its commit for each of these.
const BYTES_PER_SECOND_MIN: usize = 8 << 20;

/// How long a change of role waits for a slow client, given the operation `timeout`.
pub(super) fn grace_of(timeout: Duration) -> Duration {
    timeout / 5
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Phase {
    #[default]
    Following,
    Preparing,
    Open,
    Closing,
    Sealing,
    Confirming,
}

/// A group whose requests the cores execute.
#[derive(Debug)]
struct Led {
    group: GroupKey,
    /// The uptime until which no other node can serve it.
    lease_until: Duration,
}

#[derive(Clone, Copy, Debug)]
enum Awaited {
    /// A barrier of the group at this place among those that are led.
    Barrier(usize, Barrier),
    /// A turn, which is committed with the barriers before it.
    Turn(Turn),
}

/// A step towards the commit of some turns.
#[derive(Debug)]
struct Waiting {
    awaited: Awaited,
    /// The uptime before the barrier was sent.
    since: Duration,
    /// The uptime after which its commit has failed.
    until: Duration,
}

/// The leader's side of the replicator.
#[derive(Debug, Default)]
pub(super) struct Service {
    phase: Phase,
    /// For each core, whether it has completed the order of this phase.
    done: Vec<bool>,
    led: Vec<Led>,
    batch: Batch,
    /// `None` in a cluster with a leader.
    divider: Option<Divider>,
    /// The index of the last barrier that was confirmed.
    index: u64,
    logged_bytes: u64,
    waiting: VecDeque<Waiting>,
    /// The latest deadline so far. Followers can be writing a long entry to disk even after its commit.
    commit_by: Duration,
    /// What was last reported to the cores.
    stored: StoredIndexes,
    is_holding: bool,
    closed_at: Duration,
    /// The clients have lost their connections, and with them the outcome of their requests.
    is_aborted: bool,
    /// The shards have changes that no entry can hold.
    has_diverged: bool,
}

impl Service {
    /// Whether the cores admit requests.
    pub(super) fn is_open(&self) -> bool {
        self.phase == Phase::Open
    }

    /// A time before which no change of a later entry is executed.
    pub(super) fn time(&self) -> Instant {
        self.batch.time()
    }

    /// Whether no change and no reply waits for a commit.
    pub(super) fn is_quiet(&self) -> bool {
        self.unlogged_bytes() == Some(0) && !self.batch.is_awaited() && self.waiting.is_empty()
    }

    /// Bytes of the changes that are in no entry yet; `None` if the shards have left the log.
    pub(super) fn unlogged_bytes(&self) -> Option<usize> {
        (!self.has_diverged).then(|| self.batch.len())
    }

    /// The uptime until which followers may be busy with the entries so far.
    pub(super) fn commit_by(&self) -> Duration {
        self.commit_by
    }

    /// Bytes of all changes that have become entries.
    pub(super) fn logged_bytes(&self) -> u64 {
        self.logged_bytes
    }

    /// Whether replies wait for the next entry, and for no earlier one.
    pub(super) fn is_entry_due(&self) -> bool {
        self.batch.is_awaited() && self.waiting.is_empty()
    }

    /// Handles a report about execution. Those from before a core was prepared, or from after the last
    /// entry, hold only evictions, which each replica decides for itself.
    pub(super) fn on_report(&mut self, core: u32, report: Report) {
        let is_logged = match self.phase {
            Phase::Following | Phase::Confirming => false,
            Phase::Preparing => self.done[core as usize],
            Phase::Open | Phase::Closing | Phase::Sealing => true,
        };
        match report {
            Report::Done => self.done[core as usize] = true,
            _ if !is_logged => {}
            Report::Changes { records, next_version, opened } => {
                self.batch.add_changes(core, records, next_version, opened);
            }
            Report::EndOfTurn(number) => self.batch.add_turn(Turn { core, number }),
            Report::Time(time) => self.batch.set_time(core, time),
            Report::Applied { .. }
            | Report::Part(..)
            | Report::Checkpoint(_)
            | Report::Count(_)
            | Report::Pause(_)
            | Report::Resume
            | Report::ReadsEnded => {
                unreachable!("they are about the store")
            }
        }
    }

    /// Appends entries if replies wait for them.
    pub(super) fn append(&mut self, groups: &mut Groups, cx: &mut GroupContext<'_, '_>) {
        let limits = &cx.cores.shared.limits;
        let bytes_max = limits.entry_bytes_max;
        if self.batch.len() > bytes_max && !std::mem::replace(&mut self.has_diverged, true) {
            log::error!(kind = "members";
                "a transaction has logged more than {bytes_max} bytes, and cannot be replicated");
            groups.iter_mut().for_each(|group| group.around.copies.drop_current());
        }
        if self.has_diverged {
            self.batch.discard();
        }
        cx.cores.hold(&mut self.is_holding, self.batch.is_stuck());
        let mut recent =
            self.waiting.iter().rev().take_while(|it| cx.uptime < it.since + GATHER_MAX);
        let gathers = self.is_open()
            && self.batch.len() < limits.slice_bytes
            && recent.any(|it| self.outcome(it.awaited, groups) == Outcome::Pending);
        if gathers || !self.batch.is_awaited() {
            return;
        }
        self.logged_bytes += self.batch.whole_records().len() as u64;
        for led in &self.led {
            groups.get_mut(led.group).around.copies.on_entry(self.batch.whole_records(), bytes_max);
        }
        let mut whole = Vec::new();
        let turns = self.batch.cut(&mut whole);
        let transfer = Duration::from_secs((whole.len() / BYTES_PER_SECOND_MIN) as u64);
        self.commit_by = self.commit_by.max(cx.uptime + cx.config().operation_timeout + transfer);
        let (since, until) = (cx.uptime, self.commit_by);
        self.divider.iter_mut().for_each(|divider| divider.divide(&whole));
        for (at, led) in self.led.iter().enumerate() {
            let entry =
                self.divider.as_mut().map_or_else(|| std::mem::take(&mut whole), |it| it.take(at));
            // A write to one group needs no message about the others, while their leases last.
            let is_leased = self.divider.is_some() && since + limits.lease / 2 < led.lease_until;
            if !entry.is_empty() || !is_leased {
                let awaited = Awaited::Barrier(at, groups.get_mut(led.group).append(entry, cx));
                self.waiting.push_back(Waiting { awaited, since, until });
            }
        }
        self.waiting.extend(turns.map(|turn| Waiting {
            awaited: Awaited::Turn(turn),
            since,
            until,
        }));
    }

    fn outcome(&self, awaited: Awaited, groups: &Groups) -> Outcome {
        match awaited {
            Awaited::Barrier(at, barrier) => groups.get(self.led[at].group).outcome(barrier),
            Awaited::Turn(_) => Outcome::Confirmed,
        }
    }

    /// Releases the committed replies, and goes on to the next phase if that is due. True if it was.
    pub(super) fn advance(&mut self, groups: &mut Groups, cx: &mut GroupContext<'_, '_>) -> bool {
        self.report_stored(groups.first(), cx);
        let (has_failed, timeout) =
            (!self.commit(groups, cx) || self.has_diverged, cx.config().operation_timeout);
        let goal = self.led.iter().map(|it| groups.get(it.group).goal()).max().unwrap_or_default();
        if matches!(self.phase, Phase::Closing | Phase::Sealing | Phase::Confirming)
            && (has_failed || goal == Goal::StepDown || cx.uptime - self.closed_at > timeout)
            && !std::mem::replace(&mut self.is_aborted, true)
        {
            if !self.is_quiet() {
                log::warn!(kind = "members";
                    "this node cannot commit its requests, and closes its clients' connections");
            }
            cx.cores.order_all(&Order::Abort);
        }
        groups.iter_mut().for_each(|group| group.probe(cx));
        let (is_done, is_any_ready) =
            (!self.done.contains(&false), groups.iter().any(Group::is_ready));
        self.phase = match self.phase {
            Phase::Following if is_any_ready => self.prepare(groups, cx),
            Phase::Preparing if is_done => self.begin(Phase::Open, &Order::Open, cx),
            Phase::Open if has_failed || goal != Goal::Serve || is_any_ready => {
                (self.closed_at, self.is_aborted) = (cx.uptime, false);
                self.begin(Phase::Closing, &Order::Close { grace: grace_of(timeout) }, cx)
            }
            Phase::Closing if is_done => self.begin(Phase::Sealing, &Order::Seal, cx),
            // No last barrier could be confirmed, and the clients have been paused.
            Phase::Sealing
                if is_done && goal == Goal::Suspend && self.is_quiet() && !self.is_aborted =>
            {
                self.follow(Confirmed::Reported, groups, cx)
            }
            Phase::Sealing if is_done && self.batch.is_whole() => {
                // No core has this turn. Its barriers cover all that they have executed.
                self.batch.add_turn(Turn { core: 0, number: 0 });
                self.append(groups, cx);
                Phase::Confirming
            }
            Phase::Confirming if self.is_aborted => self.follow(Confirmed::None, groups, cx),
            Phase::Confirming if self.waiting.is_empty() => self.follow(Confirmed::All, groups, cx),
            _ => return false,
        };
        true
    }

    /// Reports to the cores how far each member of the only `group` is, while any of them counts replicas.
    fn report_stored(&mut self, group: &Group, cx: &mut GroupContext<'_, '_>) {
        if cx.cores.shared.counting_cores.load(SeqCst) > 0 {
            let mut members = group.replica().into_iter().flat_map(Replica::acknowledged);
            let stored = std::array::from_fn(|_| members.next().map_or(0, |it| it.stored));
            if std::mem::replace(&mut self.stored, stored) != stored {
                cx.cores.order_all(&Order::Count(stored));
            }
        }
    }

    /// Releases the committed turns. False if the next one will not be committed, or not in time.
    fn commit(&mut self, groups: &Groups, cx: &mut GroupContext<'_, '_>) -> bool {
        while let Some(&Waiting { awaited, since, until }) = self.waiting.front() {
            match (self.outcome(awaited, groups), awaited) {
                (Outcome::Pending, _) => return cx.uptime <= until,
                (Outcome::Unknown, _) => return false,
                (Outcome::Confirmed, Awaited::Barrier(at, barrier)) => {
                    (self.index, self.led[at].lease_until) =
                        (barrier.index(), since + cx.cores.shared.limits.lease);
                    let until = self.led.iter().map(|it| it.lease_until).min().unwrap_or_default();
                    cx.cores.shared.lease_micros.store(until.as_micros() as u64, SeqCst);
                }
                (Outcome::Confirmed, Awaited::Turn(Turn { core, number })) => {
                    cx.cores.order(core, Order::Commit { turn: number, index: self.index });
                }
            }
            self.waiting.pop_front();
        }
        true
    }

    fn prepare(&mut self, groups: &mut Groups, cx: &mut GroupContext<'_, '_>) -> Phase {
        groups.iter_mut().filter(|group| group.is_ready()).for_each(Group::begin_executing);
        let stores = Vec::from_iter(groups.iter().filter(|it| it.is_executing()).map(Group::store));
        self.led =
            stores.iter().map(|it| Led { group: it.key(), lease_until: Duration::ZERO }).collect();
        match groups.first().replica().filter(|_| cx.grouping == Grouping::Single) {
            Some(replica) => {
                cx.cores.shared.scan_tag.store(KeyCursor::tag_of(replica.promised()), SeqCst)
            }
            None => self.divider = Some(Divider::new(&stores)),
        }
        cx.cores.shared.lease_micros.store(0, SeqCst);
        cx.ledger.revision += 1;
        let layout = Box::new(stores[0].state().layout);
        let next_version = stores.iter().map(|it| it.state().next_version).fold(0, u64::max);
        self.batch = Batch::new(cx.cores.count(), *layout);
        self.begin(Phase::Preparing, &Order::Prepare { layout, next_version }, cx)
    }

    fn follow(
        &mut self,
        confirmed: Confirmed,
        groups: &mut Groups,
        cx: &mut GroupContext<'_, '_>,
    ) -> Phase {
        self.waiting.clear();
        for Led { group, .. } in self.led.drain(..) {
            groups.get_mut(group).end_executing(confirmed == Confirmed::All);
            if self.has_diverged {
                groups.get_mut(group).diverge(cx);
            }
        }
        self.has_diverged = false;
        cx.ledger.revision += 1;
        self.begin(Phase::Following, &Order::Follow(confirmed), cx)
    }

    fn begin(&mut self, phase: Phase, order: &Order, cx: &mut GroupContext<'_, '_>) -> Phase {
        self.done = vec![false; cx.cores.count() as usize];
        cx.cores.order_all(order);
        phase
    }
}
