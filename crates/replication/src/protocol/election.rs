//! A new leader's search for a log that has every committed entry.
//!
//! Each replica promises the term and reports its [`Progress`]. A committed entry is within the
//! *bound* of W replicas, so it is within the bound of one of any N - W + 1. A log that ends at or
//! above all their bounds therefore has it. That log may come from any replica, and a replica that
//! is in the middle of a copy still counts with its bound.

use std::collections::{BTreeMap, BTreeSet};

use super::progress::Progress;
use ringlane_cluster_types::position::Position;
use ringlane_cluster_types::term::{Members, NodeId, Term};

/// The promises that the leader of a term has collected.
#[derive(Debug)]
pub(crate) struct Election {
    term: Term,
    /// The number of the last request to each node. An earlier process may have replied to the others.
    requests: BTreeMap<NodeId, u64>,
    reports: BTreeMap<NodeId, Progress>,
    /// The nodes that serve no read of an earlier term, although they have not replied.
    stopped: BTreeSet<NodeId>,
    has_given_up: bool,
    /// Every other leader has been fenced under the former members already.
    has_no_rival: bool,
}

/// The log with which a term can begin.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Choice {
    /// The replica with the most advanced log; `None` if none has data.
    pub(crate) source: Option<NodeId>,
    /// Whether committed entries may be missing from it.
    pub(crate) is_lossy: bool,
    /// The source has only a [fallback](Progress::fallback), which is newer than any log.
    pub(crate) is_fallback: bool,
}

impl Election {
    pub(crate) fn new(term: Term, has_no_rival: bool) -> Self {
        assert!(
            term.members.nodes().contains(&term.leader),
            "LeaderIsElected: a leader is a member"
        );
        Self {
            term,
            requests: BTreeMap::new(),
            reports: BTreeMap::new(),
            stopped: BTreeSet::new(),
            has_given_up: false,
            has_no_rival,
        }
    }

    pub(crate) fn term(&self) -> &Term {
        &self.term
    }

    /// The members under which the last entries were committed.
    fn fenced(&self) -> &Members {
        self.term.former.as_ref().unwrap_or(&self.term.members)
    }

    /// The other nodes that are asked for a promise.
    pub(crate) fn voters(&self) -> impl Iterator<Item = NodeId> {
        let fenced = self.fenced().nodes();
        let new = self.term.members.nodes().iter().filter(|node| !fenced.contains(node));
        fenced.iter().chain(new).copied().filter(|node| *node != self.term.leader)
    }

    /// Those that have neither reported nor been forgotten.
    pub(crate) fn silent_voters(&self) -> impl Iterator<Item = NodeId> {
        self.voters()
            .filter(|it| !self.reports.contains_key(it) && !self.term.forgotten.contains(it))
    }

    /// Drops the report of a voter, whose log may be out of reach, and numbers the next request to it.
    pub(crate) fn next_request(&mut self, node: NodeId) -> Option<u64> {
        self.voters().find(|voter| *voter == node)?;
        self.reports.remove(&node);
        Some(*self.requests.entry(node).and_modify(|number| *number += 1).or_default())
    }

    /// Records a promise. False if it is not the reply to the last request.
    pub(crate) fn on_promise(&mut self, from: NodeId, request: u64, progress: Progress) -> bool {
        let is_current = self.requests.get(&from) == Some(&request);
        self.reports.extend(is_current.then_some((from, progress)));
        is_current
    }

    /// Records nodes that have stopped. True if any is new.
    pub(crate) fn add_stopped(&mut self, nodes: impl Iterator<Item = NodeId>) -> bool {
        let count = self.stopped.len();
        self.stopped.extend(nodes);
        self.stopped.len() > count
    }

    /// Records that the leader cannot get the chosen log. True the first time.
    pub(crate) fn give_up(&mut self) -> bool {
        !std::mem::replace(&mut self.has_given_up, true)
    }

    /// The log to begin with, given the leader's `own` progress; `None` while more replicas must report.
    pub(crate) fn choose(&self, own: Progress) -> Option<Choice> {
        let fenced = self.fenced();
        let leader = self.term.leader;
        let report_of = |node: &NodeId| match self.reports.get(node) {
            _ if *node == leader => Some(own),
            None if self.term.forgotten.contains(node) => Some(Progress::LOST),
            report => report.copied(),
        };
        let promises = Vec::from_iter(fenced.nodes().iter().filter_map(report_of));
        let ends_reads = |node: &&NodeId| report_of(node).is_some() || self.stopped.contains(node);
        let fenced_readers = fenced.nodes().iter().filter(ends_reads).count();
        // The new members' quorums need not meet those of a former leader's reads.
        if self.term.former.is_some()
            && !self.has_no_rival
            && fenced_readers < fenced.intersecting(fenced.read_quorum())
        {
            return None;
        }
        let mut bounds: Vec<Position> = promises.iter().filter_map(|it| it.bound).collect();
        bounds.sort_unstable();
        let needed = bounds.get(fenced.intersecting(fenced.write_quorum()) - 1);
        // The last of equal logs wins, which is the leader's own.
        let reports = self.reports.iter().chain([(&leader, &own)]);
        let best = reports
            .clone()
            .filter_map(|(node, progress)| Some((progress.data?, *node)))
            .max_by_key(|(end, _)| *end);
        let is_lossy = needed.zip(best).is_none_or(|(needed, (end, _))| end < *needed);
        let fallbacks = reports.filter_map(|(node, progress)| Some((progress.fallback?, *node)));
        let is_better = |at: Position| is_lossy && best.is_none_or(|(end, _)| end < at);
        let fallback = fallbacks.filter(|(at, _)| is_better(*at)).max_by_key(|(at, _)| *at);
        let source = fallback.or(best).map(|(_, node)| node);
        let is_fallback = fallback.is_some();
        // A new member may have the log too.
        (!is_lossy || self.silent_voters().next().is_none()).then_some(Choice {
            source,
            is_lossy,
            is_fallback,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn progress(data: Option<u64>, bound: Option<u64>) -> Progress {
        let at = |index| Position { term: 1, index };
        Progress { data: data.map(at), bound: bound.map(at), fallback: None }
    }

    /// What node 0 of three at 3-2-2 chooses, after the reports of the next nodes.
    fn choice(
        own: Progress,
        others: &[Progress],
        forgotten: &[u64],
    ) -> Option<(Option<u64>, bool)> {
        let members = Members::new((0..3).map(NodeId).collect(), 2, 2).unwrap();
        let forgotten = forgotten.iter().copied().map(NodeId).collect();
        let term =
            Term { number: 2, leader: NodeId(0), members, former: None, forgotten, learner: None };
        let mut election = Election::new(term, false);
        for (node, report) in (1..).map(NodeId).zip(others) {
            let request = election.next_request(node).unwrap();
            assert!(election.on_promise(node, request, *report));
        }
        election.choose(own).map(|it| (it.source.map(|node| node.0), it.is_lossy))
    }

    #[test]
    fn a_replica_in_the_middle_of_a_copy_counts_with_its_bound() {
        let own = progress(Some(5), Some(5));
        assert_eq!(choice(own, &[progress(None, Some(3))], &[]), Some((Some(0), false)));
        assert_eq!(choice(own, &[progress(None, Some(6))], &[]), None);
    }

    #[test]
    fn a_replica_that_may_have_lost_entries_does_not_count_but_can_supply_the_log() {
        let (own, crashed) = (progress(Some(5), Some(5)), progress(Some(7), None));
        assert_eq!(choice(own, &[crashed], &[]), None);
        assert_eq!(choice(own, &[crashed, own], &[]), Some((Some(1), false)));
    }

    #[test]
    fn a_fallback_is_chosen_only_after_a_loss_and_if_no_log_is_as_advanced() {
        let (log, fallback) =
            (progress(Some(5), Some(5)), |at| progress(Some(at), None).as_fallback());
        assert_eq!(choice(log, &[fallback(7), log], &[]), Some((Some(0), false)));
        assert_eq!(choice(log, &[fallback(7)], &[]), None);
        assert_eq!(choice(log, &[fallback(7), fallback(6)], &[]), Some((Some(1), true)));
        assert_eq!(choice(fallback(5), &[log, fallback(5)], &[]), Some((Some(1), true)));
        assert_eq!(choice(fallback(5), &[fallback(5); 2], &[]), Some((Some(0), true)));
    }

    #[test]
    fn a_stopped_member_need_not_promise_but_a_loss_waits_for_its_log() {
        let members = |last| Members::new([0, last].map(NodeId).into(), 2, 1);
        let term = Term {
            number: 2,
            leader: NodeId(0),
            members: members(2).unwrap(),
            former: members(1),
            forgotten: Vec::new(),
            learner: None,
        };
        let mut election = Election::new(term, false);
        let request = election.next_request(NodeId(2)).unwrap();
        election.on_promise(NodeId(2), request, Progress::LOST);
        let complete = progress(Some(5), Some(5));
        assert_eq!(election.choose(complete), None);
        election.add_stopped([NodeId(1)].into_iter());
        assert!(election.choose(complete).is_some_and(|it| !it.is_lossy));
        assert_eq!(election.choose(progress(Some(5), None)), None);
    }

    #[test]
    fn a_loss_is_not_declared_before_a_new_member_has_reported() {
        let members = |last| Members::new([0, 1, last].map(NodeId).into(), 2, 2);
        let (leader, former, members) = (NodeId(0), members(2), members(3).unwrap());
        let mut election = Election::new(
            Term { number: 2, leader, members, former, forgotten: Vec::new(), learner: None },
            false,
        );
        let reports = [(None, Some(5)), (Some(2), Some(2)), (Some(5), Some(5))];
        for (node, (data, bound)) in (1..).map(NodeId).zip(reports) {
            assert_eq!(election.choose(Progress::LOST), None);
            let request = election.next_request(node).unwrap();
            election.on_promise(node, request, progress(data, bound));
        }
        let choice = Choice { source: Some(NodeId(3)), is_lossy: false, is_fallback: false };
        assert_eq!(election.choose(Progress::LOST), Some(choice));
    }

    #[test]
    fn after_too_many_losses_the_group_continues_only_once_nobody_is_left_to_wait_for() {
        let (own, crashed) = (progress(Some(5), Some(5)), progress(Some(7), None));
        assert_eq!(choice(own, &[crashed, Progress::LOST], &[]), Some((Some(1), true)));
        assert_eq!(choice(own, &[crashed], &[2]), Some((Some(1), true)));
        assert_eq!(choice(Progress::LOST, &[Progress::LOST; 2], &[]), Some((None, true)));
    }
}
