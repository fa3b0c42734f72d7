//! Measures how long a member has not kept up with its leader's log.

use crate::protocol::Replica;
use ringlane_types::time::Instant;

/// A leader's observations, one at each heartbeat.
#[derive(Debug, Default)]
pub(crate) struct Lag {
    /// The end of the log at some heartbeat, which not all members had reached then.
    awaited: Option<Mark>,
}

#[derive(Clone, Copy, Debug)]
struct Mark {
    index: u64,
    at: Instant,
}

impl Lag {
    /// Returns the time of an earlier heartbeat whose entries some of the `members` still lack.
    pub(crate) fn observe(
        &mut self,
        leader: Option<&Replica>,
        members: usize,
        now: Instant,
    ) -> Option<Instant> {
        let Some((leader, end)) = leader.and_then(|it| Some((it, it.progress().data?))) else {
            self.awaited = None;
            return None;
        };
        let holders = |index| leader.acknowledged().filter(|it| it.stored >= index).count();
        self.awaited.take_if(|mark| holders(mark.index) == members);
        let since = self.awaited.map(|mark| mark.at);
        self.awaited.get_or_insert(Mark { index: end.index, at: now });
        since
    }
}
