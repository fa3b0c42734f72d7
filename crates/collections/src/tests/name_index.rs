//! A large sorted set stores a long member once, unless another has its score.
use super::*;
use KeyCommand::*;

fn name_of(number: u16) -> String {
    let bytes = [5, 24, 25, 100, 100, 300, 2000, 2001][usize::from(number % 8)];
    format!("{number:0bytes$}")
}

/// The members and scores that a whole ZSCAN returns.
fn scanned(set: &mut Bench, count: usize) -> Vec<(String, i64)> {
    let mut cursor = "0".to_owned();
    let mut found = Vec::new();
    loop {
        let reply = set.ask(ZScan, &format!("{cursor} COUNT {count}"));
        let words = Vec::from_iter(reply.split(' '));
        found.extend(words[3..].chunks(2).map(|it| (it[0].to_owned(), it[1].parse().unwrap())));
        assert!(words[1] != cursor || cursor == "0", "the scan stands still");
        cursor = words[1].to_owned();
        if cursor == "0" {
            found.sort();
            return found;
        }
    }
}

#[test]
fn long_members_are_stored_once_and_a_scan_of_them_fits_its_replies() {
    let mut set = Bench::new(ValueType::SortedSet);
    (0..3000).for_each(|it| _ = set.ask(ZAdd, &format!("{it} {it:02000}")));
    assert_eq!(set.collection.bytes(), 3000 * (2011 + 17));
    assert_eq!(scanned(&mut set, 2000).len(), 3000);
    assert_eq!(set.ask(ZAdd, "7 short"), ":1");
    assert_eq!(set.collection.bytes(), 3000 * (2011 + 17) + 2 * 14 + 2011 - 17);
    assert_eq!(set.ask(ZScore, &format!("{:02000}", 7)), ",7");
}

#[test]
fn a_scan_of_a_few_long_members_shows_each_once() {
    let mut set = Bench::new(ValueType::SortedSet);
    let members = Vec::from_iter((0..20).map(|it| (format!("{it:02000}"), it)));
    members.iter().for_each(|(name, score)| _ = set.ask(ZAdd, &format!("{score} {name}")));
    assert!(set.collection.has_abbreviations() && set.collection.scores.is_packed());
    assert_eq!(scanned(&mut set, 3), members);
}

#[test]
fn a_member_is_not_taken_for_another_with_its_hash() {
    let mut set = Bench::new(ValueType::SortedSet);
    (0..200).for_each(|it| _ = set.ask(ZAdd, &format!("{it} {it:030}")));
    let absent = format!("{:030}", 999);
    let mut entry = Vec::new();
    layout::push_abbreviation(&mut entry, sequence::hash(absent.as_bytes(), set.seed));
    entry.extend(7_f64.to_le_bytes());
    set.collection.scores.insert_hashed(&entry, set.seed, &mut set.memory).unwrap();
    assert_eq!(set.ask(ZScore, &absent), "_");
    assert_eq!([set.ask(ZAdd, &format!("0.5 {absent}")), set.ask(ZScore, &absent)], [":1", ",0.5"]);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(cases(24, 256)))]

    #[test]
    fn members_keep_their_scores_through_ties_and_refusals(
        steps in prop::collection::vec((0..16u8, 0..400u16, -300..300i64, 0..12usize), 400..1200),
    ) {
        let mut set = Bench::new(ValueType::SortedSet);
        let mut naive = BTreeMap::new();
        for (kind, number, score, free_blocks) in steps {
            let name = name_of(number);
            set.memory.left = free_blocks;
            match kind {
                0 => {
                    let removed = u8::from(naive.remove(&name).is_some());
                    prop_assert_eq!(set.ask(ZRem, &name), format!(":{removed}"));
                }
                1 => {
                    naive.retain(|_, other| !(score..=score + 3).contains(other));
                    set.ask(ZRemRangeByScore, &format!("{score} {}", score + 3));
                }
                _ => {
                    // The first index needs many blocks.
                    set.memory.left += if set.collection.has_name_index() { 0 } else { 200 * free_blocks };
                    let bytes = set.collection.bytes();
                    if set.ask(ZAdd, &format!("{score} {name}")).starts_with("-OOM") {
                        prop_assert_eq!(set.collection.bytes(), bytes);
                    } else {
                        naive.insert(name, score);
                    }
                }
            }
        }
        for name in (0..400).map(name_of) {
            let expected = naive.get(&name).map_or("_".into(), |score| format!(",{score}"));
            prop_assert_eq!(set.ask(ZScore, &name), expected);
        }
        prop_assert_eq!(set.collection.scores.count(), naive.len());
        prop_assert_eq!(scanned(&mut set, 10), Vec::from_iter(naive));
    }
}
