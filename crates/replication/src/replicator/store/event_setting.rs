//! Exchanges `notify-keyspace-events` with the nodes of 0.3.0, which share no other setting.
//!
//! Applications set it once, at their start, so their events would otherwise end in silence during a
//! rolling upgrade. The latest change wins.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::SeqCst;

use crate::host::{EventSetting, Host};
use crate::replicator::transport::post::{Post, Topic};
use crate::shared::SharedReplication;
use ringlane_cluster_types::term::NodeId;

/// The version of the setting that each linked node has been sent.
#[derive(Debug, Default)]
pub(crate) struct SentEventSettings(BTreeMap<NodeId, u64>);

impl SentEventSettings {
    /// Forgets what has passed over a link that is new or lost.
    pub(crate) fn on_link(&mut self, node: NodeId) {
        self.0.remove(&node);
    }

    /// Adopts another node's value, if that is newer.
    pub(crate) fn on_message(&mut self, body: &[u8], node: &dyn Host) {
        let Some((version, letters)) = body.split_first_chunk() else { return };
        let version = u64::from_le_bytes(*version);
        let letters = String::from_utf8_lossy(letters);
        let before = node.event_setting();
        node.adopt_event_setting(EventSetting { version, letters: letters.into() });
        // Two nodes can have given different values the same version.
        if node.event_setting() != before {
            self.0.clear();
        }
    }

    /// Sends a changed value to the nodes that have not got it.
    pub(crate) fn send(&mut self, node: &dyn Host, log: &SharedReplication, post: &mut Post) {
        let version = log.events_version.load(SeqCst);
        if version == 0 {
            return;
        }
        let lacks = |to: &NodeId| self.0.get(to) != Some(&version);
        for to in Vec::from_iter(post.outboxes.keys().copied().filter(lacks)) {
            let EventSetting { version, letters } = node.event_setting();
            let body = [&version.to_le_bytes(), letters.as_bytes()].concat();
            if post.offer(to, Topic::Events, &body) {
                self.0.insert(to, version);
            }
        }
    }
}
