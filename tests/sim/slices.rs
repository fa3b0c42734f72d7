//! Simulates long transactions, which execute in slices over many event-loop iterations. Anything
//! may happen between two slices: other requests, flushes, membership changes and node deaths.
//!
//! Slices are a few requests long here. Transactions on collections get extra steps that should
//! change nothing: a script renames a key to a made-up name and back, or the key is copied away and
//! back. A [`Watch`] at each store fails the run if anything except the transaction uses a key that
//! the transaction has left half changed.
//!
//! ```text
//! RINGLANE_SIM_FIRST=4711 RINGLANE_SIM_SEEDS=1 cargo test --test sim slices -- --nocapture
//! ```

use std::collections::{BTreeSet, VecDeque};

use ringlane_coordinator::records::SliceMark;
use ringlane_types::call::{Arguments, Call, KeyCommand};
use ringlane_types::data::EncodedResp;
use ringlane_types::hash::{HashSecret, KeyHash};
use ringlane_types::key::{Database, Key, KeyBuf};
use ringlane_types::program::{Program, ProgramCall, ProgramContext, ProgramKind, ProgramStep};
use ringlane_types::request::{Delete, Operation, Request, Response};
use ringlane_types::transaction::{Role, TransactionStep};

use crate::collections::with_collections;
use crate::options::{Options, Sabotage};
use crate::world::World;
use crate::{run_seeds, setting, with_transactions};

/// What a store knows of the transaction that is at work on it.
#[derive(Default)]
pub struct Watch {
    slice: Option<SliceMark>,
    changed: BTreeSet<KeyBuf>,
}

impl Watch {
    /// Returns the keys that it has changed, if that is the end.
    pub fn record(&mut self, slice: SliceMark) -> BTreeSet<KeyBuf> {
        self.slice = Some(slice);
        if slice == SliceMark::Ends { std::mem::take(&mut self.changed) } else { BTreeSet::new() }
    }

    /// Notes that a key has changed. True if the transaction has done that, which may take it back.
    pub fn changes(&mut self, key: Key<'_>) -> bool {
        self.allow(Some(key));
        let is_at_work = self.slice == Some(SliceMark::Begins);
        if is_at_work {
            self.changed.insert(key.into());
        }
        is_at_work
    }

    /// Panics if `key`, or without one any key, is half changed.
    pub fn allow(&self, key: Option<Key<'_>>) {
        let is_hidden = || key.is_none_or(|key| self.changed.contains(&key.into()));
        assert!(
            self.slice != Some(SliceMark::Pauses) || !is_hidden(),
            "{key:?} is used during a hold"
        );
    }
}

fn aside(key: Key<'_>) -> KeyBuf {
    KeyBuf { database: key.database, bytes: [key.bytes, b" aside"].concat() }
}

/// Appends steps to a transaction that leave `key` as it is; which, a `number` decides.
pub fn add_detour(key: Key<'_>, number: u32, steps: &mut Vec<u8>) {
    let mut add = |role, key: Key<'_>, operation: Operation<'_>| {
        let hash = KeyHash::of_key(key, &HashSecret::of_seed(0));
        TransactionStep { role, request: Request { key: key.bytes, hash, operation } }.write(steps);
    };
    let other = aside(key);
    match number % 3 {
        0 => {
            let script = Call::new(KeyCommand::Script, Arguments(key.bytes));
            add(Role::Command, key, Operation::Call(script));
        }
        1 => {
            // Otherwise an earlier copy would replace a key that has been deleted since.
            add(Role::Command, other.get(), Operation::Delete(Delete::default()));
            for (source, target) in [(key, other.get()), (other.get(), key)] {
                let words = words(&[source.bytes, target.bytes, b"REPLACE"]);
                let step = ProgramCall { kind: ProgramKind::Copy, arguments: Arguments(&words) };
                let step = step.to_step();
                let call = Call::new(KeyCommand::Program, Arguments(&step));
                add(Role::Command, source, Operation::Call(call));
            }
        }
        _ => {}
    }
}

/// The script of that step.
pub fn script(Arguments(bytes): Arguments<'_>, database: Database) -> Box<dyn Program> {
    let key = Key { database, bytes };
    let other = aside(key);
    let rename = |keys: [&[u8]; 2]| {
        let call = ProgramCall { kind: ProgramKind::Rename, arguments: Arguments(&words(&keys)) };
        ringlane_programs::start(call, database)
    };
    Box::new(ThereAndBack([[bytes, &other.bytes], [&other.bytes, bytes]].map(rename).into(), false))
}

fn words(words: &[&[u8]]) -> Vec<u8> {
    let mut list = Vec::new();
    words.iter().for_each(|word| Arguments::push(&mut list, word));
    list
}

/// The renamings that are left, and whether the first of them has just ended well.
#[derive(Debug)]
struct ThereAndBack(VecDeque<Box<dyn Program>>, bool);

impl Program for ThereAndBack {
    fn next(&mut self, context: &ProgramContext) -> ProgramStep<'_> {
        if std::mem::take(&mut self.1) {
            self.0.pop_front();
        }
        match self.0.front_mut().map(|renaming| renaming.next(context)) {
            None => ProgramStep::Done(Response::Miss),
            Some(ProgramStep::Done(Response::Data(EncodedResp(b"+OK\r\n")))) => {
                self.1 = true;
                ProgramStep::Worked(1)
            }
            Some(step) => step,
        }
    }

    fn replied(&mut self, response: &Response<'_>) {
        self.0[0].replied(response);
    }
}

fn in_slices(seed: u64, options: Options) -> Options {
    Options { slice_work: Some([1, 3, 9, 40][(seed / 2 % 4) as usize]), ..options }
}

fn seeds(in_debug: u64, otherwise: u64) -> (u64, u64) {
    let count = if cfg!(debug_assertions) { in_debug } else { otherwise };
    (setting("RINGLANE_SIM_FIRST").unwrap_or(1), setting("RINGLANE_SIM_SEEDS").unwrap_or(count))
}

#[test]
#[ignore = "takes long: .ci/run sim"]
fn counters_keep_one_order_whatever_fails_between_two_slices() {
    let (first, count) = seeds(12, 200);
    let options = |seed| Options { keeps_data: seed % 3 == 0, ..with_transactions(seed) };
    let totals = run_seeds(first, count, |seed| in_slices(seed, options(seed))).0;
    println!("{count} seeds: {totals:?}");
    assert!(totals.sliced > count * 20 && totals.crashes > 0 && totals.joins > 0);
}

#[test]
fn collections_lose_and_double_nothing_whatever_fails_between_two_slices() {
    let (first, count) = seeds(6, 150);
    let options = |seed| {
        let (keeps_data, long_elements) = (seed % 3 == 0, seed % 5 == 4);
        Options { keeps_data, long_elements, ..with_collections(seed) }
    };
    let totals = run_seeds(first, count, |seed| in_slices(seed, options(seed))).0;
    println!("{count} seeds: {totals:?}");
    assert!(totals.sliced > count * 20 && totals.undone > 0 && totals.crashes > 0);
}

#[test]
fn without_faults_all_slices_come_to_their_end() {
    let calm = |seed| Options { collections: true, shards: true, ..Options::without_faults(seed) };
    let (first, count) = seeds(ringlane_seeded::cases(1, 4), 30);
    let totals = run_seeds(first, count, |seed| in_slices(seed, calm(seed))).0;
    println!("{totals:?}");
    assert!(totals.transactions > count * 20 && totals.unclear * 100 < totals.acknowledged);
}

fn is_caught(sabotage: Sabotage) {
    let options = |seed| Options { sabotage: Some(sabotage), ..with_collections(seed) };
    let run = |seed| World::run(seed, in_slices(seed, options(seed)));
    println!("{}", (1..100).find_map(|seed| run(seed).err()).expect("it is found out"));
}

#[test]
fn a_replica_that_stops_after_the_first_slice_is_caught() {
    is_caught(Sabotage::SkipParts);
}

#[test]
fn a_trial_that_is_not_undone_is_caught() {
    is_caught(Sabotage::KeepTrials);
}
