use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::rc::Rc;
use std::time::Duration;

use super::*;
use crate::keyspace::keyspace;
use crate::{Eviction, LoadOutcome, Shard, ShardConfig};
use ringlane_types::call::{Arguments, Call, KeyCommand};
use ringlane_types::data::DataWriter;
use ringlane_types::hash::HashSecret;
use ringlane_types::key::{Database, Key};
use ringlane_types::request::{Delete, Get, Operation, Request, Response, Store, StoreMode};
use ringlane_types::time::Deadline;

const NOW: Instant = Instant::from_millis(1_700_000_000_000);

fn shard(mebibytes: u64, eviction: Eviction, seed: u64) -> Shard {
    let config = ShardConfig { memory_bytes: mebibytes << 20, item_bytes_max: 2 << 20, eviction };
    Shard::new(&config, Rc::new(HashSecret::of_seed(seed)), 0, 1)
}

fn ask<'s>(shard: &'s mut Shard, key: &str, operation: Operation<'_>) -> Response<'s> {
    let (key, hash) = (key.as_bytes(), shard.hash_key(key.as_bytes()));
    shard.execute(&Request { key, hash, operation }, NOW)
}

fn set(shard: &mut Shard, key: &str, value: &[u8]) {
    assert!(matches!(
        ask(shard, key, Operation::Store(Store::set(value))),
        Response::Stored { .. }
    ));
}

fn get(shard: &mut Shard, key: &str) -> Option<Vec<u8>> {
    match ask(shard, key, Operation::Get(Get::default())) {
        Response::Hit(hit) => Some(hit.value.to_vec()),
        _ => None,
    }
}

fn call(shard: &mut Shard, key: &str, function: KeyCommand, words: &[&str]) -> String {
    let mut arguments = Vec::new();
    words.iter().for_each(|word| DataWriter(&mut arguments).bytes(word.as_bytes()));
    match ask(shard, key, Operation::Call(Call::new(function, Arguments(&arguments)))) {
        Response::Data(data) => String::from_utf8_lossy(data.0).into(),
        other => panic!("{other:?}"),
    }
}

/// The records of a snapshot of one moment. `between` is called between its slices.
fn save(shard: &mut Shard, between: impl FnMut(&mut Shard)) -> Vec<u8> {
    shard.begin_save(NOW);
    finish(shard, between)
}

/// Like [`save`], for the rolling snapshot of a replicated shard.
fn save_rolling(shard: &mut Shard, between: impl FnMut(&mut Shard)) -> Vec<u8> {
    shard.observers.begin_rolling_save(&mut shard.items, &shard.versions);
    finish(shard, between)
}

/// The records of the running snapshot that no flush has made void.
fn finish(shard: &mut Shard, mut between: impl FnMut(&mut Shard)) -> Vec<u8> {
    let (mut all, mut valid) = (Vec::new(), Vec::new());
    while shard.save_slice(&mut all, NOW) {
        between(shard);
        shard.save_removals(&mut all, NOW).expect("they are few");
    }
    let summary = shard.end_save().expect("it was begun");
    assert_eq!(summary.records, records(&all).count() as u64);
    for (number, record) in records(&all).enumerate() {
        if number as u64 >= summary.flushed[record.key.database.index()] {
            record.put(&mut valid);
        }
    }
    valid
}

fn records(bytes: &[u8]) -> impl Iterator<Item = SavedRecord<'_>> {
    SavedRecords::new(bytes).map(|record| record.expect("it is sound"))
}

fn load(bytes: &[u8], mut shard: Shard) -> Shard {
    records(bytes).for_each(|record| _ = shard.load_record(&record, NOW));
    shard.end_loading(0, NOW);
    shard.check_invariants();
    shard
}

fn fill_list(shard: &mut Shard, key: &str, count: usize) {
    for number in 0..count {
        call(shard, key, KeyCommand::RPush, &[&format!("{number:0100}")]);
    }
}

#[test]
fn nothing_is_lost_under_the_secret_that_has_ordered_the_snapshot() {
    let mut old = shard(4, Eviction::Lru, 1);
    (0..30_000).for_each(|number| set(&mut old, &format!("key {number}"), b"v"));
    let new = load(&save(&mut old, |_| {}), shard(4, Eviction::Lru, 1));
    assert_eq!(new.gauges().items, 30_000);
}

#[test]
fn every_type_comes_back_under_every_policy_with_what_it_had() {
    let mut old = shard(16, Eviction::Lru, 1);
    let deadline = Deadline::at(NOW.after(Duration::from_millis(5001)));
    let long: Vec<u8> = (0..1_500_000u32).map(|at| (at % 251) as u8).collect();
    for (key, value) in
        [("empty", &b""[..]), ("short", b"value"), ("long", &long), ("part", &long[..65_536])]
    {
        ask(&mut old, key, Operation::Store(Store { flags: 7, deadline, ..Store::set(value) }));
    }
    for (size, count) in [("small", 3), ("large", 3000)] {
        fill_list(&mut old, &format!("{size} list"), count);
        for number in 0..count {
            let (name, score) = (format!("{number:030}"), (number as f64 / 7.0).to_string());
            call(&mut old, &format!("{size} set"), KeyCommand::SAdd, &[&name]);
            call(&mut old, &format!("{size} hash"), KeyCommand::HSet, &[&name, &score]);
            call(
                &mut old,
                &format!("{size} zset"),
                KeyCommand::ZAdd,
                &[&score, &name, "-inf", "", "5e-324", "8 bytes!"],
            );
        }
        let touch = Deadline::at(NOW.after(Duration::from_millis(9001)));
        let hash = old.hash_key(format!("{size} set").as_bytes());
        let (_, head) =
            old.items.find_any(format!("{size} set").as_bytes(), hash).expect("it is there");
        old.allocator.set_deadline(hash, &head, touch, NOW, &mut keyspace!(old));
    }
    let view = |shard: &mut Shard| {
        let mut seen = BTreeSet::new();
        shard.scan_records(0, 1000, NOW, |key, record| {
            let item = record.item.expect("it is alive");
            let value = (record.value_type == ValueType::String).then(|| item.value.to_vec());
            seen.insert(format!(
                "{:?}",
                (key, record.version, item.flags, item.deadline, item.marks, value)
            ));
        });
        for size in ["small", "large"] {
            seen.insert(call(shard, &format!("{size} list"), KeyCommand::LRange, &["0", "-1"]));
            seen.insert(call(
                shard,
                &format!("{size} zset"),
                KeyCommand::ZRange,
                &["0", "-1", "WITHSCORES"],
            ));
            for name in (0..3001).map(|number| format!("{number:030}")) {
                let member = call(shard, &format!("{size} set"), KeyCommand::SIsMember, &[&name]);
                let field = call(shard, &format!("{size} hash"), KeyCommand::HGet, &[&name]);
                seen.insert(format!("{size} {name} {member} {field}"));
            }
        }
        seen
    };
    let (saved, expected) = (save(&mut old, |_| {}), view(&mut old));
    for (name, eviction) in Eviction::NAMES {
        assert!(view(&mut load(&saved, shard(64, eviction, 2))) == expected, "{name}");
    }
    let (mut late, later) = (shard(16, Eviction::Lru, 2), NOW.after(Duration::from_secs(10)));
    let expired = records(&saved).filter(|it| late.load_record(it, later) == LoadOutcome::Expired);
    assert_eq!((expired.count(), late.record_count()), (6, 6));
}

#[test]
fn whatever_happens_meanwhile_no_key_is_twice_in_it_none_that_has_gone_and_all_that_stayed() {
    for (mebibytes, added) in [(32, 1500), (1, 600)] {
        let mut old = shard(mebibytes, Eviction::Lru, 3);
        let value = |key: &str, round: usize| format!("{key}/{round};").repeat(1 + round % 9);
        let keys: Vec<_> = (0..2000).map(|number| format!("key {number}")).collect();
        keys.iter().for_each(|key| set(&mut old, key, value(key, 0).as_bytes()));
        let (mut round, buckets) = (0, old.items.index().bucket_count());
        let saved = save_rolling(&mut old, |old| {
            round += 1;
            for key in keys.iter().skip(round).step_by(97).take(if round < 40 { 99 } else { 0 }) {
                match round % 2 {
                    0 => set(old, key, value(key, round).as_bytes()),
                    _ => _ = ask(old, key, Operation::Delete(Delete::default())),
                }
            }
            for number in (0..added).filter(|_| round < 30) {
                set(old, &format!("new {round} {number}"), &[0; 40]);
            }
        });
        assert!(if mebibytes > 1 {
            old.items.index().bucket_count() > 8 * buckets
        } else {
            old.counters.evictions > 0
        });
        let mut times = BTreeMap::new();
        records(&saved)
            .filter(|it| it.item.is_some())
            .for_each(|it| *times.entry(it.key).or_insert(0) += 1);
        assert!(times.values().all(|times| *times == 1));
        assert!(records(&saved).any(|it| it.item.is_none()));
        let mut new = load(&saved, shard(32, Eviction::None, 4));
        for key in &keys {
            let (stayed, loaded) = (get(&mut old, key), get(&mut new, key));
            let is_known =
                |it: &[u8]| Some(it) == stayed.as_deref() || it == value(key, 0).as_bytes();
            assert!(loaded.as_deref().is_none_or(is_known), "{key}");
            // One that was evicted and stored again may be missing.
            let is_due =
                stayed.as_ref().is_some_and(|it| mebibytes > 1 || *it == value(key, 0).as_bytes());
            assert!(if loaded.is_some() { stayed.is_some() } else { !is_due }, "{key}");
        }
    }
}

#[test]
fn what_changes_between_its_parts_is_not_torn() {
    type Change = fn(&mut Shard);
    let changes: [(Change, bool); 5] = [
        (|_| {}, true),
        (|it| drop(call(it, "key", KeyCommand::LPop, &[])), true),
        (|it| _ = ask(it, "key", Operation::Delete(Delete::default())), false),
        (|it| it.flush(Databases::only(Database::FIRST)), false),
        (|it| it.flush(Databases::only(Database::FIRST).others()), true),
    ];
    for (change, stays) in changes {
        let mut old = shard(8, Eviction::Lru, 5);
        fill_list(&mut old, "key", 3000);
        let whole = |it: &mut Shard| call(it, "key", KeyCommand::LRange, &["0", "-1"]);
        let mut states = vec![whole(&mut old)];
        let saved = save_rolling(&mut old, |old| {
            change(old);
            states.push(whole(old));
        });
        let loaded = whole(&mut load(&saved, shard(8, Eviction::Lru, 6)));
        assert!(states.contains(&loaded) && (loaded != "*0\r\n") == stays);
    }
    let mut old = shard(8, Eviction::Lru, 5);
    set(&mut old, "key", &[1; 200_000]);
    let saved = save_rolling(&mut old, |it| {
        if matches!(it.observers.scan(), Some(Scan::Rolling(it)) if it.pinned().is_some()) {
            call(it, "key", KeyCommand::SetRange, &["199999", "x"]);
            set(it, "key", &[2; 200_000]);
        }
    });
    assert!(get(&mut load(&saved, shard(8, Eviction::Lru, 6)), "key") == Some(vec![1; 200_000]));
    old.check_invariants();
}

#[test]
fn a_busy_collection_is_written_once_as_it_was_and_in_short_slices() {
    use KeyCommand::*;
    let name = |number: usize| format!("{number:060}");
    let commands = [
        (RPush, LPop, (LRange, &["0", "-1"][..])),
        (SAdd, SRem, (SMembers, &[])),
        (HSet, HDel, (HGetAll, &[])),
        (ZAdd, ZRem, (ZRange, &["0", "-1", "WITHSCORES"])),
    ];
    for (round, (add, remove, visit)) in [commands, commands].concat().into_iter().enumerate() {
        let put = |shard: &mut Shard, number: usize| {
            let (name, other) = (name(number), (number * 7919 % 10_007).to_string());
            match add {
                HSet => call(shard, "key", add, &[&name, &other]),
                ZAdd => call(shard, "key", add, &[&other, &name]),
                _ => call(shard, "key", add, &[&name]),
            }
        };
        let view = |shard: &mut Shard| {
            let all = call(shard, "key", visit.0, visit.1);
            let mut lines: Vec<_> = all.lines().map(str::to_owned).collect();
            if matches!(add, SAdd | HSet) {
                lines.sort();
            }
            lines
        };
        let (mut old, mut out, mut next) = (shard(8, Eviction::None, 12), Vec::new(), 0);
        for number in 0..8000 {
            put(&mut old, number);
            call(&mut old, "gaps", if add == RPush { RPush } else { SAdd }, &[&name(number)]);
        }
        ask(&mut old, "gaps", Operation::Delete(Delete::default()));
        let expected = view(&mut old);
        match round < commands.len() {
            true => old.begin_save(NOW),
            false => old.observers.begin_rolling_save(&mut old.items, &old.versions),
        }
        let mut before = 0;
        while old.save_slice(&mut out, NOW) {
            assert!(out.len() - before < 2 * PART_BYTES, "{add:?}");
            before = out.len();
            if before == 0 {
                continue;
            }
            for number in next..next + 1500 {
                let name = name(number);
                call(&mut old, "key", remove, &[name.as_str()][..usize::from(remove != LPop)]);
                put(&mut old, 8000 + number);
            }
            next += 1500;
            // Blocks also move.
            let class = old.items.slab().class_for(if add == RPush { 8192 } else { 2048 });
            let class = crate::items::accounting::class_number(class);
            old.reassign_page(class.into(), 1);
            (0..50).for_each(|_| _ = old.maintain(NOW, 64));
        }
        old.end_save();
        old.check_invariants();
        assert!(next > 8000 && old.counters.slabs_moved > 0, "{add:?} {next}");
        assert_eq!(records(&out).filter(|it| it.item.is_some_and(|it| it.is_first)).count(), 1);
        assert!(view(&mut load(&out, shard(32, Eviction::Lru, 13))) == expected, "{add:?}");
    }
}

#[test]
fn a_loaded_empty_key_is_hidden_like_any_other() {
    let (mut old, mut new) = (shard(8, Eviction::Lru, 14), shard(8, Eviction::Lru, 15));
    set(&mut old, "", b"saved");
    new.hide_loaded(NOW);
    records(&save(&mut old, |_| {})).for_each(|record| {
        let mut batch = Vec::new();
        record.put(&mut batch);
        new.load_records(&batch, NOW, |_| {});
    });
    assert_eq!(get(&mut new, ""), None);
    new.reveal_loaded();
    assert_eq!(get(&mut new, ""), Some(b"saved".to_vec()));
}

#[test]
fn while_it_loads_a_shard_shows_only_what_clients_wrote_and_that_stays() {
    let mut old = shard(8, Eviction::Lru, 14);
    let keys: Vec<_> = (0..400).map(|number| format!("key {number}")).collect();
    keys.iter().for_each(|key| set(&mut old, key, b"saved"));
    fill_list(&mut old, "list", 3000);
    fill_list(&mut old, "pushed", 3000);
    let saved = save(&mut old, |_| {});
    for flushes in [false, true] {
        let (mut new, mut model) = (shard(8, Eviction::Lru, 15), BTreeMap::new());
        new.hide_loaded(NOW);
        let mut is_pushed = false;
        for (round, record) in records(&saved).enumerate() {
            let mut batch = Vec::new();
            record.put(&mut batch);
            new.load_records(&batch, NOW, |_| {});
            if record.key.bytes == b"pushed" && !mem::replace(&mut is_pushed, true) {
                assert_eq!(call(&mut new, "pushed", KeyCommand::RPush, &["x"]), ":1\r\n");
            }
            let key = &keys[round * 37 % keys.len()];
            match round % 4 {
                0 => set(&mut new, key, model.entry(key).or_insert(None).insert(b"new".to_vec())),
                1 => {
                    ask(&mut new, key, Operation::Delete(Delete::default()));
                    model.insert(key, None);
                }
                _ => assert_eq!(get(&mut new, key), model.get(key).cloned().flatten()),
            }
            assert_eq!(call(&mut new, "list", KeyCommand::LLen, &[]), ":0\r\n");
            if flushes && round == 200 {
                new.flush(Databases::ALL);
                model = keys.iter().map(|key| (key, None)).collect();
            }
        }
        new.end_loading(0, NOW);
        new.reveal_loaded();
        new.check_invariants();
        for key in &keys {
            let expected = model.get(key).cloned().unwrap_or(Some(b"saved".to_vec()));
            assert_eq!(get(&mut new, key), expected, "{key}");
        }
        let length = if flushes { ":0\r\n" } else { ":3000\r\n" };
        assert_eq!(call(&mut new, "list", KeyCommand::LLen, &[]), length);
        assert!(flushes || call(&mut new, "pushed", KeyCommand::LLen, &[]) == ":1\r\n");
    }
}

#[test]
fn a_collection_that_a_stopped_command_has_torn_is_left_out() {
    let mut old = shard(8, Eviction::Lru, 7);
    fill_list(&mut old, "key", 3);
    fill_list(&mut old, "whole", 3);
    old.begin_save(NOW);
    old.leave_unsaved(b"key", old.hash_key(b"key"));
    let saved = finish(&mut old, |_| {});
    assert_eq!(Vec::from_iter(records(&saved).map(|record| record.key.bytes)), [b"whole"]);
}

/// The version, expiry time and content of each live key.
fn contents(shard: &Shard) -> BTreeMap<Vec<u8>, (u64, Deadline, Vec<u8>)> {
    let (mut keys, mut cursor) = (Vec::new(), Some(0));
    while let Some(from) = cursor {
        cursor = shard.scan_records(from, 1000, NOW, |key, _| keys.push(key.bytes.to_vec()));
    }
    let state = |key: Vec<u8>| {
        let (head, mut content) = (shard.items.find_alive(Key::from(&key[..]), NOW)?, Vec::new());
        visit_records(&head, NOW, &mut Vec::new(), &shard.items, &shard.versions, |it| {
            content.extend_from_slice(it.content);
        });
        Some((key, (head.version, shard.items.deadline_of(&head), content)))
    };
    keys.into_iter().filter_map(state).collect()
}

/// Makes a change to one of 600 strings or lists of any size, which `random` selects.
fn change(shard: &mut Shard, random: u64) {
    let [number, kind, size] = [8, 24, 40].map(|shift| (random >> shift) as u16 as usize);
    let (key, is_list) = (&format!("key {}", number % 600), number % 3 == 0);
    let value = &size.to_string().repeat([1, 1, 1, 30, 30, 30, 900, 9000][size % 8]);
    let touch = Some(Deadline::from_millis(NOW.as_millis() + 5000 + size as u64));
    match kind % 8 {
        0 => _ = ask(shard, key, Operation::Delete(Delete::default())),
        1 => _ = ask(shard, key, Operation::Get(Get { touch, ..Get::default() })),
        2 if is_list => _ = call(shard, key, KeyCommand::LPop, &["5"]),
        _ if is_list => {
            _ = call(shard, key, KeyCommand::RPush, &[&value[..value.len().min(900)]; 4])
        }
        2 => _ = call(shard, key, KeyCommand::SetRange, &["3", "range"]),
        3 => {
            let append = Store { mode: StoreMode::Append, ..Store::set(b"appended") };
            ask(shard, key, Operation::Store(append));
        }
        _ => set(shard, key, value.as_bytes()),
    }
}

#[test]
fn a_snapshot_holds_the_moment_of_its_start_whatever_happens_meanwhile() {
    for seed in 0..12_u64 {
        let (mut old, mut random) = (shard(32, Eviction::None, seed), seed);
        let mut next = || {
            random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(99);
            random >> 8
        };
        for round in 0..3000 {
            change(&mut old, next());
            if round == 1000 {
                old.flush(Databases::ALL);
            }
        }
        let (expected, mut slices) = (contents(&old), 0);
        let saved = save(&mut old, |old| {
            slices += 1;
            (0..10).for_each(|_| change(old, next()));
            if seed % 2 == 0 && [3, 9].contains(&slices) {
                old.flush(Databases::only(Database::FIRST));
            }
            old.reassign_page(1 + slices % 8, 20);
            old.maintain(NOW, 64);
        });
        old.check_invariants();
        assert!(slices > 9 && expected.len() > 400, "{slices} {}", expected.len());
        let firsts = records(&saved).filter(|it| it.item.is_some_and(|it| it.is_first));
        assert_eq!(firsts.count(), expected.len(), "seed {seed}");
        assert!(contents(&load(&saved, shard(32, Eviction::None, 99))) == expected, "seed {seed}");
    }
}

#[test]
fn a_backlog_that_nobody_takes_grows_long_then_full_and_then_loses_the_snapshot() {
    let (mut old, mut levels) = (shard(32, Eviction::None, 16), Vec::new());
    (0..2000).for_each(|number| set(&mut old, &number.to_string(), &[1; 10_000]));
    old.begin_save(NOW);
    let lost = (0..2000).position(|number| {
        set(&mut old, &number.to_string(), b"new");
        levels.push(old.save_backlog());
        old.save_removals(&mut Vec::new(), NOW).is_err()
    });
    levels.dedup();
    assert_eq!(levels, [SaveBacklog::Short, SaveBacklog::Long, SaveBacklog::Full]);
    assert!(matches!(lost, Some(800..1700)), "{lost:?}");
}

#[test]
fn the_limit_of_the_backlog_follows_the_data_and_not_the_memory_limit() {
    let mut old = shard(512, Eviction::None, 16);
    (0..2000).for_each(|number| set(&mut old, &number.to_string(), &[1; 10_000]));
    old.begin_save(NOW);
    (0..500).for_each(|number| set(&mut old, &number.to_string(), b"new"));
    assert_eq!(old.save_backlog(), SaveBacklog::Full);
    (500..2000).for_each(|number| set(&mut old, &number.to_string(), b"new"));
    assert!(old.save_removals(&mut Vec::new(), NOW).is_ok(), "there is memory for the backlog");
}

#[test]
fn replaced_long_values_pause_clients_before_they_take_the_memory_of_live_keys() {
    let mut old = shard(32, Eviction::Lru, 17);
    (0..220).for_each(|number| set(&mut old, &number.to_string(), &[1; 100_000]));
    old.begin_save(NOW);
    let mut saved = Vec::new();
    for number in 0..220 {
        while old.save_backlog() == SaveBacklog::Full {
            old.save_slice(&mut saved, NOW);
        }
        set(&mut old, &number.to_string(), &[2; 100_000]);
    }
    while old.save_slice(&mut saved, NOW) {}
    assert_eq!((old.counters.evictions, old.end_save().unwrap().items), (0, 220));
}

#[test]
fn a_flush_of_a_full_shard_frees_its_long_values_and_loses_the_snapshot() {
    let mut old = shard(32, Eviction::None, 18);
    let store = Operation::Store(Store::set(&[1; 100_000]));
    let is_refused =
        |it: usize| matches!(ask(&mut old, &it.to_string(), store), Response::OutOfMemory);
    assert!((0..400).any(is_refused));
    old.begin_save(NOW);
    old.flush(Databases::ALL);
    (0..5000).for_each(|number| set(&mut old, &format!("new {number}"), &[2; 3000]));
    assert_eq!(old.save_removals(&mut Vec::new(), NOW), Err(SnapshotLost));
}

/// A leader and its follower, which are nearly full of values of these `bytes`. The follower has begun a snapshot.
fn saving_follower(bytes: usize) -> [Shard; 2] {
    let [mut leader, mut follower] = [1, 2].map(|seed| shard(8, Eviction::None, seed));
    leader.begin_journal(true);
    (0..6_000_000 / bytes).for_each(|it| set(&mut leader, &it.to_string(), &vec![1; bytes]));
    replicate(&mut leader, &mut follower);
    follower.begin_save(NOW);
    [leader, follower]
}

#[track_caller]
fn replicate(leader: &mut Shard, follower: &mut Shard) {
    let mut batch = Vec::new();
    leader.take_journal_records(|records, _| batch = mem::take(records));
    assert_eq!(follower.apply_replicated(&batch, false, NOW), Ok(()));
}

#[test]
fn a_follower_loses_its_snapshot_and_not_its_keys_if_the_memory_holds_only_one() {
    for (count, bytes) in [(60, 100_000), (1, 2_000_000)] {
        let [mut leader, mut follower] = saving_follower(bytes);
        (0..count).for_each(|number| set(&mut leader, &number.to_string(), &vec![2; bytes]));
        replicate(&mut leader, &mut follower);
        assert_eq!(follower.save_removals(&mut Vec::new(), NOW), Err(SnapshotLost));
        assert!(contents(&follower) == contents(&leader));
        follower.end_save();
        follower.check_invariants();
    }
}

#[test]
fn a_follower_frees_the_string_that_a_rolling_snapshot_writes_if_it_needs_the_memory() {
    for is_deleted in [false, true] {
        let [mut leader, mut follower] = saving_follower(2_000_000);
        follower.end_save();
        follower.observers.begin_rolling_save(&mut follower.items, &follower.versions);
        let mut out = Vec::new();
        while out.is_empty() {
            assert!(follower.save_slice(&mut out, NOW));
        }
        for key in ["0", "1", "2"] {
            if is_deleted {
                ask(&mut leader, key, Operation::Delete(Delete::default()));
                replicate(&mut leader, &mut follower);
            } else {
                call(&mut leader, key, KeyCommand::SetRange, &["0", "x"]);
            }
        }
        replicate(&mut leader, &mut follower);
        follower.limit_save(if is_deleted { 7_000_000 } else { 0 });
        assert_eq!(follower.save_removals(&mut Vec::new(), NOW), Err(SnapshotLost));
        assert!(contents(&follower) == contents(&leader));
        follower.end_save();
        follower.check_invariants();
    }
}

#[test]
fn a_follower_keeps_its_snapshot_while_the_old_and_the_new_values_fit() {
    for (count, bytes) in [(50, 100_000), (62, 100_000), (3, 1_900_000)] {
        let [mut leader, mut follower] = [1, 2].map(|seed| shard(16, Eviction::None, seed));
        leader.begin_journal(true);
        for round in 0..4 {
            for number in 0..count {
                set(&mut leader, &number.to_string(), &vec![round; bytes]);
                follower.limit_save(bytes);
                replicate(&mut leader, &mut follower);
            }
            if round == 0 {
                follower.begin_save(NOW);
            }
        }
        assert_eq!(follower.save_removals(&mut Vec::new(), NOW), Ok(()), "{count} values");
    }
}

#[test]
fn a_follower_frees_deleted_values_before_another_core_could_lack_their_memory() {
    let cases = [(5, 3_000_000, Ok(())), (40, 200_000, Ok(())), (40, 3_000_000, Err(SnapshotLost))];
    for (deleted, added_bytes, outcome) in cases {
        let [mut leader, mut follower] = saving_follower(100_000);
        for number in 0..deleted {
            ask(&mut leader, &number.to_string(), Operation::Delete(Delete::default()));
        }
        replicate(&mut leader, &mut follower);
        follower.limit_save(added_bytes);
        assert_eq!(follower.save_removals(&mut Vec::new(), NOW), outcome);
    }
}

#[test]
fn flushes_that_clear_the_index_lose_the_snapshot_of_a_moment() {
    let mut old = shard(8, Eviction::Lru, 10);
    fill_list(&mut old, "list", 3000);
    old.begin_save(NOW);
    call(&mut old, "list", KeyCommand::LPop, &[]);
    for number in 0..20 {
        set(&mut old, &number.to_string(), b"old");
        old.flush(Databases::ALL);
    }
    assert_eq!(old.save_removals(&mut Vec::new(), NOW), Err(SnapshotLost));
    old.end_save();
    old.check_invariants();
}

#[test]
fn an_item_for_whose_end_there_is_no_room_is_dropped_as_a_whole() {
    let mut old = shard(16, Eviction::Lru, 8);
    fill_list(&mut old, "list", 15_000);
    set(&mut old, "string", &vec![1; 1_200_000]);
    let saved = save(&mut old, |_| {});
    for (name, eviction) in Eviction::NAMES {
        assert_eq!(load(&saved, shard(1, eviction, 9)).record_count(), 0, "{name}");
    }
}

#[test]
fn flushes_that_clear_the_index_end_the_walk() {
    let mut old = shard(8, Eviction::Lru, 10);
    (0..5000).for_each(|number| set(&mut old, &format!("key {number}"), b"old"));
    let saved = save_rolling(&mut old, |it| {
        for _ in 0..20 {
            set(it, "one", b"old");
            it.flush(Databases::ALL);
        }
    });
    assert_eq!(load(&saved, shard(8, Eviction::Lru, 11)).record_count(), 0);
}

#[test]
fn a_replicated_string_stays_whole_if_its_ttl_changes_between_its_parts() {
    let replica = || {
        let mut shard = shard(16, Eviction::None, 1);
        let lifetime = std::time::Duration::from_secs(60);
        shard.enable_tombstones(crate::TombstonePolicy {
            lifetime,
            bytes_max: 0,
            written: |_| NOW,
        });
        shard
    };
    let (mut shard, value, mut versions) = (replica(), vec![b'x'; 1 << 20], 2..);
    shard.versions.set_next_version(1);
    set(&mut shard, "key", &value);
    let saved = save_rolling(&mut shard, |shard| {
        let version = versions.next().unwrap();
        shard.versions.set_next_version(version);
        let touch = Some(Deadline::from_millis(NOW.as_millis() + 1000 * version));
        assert!(matches!(
            ask(shard, "key", Operation::Get(Get { touch, ..Get::INSPECT })),
            Response::Hit(_)
        ));
    });
    let (mut of_earlier_release, first) =
        (Vec::new(), records(&saved).next().unwrap().item.unwrap());
    for (version, mut record) in (first.version..).zip(records(&saved)) {
        assert_eq!(
            std::mem::replace(&mut record.item.as_mut().unwrap().version, version),
            first.version
        );
        record.put(&mut of_earlier_release);
    }
    for bytes in [saved, of_earlier_release] {
        assert_eq!(get(&mut load(&bytes, replica()), "key").map(|it| it.len()), Some(value.len()));
    }
}
