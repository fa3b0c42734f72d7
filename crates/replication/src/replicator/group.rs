//! Runs a node's replica of one group: passes it the roster's terms and the messages of other nodes, and
//! stores its changes.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;

use super::lease::GrantedLease;
use super::storage::applier::{Applier, Condition};
use super::storage::ledger::Ledger;
use super::transport::post::{Post, Topic};
use super::transport::streams::Delivery;
use crate::checkpoint::ADOPTED;
use crate::cores::Cores;
use crate::host::Host;
use crate::protocol::{Event, Limits, Message, Progress, Replica, Start};
use crate::shared::GroupKey;
use crate::succession::{Grouping, Succession};
use lag::Lag;
use ringlane_cluster::manager_notice::ManagerNotice;
use ringlane_cluster_types::identity::Boot;
use ringlane_cluster_types::position::Position;
use ringlane_cluster_types::term::{NodeId, Term};
use ringlane_config::{ClusterConfig, Config};
use ringlane_metrics::faults::Fault;
use ringlane_ring::Arcs;
use ringlane_types::time::Instant;
use ringlane_types::wire::{CodecError, Reader, Writer};
use surroundings::Surroundings;

mod backlog;
mod inquiry;
pub(crate) mod lag;
mod leading;
mod learning;
mod overrun;
mod recent_changes;
mod service;
pub(crate) mod surroundings;

use backlog::RecentWrites;
pub(crate) use backlog::divide_backlog;
use inquiry::Inquiry;
use leading::LeaderState;
pub(crate) use learning::SpareMemory;
use overrun::Overrun;
pub(crate) use overrun::feed_overrun;
pub(crate) use service::{Service, grace_of};

/// The pause before a replica whose store has failed tries again. It doubles up to the maximum.
const RETRY_MIN: Duration = Duration::from_millis(250);
const RETRY_MAX: Duration = Duration::from_secs(16);
/// A leader repeats a release with each heartbeat, unless it needs the node again.
const RELEASE_LIFETIME: Duration = Duration::from_millis(600);
/// Sessions are numbered from the time of the start, so that they follow those of earlier replicas.
const SESSIONS_PER_MILLISECOND: u64 = 1 << 16;

/// The parts of the replicator that all groups share.
pub(crate) struct GroupContext<'g, 'c> {
    pub(crate) me: NodeId,
    pub(crate) grouping: Grouping,
    pub(crate) post: &'g mut Post,
    pub(crate) ledger: &'g mut Ledger,
    pub(crate) cores: &'g mut Cores<'c>,
    pub(crate) host: &'g dyn Host,
    /// The settings as they are in this turn.
    pub(crate) settings: &'g Config,
    pub(crate) now: Instant,
    pub(crate) uptime: Duration,
}

impl<'g> GroupContext<'g, '_> {
    pub(crate) fn config(&self) -> &'g ClusterConfig {
        self.settings.cluster.as_ref().expect("it replicates")
    }
}

/// Whether a node has what it should have of a group, the worst case first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Settlement {
    LacksKeys,
    Pending,
    Settled,
}

/// What the node should do if its replica leads, the most urgent last.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Goal {
    #[default]
    Serve,
    /// Stop once the requests in progress have their replies.
    HandOver,
    /// Stop, because too few members take part to confirm any reply.
    Suspend,
    /// Stop at once: there is another leader.
    StepDown,
}

/// One group on one node, which need not be a member.
pub(crate) struct Group {
    /// `None` until the roster has admitted this process, and while the roster has no such group.
    replica: Option<Replica>,
    /// The promise of the replicas that this boot has had for these keys.
    promised: Option<u64>,
    /// This node has proposed to merge the keys in this term, and executes in no lower one.
    least_term: u64,
    /// The replica has to end: the roster has regrouped its keys, the node has given that roster up, or the
    /// node stops.
    is_outdated: bool,
    /// The replica has yet to learn of the latest roster.
    has_new_roster: bool,
    pub(crate) succession: Succession,
    pub(crate) around: Surroundings,
    /// The heartbeats since any leader was known to serve the group.
    pub(crate) unserved_for: u32,
    /// The time of its log at the last heartbeat, and the heartbeats for which only that of other groups has passed.
    pub(crate) last_time: Instant,
    pub(crate) left_behind_for: u32,
    /// What was last published of its keys.
    pub(crate) was_readable: bool,
    pub(crate) last_condition: Condition,
    /// As of the last review.
    pub(crate) settlement: Settlement,
    leader_state: LeaderState,
    inquiry: Inquiry,
    /// Exists while the cores execute the group's requests.
    pub(crate) service: Option<Box<Service>>,
    /// The epoch in which the leader has last allowed this node to exit, and the uptime at which that expires.
    released: Option<(u64, Duration)>,
    lag: Lag,
    overrun: Option<Overrun>,
    recent_writes: RecentWrites,
    lease: GrantedLease,
    /// The messages that wait for the end of a lease or of this leader, so that other groups need not.
    parked: VecDeque<(NodeId, Vec<u8>)>,
    parked_bytes: usize,
    retry_at: Option<Instant>,
    retry_pause: Duration,
    spare_memory: SpareMemory,
    /// The progress that has become durable, until the replica may acknowledge it.
    durable: Option<Progress>,
}

impl Group {
    pub(crate) fn new(store: Applier, succession: &Succession, lease: GrantedLease) -> Self {
        Self {
            replica: None,
            promised: None,
            recent_writes: RecentWrites::default(),
            least_term: 0,
            is_outdated: false,
            has_new_roster: true,
            succession: succession.for_arcs(store.keys().arcs.clone()),
            around: Surroundings::new(store),
            unserved_for: 0,
            last_time: Instant::default(),
            left_behind_for: 0,
            was_readable: false,
            settlement: Settlement::Pending,
            last_condition: Condition::default(),
            leader_state: LeaderState::default(),
            inquiry: Inquiry::default(),
            service: None,
            released: None,
            lag: Lag::default(),
            overrun: None,
            lease,
            parked: VecDeque::new(),
            parked_bytes: 0,
            retry_at: None,
            retry_pause: RETRY_MIN,
            spare_memory: SpareMemory::Enough,
            durable: None,
        }
    }

    /// The group that takes its `arcs` from `sources` that have ended, with their promises and leases.
    pub(crate) fn succeeding(arcs: Arcs, sources: &[&Self], uptime: Duration) -> Self {
        assert!(
            sources.iter().all(|source| source.replica.is_none()),
            "EndBeforeRegrouping: the sources have no replicas"
        );
        let store = Applier::succeeding(arcs, &Vec::from_iter(sources.iter().map(|it| it.store())));
        let lease = sources.iter().fold(sources[0].lease, |all, it| all.and(it.lease, uptime));
        let promised = sources.iter().try_fold(0, |all, it| Some(it.promised?.max(all)));
        let least_term = sources.iter().map(|it| it.least_term).fold(0, u64::max);
        let inquiry =
            if let [source] = sources { source.inquiry.split() } else { Inquiry::default() };
        Self { promised, least_term, inquiry, ..Self::new(store, &sources[0].succession, lease) }
    }

    /// Checks the rules that hold between two turns.
    pub(super) fn check_invariants(&self, ledger: &Ledger) {
        assert_eq!(
            self.is_executing(),
            self.service.is_some(),
            "PhasesInOrder: the cores execute only under a service"
        );

        let Some(replica) = &self.replica else {
            assert!(!self.is_executing(), "OnlyLeadersAppend: a leader has a replica");
            assert!(
                self.parked.is_empty() && self.durable.is_none(),
                "EndBeforeRegrouping: nothing waits for an ended replica"
            );
            return;
        };
        replica.check_invariants();
        assert!(
            self.promised <= Some(replica.promised()),
            "PromisesGrow: a replica keeps the promise of its predecessor"
        );
        let applied = ledger.group(self.key()).progress.data;
        assert!(
            applied.is_none_or(|end| end.term <= replica.promised()),
            "TermsGrow: no applied entry is of a term beyond the promise"
        );
    }

    pub(crate) fn key(&self) -> GroupKey {
        self.store().key()
    }

    pub(crate) fn arcs(&self) -> &Arcs {
        &self.store().keys().arcs
    }

    pub(crate) fn store(&self) -> &Applier {
        &self.around.store
    }

    pub(crate) fn replica(&self) -> Option<&Replica> {
        self.replica.as_ref()
    }

    /// The replica, if it knows the latest roster and goes on under that.
    pub(crate) fn current_replica(&self) -> Option<&Replica> {
        self.replica().filter(|_| !self.is_outdated && !self.has_new_roster)
    }

    /// Has the replica end, as soon as its changes are stored.
    pub(crate) fn outdate(&mut self) {
        self.is_outdated = self.replica.is_some();
    }

    pub(crate) fn is_outdated(&self) -> bool {
        self.is_outdated
    }

    /// Whether nothing changes the group's keys, or is on its way to the disk.
    pub(crate) fn has_ended(&self) -> bool {
        self.replica.is_none() && self.store().is_idle()
    }

    /// Whether the group may have something to do before its next message, report or heartbeat.
    pub(crate) fn has_work(&self) -> bool {
        self.has_new_roster
            || self.is_outdated
            || !self.parked.is_empty()
            || self.lease.is_contested()
            || self.settlement == Settlement::Settled && self.store().condition().is_copying
            || self.leader_state.has_work()
            || self.is_overrun()
            || self.succession.next_deadline().is_some()
            || self.around.has_work()
            || self.service.as_deref().is_some_and(Service::has_work)
    }

    /// Ends an outdated replica, if that is possible now. True if it has.
    pub(crate) fn end_if_outdated(&mut self, cores: &mut Cores<'_>) -> bool {
        let ends = self.is_outdated && !self.is_executing() && self.store().is_idle();
        if let Some(replica) = self.replica.take_if(|_| ends) {
            assert!(
                self.service.is_none(),
                "StopBeforeSteppingDown: a replica outlasts its service"
            );
            assert!(
                self.promised <= Some(replica.promised()),
                "PromisesGrow: a replica keeps the promise of its predecessor"
            );
            self.promised = Some(replica.promised());
            self.has_new_roster = true;
            self.is_outdated = false;
            self.leader_state = LeaderState::default();
            self.parked = VecDeque::new();
            self.parked_bytes = 0;
            self.durable = None;
            self.around.copies.retain(|_, _| false, cores);
        }
        ends
    }

    /// Begins a boot, which knows no promise of its predecessors, and so has to expect this `lease`.
    pub(crate) fn begin_boot(&mut self, lease: GrantedLease) {
        assert!(self.replica.is_none(), "RestartLearnsTerm: no replica outlasts its boot");
        self.promised = None;
        self.lease = lease;
        self.inquiry = Inquiry::default();
    }

    pub(crate) fn on_notice(&mut self, notice: &ManagerNotice) {
        self.succession.on_notice(notice);
        self.has_new_roster |=
            matches!(notice, ManagerNotice::ViewChanged(_) | ManagerNotice::Stopped { .. });
        if matches!(notice, ManagerNotice::Restarted { .. }) || self.succession.is_regrouped() {
            self.outdate();
        }
    }

    /// Handles a new link to this `boot` of a node, or with `None` the loss of the link.
    pub(crate) fn on_link(
        &mut self,
        node: NodeId,
        boot: Option<Boot>,
        post: &mut Post,
        cores: &mut Cores<'_>,
    ) {
        self.succession.on_link(node, boot);
        self.begin_again_with(node, post, cores);
    }

    fn begin_again_with(&mut self, node: NodeId, post: &mut Post, cores: &mut Cores<'_>) {
        self.parked.retain(|(from, _)| *from != node);
        if let Some(replica) = self.replica.as_mut().filter(|_| !self.is_outdated) {
            replica.on_link(node, &mut self.around.with(post, cores));
        }
    }

    /// How long the replica must get no message and no term.
    pub(crate) fn lease_wait(&mut self, uptime: Duration) -> Option<Duration> {
        self.lease.wait(uptime)
    }

    /// Passes the roster's term to the replica, unless the cores have to stop or a lease has to end first.
    /// True if it has.
    pub(crate) fn take_roster(&mut self, cx: &mut GroupContext<'_, '_>) -> bool {
        if !self.has_new_roster || self.is_outdated || self.succession.is_regrouped() {
            return false;
        }
        if self.replica.is_none() {
            self.replica = Some(self.start_replica(cx));
        }
        let key = self.key();
        let is_executing = self.is_executing();
        if let Some((replica, term)) = self.replica.as_mut().zip(self.succession.term()) {
            let must_wait = match is_executing {
                true => replica.is_deposed_by(term),
                false => {
                    term.number > replica.promised() && !self.lease.admits(term.leader, cx.uptime)
                }
            };
            if must_wait {
                return false;
            }
            let holders = self.succession.holders(&cx.ledger.group(key).holders);
            cx.ledger.set_holders(key, holders);
            assert!(
                !(is_executing && replica.is_deposed_by(term)),
                "StopBeforeSteppingDown: a term deposes no leader that executes"
            );
            let effects = &mut self.around.with(cx.post, cx.cores);
            replica.on_term(term, effects);
            replica.on_stopped(self.succession.stopped(), effects);
            assert!(replica.promised() >= term.number, "PromisesGrow: the term is promised");
        }
        self.has_new_roster = false;
        true
    }

    fn start_replica(&self, cx: &mut GroupContext<'_, '_>) -> Replica {
        if cx.grouping == Grouping::ByRing {
            for node in cx.post.nodes() {
                cx.post.send(
                    node,
                    Topic::Started,
                    |out| out.put_u64(self.around.digest),
                    &Bytes::new(),
                );
            }
        }
        let progress = cx.ledger.group(self.key()).progress;
        let of_roster = self.succession.term().filter(|_| self.promised.is_none());
        let term = self.known_term(cx.ledger).max(of_roster.map_or(0, |term| term.number));
        let first_session = cx.now.as_millis() * SESSIONS_PER_MILLISECOND;
        let limits = cx.cores.shared.limits.replica;
        let backlog_bytes_max = (limits.backlog_bytes_max as f64 * self.share_of_keys()) as u64;
        Replica::new(
            Start { node: cx.me, term, progress, first_session },
            Limits { backlog_bytes_max, ..limits },
        )
        .with_replica_reads(cx.grouping == Grouping::ByRing)
    }

    /// The highest term that the ended replicas have promised or stored.
    pub(crate) fn known_term(&self, ledger: &Ledger) -> u64 {
        let progress = ledger.group(self.key()).progress;
        progress.keys().max(progress.bound).unwrap_or_default().term.max(self.promised.unwrap_or(0))
    }

    /// Whether the store takes no more changes for now.
    pub(crate) fn is_full(&self, cx: &GroupContext<'_, '_>) -> bool {
        self.store().is_full(cx.cores.shared.limits.queued_bytes_max) || cx.ledger.is_full()
    }

    /// Handles a message about this group.
    pub(crate) fn on_message(
        &mut self,
        from: NodeId,
        topic: Topic,
        body: &[u8],
        cx: &mut GroupContext<'_, '_>,
    ) -> Result<Delivery, CodecError> {
        match topic {
            _ if self.replica.is_none() || self.is_outdated => {}
            Topic::Started => self.begin_again_with(from, cx.post, cx.cores),
            Topic::Resigned => self.succession.request_leader(Reader::new(body).u64()?, cx.me),
            Topic::Released => {
                self.released = Some((Reader::new(body).u64()?, cx.uptime + RELEASE_LIFETIME))
            }
            Topic::Time => self.on_time(&mut Reader::new(body))?,
            Topic::Committed | Topic::Inquiry | Topic::Testimony => {
                self.on_inquiry(from, topic, &mut Reader::new(body), cx.post)?
            }
            _ if self.is_full(cx) => return Ok(Delivery::Waits),
            _ if self.parked_bytes as u64 > cx.cores.shared.limits.queued_bytes_max => {
                return Ok(Delivery::Waits);
            }
            _ => {
                let message = Message::read(body)?;
                if !self.parked.is_empty() || !self.offer(from, &message, cx) {
                    self.parked_bytes += body.len();
                    self.parked.push_back((from, body.to_vec()));
                }
            }
        }
        Ok(Delivery::Taken)
    }

    /// Passes on the messages that have waited. A new leader's comes first, so that its predecessor cannot
    /// renew the lease.
    pub(crate) fn take_parked(&mut self, cx: &mut GroupContext<'_, '_>) {
        while let Some((from, body)) = self.parked.pop_front() {
            if !self.offer(from, &Message::read(&body).expect("it has been decoded"), cx) {
                return self.parked.push_front((from, body));
            }
        }
        self.parked_bytes = 0;
    }

    /// Passes a message to the replica. False if it has to wait.
    fn offer(
        &mut self,
        from: NodeId,
        message: &Message<'_>,
        cx: &mut GroupContext<'_, '_>,
    ) -> bool {
        let is_executing = self.is_executing();
        let is_concerned =
            |replica: &&mut Replica| !self.is_outdated && message.term >= replica.promised();
        let Some(replica) = self.replica.as_mut().filter(is_concerned) else { return true };
        let is_later = message.term > replica.promised();
        if self.lease.wait(cx.uptime).is_some()
            || is_later && (is_executing || !self.lease.admits(from, cx.uptime))
        {
            return false;
        }
        self.lease.on_message(from, &message.body, cx.uptime);
        let promised = replica.promised();
        replica.on_message(from, message, &mut self.around.with(cx.post, cx.cores));
        assert!(
            !is_executing || replica.promised() == promised,
            "StopBeforeSteppingDown: a message deposes no leader that executes"
        );
        true
    }

    /// Reports to all nodes that this one serves the group, if only its reads, and executes no later entry before a time.
    /// An idle group would otherwise keep the shards of its followers from expiring any key.
    pub(crate) fn send_time(&mut self, me: NodeId, post: &mut Post) {
        let unchanged = || self.is_read_only(me).then(|| self.store().time());
        let Some(time) = self.service.as_deref().map(Service::time).or_else(unchanged) else {
            return;
        };
        let Some(end) = self.replica().and_then(|replica| replica.progress().data) else { return };
        let words = [end.term, end.index, time.as_millis()];
        post.nodes()
            .into_iter()
            .for_each(|node| post.offer_words(node, Topic::Time, self.around.digest, &words));
        self.announce_commit(true, post);
        self.around.store.pass_time(time);
    }

    /// Allows the members that have left the roster to exit, if this node leads and can do without them.
    pub(crate) fn release_departed(&self, post: &mut Post) {
        let Some(replica) = self.current_replica().filter(|it| it.is_serving()) else { return };
        let epoch = self.succession.roster().map_or(0, |roster| roster.epoch);
        for node in self.succession.dispensable(replica) {
            post.offer_words(node, Topic::Released, self.around.digest, &[epoch]);
        }
    }

    /// The latest epoch in which the group is known to do without this `node`, unless that may have changed since.
    pub(crate) fn released_epoch(&self, node: NodeId, uptime: Duration) -> Option<u64> {
        match self.succession.term()?.nodes().contains(&node) {
            true => self.released.filter(|(_, until)| uptime < *until).map(|(epoch, _)| epoch),
            false => self.succession.roster().map(|roster| roster.epoch),
        }
    }

    fn on_time(&mut self, body: &mut Reader<'_>) -> Result<(), CodecError> {
        let end = Position { term: body.u64()?, index: body.u64()? };
        let millis = body.u64()?;
        self.unserved_for = 0;
        if self.replica().is_some_and(|replica| replica.progress().data == Some(end)) {
            self.around.store.pass_time(Instant::from_millis(millis));
        }
        Ok(())
    }

    /// Whether `node` may get further entries for the keys that it has.
    pub(crate) fn is_followed_on(&self, node: NodeId) -> bool {
        !self.store().condition().is_empty
            && self
                .succession
                .term()
                .is_none_or(|it| it.members.nodes().contains(&node) || it.learner == Some(node))
    }

    /// Whether the shards of `node` have whole keys of the group, which have been current since its start.
    pub(crate) fn is_readable_on(&self, node: NodeId) -> bool {
        self.replica().is_some_and(|it| it.has_caught_up() && it.progress().data.is_some())
            && self.store().has_whole_keys()
            && self.succession.members().contains(&node)
    }

    /// Stores and acknowledges changes, and goes on with the copies at this `rate`, if any.
    pub(crate) fn store_changes(&mut self, rate: Option<u64>, cx: &mut GroupContext<'_, '_>) {
        if self.around.store.advance(cx.ledger, cx.cores.shared).is_err() {
            return self.on_store_failed(cx);
        }
        let durable = self.around.store.take_durable(cx.ledger);
        let Some(replica) = &mut self.replica else { return };
        self.durable = durable.or(self.durable);
        let durable = self.durable.take_if(|_| self.spare_memory == SpareMemory::Enough);
        self.around.copies.set_pace(cx.uptime, rate);
        self.around.is_stalled = false;
        let effects = &mut self.around.with(cx.post, cx.cores);
        durable.into_iter().for_each(|progress| replica.on_stored(progress, effects));
        replica.on_capacity(effects);
        self.around.copies.drop_unclaimed();
        self.around.copies.retain(|node, session| replica.is_copying_to(node, session), cx.cores);
    }

    fn on_store_failed(&mut self, cx: &mut GroupContext<'_, '_>) {
        self.durable = None;
        let bound = cx.ledger.group(self.key()).progress.bound;
        let replica = self.replica.as_mut().expect("only a replica adds records");
        replica.on_store_failed(bound, &mut self.around.with(cx.post, cx.cores));
    }

    /// Handles what the replica has reported. True if there was anything.
    pub(crate) fn take_events(&mut self, cx: &GroupContext<'_, '_>) -> bool {
        let has_any = !self.around.events.is_empty();
        for event in self.around.events.drain(..) {
            match event {
                Event::NeedsTerm { term, leader } => self.succession.request_leader(term, leader),
                Event::CanSettle { .. } => {}
                Event::DataLost { fallback: Some(ADOPTED) } => {
                    log::warn!(kind = "members";
                        "the cluster starts from a snapshot that it has not written itself: it has no \
                         write from after that snapshot");
                }
                Event::DataLost { .. } if !self.succession.has_history() => {
                    log::info!(kind = "members"; "no node has data: the cluster starts empty");
                }
                Event::DataLost { .. } => {
                    cx.host.record_fault(Fault::DataLoss);
                    log::warn!(kind = "members";
                        "too few replicas have all their data: acknowledged writes may be lost");
                }
                Event::StoreFailed => {
                    cx.host.record_fault(Fault::NotStored);
                    log::warn!(kind = "not-stored";
                        "this replica cannot store the log, and counts for no quorum until it has \
                         copied all keys: they do not fit into its --memory, or its --max-item-size is below \
                         that of the leader");
                    self.retry_at = Some(cx.now.after(self.retry_pause));
                    self.retry_pause = (2 * self.retry_pause).min(RETRY_MAX);
                }
            }
        }
        has_any
    }

    /// Has a replica whose store has failed catch up again, and one that is not needed drop its keys.
    pub(crate) fn review_keys(&mut self, cx: &mut GroupContext<'_, '_>) {
        let is_current = self.current_replica().is_some();
        let may_retry = self.may_retry(cx);
        let applied = cx.ledger.group(self.key()).progress.data;
        let Some(replica) = self.replica.as_mut().filter(|_| is_current) else { return };
        if applied.is_some() && replica.progress().data.is_some() {
            self.retry_at = None;
            self.retry_pause = RETRY_MIN;
        } else if self.retry_at.take_if(|at| *at <= cx.now && may_retry).is_some() {
            replica.catch_up(&mut self.around.with(cx.post, cx.cores));
        }
        // No leader continues the copy of a former learner.
        let is_abandoned = |term: &&Term| {
            cx.grouping == Grouping::ByRing
                && self.around.store.condition().is_copying
                && term.former.is_none()
                && !term.nodes().contains(&cx.me)
                && term.learner != Some(cx.me)
        };
        if let Some(term) =
            self.succession.term_without_me(replica).or(self.succession.term().filter(is_abandoned))
        {
            replica.retire(term, &mut self.around.with(cx.post, cx.cores));
        }
    }

    pub(crate) fn current_settlement(&self, ledger: &Ledger) -> Settlement {
        let Some(replica) = self.current_replica() else { return Settlement::Pending };
        // A member that copies again must not look like one on which a stop can rely.
        let [received, applied] = [replica.progress(), ledger.group(self.key()).progress]
            .map(|progress| progress.data.map(|position| position.term));
        match self.succession.is_settled(replica) && received == applied {
            true => Settlement::Settled,
            false if received.and(applied).is_some() => Settlement::Pending,
            false => Settlement::LacksKeys,
        }
    }
}
