//! Starts and stops the execution of one group's requests on its leader's cores, and commits their replies.
//!
//! ```text
//! Preparing -> Open -> Closing -> Sealing -> Confirming -> Ended
//! ```
//!
//! The replica learns of another leader only after the end. By then every change to the shards is in
//! an entry, so the log knows which keys to take back.

use std::collections::VecDeque;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::mpsc::Sender;
use std::time::Duration;

use super::{Goal, Group, GroupContext};
use crate::commits::StoredIndexes;
use crate::protocol::{Barrier, Outcome, Replica};
use crate::replicator::storage::batch::{Batch, Turn};
use crate::replicator::storage::group_state::GroupState;
use crate::shared::{Confirmed, GroupKey, LeaderOrder, LeaderReport, LogStart, Order};
use crate::succession::Grouping;
use ringlane_coordinator::GroupQuorums;
use ringlane_types::scan_cursor::KeyCursor;
use ringlane_types::time::Instant;

/// How long an uncommitted entry delays the next. Meanwhile turns gather, and share its system calls.
const GATHER_MAX: Duration = Duration::from_millis(1);
/// A long entry has one second more for its commit for each of these.
pub(super) const BYTES_PER_SECOND_MIN: usize = 8 << 20;

/// How long a change of role waits for a slow client, or a leader for a slow follower, given the operation `timeout`.
pub(crate) fn grace_of(timeout: Duration) -> Duration {
    timeout / 5
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Phase {
    #[default]
    Preparing,
    Open,
    Closing,
    Sealing,
    Confirming,
    Ended,
}

#[derive(Clone, Copy, Debug)]
enum Awaited {
    Barrier(Barrier),
    /// A turn, which is committed with the barriers before it.
    Turn(Turn),
}

impl Awaited {
    fn outcome(self, group: &Group) -> Outcome {
        match self {
            Self::Barrier(barrier) => group.outcome(barrier),
            Self::Turn(_) => Outcome::Confirmed,
        }
    }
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

/// The leader's side of a group.
#[derive(Debug, Default)]
pub(crate) struct Service {
    phase: Phase,
    /// For each core, whether it has completed the order of this phase.
    done: Vec<bool>,
    group: GroupKey,
    batch: Batch,
    /// The uptime until which no other node can serve the group.
    lease_until: Duration,
    /// With several groups, what the cores execute by.
    served: Option<GroupQuorums>,
    /// A snapshot that waits until this many bytes are logged.
    snapshot: Option<(u64, Sender<()>)>,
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
    /// The requests in progress have been given up.
    is_aborted: bool,
}

impl Service {
    /// Has the cores prepare to execute the requests of a `group` that is ready.
    pub(crate) fn start(group: &mut Group, cx: &mut GroupContext<'_, '_>) -> Self {
        group.begin_executing();
        if let Some(replica) = group.replica().filter(|_| cx.grouping == Grouping::Single) {
            cx.cores.shared.scan_tag.store(KeyCursor::tag_of(replica.promised()), SeqCst);
            cx.cores.shared.lease_micros.store(0, SeqCst);
        }
        cx.ledger.revision += 1;
        let GroupState { layout, next_version, flushed, .. } = *group.store().state();
        let term = group.replica().expect("it is ready").promised();
        let start = LogStart { term, arcs: group.arcs().clone(), layout, next_version, flushed };
        let mut service = Self {
            group: group.key(),
            batch: Batch::new(cx.cores.count(), layout),
            ..Self::default()
        };
        service.phase = service.begin(Phase::Preparing, LeaderOrder::Prepare(Box::new(start)), cx);
        service
    }

    pub(crate) fn has_ended(&self) -> bool {
        self.phase == Phase::Ended
    }

    /// Whether the cores admit requests.
    pub(crate) fn is_open(&self) -> bool {
        self.phase == Phase::Open
    }

    /// A time before which no change of a later entry is executed.
    pub(crate) fn time(&self) -> Instant {
        self.batch.time()
    }

    /// Whether no change and no reply waits for a commit.
    fn is_quiet(&self) -> bool {
        self.unlogged_bytes() == 0 && !self.batch.is_awaited() && self.waiting.is_empty()
    }

    /// Whether anything other than a core's report could let it go on.
    pub(crate) fn has_work(&self) -> bool {
        !self.is_open() || !self.is_quiet() || self.served.is_none()
    }

    /// Bytes of the changes that are in no entry yet.
    pub(crate) fn unlogged_bytes(&self) -> usize {
        self.batch.len()
    }

    /// The uptime until which followers may be busy with the entries so far.
    pub(crate) fn commit_by(&self) -> Duration {
        self.commit_by
    }

    /// Keeps a `snapshot` waiting until all changes so far are in entries.
    pub(crate) fn delay_snapshot(&mut self, snapshot: Sender<()>) {
        self.snapshot = Some((self.logged_bytes + self.batch.len() as u64, snapshot));
    }

    /// Takes the snapshot that need not wait any longer.
    pub(crate) fn take_snapshot(&mut self) -> Option<Sender<()>> {
        let (bytes, _) = self.snapshot.as_ref()?;
        let is_due = self.has_ended() || self.logged_bytes >= *bytes;
        self.snapshot.take_if(|_| is_due).map(|(_, snapshot)| snapshot)
    }

    /// Whether replies wait for the next entry, and for no earlier one.
    pub(crate) fn is_entry_due(&self) -> bool {
        self.batch.is_awaited() && self.waiting.is_empty()
    }

    /// Handles a report about execution. Those from before a core was prepared, or from after the last
    /// entry, hold only evictions, which each replica decides for itself.
    pub(crate) fn on_report(&mut self, core: u32, report: LeaderReport) {
        let is_logged = match self.phase {
            Phase::Confirming | Phase::Ended => false,
            Phase::Preparing => self.done[core as usize],
            Phase::Open | Phase::Closing | Phase::Sealing => true,
        };
        match report {
            LeaderReport::Done => self.done[core as usize] = true,
            _ if !is_logged => {}
            LeaderReport::Changes { records, next_version, opened } => {
                self.batch.add_changes(core, records, next_version, opened);
            }
            LeaderReport::EndOfTurn(number) => self.batch.add_turn(Turn { core, number }),
            LeaderReport::Time(time) => self.batch.set_time(core, time),
        }
    }

    /// For how long the next entry still lets turns gather, unless the last one is committed earlier.
    pub(crate) fn gathers_for(&self, group: &Group, cx: &GroupContext<'_, '_>) -> Option<Duration> {
        (self.is_open() && self.batch.len() < cx.cores.shared.limits.slice_bytes).then_some(())?;
        let mut recent =
            self.waiting.iter().rev().take_while(|it| cx.uptime < it.since + GATHER_MAX);
        let pending = recent.find(|it| it.awaited.outcome(group) == Outcome::Pending)?;
        Some(pending.since + GATHER_MAX - cx.uptime)
    }

    /// Appends an entry if replies wait for it, however long it is: the shards already have its changes.
    pub(crate) fn append(&mut self, group: &mut Group, cx: &mut GroupContext<'_, '_>) {
        let limits = &cx.cores.shared.limits;
        cx.cores.hold(&mut self.is_holding, self.batch.is_stuck());
        if !self.batch.is_awaited() || self.gathers_for(group, cx).is_some() {
            return;
        }
        self.logged_bytes += self.batch.whole_records().len() as u64;
        group.around.copies.on_entry(self.batch.whole_records(), limits.entry_bytes_max);
        let mut entry = Vec::new();
        let renamed_bytes = self.batch.renamed_bytes();
        let turns = self.batch.cut(&mut entry);
        let transfer =
            Duration::from_secs(((entry.len() + renamed_bytes) / BYTES_PER_SECOND_MIN) as u64);
        self.commit_by = self.commit_by.max(cx.uptime + cx.config().operation_timeout + transfer);
        let since = cx.uptime;
        let until = self.commit_by;
        // With several groups, a core hears of the lease only with its own commits.
        let is_leased =
            cx.grouping == Grouping::ByRing && since + limits.lease / 2 < self.lease_until;
        if !entry.is_empty() || !is_leased {
            let awaited = Awaited::Barrier(group.append(entry, cx));
            self.waiting.push_back(Waiting { awaited, since, until });
        }
        self.waiting.extend(turns.map(|turn| Waiting {
            awaited: Awaited::Turn(turn),
            since,
            until,
        }));
    }

    /// Releases the committed replies, and goes on to the next phase if that is due. True if it was.
    pub(crate) fn advance(&mut self, group: &mut Group, cx: &mut GroupContext<'_, '_>) -> bool {
        self.report_stored(group, cx);
        let can_commit = self.release_committed(group, cx);
        let has_failed = !can_commit;
        let timeout = cx.config().operation_timeout;
        let goal = group.goal();
        if matches!(self.phase, Phase::Closing | Phase::Sealing | Phase::Confirming)
            && (has_failed || goal == Goal::StepDown || cx.uptime - self.closed_at > timeout)
            && !std::mem::replace(&mut self.is_aborted, true)
        {
            if !self.is_quiet() {
                log::warn!(kind = "members";
                "this node cannot commit its requests, and {}", match cx.grouping {
                    Grouping::Single => "closes its clients' connections",
                    Grouping::ByRing => "reports their outcome as unknown",
                });
            }
            cx.cores.order_all(&Order::Lead(self.group, LeaderOrder::Abort));
        }
        let is_done = !self.done.contains(&false);
        self.phase = match self.phase {
            Phase::Preparing if is_done => self.begin(Phase::Open, LeaderOrder::Open, cx),
            Phase::Open if has_failed || goal != Goal::Serve => {
                self.closed_at = cx.uptime;
                self.is_aborted = false;
                self.begin(Phase::Closing, LeaderOrder::Close { grace: grace_of(timeout) }, cx)
            }
            Phase::Closing if is_done => self.begin(Phase::Sealing, LeaderOrder::Seal, cx),
            // No last barrier could be confirmed, and the clients have been paused.
            Phase::Sealing
                if is_done && goal == Goal::Suspend && self.is_quiet() && !self.is_aborted =>
            {
                self.follow(Confirmed::Reported, group, cx)
            }
            Phase::Sealing if is_done && self.batch.is_whole() => {
                // No core has this turn. Its barrier covers all that they have executed.
                self.batch.add_turn(Turn { core: 0, number: 0 });
                self.append(group, cx);
                Phase::Confirming
            }
            Phase::Confirming if self.is_aborted => self.follow(Confirmed::None, group, cx),
            Phase::Confirming if self.waiting.is_empty() => self.follow(Confirmed::All, group, cx),
            _ => return false,
        };
        true
    }

    /// With several groups, has the cores execute requests while the log can take their changes.
    pub(crate) fn admit_requests(&mut self, group: &Group, cx: &mut GroupContext<'_, '_>) {
        let served = group.quorums().filter(|_| !group.is_behind(cx));
        if self.is_open() && std::mem::replace(&mut self.served, served) != served {
            cx.cores.order_all(&Order::Lead(self.group, LeaderOrder::Serve(served)));
        }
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
    fn release_committed(&mut self, group: &Group, cx: &mut GroupContext<'_, '_>) -> bool {
        while let Some(&Waiting { awaited, since, until }) = self.waiting.front() {
            match (awaited.outcome(group), awaited) {
                (Outcome::Pending, _) => return cx.uptime <= until,
                (Outcome::Unknown, _) => return false,
                (Outcome::Confirmed, Awaited::Barrier(barrier)) => {
                    self.index = barrier.index();
                    self.lease_until = since + cx.cores.shared.limits.lease;
                    if cx.grouping == Grouping::Single {
                        cx.cores
                            .shared
                            .lease_micros
                            .store(self.lease_until.as_micros() as u64, SeqCst);
                    }
                }
                (Outcome::Confirmed, Awaited::Turn(Turn { core, number: turn })) => {
                    let Self { group, index, lease_until, .. } = *self;
                    cx.cores.order(
                        core,
                        Order::Lead(group, LeaderOrder::Commit { turn, index, lease_until }),
                    );
                }
            }
            self.waiting.pop_front();
        }
        true
    }

    fn follow(
        &mut self,
        confirmed: Confirmed,
        group: &mut Group,
        cx: &mut GroupContext<'_, '_>,
    ) -> Phase {
        assert!(
            confirmed == Confirmed::None || self.waiting.is_empty(),
            "CommitAtQuorum: a former leader releases only committed replies"
        );
        group.end_executing(confirmed == Confirmed::All);
        cx.cores.hold(&mut self.is_holding, false);
        cx.ledger.revision += 1;
        self.begin(Phase::Ended, LeaderOrder::Follow(confirmed), cx)
    }

    fn begin(&mut self, phase: Phase, order: LeaderOrder, cx: &mut GroupContext<'_, '_>) -> Phase {
        assert!(phase >= self.phase, "PhasesInOrder: a service never goes back");
        assert!(
            phase == Phase::Closing || !self.done.contains(&false),
            "PhasesInOrder: all cores have completed the last phase"
        );
        self.done = vec![false; cx.cores.count() as usize];
        cx.cores.order_all(&Order::Lead(self.group, order));
        phase
    }
}
