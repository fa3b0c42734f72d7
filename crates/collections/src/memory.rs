//! The allocator interface through which large collections get their memory blocks. The
//! implementor, such as a shard, may move blocks between commands.

/// Identifies a block of memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct BlockId(pub u32);

/// The least that [`Memory::beginning`] returns of a longer block.
pub(crate) const BEGINNING_BYTES: usize = 16 << 10;

/// A block allocator. Blocks do not move during an operation.
pub trait Memory {
    /// Allocates a block of at least `bytes` bytes. Returns `None` when out of memory.
    fn allocate(&mut self, bytes: usize) -> Option<BlockId>;
    /// Frees a block.
    fn free(&mut self, block: BlockId);
    /// All bytes of a block.
    fn bytes(&self, block: BlockId) -> &[u8];
    /// The first bytes of a block, at least 16 KiB or all. Cheaper than `bytes` for a long block.
    fn beginning(&self, block: BlockId) -> &[u8] {
        self.bytes(block)
    }
    /// The number of a block's bytes.
    fn capacity(&self, block: BlockId) -> usize {
        self.bytes(block).len()
    }
    /// All bytes of a block, for writing.
    fn bytes_mut(&mut self, block: BlockId) -> &mut [u8];
    /// Prefetches bytes that are about to be searched. Each element's offset depends on the
    /// previous element, so a plain search would wait for one cache line after another.
    fn prefetch(&self, _bytes: &[u8]) {}
    /// Counts work that has taken as long as reading `bytes` of blocks.
    fn count_as_read(&self, _bytes: usize) {}
    /// Exchanges the buffer in which all collections encode their elements.
    fn swap_buffer(&mut self, _buffer: Vec<u8>) -> Vec<u8> {
        Vec::new()
    }
    /// Whether [`Memory::label`] is to be called.
    fn wants_labels(&self) -> bool {
        false
    }
    /// Stores a block's label, replacing the previous one.
    fn label(&mut self, _block: BlockId, _label: BlockLabel) {}
}

/// A block's metadata, from which its collection can be rebuilt.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BlockLabel {
    /// The block's lowest hash, or [its predecessor](BlockLabel::behind). At most 48 bits.
    pub place: u64,
    /// Number of elements.
    pub count: u32,
    /// Total size of the elements.
    pub bytes: u32,
    /// Whether the block indexes sorted-set members by name, or hash fields by deadline.
    pub is_scores: bool,
}

impl BlockLabel {
    /// Returns the `place` of the block that follows `block`, or of the first block for `None`.
    pub fn behind(block: Option<BlockId>) -> u64 {
        block.map_or(0, |block| u64::from(block.0) + 1)
    }

    /// Visits blocks in the order of their predecessor labels. `None` unless they form one chain.
    pub fn follow(
        labelled: &mut [(BlockId, Self)],
        mut visit: impl FnMut((BlockId, Self)),
    ) -> Option<()> {
        labelled.sort_unstable_by_key(|(_, label)| label.place);
        let mut last = None;
        for _ in 0..labelled.len() {
            let found =
                labelled.binary_search_by_key(&Self::behind(last), |(_, label)| label.place);
            let next = labelled[found.ok()?];
            last = Some(next.0);
            visit(next);
        }
        Some(())
    }
}

/// There is no memory for another element.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct NoMemory;
