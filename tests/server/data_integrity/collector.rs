//! A client of the data integrity test that changes and verifies lists and hashes, whose memory
//! shares slab pages with the string values of all other clients.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::Ordering;
use std::time::Duration;

use ringlane_harness::resp::command;
use ringlane_harness::{Client, Noise};

use super::worker::Shared;

/// Lists, and as many hashes.
const KEYS: usize = 8;
/// Maximum elements per collection: enough for a tree of blocks, and few enough to be read in one
/// reply.
const ELEMENTS_MAX: usize = 600;

/// The client, and the contents that the server has acknowledged.
pub struct Collector<'s> {
    shared: &'s Shared,
    client: Client,
    noise: Noise,
    flushes: u32,
    lists: [VecDeque<Vec<u8>>; KEYS],
    hashes: [BTreeMap<Vec<u8>, Vec<u8>>; KEYS],
}

impl<'s> Collector<'s> {
    pub fn new(client: Client, seed: u64, shared: &'s Shared) -> Self {
        let (lists, hashes) = Default::default();
        Self { shared, client, noise: Noise::new(seed), flushes: 0, lists, hashes }
    }

    /// Works until the phase is over. Returns how many items it has left.
    pub fn run(mut self) -> u64 {
        loop {
            let is_last = self.shared.is_over.load(Ordering::Relaxed);
            let silence = self.shared.gate.read().expect("nobody panics with it");
            let flushes = self.shared.flushes.load(Ordering::Relaxed);
            if std::mem::replace(&mut self.flushes, flushes) != flushes {
                (self.lists, self.hashes) = Default::default();
            }
            if is_last {
                (0..KEYS).for_each(|key| self.read_back(key));
                let lists = self.lists.iter().filter(|list| !list.is_empty());
                let hashes = self.hashes.iter().filter(|hash| !hash.is_empty());
                return (lists.count() + hashes.count()) as u64;
            }
            let key = self.noise.below(KEYS as u64) as usize;
            for _ in 0..16 {
                self.change_list(key);
                self.change_hash(key);
            }
            self.read_back(key);
            drop(silence);
            std::thread::sleep(Duration::from_millis(2));
        }
    }

    fn element(&mut self) -> Vec<u8> {
        let bytes_max = if self.noise.below(30) == 0 { 6000 } else { 100 };
        let bytes = self.noise.below(bytes_max) as usize;
        self.noise.bytes(bytes)
    }

    fn change_list(&mut self, key: usize) {
        let name = format!("list:{key}").into_bytes();
        if self.lists[key].len() >= ELEMENTS_MAX || self.noise.below(4) == 0 {
            let head = self.ask(&[b"LPOP", &name]);
            match (head != "$-1").then(|| self.string(&head)) {
                None if self.shared.evicts => self.lists[key].clear(),
                popped => assert!(popped == self.lists[key].pop_front(), "the head of list {key}"),
            }
            return;
        }
        let element = self.element();
        let Some(length) = self.number(&[b"RPUSH", &name, &element]) else { return };
        if length == 1 && self.shared.evicts {
            self.lists[key].clear();
        }
        self.lists[key].push_back(element);
        assert_eq!(length, self.lists[key].len(), "the length of list {key}");
    }

    fn change_hash(&mut self, key: usize) {
        let name = format!("hash:{key}").into_bytes();
        let field = self.noise.below(ELEMENTS_MAX as u64).to_string().into_bytes();
        let value = self.element();
        if self.number(&[b"HSET", &name, &field, &value]).is_none() {
            return;
        }
        // An evicted hash is recreated with only this field.
        if self.shared.evicts && self.number(&[b"HLEN", &name]) == Some(1) {
            self.hashes[key].clear();
        }
        self.hashes[key].insert(field, value);
    }

    /// Each is whole, or has been evicted as a whole.
    fn read_back(&mut self, key: usize) {
        let evicts = self.shared.evicts;
        let list = self.strings(&[b"LRANGE", format!("list:{key}").as_bytes(), b"0", b"-1"]);
        assert!(self.lists[key] == list || evicts && list.is_empty(), "list {key} has changed");
        let pairs = self.strings(&[b"HGETALL", format!("hash:{key}").as_bytes()]);
        let hash: BTreeMap<_, _> =
            pairs.chunks(2).map(|pair| (pair[0].clone(), pair[1].clone())).collect();
        assert!(self.hashes[key] == hash || evicts && hash.is_empty(), "hash {key} has changed");
    }

    /// Sends a command and returns the first line of its reply.
    fn ask(&mut self, words: &[&[u8]]) -> String {
        self.client.send(&command(words));
        self.shared.replies.fetch_add(1, Ordering::Relaxed);
        self.client.line()
    }

    /// Returns the integer reply, or `None` for an OOM error in a phase that allows eviction.
    fn number(&mut self, words: &[&[u8]]) -> Option<usize> {
        let line = self.ask(words);
        (!(line.starts_with("-OOM") && self.shared.evicts)).then(|| count(&line, ':'))
    }

    fn strings(&mut self, words: &[&[u8]]) -> Vec<Vec<u8>> {
        let strings = count(&self.ask(words), '*');
        let string = |_| {
            let head = self.client.line();
            self.string(&head)
        };
        (0..strings).map(string).collect()
    }

    fn string(&mut self, head: &str) -> Vec<u8> {
        let string = self.client.take(count(head, '$'));
        assert_eq!(self.client.line(), "");
        string
    }
}

/// The number in a line of this `kind`.
fn count(line: &str, kind: char) -> usize {
    let number = line.strip_prefix(kind).and_then(|digits| digits.parse().ok());
    number.unwrap_or_else(|| panic!("{line} instead of {kind}"))
}
