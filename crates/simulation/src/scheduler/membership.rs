//! Simulates each node's control executor, which runs the membership logic (the cluster manager):
//! delivers the manager's messages, and connects nodes with the real dialler and handshake.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use ringlane_cluster::dialler::{Dial, LinkId};
use ringlane_cluster::handshake::{Handshake, HandshakeStep, LinkSession, Party};
use ringlane_cluster::manager::{ManagerEffect, ManagerEvent};
use ringlane_cluster::manager_notice::ManagerNotice;
use ringlane_cluster_types::identity::NodeKey;
use ringlane_cluster_types::link::{NODE_CORE, Peer};
use ringlane_core::NewLink;
use ringlane_core::core_message::{CoreCommand, CoreEvent};
use ringlane_core::node::condition::REVIEW_EVERY;
use ringlane_core::node::members;

use super::{Fault, Simulation};
use crate::control::Control;
use crate::node::SimNode;
use crate::shape::address;

/// Something on its way to a control executor.
pub(super) enum Delivery {
    Datagram(Vec<u8>),
    Message(Vec<u8>),
    /// The link between the two managers has ended. The number is that of the receiver's dial.
    LinkLost(u64),
    Refused,
}

fn key(node: usize) -> NodeKey {
    NodeKey::of(&format!("n{node}"))
}

impl Simulation {
    /// Has a member hand its items to the other nodes and stop, as a drain does. Returns false,
    /// without an effect, if the node is not a running member.
    pub fn leave(&mut self, at: usize) -> bool {
        let leaves = self.stop(at, false);
        self.member_count -= usize::from(leaves);
        leaves
    }

    /// Drains the last node and removes its host, which undoes [`Self::grow`].
    ///
    /// # Errors
    /// If the node does not hand its keys over and exit.
    pub fn shrink(&mut self) -> Result<(), String> {
        let last = self.nodes.len() - 1;
        self.leave(last);
        self.wait_for("the last node has left", |it| {
            let is_gone = it.nodes[last].is_none() && it.hosts[last].is_drained;
            is_gone && it.is_healthy() && it.deliveries.values().all(|parcel| parcel.from != last)
        })?;
        self.deliveries.retain(|_, parcel| parcel.to != last);
        self.nodes.pop();
        self.hosts.pop();
        Ok(())
    }

    /// Starts the nodes again that were to leave, but have exited without handing their keys over.
    /// No other node may be down.
    pub fn recall_undrained(&mut self) {
        for at in 0..self.nodes.len() {
            if self.nodes[at].is_none() && !self.hosts[at].is_drained {
                self.trace(|| format!("n{at} is started again"));
                self.member_count += 1;
                self.start(at);
            }
        }
    }

    /// Like [`Self::leave`], also for a node that `will_return`.
    pub(super) fn stop(&mut self, at: usize, will_return: bool) -> bool {
        let runs = |node: &SimNode| !node.is_leaving() && node.paused_until <= self.net.now();
        if self.shape.is_router(at) || !self.nodes[at].as_ref().is_some_and(runs) {
            return false;
        }
        self.trace(|| format!("n{at} leaves"));
        let cluster = self.shape.config.cluster.as_ref().expect("only a cluster has members");
        self.node(at).control().leaves_at = Some(self.net.now() + cluster.leave_timeout);
        if will_return {
            self.node(at).state.leave();
            self.manage(at, ManagerEvent::WillReturn);
        }
        self.manage(at, ManagerEvent::Leave);
        true
    }

    /// Asks for a node to be the first replica of its keys, as `ringlane cluster promote` does.
    pub fn promote(&mut self, at: usize) {
        self.manage(at, ManagerEvent::Promote);
        self.node(at).state.end_pauses();
    }

    /// Has a node finalize the upgrade, as `ringlane cluster finalize` does.
    pub fn finalize(&mut self, at: usize) {
        self.manage(at, ManagerEvent::Finalize);
    }

    /// Has a node ask for other quorums, as `ringlane config set` does.
    pub fn set_quorums(&mut self, at: usize, write: u8, read: u8) {
        self.manage(at, ManagerEvent::SetQuorums(write, read));
    }

    /// Declares a dead node lost on all others, as `ringlane cluster forget --force` does. False if all
    /// refuse that.
    pub fn forget(&mut self, lost: usize) -> bool {
        let mut is_accepted = false;
        for at in 0..self.nodes.len() {
            if self.may_forget(at, lost, true) {
                self.trace(|| format!("n{at} forgets n{lost}"));
                self.manage(at, ManagerEvent::Forget(key(lost)));
                is_accepted = true;
            }
        }
        is_accepted
    }

    /// Whether the member `at` runs, and would accept `ringlane cluster forget` for the node `lost`.
    pub fn may_forget(&self, at: usize, lost: usize, is_forced: bool) -> bool {
        let Some(SimNode { state, control: Some(control), .. }) = &self.nodes[at] else {
            return false;
        };
        !self.shape.is_router(at)
            && members::forgettable(state, &control.manager, &format!("n{lost}"), is_forced).is_ok()
    }

    /// The newest epoch of the roster that any node knows; 0 without a cluster.
    pub fn epoch(&self) -> u64 {
        let controls = self.nodes.iter().flatten().filter_map(|node| node.control.as_ref());
        controls.filter_map(|it| Some(it.manager.roster()?.epoch)).max().unwrap_or(0)
    }

    /// `None` for a host that has been [removed](Self::shrink).
    fn number_of(&self, node: NodeKey) -> Option<usize> {
        (0..self.nodes.len()).find(|at| key(*at) == node)
    }

    fn number_at(&self, wanted: SocketAddr) -> Option<usize> {
        (0..self.nodes.len()).find(|at| address(*at) == wanted)
    }

    /// Runs the control executor of a node that is not paused.
    pub(super) fn run_control(&mut self, at: usize) {
        let now = self.node(at).state.clock.now();
        for event in self.node(at).take_events() {
            if let CoreEvent::Lost { link, serial } = event {
                self.node(at).control().dialler.lost(link, serial, now);
            }
            event.for_manager().into_iter().for_each(|event| self.manage(at, event));
        }
        for report in self.node(at).state.manager_reports.take() {
            self.manage(at, report.event());
        }
        if self.node(at).review_at().is_some_and(|due| due <= self.net.now()) {
            self.review_condition(at);
        }
        let control = self.node(at).control.as_ref().expect("a cluster node");
        if control.wait(now) != Some(Duration::ZERO) && control.leaves_at.is_none() {
            return;
        }
        if self.node(at).control().manager.next_deadline().is_some_and(|due| due <= now) {
            self.manage(at, ManagerEvent::Tick);
            self.review_condition(at);
            let SimNode { state, control, .. } = self.node(at);
            let Control { manager, party, facts, .. } = control.as_mut().expect("a cluster node");
            members::publish(state, manager, party, facts, Default::default());
        }
        while let Some(dial) = self.node(at).control().dialler.next(now) {
            self.dial(at, &dial);
        }
        let is_stopping = self.node(at).state.is_stopping();
        let (now, control) = (self.net.now(), self.node(at).control());
        if control.leaves_at.is_some_and(|at| at <= now)
            && (is_stopping || !control.manager.is_needed())
            && self.has_closed_clients(at)
        {
            if self.node(at).state.has_ended_replicas() == Some(true) {
                self.manage(at, ManagerEvent::ReplicasEnded);
            }
            self.manage(at, ManagerEvent::Shutdown);
            self.crash(at);
        }
    }

    /// Passes the node's condition to its manager, if a review is due.
    fn review_condition(&mut self, at: usize) {
        let now = self.net.now();
        let SimNode { state, control, .. } = self.node(at);
        let Control { manager, watch, review_at, .. } = control.as_mut().expect("a cluster node");
        if *review_at <= now {
            *review_at = now + REVIEW_EVERY;
            let condition = watch.review(state, manager);
            condition.into_iter().for_each(|it| self.manage(at, ManagerEvent::Condition(it)));
        }
    }

    /// Lets a node of the replicated log finish the commands that it has forwarded, as a process does.
    fn has_closed_clients(&mut self, at: usize) -> bool {
        let node = &self.node(at).state;
        if node.replication.is_some() && !node.is_stopping() {
            node.set_owes_goodbye(true);
            node.stop();
        }
        !node.is_stopping() || node.has_closed_clients()
    }

    pub(super) fn deliver(&mut self, from: usize, to: usize, delivery: Delivery) {
        let (node, address) = (key(from), address(from));
        match delivery {
            Delivery::Datagram(bytes) => {
                self.manage(to, ManagerEvent::Datagram { from: address, bytes: &bytes })
            }
            Delivery::Message(bytes) => {
                self.manage(to, ManagerEvent::Message { from: node, bytes: &bytes })
            }
            Delivery::Refused => self.manage(to, ManagerEvent::ConnectionRefused { node, address }),
            Delivery::LinkLost(serial) => {
                let link = LinkId { core: NODE_CORE, peer: Peer { node, core: NODE_CORE } };
                let now = self.node(to).state.clock.now();
                self.node(to).control().dialler.lost(link, serial, now);
                self.manage(to, ManagerEvent::LinkLost { node });
            }
        }
    }

    pub(super) fn manage(&mut self, at: usize, event: ManagerEvent<'_>) {
        let (clocks, mut effects) = (self.node(at).state.clock.reading(), Vec::new());
        let SimNode { state, control, .. } = self.node(at);
        let manager = &mut control.as_mut().expect("a cluster node").manager;
        manager.set_clocks(clocks);
        manager.handle(event, clocks.time, &mut effects);
        state.exchange_changes(manager, &mut effects);
        effects.into_iter().for_each(|effect| self.execute(at, effect));
    }

    fn trace_effect(&self, at: usize, effect: &ManagerEffect) {
        if let ManagerEffect::Notice(ManagerNotice::ViewChanged(view)) = effect {
            self.trace(|| {
                let term = format!("{:?}", view.roster().term().map(|it| &it.term));
                let name = |text: String, it| {
                    text.replace(&format!("NodeId({})", key(it).0), &format!("n{it}"))
                };
                format!("n{at} {}", (0..self.nodes.len()).fold(term, name))
            });
        } else if matches!(effect, ManagerEffect::Link { .. } | ManagerEffect::Notice(_)) {
            self.trace(|| format!("n{at} {:.160}", format!("{effect:?}")));
        }
    }

    fn execute(&mut self, at: usize, effect: ManagerEffect) {
        let now = self.node(at).state.clock.now();
        self.trace_effect(at, &effect);
        match effect {
            ManagerEffect::Datagram { to, bytes } => {
                if let Some(to) = self.number_at(to) {
                    self.post(at, to, Delivery::Datagram(bytes));
                }
            }
            ManagerEffect::Send { to, bytes } => {
                if let Some(to) = self.number_of(to)
                    && self.manager_links.contains_key(&(at, to))
                {
                    self.post(at, to, Delivery::Message(bytes));
                }
            }
            ManagerEffect::AdjustClock(adjustment) => self.node(at).state.clock.adjust(adjustment),
            ManagerEffect::ProbeListener { node, .. } => {
                if let Some(other) = self.number_of(node) {
                    self.refuse_if_down(at, other);
                }
            }
            ManagerEffect::Link { node, address, wanted: true, .. } => {
                self.node(at).control().dialler.want(node, address, now);
            }
            ManagerEffect::Link { node, boot, wanted: false, .. } => {
                self.node(at).control().dialler.unwant(node);
                if let Some(other) = self.number_of(node)
                    && self.nodes[other].as_mut().is_some_and(|it| it.control().party.boot <= boot)
                {
                    self.end_manager_link(at, other);
                }
                self.node(at).command_all(|| CoreCommand::Unlink(node, boot));
            }
            ManagerEffect::Notice(notice) => {
                if let ManagerNotice::Restarted { boot, .. } = notice {
                    self.node(at).control().party.boot = boot;
                    (0..self.nodes.len()).for_each(|other| self.end_manager_link(at, other));
                }
                self.node(at).command_all(|| CoreCommand::Notice(notice.clone()));
            }
            ManagerEffect::Log(line) => self.trace(|| format!("n{at}: {}", line.text)),
            ManagerEffect::DataRejected(why) => {
                self.trace(|| format!("n{at} drops its data: {why}"))
            }
            ManagerEffect::HandedOver => {
                // `ringlane cluster drain` refuses to leave fewer nodes than a quorum.
                let cluster = self.shape.config.cluster.as_ref().expect("it has members");
                let quorum = cluster.replication.larger_quorum().into();
                let roster = self
                    .node(at)
                    .control()
                    .manager
                    .roster()
                    .filter(|it| it.members().len() >= quorum);
                self.hosts[at].is_drained = roster.is_some_and(|it| it.member(key(at)).is_none());
                self.node(at).control().leaves_at.iter_mut().for_each(|at| *at = Duration::ZERO);
            }
            // Its supervisor starts it again.
            ManagerEffect::ClockSetBack => _ = self.inject(Fault::Restart, at, Duration::ZERO),
            other @ (ManagerEffect::Superseded { .. } | ManagerEffect::LiveChanges { .. }) => {
                panic!("n{at} does not expect {other:?}")
            }
        }
    }

    /// Closes the link between two managers at `at`'s end.
    pub(super) fn end_manager_link(&mut self, at: usize, other: usize) {
        self.manager_links.remove(&(at, other));
        if let Some(serial) = self.manager_links.remove(&(other, at)) {
            self.post(at, other, Delivery::LinkLost(serial));
        }
    }

    fn refuse_if_down(&mut self, at: usize, other: usize) {
        if self.nodes[other].is_none() && self.reaches(at, other) {
            self.post(other, at, Delivery::Refused);
        }
    }

    fn dial(&mut self, at: usize, dial: &Dial) {
        let now = self.node(at).state.clock.now();
        let Some(other) = self.number_at(dial.address) else {
            return self.node(at).control().dialler.failed(dial, now);
        };
        let sessions = self.handshake(at, other, dial);
        self.trace(|| format!("n{at} dials n{other}, {:?}: {}", dial.link, sessions.is_some()));
        let Some(sessions) = sessions else {
            self.node(at).control().dialler.failed(dial, now);
            return self.refuse_if_down(at, other);
        };
        if !self.node(at).control().dialler.succeeded(dial, sessions[0].facts.core_count, now) {
            return;
        }
        let ends = [(at, other, dial.serial), (other, at, 0)].into_iter().zip(sessions);
        if dial.link.core == NODE_CORE {
            for ((here, there, serial), session) in ends {
                self.manager_links.insert((here, there), serial);
                self.node(here)
                    .control()
                    .facts
                    .insert(key(there), (session.facts, session.clients));
            }
            return;
        }
        let sockets = self.connect(at, Some(other));
        for (((here, _, serial), session), socket) in ends.zip(sockets) {
            let core = usize::from(session.core);
            self.node(here).command(core, CoreCommand::Link(NewLink { socket, session, serial }));
        }
    }

    /// Both ends of a session, if the other node is there and admits the caller.
    fn handshake(&mut self, at: usize, other: usize, dial: &Dial) -> Option<[Box<LinkSession>; 2]> {
        let is_running =
            self.nodes[other].as_ref().is_some_and(|it| it.paused_until <= self.net.now());
        (is_running && self.reaches(at, other)).then_some(())?;
        let caller = self.node(at).control();
        let party = Party {
            link_version: caller.manager.link_version_with(dial.address),
            ..caller.party()
        };
        let [mut hello, mut welcome, mut proof] = [vec![], vec![], vec![]];
        let (LinkId { core, peer }, pass) = (dial.link, caller.manager.pass_to(dial.address));
        let mut dialling = Handshake::dial(Arc::new(party), core, peer, pass, [1; 32], &mut hello);
        let acceptor = self.node(other).control();
        let mut accepting = Handshake::accept(Arc::new(acceptor.party()), [2; 32]);
        let Ok(HandshakeStep::Called(it)) = accepting.handle(&hello, &mut welcome) else {
            return None;
        };
        acceptor.manager.admits_link(it.node, it.boot, it.pass).then_some(())?;
        let Ok(HandshakeStep::Done(ours)) = dialling.handle(&welcome, &mut proof) else {
            return None;
        };
        let Ok(HandshakeStep::Done(theirs)) = accepting.handle(&proof, &mut Vec::new()) else {
            return None;
        };
        Some([ours, theirs])
    }
}
