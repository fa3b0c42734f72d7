//! Where a connection's answers go.

use ringlane_protocol::Output;
use ringlane_shard::Shard;

/// An [`Output`] with a limit.
pub trait BoundedOutput: Output {
    /// True if the connection should write no more answers until some bytes are sent. One batch of
    /// answers may exceed the limit.
    fn is_full(&self) -> bool;

    /// Pins the values that were written by reference, before `shard` can change. An output that
    /// copies has none.
    #[inline]
    fn pin_values(&mut self, _shard: &mut Shard) {}
}
