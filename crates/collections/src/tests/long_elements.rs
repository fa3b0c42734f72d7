//! A command that passes a long element does not read it.
use super::*;
use KeyCommand::*;

const LONG_BYTES: usize = 50_000;

/// Runs the commands of `fill`, in which `LONG` stands for a long string, with several seeds. Then checks that
/// the `cases` have their replies without using a long block.
fn check(value_type: ValueType, fill: &[(KeyCommand, &str)], cases: &[(KeyCommand, &str, &str)]) {
    for seed in 0..16 {
        let mut bench = Bench { seed, ..Bench::new(value_type) };
        for (function, arguments) in fill {
            bench.ask(*function, &arguments.replace("LONG", &"x".repeat(LONG_BYTES)));
        }
        bench.memory.longest_used.set(0);
        for (function, arguments, reply) in cases {
            assert!(bench.ask(*function, arguments).starts_with(reply), "{function:?} {arguments}");
            assert!(bench.memory.longest_used.get() < LONG_BYTES, "{function:?} {arguments}");
        }
    }
}

#[test]
fn in_a_hash() {
    let cases = [
        (HIncrBy, "views 1", ":1"),
        (HGet, "none", "_"),
        (HExists, "body", ":1"),
        (HStrLen, "body", ":50000"),
        (HSetNx, "body 1", ":0"),
        (HSet, "a 1 b 2 c 3 d 4", ":4"),
        (HDel, "a b c d", ":4"),
        (HKeys, "", "*2"),
        (HRandField, "2", "*2"),
        (HScan, "0 NOVALUES", "*2 0 *2"),
    ];
    check(ValueType::Hash, &[(HSet, "body LONG views 0")], &cases);
    check(ValueType::Hash, &[(HSet, "views 0 body LONG")], &cases);
    check(ValueType::Hash, &[(HSet, "body LONG"), (HSet, "body 1")], &[(HGet, "body", "1")]);
}

#[test]
fn in_a_list() {
    let cases = [
        (LPos, "b", ":2"),
        (LPos, "a RANK -1", ":0"),
        (LInsert, "BEFORE b c", ":4"),
        (LRem, "0 c", ":1"),
        (LRem, "-1 a", ":1"),
        (LPush, "d", ":3"),
        (RPop, "", "b"),
        (LPos, "d RANK -1", ":0"),
    ];
    check(ValueType::List, &[(RPush, "a LONG b")], &cases);
}

#[test]
fn in_a_set() {
    let cases = [(SIsMember, "a", ":1"), (SIsMember, "none", ":0"), (SRem, "b c d", ":0")];
    check(ValueType::Set, &[(SAdd, "a LONG")], &cases);
    check(ValueType::Set, &[(SAdd, "LONG a")], &cases);
}

#[test]
fn in_a_sorted_set() {
    let cases =
        [(ZScore, "a", ",1"), (ZScore, "none", "_"), (ZRank, "b", ":2"), (ZCount, "2.5 9", ":1")];
    check(ValueType::SortedSet, &[(ZAdd, "1 a 2 LONG 3 b")], &cases);
}
