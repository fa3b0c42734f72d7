//! Medium collections and streams take little more memory than their elements.
use super::*;
use KeyCommand::*;

fn ranking(count: usize, bytes: usize) -> Bench {
    let mut set = Bench::new(ValueType::SortedSet);
    (0..count).for_each(|it| assert_eq!(set.ask(ZAdd, &format!("{it} {it:0bytes$}")), ":1"));
    set
}

#[test]
fn a_sorted_set_of_a_hundred_members_is_packed_unless_it_is_replicated() {
    let mut set = ranking(100, 16);
    assert_eq!(set.collection.packed(false).map(<[u8]>::len), Some(2 + 100 * 17));
    let mut replicated = Bench { is_replicated: true, ..Bench::new(ValueType::SortedSet) };
    (0..79).for_each(|it| _ = replicated.ask(ZAdd, &format!("{it} {it:016}")));
    assert_eq!(replicated.collection.packed(true).map(<[u8]>::len), Some(2 + 79 * 25));
    replicated.ask(ZAdd, &format!("79 {:016}", 79));
    assert!(!replicated.collection.is_packed());
}

#[test]
fn a_sorted_set_gets_an_index_only_with_many_members() {
    let (mut set, last) = (ranking(128, 100), format!("{:0100}", 127));
    assert!(!set.collection.has_name_index() && set.memory.used() < 128 * 125);
    assert_eq!(set.ask(ZIncrBy, &format!("-200 {last}")), ",-73");
    assert_eq!(set.ask(ZRank, &last), ":0");
    assert!(set.ask(ZScan, "0").starts_with("*2 0 *256 "));

    let used = set.memory.used();
    set.memory.left = 1;
    assert!(set.ask(ZAdd, "1 new").starts_with("-OOM"));
    assert_eq!((set.collection.has_name_index(), set.memory.used()), (false, used));
    set.memory.left = usize::MAX;
    assert_eq!([set.ask(ZAdd, "1 new"), set.ask(ZScore, &last)], [":1", ",-73"]);
    assert_eq!(set.collection.scores.count(), 129);
}

#[test]
fn blocks_fit_a_short_list_and_shrink_with_a_set() {
    let mut list = Bench::new(ValueType::List);
    for number in 1..=2000 {
        list.ask(RPush, &format!("{number:016}"));
        assert!(list.memory.used() <= number * 18 * 11 / 10, "{number}");
    }
    let mut set = Bench::new(ValueType::Set);
    (0..20_000).for_each(|it| _ = set.ask(SAdd, &format!("member:{it}")));
    (0..20_000).filter(|it| it % 10 < 7).for_each(|it| _ = set.ask(SRem, &format!("member:{it}")));
    assert!(set.memory.used() < 2 * set.collection.bytes(), "{}", set.memory.used());
}

#[test]
fn a_list_of_longer_elements_wastes_little_at_either_end_and_a_stack_keeps_its_blocks() {
    for (push, pop) in [(RPush, RPop), (LPush, LPop)] {
        let mut list = Bench::new(ValueType::List);
        (0..20_000).for_each(|it| _ = list.ask(push, &format!("{it:0100}")));
        assert!(list.memory.used() < 20_000 * 103, "{}", list.memory.used());
        (0..30).for_each(|it| _ = list.ask(push, &format!("{it:0100}")));
        let blocks = Vec::from_iter(list.collection.blocks());
        for _ in 0..3 {
            list.ask(pop, "10");
            assert!(list.collection.blocks().eq(blocks.iter().copied()));
            (0..10).for_each(|it| _ = list.ask(push, &format!("{it:0100}")));
        }
    }
}

#[test]
fn a_block_of_a_list_has_no_space_for_half_a_long_element() {
    let mut list = Bench::new(ValueType::List);
    (0..1000).for_each(|it| _ = list.ask(RPush, &format!("{it:03000}")));
    assert!(list.memory.used() < 1000 * 3020, "{}", list.memory.used());
}

fn event(number: usize) -> String {
    format!("user u{number:03} item {number} count {} state ok", number % 60)
}

#[test]
fn stream_entries_share_their_field_names() {
    for is_replicated in [false, true] {
        let mut stream = Bench { is_replicated, ..Bench::new(ValueType::Stream) };
        (0..1000).for_each(|it| _ = stream.ask(XAdd, &format!("1800000000000 * {}", event(it))));
        assert!(stream.memory.used() < 1000 * 26, "{}", stream.memory.used());
        let expected = format!("*1 *2 1800000000000-700 *8 {}", event(700));
        assert_eq!(stream.ask(XRange, "1800000000000-700 + COUNT 1"), expected);
    }
}

#[test]
fn a_stream_leaves_in_its_plain_form_and_is_compacted_again() {
    let mut stream = Bench::new(ValueType::Stream);
    // More lists of names than a stream shares, and an entry that is too long to be compacted.
    let words = |number: usize| match number {
        77 => format!("long {}", "v".repeat(5000)),
        _ => format!("kind{} {number}", number % 11),
    };
    (1..400).for_each(|it| _ = stream.ask(XAdd, &format!("0 {it}-1 {}", words(it))));
    assert_eq!(stream.ask(XDel, "5-1"), ":1");
    let (mut reader, mut strings) = (BlockReader::new(ValueType::Stream), Vec::new());
    for (block, bytes) in stream.collection.element_blocks() {
        let elements = &stream.memory.bytes(block)[..bytes as usize];
        reader.visit(elements, |string| Arguments::push(&mut strings, string));
    }
    let plain: Vec<_> = Arguments(&strings).collect();
    assert_eq!(plain.len(), 399);
    let id = (12_u128 << 64 | 1).to_be_bytes();
    assert_eq!(plain[11], [&id[..], b"$5\r\nkind1\r\n$2\r\n12\r\n"].concat());

    let mut copy = Bench::new(ValueType::Stream);
    assert_eq!(copy.ask_encoded(XLoad, &strings), ":399");
    assert_eq!(copy.ask(XRange, "- +"), stream.ask(XRange, "- +"));
    assert_eq!(copy.ask(Dump, ""), stream.ask(Dump, ""));
    assert!(copy.collection.bytes() <= stream.collection.bytes());
}

#[test]
fn a_stream_is_loaded_with_the_field_names_that_it_has_shared() {
    for others in [0, 8] {
        let mut stream = Bench::new(ValueType::Stream);
        let names = (0..300).map(|it| if (1..=others).contains(&it) { it } else { 0 });
        names.for_each(|name| _ = stream.ask(XAdd, &format!("1 * {name:0100} value")));
        assert_eq!(stream.ask(XTrim, "MAXLEN 299"), ":1");
        let (mut strings, mut copy) = (Vec::new(), Bench::new(ValueType::Stream));
        let mut reader = BlockReader::new(ValueType::Stream);
        for (block, bytes) in stream.collection.element_blocks() {
            let elements = &stream.memory.bytes(block)[..bytes as usize];
            reader.visit(elements, |string| Arguments::push(&mut strings, string));
        }
        let floor_bytes = Arguments(&strings).next().unwrap().len();
        assert_eq!(
            floor_bytes == 16 + 31,
            others == 0,
            "the names are saved only if they are needed"
        );
        assert_eq!(copy.ask_encoded(XLoad, &strings), ":300");
        assert!(copy.collection.bytes() <= stream.collection.bytes() + 110);
    }
}

/// Adds an entry of the kind with this field name to a stream of at most `length` entries.
fn add_kind(stream: &mut Bench, name: &str, number: usize, length: usize) {
    stream.ask(XAdd, &format!("1 MAXLEN {length} * {name} {number}"));
}

#[test]
fn a_stream_forgets_the_field_names_that_no_entry_uses() {
    let name = "customer_identifier_of_the_order";
    for length in [20, 1000] {
        let [mut old, mut new] = [(); 2].map(|()| Bench::new(ValueType::Stream));
        (0..800).for_each(|it| add_kind(&mut old, &format!("version{}", it / 100), it, length));
        for stream in [&mut old, &mut new] {
            (0..3 * length).for_each(|it| add_kind(stream, name, it, length));
        }
        assert!(old.collection.bytes() < new.collection.bytes() + 200 + length, "{length}");
    }
}

proptest! {
    #[test]
    fn entries_keep_their_field_names_while_others_are_forgotten(
        runs in prop::collection::vec((0..12u8, 1..60usize), 10..40),
        length in prop_oneof![1..30usize, 250..400usize],
    ) {
        let mut stream = Bench::new(ValueType::Stream);
        let kinds = runs.iter().flat_map(|&(kind, count)| std::iter::repeat_n(kind, count));
        let names = Vec::from_iter(kinds.map(|kind| format!("field{}", "x".repeat(kind.into()))));
        for (number, name) in names.iter().enumerate() {
            add_kind(&mut stream, name, number, length);
            if number % 16 == 0 {
                let all = stream.ask(XRange, "- +");
                let found = all.split(' ').filter(|word| word.starts_with("field"));
                prop_assert!(found.eq(&names[(number + 1).saturating_sub(length)..=number]));
            }
        }
    }
}
