//! The PUBSUB command: lists the channels that have subscribers, and counts the
//! subscribers.

use super::route::Route;
use crate::context::encoded;
use ringlane_types::scan_cursor::KeyCursor;
use std::collections::HashSet;
use std::hash::{BuildHasher, RandomState};

use super::walks::{Collected, Frame, Walk};
use crate::core_message::{ChannelsQuery, CoreQuery, Slice};
use ringlane_pubsub::PubSub;
use ringlane_types::call::Arguments;
use ringlane_types::channel::ChannelKind;
use ringlane_types::data::{DataItem, DataWriter, EncodedResp};
use ringlane_types::glob::Pattern;

/// The set of names is partitioned, since rehashing all of it at once would take too long.
const PARTS: usize = 64;
/// Maximum names whose subscribers a core counts before it resumes serving.
const NAMES_AT_ONCE: usize = 1024;

/// PUBSUB CHANNELS, SHARDCHANNELS or NUMPAT.
pub(super) struct ChannelsWalk {
    query: ChannelsQuery,
    /// Only the number of names is wanted.
    is_counted: bool,
    known: KnownNames,
}

impl ChannelsWalk {
    /// The names of a kind that match a pattern.
    pub(super) fn names(kind: ChannelKind, pattern: Option<&[u8]>) -> Self {
        let query = ChannelsQuery { kind, pattern: pattern.map(<[u8]>::to_vec), from: 0 };
        Self { query, is_counted: false, known: KnownNames::default() }
    }

    /// How many patterns there are.
    pub(super) fn pattern_count() -> Self {
        Self { is_counted: true, ..Self::names(ChannelKind::Pattern, None) }
    }
}

impl Walk for ChannelsWalk {
    fn begin(&mut self, _: &Route) {
        (self.query.from, self.known) = Default::default();
    }

    fn query(&self, _: usize) -> CoreQuery {
        CoreQuery::Channels(self.query.clone())
    }

    fn record(&mut self, slice: &mut Slice) {
        self.query.from = slice.next.unwrap_or(0) as usize;
        let mut new = Vec::new();
        slice.count = 0;
        for name in EncodedResp(&slice.bytes) {
            let DataItem::Bytes(name) = name else { unreachable!("a name") };
            if self.known.add(name) {
                slice.count += 1;
                if !self.is_counted {
                    DataWriter(&mut new).bytes(name);
                }
            }
        }
        slice.bytes = new;
    }

    fn reply(&self, collected: &Collected, next: Option<KeyCursor>) -> Frame {
        let mut head = Vec::new();
        let mut reply = DataWriter(&mut head);
        if next.is_some() {
            reply.error("ERR the channels exceed --connection-memory: use a pattern");
        } else if self.is_counted {
            reply.integer(collected.count as i64);
        } else {
            reply.list(collected.count);
            return Frame::Around(head, b"");
        }
        Frame::Instead(head)
    }
}

/// Deduplicates names across cores by 128-bit fingerprints: a collision would take more names than
/// any node has.
#[derive(Default)]
struct KnownNames {
    parts: Vec<HashSet<(u64, u64)>>,
    hashers: (RandomState, RandomState),
}

impl KnownNames {
    /// Adds a name. False if it is known.
    fn add(&mut self, name: &[u8]) -> bool {
        self.parts.resize_with(PARTS, HashSet::new);
        let print = (self.hashers.0.hash_one(name), self.hashers.1.hash_one(name));
        self.parts[print.0 as usize % PARTS].insert(print)
    }
}

/// Some names of one core that have subscribers.
pub(crate) fn list(pubsub: &PubSub, query: &ChannelsQuery) -> Slice {
    let (mut bytes, mut count) = (Vec::new(), 0);
    // The pattern was validated when it was parsed.
    let pattern = query.pattern.as_deref().and_then(Pattern::new);
    let next = pubsub.some_names(query.kind, query.from, |name, _| {
        if pattern.as_ref().is_none_or(|pattern| pattern.matches(name)) {
            DataWriter(&mut bytes).bytes(name);
            count += 1;
        }
    });
    Slice { bytes, count, next: next.map(|next| next as u64) }
}

/// The number of one core's subscribers to each of these names.
pub(crate) fn count_subscribers(pubsub: &PubSub, kind: ChannelKind, names: &[u8]) -> Vec<usize> {
    Arguments(names).map(|name| pubsub.subscriber_count(kind, name)).collect()
}

/// Such counts as the slice of a [`SubscribersWalk`].
pub(super) fn slice_of(counts: &[usize]) -> Slice {
    let bytes = counts.iter().flat_map(|count| (*count as u64).to_le_bytes()).collect();
    Slice { bytes, count: 0, next: None }
}

/// PUBSUB NUMSUB or SHARDNUMSUB. The pass over the last core writes the reply.
pub(super) struct SubscribersWalk {
    kind: ChannelKind,
    names: Vec<u8>,
    /// The offset in `names`, and the index, of the next name for the current core.
    next: (usize, usize),
    counts: Vec<u64>,
    cores_left: u32,
}

impl SubscribersWalk {
    pub(super) fn new(kind: ChannelKind, names: Arguments<'_>) -> Self {
        Self { kind, names: names.0.to_vec(), next: (0, 0), counts: Vec::new(), cores_left: 0 }
    }
}

impl Walk for SubscribersWalk {
    fn begin(&mut self, route: &Route) {
        (self.next, self.counts, self.cores_left) = ((0, 0), Vec::new(), route.core_count());
    }

    fn query(&self, _: usize) -> CoreQuery {
        let names = &self.names[self.next.0..];
        let mut rest = Arguments(names);
        rest.by_ref().take(NAMES_AT_ONCE).for_each(drop);
        CoreQuery::Subscribers(self.kind, names[..names.len() - rest.0.len()].to_vec())
    }

    fn record(&mut self, slice: &mut Slice) {
        let (found, mut names) =
            (std::mem::take(&mut slice.bytes), Arguments(&self.names[self.next.0..]));
        for (more, name) in found.as_chunks().0.iter().zip(names.by_ref()) {
            self.counts.resize(self.counts.len().max(self.next.1 + 1), 0);
            self.counts[self.next.1] += u64::from_le_bytes(*more);
            if self.cores_left == 1 {
                DataWriter(&mut slice.bytes).bytes(name);
                DataWriter(&mut slice.bytes).integer(self.counts[self.next.1] as i64);
            }
            self.next.1 += 1;
        }
        self.next.0 = self.names.len() - names.0.len();
        slice.next = (!names.0.is_empty()).then_some(0);
        if slice.next.is_none() {
            (self.next, self.cores_left) = ((0, 0), self.cores_left - 1);
        }
    }

    fn reply(&self, _: &Collected, next: Option<KeyCursor>) -> Frame {
        match next {
            None => Frame::Around(encoded(|data| data.list(2 * self.counts.len())), b""),
            Some(_) => Frame::Instead(encoded(|data| {
                data.error("ERR the channels exceed --connection-memory")
            })),
        }
    }
}
