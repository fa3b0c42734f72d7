//! What the strict protocol of 0.2.0 adds to quorum replication, and the migration from it. It gets fixes, and no features.
//!
//! - A write of several keys is an *intent* until a commit quorum has it (`intents`, `undecided`, `recovery`).
//! - A request that changes nothing replies only when every later read will find the records that it has seen (`write_back`).
//! - A refused write is executed again only if no other request can have read it, so it takes effect at most once. Otherwise its
//!   outcome is unknown. To keep that rare, all writes of a key are forwarded to its first replica.
//!
//! All its state is one [`OptionalLegacy`]. The dispatcher passes events on to it, and `hooks` has what the other modules ask in
//! the middle of a step. `tests/repo/tidy/legacy.rs` lists those calls, and admits no other.

use crate::records::Records;
use crate::state::operations::Operations;
use crate::state::settings::Settings;
use crate::{Coordinator, Timers, Turn};
use intents::{Intent, Intents};
use migration::Migration;
use ringlane_cluster_types::identity::NodeKey;
use ringlane_cluster_types::mode::Mode;

mod comparison;
mod hooks;
mod intents;
mod migration;
mod recovery;
mod undecided;
mod write_back;

pub(crate) use intents::IntentParts;

#[derive(Debug)]
struct Legacy {
    intents: Intents,
    migration: Option<Box<Migration>>,
}

/// The state of the strict protocol, which is always present in [`Mode::Legacy`]. Another mode has it only until the intents
/// that it has restored or been sent are decided, or until their waiters have resumed after a migration.
#[derive(Debug)]
pub(crate) struct OptionalLegacy(Option<Box<Legacy>>);

impl OptionalLegacy {
    pub(crate) fn new(me: NodeKey, settings: &Settings) -> Self {
        let mut legacy = Self(None);
        if settings.mode().relies_on_quorums() {
            legacy.get_or_create(me, settings);
        }
        legacy
    }

    fn get_or_create(&mut self, me: NodeKey, settings: &Settings) -> &mut Legacy {
        let create = || Box::new(Legacy { intents: Intents::new(me, settings), migration: None });
        self.0.get_or_insert_with(create)
    }

    /// Drops the state if `mode` has no further use for it.
    #[inline]
    fn drop_if_spent(&mut self, mode: Mode) {
        self.0.take_if(|legacy| legacy.intents.is_spent(mode) && legacy.migration.is_none());
    }

    #[inline]
    pub(crate) fn is_present(&self) -> bool {
        self.0.is_some()
    }

    #[inline]
    pub(crate) fn has_intents(&self) -> bool {
        self.intents().is_some_and(|intents| !intents.is_empty())
    }

    #[inline]
    fn intents(&self) -> Option<&Intents> {
        self.0.as_ref().map(|legacy| &legacy.intents)
    }

    #[inline]
    fn intents_mut(&mut self) -> Option<&mut Intents> {
        self.0.as_mut().map(|legacy| &mut legacy.intents)
    }

    /// The intents, for a caller that has found one.
    fn table(&self) -> &Intents {
        self.intents().expect("the state outlasts its intents")
    }

    fn table_mut(&mut self) -> &mut Intents {
        self.intents_mut().expect("the state outlasts its intents")
    }

    /// Bytes of the intents and of the messages that wait for them.
    pub(crate) fn bytes(&self) -> usize {
        self.intents().map_or(0, Intents::bytes)
    }

    /// Handles a new view. Replicas refuse writes of the old one, so every intent is in doubt.
    pub(crate) fn on_view(&mut self, timers: &mut Timers) {
        if let Some(intents) = self.intents_mut() {
            intents.restart_recoveries(timers);
        }
    }

    /// Starts the recovery of the intents that `node` coordinates, which has become unreachable.
    pub(crate) fn on_node_gone(&mut self, node: NodeKey, timers: &mut Timers) {
        let is_orphan = |intent: &Intent| intent.coordinator == node && intent.operation.is_none();
        if let Some(intents) = self.intents_mut() {
            intents.doubt_all(is_orphan, timers);
        }
    }

    /// Drops the waiting messages of `node`, whose next process must not get their replies.
    pub(crate) fn drop_messages_of(&mut self, node: NodeKey) {
        if let Some(intents) = self.intents_mut() {
            intents.drop_messages_of(node);
        }
    }

    /// Drops all intents, because the store is about to be cleared or left to the log.
    pub(crate) fn drop_intents<S: Records, O>(
        &mut self,
        operations: &mut Operations,
        turn: &mut Turn<'_, S, O>,
    ) {
        if let Some(intents) = self.intents_mut() {
            intents.drop_all(operations, turn);
        }
    }
}

impl Coordinator {
    /// Restores the intents from a store that has just been loaded, in any mode.
    pub(crate) fn restore_intents(&mut self, parts: IntentParts, store: &mut impl Records) {
        let legacy = self.legacy.get_or_create(self.topology.me, &self.settings);
        legacy.intents.restore(parts, &mut self.timers, store);
        self.legacy.drop_if_spent(self.mode());
    }

    /// The number of transactions whose outcome this core is trying to find out.
    pub fn transactions_in_doubt(&self) -> usize {
        self.legacy.intents().map_or(0, Intents::transactions_in_doubt)
    }
}
