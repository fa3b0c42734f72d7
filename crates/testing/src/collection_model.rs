//! Model test that runs arbitrary bytes as list, set, hash and sorted-set commands on a shard and
//! on naive collections.
//!
//! The bytes also choose the size thresholds of the packed encoding, whether long commands run
//! incrementally, how time passes and when expired hash fields are removed. At the end, the shard's
//! write-ahead log is replayed into another shard, much later and with different thresholds and
//! hash functions. A snapshot is loaded in the same way. Both must yield the original contents.

use std::rc::Rc;
use std::time::Duration;

use crate::shard_model::Input;
use commands::Elements;
use naive::Naive;
use ringlane_shard::{Continuation, Eviction, Shard, ShardConfig, Thresholds};
use ringlane_types::call::{Arguments, Call, KeyCommand};
use ringlane_types::data::DataItem;
use ringlane_types::hash::HashSecret;
use ringlane_types::request::{Get, Operation, Request, Response};
use ringlane_types::time::Instant;

mod commands;
mod naive;

/// What shows all of each collection.
const WHOLE: [(KeyCommand, &[&str]); 4] = [
    (KeyCommand::LRange, &["0", "-1"]),
    (KeyCommand::SMembers, &[]),
    (KeyCommand::HGetAll, &[]),
    (KeyCommand::ZRange, &["0", "-1", "WITHSCORES"]),
];
/// Commands of a run: more would not fit into memory.
const STEPS_MAX: usize = 400;

struct Pair {
    shard: Shard,
    naive: Naive,
    now: Instant,
    is_sliced: bool,
}

/// Executes the commands that `bytes` encode.
///
/// # Panics
/// If the shard replies differently from the naive collections, or breaks an invariant.
pub fn run(bytes: &[u8]) {
    let input = &mut Input(bytes);
    let (shard, elements) = (new_shard(input), Elements::choose(input));
    let now = Instant::from_millis(1_700_000_000_000);
    let mut pair = Pair { shard, naive: Naive::default(), now, is_sliced: false };
    let others = [new_shard(input), new_shard(input)];
    pair.shard.begin_journal(false);
    for _ in 0..STEPS_MAX {
        let choice = input.byte();
        if input.0.is_empty() {
            break;
        }
        pair.is_sliced = choice & 1 == 0;
        match choice >> 4 {
            0 | 1 => pair.now = pair.now.after(Duration::from_millis(4 * u64::from(input.byte()))),
            2 => _ = pair.shard.sweep_fields(pair.now, |_| false, |_| false),
            _ => {}
        }
        let (function, words) = elements.command(input);
        pair.compare(function, &words);
    }
    pair.compare_all();
    pair.restart(others);
}

fn new_shard(input: &mut Input<'_>) -> Shard {
    let (memory_bytes, item_bytes_max) = (256 << 20, 64 << 20);
    let config = ShardConfig { memory_bytes, item_bytes_max, eviction: Eviction::None };
    let mut shard = Shard::new(&config, Rc::new(HashSecret::of_seed(input.byte().into())), 0, 1);
    if let count @ ..64 = u32::from(input.byte()) {
        shard.set_thresholds(Thresholds {
            list_size: count as i32,
            hash_entries: count,
            hash_value: 64 - count,
            intset_entries: count / 2 * (count % 4),
            set_entries: count,
            set_value: 64 - count,
            zset_entries: count,
            zset_value: 64 - count,
        });
    }
    shard
}

impl Pair {
    /// Executes a command on the shard and returns the reply as a flat list of strings.
    fn ask(&mut self, function: KeyCommand, words: &[String]) -> Vec<String> {
        let (key, mut list) = (function.value_type().name().as_bytes(), Vec::new());
        words.iter().for_each(|word| Arguments::push(&mut list, word.as_bytes()));
        let operation = Operation::Call(Call::new(function, Arguments(&list)));
        let request = Request { key, hash: self.shard.hash_key(key), operation };
        let mut call =
            Some(if self.is_sliced { Continuation::sliced() } else { Continuation::default() });
        while let Some(long) = call {
            self.shard.lend_call(long);
            if let Response::Data(data) = self.shard.execute(&request, self.now) {
                return data.filter_map(word_of).collect();
            }
            call = self.shard.take_unfinished_call();
        }
        panic!("{function:?} has no answer");
    }

    fn compare(&mut self, function: KeyCommand, words: &[String]) {
        let (mut reply, now) = (self.ask(function, words), self.now.as_millis() as i64);
        if function == KeyCommand::SMembers {
            reply.sort();
        } else if function == KeyCommand::HGetAll {
            reply.as_chunks_mut::<2>().0.sort();
        }
        if !matches!(function, KeyCommand::SPop | KeyCommand::HRandField) {
            return assert_eq!(
                reply,
                self.naive.execute(function, words, now),
                "{function:?} {words:?}"
            );
        }
        // What is drawn by chance must be there, and as many different ones as were asked for.
        let counting =
            if function == KeyCommand::SPop { KeyCommand::SCard } else { KeyCommand::HLen };
        let there: usize = self.naive.execute(counting, &[], now)[0].parse().expect("a count");
        reply.sort();
        reply.dedup();
        assert_eq!(reply.len(), there.min(words[0].parse().expect("a count")), "{function:?}");
        assert!(reply.iter().all(|name| match function {
            KeyCommand::SPop => self.naive.set.remove(name),
            _ => self.naive.hash.contains_key(name),
        }));
    }

    fn compare_all(&mut self) {
        for (function, words) in WHOLE {
            self.compare(function, &words.iter().map(ToString::to_string).collect::<Vec<_>>());
        }
        let mut fields = vec!["FIELDS".into(), (self.naive.hash.len() + 1).to_string(), "?".into()];
        fields.extend(self.naive.hash.keys().cloned());
        self.compare(KeyCommand::HPTtl, &fields);
        self.shard.check_invariants();
    }

    /// Goes on from the log, then from a snapshot, and at last has all fields expire that do.
    fn restart(&mut self, [mut replayed, mut loaded]: [Shard; 2]) {
        self.now = self.now.after(Duration::from_secs(1));
        replayed.expect_replay();
        assert_eq!(replayed.replay_changes(self.shard.journal_records(), self.now), 0);
        replayed.end_replay(self.now);
        self.shard = replayed;
        self.compare_all();
        let mut records = Vec::new();
        self.shard.begin_save(self.now);
        while self.shard.save_slice(&mut records, self.now) {}
        loaded.load_records(&records, self.now, drop);
        self.shard = loaded;
        self.compare_all();
        self.now = self.now.after(Duration::from_secs(10));
        while self.shard.sweep_fields(self.now, |_| false, |_| false) {}
        self.compare_all();
        assert_eq!(self.ask(KeyCommand::HSweep, &[]), ["0"], "sweeps have left nothing");
        let (key, operation) = (&b"hash"[..], Operation::Get(Get::INSPECT));
        let request = Request { key, hash: self.shard.hash_key(key), operation };
        let is_gone = matches!(self.shard.execute(&request, self.now), Response::Miss);
        assert_eq!(is_gone, self.naive.hash.is_empty());
    }
}

fn word_of(item: DataItem<'_>) -> Option<String> {
    Some(match item {
        DataItem::Null => "_".into(),
        DataItem::Error(_) => "-".into(),
        DataItem::Integer(number) => number.to_string(),
        DataItem::Double(text) | DataItem::Word(text) | DataItem::Bytes(text) => {
            String::from_utf8_lossy(text).into()
        }
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use ringlane_seeded::prelude::*;

    proptest! {
        #![proptest_config(ProptestConfig { cases: 60, max_shrink_iters: 50, ..ProptestConfig::default() })]

        #[test]
        fn collections_answer_as_naive_ones(bytes in prop::collection::vec(any::<u8>(), 0..2400)) {
            super::run(&bytes);
        }
    }
}
