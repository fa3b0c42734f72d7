//! Searches a block of a set with vector instructions, if no member of the set has a control character.
//!
//! Every such byte in a block is then the length of a short member. So the bytes of a stored member, with
//! that length, can match only at the start of an element, and the elements need not be walked.

use std::ops::Range;

use memchr::arch::all::packedpair::Pair;

use super::Sequence;
use crate::blocks::Place;
use crate::memory::{BEGINNING_BYTES, Memory};

/// The lowest byte that is no control character.
const TEXT: u8 = b' ';

/// Whether a stored member has a control character only as its first byte.
pub(super) fn is_text(element: &[u8]) -> bool {
    element[1..].iter().all(|byte| *byte >= TEXT)
}

impl Sequence {
    /// Finds a member in the block at `place`. The outer `None` means that the block has to be walked.
    #[inline]
    pub(super) fn find_text(
        &self,
        place: Place,
        name: &[u8],
        memory: &impl Memory,
    ) -> Option<Option<Range<usize>>> {
        (self.is_text && !self.is_packed() && (1..TEXT.into()).contains(&name.len()))
            .then_some(())?;
        let block = self.blocks.get(place);
        let bytes = Some(block.bytes as usize).filter(|it| *it <= BEGINNING_BYTES)?;
        let mut stored = [name.len() as u8; TEXT as usize];
        stored[1..=name.len()].copy_from_slice(name);
        let found = search(&memory.beginning(block.id)[..bytes], &stored[..=name.len()])?;
        Some(found.map(|at| at..at + 1 + name.len()))
    }
}

/// Names often share a prefix, so the last two bytes are compared first.
fn search(bytes: &[u8], stored: &[u8]) -> Option<Option<usize>> {
    #[cfg(target_arch = "aarch64")]
    use memchr::arch::aarch64::neon::packedpair::Finder;
    #[cfg(target_arch = "x86_64")]
    use memchr::arch::x86_64::avx2::packedpair::Finder;

    let last = stored.len() as u8 - 1;
    let finder = Finder::with_pair(stored, Pair::with_indices(stored, last, last - 1)?)?;
    (bytes.len() >= finder.min_haystack_len()).then(|| finder.find(bytes, stored))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::layout::{Layout, push_string};
    use crate::testing::Heap;
    use ringlane_seeded::prelude::*;

    proptest! {
        #[test]
        fn a_member_is_never_found_within_another(
            texts in prop::collection::btree_set("[ab]{1,12}", 100..400),
            others in prop::collection::btree_set("[ab\x01\x02]{1,5}", 0..3),
            sought in prop::collection::vec("[ab\x01]{1,3}", 20),
        ) {
            let (mut set, mut memory) = (Sequence::new(Layout::Member), Heap::default());
            set.spread(&mut memory).unwrap();
            let mut added = BTreeSet::new();
            for members in [&texts, &(&others - &texts)] {
                for member in members {
                    let mut element = Vec::new();
                    push_string(&mut element, member.as_bytes());
                    set.insert_hashed(&element, 7, &mut memory).unwrap();
                    added.insert(member.clone());
                }
                prop_assert_eq!(set.is_text, added.iter().flat_map(|it| it.bytes()).all(|it| it >= TEXT));
                for name in sought.iter().chain(&added) {
                    let found = set.find(name.as_bytes(), 7, &memory);
                    let found = found.map(|it| &set.get(&it, &memory)[1..]);
                    prop_assert_eq!(found, added.get(name).map(String::as_bytes));
                }
            }
        }
    }
}
