//! The strict reads that wait for this node's replicas to serve them without a leader.

use crate::replicator::group::GroupContext;
use crate::replicator::groups::Groups;
use crate::shared::Order;
use ringlane_coordinator::{ReadRequest, Reader};
use ringlane_types::time::Instant;

/// The reads without a verdict. Each belongs to an operation, which bounds them.
#[derive(Default)]
pub(crate) struct Verdicts {
    reads: Vec<Read>,
    /// The last round that any group may have asked for.
    round: u64,
}

struct Read {
    core: u32,
    request: ReadRequest,
    /// The first round that is asked for after its beginning.
    round: u64,
}

impl Verdicts {
    pub(crate) fn add(&mut self, core: u32, request: ReadRequest) {
        self.reads.push(Read { core, request, round: self.round + 1 });
    }

    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        self.reads.iter().map(|read| read.request.until).min()
    }

    /// Sends the verdicts that are known, or due.
    pub(crate) fn review(&mut self, groups: &mut Groups, cx: &mut GroupContext<'_, '_>) {
        self.round += 1;
        self.reads.retain(
            |&Read { core, request: ReadRequest { reader, point, until }, round }| {
                let group = groups.at(point).key();
                let tag = matches!(reader, Reader::Operation(_)).then_some(point);
                let verdict = groups
                    .get_mut(group)
                    .verdict(tag, round, cx)
                    .or((until <= cx.now).then_some(false));
                verdict
                    .inspect(|&is_current| {
                        cx.cores.order(core, Order::Verdict { reader, is_current })
                    })
                    .is_none()
            },
        );
    }
}
