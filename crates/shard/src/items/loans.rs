//! Lends item memory to connections, which may be on other threads: staged values to receive into, and pins
//! to send from. A loan that ends away from its shard is collected later.

#![allow(unsafe_code)]

use super::Items;
use crate::Shard;
use ringlane_memory::region::{PinToken, Returned, StagedValue};
use ringlane_types::request::Staged;

impl Items {
    fn end_staged_loan(&mut self, staged: Staged) -> Staged {
        assert!(self.lent_staged.remove(&staged.item), "a loan ends once");
        staged
    }
}

impl Shard {
    /// Lends the value of a staged item until [`Shard::redeem_staged`], or until the loan is dropped.
    ///
    /// # Panics
    /// If the item is not staged, or is lent already.
    pub fn lend_staged(&mut self, staged: Staged) -> StagedValue {
        let items = &mut self.items;
        let spans = Vec::from_iter(items.staged_spans(&staged));
        spans.iter().for_each(|span| _ = items.staged_mut(span.range()));
        assert!(items.lent_staged.insert(staged.item), "a staged item is lent once");
        // SAFETY: the spans belong to a staged item, whose bytes the shard neither reads nor moves. While it is
        // in `lent_staged`, every attempt to write, store or free it panics.
        unsafe { items.slab.region().lend_staged(staged, spans) }
    }

    /// Ends the loan of a staged value, so that it can be stored.
    ///
    /// # Errors
    /// The loan, if it comes from another shard.
    pub fn redeem_staged(&mut self, value: StagedValue) -> Result<Staged, StagedValue> {
        let staged = self.items.slab.region().redeem(value)?;
        Ok(self.items.end_staged_loan(staged))
    }

    /// Whether [`Shard::release_pin`] takes `token`.
    pub fn has_issued(&self, token: &PinToken) -> bool {
        self.items.slab.region().has_issued(token)
    }

    /// The longest value that another core's connection may pin now. Such pins get only half of the share,
    /// because this core cannot close their readers when its own have to wait.
    pub fn foreign_pin_bytes_max(&self) -> u64 {
        (self.items.held_bytes_max() / 2).saturating_sub(self.items.pins.value_bytes())
    }

    /// Releases the memory of the loans that have ended elsewhere.
    #[inline]
    pub fn collect_loans(&mut self) {
        if self.items.slab.region().has_returned() {
            self.collect_returned();
        }
    }

    #[cold]
    fn collect_returned(&mut self) {
        while let Some(loan) = self.items.slab.region().take_returned() {
            match loan {
                Returned::Pin(item) => {
                    *self.items.pins.tokens_mut(item) -= 1;
                    self.unpin(item);
                }
                Returned::Staged(staged) => {
                    self.items.end_staged_loan(staged);
                    self.discard(staged);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::panic::{AssertUnwindSafe, catch_unwind};
    use std::thread;

    use crate::{Shard, ShardConfig, Staging};
    use ringlane_types::hash::HashSecret;
    use ringlane_types::request::{Body, Get, Operation, Request, Response, Staged, Store};
    use ringlane_types::time::{Deadline, Instant};

    const NOW: Instant = Instant::from_millis(1_700_000_000_000);
    /// One value in a single chunk, and one in several.
    const VALUE_BYTES: [usize; 2] = [5_000, 100_000];

    fn shard() -> Shard {
        let config = ShardConfig { item_bytes_max: 1 << 18, ..ShardConfig::tiny() };
        Shard::new(&config, HashSecret::of_seed(7), 0, 1)
    }

    fn stage(shard: &mut Shard, bytes: usize) -> Staged {
        let mut staging = Staging::new(1, 0, Deadline::NEVER, bytes as u32);
        shard.make_space(&mut staging, 1 << 20, NOW).unwrap().expect("one slice")
    }

    fn execute<'s>(shard: &'s mut Shard, operation: Operation<'_>) -> Response<'s> {
        shard.execute(&Request { key: b"k", hash: shard.hash_key(b"k"), operation }, NOW)
    }

    #[test]
    fn another_thread_fills_a_staged_value_while_the_shard_works() {
        for bytes in VALUE_BYTES {
            let (mut shard, value) = (shard(), Vec::from_iter((0..bytes).map(|at| at as u8)));
            let staged = stage(&mut shard, bytes);
            let mut loan = shard.lend_staged(staged);
            thread::scope(|scope| {
                scope.spawn(|| {
                    value.chunks(999).enumerate().for_each(|(n, it)| loan.write(n * 999, it));
                });
                execute(&mut shard, Operation::Store(Store::set(&value[1..])));
            });
            let loan = self::shard().redeem_staged(loan).expect_err("it is another shard's");
            let body = Body::Staged(shard.redeem_staged(loan).unwrap());
            execute(&mut shard, Operation::Store(Store { value: body, ..Store::set(b"") }));
            let Response::Hit(hit) = execute(&mut shard, Operation::Get(Get::default())) else {
                panic!("the value is stored")
            };
            assert!(hit.value.parts().flatten().eq(&value));
        }
    }

    #[test]
    fn only_its_loan_reaches_a_lent_value() {
        let mut shard = shard();
        let staged = stage(&mut shard, VALUE_BYTES[0]);
        let mut loan = shard.lend_staged(staged);
        let range = loan.spans()[0].range();
        let panics = |attempt: &mut dyn FnMut()| catch_unwind(AssertUnwindSafe(attempt)).is_err();
        assert!(panics(&mut || shard.staged_mut(range.clone()).fill(0)));
        assert!(panics(&mut || drop(shard.lend_staged(staged))));
        assert!(panics(&mut || shard.discard(staged)));
        assert!(panics(&mut || loan.part_mut(range.start - 1..range.end).fill(0)));
        assert!(panics(&mut || loan.write(VALUE_BYTES[0] - 1, b"xx")));
    }

    #[test]
    fn loans_that_end_elsewhere_are_collected_by_the_maintenance() {
        let mut shard = shard();
        execute(&mut shard, Operation::Store(Store::set(&[7; VALUE_BYTES[0]])));
        let Response::Hit(hit) = execute(&mut shard, Operation::Get(Get::default())) else {
            panic!("the value is stored")
        };
        let (item, part) = (hit.item.unwrap(), hit.value.parts().next().unwrap().as_ptr_range());
        let free = shard.foreign_pin_bytes_max();
        let token = shard.pin_value(item, part.start.addr()..part.end.addr());
        assert_eq!(shard.foreign_pin_bytes_max(), free - VALUE_BYTES[0] as u64);
        let staged = stage(&mut shard, VALUE_BYTES[1]);
        drop(shard.lend_staged(staged));
        token.send_back();
        assert!(shard.is_pinned(item) && shard.items.staged_bytes() > 0);
        shard.maintain(NOW, 1);
        assert!(!shard.is_pinned(item) && shard.items.staged_bytes() == 0);
    }
}
