//! Applies the write-ahead log's backpressure to the connections between nodes: outgoing frames
//! wait until the log is synced, and nothing is received while the log's queue is full. With several replica
//! groups, the coordinators' messages wait for the commit of their turn instead.

use std::os::fd::AsRawFd;

use super::{LINKS_FROM, LinkTable};
use ringlane_io::{IoQueue, IoRequest, Token};

impl LinkTable {
    /// Sends the held frames whose log position is at most `synced`. This turn's frames are held
    /// for position `until`, if any.
    pub(crate) fn release(&mut self, synced: u64, until: Option<u64>, io: &mut IoQueue) {
        while let Some((token, output)) = self.held.next_cleared(synced) {
            let index = self.index(token).expect("a link outlives its sends");
            io.push_back(IoRequest::Send(self.link(index).socket.as_raw_fd(), token, output, 0));
        }
        self.held.until = until;
    }

    /// Keeps the messages since the last flush back for this `turn`, and lets those of the turns up to
    /// `committed` go. Returns the last turn that any link still waits for.
    pub(crate) fn withhold(&mut self, turn: u64, committed: u64) -> Option<u64> {
        let mut awaited = None;
        for index in 0..self.slots.len() {
            let Some(link) = &mut self.slots[index].link else { continue };
            awaited = awaited.max(link.sending.withhold(turn, committed));
            if link.sending.has_work() {
                self.list(index as u32);
            }
        }
        awaited
    }

    /// Drops the messages of the turns after `committed`, except each that `is_harmless`.
    pub(crate) fn drop_withheld(&mut self, committed: u64, is_harmless: fn(&[u8]) -> bool) {
        self.withhold(u64::MAX, committed);
        let links = self.slots.iter_mut().flat_map(|slot| &mut slot.link);
        links.for_each(|link| link.sending.drop_withheld(is_harmless));
    }

    /// The position of the log that the next frame waits for.
    pub(crate) fn awaited(&self) -> Option<u64> {
        self.held.awaited()
    }

    /// Pauses or resumes receiving on all links. To other nodes, a paused core just looks slow.
    pub(crate) fn pause(&mut self, is_paused: bool, io: &mut IoQueue) {
        if std::mem::replace(&mut self.is_paused, is_paused) == is_paused {
            return;
        }
        let linked: Vec<u32> = self.by_peer.values().copied().collect();
        for index in linked {
            if !is_paused {
                self.list(index);
            } else if self.link(index).receiving {
                let generation = self.slots[index as usize].generation;
                io.push_back(IoRequest::CancelReceive(Token {
                    index: LINKS_FROM + index,
                    generation,
                }));
            }
        }
    }
}
