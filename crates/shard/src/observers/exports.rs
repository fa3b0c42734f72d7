//! Sends a large collection to another node in pieces, as it was at one version.
//!
//! The collection is [frozen](super::snapshot::frozen) as for a snapshot, so clients can continue
//! to change it.

use super::Observers;
use super::snapshot::frozen::{Frozen, freeze, preserve_frozen, visit_frozen_block};
use crate::items::Items;
use ringlane_collections::BlockId;
use ringlane_memory::item::Head;
use ringlane_snapshot::put_element;
use ringlane_types::ValueType;
use ringlane_types::request::ItemRef;
use ringlane_types::time::Instant;

/// A piece ends with the block that reaches this many strings, to bound the import's work per turn.
const PIECE_STRINGS: usize = 256;

/// Multiplier for lists, whose elements need no lookup.
const LIST_TIMES: usize = 4;

/// A collection that is being sent.
pub(super) struct Export {
    number: u64,
    value_type: ValueType,
    frozen: Frozen,
    /// The item, if the export must outlive its removal.
    pinned: Option<ItemRef>,
}

impl Observers {
    /// Begins the export with this `number`, which `pins` the item if it must outlive a removal.
    /// Returns `None` unless the item is a large collection.
    pub(crate) fn add_export(
        &mut self,
        head: &Head,
        number: u64,
        pins: bool,
        now: Instant,
        items: &mut Items,
    ) -> Option<()> {
        let value_type = Some(items.type_of(head)).filter(|it| *it != ValueType::String)?;
        let frozen = freeze(head, head.chain(items.memory())?, now, items);
        if pins {
            items.pin_exempt(head.item);
        }
        self.exports.push(Export { number, value_type, frozen, pinned: pins.then_some(head.item) });
        Some(())
    }

    pub(crate) fn has_exports(&self) -> bool {
        !self.exports.is_empty()
    }

    /// Ends the export with this `number`, if it has not ended.
    pub(crate) fn abandon_export(&mut self, number: u64, items: &mut Items) {
        if let Some(at) = self.exports.iter().position(|it| it.number == number) {
            let export = self.exports.swap_remove(at);
            self.end_export(export, items);
        }
    }

    pub(crate) fn abandon_exports(&mut self, items: &mut Items) {
        while let Some(export) = self.exports.pop() {
            self.end_export(export, items);
        }
    }

    fn end_export(&mut self, export: Export, items: &mut Items) {
        if let Some(item) = export.pinned {
            items.changing(|items| items.unpin(item, self));
        }
    }

    pub(crate) fn export(
        &mut self,
        number: u64,
        bytes: usize,
        piece: &mut Vec<u8>,
        items: &mut Items,
    ) -> Option<bool> {
        let exports = &mut self.exports;
        let mut export = exports.swap_remove(exports.iter().position(|it| it.number == number)?);
        let times = if export.value_type == ValueType::List { LIST_TIMES } else { 1 };
        let (full, mut strings) = (piece.len() + bytes, 0);
        piece.push(export.value_type as u8);
        loop {
            let has_more = visit_frozen_block(&mut export.frozen, items, |string| {
                put_element(string, piece);
                strings += 1;
            });
            if !has_more {
                self.end_export(export, items);
                return Some(false);
            }
            if piece.len() >= full || strings >= times * PIECE_STRINGS {
                self.exports.push(export);
                return Some(true);
            }
        }
    }

    /// Lets exports copy a block that is about to change or be freed.
    pub(super) fn preserve_for_exports(
        &mut self,
        owner: ItemRef,
        block: BlockId,
        is_new: bool,
        items: &Items,
    ) {
        for export in
            self.exports.iter_mut().filter(|it| it.pinned.is_none_or(|item| item == owner))
        {
            preserve_frozen(&mut export.frozen, owner, block, is_new, items);
        }
    }

    /// Ends the exports of a collection whose blocks are being freed.
    pub(crate) fn end_exports_of(&mut self, chain: u32) {
        self.exports.retain(|export| export.frozen.chain != Some(chain));
    }
}
