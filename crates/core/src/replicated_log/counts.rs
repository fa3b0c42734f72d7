//! Counts the members of a group that hold a reply, for the coordinators of a node with several groups.

use std::collections::VecDeque;

use super::cores::Cores;
use super::groups::Groups;
use crate::commits::Commits;
use crate::context::CoreContext;
use crate::links::LinkTable;
use crate::shared_replication::{Order, Report};
use ringlane_cluster::coordinator::CountRequest;
use ringlane_replication::Position;
use ringlane_types::time::Instant;

/// A core's requests, each with the turn that has to be committed before it is counted.
#[derive(Default)]
pub(super) struct UncommittedCounts(VecDeque<(u64, CountRequest)>);

impl UncommittedCounts {
    /// Adds the requests of this turn, and passes on those that are committed. Returns the last turn that
    /// any waits for.
    pub(super) fn advance(
        &mut self,
        commits: &Commits,
        cx: &mut CoreContext<'_>,
        cores: &mut Cores<'_>,
    ) -> Option<u64> {
        self.collect(commits.turn(), cx);
        let committed = self.0.partition_point(|(turn, _)| *turn <= commits.committed());
        for (_, request) in self.0.drain(..committed) {
            cores.report(cx.engine.config().core, Report::Count(request));
        }
        self.0.back().map(|(turn, _)| *turn)
    }

    fn collect(&mut self, turn: u64, cx: &mut CoreContext<'_>) {
        let coordinator = cx.engine.coordinator_mut().expect("groups have coordinators");
        self.0.extend(coordinator.take_count_requests().map(|request| (turn, request)));
    }

    /// Fails all requests, because their turns may never be committed.
    pub(super) fn abort(&mut self, cx: &mut CoreContext<'_>, links: &mut LinkTable) {
        self.collect(0, cx);
        for (_, CountRequest { ticket, .. }) in self.0.drain(..) {
            cx.engine.coordinate(cx.now, links, |coordinator, turn| {
                coordinator.on_counted(ticket, 0, turn)
            });
        }
    }
}

/// The replicator's counts in progress.
#[derive(Default)]
pub(super) struct Counts(Vec<Count>);

struct Count {
    core: u32,
    request: CountRequest,
    /// An entry of the leader's current term that follows all which was committed before the request.
    entry: Option<Position>,
}

impl Counts {
    pub(super) fn add(&mut self, core: u32, request: CountRequest) {
        self.0.push(Count { core, request, entry: None });
    }

    pub(super) fn next_deadline(&self) -> Option<Instant> {
        self.0.iter().map(|count| count.request.until).min()
    }

    /// Sends the counts that are high enough, or due.
    pub(super) fn review(&mut self, groups: &Groups, now: Instant, cores: &mut Cores<'_>) {
        self.0.retain_mut(|count| {
            let (replicas, request) = (count.replicas(groups).unwrap_or(0), count.request);
            let waits = replicas < request.replicas && now < request.until;
            if !waits {
                cores.order(count.core, Order::Counted { ticket: request.ticket, replicas });
            }
            waits
        });
    }
}

impl Count {
    /// `None` unless this node leads the group.
    fn replicas(&mut self, groups: &Groups) -> Option<u8> {
        let group = groups.iter().find(|group| group.arcs().contains(self.request.point))?;
        let leader = group.replica().filter(|replica| replica.is_serving())?;
        let end = leader.progress().data?;
        self.entry.take_if(|entry| entry.term != end.term);
        let index = self.entry.get_or_insert(end).index;
        Some(leader.acknowledged().filter(|it| it.stored >= index).count() as u8)
    }
}
