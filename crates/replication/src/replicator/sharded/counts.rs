//! Counts the members of a group that hold a reply, for the coordinators of a node with several groups.

use crate::cores::Cores;
use crate::replicator::groups::Groups;
use crate::shared::Order;
use ringlane_cluster_types::position::Position;
use ringlane_coordinator::CountRequest;
use ringlane_types::time::Instant;

/// The replicator's counts in progress. Each belongs to an operation, which bounds them.
#[derive(Default)]
pub(crate) struct Counts(Vec<Count>);

struct Count {
    core: u32,
    request: CountRequest,
    /// An entry of the leader's current term that follows all which was committed before the request.
    entry: Option<Position>,
}

impl Counts {
    pub(crate) fn add(&mut self, core: u32, request: CountRequest) {
        self.0.push(Count { core, request, entry: None });
    }

    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        self.0.iter().map(|count| count.request.until).min()
    }

    /// Sends the counts that are high enough, or due.
    pub(crate) fn review(&mut self, groups: &Groups, now: Instant, cores: &mut Cores<'_>) {
        self.0.retain_mut(|count| {
            let replicas = count.replicas(groups).unwrap_or(0);
            let request = count.request;
            let waits = replicas < request.replicas && now < request.until;
            if !waits {
                cores.order(count.core, Order::Counted { operation: request.operation, replicas });
            }
            waits
        });
    }
}

impl Count {
    /// `None` unless this node leads the group.
    fn replicas(&mut self, groups: &Groups) -> Option<u8> {
        let leader =
            groups.at(self.request.point).replica().filter(|replica| replica.is_serving())?;
        let end = leader.progress().data?;
        self.entry.take_if(|entry| entry.term != end.term);
        let index = self.entry.get_or_insert(end).index;
        Some(leader.acknowledged().filter(|it| it.stored >= index).count() as u8)
    }
}
