//! The log of one group, with the positions and bounds of `crates/replication`.
//!
//! An election is one step, in which some voters promise and report, and the leader takes the best of
//! their logs. A copy is one step too. Only promises stop an earlier leader.

use super::state::{Group, Keys, Log, Position, Progress, Role, State};
use super::{Groups, Rule};
use crate::require;
use crate::set::Set;

impl Groups {
    /// The number of entries that the leader knows to be committed.
    pub(super) fn committed(&self, log: &Log) -> usize {
        log.acknowledged.iter().take_while(|it| it.count() >= self.quorums.write).count()
    }

    /// The keys as of the last committed entry, if the leader serves.
    pub(super) fn served(&self, log: &Log) -> Option<Keys> {
        require(log.is_settled)?;
        Some(log.entries[self.committed(log).checked_sub(1)?])
    }

    /// Whether these voters would promise the group's term, and are enough.
    pub(super) fn can_fence(&self, state: &State, group: &Group, voters: Set) -> bool {
        let silent = group.fenced().filter(|node| !voters.has(node)).count();
        let accepts = |node: usize| {
            state.nodes[node].pieces[group.arcs.first()].accepts(group.arcs, group.term)
        };
        group.voters().includes(voters)
            && silent < self.quorums.write
            && (silent < self.quorums.read || group.former.is_none())
            && voters.iter().all(|node| node == group.leader() || accepts(node))
    }

    /// A leader adopts the voters' best log, if that reaches N - W + 1 bounds or all have reported.
    pub(super) fn elect(
        &self,
        state: &mut State,
        roster: usize,
        arc: usize,
        voters: Set,
    ) -> Option<()> {
        let group = state.rosters[roster].0[arc];
        self.hear(state, group.leader(), roster)?;
        let own = state.nodes[group.leader()].pieces[arc];
        require(own.role == Role::Candidate && own.promise == group.term)?;

        let report = |node: usize| state.nodes[node].pieces[arc].progress;
        let source = voters.iter().max_by_key(|node| report(*node).data)?;
        let end = report(source).data.unwrap_or_default();
        let is_reached = |node| voters.has(node) && report(node).bound.is_some_and(|it| it <= end);
        let unknown = group.fenced().filter(|node| !is_reached(node));
        require(unknown.count() < self.quorums.write || voters == group.voters())?;

        for node in voters.iter() {
            state.nodes[node].update(group.arcs, |it| it.promise(group.term, Role::Follower));
        }
        state.lead(&group, end.index + 1, state.nodes[source].keys);
        Some(())
    }

    /// A leader, which may be deposed, executes a write on its shards.
    pub(super) fn write(&self, state: &mut State, log: usize, arc: usize) -> Option<()> {
        let Log { arcs, leader, .. } = state.logs[log];
        let node = &mut state.nodes[leader?];
        require(arcs.has(arc) || !self.has(Rule::ServeOwnArcs))?;
        require(node.pieces[arc].resumes_at == 0 || !self.has(Rule::MergeStopsService))?;
        node.keys[arc] = node.keys[arc].with(state.left.writes.into());
        let keys = node.keys;
        state.left.writes -= 1;
        state.append(log, keys);
        Some(())
    }

    /// Whether a node would advance to an entry. Without data or a bound, it needs the leader's last.
    pub(super) fn can_follow(&self, state: &State, node: usize, log: &Log, entry: u8) -> bool {
        let piece = state.nodes[node].pieces[log.arcs.first()];
        let Progress { data, bound } = piece.progress;
        let named = if self.has(Rule::NameTheGroup) { log.arcs } else { piece.arcs };
        let is_retired = piece.arcs != log.arcs && piece.promise > log.first.term;
        log.members.has(node)
            && (piece.accepts(named, log.first.term)
                || is_retired && !self.has(Rule::RetireSources))
            && data < Some(log.at(entry))
            && (data.and(bound).is_some() || log.leader.is_some() && entry + 1 == log.length)
    }

    /// Ends the leads whose replicas have moved on. The others reply as early as their logs allow.
    pub(super) fn reply(&self, state: &mut State) {
        for log in &mut state.logs {
            let Some(leader) = log.leader else { continue };
            let piece = state.nodes[leader].pieces[log.arcs.first()];
            if piece.role != Role::Leader || piece.promise != log.first.term {
                (log.leader, log.is_settled, log.acknowledged) = Default::default();
            } else if let Some(keys) = self.served(log) {
                log.arcs.iter().for_each(|arc| state.revealed[arc].0 |= keys[arc].0);
            }
        }
    }

    /// A former member hears of a settled term without it, and drops the keys.
    pub(super) fn discard(
        &self,
        state: &mut State,
        node: usize,
        roster: usize,
        arc: usize,
    ) -> Option<()> {
        let group = state.rosters[roster].0[arc];
        self.hear(state, node, roster)?;
        let node = &mut state.nodes[node];
        require(group.former.is_none() && node.pieces[arc].accepts(group.arcs, group.term))?;
        let dropped = if self.has(Rule::DropOwnArcs) { group.arcs } else { self.arcs() };
        dropped.iter().for_each(|arc| node.keys[arc] = Set(0));
        let bound = node.pieces[arc].progress.bound.or(Some(Position::default()));
        node.update(group.arcs, |it| it.progress = Progress { data: None, bound });
        Some(())
    }
}

impl State {
    /// Begins the group's term with `keys` at `index`, and returns the place of its log.
    pub(super) fn lead(&mut self, group: &Group, index: u8, keys: Keys) -> usize {
        let Group { arcs, members, term, former, .. } = *group;
        let (leader, is_settled) = (Some(group.leader()), former.is_none());
        let (first, log) = (Position { term, index }, self.logs.len());
        self.logs.push(Log { arcs, members, leader, is_settled, first, ..Log::default() });
        self.nodes[group.leader()].update(arcs, |it| it.role = Role::Leader);
        self.append(log, keys);
        log
    }

    fn append(&mut self, log: usize, keys: Keys) {
        let Log { arcs, leader, length, .. } = self.logs[log];
        arcs.iter().for_each(|arc| self.logs[log].entries[usize::from(length)][arc] = keys[arc]);
        self.logs[log].length += 1;
        self.follow(leader.expect("only a leader appends"), log, length);
    }

    /// A member advances to an entry, by the log or by a copy, and acknowledges it.
    pub(super) fn follow(&mut self, node: usize, log: usize, entry: u8) {
        let (log, own) = (&mut self.logs[log], &mut self.nodes[node]);
        let (data, entry) = (Some(log.at(entry)), usize::from(entry));
        log.arcs.iter().for_each(|arc| own.keys[arc] = log.entries[entry][arc]);
        own.update(own.pieces[log.arcs.first()].arcs, |it| {
            it.promise(log.first.term, Role::Follower);
            it.progress = Progress { data, bound: it.progress.bound.max(data) };
        });
        if log.leader.is_some() {
            log.acknowledged[..=entry].iter_mut().for_each(|it| *it = it.with(node));
        }
    }
}
