//! Applies the write-ahead log's backpressure to the connections between nodes: outgoing frames
//! wait until the log is synced, and nothing is received while the log's queue is full.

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
