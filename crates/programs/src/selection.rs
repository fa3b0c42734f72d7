//! Sorts in bounded memory, for SORT: each pass over the elements keeps as many of the next
//! elements in order as fit.
//!
//! One pass usually suffices. A tree sorts the elements as they arrive, so no step takes long.
//!
//! Rejected alternative: merging sorted runs, which needs storage for all of them.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use crate::name::Name;
use crate::requester::{Requester, Step};

/// The overhead of an entry in the tree, in bytes.
const ENTRY_BYTES: usize = 128;

/// The sort key of an element. Ties are broken by the element's bytes.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Weight {
    None,
    /// A number, encoded so that it sorts like a score.
    Number(u64),
    Text(Vec<u8>),
}

/// A weight, its element, and the element's position in the pass, which makes entries unique.
type Weighed = (Weight, Name, usize);

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Entry {
    Ascending(Weighed),
    Descending(Reverse<Weighed>),
}

impl Entry {
    fn bytes(&self) -> usize {
        let (Self::Ascending((weight, element, _))
        | Self::Descending(Reverse((weight, element, _)))) = self;
        ENTRY_BYTES + element.len() + if let Weight::Text(text) = weight { text.len() } else { 0 }
    }
}

/// The next elements in order.
#[derive(Debug, Default)]
pub(crate) struct Selection {
    pub(crate) is_descending: bool,
    entries: BTreeSet<Entry>,
    bytes: usize,
    /// The maximum number of elements that this pass keeps, and the number offered so far.
    wanted: usize,
    pub(crate) offered: usize,
    /// The last entry that earlier passes have returned.
    taken: Option<Entry>,
    /// The first entry that this pass has left to later passes.
    left: Option<Entry>,
}

impl Selection {
    /// Begins a pass for at most this many further elements.
    pub(crate) fn begin_pass(&mut self, wanted: usize) {
        (self.wanted, self.offered, self.left) = (wanted, 0, None);
    }

    pub(crate) fn count(&self) -> usize {
        self.entries.len()
    }

    /// Whether the last pass has left any element to later passes.
    pub(crate) fn has_left_any(&self) -> bool {
        self.left.is_some()
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Offers the next element of a pass, which is kept if it is among the first in order.
    pub(crate) fn offer(
        &mut self,
        requester: &mut Requester,
        weight: Weight,
        element: Name,
    ) -> Step {
        let entry = match self.is_descending {
            true => Entry::Descending(Reverse((weight, element, self.offered))),
            false => Entry::Ascending((weight, element, self.offered)),
        };
        self.offered += 1;
        if self.taken.as_ref().is_some_and(|taken| entry <= *taken)
            || self.left.as_ref().is_some_and(|left| entry >= *left)
        {
            return Ok(());
        }
        requester.work += 2;
        self.bytes += entry.bytes();
        self.entries.insert(entry);
        // The other half of the capacity is for the reply.
        while self.count() > self.wanted || self.count() > 1 && !requester.fits(2 * self.bytes)? {
            self.left = self.entries.pop_last();
            self.bytes -= self.left.as_ref().map_or(0, Entry::bytes);
        }
        Ok(())
    }

    /// Takes the next element, if the pass has kept one.
    pub(crate) fn take(&mut self) -> Option<Name> {
        let entry = self.entries.pop_first()?;
        self.bytes -= entry.bytes();
        if self.entries.is_empty() {
            self.taken = Some(entry.clone());
        }
        let (Entry::Ascending((_, element, _)) | Entry::Descending(Reverse((_, element, _)))) =
            entry;
        Some(element)
    }
}
