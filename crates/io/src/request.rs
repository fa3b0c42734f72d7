//! The I/O operations that a core requests from its back end (io_uring, or memory in the
//! simulation).

use std::collections::VecDeque;
use std::ops::Range;
use std::os::fd::RawFd;

use crate::SendBuffer;

/// Maximum number of slots: an operation's user data has 24 bits for it.
pub const SLOTS_MAX: u32 = 1 << 24;

/// Maximum bytes of one send. The kernel copies as many as fit into the socket buffer in one go,
/// and the core does nothing else meanwhile.
pub const SEND_BYTES_MAX: usize = 512 << 10;

/// Identifies the connection or listener of an operation. The upper bits distinguish the users of a
/// reused slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Token {
    /// Slot of the connection, below [`SLOTS_MAX`].
    pub index: u32,
    /// Counts the users of the slot in its lower 24 bits, which wrap. The rest is the core.
    pub generation: u32,
}

/// The bits of a generation that count.
const COUNT_BITS: u32 = 24;
const _: () = assert!(ringlane_types::CORES_MAX <= 1 << (32 - COUNT_BITS));

impl Token {
    /// The generation that follows `generation` in a slot of `core`.
    #[inline]
    pub fn next_generation(generation: u32, core: u32) -> u32 {
        generation.wrapping_add(1) & ((1 << COUNT_BITS) - 1) | core << COUNT_BITS
    }

    /// The core that has the connection.
    #[inline]
    pub fn core(self) -> usize {
        (self.generation >> COUNT_BITS) as usize
    }
}

/// An operation for the back end. A socket stays open until its operations have completed, and has
/// at most one receive and one send in flight.
#[derive(Debug)]
pub enum IoRequest {
    /// Receives into the back end's buffers until the receive is cancelled or fails.
    Receive(RawFd, Token),
    /// Receives once, at most this many bytes.
    ReceiveOnce(RawFd, Token, u32),
    /// Fills this range of the item that the connection receives into, which the core does not touch until the completion.
    ReceiveInto(RawFd, Token, Range<usize>),
    /// Ends a receive into buffers.
    CancelReceive(Token),
    /// Ends a receive into the shard's memory, which reports the bytes that have arrived.
    CancelReceiveInto(Token),
    /// Ends a send that waits for its socket, which reports the bytes that it has sent.
    CancelSend(Token),
    /// Sends a buffer from this byte on, at most [`SEND_BYTES_MAX`].
    Send(RawFd, Token, SendBuffer, usize),
    /// Sends a short buffer without pinned values. Its success need not wake the core.
    SendAtOnce(RawFd, Token, SendBuffer),
    /// Wakes the thread that [`Host::notify`](crate::Host::notify) has named.
    Wake(RawFd),
    /// Fires the timer once, after this many milliseconds.
    Timer(u32),
    /// Returns free heap memory to the system. It has no completion.
    TrimHeap,
}

/// The requests of a turn, in order. Their number is bounded by the number of sockets and cores.
pub type IoQueue = VecDeque<IoRequest>;
