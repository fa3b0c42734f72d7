//! Tests large collections in the replica store, including copies between two stores that hash
//! differently.

use super::*;
use ringlane_types::call::{Arguments, Call, KeyCommand};
use ringlane_types::key::Key;

/// What adds to each type, and what shows all of it.
const TYPES: [(KeyCommand, KeyCommand, &[&str]); 4] = [
    (KeyCommand::RPush, KeyCommand::LRange, &["0", "-1"]),
    (KeyCommand::SAdd, KeyCommand::SMembers, &[]),
    (KeyCommand::HSet, KeyCommand::HGetAll, &[]),
    (KeyCommand::ZAdd, KeyCommand::ZRange, &["0", "-1", "WITHSCORES"]),
];

fn key() -> Key<'static> {
    b"k".into()
}

fn nth(number: u64) -> Version {
    Version(Version::at(START).0 + number)
}

fn bench(seed: u64) -> Bench {
    let config =
        ShardConfig { memory_bytes: 16 << 20, item_bytes_max: 1 << 20, ..ShardConfig::tiny() };
    let mut shard = Shard::new(&config, Rc::new(HashSecret::of_seed(seed)), 0, 1);
    enable_tombstones(&mut shard, &RetentionTimes::default(), 0);
    Bench { shard, now: START }
}

impl Bench {
    fn call(
        &mut self,
        version: Version,
        function: KeyCommand,
        words: &[impl AsRef<str>],
    ) -> String {
        let mut list = Vec::new();
        words.iter().for_each(|word| Arguments::push(&mut list, word.as_ref().as_bytes()));
        match self.run("k", version, Operation::Call(Call::new(function, Arguments(&list)))) {
            Response::Data(data) if !data.0.starts_with(b"-") => {
                String::from_utf8_lossy(data.0).into()
            }
            other => panic!("{other:?}"),
        }
    }

    /// Adds numbers, which serve as elements, fields and scores alike.
    fn add(&mut self, version: Version, function: KeyCommand, numbers: std::ops::Range<u32>) {
        self.call(version, function, &Vec::from_iter(numbers.map(|it| format!("{it}.5"))));
    }

    fn shown(&mut self, function: KeyCommand, words: &[&str]) -> Vec<String> {
        let all = self.call(Version::NONE, function, words);
        let mut lines: Vec<_> = all.lines().map(String::from).collect();
        if words.is_empty() {
            lines.sort();
        }
        lines
    }
}

#[test]
fn a_copy_is_of_one_version_however_the_collection_changes_meanwhile() {
    for (add, visit, words) in TYPES {
        let (mut source, mut target) = (bench(1), bench(2));
        target.add(nth(1), add, 0..1000);
        source.add(nth(2), add, 0..6000);
        let (expected, record) = (source.shown(visit, words), source.read("k").unwrap());
        assert_eq!(target.merge("k", &record.get()), Merged::Behind);
        let export = source.store().begin_export(key(), START).unwrap();
        let (mut import, mut has_more, mut pieces) = (None, true, 0);
        while has_more {
            let mut piece = Vec::new();
            has_more = source.store().export(export, 4096, &mut piece).unwrap();
            assert!(piece.len() < 8192);
            import = Some(target.store().import(key(), import, &piece, START).unwrap());
            assert_eq!(target.version("k"), Some(nth(1)), "the older copy stays meanwhile");
            pieces += 1;
            source.add(
                nth(2 * pieces + 1),
                add,
                10_000 * pieces as u32..10_000 * pieces as u32 + 100,
            );
            let removal =
                [KeyCommand::RPop, KeyCommand::SPop, KeyCommand::HDel, KeyCommand::ZPopMax];
            let at = TYPES.iter().position(|it| it.0 == add).unwrap();
            source.call(nth(2 * pieces + 2), removal[at], &["150"]);
        }
        let merged = target.store().merge_imported(key(), import.unwrap(), &record.get(), START);
        assert_eq!((merged, target.version("k")), (Merged::Stored, Some(nth(2))));
        assert!(pieces > 5 && target.shown(visit, words) == expected, "{add:?}");
    }
}

#[test]
fn a_copy_ends_with_its_collection_and_leaves_nothing() {
    let (mut source, mut target, mut piece) = (bench(1), bench(2), Vec::new());
    source.add(nth(1), KeyCommand::RPush, 0..6000);
    let export = source.store().begin_export(key(), START).unwrap();
    assert_eq!(source.store().export(export, 8192, &mut piece), Some(true));
    let import = target.store().import(key(), None, &piece, START);
    source.delete("k", nth(2));
    assert_eq!(source.store().export(export, 8192, &mut Vec::new()), None);
    target.store().clear();
    assert_eq!(target.store().import(key(), import, &piece, START), None);
    assert!(target.read("k").is_none());
}

#[test]
fn a_checkpoint_brings_back_what_any_steps_have_changed_and_the_log_knows_nothing_of_them() {
    let steps: [fn(&mut Bench, KeyCommand); 4] = [
        |bench, add| bench.add(nth(2), add, 2000..5000),
        |bench, _| _ = bench.call(nth(2), KeyCommand::Expire, &["1700000001000"]),
        |bench, _| bench.set("k", nth(2), "a string", Deadline::NEVER),
        |bench, add| {
            bench.delete("k", nth(2));
            bench.add(nth(2), add, 7000..9000);
        },
    ];
    for ((add, visit, words), step) in TYPES.into_iter().flat_map(|it| steps.map(|step| (it, step)))
    {
        let mut bench = bench(1);
        bench.shard.begin_journal(false);
        bench.add(nth(1), add, 0..3000);
        let (expected, logged) =
            (bench.shown(visit, words), bench.shard.journal_records().to_vec());
        bench.store().checkpoint(key(), START);
        step(&mut bench, add);
        assert_eq!(bench.version("k"), Some(nth(2)));
        bench.store().end_checkpoints(true, START);
        bench.pass(Duration::from_secs(5));
        assert!(bench.version("k") == Some(nth(1)) && bench.shown(visit, words) == expected);
        assert!(bench.shard.journal_records() == logged);
    }
}

#[test]
fn the_steps_of_a_transaction_are_replayed_once_whether_or_not_a_snapshot_has_them() {
    let steps = |bench: &mut Bench| {
        for _ in 0..3 {
            bench.add(nth(2), KeyCommand::RPush, 0..2);
            let increment =
                Arithmetic { create: Some((1, Deadline::NEVER)), ..Arithmetic::by(1, false) };
            bench.run("n", nth(2), Operation::Arithmetic(increment));
        }
    };
    let mut benches = [bench(1), bench(2), bench(3)];
    benches.iter_mut().for_each(|bench| bench.add(nth(1), KeyCommand::RPush, 0..1000));
    let [logging, older, newer] = &mut benches;
    logging.shard.begin_journal(false);
    steps(logging);
    steps(newer);
    for bench in [older, newer] {
        assert_eq!(bench.shard.replay_changes(logging.shard.journal_records(), START), 0);
        assert_eq!(bench.call(Version::NONE, KeyCommand::LLen, &[""; 0]), ":1006\r\n");
        assert_eq!(bench.value("n").unwrap(), b"3");
    }
}

#[test]
fn a_packed_form_that_is_cut_short_is_not_stored() {
    for (add, ..) in TYPES {
        let (mut source, mut target) = (bench(1), bench(2));
        source.add(nth(1), add, 0..20);
        let record = source.read("k").unwrap();
        let Content::Live(live) = record.get().content else { unreachable!() };
        let packed = live.value.to_vec();
        for bytes in 0..=packed.len() {
            let content = Content::Live(Live { value: Value::Whole(&packed[..bytes]), ..live });
            let merged = target.merge("k", &Record { content, ..record.get() });
            assert_eq!(merged == Merged::Stored, bytes == packed.len(), "{add:?}, {bytes}");
        }
    }
}

#[test]
fn a_command_that_is_refused_for_its_count_has_no_effect_whatever_came_before() {
    let (mut bench, mut list, mut delta) = (bench(1), Vec::new(), Vec::new());
    bench.add(nth(1), KeyCommand::RPush, 0..1000);
    Arguments::push(&mut list, b"-1");
    let call = Call::new(KeyCommand::SPop, Arguments(&list));
    assert!(matches!(bench.run("k", nth(1), Operation::Call(call)), Response::Data(_)));
    assert!(bench.store().add_effect(&call, &mut delta) && delta.is_empty());
}

#[test]
fn a_write_to_a_hash_whose_fields_have_all_expired_begins_anew() {
    let mut bench = bench(1);
    bench.add(nth(1), KeyCommand::HSet, 0..2);
    bench.call(nth(2), KeyCommand::HExpire, &["1", "FIELDS", "1", "0.5"]);
    assert!(!bench.store().has_started_over());
    bench.now = START.after(seconds(2));
    assert!(bench.read("k").unwrap().get().is_collection());
    bench.add(nth(3), KeyCommand::HSet, 0..1000);
    assert!(bench.store().has_started_over());
}

#[test]
fn a_packed_sorted_set_that_contradicts_itself_is_not_stored() {
    let mut source = bench(1);
    source.call(nth(1), KeyCommand::ZAdd, &["1", "a", "2", "b"]);
    let record = source.read("k").unwrap();
    let Content::Live(live) = record.get().content else { unreachable!() };
    for (score, name, is_sound) in
        [(3.0, b'c', true), (3.0, b'a', false), (0.0, b'b', false), (f64::NAN, b'b', false)]
    {
        let mut packed = live.value.to_vec();
        packed.truncate(packed.len() - 10);
        packed.extend(f64::to_le_bytes(score).into_iter().chain([1, name]));
        let content = Content::Live(Live { value: Value::Whole(&packed), ..live });
        let merged = bench(2).merge("k", &Record { content, ..record.get() });
        assert_eq!(merged == Merged::Stored, is_sound, "{score} {name}");
    }
}
