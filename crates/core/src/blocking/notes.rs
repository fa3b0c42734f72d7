//! Carries the messages (*notes*) of blocking commands such as BLPOP between a blocked client's
//! core and the cores that have the client in their wait queues, on this node or another.

use super::BlockedPops;
use crate::context::CoreContext;
use crate::core_message::{CoreMessage, WaitMessage};
use crate::links::LinkTable;
use crate::mesh::Mesh;
use ringlane_cluster::message::{NodeMessage, WaitNote};
use ringlane_cluster_types::link::Peer;
use ringlane_engine::Engine;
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

impl BlockedPops {
    /// Sends a note about a key to the core that keeps the key's wait queue.
    pub(super) fn notify_key_owner(
        &mut self,
        engine: &Engine,
        key: KeyBuf,
        note: impl FnOnce(KeyBuf) -> WaitNote,
        mesh: &mut Mesh,
    ) {
        match engine.coordinator().and_then(|it| it.lister_of(key.get())) {
            Some(peer) => self.notes.push((peer, note(key))),
            None => {
                let owner = engine.core_of(key.get());
                mesh.send(owner, CoreMessage::Wait(WaitMessage::Note(note(key))));
            }
        }
    }

    /// Handles a note from any core of any node.
    pub(super) fn on_wait_note(
        &mut self,
        cx: &mut CoreContext<'_>,
        note: WaitNote,
        mesh: &mut Mesh,
    ) {
        match note {
            WaitNote::List(waiter, key, (value_type, group)) => {
                self.queues.add(&key, waiter, value_type, group, cx.now);
                self.queues.call_next(cx.engine, cx.now, &key, mesh);
            }
            WaitNote::Forget(waiter, key) => {
                self.queues.forget(&key, waiter);
                self.queues.call_next(cx.engine, cx.now, &key, mesh);
            }
            WaitNote::Ready(id) => match self.waiters.get_mut(id) {
                // The client has left; the key's owner will soon learn that and wake the next.
                None => {}
                Some(client) if client.asked.is_some() => client.has_news = true,
                Some(_) => self.attempt(cx, id, 0, mesh),
            },
        }
    }

    /// Exchanges notes with other nodes. The next renewal makes up for a lost note.
    #[inline]
    pub(super) fn exchange_wait_notes(
        &mut self,
        cx: &mut CoreContext<'_>,
        mesh: &mut Mesh,
        links: &mut LinkTable,
    ) {
        for note in cx.engine.take_wait_notes() {
            self.on_wait_note(cx, note, mesh);
        }
        for (to, note) in self.notes.drain(..) {
            send(links, to, note);
        }
        while let Some((to, waiter, key)) = self.queues.next_called() {
            if !send(links, to, WaitNote::Ready(waiter.id)) {
                self.on_wait_note(cx, WaitNote::Forget(waiter, key), mesh);
            }
        }
    }
}
