//! Reply cursors: send a long reply in parts, from a large collection as it was when the command
//! executed.
//!
//! The collection's blocks are [frozen](crate::observers::snapshot::frozen) and the key is released
//! at once, so a slow reader blocks no other client. If the collection is removed meanwhile, its
//! memory stays allocated. The additional memory that cursors (*readings* in the code) hold is
//! bounded. A cursor that would exceed the bound, or whose client has stopped reading, is ended,
//! and so is its connection.

use std::time::Duration;

use super::Observers;
use super::snapshot::frozen::{Frozen, freeze_blocks, preserve_frozen, with_frozen_block};
use crate::items::Items;
use ringlane_collections::{BlockId, LongReply};
use ringlane_functions::Scratch;
use ringlane_memory::item::{self, Head};
use ringlane_types::data::DataWriter;
use ringlane_types::hash::KeyHash;
use ringlane_types::request::ItemRef;
use ringlane_types::time::Instant;

/// A part ends with the block that makes it this long.
const PART_BYTES: usize = 48 << 10;
/// Memory limit of a core's reply cursors: block lists, and copies of changed blocks.
const HELD_BYTES_MAX: usize = 32 << 20;
/// How long a cursor waits for its client: normally, and while another cursor needs its memory.
const PATIENCE: Duration = Duration::from_secs(60);
const PATIENCE_WHEN_FULL: Duration = Duration::from_secs(2);

const TOO_MANY: &[u8] =
    b"-OOM too many long answers are being sent: try again, or use a SCAN command\r\n";

/// A shard's reply cursors.
#[derive(Default)]
pub(super) struct Readings {
    all: Vec<ReplyCursor>,
    last_number: u64,
    /// The items and chains of collections that were removed while they were read.
    removed: Vec<(ItemRef, u32)>,
}

struct ReplyCursor {
    /// The number of the next part. A part that is requested twice was lost in transit, so the
    /// whole reply is lost.
    number: u64,
    hash: KeyHash,
    frozen: Frozen,
    rest: LongReply,
    /// When its last part was written.
    used: Instant,
}

impl Readings {
    #[inline]
    pub(super) fn are_none(&self) -> bool {
        self.all.is_empty()
    }

    /// A number for a ticket that no earlier process of this node has given out.
    pub(super) fn next_number(&mut self, now: Instant) -> u64 {
        self.last_number = (self.last_number + 1).max(now.as_millis() << 16);
        self.last_number
    }

    fn bytes(&self) -> usize {
        self.all.iter().map(|reading| PART_BYTES + reading.frozen.bytes()).sum()
    }

    fn need(&self, chain: u32) -> bool {
        self.all.iter().any(|reading| reading.frozen.chain == Some(chain))
    }
}

/// Reply bytes that count as the same work as moving one item.
pub(crate) const REPLY_BYTES_PER_WORK: usize = 128;

impl Observers {
    /// Opens a cursor for the long reply that the last command began on the collection in `head`,
    /// and writes the first part. Returns an error reply if too many cursors are open.
    #[cold]
    pub(crate) fn begin_reading(
        &mut self,
        head: &Head,
        mut rest: LongReply,
        now: Instant,
        scratch: &mut Scratch,
        items: &mut Items,
    ) -> Result<(), &'static [u8]> {
        if self.readings.bytes() > HELD_BYTES_MAX / 2 {
            self.end_readings(items, |reading| now.since(reading.used) >= PATIENCE_WHEN_FULL);
        }
        // The other half is for copies.
        if self.readings.bytes() > HELD_BYTES_MAX / 2 {
            return Err(TOO_MANY);
        }
        let chain = head.chain(items.memory()).expect("it is large");
        let collection = items.chain(chain).collection.as_ref().expect("one of this type");
        let frozen = freeze_blocks((head, chain), rest.blocks(collection), now, items);
        self.write_part(
            ReplyCursor { number: 0, hash: items.hash_of(head), frozen, rest, used: now },
            scratch,
            items,
        );
        Ok(())
    }

    /// Writes the next part of the cursor with this `number`. Returns false if there is none.
    pub(crate) fn write_next_part(
        &mut self,
        number: u64,
        hash: KeyHash,
        now: Instant,
        scratch: &mut Scratch,
        items: &mut Items,
    ) -> bool {
        let all = &mut self.readings.all;
        let Some(at) = all.iter().position(|it| it.number == number && it.hash == hash) else {
            return false;
        };
        let reading = ReplyCursor { used: now, ..all.swap_remove(at) };
        scratch.reply.clear();
        self.write_part(reading, scratch, items);
        true
    }

    /// A number for a ticket that no cursor has.
    pub(crate) fn next_ticket(&mut self, now: Instant) -> u64 {
        self.readings.next_number(now)
    }

    #[cfg(test)]
    pub(crate) fn last_ticket(&self) -> u64 {
        self.readings.last_number
    }

    fn write_part(&mut self, mut reading: ReplyCursor, scratch: &mut Scratch, items: &mut Items) {
        let (mut reply, mut has_more) = (std::mem::take(&mut scratch.reply), true);
        // Expired fields add nothing to the reply, so the number of blocks is limited too.
        for _ in 0..PART_BYTES >> 10 {
            has_more = with_frozen_block(&mut reading.frozen, items, |elements| {
                reading.rest.write_block(elements, &mut DataWriter(&mut reply));
            });
            if !has_more || reply.len() >= PART_BYTES {
                break;
            }
        }
        reading.number = self.readings.next_number(reading.used);
        DataWriter(&mut reply).make_part(has_more.then_some(reading.number));
        items.add_work((reply.len() / REPLY_BYTES_PER_WORK) as u32);
        scratch.reply = reply;
        self.readings.all.extend(has_more.then_some(reading));
        self.end_readings(items, |_| false);
    }

    /// Lets cursors copy a block that is about to change or be freed.
    pub(super) fn preserve_for_readings(
        &mut self,
        owner: ItemRef,
        block: BlockId,
        is_new: bool,
        items: &Items,
    ) {
        let readings = &mut self.readings;
        for reading in &mut readings.all {
            preserve_frozen(&mut reading.frozen, owner, block, is_new, items);
        }
        if readings.bytes() > HELD_BYTES_MAX
            && let Some(at) =
                (0..readings.all.len()).max_by_key(|at| readings.all[*at].frozen.bytes())
        {
            readings.all.swap_remove(at);
        }
    }

    /// Defers freeing an item while a cursor reads its chain. False if none does.
    pub(crate) fn keep_for_readings(
        &mut self,
        item: ItemRef,
        chain: u32,
        items: &mut Items,
    ) -> bool {
        let is_needed = self.readings.need(chain);
        if is_needed {
            let head = Head::read(items.memory(), item);
            item::set_large_bytes(items.memory_mut(), &head, 0);
            item::write_staged(items.memory_mut(), item);
            items.slab_mut().hold(item);
            self.readings.removed.push((item, chain));
        }
        is_needed
    }

    /// Ends the cursors whose clients have stalled.
    #[inline]
    pub(crate) fn end_stale_readings(&mut self, now: Instant, items: &mut Items) {
        let readings = &self.readings;
        if !readings.are_none() || !readings.removed.is_empty() {
            self.end_readings(items, |reading| now.since(reading.used) >= PATIENCE);
        }
    }

    /// Whether a reply is being sent from the collection of this item.
    pub(crate) fn has_readings_of(&self, head: &Head, items: &Items) -> bool {
        head.chain(items.memory()).is_some_and(|chain| self.readings.need(chain))
    }

    /// Ends the cursors of an item whose memory is needed at once.
    pub(crate) fn end_readings_of(&mut self, head: &Head, items: &Items) {
        let chain = head.chain(items.memory());
        self.readings.all.retain(|reading| reading.frozen.chain != chain);
    }

    /// Ends all cursors.
    pub(crate) fn abandon_readings(&mut self, items: &mut Items) {
        self.end_readings(items, |_| true);
    }

    /// Ends the cursors that match `ends`, and frees the removed collections that no cursor reads
    /// any more.
    fn end_readings(&mut self, items: &mut Items, ends: impl Fn(&ReplyCursor) -> bool) {
        self.readings.all.retain(|reading| !ends(reading));
        while let readings = &mut self.readings
            && let Some(at) = readings.removed.iter().position(|(_, chain)| !readings.need(*chain))
        {
            let (item, chain) = readings.removed.swap_remove(at);
            items.slab_mut().unhold(item);
            items.changing(|items| items.free_item(item, chain, self));
        }
    }
}
