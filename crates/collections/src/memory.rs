//! The memory of large collections, which somebody else divides and may move.

/// The name of a block of memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct BlockId(pub u32);

/// Blocks of memory. Nothing moves during an operation.
pub trait Memory {
    /// A block with room for at least this many bytes. `None` without memory.
    fn allocate(&mut self, bytes: usize) -> Option<BlockId>;
    /// Gives a block back.
    fn free(&mut self, block: BlockId);
    /// All bytes of a block.
    fn bytes(&self, block: BlockId) -> &[u8];
    /// The same, to be written.
    fn bytes_mut(&mut self, block: BlockId) -> &mut [u8];
}

/// There is no memory for another element.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct NoMemory;
