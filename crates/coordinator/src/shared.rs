//! Bundles the replication coordinator's common state (settings, topology, version clock, timers
//! and others) as borrowed fields, so that a submodule can use that state while its own is borrowed
//! too.

use crate::intents::Intents;
use crate::local_replica::LocalReplica;
use crate::provisional_records::ProvisionalRecords;
use crate::settings::Settings;
use crate::store::Records;
use crate::topology::Topology;
use crate::{Effects, Timers, Turn};
use ringlane_cluster::message::Message;
use ringlane_cluster_types::counters::CoordinatorCounters;
use ringlane_cluster_types::identity::NodeKey;
use ringlane_cluster_types::version::VersionClock;
use ringlane_types::key::Key;

/// The coordinator's fields that are lent to a submodule that exchanges records with other nodes.
pub(crate) struct Shared<'c> {
    pub settings: &'c Settings,
    pub topology: &'c mut Topology,
    pub clock: &'c mut VersionClock,
    pub timers: &'c mut Timers,
    pub counters: &'c mut CoordinatorCounters,
    pub replica: &'c mut LocalReplica,
    pub intents: &'c mut Intents,
    pub provisional: &'c ProvisionalRecords,
}

/// Borrows a coordinator's [`Shared`] fields. A method would borrow its other fields too.
macro_rules! shared {
    ($coordinator:ident) => {
        $crate::shared::Shared {
            settings: &$coordinator.settings,
            topology: &mut $coordinator.topology,
            clock: &mut $coordinator.clock,
            timers: &mut $coordinator.timers,
            counters: &mut $coordinator.counters,
            replica: &mut $coordinator.replica,
            intents: &mut $coordinator.intents,
            provisional: &$coordinator.provisional,
        }
    };
}
pub(crate) use shared;

impl Shared<'_> {
    /// Sends the record held here for the receiver to merge.
    pub(crate) fn send_record<S: Records, O: Effects>(
        &mut self,
        node: NodeKey,
        key: Key<'_>,
        turn: &mut Turn<'_, S, O>,
    ) -> bool {
        let to = self.topology.peer(node, key);
        let record = self.replica.attempts().disclose(key, turn.store, turn.now);
        let (Some(to), Some(record)) = (to, record) else { return false };
        let record = self.intents.redact(key, record);
        let Some(out) = turn.effects.request_buffer(to, record.value_bytes()).open() else {
            return false;
        };
        Message::Merge { ticket: 0, key, record }.write(out);
        true
    }
}
