//! What the replicator does only in a store: routes the tunnels, allows reads without the
//! leader, and passes scripts and settings on. With several groups, the coordinators have those jobs.

use super::event_setting::SentEventSettings;
use super::loaded_scripts::LoadedScripts;
use super::replica_reads::ReplicaReads;
use crate::host::Host;
use crate::replicator::group::{Group, GroupContext, grace_of};
use crate::replicator::transport::post::Topic;
use crate::shared::{Order, RemoteLeader};
use ringlane_cluster_types::identity::NodeKey;
use ringlane_cluster_types::term::NodeId;
use ringlane_coordinator::GroupQuorums;

/// The state of a node whose keys all form one group.
pub(crate) struct SingleGroup {
    /// Where the cores forward to.
    leader: Option<RemoteLeader>,
    /// The leader of the latest term, whether reachable or not.
    elected: Option<NodeId>,
    /// What the cores require of a command.
    quorums: Option<GroupQuorums>,
    reads: ReplicaReads,
    event_setting: SentEventSettings,
    scripts: Option<LoadedScripts>,
}

impl SingleGroup {
    pub(crate) fn new(node: &dyn Host) -> Self {
        Self {
            leader: None,
            elected: None,
            quorums: None,
            reads: ReplicaReads::default(),
            event_setting: SentEventSettings::default(),
            scripts: node.scripts().map(LoadedScripts::new),
        }
    }

    pub(crate) fn on_heartbeat(&mut self) {
        self.reads.on_heartbeat();
        self.scripts.iter_mut().for_each(LoadedScripts::on_heartbeat);
    }

    pub(crate) fn on_link(&mut self, node: NodeId) {
        self.event_setting.on_link(node);
    }

    pub(crate) fn on_frame(&mut self, from: NodeKey) {
        if self.leader.is_some_and(|leader| leader.node == from) {
            self.reads.on_leader();
        }
    }

    /// Handles a message about scripts or settings.
    pub(crate) fn on_message(
        &mut self,
        from: NodeId,
        topic: Topic,
        body: &[u8],
        cx: &mut GroupContext<'_, '_>,
    ) {
        if topic == Topic::Events {
            self.event_setting.on_message(body, cx.host);
        } else if let Some(scripts) = &mut self.scripts {
            scripts.on_message(from, topic, body, cx.now, cx.post);
        }
    }

    /// Sends the changes of scripts and settings.
    pub(crate) fn send(&mut self, group: &Group, cx: &mut GroupContext<'_, '_>) {
        if group.replica().is_none() {
            return;
        }
        if let Some((scripts, term)) = self.scripts.as_mut().zip(group.succession.term()) {
            let leader = self.leader.map(|it| it.node.into());
            scripts.send(term.members.nodes(), leader, cx.now, cx.post);
        }
        self.event_setting.send(cx.host, cx.cores.shared, cx.post);
    }

    /// Records that a core has ended its reads of the replica.
    pub(crate) fn on_reads_ended(&mut self, group: &mut Group) {
        self.reads.on_ended();
        group.around.store.has_readers = self.reads.may_be_running();
    }

    /// Lets the cores read the replica while it has no leader.
    pub(crate) fn offer_reads(&mut self, group: &mut Group, cx: &mut GroupContext<'_, '_>) {
        if group.is_open() && !group.is_cut_off() {
            self.reads.on_leader();
        }
        let are_readable = !group.needs_shards()
            && group.replica().is_some_and(|it| it.has_caught_up())
            && !group.is_outdated()
            && group.store().is_applied()
            && group.succession.members().contains(&cx.me);
        self.reads.advance(are_readable, grace_of(cx.config().operation_timeout), cx.cores);
        group.around.store.has_readers = self.reads.may_be_running();
    }

    /// Passes a change of the leader or of its quorums on to the cores.
    pub(crate) fn review(&mut self, group: &Group, cx: &mut GroupContext<'_, '_>) {
        let mut status = cx.cores.shared.status();
        let elected = group.succession.term().map(|term| term.leader);
        status.leader = elected.map(NodeKey::from);
        if let Some(former) = std::mem::replace(&mut self.elected, elected)
            && Some(former) != elected
            && former != cx.me
            && (self.leader.is_none() || group.succession.seems_hung(former))
        {
            status.lost_leader = Some((former.into(), cx.now));
        }
        status.position = cx.ledger.group(group.key()).progress.data;
        drop(status);
        let term = group.succession.reachable_term().filter(|_| !group.is_executing());
        let leader = term.map(|term| RemoteLeader { node: term.leader.into(), term: term.number });
        let former = std::mem::replace(&mut self.leader, leader);
        if former != leader {
            cx.cores.order_all(&Order::ForwardTo(leader));
            if let Some(former) = former.filter(|it| group.succession.seems_hung(it.node.into())) {
                cx.cores.order_all(&Order::GiveUpOn(former.node));
            }
        }
        if let Some(quorums) = group.quorums()
            && self.quorums.replace(quorums) != Some(quorums)
        {
            cx.cores.order_all(&Order::Require(quorums));
        }
    }
}
