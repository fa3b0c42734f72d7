//! A collection's secondary index, which takes no memory in the types that have none.

use std::ops::{Deref, DerefMut};
use std::sync::LazyLock;

use super::Sequence;
use crate::blocks::Block;
use crate::layout::Layout;

/// A sequence that indexes another.
#[derive(Clone, Debug)]
pub(crate) struct Index(Option<Box<Sequence>>);

static EMPTY: LazyLock<Sequence> = LazyLock::new(|| empty(Layout::Scored));

fn empty(layout: Layout) -> Sequence {
    Sequence { is_index: true, ..Sequence::new(layout) }
}

impl Index {
    /// An empty index that is allocated only if it is changed.
    pub(crate) const NONE: Self = Self(None);

    pub(crate) fn new(layout: Layout) -> Self {
        Self(Some(Box::new(empty(layout))))
    }

    /// Bytes of all elements.
    #[inline]
    pub(crate) fn bytes(&self) -> usize {
        self.0.as_ref().map_or(0, |index| index.bytes())
    }

    /// Detaches any block.
    pub(crate) fn take_block(&mut self) -> Option<Block> {
        self.0.as_mut()?.blocks_mut().pop()
    }
}

impl Deref for Index {
    type Target = Sequence;

    #[inline]
    fn deref(&self) -> &Sequence {
        self.0.as_deref().unwrap_or_else(|| &EMPTY)
    }
}

impl DerefMut for Index {
    #[inline]
    fn deref_mut(&mut self) -> &mut Sequence {
        self.0.get_or_insert_with(|| Box::new(empty(Layout::Scored)))
    }
}
