//! Chooses where a connection's bytes are received: in the I/O back end's shared buffers or, for a
//! long value, directly in the item's memory.

use std::ops::RangeInclusive;

use super::Input;
use super::{Connection, Life, List, Receive};
use ringlane_io::{IoQueue, IoRequest};
use ringlane_protocol::Decoder;

/// Number of receives after a long value during which another one is expected.
const BULK_TURNS: u8 = 16;
/// Bytes received at a time while a long value is expected: its line, and only little of the value,
/// which would have to be copied.
const BULK_HEAD_BYTES: u32 = 512;
/// Number of receives for which a connection that has sent too much at once is paced.
const PACED_RECEIVES: u8 = 32;
/// Bytes per paced receive; in effect, at most one receive buffer.
const PACED_BYTES: u32 = 1 << 20;
/// The default size of a receive buffer.
const RECEIVE_BUFFER_BYTES: usize = 16 << 10;
/// Bytes of a long value that are received directly into its item at a time. Fewer are copied from
/// the receive buffers, which saves a change of mode; the kernel copies all that has arrived in one
/// go, so more would take too long.
const FILLED_BYTES: RangeInclusive<usize> = 32 << 10..=128 << 10;

impl Connection {
    /// Limits the connection to one buffer per receive for a while. Otherwise the kernel receives
    /// half a megabyte per connection at once, and others wait while the kernel and core copy it.
    pub(crate) fn pace(&mut self) {
        self.paced = PACED_RECEIVES;
    }

    /// Whether the connection is paced.
    #[inline]
    pub(crate) fn is_paced(&self) -> bool {
        self.paced > 0
    }

    /// Maximum bytes that the next receive can deliver at once.
    pub(crate) fn next_receive_bytes(&self) -> usize {
        if self.may_fill(FILLED_BYTES) { *FILLED_BYTES.end() } else { RECEIVE_BUFFER_BYTES }
    }

    /// Starts the first receive, limited to one buffer: many new clients may be about to send long
    /// requests at the same time.
    pub(crate) fn arm_first(&mut self, io: &mut IoQueue) {
        self.paced = 1;
        self.receive.arm_once();
        io.push_back(IoRequest::ReceiveOnce(self.fd(), self.token, PACED_BYTES));
    }

    /// Whether more input is received although the client does not read its replies. Many Redis
    /// clients send a whole pipeline first, so both sides would otherwise wait forever. Requests
    /// and replies are buffered in about equal parts, because either may be the shorter.
    #[cold]
    fn admits_long_pipeline(&mut self) -> bool {
        let is_redis = matches!(self.session.decoder, Decoder::Resp(_));
        if !is_redis || self.input != Input::HeldBack || !self.out.is_sending() {
            return false;
        }
        let (memory, bytes) = (self.out.memory(), self.pending.len());
        // A refusal makes the connection count as stalled, so that it is closed.
        let admits = bytes < memory.pipeline_bytes_max()
            && memory.admits(self.token.index, RECEIVE_BUFFER_BYTES)
            || memory.admits_collected(RECEIVE_BUFFER_BYTES);
        if admits {
            self.out.make_up_for(bytes);
            self.pace();
        }
        admits
    }

    /// Starts the next receive: the rest of a long value into its item, or anything
    /// into provided buffers, or none while too much input waits.
    pub(crate) fn arm(&mut self, io: &mut IoQueue, pending_bytes_max: usize) {
        let must_wait = self.receive == Receive::IntoItem || self.lists.contains(List::Paced);
        if must_wait || self.life != Life::Open || self.is_remote() {
            return;
        }
        let is_new_unauthenticated = self.is_new_unauthenticated();
        // A queued connection already has enough input to resume with.
        let stalled = self.is_stalled()
            && (self.pending.len() > pending_bytes_max && !self.admits_long_pipeline()
                || is_new_unauthenticated)
            || self.lists.has_place_in_queue()
            || self.lists.contains(List::AwaitingStep)
            || self.lists.contains(List::Throttled)
            || self.lists.contains(List::Moving);
        let fills = self.may_fill(FILLED_BYTES);
        if self.receive.uses_buffers() {
            let unfit = stalled || fills || (self.paced > 0 && self.receive == Receive::Armed);
            if unfit && self.receive.is_armed() {
                self.receive.cancel();
                io.push_back(IoRequest::CancelReceive(self.token));
            }
        } else if fills {
            let target = self.session.lend_target(FILLED_BYTES);
            let target = target.expect("a value is arriving");
            self.receive.arm_into_item();
            self.bulk = BULK_TURNS;
            self.paced = self.paced.saturating_sub(1);
            io.push_back(IoRequest::ReceiveInto(self.fd(), self.token, target));
        } else if !stalled {
            if self.bulk > 0 {
                self.bulk -= 1;
                // The input after long values may be long too, and much of it has arrived.
                self.paced = self.paced.max(2);
                self.receive.arm_once();
                io.push_back(IoRequest::ReceiveOnce(self.fd(), self.token, BULK_HEAD_BYTES));
            } else if self.paced > 0 || is_new_unauthenticated {
                self.paced = self.paced.saturating_sub(1);
                self.receive.arm_once();
                io.push_back(IoRequest::ReceiveOnce(self.fd(), self.token, PACED_BYTES));
            } else {
                self.receive.arm();
                io.push_back(IoRequest::Receive(self.fd(), self.token));
            }
        }
    }
}
