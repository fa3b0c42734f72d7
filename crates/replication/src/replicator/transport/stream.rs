//! Carries the log's messages to another node in order, whatever their length.
//!
//! A link lets short messages overtake long ones, so the log's messages travel as one stream of bytes,
//! in short pieces. The sender stays within a window of what the receiver has handled.
//!
//! ```text
//! stream   length | message | length | message | ...
//! length   u32, or from 4 GiB on: u32::MAX | u64
//! piece    PIECE u8 | bytes of the stream
//! credit   CREDIT u8 | bytes handled since the last credit u32
//! alive    KEEP_ALIVE u8 | whether the leader serves u8
//! ```

use std::collections::VecDeque;

use bytes::{Buf, Bytes};

use crate::protocol::{put_length, read_with_length};
use crate::shared::{KEPT_BYTES, TUNNEL};
use ringlane_cluster::message::behind_length;
use ringlane_cluster_types::link::LONG_BYTES;
use ringlane_types::wire::{CodecError, Reader, Writer};

const PIECE: u8 = 40;
const CREDIT: u8 = 41;
const KEEP_ALIVE: u8 = 43;
const PIECE_BYTES: usize = LONG_BYTES - 8;
/// Bytes that may be in flight, and as many again may wait at the sender.
const WINDOW_BYTES: usize = 1 << 20;
/// Messages that are queued beyond that, such as acknowledgements, before the link counts as failed.
const EXCESS_MESSAGES_MAX: u32 = 1 << 16;

/// The peer has broken the rules of the stream, or does not read it.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct BrokenStream;

/// The sending half of a stream.
#[derive(Debug, Default)]
pub(crate) struct Outbox {
    /// The oldest bytes. Long records among them are shared with the backlog and the other streams.
    shared: VecDeque<Bytes>,
    /// The bytes that follow those.
    waiting: VecDeque<u8>,
    encoded: Vec<u8>,
    in_flight: usize,
    excess_messages: u32,
}

/// The receiving half of a stream.
#[derive(Debug, Default)]
pub(crate) struct Inbox {
    bytes: Vec<u8>,
    /// The start of the next message.
    start: usize,
    /// Received bytes for which the sender has no credit yet.
    uncredited: usize,
    /// A tunnel's message has arrived since this was last cleared.
    pub(crate) has_forwarded: bool,
    /// So has the keep-alive of a leader that serves.
    pub(crate) has_served: bool,
}

/// Appends a leader's keep-alive to a link's buffer. It needs no credit.
pub(crate) fn put_keep_alive(is_serving: bool, out: &mut Vec<u8>) {
    behind_length(out, |out| out.put(&[KEEP_ALIVE, is_serving.into()]));
}

impl Outbox {
    pub(crate) fn has_capacity(&self) -> bool {
        self.waiting_bytes() < WINDOW_BYTES
    }

    /// Queues a message: what `write` encodes, and then the `tail`.
    pub(crate) fn push_with(&mut self, tail: &Bytes, write: impl FnOnce(&mut Vec<u8>)) {
        self.excess_messages = if self.has_capacity() { 0 } else { self.excess_messages + 1 };
        write(&mut self.encoded);
        let head_bytes = self.encoded.len();
        put_length(head_bytes + tail.len(), &mut self.encoded);
        let (head, length) = self.encoded.split_at(head_bytes);
        self.waiting.extend(length);
        self.waiting.extend(head);
        if tail.len() < WINDOW_BYTES {
            self.waiting.extend(&tail[..]);
        } else {
            self.shared.extend([Vec::from(std::mem::take(&mut self.waiting)).into(), tail.clone()]);
        }
        self.encoded.clear();
        self.encoded.shrink_to(KEPT_BYTES);
    }

    pub(crate) fn check(&self) -> Result<(), BrokenStream> {
        if self.excess_messages > EXCESS_MESSAGES_MAX { Err(BrokenStream) } else { Ok(()) }
    }

    /// Bytes that have yet to be passed to the link.
    pub(crate) fn waiting_bytes(&self) -> usize {
        self.shared.iter().map(Bytes::len).sum::<usize>() + self.waiting.len()
    }

    pub(crate) fn has_output(&self) -> bool {
        self.waiting_bytes() > 0 && self.in_flight < WINDOW_BYTES
    }

    /// Appends the pieces that the window allows to a link's buffer.
    pub(crate) fn flush(&mut self, out: &mut Vec<u8>) {
        while self.has_output() {
            let front = self.shared.front().map_or(self.waiting.as_slices().0, |it| it);
            let bytes = front.len().min(PIECE_BYTES).min(WINDOW_BYTES - self.in_flight);
            behind_length(out, |out| {
                out.put_u8(PIECE);
                out.put(&front[..bytes]);
            });
            match self.shared.front_mut() {
                Some(front) if front.len() > bytes => front.advance(bytes),
                Some(_) => drop(self.shared.pop_front()),
                None => drop(self.waiting.drain(..bytes)),
            }
            self.in_flight += bytes;
        }
        if self.waiting.is_empty() {
            self.waiting.shrink_to(KEPT_BYTES);
        }
    }
}

impl Inbox {
    /// Takes the pieces and credits of a frame. A message may have `bytes_max`.
    pub(crate) fn receive<'m>(
        &mut self,
        messages: impl Iterator<Item = Result<&'m [u8], CodecError>>,
        outbox: &mut Outbox,
        bytes_max: usize,
    ) -> Result<(), BrokenStream> {
        for message in messages {
            match message {
                Ok([PIECE, piece @ ..]) => {
                    self.bytes.extend_from_slice(piece);
                    self.uncredited += piece.len();
                }
                Ok(&[CREDIT, a, b, c, d]) => {
                    let handled = u32::from_le_bytes([a, b, c, d]) as usize;
                    outbox.in_flight = outbox.in_flight.checked_sub(handled).ok_or(BrokenStream)?;
                }
                Ok(&[KEEP_ALIVE, is_serving]) => self.has_served |= is_serving != 0,
                Ok([TUNNEL, ..]) => self.has_forwarded = true,
                _ => return Err(BrokenStream),
            }
        }
        let is_within = self.uncredited <= WINDOW_BYTES
            && self.bytes.len() - self.start <= bytes_max + 2 * WINDOW_BYTES;
        is_within.then_some(()).ok_or(BrokenStream)
    }

    /// The oldest message, if all of it has arrived.
    pub(crate) fn front(&self) -> Option<&[u8]> {
        read_with_length(&mut Reader::new(&self.bytes[self.start..])).ok()
    }

    /// Removes the oldest message.
    pub(crate) fn pop(&mut self) {
        let mut reader = Reader::new(&self.bytes[self.start..]);
        read_with_length(&mut reader).expect("it has been handled");
        self.start = self.bytes.len() - reader.left();
        if self.front().is_none() {
            self.bytes.drain(..std::mem::take(&mut self.start));
            self.bytes.shrink_to(KEPT_BYTES);
        }
    }

    pub(crate) fn owes_credit(&self) -> bool {
        self.uncredited >= WINDOW_BYTES / 4 && self.front().is_none()
    }

    /// Appends the credit that is due to a link's buffer.
    pub(crate) fn flush(&mut self, out: &mut Vec<u8>) {
        if self.owes_credit() {
            behind_length(out, |out| {
                out.put_u8(CREDIT);
                out.put_u32(std::mem::take(&mut self.uncredited) as u32);
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringlane_cluster::message::Messages;

    impl Outbox {
        fn push(&mut self, message: &[u8]) {
            let (head, tail) = message.split_at(message.len().min(5));
            self.push_with(&Bytes::copy_from_slice(tail), |out| out.put(head));
        }
    }

    /// Carries pieces to the receiver, and credit back.
    fn exchange(outbox: &mut Outbox, inbox: &mut Inbox, max: usize) -> Result<(), BrokenStream> {
        let (mut pieces, mut credit) = (Vec::new(), Vec::new());
        outbox.flush(&mut pieces);
        assert!(Messages::new(&pieces).all(|it| it.unwrap().len() + 4 <= LONG_BYTES));
        inbox.receive(Messages::new(&pieces), &mut Outbox::default(), max)?;
        inbox.flush(&mut credit);
        Inbox::default().receive(Messages::new(&credit), outbox, max)
    }

    #[test]
    fn messages_longer_than_the_window_keep_their_place() {
        let (mut outbox, mut inbox, mut received) = (Outbox::default(), Inbox::default(), vec![]);
        let sent = [vec![1; 10], vec![2; 3 * WINDOW_BYTES], vec![], vec![3; LONG_BYTES]];
        sent.iter().for_each(|message| outbox.push(message));
        for _ in 0..8 {
            exchange(&mut outbox, &mut inbox, 3 * WINDOW_BYTES).unwrap();
            while let Some(message) = inbox.front() {
                received.push(message.to_vec());
                inbox.pop();
            }
        }
        assert!(received == sent);
    }

    #[test]
    fn a_receiver_that_handles_nothing_gets_one_window_and_then_loses_its_link() {
        let (mut outbox, mut inbox) = (Outbox::default(), Inbox::default());
        while outbox.has_capacity() {
            outbox.push(&[0; 1000]);
            exchange(&mut outbox, &mut inbox, 1000).unwrap();
        }
        assert_eq!((inbox.bytes.len(), outbox.check()), (WINDOW_BYTES, Ok(())));
        (0..=EXCESS_MESSAGES_MAX).for_each(|_| outbox.push(&[]));
        assert_eq!(outbox.check(), Err(BrokenStream));
    }

    #[test]
    fn an_overlong_message_and_credit_for_nothing_break_the_stream() {
        let (mut outbox, mut inbox) = (Outbox::default(), Inbox::default());
        outbox.push(&vec![0; 4 * WINDOW_BYTES]);
        assert!((0..4).any(|_| exchange(&mut outbox, &mut inbox, 1000).is_err()));
        let credit = [5, 0, 0, 0, CREDIT, 1, 0, 0, 0];
        assert!(
            Inbox::default().receive(Messages::new(&credit), &mut Outbox::default(), 1000).is_err()
        );
    }
}
