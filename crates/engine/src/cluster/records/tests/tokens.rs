//! Tests client-chosen CAS tokens.

use super::*;

#[test]
fn tokens_that_clients_ask_for_do_not_order_copies() {
    let mut bench = Bench::new();
    let store = Write { cas: Some(1), ..Write::set(b"1") };
    bench.run("k", v(5), Operation::Store(store));
    assert_eq!(bench.version("k"), Some(v(5)));
    let arithmetic = Arithmetic { cas: Some(1), ..Arithmetic::by(1, false) };
    bench.run("k", v(6), Operation::Arithmetic(arithmetic));
    assert_eq!(bench.version("k"), Some(v(6)));
    let empty = Delete { empty: Some(0), cas: Some(1), ..Delete::default() };
    bench.run("k", v(7), Operation::Delete(empty));
    assert_eq!(bench.version("k"), Some(v(7)));
}

#[test]
fn a_token_of_the_client_is_shown_and_compared_on_every_replica() {
    let (mut one, mut other) = (Bench::new(), Bench::new());
    let chained =
        |compare, cas| Operation::Store(Write { compare, cas: Some(cas), ..Write::set(b"x") });
    assert!(matches!(one.run("k", v(1), chained(None, 1000)), Response::Stored { cas: 1000, .. }));
    _ = other.merge("k", &one.read("k").unwrap().get());
    let touch = Operation::Get(Get { touch: Some(in_seconds(9)), ..Get::default() });
    assert!(matches!(other.run("k", v(2), touch), Response::Hit(hit) if hit.cas == 1000));
    assert!(matches!(other.run("k", v(3), chained(Some(v(2).0), 5)), Response::Exists));
    assert!(matches!(
        other.run("k", v(4), chained(Some(1000), 2000)),
        Response::Stored { cas: 2000, .. }
    ));
    other.set("k", v(5), "without a token", Deadline::NEVER);
}

#[test]
fn items_with_tokens_are_evicted_or_refused_when_there_are_too_many() {
    for eviction in [Eviction::Lru, Eviction::None] {
        let mut bench = Bench::of(&ShardConfig { eviction, ..ShardConfig::tiny() });
        let store = Operation::Store(Write { cas: Some(7), ..Write::set(b"") });
        let stored = (1..=10_000).filter(|&n| {
            let key = format!("{n}").into_bytes();
            let request =
                Request { key: &key, hash: bench.shard.hash_key(&key[..]), operation: store };
            matches!(
                bench.shard.execute_as(&request, v(n).0, START),
                Response::Stored { cas: 7, .. }
            )
        });
        let (stored, items) = (stored.count() as u64, bench.shard.gauges().items);
        assert_eq!(items, bench.shard.memory().len() as u64 / 256);
        assert_eq!(stored, if eviction == Eviction::None { items } else { 10_000 });
        let last = if eviction == Eviction::None { "1" } else { "10000" };
        assert!(matches!(bench.run(last, v(10_001), store), Response::Stored { cas: 7, .. }));
        bench.shard.check_invariants();
    }
}
