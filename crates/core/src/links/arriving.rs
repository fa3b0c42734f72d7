//! The receiving side of a link to another node: reassembles frames and extracts their messages.

use std::mem;

use super::{BYTES_KEPT, LinkTable};
use ringlane_cluster::flow::{FRAME_BYTES_MAX, FrameBody};
use ringlane_cluster::frame::{HEAD_BYTES, Opened};
use ringlane_cluster_types::keys::TAG_BYTES;
use ringlane_cluster_types::link::Peer;

/// The peer violated the framing.
pub(super) struct BadFrame;

impl LinkTable {
    /// Decodes the frames in `bytes`; the first may have begun in an earlier receive.
    pub(super) fn receive(
        &mut self,
        index: u32,
        bytes: &[u8],
        deliver: &mut impl FnMut(&mut LinkTable, Peer, &[u8]),
    ) -> Result<(), BadFrame> {
        let mut scratch = mem::take(&mut self.scratch);
        let outcome = self.open_frames(index, bytes, &mut scratch, deliver);
        self.scratch = scratch;
        outcome
    }

    fn open_frames(
        &mut self,
        index: u32,
        bytes: &[u8],
        scratch: &mut Vec<u8>,
        deliver: &mut impl FnMut(&mut LinkTable, Peer, &[u8]),
    ) -> Result<(), BadFrame> {
        let link = self.link(index);
        if link.broken {
            return Ok(());
        }
        let mut rest = bytes;
        let mut gathered = mem::take(&mut link.gathered);
        while !gathered.is_empty() {
            match self.link(index).opener.open(&gathered, scratch).map_err(|_| BadFrame)? {
                Opened::Incomplete { bytes } => {
                    check_length(bytes)?;
                    let missing = bytes - gathered.len();
                    let (part, after) = rest.split_at(missing.min(rest.len()));
                    gathered.extend_from_slice(part);
                    rest = after;
                    if part.len() < missing {
                        self.link(index).gathered = gathered;
                        return Ok(());
                    }
                }
                Opened::Frame { body, .. } => {
                    self.opened(index, body, deliver)?;
                    gathered.clear();
                }
            }
        }
        gathered.shrink_to(BYTES_KEPT);
        while !rest.is_empty() {
            match self.link(index).opener.open(rest, scratch).map_err(|_| BadFrame)? {
                Opened::Incomplete { bytes } => {
                    check_length(bytes)?;
                    gathered.extend_from_slice(rest);
                    break;
                }
                Opened::Frame { consumed, body } => {
                    rest = &rest[consumed..];
                    self.opened(index, body, deliver)?;
                }
            }
        }
        self.link(index).gathered = gathered;
        Ok(())
    }

    /// Handles the body of a frame.
    fn opened(
        &mut self,
        index: u32,
        body: &[u8],
        deliver: &mut impl FnMut(&mut LinkTable, Peer, &[u8]),
    ) -> Result<(), BadFrame> {
        self.counters.frames_received += 1;
        let link = self.link(index);
        let peer = link.peer;
        match FrameBody::read(body).map_err(|_| BadFrame)? {
            FrameBody::Messages(messages) => deliver(self, peer, messages),
            FrameBody::Credit { class, up_to } => {
                link.sending.allow(class, up_to);
                self.list(index);
                deliver(self, peer, b"");
            }
            FrameBody::Piece { class, total, bytes } => {
                let whole = link.gathering.piece(class, total, bytes).map_err(|_| BadFrame)?;
                if let Some(total) = link.gathering.wants_in(class) {
                    let admitted = self.arrivals.begins(index, class, total);
                    self.link(index).gathering.admit(class, admitted);
                }
                deliver(self, peer, whole.as_deref().unwrap_or_default());
                if let Some(buffer) = whole {
                    match self.link(index).gathering.give_back(class, buffer) {
                        0 => self.arrivals.forget_one(index, class),
                        admitted => self.arrivals.ends(class, admitted),
                    }
                }
                self.give_credit(index, class);
            }
        }
        Ok(())
    }
}

/// `bytes` is the whole frame's length: head, body and an optional tag.
fn check_length(bytes: usize) -> Result<(), BadFrame> {
    if bytes > FRAME_BYTES_MAX + HEAD_BYTES + TAG_BYTES { Err(BadFrame) } else { Ok(()) }
}
