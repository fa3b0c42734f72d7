//! Tests the loans of item memory.

use std::panic::{AssertUnwindSafe, catch_unwind};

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
fn a_loan_fills_its_value_while_the_shard_works() {
    for bytes in VALUE_BYTES {
        let (mut shard, value) = (shard(), Vec::from_iter((0..bytes).map(|at| at as u8)));
        let staged = stage(&mut shard, bytes);
        let mut loan = shard.lend_staged(staged);
        for (number, part) in value.chunks(999).enumerate() {
            loan.write(number * 999, part);
            execute(&mut shard, Operation::Store(Store::set(part)));
        }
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
    let mut token = None;
    shard.pin_for_other_core(|it| {
        token = Some(it.pin_value(item, part.start.addr()..part.end.addr()))
    });
    assert_eq!(shard.foreign_pin_bytes_max(), free - VALUE_BYTES[0] as u64);
    let staged = stage(&mut shard, VALUE_BYTES[1]);
    drop(shard.lend_staged(staged));
    token.unwrap().send_back();
    assert!(shard.is_pinned(item) && shard.items.staged_bytes() > 0);
    shard.maintain(NOW, 1);
    assert!(!shard.is_pinned(item) && shard.items.staged_bytes() == 0);
}
