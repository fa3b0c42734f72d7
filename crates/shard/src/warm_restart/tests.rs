use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use ringlane_seeded::prelude::*;

use super::*;
use crate::observers::snapshot::visit_records;
use crate::{Eviction, ShardConfig, TombstonePolicy};
use ringlane_memory::item::{self, Head};
use ringlane_snapshot::{SavedItem, SavedRecord};
use ringlane_types::call::{Arguments, Call, KeyCommand};
use ringlane_types::data::DataWriter;
use ringlane_types::hash::{HashSecret, KeyHash};
use ringlane_types::key::{Database, Databases, Key};
use ringlane_types::request::{
    Arithmetic, Body, Delete, Get, ItemRef, Operation, Request, Response, Store, StoreMode,
};
use ringlane_types::time::Deadline;

const MEMORY_BYTES: u64 = 4 << 20;
const LIFETIME: Duration = Duration::from_secs(600);

/// The parts of each item, by database and key.
type Contents = BTreeMap<(u8, Vec<u8>), Vec<(SavedItem, Vec<u8>)>>;

/// A shard with persistent memory, across the successive processes that use that memory.
struct Life {
    shard: Shard,
    now: Instant,
    random: u64,
}

fn new_shard(eviction: Eviction, has_tombstones: bool) -> Shard {
    let config = ShardConfig { memory_bytes: MEMORY_BYTES, item_bytes_max: 512 << 10, eviction };
    let mut shard = Shard::new(&config, Rc::new(HashSecret::of_seed(5)), 0, 1);
    if has_tombstones {
        let written = Instant::from_millis;
        shard.enable_tombstones(TombstonePolicy { lifetime: LIFETIME, bytes_max: 0, written });
    }
    shard
}

fn add(contents: &mut Contents, record: SavedRecord<'_>) {
    let parts =
        contents.entry((record.key.database.number(), record.key.bytes.to_vec())).or_default();
    // The bits of a policy are not the same after it has adopted the items.
    let mut item = SavedItem { idle_seconds: 0, ..record.item.unwrap() };
    // Persistent memory has distant deadlines only to the second.
    if item.deadline.as_millis() > 1_701_000_000_000 && !item.deadline.is_never() {
        item.deadline = Deadline::from_millis(item.deadline.as_millis() / 1000 * 1000);
    }
    parts.push((item, record.content.to_vec()));
}

impl Life {
    fn new(eviction: Eviction, has_tombstones: bool, seed: u64) -> Self {
        let sizes = PersistentMemory::sizes(MEMORY_BYTES, 0, has_tombstones.then_some(0));
        let memory = PersistentMemory::new(sizes.map(|bytes| vec![0; bytes].into())).unwrap();
        let (mut shard, now) =
            (new_shard(eviction, has_tombstones), Instant::from_millis(1_700_000_000_000));
        shard.move_into(memory, false, now, |_| {}).unwrap();
        Self { shard, now, random: seed | 1 }
    }

    /// The memory as the process would leave it now.
    fn left(&mut self) -> PersistentMemory {
        let restart_metadata = self.shard.items.restart_metadata().bytes().to_vec();
        PersistentMemory::new([
            self.shard.memory()[0..self.shard.memory().len()].to_vec().into(),
            restart_metadata.into(),
        ])
        .unwrap()
    }

    fn restart(&mut self, eviction: Eviction) -> Result<(), MemoryLoss> {
        let memory = self.left();
        self.shard = new_shard(eviction, self.shard.has_tombstones());
        self.shard.move_into(memory, true, self.now, |_| {})
    }

    fn verify(&mut self) {
        while self.shard.verify() {}
        assert!(self.shard.take_verified());
    }

    fn contents(&self) -> Contents {
        let (shard, mut records, mut contents) = (&self.shard, Vec::new(), Contents::new());
        for bucket in 0..shard.items.index().bucket_count() {
            shard.items.index().visit_bucket(shard.memory(), bucket, |item| {
                let head = Head::read(shard.memory(), item);
                if shard.items.is_alive(&head, self.now) {
                    visit_records(
                        &head,
                        self.now,
                        &mut records,
                        &shard.items,
                        &shard.versions,
                        |it| add(&mut contents, it),
                    );
                }
            });
        }
        contents
    }

    fn below(&mut self, bound: u64) -> u64 {
        self.random ^= self.random << 13;
        self.random ^= self.random >> 7;
        self.random ^= self.random << 17;
        (self.random >> 11) % bound
    }

    /// Executes a request, and asserts that any change to its item was flagged in the restart
    /// metadata.
    fn ask(&mut self, key: &str, operation: Operation<'_>) -> Option<ItemRef> {
        let database = Database::from_bits(key.len() as u8 % 2);
        let (hash, key) =
            (self.shard.hash_key(Key { database, bytes: key.as_bytes() }), key.as_bytes());
        let facts = |shard: &Shard| {
            shard
                .items
                .find_any(key, hash)
                .map(|(_, head)| (head.item, head.version, shard.items.deadline_of(&head)))
        };
        self.shard.items.end_change();
        if !self.shard.items.may_change() {
            self.shard.items.restart_metadata().set(Word::Settled, 2);
        }
        let before = facts(&self.shard);
        let item = match self.shard.execute(&Request { key, hash, operation }, self.now) {
            Response::Hit(hit) => hit.item,
            _ => None,
        };
        if self.shard.items.restart_metadata().get(Word::Settled) == 2 {
            assert_eq!(facts(&self.shard), before, "{operation:?} was no change");
            self.shard.items.restart_metadata().set(Word::Settled, 1);
        }
        item
    }

    fn set(&mut self, key: &str, bytes: usize) {
        self.ask(key, Operation::Store(Store::set(&vec![b'7'; bytes])));
    }

    fn call(&mut self, key: &str, function: KeyCommand, words: &[String]) {
        let mut arguments = Vec::new();
        words.iter().for_each(|word| DataWriter(&mut arguments).bytes(word.as_bytes()));
        self.ask(key, Operation::Call(Call::new(function, Arguments(&arguments))));
    }

    fn change_string(&mut self) {
        let (key, bytes) = match self.below(20) {
            0 => (format!("long{}", self.below(12)), self.below(150_000)),
            1 => (format!("{:0300}", self.below(9)), self.below(5000)),
            _ => (format!("k{}", self.below(3000)), self.below(300)),
        };
        let value: Vec<u8> = (0..bytes).map(|at| b'1' + ((at + bytes) % 9) as u8).collect();
        let span = Duration::from_millis([300, 100_000, 3_000_000_000][self.below(3) as usize]);
        let deadline =
            if self.below(2) == 0 { Deadline::NEVER } else { Deadline::at(self.now.after(span)) };
        let mode = [StoreMode::Set, StoreMode::Set, StoreMode::Append, StoreMode::Prepend]
            [self.below(4) as usize];
        let store = Store { mode, deadline, flags: self.below(2) as u32, ..Store::set(&value) };
        match self.below(12) {
            0 => _ = self.ask(&key, Operation::Delete(Delete::default())),
            1 => {
                _ = self.ask(&key, Operation::Get(Get { touch: Some(deadline), ..Get::default() }))
            }
            2 => _ = self.ask(&key, Operation::Arithmetic(Arithmetic::by(99, false))),
            3 => self.call(&key, KeyCommand::GetDel, &[]),
            // Its connection never reads it.
            4 => {
                let hit = self.ask(&key, Operation::Get(Get::default()));
                hit.filter(|_| self.below(8) == 0)
                    .into_iter()
                    .for_each(|item| self.shard.pin(item));
            }
            5 => {
                let Ok(staged) = self.shard.stage(key.len(), 0, deadline, bytes as u32, self.now)
                else {
                    return;
                };
                // Else its value never arrives.
                if self.below(8) > 0 {
                    self.ask(
                        &key,
                        Operation::Store(Store { value: Body::Staged(staged), ..store }),
                    );
                }
            }
            _ => _ = self.ask(&key, Operation::Store(store)),
        }
    }

    fn change_collection(&mut self) {
        use KeyCommand::*;
        let width = [1, 30, 200, 1200][self.below(4) as usize];
        let mut name = || format!("{:0width$}", self.below(60));
        let names: Vec<String> = (0..12).map(|_| name()).collect();
        let scored: Vec<String> = names
            .chunks(2)
            .flat_map(|it| [it[0].trim_start_matches('0').to_owned() + "1", it[1].clone()])
            .collect();
        let (some, other) = (self.below(8).to_string(), format!("-{}", 1 + self.below(8)));
        let (kind, function, words) = match self.below(14) {
            0 => ("list", RPush, names),
            1 => ("list", LPush, names),
            2 => ("list", LInsert, vec!["BEFORE".into(), names[0].clone(), names[1].clone()]),
            3 => ("list", LRem, vec!["0".into(), names[0].clone()]),
            4 => ("list", LTrim, vec![some, other]),
            5 => ("list", LSet, vec![some, names[0].clone()]),
            6 => ("set", SAdd, names),
            7 => ("set", SRem, names),
            8 => ("hash", HSet, scored),
            9 => ("hash", HDel, scored),
            10 | 11 => ("zset", ZAdd, scored),
            12 => ("zset", ZRem, names),
            _ => ("zset", ZPopMin, vec![some]),
        };
        let key = format!("{kind}{}", self.below(3) * 9);
        self.call(&key, function, &words);
    }

    fn step(&mut self) {
        match self.below(1000) {
            0 => self.shard.flush(Databases::from_bits(1 + (self.random % 3) as u16)),
            1 | 2 => _ = self.shard.set_memory_limit(MEMORY_BYTES >> (self.random % 2)),
            3..30 => {
                // Moves items, pieces and blocks.
                let page = self.below(self.shard.items.slab().page_count().into()) as u32;
                let is_movable = self.shard.items.slab().page(page).used > 0
                    && self.shard.items.slab().page(page).held == 0;
                if is_movable && !self.shard.allocator.is_draining() {
                    let class = self.shard.items.slab().page_class(page);
                    self.shard.items.slab_mut().assign(class);
                    self.shard.allocator.start_drain(page, None, u64::MAX, &mut self.shard.items);
                }
            }
            30..150 => {
                self.now = self.now.after(Duration::from_millis(self.random % 200));
                self.shard.maintain(self.now, 64);
            }
            150..450 => self.change_collection(),
            _ => self.change_string(),
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 12, max_shrink_iters: 0, ..ProptestConfig::default() })]

    #[test]
    fn the_next_process_has_the_same_items_however_the_last_one_has_ended(seed in any::<u64>()) {
        let mut life = Life::new(Eviction::Adaptive, false, seed);
        for _ in 0..6 {
            (0..600).for_each(|_| life.step());
            life.shard.items.end_turn(life.now);
            let (contents, mut shown) = (life.contents(), Contents::new());
            let remains = RecoveredItems::of(life.left()).unwrap();
            remains.drain(life.now, |record| add(&mut shown, record), |page| page.fill(0));
            prop_assert!(shown == contents);
            // The first restart ends the pins, which would prevent a summary.
            for is_graceful in [life.below(2) == 0, true] {
                if is_graceful {
                    life.shard.write_summary(life.now);
                }
                let (_, eviction) = Eviction::NAMES[life.below(Eviction::NAMES.len() as u64) as usize];
                prop_assert_eq!(life.restart(eviction), Ok(()));
                life.shard.check_invariants();
                prop_assert!(life.contents() == contents);
            }
        }
        life.verify();
    }
}

fn filled() -> Life {
    let mut life = Life::new(Eviction::Lru, false, 1);
    (0..500).for_each(|number| life.set(&format!("key{number}"), 100));
    life
}

#[test]
fn reads_and_finished_changes_leave_a_shard_settled() {
    let mut life = filled();
    let operations = [
        Operation::Store(Store::set(b"1")),
        Operation::Arithmetic(Arithmetic::by(1, false)),
        Operation::Get(Get { lease: true, ..Get::default() }),
        Operation::Call(Call::new(KeyCommand::SetBit, Arguments(b"$1\r\n2\r\n$1\r\n1\r\n"))),
        Operation::Delete(Delete::default()),
        Operation::Call(Call::new(KeyCommand::RPush, Arguments(b"$1\r\n2\r\n"))),
    ];
    for operation in operations {
        life.ask("key", operation);
        assert_eq!(life.left().check(), Ok(()), "{operation:?}");
    }
}

#[test]
fn a_shard_that_was_caught_within_a_change_begins_empty() {
    let mut life = filled();
    life.shard.hold_change(true);
    life.set("key1", 5);
    life.shard.maintain(life.now, 1);
    assert_eq!(RecoveredItems::of(life.left()).err(), Some(MemoryLoss::Caught));
    assert_eq!(life.restart(Eviction::Lru), Err(MemoryLoss::Caught));
    life.set("new", 5);
    assert_eq!(life.restart(Eviction::Lru), Ok(()));
    life.shard.check_invariants();
    assert_eq!(life.contents().len(), 1);
}

#[test]
fn a_memory_with_which_processes_keep_failing_is_given_up() {
    let mut life = filled();
    for _ in 0..5 {
        assert_eq!(life.restart(Eviction::Lru), Ok(()));
        life.verify();
    }
    let outcomes = [(); 4].map(|()| life.restart(Eviction::Lru));
    assert_eq!(outcomes, [Ok(()), Ok(()), Ok(()), Err(MemoryLoss::Doubted)]);
}

#[test]
fn damage_is_found_at_once_after_a_crash_and_by_the_walk_after_a_graceful_stop() {
    let damaged = || {
        let mut life = filled();
        let item = life.ask("key77", Operation::Get(Get::default())).unwrap();
        item::write_free(life.shard.items.memory_mut(), item, 0);
        life
    };
    let mut life = damaged();
    assert_eq!(life.restart(Eviction::Lru), Err(MemoryLoss::Damaged));
    life.shard.check_invariants();

    let mut life = damaged();
    life.shard.write_summary(life.now);
    assert_eq!(life.restart(Eviction::Lru), Ok(()));
    assert!(std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| life.verify())).is_err());
    assert_eq!(life.restart(Eviction::Lru), Err(MemoryLoss::Caught));
}

#[test]
fn tombstones_and_flushed_versions_survive_and_those_that_do_not_move_the_horizon() {
    let mut life = Life::new(Eviction::Lru, true, 1);
    let first = life.now.as_millis();
    let version_of = |life: &Life, key: &str| {
        let record =
            life.shard.record(key.as_bytes(), life.shard.hash_key(key.as_bytes()), life.now);
        record.map(|it| (it.version - first, it.item.is_some()))
    };
    let write = |life: &mut Life, key: &str, version, operation| {
        let (key, hash) = (key.as_bytes(), life.shard.hash_key(key.as_bytes()));
        life.shard.execute_as(&Request { key, hash, operation }, first + version, life.now);
    };
    let delete = |life: &mut Life, key: &str, version| {
        let (key, hash) = (key.as_bytes(), life.shard.hash_key(key.as_bytes()));
        life.shard.put_record(key, hash, first + version, None, life.now).unwrap();
    };
    let store = Operation::Store(Store::set(b"v"));
    write(&mut life, "flushed", 1, store);
    life.shard.flush_records(Databases::ALL, first + 2);
    ["deleted", "again", "dropped"].into_iter().for_each(|key| delete(&mut life, key, 3));
    write(&mut life, "again", 4, store);
    life.shard.remove_record(b"dropped", life.shard.hash_key(&b"dropped"[..]));
    assert_eq!(life.restart(Eviction::Lru), Ok(()));
    life.shard.check_invariants();
    let found = ["flushed", "deleted", "again", "dropped"].map(|key| version_of(&life, key));
    assert_eq!(found, [None, Some((3, false)), Some((4, true)), None]);
    assert_eq!(life.shard.take_unloaded_tombstones(), Instant::default());

    (0..20_000).for_each(|_| delete(&mut life, "often", 5));
    assert_eq!(life.restart(Eviction::Lru), Ok(()));
    assert_eq!(
        (version_of(&life, "often"), version_of(&life, "deleted")),
        (Some((5, false)), None)
    );
    assert!(life.shard.take_unloaded_tombstones() >= life.now);
}

#[test]
fn tokens_of_clients_survive_as_long_as_each_has_found_a_slot() {
    let mut life = Life::new(Eviction::Lru, true, 1);
    let mut version = life.now.as_millis();
    let mut write = |life: &mut Life, number: u64, cas| {
        let key = number.to_be_bytes();
        let (hash, store) = (life.shard.hash_key(&key[..]), Store { cas, ..Store::set(b"v") });
        let request = Request { key: &key, hash, operation: Operation::Store(store) };
        version += 1;
        life.shard.execute_as(&request, version, life.now);
    };
    let token_of = |life: &Life, number: u64| {
        let key = number.to_be_bytes();
        life.shard.record(&key, life.shard.hash_key(&key[..]), life.now)?.item?.token
    };
    // Slots are used again, also by the next process.
    let slots = life.shard.items.restart_metadata().tokens().len() as u64 / 24;
    for round in 1..5 {
        (0..slots / 2).for_each(|number| write(&mut life, number, Some(round + number)));
        write(&mut life, 0, None);
        assert_eq!(life.restart(Eviction::Lru), Ok(()));
        life.verify();
        assert_eq!(token_of(&life, 0), None);
        assert!((1..slots / 2).all(|number| token_of(&life, number) == Some(round + number)));
    }
    (0..=slots).for_each(|number| write(&mut life, number, Some(7)));
    assert_eq!(life.left().check(), Err(MemoryLoss::Caught));
    (0..=slots).for_each(|number| write(&mut life, number, None));
    life.shard.versions.sweep_tokens(usize::MAX, &mut life.shard.items);
    life.shard.items.end_change();
    assert_eq!(life.restart(Eviction::Lru), Ok(()));
}

#[test]
fn notes_outlast_the_items() {
    let (mut life, mut notes) = (filled(), DatabaseNotes::default());
    [[0, 5], [5, 15], [2, 3]]
        .into_iter()
        .for_each(|it| notes.places.swap(it.map(Database::from_bits)));
    notes.flush_due[3] = Some(life.now);
    life.shard.keep_notes(&notes);
    life.shard.hold_change(true);
    assert_eq!(life.restart(Eviction::Lru), Err(MemoryLoss::Caught));
    assert_eq!(life.left().notes(), notes);
}

#[test]
fn what_is_in_the_memory_changes_only_with_a_version() {
    let mut life = filled();
    life.set("long", 100_000);
    let deadline = Deadline::at(life.now.after(LIFETIME));
    life.ask("with all", Operation::Store(Store { flags: 3, deadline, ..Store::set(b"v") }));
    let numbers: Vec<String> = (0..600).map(|number| format!("{number:07}")).collect();
    for function in [KeyCommand::RPush, KeyCommand::SAdd, KeyCommand::HSet, KeyCommand::ZAdd] {
        life.call(&format!("{function:?}"), function, &numbers);
    }
    life.shard.write_summary(life.now);
    let (memory, secret) = (life.left(), HashSecret::of_seed(0));
    let parts = memory.items.chunks(4096).chain(memory.restart_metadata.bytes().chunks(4096));
    let sum =
        parts.fold(0u64, |sum, part| sum.rotate_left(7) ^ KeyHash::of(part, &secret).to_bits());
    assert_eq!(
        (MEMORY_FORMAT, memory_layout(), sum),
        (5, 444064035070050093, 714884184981293779),
        "if the last release's memory would now be misread, raise MEMORY_FORMAT or STATE_VERSION; then renew these numbers"
    );
}
