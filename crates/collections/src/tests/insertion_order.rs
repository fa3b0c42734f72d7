//! Small hashes and sets list their elements in the order of insertion.
use super::*;
use KeyCommand::*;

fn names(count: usize, bytes: usize) -> Vec<String> {
    (0..count).map(|number| format!("n{number:0width$}", width = bytes - 1)).collect()
}

fn listed(names: &[String]) -> String {
    format!("*{} {}", names.len(), names.join(" "))
}

fn hash_of(fields: &[String], value: &str) -> Bench {
    let mut hash = Bench::new(ValueType::Hash);
    fields.iter().for_each(|it| assert_eq!(hash.ask(HSet, &format!("{it} {value}")), ":1"));
    hash
}

#[test]
fn a_hash_keeps_its_order_up_to_the_thresholds_of_redis() {
    let (mut fields, long) = (names(512, 64), "v".repeat(64));
    let mut hash = hash_of(&fields, "v");
    for field in fields.iter().rev() {
        assert_eq!(hash.ask(HSet, &format!("{field} {long}")), ":0");
    }
    fields.rotate_left(1);
    assert_eq!(hash.ask(HDel, &fields[511]), ":1");
    assert_eq!(hash.ask(HSet, &format!("{} {long}", fields[511])), ":1");
    assert_eq!(hash.ask(HKeys, ""), listed(&fields));
    assert!(hash.ask(HScan, "0").starts_with("*2 0 *1024 "), "one call returns all");
}

#[test]
fn a_set_keeps_its_order_up_to_the_thresholds_of_redis() {
    let (members, mut set) = (names(128, 64), Bench::new(ValueType::Set));
    assert_eq!(set.ask(SAdd, &members.join(" ")), ":128");
    assert_eq!(set.ask(SMembers, "")[1..], listed(&members)[1..]);
}

#[test]
fn raised_thresholds_keep_the_order_of_longer_strings() {
    let (names, value) = (names(600, 300), "v".repeat(300));
    let (mut hash, mut set) = (Bench::new(ValueType::Hash), Bench::new(ValueType::Set));
    let raised = Thresholds { hash_entries: 600, hash_value: 300, ..Thresholds::default() };
    hash.thresholds = raised;
    set.thresholds = Thresholds { set_entries: 600, set_value: 300, ..raised };
    for name in &names {
        assert_eq!(hash.ask(HSet, &format!("{name} {value}")), ":1");
        assert_eq!(set.ask(SAdd, name), ":1");
    }
    assert_eq!(hash.ask(HKeys, ""), listed(&names));
    assert_eq!(set.ask(SMembers, "")[1..], listed(&names)[1..]);
}

#[test]
fn no_threshold_keeps_more_than_the_limit_in_one_block() {
    let mut hash = Bench::new(ValueType::Hash);
    hash.thresholds = Thresholds { hash_entries: 9999, hash_value: 9999, ..Thresholds::default() };
    let value = "v".repeat(8000);
    let fitting = crate::thresholds::ORDERED_BYTES_MAX / value.len();
    for (count, name) in names(fitting + 1, 8).iter().enumerate() {
        assert!(count > fitting - 5 || hash.collection.block_count() <= 1);
        assert_eq!(hash.ask(HSet, &format!("{name} {value}")), ":1");
    }
    assert!(hash.collection.block_count() > fitting / 2);
    assert_eq!(hash.ask(HGet, "n0000007"), value);
}

#[test]
fn a_hash_that_is_no_longer_small_gets_blocks_of_the_normal_size() {
    let (fields, value) = (names(513, 20), "v".repeat(40));
    let mut hash = hash_of(&fields[..512], &value);
    assert_eq!(hash.collection.block_count(), 1);
    let last = format!("{} {value}", fields[512]);

    let used = hash.memory.used();
    hash.memory.left = 5;
    assert!(hash.ask(HSet, &last).starts_with("-OOM"));
    assert_eq!((hash.ask(HKeys, ""), hash.memory.used()), (listed(&fields[..512]), used));

    hash.memory.left = usize::MAX;
    assert_eq!(hash.ask(HSet, &last), ":1");
    let normal = hash.collection.block_count() * crate::sequence::BLOCK_BYTES;
    assert!((normal - crate::sequence::BLOCK_BYTES / 8..=normal).contains(&hash.memory.used()));
    fields.iter().for_each(|field| assert_eq!(hash.ask(HGet, field), value));
}
