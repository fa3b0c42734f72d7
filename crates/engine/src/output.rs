//! The bounded output to which a connection's replies are written.

use ringlane_protocol::Output;
use ringlane_shard::Shard;

/// An [`Output`] with a limit.
pub trait BoundedOutput: Output {
    /// True if the connection should write no more replies until some bytes are sent. One batch of
    /// replies may exceed the limit.
    fn is_full(&self) -> bool;

    /// Pins the values that were written by reference, before `shard` can change. An output that
    /// copies has none.
    #[inline]
    fn pin_values(&mut self, _shard: &mut Shard) {}
}
