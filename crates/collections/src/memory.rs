//! The allocator interface through which large collections get their memory blocks. The
//! implementor, such as a shard, may move blocks between commands.

/// The name of a block of memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct BlockId(pub u32);

/// Blocks of memory. Nothing moves during an operation.
pub trait Memory {
    /// Allocates a block of at least `bytes` bytes. Returns `None` when out of memory.
    fn allocate(&mut self, bytes: usize) -> Option<BlockId>;
    /// Gives a block back.
    fn free(&mut self, block: BlockId);
    /// All bytes of a block.
    fn bytes(&self, block: BlockId) -> &[u8];
    /// The same, to be written.
    fn bytes_mut(&mut self, block: BlockId) -> &mut [u8];
    /// Starts loading bytes that are about to be searched. Where an element begins follows from the one before it,
    /// so a search by itself would wait for one cache line after the other.
    fn prefetch(&self, _bytes: &[u8]) {}
    /// Whether [`Memory::label`] is to be called.
    fn wants_labels(&self) -> bool {
        false
    }
    /// Keeps a label with a block, in the place of its last one.
    fn label(&mut self, _block: BlockId, _label: BlockLabel) {}
}

/// All that is known of a block besides its bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BlockLabel {
    /// The least hash of its range, or [which block is before it](BlockLabel::behind). At most 48 bits.
    pub place: u64,
    /// Its elements.
    pub count: u32,
    /// Their bytes.
    pub bytes: u32,
    /// It lists members of a sorted set by name, or fields of a hash by deadline.
    pub is_scores: bool,
}

impl BlockLabel {
    /// The place of a block behind this one, or of the first.
    pub fn behind(block: Option<BlockId>) -> u64 {
        block.map_or(0, |block| u64::from(block.0) + 1)
    }

    /// Shows blocks that each name the one before, from the first to the last. `None` unless they form one row.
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
