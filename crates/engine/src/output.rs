//! Where a connection's answers go.

use ringlane_protocol::Output;
use ringlane_types::request::ItemRef;

/// An [`Output`] with a limit.
pub trait BoundedOutput: Output {
    /// True if the connection should write no more answers until some bytes are sent. One batch of
    /// answers may exceed the limit.
    fn is_full(&self) -> bool;

    /// Takes an item whose value was written by reference and that must be pinned before the shard
    /// is used again, until the output has been sent. `None` for outputs that copy.
    #[inline]
    fn next_unpinned(&mut self) -> Option<ItemRef> {
        None
    }
}
