//! The commands of the collection workload, and the decoding of their replies. A key's name
//! determines its collection type.

use ringlane_types::call::{Arguments, KeyCommand, integer};
use ringlane_types::data::{DataItem, EncodedResp};

use crate::workload::{Kind, Owned};

/// Twenty of them are more than a packed collection holds.
const ELEMENT_BYTES: usize = 100;
/// Forty elements of this size are returned in parts, and are searched or removed in slices.
const LONG_ELEMENT_BYTES: usize = 8000;
/// An element begins with its number.
const DIGITS: usize = 10;
/// The counter field of a hash, and the offset that distinguishes its value from element numbers.
const COUNTER: &str = "count";
pub const COUNTED: u64 = 1 << 40;

/// The type of a collection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shape {
    Queue,
    Set,
    /// The field of an element is its number.
    Hash,
    /// So is the score of one in a sorted set.
    Ranking,
}

impl Shape {
    pub const ALL: [Self; 4] = [Self::Queue, Self::Set, Self::Hash, Self::Ranking];

    pub fn key(self, is_long: bool, number: u32) -> String {
        format!("{{c}}{}{self:?}-{number}", if is_long { "long" } else { "" })
    }

    pub fn of(key: &str) -> Self {
        Self::ALL.into_iter().find(|it| key.contains(&format!("{it:?}"))).expect("it is named")
    }

    /// Whether it keeps its elements in the order in which they came, and loses the oldest first.
    pub fn is_ordered(self) -> bool {
        matches!(self, Self::Queue | Self::Ranking)
    }
}

/// What is asked of one.
#[derive(Clone, Debug)]
pub enum Command {
    Add(String, Vec<u64>),
    /// The first elements, or any.
    Take(String, usize),
    /// These elements, which ascend: one of a queue, all within a range of a sorted set.
    Remove(String, Vec<u64>),
    /// Searches a queue.
    Find(String, u64),
    /// Adds one to a field of a hash.
    Count(String),
    Show(String),
}

impl Command {
    pub fn key(&self) -> &String {
        let (Self::Add(key, _)
        | Self::Take(key, _)
        | Self::Remove(key, _)
        | Self::Find(key, _)
        | Self::Count(key)
        | Self::Show(key)) = self;
        key
    }

    pub fn owned(&self) -> Owned {
        let ((function, arguments), mut value) = (self.call(), Vec::new());
        arguments.iter().for_each(|it| Arguments::push(&mut value, it.as_bytes()));
        Owned { key: self.key().clone(), value, kind: Kind::Call(function) }
    }

    fn call(&self) -> (KeyCommand, Vec<String>) {
        use KeyCommand::*;
        let shape = Shape::of(self.key());
        let bytes = if self.key().contains("long") { LONG_ELEMENT_BYTES } else { ELEMENT_BYTES };
        let element = |number: &u64| format!("{number:0DIGITS$}") + &"x".repeat(bytes - DIGITS);
        let elements = |numbers: &[u64]| numbers.iter().map(element).collect();
        let pairs = |all: &[u64]| all.iter().flat_map(|it| [it.to_string(), element(it)]).collect();
        let words = |words: &[&str]| words.iter().map(|it| it.to_string()).collect();
        match (self, shape) {
            (Self::Add(_, numbers), Shape::Queue) => (RPush, elements(numbers)),
            (Self::Add(_, numbers), Shape::Set) => (SAdd, elements(numbers)),
            (Self::Add(_, numbers), Shape::Hash) => (HSet, pairs(numbers)),
            (Self::Add(_, numbers), Shape::Ranking) => (ZAdd, pairs(numbers)),
            (Self::Take(_, count), Shape::Queue) => (LPop, vec![count.to_string()]),
            (Self::Take(_, count), Shape::Set) => (SPop, vec![count.to_string()]),
            (Self::Take(_, count), _) => (ZPopMin, vec![count.to_string()]),
            (Self::Remove(_, one), Shape::Queue) => (LRem, vec!["0".into(), element(&one[0])]),
            (Self::Remove(_, numbers), Shape::Set) => (SRem, elements(numbers)),
            (Self::Remove(_, all), Shape::Hash) => (HDel, all.iter().map(u64::to_string).collect()),
            (Self::Remove(_, all), Shape::Ranking) => {
                (ZRemRangeByScore, vec![all[0].to_string(), all[all.len() - 1].to_string()])
            }
            (Self::Find(_, number), _) => (LPos, vec![element(number)]),
            (Self::Count(_), _) => (HIncrBy, words(&[COUNTER, "1"])),
            (Self::Show(_), Shape::Queue) => (LRange, words(&["0", "-1"])),
            (Self::Show(_), Shape::Set) => (SMembers, Vec::new()),
            (Self::Show(_), Shape::Hash) => (HGetAll, Vec::new()),
            (Self::Show(_), Shape::Ranking) => (ZRange, words(&["0", "-1", "WITHSCORES"])),
        }
    }
}

/// Returns the element numbers in a reply. `u64::MAX` marks an element with a wrong field or score,
/// or a wrong element count.
pub fn numbers_in(data: &[u8]) -> Vec<u64> {
    let number = |text: &[u8]| {
        let digits = str::from_utf8(&text[..text.len().min(DIGITS)]).ok();
        digits.and_then(|digits| digits.parse().ok()).unwrap_or(u64::MAX)
    };
    let (mut numbers, mut field, mut items) = (Vec::new(), None, EncodedResp(data));
    let (is_hash, count) = match items.next() {
        Some(DataItem::Map(count)) => (true, count),
        Some(DataItem::List(count) | DataItem::Set(count)) => (false, count),
        _ => (false, 0),
    };
    for item in items {
        match (item, field.take()) {
            (DataItem::Bytes(name), None) if is_hash => field = Some(name),
            (DataItem::Bytes(value), Some(name)) if name == COUNTER.as_bytes() => {
                numbers.push(integer(value).map_or(u64::MAX, |it| COUNTED + it as u64));
            }
            (DataItem::Bytes(value), Some(name)) if number(name) != number(value) => {
                numbers.push(u64::MAX);
            }
            (DataItem::Bytes(element), _) => numbers.push(number(element)),
            (DataItem::Double(score), _) if numbers.last() != Some(&number(score)) => {
                numbers.push(u64::MAX);
            }
            _ => {}
        }
    }
    numbers.extend((numbers.len() != count).then_some(u64::MAX));
    numbers
}
