//! Reduces an item to hashes that do not depend on its representation, and compares two such digests.
//!
//! The order in a set, hash or sorted set, the text of a score, and a HyperLogLog's encoding and cached
//! count are ignored. So is the bookkeeping of a stream that Redis does not pass on exactly to replicas:
//! times, counters, and consumers without pending entries.

use std::hash::{BuildHasher, Hash, Hasher, RandomState};
use std::time::Duration;

use crate::transfer::Item;
use ringlane_functions::HyperLogLog;
use ringlane_rdb::Value;
use ringlane_types::ValueType;
use ringlane_types::call::Arguments;
use ringlane_types::time::{Deadline, Instant};

/// The kinds of a stream's rows, as `ringlane_rdb` writes them, that hold a group and a pending entry.
const GROUP: u8 = 1;
const PENDING: u8 = 3;

/// The kinds of differences in which one side lacks a key or library.
pub(super) const MISSING: &str = "missing on the node";
pub(super) const EXTRA: &str = "only on the node";

/// What a server has under a key.
#[derive(Clone, Debug)]
pub(super) enum Reading {
    Absent,
    Found(Digest),
    Unreadable { why: String, is_known_to_exist: bool },
}

#[derive(Clone, Debug)]
pub(super) struct Digest {
    value_type: ValueType,
    content: u64,
    /// The consumer groups of a stream.
    groups: u64,
    flags: u32,
    /// The hash of each expiring field's name, and its deadline; sorted.
    field_deadlines: Vec<(u64, u64)>,
    /// By this machine's clock.
    deadline: Deadline,
    /// How much later the deadline may be, since the reply took that long.
    delay: Duration,
}

/// The result of one comparison.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    Equal,
    /// The kind of the difference, and its details.
    Different(&'static str, String),
    /// Why there is no result.
    Unknown(String),
}

/// Enough of a reading to notice a change, in a fixed size.
#[derive(Clone, Copy)]
pub(super) struct Trace {
    hash: u64,
    deadline: Deadline,
    delay: Duration,
}

impl Reading {
    /// The reading of an item whose reply has taken `delay`. All readings need the same `hasher`.
    pub(super) fn of(item: &Item, hasher: &RandomState, now: Instant, delay: Duration) -> Self {
        let Item { value, flags, deadline, .. } = item;
        let (mut groups, mut field_deadlines) = (0, Vec::new());
        let content = match value.value_type {
            ValueType::String => match registers(&value.content) {
                Some(registers) => hasher.hash_one(registers),
                None => hasher.hash_one(&value.content),
            },
            ValueType::List | ValueType::Bloom => hasher.hash_one(&value.content),
            ValueType::Json => hasher.hash_one(value.json_text()),
            ValueType::Set => unordered(hasher, value.strings()),
            ValueType::SortedSet => {
                // Adding zero removes the sign of a zero.
                unordered(hasher, value.members().map(|(score, it)| ((score + 0.0).to_bits(), it)))
            }
            ValueType::Hash => {
                // DUMP includes the fields that have expired and are not yet removed.
                let live = || {
                    value.fields().filter(|it| it.deadline.is_none_or(|it| it > now.as_millis()))
                };
                if live().next().is_none() {
                    return Self::Absent;
                }
                field_deadlines
                    .extend(live().filter_map(|it| Some((hasher.hash_one(it.name), it.deadline?))));
                field_deadlines.sort_unstable();
                unordered(hasher, live().map(|it| (it.name, it.value)))
            }
            ValueType::Stream => {
                groups = unordered(hasher, value.strings().skip(1).filter_map(group_row));
                entries(hasher, value)
            }
        };
        let (value_type, flags, deadline) = (value.value_type, *flags, *deadline);
        Self::Found(Digest { value_type, content, groups, flags, field_deadlines, deadline, delay })
    }

    pub(super) fn is_absent(&self) -> bool {
        matches!(self, Self::Absent)
    }

    pub(super) fn trace(&self, hasher: &RandomState) -> Trace {
        let (deadline, delay) = (Deadline::NEVER, Duration::ZERO);
        match self {
            Self::Absent => Trace { hash: 0, deadline, delay },
            Self::Unreadable { .. } => Trace { hash: 1, deadline, delay },
            Self::Found(it) => {
                let all =
                    (it.value_type as u8, it.content, it.groups, it.flags, &it.field_deadlines);
                Trace { hash: hasher.hash_one(all), deadline: it.deadline, delay: it.delay }
            }
        }
    }
}

impl Trace {
    pub(super) fn is_unchanged_since(self, earlier: Self) -> bool {
        // Each clock counts whole milliseconds, and a server may use that of its last iteration.
        let slack = self.delay.max(earlier.delay) + Duration::from_millis(100);
        self.hash == earlier.hash && are_near(self.deadline, earlier.deadline, slack)
    }
}

/// Compares what the source and the node have. Deadlines may be `tolerance` apart.
pub(super) fn compare(source: &Reading, node: &Reading, tolerance: Duration) -> Outcome {
    use Reading::{Absent, Found, Unreadable};
    match (source, node) {
        (Absent, Absent) => Outcome::Equal,
        (Found(source), Found(node)) => source.compare(node, tolerance),
        (Found(_) | Unreadable { is_known_to_exist: true, .. }, Absent) => {
            Outcome::Different(MISSING, String::new())
        }
        (Absent, Found(_) | Unreadable { is_known_to_exist: true, .. }) => {
            Outcome::Different(EXTRA, String::new())
        }
        (Unreadable { why, .. }, _) => Outcome::Unknown(format!("on the source, {why}")),
        (_, Unreadable { why, .. }) => Outcome::Unknown(format!("on the node, {why}")),
    }
}

impl Digest {
    fn compare(&self, node: &Self, tolerance: Duration) -> Outcome {
        let both = |show: fn(&Self) -> String| {
            format!(" ({} on the source, {} on the node)", show(self), show(node))
        };
        let mut fields = self.field_deadlines.iter().zip(&node.field_deadlines);
        let (kind, details) = if self.value_type != node.value_type {
            ("different type", both(|it| it.value_type.name().into()))
        } else if self.content != node.content {
            ("different value", String::new())
        } else if self.groups != node.groups {
            ("different consumer groups", String::new())
        } else if self.flags != node.flags {
            ("different client flags", both(|it| it.flags.to_string()))
        } else if !are_near(self.deadline, node.deadline, tolerance + self.delay.max(node.delay)) {
            ("different TTL", both(Self::ttl))
        } else if self.field_deadlines.len() != node.field_deadlines.len()
            || fields
                .any(|(a, b)| a.0 != b.0 || Duration::from_millis(a.1.abs_diff(b.1)) > tolerance)
        {
            ("different field TTLs", String::new())
        } else {
            return Outcome::Equal;
        };
        Outcome::Different(kind, details)
    }

    fn ttl(&self) -> String {
        let seconds = self.deadline.seconds_left(crate::transfer::wall_time());
        seconds.map_or("none".into(), |seconds| format!("{seconds} s"))
    }
}

fn are_near(one: Deadline, other: Deadline, slack: Duration) -> bool {
    one.is_never() == other.is_never()
        && Duration::from_millis(one.as_millis().abs_diff(other.as_millis())) <= slack
}

/// Hashes elements whatever their order, and however often a scan has repeated them.
fn unordered(hasher: &RandomState, elements: impl Iterator<Item = impl Hash>) -> u64 {
    let mut hashes = Vec::from_iter(elements.map(|element| hasher.hash_one(element)));
    hashes.sort_unstable();
    hashes.dedup();
    hasher.hash_one(hashes)
}

/// One encoding of a HyperLogLog; `None` for another string.
fn registers(string: &[u8]) -> Option<Vec<u8>> {
    let mut union = string.starts_with(b"HYLL").then(HyperLogLog::default)?;
    union.merge(string).ok().map(|()| union.to_bytes())
}

/// Splits an element of a stream into its id and the rest. The first is the floor, and rows have id 0.
fn split_id(element: &[u8]) -> Option<(u128, &[u8])> {
    element.split_first_chunk().map(|(id, rest)| (u128::from_be_bytes(*id), rest))
}

/// Hashes the entries of a stream and its last id.
fn entries(hasher: &RandomState, stream: &Value) -> u64 {
    let (mut state, mut elements) = (hasher.build_hasher(), stream.strings().filter_map(split_id));
    let mut last = elements.next().map_or(0, |(floor, _)| floor);
    for entry in elements.filter(|(id, _)| *id != 0) {
        entry.hash(&mut state);
        last = last.max(entry.0);
    }
    last.hash(&mut state);
    state.finish()
}

/// The group, the row's id, and the group's last delivered id or the pending entry's consumer.
fn group_row(element: &[u8]) -> Option<[&[u8]; 4]> {
    let mut strings = Arguments(split_id(element).filter(|(id, _)| *id == 0)?.1);
    let (group, kind) = (strings.next()?, strings.next()?);
    let row = [group, kind, strings.nth(1)?, strings.next()?];
    matches!(kind, [GROUP | PENDING]).then_some(row)
}
