//! Split borrow of a coordinator into its background tasks (range transfers, anti-entropy) and
//! their shared state.

use super::Coordinator;
use super::anti_entropy::AntiEntropy;
use super::range_source::RangeSource;
use super::range_transfer::RangeTransfers;
use super::shared::Shared;

/// The background duties of a coordinator, and what they share.
pub(super) struct BackgroundTasks<'c> {
    pub transfers: &'c mut RangeTransfers,
    pub range_source: &'c mut RangeSource,
    pub anti_entropy: &'c mut AntiEntropy,
    pub shared: Shared<'c>,
}

impl Coordinator {
    pub(super) fn shared(&mut self) -> Shared<'_> {
        self.background_tasks().shared
    }

    pub(super) fn background_tasks(&mut self) -> BackgroundTasks<'_> {
        BackgroundTasks {
            transfers: &mut self.transfers,
            range_source: &mut self.range_source,
            anti_entropy: &mut self.anti_entropy,
            shared: Shared {
                settings: &self.settings,
                topology: &mut self.topology,
                attempts: &mut self.attempts,
                intents: &mut self.intents,
                evidence: &mut self.evidence,
                catch_ups: &mut self.catch_ups,
                clock: &mut self.clock,
                timers: &mut self.timers,
                counters: &mut self.counters,
            },
        }
    }
}
