//! With several groups, keeps a node's learners from taking the memory that its members need.
//!
//! A member that copies its group has dropped the keys first. If a learner took their place for good, the member could never
//! return, and its group might have no quorum even for a deletion.

use std::sync::atomic::Ordering::SeqCst;

use super::{Group, GroupContext, RETRY_MIN};
use crate::succession::Grouping;

/// Whether a node has memory for its learners, the worst case last.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum SpareMemory {
    #[default]
    Enough,
    /// A member lacks its keys. The learners acknowledge nothing, so none becomes a member.
    Unknown,
    /// The learners drop their keys, and try again later.
    Lacking,
}

impl SpareMemory {
    /// That of a node with these `groups`.
    pub(crate) fn of<'g>(
        groups: impl Iterator<Item = &'g Group>,
        cx: &GroupContext<'_, '_>,
    ) -> Self {
        if cx.settings.eviction.evicts_any_key() {
            return Self::Enough;
        } else if cx.cores.shared.overdrawn_cores.load(SeqCst) > 0 {
            return Self::Lacking;
        }
        let members = groups.filter(|it| it.succession.members().contains(&cx.me));
        let incomplete = members.filter(|it| cx.ledger.group(it.key()).progress.keys().is_none());
        let has_failed = |group: &Group| {
            group.retry_pause > RETRY_MIN && group.succession.reachable_term().is_some()
        };
        incomplete
            .map(|it| if has_failed(it) { Self::Lacking } else { Self::Unknown })
            .max()
            .unwrap_or_default()
    }
}

impl Group {
    /// Whether the node is the learner of one of several groups, in the latest term that it has heard of.
    pub(crate) fn is_learning(&self, cx: &GroupContext<'_, '_>) -> bool {
        let term = self
            .succession
            .term()
            .filter(|it| cx.grouping == Grouping::ByRing && it.learner == Some(cx.me));
        term.zip(self.current_replica())
            .is_some_and(|(term, replica)| term.number == replica.promised())
    }

    /// Whether a failed copy may begin again. That of a learner does not abort a snapshot.
    pub(super) fn may_retry(&self, cx: &GroupContext<'_, '_>) -> bool {
        !self.is_learning(cx) || self.spare_memory == SpareMemory::Enough && !cx.host.is_saving()
    }

    /// Limits a learner to the node's `spare` memory.
    pub(crate) fn limit_to(&mut self, spare: SpareMemory, cx: &GroupContext<'_, '_>) {
        self.around.store.is_optional = self.is_learning(cx);
        self.spare_memory = if self.around.store.is_optional { spare } else { SpareMemory::Enough };
        if self.spare_memory == SpareMemory::Lacking {
            self.around.store.fail_copy(cx.ledger);
        }
    }
}
