//! Passes a change of `notify-keyspace-events` on to all nodes.
//!
//! Applications set it once, at their start. Only the leader's value has an effect, so their events
//! would otherwise end in silence at the next failover. The latest change wins.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering::SeqCst;

use super::surroundings::{Surroundings, Topic};
use crate::node::SharedNode;
use ringlane_replication::NodeId;
use ringlane_types::time::Instant;

/// The latest value of the setting that a node knows.
#[derive(Debug)]
pub(super) struct EventSetting {
    /// The time of the change in milliseconds; 0 for the value that the node has started with.
    version: u64,
    letters: String,
    /// The count of the node's changes of settings, when `letters` was last compared.
    seen_changes: u64,
    /// The nodes that have been sent this version.
    notified: BTreeSet<NodeId>,
}

impl EventSetting {
    pub(super) fn new(node: &SharedNode) -> Self {
        let letters = node.config.notifications.keyspace_events.to_string();
        Self { version: 0, letters, seen_changes: 0, notified: BTreeSet::new() }
    }

    /// Forgets what has passed over a link that is new or lost.
    pub(super) fn on_link(&mut self, node: NodeId) {
        self.notified.remove(&node);
    }

    /// Adopts another node's value, if that is newer.
    pub(super) fn on_message(&mut self, body: &[u8], node: &SharedNode) {
        let Some((version, letters)) = body.split_first_chunk() else { return };
        let (version, letters) = (u64::from_le_bytes(*version), String::from_utf8_lossy(letters));
        let wanted = [("notify-keyspace-events".into(), letters.to_string())];
        if (version, &*letters) > (self.version, &*self.letters)
            && node.change_settings(&wanted, "another node").is_ok()
        {
            // It is not a new change, which would be passed on for ever.
            node.replication.iter().for_each(|it| it.has_set_events.store(false, SeqCst));
            (self.version, self.letters) = (version, letters.into());
            self.notified.clear();
        }
    }

    /// Sends a changed value to the nodes that have not got it.
    pub(super) fn send(&mut self, node: &SharedNode, now: Instant, around: &mut Surroundings) {
        let changes = node.settings_news();
        let flag = &node.replication.as_ref().expect("it runs the log").has_set_events;
        // The other nodes may have been started with another value.
        let is_set = flag.load(SeqCst) && flag.swap(false, SeqCst);
        if (std::mem::replace(&mut self.seen_changes, changes) != changes || is_set)
            && let letters = node.keyspace_events().to_string()
            && (letters != self.letters || is_set)
        {
            (self.version, self.letters) =
                (now.as_millis().max(self.version.saturating_add(1)), letters);
            self.notified.clear();
        }
        if self.version > 0 && self.notified.len() < around.outboxes.len() {
            let body = [&self.version.to_le_bytes(), self.letters.as_bytes()].concat();
            for to in Vec::from_iter(around.outboxes.keys().copied()) {
                if !self.notified.contains(&to) && around.offer(to, Topic::Events, &body) {
                    self.notified.insert(to);
                }
            }
        }
    }
}
