//! The steps of the protocol, and the faults that can come between them.

use std::cmp::Ordering;

use crate::state::{NODES, Nodes, Progress, Read, Replica, Role, State, Term, TermLog};
use crate::streams::{CORES, Log, Position, reaches};
use crate::{ReplicatedLog, Rule, require};

/// One atomic step. Terms and nodes are numbered from 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "the fields are described with their variants")]
pub enum Action {
    /// The leader executes a write on one core.
    Write { term: u8, core: u8 },
    /// The leader executes a transaction that reads on the first core and writes on the second.
    Transact { term: u8 },
    /// A replica applies a term's log up to a position, and acknowledges it.
    Append { term: u8, node: u8, position: Position },
    /// A replica of an earlier term drops data, because its log differs or is too far behind.
    Drop { term: u8, node: u8 },
    /// The leader names the position that an incomplete replica must reach.
    BeginCatchUp { term: u8, node: u8 },
    /// The roster begins a term, in which a new node may replace a member.
    Elect { leader: u8, replaced: Option<u8> },
    /// A replica promises a term, and reports its log.
    Fence { term: u8, node: u8 },
    /// A new leader adopts the logs that it has collected.
    Adopt { term: u8 },
    /// The roster records that the current members have taken over.
    Settle,
    /// A client begins a read, at the leader or without it.
    BeginRead { term: u8, is_at_leader: bool },
    /// A replica confirms the read's term and, without the leader, its result.
    Confirm { node: u8 },
    /// The client gets the result.
    EndRead,
    /// A node restarts. Data that was not synced counts as lost.
    Restart { node: u8, keeps_data: bool },
}

/// Uses up one event of a kind.
fn spend(left: &mut u8) -> Option<()> {
    left.checked_sub(1).map(|rest| *left = rest)
}

impl ReplicatedLog {
    /// Lists the actions that may be possible. [`Self::apply`] decides.
    pub(crate) fn list_actions(&self, state: &State, actions: &mut Vec<Action>) {
        use Action::*;
        for (term, Term { members, former, log, .. }) in (0..=state.current).zip(state.terms) {
            actions.extend((0..CORES as u8).map(|core| Write { term, core }));
            actions.extend([Transact { term }, Adopt { term }]);
            actions.extend([true, false].map(|is_at_leader| BeginRead { term, is_at_leader }));
            let is_asked =
                |node: &u8| members.contains(*node) || former.is_some_and(|it| it.contains(*node));
            actions.extend((0..NODES as u8).filter(is_asked).map(|node| Fence { term, node }));
            for node in members.iter() {
                actions.extend([Drop { term, node }, BeginCatchUp { term, node }]);
                let [first, second] = log.end();
                let positions = (0..=first).flat_map(|at| (0..=second).map(move |it| [at, it]));
                actions.extend(positions.map(|position| Append { term, node, position }));
            }
        }
        let members = state.terms[usize::from(state.current)].members;
        for node in 0..=self.quorums.replicas as u8 {
            actions.push(Elect { leader: node, replaced: None });
            actions.extend(members.iter().map(|it| Elect { leader: node, replaced: Some(it) }));
            actions.extend([true, false].map(|keeps_data| Restart { node, keeps_data }));
            actions.push(Confirm { node });
        }
        actions.extend([Settle, EndRead]);
    }

    /// Takes a step. `None` if it is impossible in this state.
    pub(crate) fn apply(&self, state: &mut State, action: Action) -> Option<()> {
        match action {
            Action::Write { term, core } => self.execute(state, term, Some(core)),
            Action::Transact { term } => self.execute(state, term, None),
            Action::Append { term, node, position } => self.append(state, term, node, position),
            Action::Drop { term, node } => drop_data(state, term, node),
            Action::BeginCatchUp { term, node } => begin_catch_up(state, term, node),
            Action::Elect { leader, replaced } => self.elect(state, leader, replaced),
            Action::Fence { term, node } => self.fence(state, term, node),
            Action::Adopt { term } => self.adopt(state, term),
            Action::Settle => self.settle(state),
            Action::BeginRead { term, is_at_leader } => self.begin_read(state, term, is_at_leader),
            Action::Confirm { node } => self.confirm(state, node),
            Action::EndRead => self.end_read(state),
            Action::Restart { node, keeps_data } => self.restart(state, node, keeps_data),
        }
    }

    fn may_serve(&self, term: &Term) -> bool {
        term.former.is_none() || !self.has(Rule::SettleBeforeServing)
    }

    fn counts(&self, replica: &Replica) -> bool {
        replica.progress == Progress::Complete || !self.has(Rule::IncompleteReplicasDoNotCount)
    }

    /// Executes a write on `core`, or a transaction.
    fn execute(&self, state: &mut State, number: u8, core: Option<u8>) -> Option<()> {
        let term = *state.term(number);
        require(matches!(term.role, Role::Leading { .. }) && self.may_serve(&term))?;
        spend(&mut state.left.writes)?;
        let (id, mut log) = (self.bounds.writes - state.left.writes, term.log);
        if core.is_none() {
            state.observer.record_transaction(id, log.0[0]);
            if self.has(Rule::ReadCoresAreLogged) {
                log.0[0].push(id);
            }
        }
        log.0[usize::from(core.unwrap_or(1))].push(id);
        state.term(number).log = log;
        state.replica(term.leader).data.log = log;
        self.acknowledge(state, number, term.leader, log.end());
        Some(())
    }

    fn append(&self, state: &mut State, number: u8, node: u8, position: Position) -> Option<()> {
        let (term, replica) = (*state.term(number), *state.replica(node));
        let (start, log) = (term.start?, term.log.up_to(position));
        require(number >= replica.promised || !self.has(Rule::RefuseOlderTerms))?;
        require(number >= replica.data.term && replica.data.log.is_prefix_of(log))?;
        require(reaches(position, start) || !self.has(Rule::EnterTermComplete))?;
        require(term.log.is_whole_at(position) || !self.has(Rule::WholeTransactions))?;
        require(match replica.progress {
            Progress::Complete => true,
            _ if !self.has(Rule::CatchUpIsFresh) => true,
            Progress::Incomplete => false,
            Progress::CatchingUp { term, target } => term == number && reaches(position, target),
        })?;
        promise(state, node, number);
        let replica = state.replica(node);
        (replica.data, replica.progress) = (TermLog { term: number, log }, Progress::Complete);
        self.acknowledge(state, number, node, position);
        Some(())
    }

    /// Passes an acknowledgement to the leader, if there still is one.
    fn acknowledge(&self, state: &mut State, number: u8, node: u8, position: Position) {
        if let Role::Leading { acknowledged } = &mut state.term(number).role {
            acknowledged[usize::from(node)] = Some(position);
            self.reply_to_writes(state, number);
        }
    }

    fn reply_to_writes(&self, state: &mut State, number: u8) {
        let term = *state.term(number);
        if let Some(position) = self.committed(&term).filter(|_| self.may_serve(&term)) {
            state.observer.reveal(term.log.up_to(position), number);
        }
    }

    /// The position up to which W replicas have each stream; `None` while fewer are in the term.
    fn committed(&self, term: &Term) -> Option<Position> {
        let Role::Leading { acknowledged } = term.role else { return None };
        let quorum = self.quorums.write as usize - usize::from(!self.has(Rule::CommitAtQuorum));
        let of_core = |core: usize| {
            let mut lengths = acknowledged.map(|position| Some(position?[core]));
            lengths.sort_unstable();
            lengths[NODES - quorum]
        };
        let adopted = term.start.filter(|_| !self.has(Rule::CommitAdoptedEntries));
        of_core(0).zip(of_core(1)).map(Position::from).or(adopted)
    }

    fn elect(&self, state: &mut State, leader: u8, replaced: Option<u8>) -> Option<()> {
        spend(&mut state.left.terms)?;
        let Term { mut members, mut former, .. } = *state.term(state.current);
        if let Some(replaced) = replaced {
            spend(&mut state.left.replacements)?;
            require(former.replace(members).is_none())?;
            members = members.without(replaced).with(self.quorums.replicas as u8);
        }
        require(members.contains(leader))?;
        let (promised, complete, best) = Default::default();
        let role = Role::Fencing { promised, complete, best };
        state.current += 1;
        *state.term(state.current) = Term { leader, members, former, role, ..Term::default() };
        Some(())
    }

    fn fence(&self, state: &mut State, number: u8, node: u8) -> Option<()> {
        let (term, replica) = (*state.term(number), *state.replica(node));
        let fenced = term.former.filter(|_| self.has(Rule::FenceFormerMembers));
        require(number >= replica.promised && fenced.unwrap_or(term.members).contains(node))?;
        promise(state, node, number);
        // The request can arrive after its sender has stopped collecting.
        if let Role::Fencing { promised, complete, best } = &mut state.term(number).role {
            *promised = promised.with(node);
            if self.counts(&replica) {
                (*complete, *best) = (complete.with(node), self.better(*best, replica.data));
            }
        }
        Some(())
    }

    fn better(&self, one: TermLog, other: TermLog) -> TermLog {
        let length = |it: &TermLog| it.log.end().iter().sum::<u8>();
        let longer = std::cmp::max_by_key(other, one, length);
        match one.term.cmp(&other.term) {
            Ordering::Equal if self.has(Rule::MergeStreams) => {
                TermLog { log: one.log.merged(other.log), ..one }
            }
            Ordering::Greater if self.has(Rule::HighestTermWins) => one,
            Ordering::Less if self.has(Rule::HighestTermWins) => other,
            _ => longer,
        }
    }

    fn adopt(&self, state: &mut State, number: u8) -> Option<()> {
        let term = *state.term(number);
        let Role::Fencing { promised, complete, best } = term.role else { return None };
        let beyond = |quorum: u32| self.quorums.replicas - quorum + 1;
        require(
            complete.count() + u32::from(!self.has(Rule::FenceQuorum))
                >= beyond(self.quorums.write),
        )?;
        let has_readers = term.former.is_some() && self.has(Rule::FenceFormerReaders);
        require(!has_readers || promised.count() >= beyond(self.quorums.read))?;
        require(number >= state.replica(term.leader).promised)?;
        promise(state, term.leader, number);
        let leader = state.replica(term.leader);
        (leader.data, leader.progress) = (TermLog { term: number, ..best }, Progress::Complete);
        let (role, log) = (Role::Leading { acknowledged: [None; NODES] }, best.log);
        *state.term(number) = Term { role, start: Some(log.end()), log, ..term };
        self.acknowledge(state, number, term.leader, log.end());
        Some(())
    }

    fn settle(&self, state: &mut State) -> Option<()> {
        let number = state.current;
        self.committed(state.term(number))?;
        state.term(number).former.take()?;
        self.reply_to_writes(state, number);
        Some(())
    }

    fn begin_read(&self, state: &mut State, number: u8, is_at_leader: bool) -> Option<()> {
        let term = *state.term(number);
        require(state.read.is_none() && self.may_serve(&term))?;
        require(!is_at_leader || matches!(term.role, Role::Leading { .. }))?;
        spend(&mut state.left.reads)?;
        let (result, expected) = (is_at_leader.then_some(term.log), state.observer.revealed);
        let confirmed =
            if is_at_leader { Nodes::default().with(term.leader) } else { Nodes::default() };
        state.read = Some(Read { term: number, is_at_leader, result, confirmed, expected });
        Some(())
    }

    fn confirm(&self, state: &mut State, node: u8) -> Option<()> {
        let (mut read, replica) = (state.read?, *state.replica(node));
        require(state.term(read.term).members.contains(node))?;
        let checks_promise = read.is_at_leader || self.has(Rule::ReplicaReadsCheckPromise);
        require(replica.promised <= read.term || !checks_promise)?;
        if !read.is_at_leader {
            require(self.counts(&replica) && replica.data.term == read.term)?;
            require(*read.result.get_or_insert(replica.data.log) == replica.data.log)?;
        }
        state.read = Some(Read { confirmed: read.confirmed.with(node), ..read });
        Some(())
    }

    fn end_read(&self, state: &mut State) -> Option<()> {
        let read = state.read.take()?;
        let (result, confirmed): (Log, u32) = (read.result?, read.confirmed.count());
        let quorums = self.quorums;
        if read.is_at_leader {
            let committed = self.committed(state.term(read.term))?;
            require(reaches(committed, result.end()) || !self.has(Rule::ReadsAwaitCommit))?;
            require(confirmed >= quorums.read || !self.has(Rule::ConfirmReads))?;
        } else {
            require(confirmed >= quorums.write || !self.has(Rule::ReplicaReadsNeedWriteQuorum))?;
            require(confirmed >= quorums.read)?;
        }
        state.observer.has_stale_read |= !read.expected.is_prefix_of(result);
        state.observer.reveal(result, read.term);
        Some(())
    }

    fn restart(&self, state: &mut State, node: u8, keeps_data: bool) -> Option<()> {
        spend(&mut state.left.restarts)?;
        // A leader never continues its term: it may have sent entries that it had not stored.
        step_down(state, node, u8::MAX);
        if !keeps_data {
            let promised = if self.has(Rule::RestartLearnsTerm) { state.current } else { 0 };
            *state.replica(node) = Replica { promised, ..Replica::default() };
        }
        Some(())
    }
}

fn drop_data(state: &mut State, number: u8, node: u8) -> Option<()> {
    let (term, replica) = (*state.term(number), *state.replica(node));
    require(term.start.is_some() && number >= replica.promised && number > replica.data.term)?;
    promise(state, node, number);
    *state.replica(node) = Replica { promised: number, ..Replica::default() };
    Some(())
}

fn begin_catch_up(state: &mut State, number: u8, node: u8) -> Option<()> {
    let (term, replica) = (*state.term(number), *state.replica(node));
    require(matches!(term.role, Role::Leading { .. }) && replica.progress != Progress::Complete)?;
    require(number >= replica.promised)?;
    promise(state, node, number);
    state.replica(node).progress = Progress::CatchingUp { term: number, target: term.log.end() };
    Some(())
}

/// Lets a node hear of a term.
fn promise(state: &mut State, node: u8, number: u8) {
    let replica = state.replica(node);
    replica.promised = replica.promised.max(number);
    step_down(state, node, number);
}

/// Ends a node's leadership of the terms below `number`.
fn step_down(state: &mut State, node: u8, number: u8) {
    let led = state.terms.iter_mut().take(number.into()).filter(|term| term.leader == node);
    led.for_each(|term| term.role = Role::Gone);
}
