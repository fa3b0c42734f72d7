use std::rc::Rc;

use super::*;
use crate::observers::snapshot::visit_records;
use crate::{Eviction, Shard, ShardConfig};
use ringlane_types::Budget;
use ringlane_types::call::KeyCommand::{self, *};
use ringlane_types::call::{Arguments, Call};
use ringlane_types::data::DataItem;
use ringlane_types::hash::HashSecret;
use ringlane_types::request::{Delete, Get, Operation, Response, Store, StoreMode};

const NOW: Instant = Instant::from_millis(1_700_000_000_000);
const KEYS: [&str; 6] = ["list0", "hash0", "text0", "list1", "hash1", "text1"];

/// A shard with its write-ahead log and its snapshot.
struct Node {
    shard: Shard,
    log: Vec<u8>,
    snapshot: Vec<u8>,
    random: u64,
}

fn shard() -> Shard {
    let config =
        ShardConfig { memory_bytes: 16 << 20, item_bytes_max: 1 << 20, eviction: Eviction::Lru };
    Shard::new(&config, Rc::new(HashSecret::of_seed(7)), 0, 1)
}

/// The version, deadline and content of a key.
fn state(shard: &Shard, key: &str) -> Option<(u64, Deadline, Vec<u8>)> {
    let (_, head) = shard.items.find_any(key.as_bytes(), shard.hash_key(key.as_bytes()))?;
    let mut content = Vec::new();
    visit_records(&head, NOW, &mut Vec::new(), &shard.items, &shard.versions, |it| {
        content.extend_from_slice(it.content)
    });
    if shard.items.type_of(&head) == ValueType::Hash {
        // The order of fields depends on the encoding.
        let strings = Vec::from_iter(ringlane_snapshot::saved_elements(&content));
        let mut fields = Vec::from_iter(strings.chunks(2).map(<[_]>::concat));
        fields.sort();
        content = fields.concat();
    }
    Some((head.version, shard.items.deadline_of(&head), content))
}

impl Node {
    fn new(random: u64) -> Self {
        let mut shard = shard();
        shard.begin_journal(false);
        Self { shard, log: Vec::new(), snapshot: Vec::new(), random }
    }

    fn below(&mut self, bound: usize) -> usize {
        self.random = self.random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(99);
        (self.random >> 33) as usize % bound
    }

    fn write(&mut self, undo: &mut UndoLog, key: &str, operation: Operation<'_>) {
        let request =
            Request { key: key.as_bytes(), hash: self.shard.hash_key(key.as_bytes()), operation };
        self.shard.save_for_undo(undo, &request, NOW);
        self.shard.execute(&request, NOW);
    }

    fn call(&mut self, undo: &mut UndoLog, key: &str, function: KeyCommand, words: &[&str]) {
        let mut list = Vec::new();
        words.iter().for_each(|word| Arguments::push(&mut list, word.as_bytes()));
        self.write(undo, key, Operation::Call(Call::new(function, Arguments(&list))));
    }

    fn write_randomly(&mut self, undo: &mut UndoLog, key: &str) {
        let number = self.below(20).to_string();
        let value = number.repeat([1, 20, 600, 9000][self.below(4)]);
        let (set, deadline) =
            (Store::set(value.as_bytes()), Deadline::from_millis(1_700_086_400_000));
        match (self.below(16), &key[..4]) {
            (0, _) => self.write(undo, key, Operation::Delete(Delete::default())),
            (1, _) => self.write(
                undo,
                key,
                Operation::Get(Get { touch: Some(deadline), ..Get::default() }),
            ),
            (2, _) => self.call(undo, key, Persist, &[]),
            (3..7, "list") => self.call(undo, key, LPop, &["3"]),
            (_, "list") => self.call(undo, key, RPush, &[&*value; 4]),
            (3..7, "hash") => self.call(undo, key, HDel, &[&number]),
            (_, "hash") => self.call(undo, key, HSet, &[&number, &value]),
            (3, _) => self.call(undo, key, GetDel, &[]),
            (4..7, _) => self.write(undo, key, Operation::Store(set)),
            (7..9, _) => {
                self.write(undo, key, Operation::Store(Store { mode: StoreMode::Append, ..set }))
            }
            _ => self.call(undo, key, SetRange, &[&number, &number]),
        }
    }

    fn commit(&mut self, undo: &mut UndoLog) {
        while !self.shard.commit(undo, &mut Budget::new(2)) {}
    }

    fn roll_back(&mut self, undo: &mut UndoLog) {
        while !self.shard.roll_back(undo, &mut Budget::new(1), NOW) {}
    }

    fn begin_snapshot(&mut self) {
        self.end_turn();
        self.log.clear();
        self.shard.begin_save(NOW);
    }

    /// Returns whether the snapshot has more to write.
    fn end_turn(&mut self) -> bool {
        self.shard.take_journal_records(|records, _| self.log.extend_from_slice(records));
        self.shard.observers.is_saving() && {
            self.shard.save_removals(&mut self.snapshot, NOW).unwrap();
            self.shard.save_slice(&mut self.snapshot, NOW)
        }
    }

    fn assert_recoverable(&mut self) {
        while self.end_turn() {}
        self.shard.check_invariants();
        assert_eq!(self.shard.undo.bytes + self.shard.observers.rollback_bytes(), 0);
        let mut recovered = shard();
        recovered.load_records(&self.snapshot, NOW, drop);
        assert_eq!(recovered.replay_changes(&self.log, NOW), 0);
        for key in KEYS {
            assert!(state(&recovered, key) == state(&self.shard, key), "{key}");
        }
    }
}

#[test]
fn interleaved_transactions_roll_back_exactly_and_are_recovered_from_snapshot_and_log() {
    for seed in 0..40 {
        let mut node = Node::new(seed);
        for round in 0..16 {
            if round == 12 {
                node.begin_snapshot();
            }
            let before = KEYS.map(|key| state(&node.shard, key));
            let mut logs = [UndoLog::default(), UndoLog::default()];
            for _ in 0..node.below(30) {
                let key = node.below(KEYS.len());
                node.write_randomly(&mut logs[key / 3], KEYS[key]);
                if node.below(4) == 0 {
                    node.end_turn();
                }
            }
            let failing = node.below(2);
            node.commit(&mut logs[1 - failing]);
            node.end_turn();
            node.roll_back(&mut logs[failing]);
            for key in 3 * failing..3 * failing + 3 {
                assert!(state(&node.shard, KEYS[key]) == before[key], "{seed}: {}", KEYS[key]);
            }
        }
        node.assert_recoverable();
    }
}

#[test]
fn rollbacks_of_a_large_list_log_nothing_and_do_not_drop_it_from_a_snapshot() {
    let (mut node, undo) = (Node::new(0), &mut UndoLog::default());
    node.call(undo, "list0", RPush, &[&*"x".repeat(500); 1000]);
    node.commit(undo);
    node.begin_snapshot();
    for _ in 0..100 {
        node.call(undo, "list0", RPop, &["9"]);
        node.write(undo, "list0", Operation::Store(Store::set(b"a string")));
        node.end_turn();
        node.write(undo, "list0", Operation::Delete(Delete::default()));
        node.end_turn();
        node.roll_back(undo);
        node.end_turn();
    }
    assert!(node.log.is_empty());
    node.assert_recoverable();
}

#[test]
fn undo_data_has_a_limit_and_a_stopped_shard_rolls_it_back() {
    let (mut node, undo) = (Node::new(0), &mut UndoLog::default());
    node.call(undo, "list0", RPush, &["uncommitted"]);
    let fills = |number: u32| {
        let key = number.to_string() + &"k".repeat(60_000);
        node.write(undo, &key, Operation::Delete(Delete::default()));
        node.shard.is_undo_full()
    };
    assert!(matches!((0..1200).position(fills), Some(1000..)));
    node.shard.roll_back_all(NOW);
    assert_eq!(state(&node.shard, "list0"), None);
    node.assert_recoverable();
}

impl Node {
    /// A node without a log, which can rename items in place.
    fn unlogged(random: u64) -> Self {
        Self { shard: shard(), log: Vec::new(), snapshot: Vec::new(), random }
    }

    /// Executes a step of a renaming, and returns the number in its reply.
    fn step(
        &mut self,
        undo: &mut UndoLog,
        key: &str,
        step: KeyCommand,
        number: i64,
    ) -> Option<i64> {
        let mut list = Vec::new();
        Arguments::push(&mut list, number.to_string().as_bytes());
        let operation = Operation::Call(Call::new(step, Arguments(&list)));
        let request =
            Request { key: key.as_bytes(), hash: self.shard.hash_key(key.as_bytes()), operation };
        if operation.may_change() {
            self.shard.save_for_undo(undo, &request, NOW);
        }
        match self.shard.execute(&request, NOW) {
            Response::Data(mut reply) => match reply.next() {
                Some(DataItem::Integer(number)) => Some(number),
                _ => None,
            },
            Response::Stored { .. } => Some(0),
            _ => None,
        }
    }

    /// Returns false if the shard declines.
    fn rename(&mut self, undo: &mut UndoLog, from: &str, to: &str) -> bool {
        self.step(undo, from, PrepareRename, to.len() as i64).is_some() && {
            let number =
                self.step(undo, from, RenameFrom, to.len() as i64).expect("it is prepared");
            self.step(undo, to, RenameTo, number).is_some()
        }
    }
}

#[test]
fn renamings_among_other_writes_keep_values_and_roll_back_exactly() {
    let names = ["list", "hash", "text"]
        .map(|kind| [0, 3, 300].map(|it| kind.to_owned() + &"+".repeat(it)));
    let (names, mut renamed, mut again) = (names.as_flattened(), 0, 0);
    let states = |node: &Node| Vec::from_iter(names.iter().map(|key| state(&node.shard, key)));
    for seed in 0..30 {
        let mut node = Node::unlogged(seed);
        for round in 0..20 {
            let (before, undo, mut targets) = (states(&node), &mut UndoLog::default(), Vec::new());
            for _ in 0..node.below(20) {
                let kind = 3 * node.below(3);
                let [from, to] = [0; 2].map(|_| &names[kind + node.below(3)]);
                let source = state(&node.shard, from);
                if from == to && kind == 6 && node.below(2) == 0 {
                    node.write(undo, from, Operation::Store(Store::set(&[b'v'; 300_000])));
                } else if from == to || node.below(3) == 0 {
                    node.write_randomly(undo, from);
                } else if node.rename(undo, from, to) {
                    let [source, target] = [source, state(&node.shard, to)].map(Option::unwrap);
                    assert!(target.0 > source.0 && (target.1, target.2) == (source.1, source.2));
                    assert_eq!(state(&node.shard, from), None);
                    (renamed, again) = (renamed + 1, again + usize::from(targets.contains(&from)));
                    targets.push(to);
                }
            }
            node.shard.scan_uncommitted(0, None, |key, value_type| {
                let at = names.iter().position(|name| name.as_bytes() == key.bytes);
                let kinds = [ValueType::List, ValueType::Hash, ValueType::String];
                assert!(at.is_some_and(|at| before[at].is_some() && value_type == kinds[at / 3]));
            });
            if round % 2 == 0 {
                node.commit(undo);
            } else {
                node.roll_back(undo);
                assert!(states(&node) == before, "seed {seed}, round {round}");
            }
            node.shard.check_invariants();
            assert!(node.shard.undo.renamed.is_empty() && node.shard.undo.bytes == 0);
        }
    }
    assert!(renamed > 300 && again > 30, "{renamed} renamings, {again} of renamed items");
}

#[test]
fn an_item_between_two_keys_returns_with_a_rollback_and_is_freed_by_a_commit() {
    let (mut node, undo) = (Node::unlogged(0), &mut UndoLog::default());
    node.call(undo, "list0", RPush, &[&*"x".repeat(500); 100]);
    node.commit(undo);
    let before = state(&node.shard, "list0");
    assert!(node.step(undo, "list0", RenameFrom, 5).is_some());
    node.roll_back(undo);
    assert!(state(&node.shard, "list0") == before);
    let number = node.step(undo, "list0", RenameFrom, 5).unwrap();
    node.commit(undo);
    assert_eq!(node.step(undo, "list1", RenameTo, number), None);
    node.commit(undo);
    node.shard.check_invariants();
}

#[test]
fn a_shard_that_logs_values_or_takes_a_rolling_snapshot_declines_to_rename_them() {
    for mut node in [Node::new(0), Node::unlogged(0)] {
        let undo = &mut UndoLog::default();
        node.call(undo, "list0", RPush, &[&*"x".repeat(500); 100]);
        node.commit(undo);
        let Shard { observers, items, versions, .. } = &mut node.shard;
        if !observers.has_journal() {
            observers.begin_rolling_save(items, versions);
        }
        assert!(!node.rename(undo, "list0", "list1"));
        assert_eq!(node.step(undo, "list0", RenameFrom, 5), None);
    }
}

#[test]
fn a_refused_set_does_not_log_the_value_that_stays() {
    let mut node = Node::new(0);
    let undo = &mut UndoLog::default();
    node.call(undo, "list0", RPush, &[&*"x".repeat(500); 100]);
    node.commit(undo);
    node.end_turn();
    let logged_bytes = node.log.len();
    let value = vec![7; 2 << 20];
    for refusal_removes in [false, true] {
        let operation = Operation::Store(Store { refusal_removes, ..Store::set(&value) });
        let request =
            Request { key: b"list0", hash: node.shard.hash_key(&b"list0"[..]), operation };
        assert!(matches!(node.shard.execute(&request, NOW), Response::TooLarge));
        node.assert_recoverable();
        assert_eq!(node.log.len() > logged_bytes, refusal_removes);
    }
}

#[test]
fn a_final_log_saves_nothing() {
    for is_final in [false, true] {
        let mut node = Node::new(1);
        let mut undo = UndoLog { is_final, ..UndoLog::default() };
        node.call(&mut undo, "list0", RPush, &["a"]);
        assert_eq!(node.shard.has_uncommitted(), !is_final);
        assert!(node.shard.commit(&mut undo, &mut { Budget::UNLIMITED }));
        assert!(state(&node.shard, "list0").is_some());
    }
}
