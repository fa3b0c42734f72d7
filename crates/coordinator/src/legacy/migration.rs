//! A core's part in the migration from coordinators to the replicated log: reports its
//! [stages](MigrationStage), and changes over when the roster has decided that.

use std::time::Duration;

use super::OptionalLegacy;
use super::comparison::{Comparison, reply_to_round};
use crate::quorum::handoff::HintedHandoff;
use crate::records::Records;
use crate::state::operation::{Operation, Task};
use crate::state::phase::Phase;
use crate::{Coordinator, Effects, RangeTransfers, Timer, Turn};
use ringlane_cluster::message::{MigrationMessage, MigrationStage};
use ringlane_cluster_types::link::Peer;
use ringlane_types::key::Key;
use ringlane_types::time::Instant;

/// The time between two steps without any reply. The first is thus in a turn whose changes are reported.
const STEP_EVERY: Duration = Duration::from_millis(1);

/// The migration under the current view.
#[derive(Debug, Default)]
pub(crate) struct Migration {
    comparison: Comparison,
    /// The stage of all members, that of this core, and the last that it has reported.
    agreed: MigrationStage,
    own: MigrationStage,
    reported: MigrationStage,
    /// The shard reports its changes.
    is_tracking: bool,
    /// The core has reached `Equal`, and stores nothing more.
    is_closed: bool,
}

impl OptionalLegacy {
    #[inline]
    fn migration(&self) -> Option<&Migration> {
        self.0.as_ref()?.migration.as_deref()
    }

    #[inline]
    fn migration_mut(&mut self) -> Option<&mut Migration> {
        self.0.as_mut()?.migration.as_deref_mut()
    }

    /// Takes the migration out: for good at a new view, or for a step that borrows the intents too.
    fn take_migration(&mut self) -> Option<Box<Migration>> {
        self.0.as_mut()?.migration.take()
    }

    fn return_migration(&mut self, migration: Box<Migration>) {
        self.0.as_mut().expect("it was taken from here").migration = Some(migration);
    }

    /// Ends the migration, which holds for one view.
    pub(crate) fn end_migration(&mut self) {
        self.take_migration();
    }

    /// Whether a migration has reached the stage after which this core stores nothing more.
    #[inline]
    pub(crate) fn is_closed(&self) -> bool {
        self.migration().is_some_and(|migration| migration.is_closed)
    }

    /// Whether `task` must not begin here. A write that replicas may hold goes on until the core is quiet.
    #[inline]
    pub(crate) fn pauses(&self, task: &Task) -> bool {
        self.migration().is_some_and(|migration| {
            migration.agreed >= MigrationStage::Compared
                && (task.is_unapplied() || migration.own >= MigrationStage::Quiet)
        })
    }

    /// Has a `key` compared again. Fails if any key may have changed, or if the pending ones exceed `bytes_max`.
    pub(crate) fn on_change(&mut self, key: Option<Key<'_>>, bytes_max: usize) {
        let Some(migration) = self.migration_mut() else { return };
        match key.filter(|_| migration.comparison.bytes() <= bytes_max) {
            Some(key) => migration.comparison.add(key.into()),
            None => migration.own = MigrationStage::Failed,
        }
    }
}

impl Coordinator {
    pub(crate) fn on_migration_stage(&mut self, agreed: MigrationStage, now: Instant) {
        let legacy = self.legacy.get_or_create(self.topology.me, &self.settings);
        legacy.migration.get_or_insert_default().agreed = agreed;
        self.timers.bring_forward(Timer::Migration, now.after(STEP_EVERY));
    }

    /// Whether a migration runs, which needs a tick every millisecond.
    #[inline]
    pub fn is_migrating(&self) -> bool {
        self.legacy.migration().is_some()
    }

    /// Returns each stage once, when this core has reached it.
    #[inline]
    pub fn take_migration_stage(&mut self) -> Option<MigrationStage> {
        let Migration { own, reported, .. } = self.legacy.migration_mut()?;
        (std::mem::replace(reported, *own) != *own).then_some(*own)
    }

    pub(crate) fn migration_message<S: Records, O: Effects>(
        &mut self,
        from: Peer,
        message: MigrationMessage<'_>,
        turn: &mut Turn<'_, S, O>,
    ) {
        let shared = &mut shared!(self);
        let outcome = match message {
            MigrationMessage::Compare { ticket, entries } => {
                // A reply has to stay true until the key is pending here.
                let is_tracking = shared.legacy.migration().is_some_and(|it| it.is_tracking);
                reply_to_round(from, ticket, if is_tracking { entries } else { &[] }, shared, turn)
            }
            MigrationMessage::Held { ticket, states } => {
                let Some(mut migration) = shared.legacy.take_migration() else { return };
                shared.timers.bring_forward(Timer::Migration, turn.now);
                let outcome = migration.comparison.on_held(from, ticket, states, shared, turn);
                shared.legacy.return_migration(migration);
                outcome
            }
            MigrationMessage::Reached(_) => Ok(()),
        };
        self.counters.malformed += u64::from(outcome.is_err());
    }

    /// Continues the comparison, and enters the next stage if that is due. No tag may be held.
    pub(crate) fn advance_migration<S: Records, O: Effects>(&mut self, turn: &mut Turn<'_, S, O>) {
        use MigrationStage::{Compared, Comparing, Equal, Failed, Quiet};
        if !self.timers.is_due(Timer::Migration, turn.now) {
            return;
        }
        self.timers.set(Timer::Migration, self.is_migrating().then(|| turn.now.after(STEP_EVERY)));
        if self.legacy.migration().is_none_or(|migration| migration.own == Failed) {
            return;
        }
        let mut migration = self.legacy.take_migration().expect("it was just seen");
        migration.is_tracking = true;
        let Migration { comparison, agreed, own, is_closed, .. } = &mut *migration;
        comparison.advance(&mut shared!(self), turn);
        let is_done =
            || comparison.is_done() && turn.store.changes_recorded() == 0 && self.is_quiet(turn);
        *own = match (*own, *agreed) {
            _ if comparison.bytes() > self.settings.operation_bytes_max => Failed,
            (Comparing, _)
                if comparison.is_nearly_done() && !self.read_cache.has_leases(turn.now) =>
            {
                Compared
            }
            (Comparing, _) if comparison.is_stuck(turn.now) => Failed,
            (Compared, Compared) if is_done() => Quiet,
            (Quiet, Quiet) if is_done() => Equal,
            (own, _) => own,
        };
        *is_closed |= *own == Equal;
        self.legacy.return_migration(migration);
    }

    /// Whether nothing that this core has begun can still change a replica.
    fn is_quiet<S: Records, O>(&self, turn: &Turn<'_, S, O>) -> bool {
        let has_begun = |Operation { task, phase }: &Operation| {
            phase.stamp().is_some() || !task.is_unapplied() && !matches!(phase, Phase::Forwarded(_))
        };
        self.operations.ids(has_begun).is_empty()
            && !self.legacy.has_intents()
            && self.handoff.hints().is_empty()
            && self.catch_ups.len() == 0
            && !turn.store.has_backlogs()
    }

    /// Leaves the keys to the replicated log for good, and routes all requests to their leaders.
    pub fn adopt_groups<S: Records, O: Effects>(&mut self, turn: &mut Turn<'_, S, O>) {
        assert!(self.mode().relies_on_quorums(), "only strict coordinators migrate");
        self.resolve_tag_lock(turn);
        self.legacy.drop_intents(&mut self.operations, turn);
        self.anti_entropy.stop(&mut shared!(self));
        self.settings.adopt_groups();
        self.topology.adopt_groups(&self.settings);
        self.handoff = HintedHandoff::new(self.settings.hints);
        self.transfers = RangeTransfers::new(self.settings.hash_secret.clone());
        self.replica.forget_writes();
        for timer in [
            Timer::AntiEntropy,
            Timer::Pulls,
            Timer::LostSources,
            Timer::Leaving,
            Timer::Sweep,
            Timer::Hints,
        ] {
            self.timers.set(timer, None);
        }
        turn.store.hold_tombstones(None);
    }

    /// Gives up the recovery metadata, which the log's first checkpoint has replaced.
    pub fn drop_recovery_metadata(&mut self) {
        self.replica.drop_recovery_metadata();
    }
}
