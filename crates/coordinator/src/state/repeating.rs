//! With several groups, repeats a forwarded write whose leader is gone, if the log shows that it has had no effect.
//!
//! A write carries the term that its sender knows, and a version of the sender's clock. A leader executes it only in a
//! *service* that has begun by that term, and then logs a higher version with it. So a service that begins in a later term,
//! with a log that has no higher version, knows that the write has not been committed and never will be.

use super::operation::{Dispatch, Ending, Origin, Task};

use ringlane_cluster_types::version::Version;

/// How a leader has begun to execute the requests of a group.
#[derive(Clone, Copy, Debug)]
pub struct ServiceStart {
    /// The term. The service goes on through the later terms of the same leader.
    pub term: u64,
    /// The highest version that the log had then.
    pub version: Version,
}

impl Task {
    #[inline]
    pub(crate) fn is_repeated(&self) -> bool {
        self.dispatch.is_some_and(|it| it.is_repeated)
    }

    /// Prepares a write with an unknown outcome for the next leader. False if it cannot be repeated, or has been.
    pub(crate) fn repeat(&mut self) -> bool {
        let Some(dispatch) = self.dispatch.as_mut().filter(|it| !it.is_repeated) else {
            return false;
        };
        dispatch.is_repeated = true;
        self.attempts = 0;
        true
    }
}

impl ServiceStart {
    /// The end of a `task` that this service must not execute. Soon after a member's restart, the log `is_doubtful`:
    /// it may have begun again from stored keys that are ahead of their entries.
    #[inline]
    pub(crate) fn refusal(self, task: &Task, is_doubtful: bool) -> Option<Ending> {
        let Dispatch { term, version, is_repeated } = task.dispatch?;
        if !is_repeated {
            return (self.term > term && matches!(task.asked.origin, Origin::Node(..)))
                .then_some(Ending::NotBegun);
        }
        let is_absent = self.term > term && self.version <= version && !is_doubtful;
        (!is_absent).then_some(Ending::Uncertain)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ClientRef;
    use crate::state::operation::{Kind, Operation, RequestInfo};
    use ringlane_cluster::message::OperationId;
    use ringlane_ring::Point;
    use ringlane_types::request::Consistency;

    #[test]
    fn a_write_is_repeated_only_by_a_later_service_whose_log_certainly_lacks_it() {
        let origin =
            Origin::Client(ClientRef { core: 0, connection: 0, generation: 0, sequence: 0 });
        let asked = RequestInfo {
            origin,
            kind: Kind::Change,
            consistency: Consistency::Configured,
            point: Point(0),
            until: Default::default(),
        };
        let mut task = Operation::new(OperationId(0), asked).task;
        task.dispatch = Some(Dispatch { term: 5, version: Version(70), is_repeated: false });
        assert!(task.repeat() && !task.repeat());
        let refusal = |term, version, is_doubtful| {
            ServiceStart { term, version: Version(version) }.refusal(&task, is_doubtful)
        };
        assert_eq!(refusal(6, 70, false), None);
        assert_eq!(
            [refusal(5, 70, false), refusal(6, 71, false), refusal(6, 70, true)],
            [Some(Ending::Uncertain); 3]
        );
    }
}
