//! Sets and changes the expiry times of items, and keeps the timing wheel that expires them up to
//! date.

use super::Items;
use ringlane_memory::deadline;
use ringlane_memory::item::{self, Head};
use ringlane_types::Budget;
use ringlane_types::request::ItemRef;
use ringlane_types::time::{Deadline, Instant};

impl Items {
    /// Changes the deadline of an indexed item that has a TTL block.
    #[inline(always)]
    pub(crate) fn change_deadline(&mut self, head: &Head, deadline: Deadline, now: Instant) {
        let old = self.deadline_of(head);
        let linked = item::previous(self.slab.memory(), head.item) != 0;
        // An item that expires later than its slot is moved when the slot is due.
        let stays = linked && deadline >= old && !deadline.is_never();
        if linked && !stays {
            self.wheel.unlink(self.slab.memory_mut(), head.item);
        }
        self.write_deadline(head.item, deadline, now);
        if !stays && !deadline.is_never() {
            self.wheel.link(self.slab.memory_mut(), head.item);
        }
    }

    /// Gives a deadline to an indexed item whose TTL block is new.
    #[inline]
    pub(crate) fn add_deadline(&mut self, item: ItemRef, deadline: Deadline, now: Instant) {
        self.write_deadline(item, deadline, now);
        self.wheel.link(self.slab.memory_mut(), item);
    }

    /// Writes a deadline into an item's TTL block, without moving the item in the wheel.
    #[inline]
    pub(crate) fn write_deadline(&mut self, item: ItemRef, deadline: Deadline, now: Instant) {
        let code = self.deadline_code(item, deadline, now);
        item::set_deadline_code(self.slab.memory_mut(), item, code);
    }

    /// The code that the caller writes into the TTL block of `item`.
    #[inline(always)]
    pub(crate) fn deadline_code(&mut self, item: ItemRef, deadline: Deadline, now: Instant) -> u32 {
        self.wheel.skip_idle_time(now);
        self.wheel.code(&mut self.slab, item, deadline)
    }

    /// Gives the copy at `to` what the item's TTL block omits of its deadline.
    pub(super) fn copy_distant_deadline(&mut self, head: &Head, to: ItemRef) {
        let code = head.deadline_code(self.slab.memory());
        if deadline::is_coarse(code) {
            self.slab.set_distant_deadline(to, self.wheel.deadline(code), self.deadline_of(head));
        }
    }

    /// See [`Shard::hold_expiry`](crate::Shard::hold_expiry).
    pub(crate) fn hold_expiry(&mut self, time: Option<Instant>) {
        self.wheel.hold(time);
    }

    /// Takes the next expired item out of the wheel. The caller removes the item.
    pub(crate) fn next_expired(&mut self, now: Instant, budget: &mut Budget) -> Option<Head> {
        let now = self.wheel.expiry_time(now);
        loop {
            let item = self.wheel.next_expired(self.slab.memory_mut(), now, budget)?;
            let head = Head::read(self.slab.memory(), item);
            match self.deadline_of(&head) {
                deadline if deadline.is_past(now) => return Some(head),
                // The item's code was coarse.
                deadline => self.add_deadline(item, deadline, now),
            }
        }
    }

    pub(crate) fn rewind_wheel(&mut self, former: Instant, now: Instant) {
        self.present = now;
        self.changing(|items| items.wheel.rewind(&mut items.slab, former, now));
    }
}
