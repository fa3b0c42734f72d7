//! Blocking commands (such as BLPOP) in a cluster: a blocked client is registered on the node that
//! coordinates writes to its key.

use super::super::link::Peer;
use super::super::message::WaitNote;
use super::{Coordinator, Effects};
use ringlane_types::key::Key;

impl Coordinator {
    /// The core of the first replica of `key` that can be reached, unless that is this node or there is none.
    pub fn lister_of(&self, key: Key<'_>) -> Option<Peer> {
        let topology = &self.topology;
        let members = topology.members(self.point_of(key));
        let (node, _) = members.iter().find(|(node, boot)| {
            (*node, *boot) == (topology.me, topology.boot) || topology.is_present(*node, *boot)
        })?;
        topology.peer(*node, key)
    }

    /// Passes on another node's note about a blocked client.
    pub(super) fn take_wait_note(from: Peer, mut note: WaitNote, effects: &mut impl Effects) {
        if let Some(waiter) = note.sender_mut() {
            (waiter.node, waiter.core) = (Some(from.node), from.core);
        }
        effects.record_wait(note);
    }
}
