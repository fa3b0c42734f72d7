//! Passes the scripts of SCRIPT LOAD on to the followers, so that EVALSHA outlasts a change of leader.
//!
//! Scripts are a cache that no disk keeps, so they travel beside the log. The leader sends each change, and
//! a follower probes it for any that it has missed.

use std::sync::Arc;

use crate::replicator::transport::post::{Post, Topic};
use ringlane_cluster_types::term::NodeId;
use ringlane_scripts::Scripts;
use ringlane_types::time::Instant;

/// Heartbeats between two probes of the same leader.
const HEARTBEATS_PER_PROBE: u32 = 8;

/// A node's part in the exchange of scripts.
pub(crate) struct LoadedScripts {
    scripts: Arc<Scripts>,
    /// The checksum of the last reply to a probe.
    merged: u64,
    /// The leader that was probed last, until the next probe is due.
    probed: Option<NodeId>,
    heartbeats: u32,
}

impl LoadedScripts {
    pub(crate) fn new(scripts: Arc<Scripts>) -> Self {
        Self { scripts, merged: 0, probed: None, heartbeats: 0 }
    }

    pub(crate) fn on_heartbeat(&mut self) {
        self.heartbeats = (self.heartbeats + 1) % HEARTBEATS_PER_PROBE;
        self.probed.take_if(|_| self.heartbeats == 0);
    }

    /// Sends the changes of this node's clients to the `members`, and probes the `leader` if that is due.
    pub(crate) fn send(
        &mut self,
        members: &[NodeId],
        leader: Option<NodeId>,
        now: Instant,
        post: &mut Post,
    ) {
        if let Some((_, changes)) = self.scripts.take_changes(now.as_millis()) {
            members.iter().for_each(|node| _ = post.offer(*node, Topic::Scripts, &changes));
        }
        if let Some(leader) = leader.filter(|it| self.probed.replace(*it) != Some(*it)) {
            post.offer(leader, Topic::ScriptProbe, &self.scripts.probe(self.merged));
        }
    }

    /// Handles a message about scripts.
    pub(crate) fn on_message(
        &mut self,
        from: NodeId,
        topic: Topic,
        message: &[u8],
        now: Instant,
        post: &mut Post,
    ) {
        let reply = self.scripts.merge(message, now.as_millis());
        match topic {
            Topic::ScriptProbe => _ = post.offer(from, Topic::AllScripts, &reply),
            Topic::AllScripts => self.merged = Scripts::checksum_in(message),
            Topic::Scripts => {}
            _ => unreachable!("it is not about scripts"),
        }
    }
}
