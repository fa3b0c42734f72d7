//! Reads the parts of the replicator's copies from the shard of one core.

use std::collections::{BTreeMap, VecDeque};

use ringlane_engine::Engine;
use ringlane_journal::{JournalRecord, JournalRecords};
use ringlane_replication::cores::Cores;
use ringlane_replication::shared::{PartReply, PartRequest, Report, Selection, Subscriber};
use ringlane_ring::KeySet;
use ringlane_shard::{KeyCopy, Shard};
use ringlane_types::key::Key;
use ringlane_types::time::Instant;

/// Keys per step of a scan, and steps per part.
const KEYS_PER_STEP: usize = 4;
const STEPS_MAX: usize = 512;

/// A core's side of the copies.
#[derive(Default)]
pub(super) struct PartReader {
    /// The requests that wait until no transaction has changed a key here.
    requests: VecDeque<PartRequest>,
    /// For each subscriber, the large collection that has been begun.
    rests: BTreeMap<Subscriber, KeyCopy>,
    is_holding: bool,
}

impl PartReader {
    pub(super) fn add(&mut self, request: PartRequest, shard: &mut Shard) {
        if matches!(request.selection, Selection::Rest) {
            self.requests.push_front(request);
        } else {
            self.forget(request.subscriber, shard);
            self.requests.push_back(request);
        }
    }

    /// Drops all that is kept for `subscriber`.
    pub(super) fn forget(&mut self, subscriber: Subscriber, shard: &mut Shard) {
        self.requests.retain(|it| it.subscriber != subscriber);
        self.rests.remove(&subscriber).into_iter().for_each(|rest| shard.abandon_copy(rest));
    }

    /// Reads and reports the next part, or holds new transactions back until that is possible. One part is all
    /// that a turn takes, however many groups are being copied. True if the core needs another turn at once.
    pub(super) fn advance(
        &mut self,
        engine: &mut Engine,
        now: Instant,
        cores: &mut Cores<'_>,
    ) -> bool {
        let request = self.requests.front().filter(|request| {
            matches!(request.selection, Selection::Rest) || is_between_transactions(engine)
        });
        let request = if request.is_some() { self.requests.pop_front() } else { None };
        let has_more = !self.requests.is_empty();
        let waits = has_more && request.is_none();
        if let Some(request) = request {
            let group = request.subscriber.group;
            let reply = self.read(request, engine, cores.shared.limits.slice_bytes, now);
            cores.report(engine.config().core, Report::Part(group, Box::new(reply)));
        }
        cores.hold(&mut self.is_holding, waits);
        has_more && !waits
    }

    /// Reads about `bytes`.
    fn read(
        &mut self,
        request: PartRequest,
        engine: &mut Engine,
        bytes: usize,
        now: Instant,
    ) -> PartReply {
        let PartRequest { number, subscriber, selection } = request;
        let mut reply = PartReply { number, ..PartReply::default() };
        let rest = match selection {
            Selection::Keys { group, named, cursor } => {
                let mut part = SmallKeys { reply: &mut reply, engine, bytes, now };
                reply.next = match named {
                    Some(named) => part.read_named(&named, cursor),
                    None => part.scan(&group, cursor),
                };
                None
            }
            Selection::LargeKey(key) => {
                engine.shard_mut().begin_copy(key.get(), bytes, now, &mut reply.records)
            }
            Selection::Rest => {
                let rest = self.rests.remove(&subscriber).expect("the last part has left one");
                engine.shard_mut().continue_copy(rest, bytes, &mut reply.records)
            }
        };
        reply.has_rest = rest.is_some();
        self.rests.extend(rest.map(|rest| (subscriber, rest)));
        reply
    }
}

fn is_between_transactions(engine: &Engine) -> bool {
    !engine.has_locks()
        && !engine.shard().has_uncommitted()
        && !engine.shard().is_mid_transaction()
        && !engine.shard().has_backlogs()
        && engine.unfinished_keys().next().is_none()
}

/// A part that is being filled with keys of up to `bytes`, and with about as many bytes.
struct SmallKeys<'s> {
    reply: &'s mut PartReply,
    engine: &'s Engine,
    bytes: usize,
    now: Instant,
}

impl SmallKeys<'_> {
    fn add(&mut self, key: Key<'_>) {
        match self.engine.shard().is_larger_than(key, self.bytes) {
            true => self.reply.large_keys.push(key.into()),
            false => self.engine.shard().copy_as_changes(key, self.now, &mut self.reply.records),
        }
    }

    fn is_full(&self) -> bool {
        self.reply.records.len() >= self.bytes || !self.reply.large_keys.is_empty()
    }

    /// Adds any keys of the `group`. Returns the next cursor, unless none is left.
    fn scan(&mut self, group: &KeySet, mut cursor: u64) -> Option<u64> {
        let shard = self.engine.shard();
        let now = self.now;
        for _ in 0..STEPS_MAX {
            cursor = shard.scan_records(cursor, KEYS_PER_STEP, now, |key, _| {
                if group.contains(key) {
                    self.add(key);
                }
            })?;
            if self.is_full() {
                break;
            }
        }
        Some(cursor)
    }

    /// Like [`Self::scan`], for the keys that the records in `named` delete. The cursor is an offset there.
    fn read_named(&mut self, named: &[u8], mut cursor: u64) -> Option<u64> {
        for (record, encoded) in JournalRecords::new(&named[cursor as usize..]).with_encoding() {
            if self.is_full() {
                return Some(cursor);
            } else if let Ok(JournalRecord::Key(key, _)) = record
                && self.engine.core_of(key) == self.engine.config().core
            {
                self.add(key);
            }
            cursor += encoded.len() as u64;
        }
        None
    }
}
