//! Carries messages (*notes*) between a blocked client's core and the cores that have the client in
//! their wait queues, on this node or another.

use crate::core_message::{CoreMessage, WaitMessage};
use crate::core_state::CoreState;
use crate::links::LinkTable;
use crate::mesh::Mesh;
use ringlane_cluster::link::Peer;
use ringlane_cluster::message::{NodeMessage, WaitNote};
use ringlane_engine::cluster::PeerOutbox;
use ringlane_types::key::KeyBuf;

/// Sends a note to another node. False if there is no link, or the link is full.
fn send(links: &mut impl PeerOutbox, to: Peer, note: WaitNote) -> bool {
    let bytes = match &note {
        WaitNote::List(_, key, _) | WaitNote::Forget(_, key) => key.bytes.len(),
        WaitNote::Ready(_) => 0,
    };
    links.request_buffer(to, bytes).open().map(|out| NodeMessage::Wait(note).write(out)).is_some()
}

impl CoreState {
    /// Sends a note about a key to the core that keeps the key's wait queue.
    pub(super) fn notify_key_owner(
        &mut self,
        key: KeyBuf,
        note: impl FnOnce(KeyBuf) -> WaitNote,
        mesh: &mut Mesh,
    ) {
        match self.engine.coordinator().and_then(|it| it.lister_of(key.get())) {
            Some(peer) => self.waits.notes.push((peer, note(key))),
            None => {
                let owner = self.engine.core_of(key.get());
                mesh.send(owner, CoreMessage::Wait(WaitMessage::Note(note(key))));
            }
        }
    }

    /// Takes a note of any core of any node.
    pub(super) fn on_wait_note(&mut self, note: WaitNote, mesh: &mut Mesh) {
        match note {
            WaitNote::List(waiter, key, awaited) => {
                self.waits.queues.lists.list(&key, waiter, awaited, self.now);
                self.call_next(&key, mesh);
            }
            WaitNote::Forget(waiter, key) => {
                self.waits.queues.lists.forget(&key, waiter);
                self.call_next(&key, mesh);
            }
            WaitNote::Ready(id) => match self.waits.clients.get_mut(&id) {
                // The owner is about to hear that it has left, and calls the next one then.
                None => {}
                Some(client) if client.asked.is_some() => client.has_news = true,
                Some(_) => self.attempt(id, 0, mesh),
            },
        }
    }

    /// Takes the notes of other nodes, and sends those for them. What is lost is made up for by the next renewal.
    #[inline]
    pub(super) fn exchange_wait_notes(&mut self, mesh: &mut Mesh, links: &mut LinkTable) {
        for note in self.engine.take_wait_notes() {
            self.on_wait_note(note, mesh);
        }
        for (to, note) in self.waits.notes.drain(..) {
            send(links, to, note);
        }
        while let Some((to, waiter, key)) = self.waits.queues.called.pop() {
            if !send(links, to, WaitNote::Ready(waiter.id)) {
                self.on_wait_note(WaitNote::Forget(waiter, key), mesh);
            }
        }
    }
}
