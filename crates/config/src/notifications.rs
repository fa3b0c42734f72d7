//! Settings of key-change notifications, and the memory limits of pub/sub.

use super::Config;
use ringlane_pubsub::PubSubLimits;
use ringlane_types::key_event::KeyspaceEvents;

/// The node's notifications about changed keys, for clients that cache values or wait for a change.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Notifications {
    /// Redis' keyspace notifications.
    pub keyspace_events: KeyspaceEvents,
    /// A channel on which each change is published as JSON.
    pub change_channel: Option<String>,
}

impl Config {
    /// The limits of each core's subscriptions.
    pub fn pubsub(&self) -> PubSubLimits {
        PubSubLimits {
            table_bytes_max: u64::from(self.queues.subscription_bytes_max)
                .max(self.shard().memory_bytes / 4) as usize,
            tracked_bytes_max: (self.tracking_memory_bytes / self.core_count() as u64) as usize,
            patterns_max: self.queues.patterns_max as usize,
            subscriber_bytes_max: self.queues.subscriber_bytes_max as usize,
            waiting_bytes_max: self.connection_memory_bytes as usize / 2,
        }
    }
}
