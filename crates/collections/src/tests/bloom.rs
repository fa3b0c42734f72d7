//! Tests Bloom filters.

use super::*;
use KeyCommand::*;

fn items(prefix: &str, numbers: std::ops::Range<usize>) -> String {
    Vec::from_iter(numbers.map(|number| format!("{prefix}{number}"))).join(" ")
}

#[test]
fn filters_answer_as_in_redis() {
    Bench::new(ValueType::Bloom).replies(&[
        (BloomExists, "a", "#f"),
        (BloomCard, "", ":0"),
        (BloomInfo, "", "-ERR not found"),
        (BloomInsert, "NOCREATE ITEMS a", "-ERR not found"),
        (BloomInsert, "ITEMS", "-ERR syntax error"),
        (BloomReserve, "1 10", "-ERR (0 < error rate range < 1)"),
        (BloomReserve, "nan 10", "-ERR (0 < error rate range < 1)"),
        (BloomReserve, "0.1 0", "-ERR (capacity should be larger than 0)"),
        (BloomReserve, "0.1 9 EXPANSION 2 NONSCALING", "-ERR Nonscaling filters cannot expand"),
        (
            BloomReserve,
            "0.1 9000000000000000000",
            "-ERR a filter has at most 512 MiB and 1024 layers",
        ),
        (BloomReserve, "0.001 3 nonscaling", "+OK"),
        (BloomReserve, "0.001 3", "-ERR item exists"),
        (BloomAdd, "a", "#t"),
        (BloomMAdd, "a b c d", "*4 #f #t #t -ERR non scaling filter is full"),
        (BloomAdd, "d", "-ERR non scaling filter is full"),
        (BloomMExists, "a d", "*2 #t #f"),
        (BloomCard, "", ":3"),
        (BloomInfo, "expansion", "%1 +Expansion rate _"),
        (BloomInfo, "CAPACITY", "%1 +Capacity :3"),
    ]);
}

#[test]
fn a_full_filter_has_all_its_items_and_keeps_its_error_rate() {
    const PROBES: usize = 100_000;
    for (terms, error, count) in [
        ("0.0625 20000 NONSCALING", 0.0625, 20_000),
        ("0.00390625 20000 NONSCALING", 0.003_906_25, 20_000),
        ("0.01 100", 0.01, 25_000),
        ("0.01 500 EXPANSION 1", 0.01, 10_000),
    ] {
        let mut bench = Bench::new(ValueType::Bloom);
        assert_eq!(bench.ask(BloomReserve, terms), "+OK");
        assert!(!bench.ask(BloomMAdd, &items("in", 0..count)).contains('-'));
        assert_eq!(bench.ask(BloomMExists, &items("in", 0..count)).matches("#t").count(), count);
        let wrong = bench.ask(BloomMExists, &items("out", 0..PROBES)).matches("#t").count();
        assert!((wrong as f64) < error * PROBES as f64, "{terms}: {wrong} of {PROBES}");
    }
}

#[test]
fn a_filter_without_memory_refuses_an_item_and_keeps_the_others() {
    for blocks in 0..12 {
        let mut bench = Bench::new(ValueType::Bloom);
        bench.memory.left = blocks;
        let is_taken =
            |number: &usize| bench.ask(BloomAdd, &format!("in{number}")).starts_with('#');
        let count = (0..).take_while(is_taken).count();
        bench.memory.left = usize::MAX;
        assert!(!bench.ask(BloomMAdd, &items("in", count..count + 2000)).contains('-'));
        assert!(!bench.ask(BloomMExists, &items("in", 0..count + 2000)).contains("#f"));
    }
}

#[test]
fn a_damaged_filter_gets_an_error() {
    let mut bench = Bench::new(ValueType::Bloom);
    bench.ask(BloomLoad, "short");
    assert_eq!(bench.ask(BloomAdd, "a"), "-ERR the filter was restored from a damaged payload");
}
