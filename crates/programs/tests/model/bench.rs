//! A test driver that runs multi-key commands on one shard.

use std::rc::Rc;

use ringlane_shard::{Eviction, Shard, ShardConfig};
use ringlane_types::call::{Arguments, Call, KeyCommand};
use ringlane_types::data::{DataItem, EncodedResp};
use ringlane_types::hash::HashSecret;
use ringlane_types::program::{ProgramCall, ProgramContext, ProgramKind, ProgramStep};
use ringlane_types::request::{Delete, Operation, Request, Response};
use ringlane_types::time::Instant;

const NOW: Instant = Instant::from_millis(1_700_000_000_000);

pub struct Bench {
    pub shard: Shard,
    /// A program's initial and maximum capacity.
    pub capacity: (usize, usize),
    /// A key that vanishes before the request with this number.
    pub vanishing: Option<(usize, &'static str)>,
    /// What programs take for the seed of the shard's collections.
    pub member_seed: u64,
    /// How many requests the last program has made.
    pub requests: usize,
}

/// Flattens a response into its strings and numbers.
fn flat(response: &Response<'_>) -> Vec<String> {
    let Response::Data(data) = *response else { return vec![format!("{response:?}")] };
    let word = |item| match item {
        DataItem::Bytes(text) | DataItem::Double(text) | DataItem::Error(text) => {
            Some(String::from_utf8_lossy(text).into_owned())
        }
        DataItem::Integer(number) => Some(number.to_string()),
        DataItem::Null => Some("nil".to_owned()),
        _ => None,
    };
    EncodedResp(data.0).filter_map(word).collect()
}

fn list(words: &str) -> Vec<u8> {
    let mut list = Vec::new();
    words.split_whitespace().for_each(|word| Arguments::push(&mut list, word.as_bytes()));
    list
}

impl Bench {
    pub fn new(memory_bytes: u64, eviction: Eviction) -> Self {
        let config = ShardConfig { memory_bytes, item_bytes_max: 1 << 20, eviction };
        let secret = Rc::new(HashSecret::of_seed(7));
        let member_seed = secret.member_seed();
        let shard = Shard::new(&config, secret, 0, 1);
        Self { shard, member_seed, capacity: (8 << 10, 8 << 20), vanishing: None, requests: 0 }
    }

    fn execute(&mut self, key: &[u8], operation: Operation<'_>) -> Response<'_> {
        let hash = self.shard.hash_key(key);
        self.shard.execute(&Request { key, hash, operation }, NOW)
    }

    pub fn call(&mut self, function: KeyCommand, key: &str, words: &str) -> Vec<String> {
        let list = list(words);
        flat(&self.execute(key.as_bytes(), Operation::Call(Call::new(function, Arguments(&list)))))
    }

    pub fn item_count(&self) -> u64 {
        self.shard.database_items()[0]
    }

    pub fn run(&mut self, kind: ProgramKind, words: &str) -> Vec<String> {
        let list = list(words);
        let call = ProgramCall { kind, arguments: Arguments(&list) };
        let (mut program, (capacity, capacity_max)) =
            (ringlane_programs::start(call, Default::default()), self.capacity);
        let (reply_bytes_max, hash_seed, core_count) = (1 << 20, 1, 3);
        let mut context = ProgramContext {
            now: NOW,
            present: NOW,
            capacity,
            capacity_max,
            reply_bytes_max,
            default_ttl: None,
            hash_seed,
            member_seed: self.member_seed,
            core_count,
            pinned: None,
            is_in_group: false,
            orders_events: false,
        };
        let (staging, mut has_changed) = (call.staging(), false);
        self.requests = 0;
        loop {
            match program.next(&context) {
                ProgramStep::Worked(_) => {}
                ProgramStep::Done(response) => return flat(&response),
                ProgramStep::Visit(_) => unreachable!("no command on keys visits a core"),
                ProgramStep::NeedsCapacity(capacity) => {
                    assert!(!has_changed, "others would see a part of it");
                    assert!(capacity > context.capacity && capacity <= capacity_max);
                    context.capacity = capacity;
                }
                ProgramStep::Ask(ask) => {
                    let is_locked = call.keys().chain(staging.as_deref()).any(|key| key == ask.key);
                    assert!(is_locked || call.patterns().next().is_some(), "{ask:?}");
                    assert!(call.writes() || !ask.operation.may_change(), "{ask:?}");
                    self.requests += 1;
                    if let Some((_, key)) = self.vanishing.take_if(|it| it.0 == self.requests) {
                        self.execute(key.as_bytes(), Operation::Delete(Delete::default()));
                    }
                    // A pop that is refused for its length has taken nothing.
                    has_changed |= ask.operation.may_change() && !kind.takes();
                    let response = self.execute(ask.key, ask.operation);
                    program.replied(&response);
                }
            }
        }
    }
}
